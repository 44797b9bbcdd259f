//! A standalone node on its own threads, for clients that use real connections.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use millrace_server_base::env::Env;
use millrace_server_node::config::Settings;
use millrace_server_node::node::Ended;
use millrace_wal::ZoneStore;
use tokio_util::sync::CancellationToken;

use super::{OneStore, Running, settings};

/// Dropping it kills the node. A graceful stop would wait until its timeout for HTTP/2 clients, which cannot answer while
/// the drop blocks their runtime.
pub struct TestNode {
    pub addr: SocketAddr,
    stop: CancellationToken,
    kill: CancellationToken,
    /// Returns `None` after a kill.
    thread: Option<std::thread::JoinHandle<Option<Ended>>>,
}

impl TestNode {
    /// On a data directory of its own, with streams in memory unless `change` says otherwise.
    pub fn start(change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let settings = settings(dir.path(), change);
        Self::run(settings, Env::system(), Some(dir))
    }

    /// For all tests of a process, as long as it lives. Nothing runs at its end, so what earlier processes left is
    /// removed here.
    pub fn shared(change: impl FnOnce(&mut Settings)) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let all = Path::new(env!("CARGO_TARGET_TMPDIR")).join("shared-nodes");
        for left in std::fs::read_dir(&all).into_iter().flatten().flatten() {
            let process = Path::new("/proc").join(left.file_name());
            if !process.exists() {
                // Another process may be at it too.
                let _ = std::fs::remove_dir_all(left.path());
            }
        }
        // Under `cargo test`, one process has several shared nodes.
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = all.join(format!("{}/{number}", std::process::id()));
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

    fn run(settings: Settings, env: Env, own_dir: Option<tempfile::TempDir>) -> Self {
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
                started.send(node.http).expect("the test waits");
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
        let addr = start.recv().expect("the node started");
        Self {
            addr,
            stop,
            kill,
            thread: Some(thread),
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// Begins a graceful stop.
    pub fn begin_stop(&mut self) {
        self.stop.cancel();
    }

    /// Stops gracefully and waits until nothing of the node is left.
    pub async fn stop(mut self) -> Ended {
        self.begin_stop();
        let thread = self.thread.take().expect("taken here only");
        let joined = tokio::task::spawn_blocking(|| thread.join()).await;
        let ended = joined.expect("a thread to wait on");
        ended
            .expect("the node does not panic")
            .expect("it was not killed")
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.kill.cancel();
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}
