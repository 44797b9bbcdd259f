//! Merges the output of programs into one of the worker's outputs, without mixing their lines.
//!
//! An unfinished line is held back. One that is too long for that is written in parts while the other programs wait.
//! Only a line that is both long and slow can be cut, which [`Lines::loss`] then reports.
//!
//! With a single job there is nothing to mix, so the bytes pass unchanged, and a progress bar appears at once.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, SetOnce, oneshot};
use tokio::time::{Instant, timeout_at};

use super::log;
use crate::output;

/// Enough for the largest record as a line of JSON, in which a byte can take six.
pub const HELD_BYTES_MAX: usize = 8 << 20;
/// How long a longer line may keep the other programs waiting.
const TURN_MAX: Duration = Duration::from_secs(10);

/// The worker's standard output or standard error.
pub struct Output {
    /// To the thread that writes. `None` for the log, which has its own.
    writes: Option<mpsc::Sender<(Vec<u8>, oneshot::Sender<()>)>>,
    /// Nothing is written after the first error.
    error: Arc<SetOnce<io::Error>>,
    is_parallel: bool,
    /// The ID of the [`Lines`] that has written a part of a line.
    open_line: Arc<Mutex<Option<u64>>>,
    next_id: AtomicU64,
}

impl Output {
    pub fn log(is_parallel: bool) -> Self {
        Self {
            writes: None,
            error: Arc::default(),
            is_parallel,
            open_line: Arc::default(),
            next_id: AtomicU64::new(0),
        }
    }

    /// `write` may block for ever. It gets a thread of its own, because a runtime waits for its threads at the exit.
    pub fn blocking(
        is_parallel: bool,
        mut write: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (writes, received) = mpsc::channel();
        let output = Self {
            writes: Some(writes),
            ..Self::log(is_parallel)
        };
        let first_error = output.error.clone();
        std::thread::Builder::new()
            .name("job-output".into())
            .spawn(move || {
                for (bytes, done) in received {
                    if !first_error.initialized()
                        && let Err(error) = write(&bytes)
                    {
                        let _ = first_error.set(error);
                    }
                    let _ = done.send(());
                }
            })?;
        Ok(output)
    }

    pub fn error(&self) -> &SetOnce<io::Error> {
        &self.error
    }

    async fn write(&self, bytes: Vec<u8>) -> Result<(), &io::Error> {
        if let Some(writes) = &self.writes {
            let (done, written) = oneshot::channel();
            let _ = writes.send((bytes, done));
            written.await.expect("the thread runs while the output exists");
        } else {
            let _ = output::Log.write_all(&bytes);
        }
        self.error.get().map_or(Ok(()), Err)
    }
}

/// What one program writes to an [`Output`].
pub struct Lines {
    output: Arc<Output>,
    id: u64,
    /// The unwritten part of the current line.
    held: Vec<u8>,
    /// A part of the current line has been written.
    is_open: bool,
    /// Keeps the other programs from writing, until the line ends or the time is up.
    turn: Option<(OwnedMutexGuard<Option<u64>>, Instant)>,
    loss: Option<String>,
}

impl Lines {
    pub fn new(output: &Arc<Output>) -> Self {
        Self {
            output: output.clone(),
            id: output.next_id.fetch_add(1, Ordering::Relaxed),
            held: Vec::new(),
            is_open: false,
            turn: None,
            loss: None,
        }
    }

    /// Why not everything was written intact.
    pub fn loss(&self) -> Option<&str> {
        self.loss.as_deref()
    }

    /// Whether this program has lost output, and would lose all further output too.
    pub fn is_broken(&self) -> bool {
        self.loss.is_some() && self.output.error.initialized()
    }

    /// Waits until the output has room. Only the log needs that, because it queues what it is given.
    pub fn room(&self) -> impl Future<Output = ()> + use<> {
        let is_log = self.output.writes.is_none();
        log::wait_for_room(move || !is_log)
    }

    /// Waits for the program, and gives up the turn when its time is over. Cancel safe if `read` is.
    pub async fn wait_for<T>(&mut self, read: impl Future<Output = T>) -> T {
        let mut read = std::pin::pin!(read);
        if let Some((_, until)) = self.turn
            && Instant::now() < until
            && let Ok(done) = timeout_at(until, &mut read).await
        {
            return done;
        }
        self.turn = None;
        read.await
    }

    /// Writes the lines that `bytes` completes. `has_more` says whether the program has already written further bytes.
    pub async fn push(&mut self, bytes: &[u8], has_more: bool) {
        self.held.extend_from_slice(bytes);
        let may_hold = self.output.is_parallel || has_more;
        let kept = match bytes.iter().rev().position(|byte| *byte == b'\n') {
            Some(after_newline) if may_hold => after_newline,
            None if may_hold && self.turn.is_none() && self.held.len() < HELD_BYTES_MAX => return,
            _ => 0,
        };
        let rest = self.held.split_off(self.held.len() - kept);
        let ready = std::mem::replace(&mut self.held, rest);
        self.write(ready).await;
    }

