//! The process that handles one job of `millrace work`: its input, its output, and its result.

mod lines;
pub mod log;
mod pipe;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::json::Claimed;
use millrace_api::name::BasinName;
use rustix::fs::{Access, access};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe::{Sender, pipe};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use self::lines::{Lines, Output};
use self::pipe::{Outcome, Pipe};
use crate::data::failure::{Exit, Failure};
use crate::data::note;
use crate::output;
use crate::supervisor::{Child, GRACE, Supervisor};

/// What the programs of a worker share. Dropping it kills them.
pub struct Programs {
    supervisor: Supervisor,
    stdout: Arc<Output>,
    stderr: Arc<Output>,
    pipes: TaskTracker,
}

impl Programs {
    pub async fn new(jobs: u16) -> io::Result<Self> {
        output::allow_extra_note_bytes(usize::from(jobs) * pipe::LOG_BYTES_MAX);
        Ok(Self {
            supervisor: Supervisor::start().await?,
            stdout: Arc::new(Output::blocking(jobs > 1, output::write_lines)?),
            stderr: Arc::new(Output::log(jobs > 1)),
            pipes: TaskTracker::new(),
        })
    }

    pub fn start(&self, program: &[OsString], basin: &BasinName, job: &Claimed) -> io::Result<Program> {
        let (stdin, their_stdin) = pipe()?;
        let (stdout, their_stdout) = Pipe::open(Lines::new(&self.stdout), &self.pipes)?;
        let (stderr, their_stderr) = Pipe::open(Lines::new(&self.stderr), &self.pipes)?;
        let mut command = Command::new(&program[0]);
        command
            .args(&program[1..])
            .env("MILLRACE_JOB_BASIN", basin.as_str())
            .env("MILLRACE_JOB_STREAM", without_nul(&job.stream))
            .env("MILLRACE_JOB_TAG", &job.tag)
            .env("MILLRACE_JOB_LEASE", job.lease.to_string())
            .env("MILLRACE_JOB_ATTEMPT", job.attempt.to_string())
            .env("MILLRACE_JOB_SKIPPED", job.skipped.to_string())
            .env("MILLRACE_JOB_CLOSED", job.closed.to_string())
            .stdin(their_stdin.into_blocking_fd()?)
            .stdout(their_stdout)
            .stderr(their_stderr);
        Ok(Program {
            child: self.supervisor.spawn(command)?,
            stdin: Some(stdin),
            stdout,
            stderr,
        })
    }

    /// Resolves when no further program should be started.
    pub async fn broken(&self) {
        tokio::select! {
            _ = self.stdout.error().wait() => {}
            _ = self.supervisor.watchdog_status().wait() => {}
        }
    }

    /// Fails once [`broken`](Self::broken) resolves.
    pub fn check(&self) -> Result<(), Failure> {
        if let Some(error) = self.stdout.error().get() {
            let is_closed = error.kind() == io::ErrorKind::BrokenPipe;
            let exit = if is_closed {
                Exit::OutputClosed
            } else {
                Exit::Other
            };
            return Err(exit.because(format!("failed to write to standard output: {error}")));
        }
        match self.supervisor.watchdog_status().get() {
            None => Ok(()),
            Some(status) => Err(Exit::Other.because(format!(
                "the watchdog process, which stops the programs of a killed worker, has ended ({status}); \
                 restart the worker"
            ))),
        }
    }

    /// Waits for the processes that programs have left behind, and passes on the rest of their output. They may be doing
    /// the rest of an acknowledged job.
    pub async fn finish(&self, patience: Duration) {
        if !self.supervisor.wait_for_all(GRACE).await {
            note("waiting for processes that the programs have left behind; another signal kills them");
            if !self.supervisor.wait_for_all(patience).await {
                note("warning: stopping left-behind processes, whose jobs may be acknowledged already");
                self.supervisor.stop_all().await;
            }
        }
        self.pipes.close();
        let _ = timeout(GRACE, self.pipes.wait()).await;
        log::finish().await;
    }
}

pub struct Program {
    child: Child,
    stdin: Option<Sender>,
    stdout: Pipe,
    stderr: Pipe,
}

/// Why a job has failed.
pub struct JobError {
    /// Never quotes the program, and so never a record.
    pub reason: String,
    /// Of the program's standard error.
    pub last_line: Option<String>,
}

impl From<String> for JobError {
    fn from(reason: String) -> Self {
        Self {
            reason,
            last_line: None,
        }
    }
}

impl Program {
    /// Writes its input, and waits for its end. On `Ok`, its standard output has been written to the worker's.
    pub async fn finish(&mut self, input: &str) -> Result<(), JobError> {
        let stdin = self.stdin.take();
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
        if !status.success() {
            return Err(JobError {
                reason: status.to_string(),
                last_line: self.stderr.drain(Outcome::Failed).await.last_line.clone(),
            });
        }
        let (stdout, _) = tokio::join!(
            self.stdout.drain(Outcome::Succeeded),
            self.stderr.drain(Outcome::Succeeded)
        );
        stdout.loss.clone().map_or(Ok(()), |why| Err(why.into()))
    }

    /// Stops it and the processes that it has started.
    pub async fn stop(&self) {
        self.child.stop().await;
        self.stderr.drain(Outcome::Failed).await;
    }

    /// After [`stop`](Self::stop), waits until its standard output has been written to the worker's.
    pub async fn flush(&self) {
        self.stdout.drain(Outcome::Failed).await;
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

/// A variable cannot hold NUL. Modified UTF-8 writes it as two bytes that no name contains, so names stay distinct.
fn without_nul(name: &str) -> OsString {
    let parts: Vec<_> = name.split('\0').map(str::as_bytes).collect();
    OsString::from_vec(parts.join(&b"\xC0\x80"[..]))
}
