//! One object of the store is damaged: what does not need it goes on.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytesize::ByteSize;
use millrace_server_node::config::Settings;
use tokio::time::sleep;

use crate::cell::{Running, eventually, stream};
use crate::in_process::chains::{indexes, packing};
use crate::in_process::queues;
use crate::in_process::segments::{emptied, files, hasty, objects};

/// Flips a bit in the middle.
fn damage(path: &Path) {
    let mut bytes = std::fs::read(path).expect("an object");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path, bytes).expect("a damaged object");
}

/// Chunks in which these bytes are, by channel.
fn chunks(dir: &Path, said: &str) -> BTreeMap<PathBuf, Vec<PathBuf>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for path in files(dir, "wal") {
        // One that was just deleted has none.
        let bytes = std::fs::read(&path).unwrap_or_default();
        if bytes.windows(said.len()).any(|part| part == said.as_bytes()) {
            let channel = path.ancestors().nth(2).expect("channel, epoch, slot");
            found.entry(channel.to_owned()).or_default().push(path);
        }
    }
    found
}

#[tokio::test(start_paused = true)]
async fn chunks_that_cannot_be_read_hold_up_the_flushes_of_their_channels_alone() {
    const BODY: &str = "so many bytes that the middle of the chunk is among them: ";
    let channels = |settings: &mut Settings| {
        hasty(settings);
        settings.channels = Some(4);
        // So many of the last chunks a start reads whole; of the others it takes the footers.
        settings.inflight_chunks = Some(1);
        settings.flush_interval = Some(Duration::from_secs(3600));
        settings.flush_bytes = Some(ByteSize::kib(256));
    };
    let dir = tempfile::tempdir().unwrap();
    let names: Vec<_> = (0..32)
        .map(|number| stream(format!("stream-{number:02}")))
        .collect();
    let node = Running::start(dir.path(), channels).await;
    for name in &names {
        node.create(name).await.unwrap();
        let body = format!("{name}{}", BODY.repeat(100));
        node.append(name, &[body.as_bytes()]).await.unwrap();
    }
    node.stop().await;
    // A node refuses to start on a damaged chunk, so the damage comes afterwards.
    let node = Running::start(dir.path(), channels).await;
    let mut damaged = chunks(dir.path(), BODY);
    let (whole, _) = damaged.pop_last().expect("a channel");
    assert!(damaged.len() >= 2, "as many as may flush at a time");
    for chunks in damaged.values() {
        damage(chunks.iter().min().expect("the first chunk"));
    }
    let stream_of = |channel: &PathBuf| {
        let mut names = names.iter();
        let found = names.find(|name| chunks(dir.path(), name).contains_key(channel));
        found.expect("a stream of the channel")
    };
    let served = stream_of(&whole);
    let enough_to_flush = BODY.repeat(5000);
    for name in damaged.keys().map(stream_of).chain([served]) {
        node.append(name, &[enough_to_flush.as_bytes()]).await.unwrap();
    }
    for round in 0..3 {
        eventually("what is whole is flushed", async || {
            !chunks(dir.path(), BODY).contains_key(&whole)
        })
        .await;
        assert_eq!(node.tail(served).await, 2 + round);
        // Until the others have tried.
        sleep(Duration::from_millis(500)).await;
        node.append(served, &[enough_to_flush.as_bytes()]).await.unwrap();
    }
    assert_eq!(node.tail(served).await, 5);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_object_that_cannot_be_read_is_left_out_of_merges() {
    let dir = tempfile::tempdir().unwrap();
    let name = stream("merged");
    let node = Running::start(dir.path(), |settings| {
        hasty(settings);
        settings.flush_interval = Some(Duration::from_millis(20));
        settings.housekeeping_interval = Some(Duration::from_secs(3600));
    })
    .await;
    node.create(&name).await.unwrap();
    eventually("there are enough objects", async || {
        node.append(&name, &[&[b'x'; 2000]]).await.unwrap();
        objects(dir.path(), 'f').len() >= 20
    })
    .await;
    node.stop().await;
    damage(&objects(dir.path(), 'f')[0]);
    let node = Running::start(dir.path(), hasty).await;
    eventually("the others are merged", async || {
        !objects(dir.path(), 'm').is_empty() && objects(dir.path(), 'f').len() < 12
    })
    .await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_deleted_also_when_its_chain_index_cannot_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let name = stream("packed");
    let settings = |settings: &mut Settings| {
        packing(settings);
        settings.sweep_interval = Some(Duration::from_secs(1));
    };
    let node = Running::start(dir.path(), settings).await;
    node.create(&name).await.unwrap();
    eventually("segments are packed", async || {
        node.append(&name, &[b"packed"]).await.unwrap();
        indexes(dir.path()) >= 3
    })
    .await;
    node.stop().await;
    let packed = objects(dir.path(), 'i');
    damage(&packed[0]);
    std::fs::remove_file(&packed[1]).unwrap();
    let node = Running::start(dir.path(), settings).await;
    node.delete(&name).await;
    eventually("the name is free again", async || {
        node.create(&name).await.is_ok()
    })
    .await;
    assert_eq!(node.tail(&name).await, 0);
    emptied(dir.path()).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_queue_delivers_the_records_before_a_damaged_object() {
    let (dir, name) = (tempfile::tempdir().unwrap(), stream("s"));
    let unmerged = |settings: &mut Settings| {
        hasty(settings);
        settings.housekeeping_interval = Some(Duration::from_secs(3600));
    };
    let node = Running::start(dir.path(), unmerged).await;
    queues::create(&node, "q").await.unwrap();
    node.create(&name).await.unwrap();
    for (count, body) in [(1, vec![b'a']), (2, vec![b'b'; 2000])] {
        node.append(&name, &[&body]).await.unwrap();
        eventually("a flush", async || node.flushed_records(&name) == count).await;
    }
    node.stop().await;
    let size = |path: &&PathBuf| path.metadata().unwrap().len();
    damage(objects(dir.path(), 'f').iter().max_by_key(size).unwrap());
    let node = Running::start(dir.path(), unmerged).await;
    assert_eq!(queues::claim(&node).await.next, 1);
    node.stop().await;
}
