//! The access log: one JSON line for each request or session. A thread of its own formats and writes the lines, so that no
//! request waits for a disk or a pipe.

mod file;

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::json::Rfc3339;
use millrace_api::printable;
use parking_lot::{Condvar, Mutex};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use self::file::LogFile;
pub use self::file::check;
use millrace_server_base::env::Env;
use millrace_server_base::metrics::Counter;
use millrace_server_base::top::Source;

use super::labels::{Action, Code, Protocol};

/// Lines are dropped while this many wait.
pub(super) const QUEUED_MAX: usize = 32 * 1024;
/// The thread looks for lines this often, and sooner if many wait. Waking it for each would cost more than a request.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const WAKE_AT: usize = QUEUED_MAX / 8;
/// Longer writes to a pipe may be mixed with those of other writers.
const WRITE_BYTES_MAX: usize = 4096;
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);

/// A request or session that has ended.
pub(super) struct Line {
    pub source: Source,
    pub action: Action,
    pub protocol: Protocol,
    pub code: Code,
    pub took: Duration,
    pub appended_bytes: u64,
    pub read_bytes: u64,
}

/// Dropping it ends the thread, once that has written what is queued.
pub struct AccessLog {
    queue: Arc<Queue>,
    env: Env,
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    wake: Condvar,
    dropped: Counter,
    finished: CancellationToken,
}

#[derive(Default)]
struct State {
    lines: Vec<(Rfc3339, Line)>,
    is_closed: bool,
}

impl AccessLog {
    /// Appends to this file, or writes to standard output if it is `-`.
    ///
    /// # Errors
    ///
    /// What is wrong, for people.
    pub fn open(path: &Path, env: Env) -> Result<Self, String> {
        let file = LogFile::open(path)?;
        let queue = Arc::new(Queue::default());
        let (writing, thread) = (queue.clone(), std::thread::Builder::new());
        let started = thread
            .name("access-log".into())
            .spawn(move || writing.write_to(file));
        started.map_err(|error| format!("failed to start the thread that writes it: {error}"))?;
        Ok(Self { queue, env })
    }

    pub(super) fn push(&self, line: Line) {
        let time = Rfc3339(self.env.now_ms());
        let mut state = self.queue.state.lock();
        if state.lines.len() >= QUEUED_MAX || state.is_closed {
            self.queue.dropped.inc();
            return;
        }
        state.lines.push((time, line));
        if state.lines.len() == WAKE_AT {
            self.queue.wake.notify_one();
        }
    }

    pub(super) fn dropped(&self) -> u64 {
        self.queue.dropped.get()
    }

    pub(super) async fn finish(&self) {
        self.close();
        let finished = tokio::time::timeout(FINISH_TIMEOUT, self.queue.finished.cancelled());
        if finished.await.is_err() {
            tracing::warn!("timed out writing the last lines of the access log");
        }
    }

    fn close(&self) {
        self.queue.state.lock().is_closed = true;
        self.queue.wake.notify_one();
    }
}

impl Drop for AccessLog {
    fn drop(&mut self) {
        self.close();
    }
}

impl Queue {
    fn write_to(&self, mut file: LogFile) {
        let mut lines = Vec::new();
        loop {
            let mut state = self.state.lock();
            if !state.is_closed && state.lines.len() < WAKE_AT {
                self.wake.wait_for(&mut state, WRITE_INTERVAL);
            }
            std::mem::swap(&mut state.lines, &mut lines);
            let is_closed = state.is_closed;
            drop(state);
            if !lines.is_empty() {
                file.follow_rotation();
                self.write(&mut file, &lines);
                lines.clear();
            }
            if is_closed {
                return self.finished.cancel();
            }
        }
    }

    fn write(&self, file: &mut LogFile, lines: &[(Rfc3339, Line)]) {
        let mut text = String::new();
        for (time, line) in lines {
            let line = line.json(*time);
            if text.len() + line.len() >= WRITE_BYTES_MAX {
                self.dropped.inc_by(file.write(&text));
                text.clear();
            }
            text += &line;
            text.push('\n');
        }
        self.dropped.inc_by(file.write(&text));
    }
}

#[derive(Serialize)]
struct Json<'a> {
    time: Rfc3339,
    client: IpAddr,
    token: Option<&'a str>,
    operation: String,
    protocol: &'static str,
    basin: Option<&'a str>,
    stream: Option<&'a str>,
    status: u16,
    code: &'static str,
    duration_ms: f64,
    appended_bytes: u64,
    read_bytes: u64,
}

impl Line {
    fn json(&self, time: Rfc3339) -> String {
        let json = Json {
            time,
            client: self.source.client,
            token: self.source.token.as_deref(),
            operation: self.action.name(),
            protocol: self.protocol.name(),
            basin: self.source.basin.as_deref(),
            stream: self.source.stream.as_deref(),
            status: self.code.status(),
            code: self.code.name(),
            duration_ms: self.took.as_micros() as f64 / 1000.0,
            appended_bytes: self.appended_bytes,
            read_bytes: self.read_bytes,
        };
        printable::json(&serde_json::to_string(&json).expect("it has only text and numbers"))
    }
}
