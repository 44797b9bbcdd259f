//! Counts the work and shows it on standard error: one changing line on a terminal, otherwise a line now and then.

use std::io::IsTerminal;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::printable;
use millrace_http_client::Error;
use parking_lot::Mutex;
use tokio::time::Instant;

const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);
/// Between lines in a log, and between messages about retries.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const CLEAR_LINE: &str = "\r\x1b[K";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Acknowledged by the target in this run.
    pub records: u64,
    /// Their metered size.
    pub bytes: u64,
    /// Ranges of records that were verified.
    pub verified: u64,
    /// Unfinished copies that were deleted.
    pub removed: u64,
    /// Excluded streams and basins whose unfinished copies the cut-over left closed.
    pub closed: u64,
    /// Records still to copy in the streams that are being copied now.
    pub backlog: u64,
    /// Streams visited in the current phase.
    pub visited: u64,
}

#[derive(Default)]
struct State {
    counts: Counts,
    phase: String,
    /// Streams that the phase is expected to visit; 0 if unknown.
    expected: u64,
    last_retry_note: Option<Instant>,
}

pub struct Progress {
    write: fn(&str),
    is_terminal: bool,
    pub started: Instant,
    state: Mutex<State>,
}

impl Progress {
    pub fn new(write: fn(&str)) -> Self {
        Self {
            write,
            is_terminal: std::io::stderr().is_terminal(),
            started: Instant::now(),
            state: Mutex::default(),
        }
    }

    pub fn counts(&self) -> Counts {
        self.state.lock().counts
    }

    pub fn count(&self, change: impl FnOnce(&mut Counts)) {
        change(&mut self.state.lock().counts);
    }

    /// Rises whenever the copy advances.
    pub fn work(&self) -> u64 {
        let counts = self.counts();
        counts.records + counts.verified
    }

    pub fn phase(&self, phase: &str, expected: u64) {
        let mut state = self.state.lock();
        phase.clone_into(&mut state.phase);
        state.expected = expected;
        state.counts.visited = 0;
    }

    /// Changes only the name of the phase.
    pub fn rename(&self, phase: &str) {
        phase.clone_into(&mut self.state.lock().phase);
    }

    /// Writes a line that stays.
    pub fn note(&self, text: &str) {
        self.clear();
        (self.write)(&format!("{}\n", printable::line(text)));
    }

    /// Reports an excluded stream or basin that keeps turning clients away.
    pub fn left_closed(&self, name: &str) {
        self.count(|counts| counts.closed += 1);
        self.note(&format!(
            "warning: {name} is excluded, so its unfinished copy stays closed to clients; finish it later, or delete \
             it by running --abandon without this --exclude"
        ));
    }

    pub fn retrying(&self, error: &Error) {
        let mut state = self.state.lock();
        if state
            .last_retry_note
            .is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
        {
            state.last_retry_note = Some(Instant::now());
            self.note(&format!("{error}; retrying"));
        }
    }

    pub fn clear(&self) {
        if self.is_terminal {
            (self.write)(CLEAR_LINE);
        }
    }

    /// Shows the progress until it is dropped.
    pub async fn show(&self) {
        let interval = if self.is_terminal {
            TERMINAL_INTERVAL
        } else {
            LOG_INTERVAL
        };
        loop {
            let (since, before) = (Instant::now(), self.counts().bytes);
            tokio::time::sleep(interval).await;
            let state = self.state.lock();
            let rate = (state.counts.bytes - before) as f64 / since.elapsed().as_secs_f64();
            let line = line(&state, rate as u64);
            if self.is_terminal {
                // Wrapping is turned off for the line, because only its last row could be cleared.
                (self.write)(&format!("{CLEAR_LINE}\x1b[?7l{line}\x1b[?7h"));
            } else {
                self.note(&line);
            }
        }
    }
}

fn line(state: &State, rate: u64) -> String {
    let Counts {
        bytes,
        backlog,
        visited,
        ..
    } = state.counts;
    let mut line = format!("{}: {visited}", state.phase);
    if state.expected >= visited.max(1) {
        line += &format!(" of {}", state.expected);
    }
    line += &format!(" streams, {} copied, {}/s", ByteSize(bytes), ByteSize(rate));
    if backlog > 0 {
        line += &format!(", {backlog} records to go in the current streams");
    }
    line
}

/// One stream's part of [`Counts::backlog`], withdrawn when it is dropped.
pub struct Backlog<'a> {
    progress: &'a Progress,
    records: u64,
}

impl<'a> Backlog<'a> {
    pub fn new(progress: &'a Progress) -> Self {
        Self { progress, records: 0 }
    }

    pub fn set(&mut self, records: u64) {
        // Sequence numbers can be large enough for the sum to wrap.
        let change = records.wrapping_sub(self.records);
        self.progress
            .count(|counts| counts.backlog = counts.backlog.wrapping_add(change));
        self.records = records;
    }
}

impl Drop for Backlog<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_shows_what_is_done_and_what_is_left() {
        let progress = Progress::new(|_| ());
        progress.phase("copying", 12);
        progress.count(|counts| (counts.visited, counts.bytes) = (3, 2 << 20));
        let mut backlog = Backlog::new(&progress);
        backlog.set(900);
        backlog.set(40);
        let done = "copying: 3 of 12 streams, 2.0 MiB copied, 1.0 KiB/s";
        let shown = || line(&progress.state.lock(), 1024);
        assert_eq!(
            shown(),
            format!("{done}, 40 records to go in the current streams")
        );
        drop(backlog);
        assert_eq!(shown(), done);
    }
}
