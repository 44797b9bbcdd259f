//! A watch and its consumer through the init file, a kill, restores and a copy.

use std::time::Duration;

use anyhow::Result;
use futures::{Stream, StreamExt};
use millrace_client::{Client, Error, WatchUpdate, WatchedStream};
use millrace_testkit::wait::PATIENCE;
use tokio::time::timeout;

use crate::support::{Node, Ran, Scratch, Server, millrace, run};

const BASIN: &str = "watched-basin";
const INIT: &str = r#"
[[basins]]
name = "watched-basin"
config = { create_stream_on_append = true }
streams = [{ name = "inbox", watch = { prefix = "my-s", strip_prefix = "my-" } }]
"#;

struct Consumer(Box<dyn Stream<Item = Result<WatchUpdate, Error>> + Unpin>);

impl Consumer {
    fn new(server: &Server) -> Result<Self> {
        let client = Client::builder().endpoints([server.url()]).build()?;
        Ok(Self(Box::new(
            client.basin(BASIN)?.stream("inbox")?.follow_watch(),
        )))
    }

    async fn next(&mut self) -> WatchUpdate {
        timeout(PATIENCE, self.0.next())
            .await
            .expect("an update")
            .unwrap()
            .unwrap()
    }

    /// Waits for the next list, which must have one stream.
    async fn listed(&mut self) -> WatchedStream {
        while self.next().await != WatchUpdate::Reset {}
        let WatchUpdate::Stream(stream) = self.next().await else {
            panic!("the list is empty")
        };
        assert_eq!(self.next().await, WatchUpdate::Listed);
        stream
    }

    async fn reaches(&mut self, tail: u64) {
        loop {
            match self.next().await {
                WatchUpdate::Stream(stream) if stream.tail == tail => return,
                update => assert_ne!(update, WatchUpdate::Reset),
            }
        }
    }
}

/// Returns the new tail.
async fn append(server: &Server) -> Result<u64> {
    Ok(server.api().in_basin(BASIN).append("my-s", "x").await? + 1)
}

async fn create(server: &Server, name: &str, prefix: &str) -> Ran {
    let args = [
        "create",
        &format!("{BASIN}/{name}"),
        "--watch",
        prefix,
        "--if-not-exists",
    ];
    run(millrace(&args).args(["--url", server.url()])).await
}

#[tokio::test]
async fn a_consumer_misses_nothing_across_a_kill_restores_and_a_copy() -> Result<()> {
    let scratch = Scratch::new("watches")?;
    let (dir, init) = (scratch.path(), scratch.path().join("init.toml"));
    std::fs::write(&init, INIT)?;
    let mut node =
        Node::local(dir, "original").with(["--flush-interval=1h", "--init-file", init.to_str().unwrap()]);
    // No other test takes this address while the node restarts.
    node.http_addr = "127.0.85.1:0".into();
    let server = node.start().await?;
    node.http_addr = server.url().replace("http://", "");
    append(&server).await?;
    let mut consumer = Consumer::new(&server)?;
    let first = consumer.listed().await;
    assert_eq!((first.name.as_str(), first.tail), ("s", 1));
    create(&server, "second", "").await.assert_ok();
    create(&server, "inbox", "my-s").await.assert_ok();
    create(&server, "inbox", "other")
        .await
        .assert_fails("does not watch");

    let backups = format!("file://{}/backups", dir.display());
    run(millrace(&["backup", "create", "--to", &backups, "--data-dir"]).arg(&node.data_dir))
        .await
        .assert_ok();
    consumer.reaches(append(&server).await?).await;
    // Its event waits for a second, and is lost with the process.
    let tail = append(&server).await?;
    server.kill().await?;
    let mut server = node.start().await?;
    consumer.reaches(tail).await;

    for (name, scope) in [("whole", &[][..]), ("part", &["--basin", BASIN])] {
        let mut restored = Node::local(dir, name);
        restored.http_addr.clone_from(&node.http_addr);
        let mut restore = millrace(&[
            "restore",
            "--from",
            &backups,
            "--store",
            &restored.store,
            "--data-dir",
        ]);
        run(restore.arg(&restored.data_dir).args(scope)).await.assert_ok();
        server.kill().await?;
        server = restored.start().await?;
        assert_eq!(consumer.listed().await, first);
        consumer.reaches(append(&server).await?).await;
    }

    let target = Node::local(dir, "copy").start().await?;
    for _ in 0..2 {
        run(&mut millrace(&[
            "copy",
            server.url(),
            target.url(),
            "--finish",
            "--quiet-for=0s",
        ]))
        .await
        .assert_ok();
    }
    let mut consumer = Consumer::new(&target)?;
    let copied = consumer.listed().await;
    assert_eq!((copied.name, copied.tag, copied.tail), (first.name, first.tag, 2));
    consumer.reaches(append(&target).await?).await;
    Ok(())
}

/// Takes 30 seconds, after which a consumer checks its position.
#[tokio::test]
async fn a_consumer_notices_a_new_epoch_that_cannot_be_announced() -> Result<()> {
    let scratch = Scratch::new("full-watch")?;
    let [init, limits] = ["init.toml", "limits.toml"].map(|name| scratch.path().join(name));
    std::fs::write(&init, INIT)?;
    std::fs::write(&limits, "[streams.'watched-basin/inbox']\nstorage = '0B'")?;
    let args = [
        "--init-file",
        init.to_str().unwrap(),
        "--limits",
        limits.to_str().unwrap(),
    ];
    let server = Node::local(scratch.path(), "node").with(args).start().await?;
    let mut consumer = Consumer::new(&server)?;
    while consumer.next().await != WatchUpdate::Listed {}
    append(&server).await?;
    let update = timeout(PATIENCE + Duration::from_secs(60), consumer.0.next()).await?;
    assert_eq!(update.transpose()?, Some(WatchUpdate::Reset));
    assert!(matches!(consumer.next().await, WatchUpdate::Stream(it) if it.tail == 1));
    Ok(())
}
