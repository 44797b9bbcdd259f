//! The process that handles one job of `millrace work`.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::json::Claimed;
use millrace_api::name::BasinName;
use parking_lot::Mutex;
use rustix::fs::{Access, access};
use rustix::io::ioctl_fionread;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::output;

/// From SIGTERM to SIGKILL.
const GRACE: Duration = Duration::from_secs(2);
/// For the rest of its standard error, which a process that it has left behind may keep open.
const DRAIN: Duration = Duration::from_millis(200);
/// What is read in that time beyond the contents of the pipe, such as the rest from a `tee`.
const DRAIN_BYTES: usize = 64 << 10;
/// The most that a finished program adds to the backlog, with the largest pipe that Linux allows by default.
pub const LOG_BYTES_MAX: usize = (1 << 20) + 2 * DRAIN_BYTES;
const KEPT_BYTES: usize = 1024;
/// While more of the worker's standard error is unwritten, claims wait, and so do programs that write to theirs.
const BACKLOG_BYTES: usize = 64 << 10;
const BACKLOG_PAUSE: Duration = Duration::from_millis(5);
/// A worker that exits gives up on a backlog that has not shrunk for this long.
const BACKLOG_STALL: Duration = Duration::from_secs(2);

/// Has a process group of its own, so that Ctrl-C lets it finish. Dropping it kills the group.
pub struct Program {
    child: Child,
    log: Log,
    /// `None` after a success, so that what it has left running may stay.
    group: Option<Pid>,
}

impl Program {
    pub fn start(command: &[OsString], basin: &BasinName, job: &Claimed) -> io::Result<Self> {
        let mut child = Command::new(&command[0])
            .args(&command[1..])
            .env("MILLRACE_JOB_BASIN", basin.as_str())
            .env("MILLRACE_JOB_STREAM", job.stream.as_str())
            .env("MILLRACE_JOB_TAG", &job.tag)
            .env("MILLRACE_JOB_LEASE", job.lease.to_string())
            .env("MILLRACE_JOB_ATTEMPT", job.attempt.to_string())
            .env("MILLRACE_JOB_SKIPPED", job.skipped.to_string())
            .env("MILLRACE_JOB_CLOSED", job.closed.to_string())
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let log = Log::forward(child.stderr.take());
        Ok(Self { child, log, group })
    }

    /// Writes its input, and waits for its end. The error has the exit status and the last line of its standard error.
    pub async fn finish(&mut self, input: &str) -> Result<(), String> {
        let stdin = self.child.stdin.take();
        let write = async {
            if let Some(mut stdin) = stdin {
                // A program need not read its input.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
        };
        let status = tokio::select! {
            biased;
            () = write => self.child.wait().await,
            status = self.child.wait() => status,
        };
        let last = self.log.end().await;
        let status = status.map_err(|error| format!("failed to wait for the program: {error}"))?;
        match String::from_utf8_lossy(&last).trim_end().lines().next_back() {
            _ if status.success() => {
                self.group = None;
                Ok(())
            }
            Some(line) => Err(format!("{status}: {}", line.trim())),
            None => Err(status.to_string()),
        }
    }

    pub async fn stop(mut self) {
        signal(self.group, Signal::TERM);
        let _ = timeout(GRACE, self.child.wait()).await;
    }
}

/// Whether the program can be found as `Command` would look for it.
pub fn exists(program: &OsStr) -> bool {
    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    match std::env::var_os("PATH") {
        _ if program.as_encoded_bytes().contains(&b'/') => is_executable(program.as_ref()),
        Some(path) => std::env::split_paths(&path).any(|dir| is_executable(&dir.join(program))),
        None => true,
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        signal(self.group, Signal::KILL);
    }
}

fn signal(group: Option<Pid>, signal: Signal) {
    // It fails only if the group has ended.
    let _ = group.map(|group| kill_process_group(group, signal));
}

/// Waits until the worker's standard error has caught up, so that nothing is dropped.
pub async fn wait_for_log(mut must_go_on: impl FnMut() -> bool) {
    while output::unwritten_note_bytes() > BACKLOG_BYTES && !must_go_on() {
        sleep(BACKLOG_PAUSE).await;
    }
}

/// Waits until the worker's standard error is written, for as long as its reader makes progress.
pub async fn finish_log() {
    // Processes that were left behind may keep adding to it, so only a new low counts.
    let (mut least, mut since) = (output::unwritten_note_bytes(), Instant::now());
    while least > 0 && since.elapsed() < BACKLOG_STALL {
        sleep(BACKLOG_PAUSE).await;
        let unwritten = output::unwritten_note_bytes();
        if unwritten < least {
            (least, since) = (unwritten, Instant::now());
        }
    }
}

/// Passes standard error on until the last process has closed it, because a write to a closed pipe would kill that process.
struct Log {
    state: Arc<Mutex<LogState>>,
    ended: CancellationToken,
}

#[derive(Default)]
struct LogState {
    last: Vec<u8>,
    /// The end is wanted now, however slowly the worker's own standard error is read.
    is_draining: bool,
}

impl Log {
    fn forward(from: Option<ChildStderr>) -> Self {
        let (state, ended) = (Arc::<Mutex<LogState>>::default(), CancellationToken::new());
        let (shared, guard) = (state.clone(), ended.clone().drop_guard());
        tokio::spawn(async move {
            let (Some(mut from), _guard) = (from, guard) else {
                return;
            };
            let mut buffer = vec![0; 8192];
            // How much more may be read for that.
            let mut urgent_bytes = None::<usize>;
            while let Ok(len @ 1..) = from.read(&mut buffer).await {
                shared.lock().keep(&buffer[..len]);
                let _ = output::Log.write_all(&buffer[..len]);
                urgent_bytes = urgent_bytes.map(|it| it.saturating_sub(len));
                let rest = || ioctl_fionread(&from).unwrap_or(0) as usize + DRAIN_BYTES;
                wait_for_log(|| shared.lock().is_draining && *urgent_bytes.get_or_insert_with(rest) > 0)
                    .await;
            }
        });
        Self { state, ended }
    }

    /// The last bytes that a program wrote before it exited.
    async fn end(&self) -> Vec<u8> {
        self.state.lock().is_draining = true;
        // In steps, so that a pause of this process does not use the time up.
        for _ in 0..10 {
            let _ = timeout(DRAIN / 10, self.ended.cancelled()).await;
        }
        std::mem::take(&mut *self.state.lock()).last
    }
}

impl LogState {
    fn keep(&mut self, bytes: &[u8]) {
        self.last.extend_from_slice(bytes);
        self.last.drain(..self.last.len().saturating_sub(KEPT_BYTES));
    }
}
