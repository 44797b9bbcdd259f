//! A node that is alone, with its chunks in a log.

use std::time::Duration;

use millrace_server_base::env::Env;

use crate::in_process::fixture::{Running, stream};
use crate::in_process::segments::{eventually, files, hasty, read_all};

fn bodies(held: Vec<(u64, Vec<u8>)>) -> Vec<String> {
    let text = |(_, body)| String::from_utf8(body).expect("text");
    held.into_iter().map(text).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_of_before_are_found_and_go_with_their_flush() {
    let dir = tempfile::tempdir().unwrap();
    let name = stream("moved");
    let slow = |settings: &mut millrace_server_node::config::Settings| {
        settings.flush_interval = Some(Duration::from_secs(3600));
    };
    let node = Running::start(dir.path(), slow).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"in a file"]).await.unwrap();
    node.stop().await;
    let before = files(dir.path(), "wal").len();
    assert!(before > 0);

    for (number, body) in ["in the log", "after a restart"].into_iter().enumerate() {
        let node = Running::start_in(dir.path(), Env::system(), slow).await;
        assert_eq!(read_all(&node, &name).await.len(), 1 + number);
        node.append(&name, &[body.as_bytes()]).await.unwrap();
        node.stop().await;
    }
    assert_eq!(files(dir.path(), "wal").len(), before, "there is no new one");

    let node = Running::start_in(dir.path(), Env::system(), hasty).await;
    eventually("the old files go", async || files(dir.path(), "wal").is_empty()).await;
    let held = bodies(read_all(&node, &name).await);
    assert_eq!(held, ["in a file", "in the log", "after a restart"]);
    node.stop().await;
}
