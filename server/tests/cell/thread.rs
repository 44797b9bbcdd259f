//! A standalone node on its own threads, for clients that use real connections.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use millrace_server_base::env::Env;
use millrace_server_base::memory::Memory;
use millrace_server_node::config::Settings;
use millrace_server_node::node::Ended;
use millrace_server_service::operations::Frontend;
use millrace_wal::ZoneStore;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::forwarder::{Forwarder, is_forwarded, is_owner_the_subject};
use super::{OneStore, Running, settings};

/// Dropping it kills the node. A graceful stop would wait until its timeout for HTTP/2 clients, which cannot answer while
/// the drop blocks their runtime.
pub struct TestNode {
    /// For clients.
    pub addr: SocketAddr,
    /// Of the node that has the basins, for its metrics. It differs only behind a [`Forwarder`].
    pub owner: SocketAddr,
    forwarder: Option<Forwarder>,
    node: NodeThread,
}

/// For files that last as long as this process. Nothing runs at its end, so what earlier processes left is removed here.
pub(super) fn process_dir() -> std::path::PathBuf {
    let all = Path::new(env!("CARGO_TARGET_TMPDIR")).join("shared-nodes");
    for left in std::fs::read_dir(&all).into_iter().flatten().flatten() {
        let owner = left
            .file_name()
            .to_str()
            .and_then(|id| Pid::from_raw(id.parse().ok()?));
        if owner.is_none_or(|id| test_kill_process(id) == Err(Errno::SRCH)) {
            // Another process may be at it too.
            let _ = std::fs::remove_dir_all(left.path());
        }
    }
    let own = all.join(std::process::id().to_string());
    std::fs::create_dir_all(&own).expect("a directory");
    own
}

impl TestNode {
    /// On a data directory of its own, with streams in memory unless `change` says otherwise.
    pub fn start(change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let settings = settings(dir.path(), change);
        Self::run(settings, Env::system(), Some(dir))
    }

    /// For all tests of a process, as long as it lives.
    pub fn shared(change: impl FnOnce(&mut Settings)) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        // Under `cargo test`, one process has several shared nodes.
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = process_dir().join(number.to_string());
        let settings = settings(&dir, change);
        Self::run(settings, Env::system(), None)
    }

    /// On a store that the test made, with metadata of its own.
    pub fn start_on(store: Arc<dyn ZoneStore>, change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let env = Env {
            stores: Arc::new(OneStore(store)),
            ..Env::system()
        };
        let settings = settings(dir.path(), change);
        Self::run(settings, env, Some(dir))
    }

    /// On a directory that the test keeps, so that another node can go on where this one ended. Streams are in files
    /// below it.
    pub fn start_in(dir: &Path, change: impl FnOnce(&mut Settings)) -> Self {
        let settings = settings(dir, |settings| {
            settings.store = None;
            change(settings);
        });
        Self::run(settings, Env::system(), None)
    }

    /// A node with a location is a part of the test's own account, and gets no forwarder.
    fn run(mut settings: Settings, env: Env, own_dir: Option<tempfile::TempDir>) -> Self {
        let is_behind = is_forwarded() && settings.location.is_none();
        let in_front = is_behind.then(|| Forwarder::take_settings(&mut settings));
        let node = NodeThread::start(settings, env, own_dir);
        let forwarder = in_front.map(|settings| Forwarder::start(&node, settings));
        Self {
            addr: forwarder.as_ref().map_or(node.addr, |it| it.node.addr),
            owner: node.addr,
            forwarder,
            node,
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    pub fn metrics_url(&self) -> String {
        format!("http://{}/metrics", self.owner)
    }

    /// Of the node that has the basins.
    pub fn memory(&self) -> Memory {
        self.node.call(async |frontend| frontend.memory().clone())
    }

    /// Begins a graceful stop.
    pub fn begin_stop(&mut self) {
        match &self.forwarder {
            Some(forwarder) if !is_owner_the_subject() => forwarder.node.stop.cancel(),
            _ => self.node.stop.cancel(),
        }
    }

    /// Stops gracefully and waits until nothing of the node is left.
    pub async fn stop(mut self) -> Ended {
        if let Some(forwarder) = self.forwarder.as_mut().filter(|_| !is_owner_the_subject()) {
            assert!(matches!(forwarder.node.stop().await, Ended::Stopped));
        }
        self.node.stop().await
    }
}

/// One node and its runtime. Dropping it kills the node.
pub(super) struct NodeThread {
    pub addr: SocketAddr,
    runtime: Handle,
    frontend: Weak<Frontend>,
    stop: CancellationToken,
    kill: CancellationToken,
    /// Returns `None` after a kill.
    thread: Option<std::thread::JoinHandle<Option<Ended>>>,
}

impl NodeThread {
    pub fn start(settings: Settings, env: Env, own_dir: Option<tempfile::TempDir>) -> Self {
        let (stop, kill) = (CancellationToken::new(), CancellationToken::new());
        let (stopped, killed) = (stop.clone(), kill.clone());
        let (started, start) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()
                .expect("a runtime");
            let ended = runtime.block_on(async {
                let mut node = Running::launch(settings, env).await.expect("the node starts");
                let handles = (node.http, Handle::current(), Arc::downgrade(&node.frontend));
                started.send(handles).expect("the test waits");
                let graceful = async {
                    stopped.cancelled().await;
                    node.begin_stop();
                    node.ended().await
                };
                let ended = killed.run_until_cancelled(graceful).await;
                if ended.is_none() {
                    node.kill().await;
                }
                ended
            });
            drop((runtime, own_dir));
            ended
        });
        let (addr, runtime, frontend) = start.recv().expect("the node started");
        Self {
            addr,
            runtime,
            frontend,
            stop,
            kill,
            thread: Some(thread),
        }
    }

    /// Runs an operation on the node's runtime, and blocks until it ends.
    pub fn call<T: Send>(&self, operation: impl AsyncFnOnce(Arc<Frontend>) -> T + Send) -> T {
        let frontend = self.frontend.upgrade().expect("the node runs");
        let run = || self.runtime.block_on(operation(frontend));
        std::thread::scope(|scope| scope.spawn(run).join()).expect("the operation does not panic")
    }

    async fn stop(&mut self) -> Ended {
        self.stop.cancel();
        let thread = self.thread.take().expect("taken here only");
        let joined = tokio::task::spawn_blocking(|| thread.join()).await;
        let ended = joined.expect("a thread to wait on");
        ended
            .expect("the node does not panic")
            .expect("it was not killed")
    }
}

impl Drop for NodeThread {
    fn drop(&mut self) {
        self.kill.cancel();
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}
