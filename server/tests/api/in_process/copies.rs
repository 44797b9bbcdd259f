//! Two nodes on copies of one data directory, with one store: the one whose metadata are older does not begin.

use std::path::Path;
use std::time::Duration;

use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::node::Node;

use crate::in_process::fixture::{Running, stream, with_files};
use crate::in_process::segments::{files, hasty, read_all, settled};

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else if entry.file_type().unwrap().is_file() {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// What a start on the directory is refused with.
async fn refusal(dir: &Path, change: impl FnOnce(&mut Settings)) -> String {
    let mut settings = Settings {
        data_dir: Some(dir.to_owned()),
        http_addr: Some(([127, 0, 0, 1], 0).into()),
        ..Settings::default()
    };
    change(&mut settings);
    let config = NodeConfig::resolve(settings).expect("a valid configuration");
    match Node::start(config, with_files()).await {
        Ok(_) => panic!("a node serves on {}", dir.display()),
        Err(error) => error.to_string(),
    }
}

/// A directory for a store, and one for the data of each of two nodes.
struct Two {
    dir: tempfile::TempDir,
    store: String,
}

impl Two {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = format!("file://{}", dir.path().join("store").display());
        Self { dir, store }
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    fn settings(&self, settings: &mut Settings) {
        hasty(settings);
        settings.store = Some(self.store.clone());
        settings.channels = Some(1);
    }

    async fn start(&self, name: &str) -> Running {
        Running::start(&self.path(name), |settings| self.settings(settings)).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_refused_when_the_original_has_gone_on() {
    let two = Two::new();
    let name = stream("copied");
    let node = two.start("original").await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"before"]).await.unwrap();
    node.stop().await;
    copy(&two.path("original"), &two.path("copy"));

    let node = two.start("original").await;
    node.append(&name, &[b"after"]).await.unwrap();
    // Every chunk that the copy begins with is deleted, and so is the one that the original began its epoch with.
    settled(two.dir.path()).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!files(two.dir.path(), "segments").is_empty());

    for _ in 0..2 {
        let why = refusal(&two.path("copy"), |settings| two.settings(settings)).await;
        assert!(why.contains("most recently used"), "{why}");
    }
    node.append(&name, &[b"and on"]).await.unwrap();
    let held = [
        (0, b"before".to_vec()),
        (1, b"after".to_vec()),
        (2, b"and on".to_vec()),
    ];
    assert_eq!(read_all(&node, &name).await, held);
    node.stop().await;
    let node = two.start("original").await;
    assert_eq!(read_all(&node, &name).await, held);
    node.stop().await;
}

/// As a snapshot of its volume is: the copy knows of the start, and not of what came after.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_directory_in_use_is_refused_when_what_it_needs_is_deleted() {
    let two = Two::new();
    let name = stream("copied");
    let node = two.start("original").await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"before"]).await.unwrap();
    settled(two.dir.path()).await;
    // Nothing goes on in it now.
    tokio::time::sleep(Duration::from_secs(1)).await;
    copy(&two.path("original"), &two.path("copy"));
    node.append(&name, &[b"after"]).await.unwrap();
    settled(two.dir.path()).await;
    node.stop().await;

    let why = refusal(&two.path("copy"), |settings| two.settings(settings)).await;
    assert!(why.contains("most recently used"), "{why}");
    let node = two.start("original").await;
    assert_eq!(
        read_all(&node, &name).await,
        [(0, b"before".to_vec()), (1, b"after".to_vec())]
    );
    node.stop().await;
}
