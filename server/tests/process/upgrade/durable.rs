//! The Durable Streams protocol on a stream that an earlier release wrote.

use std::fmt::Write;

use futures::StreamExt;
use millrace_client::{Client, WatchUpdate};
use millrace_metadata::version::{Feature, VERSION_MAX};
use millrace_testkit::http_client;

use crate::queues;
use crate::support::{Node, Scratch, Server, millrace, run};
use crate::upgrade::backup::program_of;
use crate::upgrade::life::PATIENCE;
use crate::upgrade::opened::Running;
use millrace_jepsen::live::process::Process;

const BASIN: &str = "flushed-1";
/// It has 200 records, and requires timestamps.
const STREAM: &str = "log/3";

/// Finalizes the upgrade through this node, and checks what versions 4 to 6 add before and after.
pub async fn assert_finalizes(node: &Running) {
    let client = Client::builder()
        .endpoints([&node.url])
        .request_timeout(PATIENCE)
        .build()
        .unwrap();
    let watch = client.basin(BASIN).unwrap().stream("watch").unwrap();
    // A watch from before the finalization goes on after it.
    watch.create_watch(STREAM, Default::default()).await.unwrap();
    let queue = client.basin(BASIN).unwrap().queue("queue").unwrap();
    let has_queues = node.meta.version().unwrap().has(Feature::Queues);
    match queue.create("fork").await {
        Ok(_) => assert!(has_queues),
        Err(refused) => assert!(
            !has_queues && refused.to_string().contains("needs version 6"),
            "{refused}"
        ),
    }
    if has_queues && !node.meta.version().unwrap().has(Feature::Alarms) {
        let other = client.basin(BASIN).unwrap().queue("other").unwrap();
        for refused in [
            other
                .create(millrace_client::QueueConfig::new("").suffix("x"))
                .await,
            queue.set_max_attempts(1).await,
            queue.seek_by_force("fork", None).await,
        ] {
            assert!(refused.unwrap_err().to_string().contains("needs version 7"));
        }
    }
    assert_eq!(node.meta.finalize().await.unwrap(), VERSION_MAX);
    if !has_queues {
        queue.create("fork").await.unwrap();
    }
    let mut updates = watch.follow_watch();
    let mut next = async || {
        tokio::time::timeout(PATIENCE, updates.next())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
    };
    while next().await != WatchUpdate::Listed {}

    let mut kept = String::new();
    for number in 0..200 {
        write!(kept, "record {number} of {STREAM}").unwrap();
    }
    assert_eq!(read(node, STREAM).await, (kept.clone(), false));
    let http = http_client::new();
    let close = http.post(url(node, STREAM)).header("stream-closed", "true");
    assert_eq!(close.send().await.unwrap().status(), 204);
    let fork = http
        .put(url(node, "fork"))
        .header("stream-forked-from", format!("/v1/stream/{STREAM}"));
    assert_eq!(fork.send().await.unwrap().status(), 201);
    for (stream, status) in [(STREAM, 409), ("fork", 204)] {
        let append = http
            .post(url(node, stream))
            .header("content-type", "application/octet-stream");
        assert_eq!(append.body("!").send().await.unwrap().status(), status);
    }
    assert_eq!(read(node, "fork").await, (format!("{kept}!"), false));
    assert_eq!(read(node, STREAM).await, (kept, true));
    let job = queue.claim(Default::default()).await.unwrap().unwrap();
    assert_eq!((job.records.len(), &job.records[0].body[..]), (1, &b"!"[..]));
    while !matches!(next().await, WatchUpdate::Stream(it) if it.closed && it.tail == 201) {}
}

fn url(node: &Running, stream: &str) -> String {
    format!("{}/b/{BASIN}/v1/stream/{stream}", node.url)
}

/// The stream's bytes, and whether it is closed.
async fn read(node: &Running, stream: &str) -> (String, bool) {
    let response = http_client::get(url(node, stream)).await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "application/octet-stream");
    let is_closed = response.headers().contains_key("stream-closed");
    (response.text().await.unwrap(), is_closed)
}

#[tokio::test]
#[ignore = "needs the programs of earlier releases, which dev/scripts/release.sh builds"]
async fn clients_notice_that_an_earlier_release_creates_a_plain_stream_instead_of_a_watch_or_queue()
-> anyhow::Result<()> {
    let scratch = Scratch::new("no-watches")?;
    let node = Node::local(scratch.path(), "node");
    let mut command = node.server(tokio::process::Command::new(program_of("6a192bc").await));
    let server = Server::ready(Process::spawn(&mut command, &node.log)?).await?;
    let basin = Client::builder()
        .endpoints([server.url()])
        .build()?
        .basin(BASIN)?;
    basin.create(Default::default()).await?;
    let refused = basin
        .stream("a")?
        .create_watch("s", Default::default())
        .await
        .unwrap_err();
    assert!(
        refused.to_string().contains("does not support watches"),
        "{refused}"
    );
    let create = [
        "create",
        &format!("{BASIN}/b"),
        "--watch",
        "s",
        "--url",
        server.url(),
    ];
    run(&mut millrace(&create))
        .await
        .assert_fails("does not support watches");
    let refused = basin.queue("c")?.create("s").await.unwrap_err();
    assert!(
        refused.to_string().contains("does not support queues"),
        "{refused}"
    );
    run(&mut millrace(&[
        "create",
        &format!("{BASIN}/d"),
        "--queue",
        "s",
        "--url",
        server.url(),
    ]))
    .await
    .assert_fails("does not support queues");
    server.kill().await
}

#[tokio::test]
#[ignore = "needs the programs of earlier releases, which dev/scripts/release.sh builds"]
async fn a_copy_refuses_alarms_and_suffixes_before_it_opens_streams_in_an_earlier_release()
-> anyhow::Result<()> {
    let scratch = Scratch::new("no-alarms")?;
    let source = queues::node(&scratch)?.start().await?;
    let node = Node::local(scratch.path(), "target");
    let mut command = node.server(tokio::process::Command::new(program_of("d33562c").await));
    let target = Server::ready(Process::spawn(&mut command, &node.log)?).await?;
    queues::append(&source, "s1", "a").await?;
    let queue = queues::queue(&source)?;
    let job = queue.claim(Default::default()).await?.unwrap();
    job.set_alarm(job.now.unwrap() + 86_400_000);
    queue.ack_job(&job).await?;
    let create = [
        "create",
        "queued-basin/chats",
        "--queue=c",
        "--suffix=x",
        "--url",
        source.url(),
    ];
    run(&mut millrace(&create)).await.assert_ok();

    let copy = ["copy", source.url(), target.url(), "--finish"];
    for left_out in ["--exclude=queued-basin/chats", "--exclude=queued-basin/jobs"] {
        run(millrace(&copy).arg(left_out))
            .await
            .assert_fails("needs a target at cluster version 7");
        let read = http_client::get(format!("{}/b/queued-basin/v1/stream/s1", target.url()));
        assert!(!read.await?.status().is_success());
    }
    Ok(())
}
