//! The process that handles one job of `millrace work`.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use millrace_api::json::Claimed;
use millrace_api::name::BasinName;
use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

/// From SIGTERM to SIGKILL.
const GRACE: Duration = Duration::from_secs(2);
/// For the rest of its standard error, which a process that it has left behind may keep open.
const DRAIN: Duration = Duration::from_millis(200);
const KEPT_BYTES: usize = 1024;

/// Has a process group of its own, so that Ctrl-C lets it finish. Dropping it kills the group.
pub struct Program {
    child: Child,
    /// `None` after a success, so that what it has left running may stay.
    group: Option<Pid>,
}

impl Program {
    pub fn start(command: &[OsString], basin: &BasinName, job: &Claimed) -> io::Result<Self> {
        let child = Command::new(&command[0])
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
        Ok(Self { child, group })
    }

    /// Writes its input, and waits for its end. The error has the exit status and the last line of its standard error.
    pub async fn finish(&mut self, input: &str) -> Result<(), String> {
        let (stdin, stderr, mut last) = (self.child.stdin.take(), self.child.stderr.take(), Vec::new());
        let status = {
            let write = async {
                if let Some(mut stdin) = stdin {
                    // A program need not read its input.
                    let _ = stdin.write_all(input.as_bytes()).await;
                }
            };
            let mut piping = std::pin::pin!(async { tokio::join!(write, forward(stderr, &mut last)) });
            tokio::select! {
                biased;
                _ = &mut piping => self.child.wait().await,
                status = self.child.wait() => {
                    let _ = timeout(DRAIN, piping).await;
                    status
                }
            }
        };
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

/// Passes standard error on, and keeps its end in `last`.
async fn forward(from: Option<ChildStderr>, last: &mut Vec<u8>) {
    let Some(mut from) = from else { return };
    let (mut to, mut buffer) = (tokio::io::stderr(), vec![0; 8192]);
    while let Ok(len @ 1..) = from.read(&mut buffer).await {
        last.extend_from_slice(&buffer[..len]);
        last.drain(..last.len().saturating_sub(KEPT_BYTES));
        // The job goes on without a log.
        let _ = to.write_all(&buffer[..len]).await.and(to.flush().await);
    }
}
