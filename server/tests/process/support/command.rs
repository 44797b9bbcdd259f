//! Runs commands of the program to their end.

use std::ffi::OsString;
use std::process::Stdio;

use serde_json::Value;
use tokio::process::Command;

/// The program under test: the one built with the tests, or another build named by `MILLRACE_BIN`.
pub fn program() -> OsString {
    std::env::var_os("MILLRACE_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_millrace").into())
}

/// The program with these arguments, and without the settings and the token of whoever runs the tests.
pub fn millrace(args: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    command
        .env_remove("MILLRACE_CONFIG")
        .env_remove("S2_ACCESS_TOKEN");
    command
}

/// The program after the shell command `before`, such as `ulimit`.
pub fn millrace_after(before: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#"{before} && exec "$0" "$@""#)]);
    shell.arg(program()).env_remove("MILLRACE_CONFIG");
    shell
}

pub async fn run(command: &mut Command) -> Ran {
    let output = command.output().await.expect("the command starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ran {
        args: command.as_std().get_args().map(Into::into).collect(),
        code: output.status.code(),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    }
}

/// A command that has ended.
#[derive(Debug)]
pub struct Ran {
    #[allow(dead_code, reason = "failure messages show it")]
    args: Vec<OsString>,
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Ran {
    pub fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    /// Whether either output contains `text`.
    pub fn says(&self, text: &str) -> bool {
        self.stdout.contains(text) || self.stderr.contains(text)
    }

    #[track_caller]
    pub fn assert_ok(self) -> Self {
        assert!(self.is_ok(), "{self:#?}");
        self
    }

    /// It succeeded, with `text` in its standard output.
    #[track_caller]
    pub fn assert_prints(self, text: &str) -> Self {
        assert!(
            self.is_ok() && self.stdout.contains(text),
            "expected {text:?}: {self:#?}"
        );
        self
    }

    /// It failed, with `text` in its standard error.
    #[track_caller]
    pub fn assert_fails(self, text: &str) -> Self {
        assert!(
            !self.is_ok() && self.stderr.contains(text),
            "expected {text:?}: {self:#?}"
        );
        self
    }

    /// The standard output as JSON, or else its last line. Null if neither is JSON.
    pub fn json(&self) -> Value {
        let last = self.stdout.lines().last().unwrap_or_default();
        let parsed = serde_json::from_str(&self.stdout).or_else(|_| serde_json::from_str(last));
        parsed.unwrap_or_default()
    }
}
