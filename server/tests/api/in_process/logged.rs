//! A node that is alone, with its chunks in a log.

use std::time::Duration;

use millrace_server_node::config::Settings;

use crate::cell::{Running, env, eventually, stream};
use crate::in_process::segments::{files, hasty};

#[tokio::test(start_paused = true)]
async fn files_of_before_are_found_and_go_with_their_flush() {
    let dir = tempfile::tempdir().unwrap();
    let name = stream("moved");
    let slow = |settings: &mut Settings| {
        settings.flush_interval = Some(Duration::from_secs(3600));
    };
    let node = Running::start(dir.path(), slow).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"in a file"]).await.unwrap();
    node.stop().await;
    let before = files(dir.path(), "wal").len();
    assert!(before > 0);

    for (number, body) in ["in the log", "after a restart"].into_iter().enumerate() {
        let node = Running::start_in(dir.path(), env(), slow).await;
        assert_eq!(node.read_all(&name).await.len(), 1 + number);
        node.append(&name, &[body.as_bytes()]).await.unwrap();
        node.stop().await;
    }
    assert_eq!(files(dir.path(), "wal").len(), before, "there is no new one");

    let node = Running::start_in(dir.path(), env(), hasty).await;
    eventually("the old files go", async || files(dir.path(), "wal").is_empty()).await;
    let held = node.all_bodies(&name).await;
    assert_eq!(held, ["in a file", "in the log", "after a restart"]);
    node.stop().await;
}
