//! Starts a process with its output in a log file, waits for it, signals it, and kills it when it is dropped.
//!
//! Live runs and the tests of the `millrace` program start all their nodes through [`Process`].

use std::fs::File;
use std::future::ready;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

/// The default timeout. It covers the recovery of a debug build on a loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How much of the log an error quotes.
const QUOTED_BYTES: u64 = 6 * 1024;

/// A child process. Dropping it kills it and waits for its end, so that its ports and locks are free afterwards.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Set when the child has been reaped, after which its ID may belong to another process.
    status: Option<ExitStatus>,
    log: PathBuf,
    /// The length of the log before this process started.
    log_start: u64,
}

impl Process {
    /// Starts `command`, and appends its standard output and standard error to `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        Self::spawn_with(command, log, |command| command)
    }

    /// Like [`spawn`](Self::spawn), but `redirect` may send either output elsewhere.
    pub fn spawn_with(
        command: &mut Command,
        log: &Path,
        redirect: impl FnOnce(&mut Command) -> &mut Command,
    ) -> anyhow::Result<Self> {
        let file = File::options().create(true).append(true).open(log);
        let file = file.with_context(|| format!("cannot write {}", log.display()))?;
        let log_start = file.metadata()?.len();
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        let command = redirect(command).as_std_mut();
        let child = command.spawn();
        Ok(Self {
            child: child.with_context(|| format!("cannot start {}", command.get_program().display()))?,
            status: None,
            log: log.to_owned(),
            log_start,
        })
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What has been logged since this process started.
    pub fn output(&self) -> String {
        read_from(&self.log, self.log_start).unwrap_or_default()
    }

    /// The exit status, or `None` while it runs.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.status = self.child.try_wait().ok().flatten();
        self.status
    }

    /// Repeats `check` until it returns a value.
    ///
    /// # Errors
    /// The process exits first, or the time is up. The message has `what` and the end of the log.
    pub async fn wait_for<T, F: Future<Output = Option<T>>>(
        &mut self,
        what: &str,
        within: Duration,
        mut check: impl FnMut() -> F,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + within;
        loop {
            // Before the check, which then sees all output of a process that has exited.
            let status = self.status();
            if let Some(value) = check().await {
                return Ok(value);
            }
            if let Some(status) = status {
                bail!(
                    "the process ended before {what}, {status}\n{}",
                    log_tail(&self.log)
                );
            }
            ensure!(
                Instant::now() < deadline,
                "waited {within:?} for {what}\n{}",
                log_tail(&self.log)
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a complete line that contains `text`, and returns the rest of that line.
    pub async fn logged(&mut self, text: &str) -> anyhow::Result<String> {
        let (log, start) = (self.log.clone(), self.log_start);
        let find = || {
            let output = read_from(&log, start).ok()?;
            Some(output.split_once(text)?.1.split_once('\n')?.0.to_owned())
        };
        self.wait_for(&format!("the line {text:?}"), TIMEOUT, || ready(find()))
            .await
    }

    /// Waits until a node announces that it serves, and returns its URL.
    pub async fn ready(&mut self) -> anyhow::Result<String> {
        Ok(format!("http{}", self.logged("listening http").await?))
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        ensure!(self.status.is_none(), "the process has exited");
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Waits until it exits.
    pub async fn exit_within(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.status() {
                return Ok(status);
            }
            ensure!(
                Instant::now() < deadline,
                "the process still runs after {within:?}\n{}",
                log_tail(&self.log)
            );
            sleep(POLL_INTERVAL / 5).await;
        }
    }

    /// Waits until it exits, for at most [`TIMEOUT`].
    pub async fn exit(&mut self) -> anyhow::Result<ExitStatus> {
        self.exit_within(TIMEOUT).await
    }

    /// Sends SIGTERM, and waits until it exits.
    pub async fn terminate(&mut self) -> anyhow::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.exit().await
    }

    /// Sends SIGKILL, and waits until it is gone. Unlike dropping it, this does not block the thread.
    pub async fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.exit().await.map(drop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.child.kill().is_ok() {
            let _ = self.child.wait();
        }
    }
}

/// The end of a log under a heading, for error messages.
pub fn log_tail(log: &Path) -> String {
    let len = log.metadata().map_or(0, |meta| meta.len());
    let text = read_from(log, len.saturating_sub(QUOTED_BYTES)).unwrap_or_default();
    format!("--- end of {} ---\n{text}", log.display())
}

fn read_from(path: &Path, offset: u64) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(offset))?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
