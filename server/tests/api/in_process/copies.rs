//! Two nodes on copies of one data directory, with one store: the one whose metadata are older does not begin.

use std::time::Duration;

use millrace_server_node::config::Settings;

use crate::cell::{Running, copy_dir, settings, stream, with_files};
use crate::in_process::segments::{files, hasty, settled};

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

    async fn refusal(&self, name: &str) -> String {
        Running::refusal(
            settings(&self.path(name), |settings| self.settings(settings)),
            with_files(),
        )
        .await
    }

    async fn start(&self, name: &str) -> Running {
        Running::start(&self.path(name), |settings| self.settings(settings)).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_refused_when_the_original_has_gone_on() {
    let two = Two::new();
    let name = stream("copied");
    let node = two.start("original").await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"before"]).await.unwrap();
    node.stop().await;
    copy_dir(&two.path("original"), &two.path("copy")).unwrap();

    let node = two.start("original").await;
    node.append(&name, &[b"after"]).await.unwrap();
    // Every chunk that the copy begins with is deleted, and so is the one that the original began its epoch with.
    settled(two.dir.path()).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!files(two.dir.path(), "segments").is_empty());

    for _ in 0..2 {
        let why = two.refusal("copy").await;
        assert!(why.contains("most recently used"), "{why}");
    }
    node.append(&name, &[b"and on"]).await.unwrap();
    let held = [
        (0, b"before".to_vec()),
        (1, b"after".to_vec()),
        (2, b"and on".to_vec()),
    ];
    assert_eq!(node.read_all(&name).await, held);
    node.stop().await;
    let node = two.start("original").await;
    assert_eq!(node.read_all(&name).await, held);
    node.stop().await;
}

/// As a snapshot of its volume is: the copy knows of the start, and not of what came after.
#[tokio::test(start_paused = true)]
async fn a_copy_of_a_directory_in_use_is_refused_when_what_it_needs_is_deleted() {
    let two = Two::new();
    let name = stream("copied");
    let node = two.start("original").await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"before"]).await.unwrap();
    settled(two.dir.path()).await;
    // Nothing goes on in it now.
    tokio::time::sleep(Duration::from_secs(1)).await;
    copy_dir(&two.path("original"), &two.path("copy")).unwrap();
    node.append(&name, &[b"after"]).await.unwrap();
    settled(two.dir.path()).await;
    node.stop().await;

    let why = two.refusal("copy").await;
    assert!(why.contains("most recently used"), "{why}");
    let node = two.start("original").await;
    assert_eq!(
        node.read_all(&name).await,
        [(0, b"before".to_vec()), (1, b"after".to_vec())]
    );
    node.stop().await;
}
