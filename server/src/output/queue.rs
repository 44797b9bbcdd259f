//! A bounded queue of lines in front of a writer that may block or fail.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use millrace_server_base::metrics::Counter;
use parking_lot::{Condvar, Mutex};

/// Lines are dropped while this many bytes wait.
const BYTES_MAX: usize = 4 << 20;

pub(super) struct Queue {
    shared: Arc<Shared>,
    /// Whether a thread writes the lines. If the system refused one, the start fails and the reason must come out.
    has_thread: bool,
}

struct Shared {
    state: Mutex<State>,
    queued: Condvar,
    emptied: Condvar,
    sink: Mutex<Sink>,
    dropped: Counter,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// Of the lines, and of the one being written.
    bytes: usize,
    /// Allowed beyond [`BYTES_MAX`].
    extra_bytes: usize,
    /// Lines dropped since the last report.
    unreported: u64,
    /// A flush timed out, and the queue has not been empty since.
    stalled: bool,
}

struct Sink {
    writer: Box<dyn Write + Send>,
    /// A line was cut off by an error.
    torn: bool,
}

impl Queue {
    /// `recovered` is told how many lines were dropped, once lines are written again. It may push.
    pub fn start(
        writer: impl Write + Send + 'static,
        dropped: Counter,
        recovered: impl Fn(u64) + Send + 'static,
    ) -> Self {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            queued: Condvar::new(),
            emptied: Condvar::new(),
            sink: Mutex::new(Sink {
                writer: Box::new(writer),
                torn: false,
            }),
            dropped,
        });
        let (writing, thread) = (shared.clone(), std::thread::Builder::new().name("output".into()));
        let has_thread = thread.spawn(move || writing.write_lines(recovered)).is_ok();
        Self { shared, has_thread }
    }

    pub fn push(&self, line: &[u8]) {
        if line.is_empty() {
            return;
        }
        if !self.has_thread {
            self.shared.sink.lock().write(line);
            return;
        }
        let mut state = self.shared.state.lock();
        if state.bytes >= BYTES_MAX + state.extra_bytes {
            self.shared.count_dropped(&mut state);
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.shared.queued.notify_one();
    }

    pub fn allow_extra(&self, bytes: usize) {
        self.shared.state.lock().extra_bytes = bytes;
    }

    /// Runs `work` while no line is being written.
    pub fn between_lines<T>(&self, work: impl FnOnce() -> T) -> T {
        let _sink = self.shared.sink.lock();
        work()
    }

    pub fn unwritten_bytes(&self) -> usize {
        self.shared.state.lock().bytes
    }

    /// Waits until the queue is empty, at most for `timeout`, and only once for the same stall.
    pub fn flush(&self, timeout: Duration) {
        let mut state = self.shared.state.lock();
        if !state.stalled {
            let emptied = &self.shared.emptied;
            emptied.wait_while_for(&mut state, |state| state.bytes > 0, timeout);
            state.stalled = state.bytes > 0;
        }
    }
}

impl Shared {
    /// Runs until the process exits.
    fn write_lines(&self, recovered: impl Fn(u64)) {
        loop {
            let line = self.next_line();
            let written = self.sink.lock().write(&line);
            let mut state = self.state.lock();
            if !written {
                self.count_dropped(&mut state);
            } else if state.unreported > 0 && state.bytes - line.len() < BYTES_MAX / 2 {
                let dropped = std::mem::take(&mut state.unreported);
                drop(state);
                recovered(dropped);
                state = self.state.lock();
            }
            state.bytes -= line.len();
            if state.bytes == 0 {
                state.stalled = false;
                self.emptied.notify_all();
            }
        }
    }

    fn next_line(&self) -> Vec<u8> {
        let mut state = self.state.lock();
        loop {
            match state.lines.pop_front() {
                Some(line) => return line,
                None => self.queued.wait(&mut state),
            }
        }
    }

    fn count_dropped(&self, state: &mut State) {
        state.unreported += 1;
        self.dropped.inc();
    }
}

impl Sink {
    /// Whether the whole line was written.
    fn write(&mut self, mut line: &[u8]) -> bool {
        if self.torn && self.writer.write_all(b"\n").is_err() {
            return false;
        }
        self.torn = false;
        while !line.is_empty() {
            let Ok(len @ 1..) = self.writer.write(line) else {
                return false;
            };
            line = &line[len..];
            self.torn = !line.is_empty();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};
    use std::sync::mpsc;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(600);

    fn start(writer: impl Write + Send + 'static) -> (Queue, Counter, mpsc::Receiver<u64>) {
        let (dropped, (report, reports)) = (Counter::default(), mpsc::channel());
        let queue = Queue::start(writer, dropped.clone(), move |count| {
            let _ = report.send(count);
        });
        (queue, dropped, reports)
    }

    #[test]
    fn a_blocked_reader_blocks_nobody_and_hears_what_it_missed() {
        let (mut reader, writer) = io::pipe().unwrap();
        let (queue, dropped, reports) = start(writer);
        let (line, pushed) = ([b'x'; 1024], 2 * BYTES_MAX / 1024);
        for _ in 0..pushed {
            queue.push(&line);
        }
        queue.flush(Duration::from_millis(1));
        // The same stall is not waited for again.
        queue.flush(Duration::from_secs(24 * 3600));
        assert!(dropped.get() > 0);
        let mut kept = vec![0; (pushed - dropped.get() as usize) * line.len()];
        reader.read_exact(&mut kept).unwrap();
        assert_eq!(reports.recv_timeout(PATIENCE), Ok(dropped.get()));
    }

    /// What was written, and how many more bytes fit.
    #[derive(Clone, Default)]
    struct Disk(Arc<Mutex<(Vec<u8>, usize)>>);

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let (written, room) = &mut *self.0.lock();
            let len = bytes.len().min(*room);
            if len == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            written.extend(&bytes[..len]);
            *room -= len;
            Ok(len)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_full_disk_drops_lines_and_the_next_one_starts_on_its_own_line() {
        let disk = Disk::default();
        let (queue, dropped, reports) = start(disk.clone());
        for (room, line) in [(2, "first\n"), (0, "second\n"), (100, "third\n")] {
            disk.0.lock().1 = room;
            queue.push(line.as_bytes());
            queue.flush(PATIENCE);
        }
        assert_eq!(disk.0.lock().0, b"fi\nthird\n");
        assert_eq!((dropped.get(), reports.try_recv()), (2, Ok(2)));
    }
}