    /// Writes what is held back.
    pub async fn flush(&mut self) {
        if !self.held.is_empty() {
            let held = std::mem::take(&mut self.held);
            self.write(held).await;
        }
        self.turn = None;
    }

    /// Adds the newline that a last line lacks, so that the next program does not continue that line.
    pub async fn end_line(&mut self) {
        if self.is_open || !self.held.is_empty() {
            self.push(b"\n", false).await;
        }
    }

    /// Call it at the end of the program's output.
    pub async fn close(&mut self) {
        if self.output.is_parallel {
            self.end_line().await;
        }
        self.flush().await;
    }

    async fn write(&mut self, mut bytes: Vec<u8>) {
        let (mut open_line, until) = match self.turn.take() {
            Some(turn) => turn,
            None => (
                self.output.open_line.clone().lock_owned().await,
                Instant::now() + TURN_MAX,
            ),
        };
        let was_open = std::mem::replace(&mut self.is_open, !bytes.ends_with(b"\n"));
        if self.output.is_parallel && *open_line != Some(self.id) {
            // Another program has ended this one's line.
            if was_open && bytes.starts_with(b"\n") {
                bytes.remove(0);
                if bytes.is_empty() {
                    return;
                }
            } else if was_open {
                let (mib, secs) = (HELD_BYTES_MAX >> 20, TURN_MAX.as_secs());
                self.loss = Some(format!(
                    "another job's output cut a line of over {mib} MiB that took over {secs}s; use --jobs 1"
                ));
            }
            if open_line.is_some() {
                bytes.insert(0, b'\n');
            }
        }
        *open_line = self.is_open.then_some(self.id);
        if let Err(error) = self.output.write(bytes).await {
            self.loss = Some(format!("failed to write to standard output: {error}"));
        }
        if self.output.is_parallel && self.is_open && self.loss.is_none() {
            self.turn = Some((open_line, until));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Two programs, and a function that takes the lines written so far, each as its first byte and length.
    fn programs(is_parallel: bool) -> (Lines, Lines, impl Fn() -> Vec<(char, usize)>) {
        let (sender, written) = mpsc::channel();
        let write = move |bytes: &[u8]| sender.send(bytes.to_vec()).map_err(io::Error::other);
        let output = Arc::new(Output::blocking(is_parallel, write).unwrap());
        let take = move || {
            let text = String::from_utf8(written.try_iter().collect::<Vec<_>>().concat()).unwrap();
            let lines = text.split_inclusive('\n');
            lines
                .map(|line| (line.chars().next().unwrap(), line.len()))
                .collect()
        };
        (Lines::new(&output), Lines::new(&output), take)
    }

    #[tokio::test]
    async fn parts_of_lines_are_held_back_and_a_last_line_is_ended() {
        let (mut a, mut b, written) = programs(true);
        a.push(b"a\naa", false).await;
        b.push(b"bbbbb", false).await;
        a.push(b"a\n", false).await;
        b.close().await;
        a.close().await;
        assert_eq!(written(), [('a', 2), ('a', 4), ('b', 6)]);
    }

    #[tokio::test]
    async fn a_single_jobs_bytes_pass_at_once_and_unchanged() {
        let (mut a, mut b, written) = programs(false);
        a.push(b"a\naa", false).await;
        assert_eq!(written(), [('a', 2), ('a', 2)]);
        a.close().await;
        b.push(b"b", true).await;
        assert_eq!(written(), []);
        b.close().await;
        assert_eq!(written(), [('b', 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_that_is_too_long_to_hold_makes_others_wait() {
        let (mut a, mut b, written) = programs(true);
        a.push(&vec![b'a'; HELD_BYTES_MAX], false).await;
        assert!(a.held.is_empty());
        let rest = async {
            a.wait_for(sleep(TURN_MAX / 2)).await;
            a.push(b"a\n", false).await;
        };
        tokio::join!(rest, b.push(b"b\n", false));
        assert_eq!(written(), [('a', HELD_BYTES_MAX + 2), ('b', 2)]);
        assert_eq!(a.loss(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_line_that_stalls_lets_others_write_and_is_reported() {
        let (mut a, mut b, written) = programs(true);
        a.push(&vec![b'a'; HELD_BYTES_MAX], false).await;
        tokio::join!(a.wait_for(sleep(TURN_MAX * 2)), b.push(b"b\n", false));
        a.push(b"a\n", false).await;
        assert_eq!(written(), [('a', HELD_BYTES_MAX + 1), ('b', 2), ('a', 2)]);
        assert!(a.loss().is_some() && b.loss().is_none());
    }
}
