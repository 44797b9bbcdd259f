//! The settings and files of one node, from which its processes are started.

use std::ffi::OsString;
use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use millrace_jepsen::live::process::Process;
use tokio::process::Command;

use super::{Api, Ran, millrace, run};

/// The same value starts the node again on the same data.
#[derive(Debug, Clone)]
pub struct Node {
    /// Created by the process.
    pub data_dir: PathBuf,
    /// Store URL.
    pub store: String,
    /// By default a free port, which differs with each start.
    pub http_addr: String,
    /// Everything the processes of this node print, one after the other.
    pub log: PathBuf,
    /// Further arguments of `millrace server`.
    pub args: Vec<OsString>,
}

impl Node {
    /// A node whose data, store and log are `name*` under `dir`.
    pub fn local(dir: &Path, name: &str) -> Self {
        let store = dir.join(format!("{name}-store"));
        Self::on_store(dir, name, format!("file://{}", store.display()))
    }

    /// A node with its own data directory under `dir`, on a given store.
    pub fn on_store(dir: &Path, name: &str, store: String) -> Self {
        Self {
            data_dir: dir.join(format!("{name}-data")),
            store,
            http_addr: "127.0.0.1:0".to_owned(),
            log: dir.join(format!("{name}.log")),
            args: Vec::new(),
        }
    }

    /// Adds arguments.
    pub fn with(mut self, args: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Removes the arguments that begin with `prefix`.
    pub fn unset(&mut self, prefix: &str) {
        self.args.retain(|arg| !arg.to_string_lossy().starts_with(prefix));
    }

    /// Adds `server` and the settings of this node to `program`.
    pub fn server(&self, mut program: Command) -> Command {
        if let Some(url) = self.store.strip_prefix("file://") {
            fs::create_dir_all(url.split_once('?').map_or(url, |(dir, _)| dir)).unwrap();
        }
        program.args(["server", "--http-addr", &self.http_addr, "--store", &self.store]);
        program.arg("--data-dir").arg(&self.data_dir).args(&self.args);
        program
    }

    /// Starts a process and returns at once.
    pub fn spawn(&self) -> Result<Process> {
        Process::spawn(&mut self.server(millrace(&[])), &self.log)
    }

    /// Starts a process and waits until it serves.
    pub async fn start(&self) -> Result<Server> {
        Server::ready(self.spawn()?).await
    }

    /// Starts a process that must fail without serving or panicking, and returns its output.
    pub async fn refusal(&self) -> Result<String> {
        let mut process = self.spawn()?;
        let served = process.ready().await.is_ok();
        ensure!(!served, "it serves: {}", process.output());
        let (status, said) = (process.exit().await?, process.output());
        ensure!(
            !status.success() && !said.contains("panicked"),
            "{status}: {said}"
        );
        Ok(said)
    }

    /// `millrace storage` with `args`, on the data of this node.
    pub async fn storage(&self, args: &[&str]) -> Ran {
        let mut command = millrace(&["storage"]);
        command.args(args).args(["--store", &self.store]);
        run(command.arg("--data-dir").arg(&self.data_dir)).await
    }
}

/// A process that serves.
#[derive(Debug)]
pub struct Server {
    process: Process,
    url: String,
}

impl Server {
    pub async fn ready(mut process: Process) -> Result<Self> {
        let url = process.ready().await?;
        Ok(Self { process, url })
    }

    /// `http://127.0.0.1:PORT`.
    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn api(&self) -> Api {
        Api::new(&self.url)
    }

    pub async fn kill(mut self) -> Result<()> {
        self.process.kill().await
    }

    /// Sends SIGTERM, after which it must exit successfully. Returns its output.
    pub async fn stop(mut self) -> Result<String> {
        let (status, said) = (self.process.terminate().await?, self.process.output());
        ensure!(status.success(), "it stopped with {status}: {said}");
        Ok(said)
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}
