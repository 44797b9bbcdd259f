//! The program under a supervisor: signals, output that nobody takes, and a platform's variables.

mod lite;
mod output;
mod reload;
mod variables;

use std::path::PathBuf;

use millrace_jepsen::live::ports::Ports;
use millrace_jepsen::live::process::{Process, TIMEOUT};
use tokio::process::Command;

use crate::support::{Api, millrace};

/// A directory and a port for one node.
struct Place {
    dir: tempfile::TempDir,
    ports: Ports,
}

impl Place {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            ports: Ports::reserve(2).unwrap(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    fn api(&self) -> Api {
        Api::new(&format!("http://{}", self.address()))
    }

    /// `millrace server` in this place.
    fn server(&self) -> Command {
        let mut command = millrace(&["server", "--http-addr", &self.address()]);
        command.env("MILLRACE_DATA_DIR", self.path("data"));
        command
    }

    /// Starts a command with its output in the log.
    fn spawn(&self, command: &mut Command) -> Process {
        Process::spawn(command, &self.path("log")).unwrap()
    }

    /// The same with output that `redirect` sends elsewhere.
    fn spawn_with(
        &self,
        command: &mut Command,
        redirect: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Process {
        Process::spawn_with(command, &self.path("log"), redirect).unwrap()
    }

    /// Waits until the node answers `/health`.
    async fn healthy(&self, mut node: Process) -> Process {
        let api = &self.api();
        let health = || async move { api.is_ok("/health").await.then_some(()) };
        node.wait_for("/health", TIMEOUT, health).await.unwrap();
        node
    }

    async fn start(&self, command: &mut Command) -> Process {
        self.healthy(self.spawn(command)).await
    }
}

/// Waits until it exits with this status, and returns its output.
async fn exits_with(code: i32, mut process: Process) -> String {
    let status = process.exit().await.unwrap();
    assert_eq!(status.code(), Some(code), "{}", process.output());
    process.output()
}

async fn stop(mut node: Process) {
    let status = node.terminate().await.unwrap();
    assert!(status.success(), "{status}: {}", node.output());
}
