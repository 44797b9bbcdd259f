//! The program under a supervisor: signals, output that nobody takes, and a platform's variables.

mod lite;
mod output;
mod reload;
mod variables;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use millrace_jepsen::live::ports::Ports;
use millrace_testkit::http_client;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{EXIT_WITHIN, READY_WITHIN, program};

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

    /// `millrace server`, with its output in the log.
    fn server(&self) -> Command {
        let mut command = self.millrace(&["server", "--http-addr", &self.address()]);
        command.env("MILLRACE_DATA_DIR", self.path("data"));
        command
    }

    /// Any command, with its output in the log.
    fn millrace(&self, args: &[&str]) -> Command {
        let log = File::options().create(true).append(true).open(self.path("log"));
        let log = log.unwrap();
        let mut command = Command::new(program());
        command.args(args).env_remove("MILLRACE_CONFIG");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command.stdout(log.try_clone().unwrap()).stderr(log);
        command
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    async fn until(&self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        let deadline = Instant::now() + READY_WITHIN;
        while !holds().await {
            assert!(Instant::now() < deadline, "not in time: {what}\n{}", self.log());
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn logged(&self, text: &str) {
        self.until(text, async || self.log().contains(text)).await;
    }

    /// The body of a successful response.
    async fn get(&self, path: &str) -> Option<String> {
        let request = http_client::new().get(format!("http://{}{path}", self.address()));
        let response = request.timeout(READY_WITHIN).send().await.ok()?;
        response.error_for_status().ok()?.text().await.ok()
    }

    async fn healthy(&self) {
        self.until("health", async || self.get("/health").await.is_some())
            .await;
    }
}

fn send(child: &Child, signal: Signal) {
    let pid = Pid::from_raw(child.id().expect("it runs") as i32).unwrap();
    kill_process(pid, signal).unwrap();
}

/// The exit status; `None` if a signal ended it.
async fn exit(mut child: Child) -> Option<i32> {
    let status = timeout(EXIT_WITHIN, child.wait()).await;
    status.expect("it exits").unwrap().code()
}

async fn stop(child: Child) {
    send(&child, Signal::TERM);
    assert_eq!(exit(child).await, Some(0));
}
