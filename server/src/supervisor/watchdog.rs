//! A second process, which stops the supervisor's process groups if the supervisor is killed.
//!
//! It reads the groups from a pipe, as lines of `+ID` and `-ID`. The system closes that pipe however the supervisor ends.
//! Linux's parent-death signal is no alternative: it would reach a shell, but not the shell's children.

use std::collections::HashSet;
use std::ffi::OsString;
use std::io::{self, PipeWriter, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use millrace_server::output;
use rustix::process::Pid;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use super::{platform, stop};

/// Without the program's name in it, so that `pkill -9 millrace` does not kill both processes.
const NAME: &str = "job-watchdog";
const ARGUMENT: &str = "--internal-watchdog";

/// The supervisor's end of the pipe.
pub(super) struct Watchdog(PipeWriter);

impl Watchdog {
    /// Returns once the process is ready, with its ID.
    pub async fn start() -> io::Result<(Self, Pid)> {
        let ((input, groups), (output, mut ready)) = (io::pipe()?, pipe::pipe()?);
        // Linux needs /proc to find the executable.
        let program = std::env::current_exe()
            .or_else(|error| std::env::args_os().next().map(Into::into).ok_or(error))?;
        let child = Command::new(program)
            .arg0(NAME)
            .arg(ARGUMENT)
            .stdin(input)
            .stdout(output.into_blocking_fd()?)
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        ready.read_u8().await?;
        Ok((Self(groups), Pid::from_child(&child)))
    }

    pub fn add(&mut self, group: Pid) {
        self.send('+', group);
    }

    pub fn remove(&mut self, group: Pid) {
        self.send('-', group);
    }

    fn send(&mut self, change: char, group: Pid) {
        // It fails only if the watchdog has exited, which the supervisor learns from SIGCHLD.
        let _ = self
            .0
            .write_all(format!("{change}{}\n", group.as_raw_pid()).as_bytes());
    }
}

/// Whether this process was started as a watchdog.
pub fn is_requested(arguments: &[OsString]) -> bool {
    matches!(arguments, [_, argument] if argument == ARGUMENT)
}

/// The watchdog's process.
pub async fn run() -> anyhow::Result<()> {
    platform::set_process_name(NAME);
    // A service manager may send these to every process, and the supervisor then still waits for its programs.
    for kind in [
        SignalKind::terminate(),
        SignalKind::interrupt(),
        SignalKind::hangup(),
    ] {
        // Tokio never removes a handler that it has installed.
        drop(signal(kind)?);
    }
    output::print("\n")?;
    let mut groups = HashSet::new();
    for line in io::stdin().lines().map_while(Result::ok) {
        match line.parse::<i32>()? {
            // A signal for group 1 would go to all processes.
            id @ 2.. => groups.insert(id),
            id => groups.remove(&id.saturating_neg()),
        };
    }
    stop(groups.into_iter().filter_map(Pid::from_raw).collect()).await;
    Ok(())
}
