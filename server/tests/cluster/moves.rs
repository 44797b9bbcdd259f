//! Streams that move from channel to channel while clients use them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytesize::ByteSize;
use futures::future::{join, join_all, join4};
use millrace_api::batch::AppendBatch;
use millrace_api::name::StreamName;
use millrace_server_node::admin::client::{Client, Reach};
use millrace_server_node::admin::pb::{ListMovesRequest, moved_stream::Outcome};
use millrace_server_node::config::{CLUSTER_NAME_DEFAULT, Role, Settings};
use millrace_server_service::operations::types::ReadEvent;
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE, Submit, batch, batch_with, decode, eventually, internal, stream};

const MOVES: usize = 20;
/// Inputs of the session that may wait for their acknowledgements.
const WINDOW: usize = 50;

/// So long that streams are heavy however slow the machine is.
fn body(number: u64) -> String {
    format!("{number:0>1024}")
}

/// Input `number` of a writer that is alone, and says so.
fn input(number: u64) -> AppendBatch {
    batch_with(|input| {
        input.records[0].body = body(number).into();
        input.match_seq_num = Some(number);
    })
}

/// Appends until it is told to stop. Every input has the place that it asked for. Returns their number.
pub async fn write(cell: &Cell, name: &StreamName, stop: &AtomicBool) -> u64 {
    let session = cell.node(0).append_session(internal(), &cell.basin, name);
    let session = session.await.expect("a session");
    let (mut sent, mut acked) = (0, 0);
    let mut pending = std::collections::VecDeque::new();
    while !stop.load(Ordering::Relaxed) || !pending.is_empty() {
        if !stop.load(Ordering::Relaxed) && pending.len() < WINDOW {
            pending.push_back(session.submit(input(sent)).await.expect("there is room"));
            sent += 1;
            continue;
        }
        let oldest = pending.pop_front().expect("something is under way");
        let ack = oldest.wait().await.expect("no client sees a move");
        assert_eq!(ack.start.seq_num, acked);
        acked += 1;
    }
    sent
}

/// Like `write`, at ten appends a second. With a paused clock, the load does not depend on the machine.
pub async fn write_steadily(cell: &Cell, name: &StreamName, stop: &AtomicBool) -> u64 {
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        let ack = cell.append(0, name, "record").await;
        assert_eq!(ack.expect("no client sees a move").start.seq_num, written);
        written += 1;
        sleep(Duration::from_millis(100)).await;
    }
    written
}

/// Follows the stream until it has seen `wanted` records, once that is known.
pub async fn follow(cell: &Cell, name: &StreamName, wanted: impl Fn() -> Option<u64>) {
    let mut session = cell.running(2).session(name, None).await.expect("a session");
    let mut next = 0;
    while wanted().is_none_or(|wanted| next < wanted) {
        let event = timeout(Duration::from_millis(500), session.next()).await;
        // Nothing comes while the writer has stopped and has yet to say where.
        let Ok(event) = event else { continue };
        let ReadEvent::Batch(batch) = event.expect("it follows").expect("no reader sees a move") else {
            continue;
        };
        for record in decode(batch.parts) {
            assert_eq!((record.seq_num, &record.body[..]), (next, body(next).as_bytes()));
            next += 1;
        }
    }
}

/// Whether any file below the directory contains the text.
fn contains(dir: &Path, text: &str) -> bool {
    std::fs::read_dir(dir).expect("a directory").any(|entry| {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            return contains(&path, text);
        }
        // RocksDB may have removed it.
        std::fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_moves_and_its_clients_do_not_notice() {
    let cell = Cell::start().await;
    wander(&cell, 3).await;
    for node in 0..3 {
        let dir = cell.data_dir(node);
        assert!(contains(&dir, "wanders"), "the search finds what the log has");
        assert!(!contains(&dir, &body(0)[..1000]), "no record is in the metadata");
    }
    cell.stop_all().await;
}

/// Moves a stream from channel to channel, under a session and a follower and beside busy neighbors.
async fn wander(cell: &Cell, neighbors: usize) {
    let name = stream("wanders");
    let neighbors: Vec<_> = (0..neighbors)
        .map(|it| stream(format!("neighbor-{it}")))
        .collect();
    for name in neighbors.iter().chain([&name]) {
        cell.create(0, name).await;
    }
    let channels = cell.meta(0).state().channels().expect("channels");
    let channels: Vec<_> = channels.iter().map(|it| it.channel.to_string()).collect();
    assert!(channels.len() > 1, "{channels:?}");
    let stop = AtomicBool::new(false);
    let written = OnceLock::new();
    let writing = async {
        written.set(write(cell, &name, &stop).await).expect("once");
    };
    let moving = async {
        let mut pauses = Vec::new();
        // The first append brings it to a channel.
        eventually("the stream is active", async || cell.channel_of(&name)).await;
        for to in channels.iter().cycle().take(MOVES) {
            sleep(Duration::from_millis(50)).await;
            let moved = cell
                .admin(&["move", cell.basin.as_ref(), name.as_ref(), to])
                .await;
            assert_eq!(moved["to"].to_string(), *to);
            pauses.push(moved["stood_still_ms"].as_f64().expect("a time"));
        }
        stop.store(true, Ordering::Relaxed);
        pauses.sort_by(f64::total_cmp);
        eprintln!("appends waited for so many ms: {pauses:?}");
    };
    let reading = follow(cell, &name, || written.get().copied());
    let busy = join_all(neighbors.iter().map(|name| write(cell, name, &stop)));
    let all = join4(writing, moving, reading, busy);
    timeout(5 * PATIENCE, all).await.expect("all of it ends");
    assert!(written.get().is_some_and(|written| *written > MOVES as u64));
    let told = cell.admin(&["moves"]).await;
    let told = told.as_array().expect("a list");
    let last = told.iter().rfind(|it| it["stream"] == "wanders");
    assert_eq!(last.expect("it has moved")["outcome"], "moved");
}

#[tokio::test(start_paused = true)]
async fn two_channels_exchange_many_streams_at_once() {
    let cell = Cell::start().await;
    let names: Vec<_> = (0..8).map(|it| stream(format!("swapped-{it}"))).collect();
    for name in &names {
        cell.create(0, name).await;
    }
    let all = cell.meta(0).state().channels().expect("channels");
    let stop = AtomicBool::new(false);
    let writing = join_all(names.iter().map(|name| write(&cell, name, &stop)));
    let swapping = async {
        eventually("the streams are active", async || {
            names.iter().all(|name| cell.channel_of(name).is_some())
        })
        .await;
        for round in 0..5 {
            let targets = all[..2].iter().cycle().skip(round);
            join_all(
                names
                    .iter()
                    .zip(targets)
                    .map(|(name, to)| cell.move_stream(name, to.channel)),
            )
            .await;
        }
        stop.store(true, Ordering::Relaxed);
    };
    let (written, ()) = timeout(PATIENCE, join(writing, swapping))
        .await
        .expect("all of it ends");
    for (name, written) in names.iter().zip(written) {
        follow(&cell, name, || Some(written)).await;
    }
    cell.stop_all().await;
}

/// Otherwise an empty one would never be deleted.
#[tokio::test(start_paused = true)]
async fn a_stream_that_moved_and_is_not_used_any_more_rests() {
    let idle_timeout = Some(Duration::from_secs(2));
    let cell = Cell::start_with(move |settings| Settings {
        idle_timeout,
        ..settings
    })
    .await;
    let name = stream("tired");
    cell.create(0, &name).await;
    // Through a session, whose inputs have numbers.
    let session = cell.node(0).append_session(internal(), &cell.basin, &name);
    let submitted = session.await.expect("a session").submit(input(0)).await;
    let acked = submitted.expect("there is room").wait().await;
    acked.expect("it is taken");
    let from = cell.channel_of(&name).expect("it was used a moment ago");
    let channels = cell.meta(0).state().channels().expect("channels");
    let to = channels
        .iter()
        .find(|it| it.channel != from)
        .expect("another one");
    let to = to.channel;
    cell.move_stream(&name, to).await;
    let state = cell.meta(0).state();
    let there = state.open_streamlets(to).expect("streamlets");
    assert!(
        there.iter().any(|streamlet| !streamlet.frames.is_empty()),
        "the other owner has to know what may be sent again"
    );
    rests(&cell, &name).await;
    cell.stop_all().await;
}

async fn rests(cell: &Cell, name: &StreamName) {
    eventually("the stream is dormant", async || cell.channel_of(name).is_none()).await;
}

/// A stream that rests forgets its writers.
#[tokio::test(start_paused = true)]
async fn a_session_goes_on_after_its_stream_has_rested() {
    let cell = Cell::start_with(|settings| Settings {
        idle_timeout: Some(Duration::from_millis(500)),
        flush_interval: Some(Duration::from_millis(200)),
        ..settings
    })
    .await;
    let name = stream("now-and-then");
    cell.create(0, &name).await;
    let session = cell.node(0).append_session(internal(), &cell.basin, &name);
    let session = session.await.expect("a session");
    // Without a condition, which would hide an input that is applied twice.
    for numbers in [0..3, 3..6, 6..9] {
        let mut pending = Vec::new();
        for number in numbers.clone() {
            let submitted = session.submit(batch(&body(number))).await;
            pending.push(submitted.expect("there is room"));
        }
        for (number, ack) in numbers.zip(pending) {
            assert_eq!(ack.wait().await.map(|ack| ack.start.seq_num), Ok(number));
        }
        rests(&cell, &name).await;
    }
    assert_eq!(cell.bodies(1, &name).await, (0..9).map(body).collect::<Vec<_>>());
    cell.stop_all().await;
}

/// With marks so low that a few appends a second fill a channel.
#[tokio::test(start_paused = true)]
async fn full_channels_get_another_one_that_takes_streams_from_them() {
    let cell = Cell::start_with(|settings| Settings {
        channels: Some(1),
        channels_max: Some(2),
        channel_load: Some(ByteSize::kib(64)),
        balance_interval: Some(Duration::from_millis(100)),
        idle_timeout: Some(Duration::from_secs(1)),
        ..settings
    })
    .await;
    let names: Vec<_> = (0..12).map(|it| stream(format!("busy-{it}"))).collect();
    for name in &names {
        cell.create(0, name).await;
    }
    let channels = cell.meta(0).state().channels().expect("channels");
    let there: BTreeSet<_> = channels.iter().map(|it| it.channel).collect();
    assert_eq!(there.len(), 3, "one for each node");
    let stop = AtomicBool::new(false);
    let writing = join_all(names.iter().map(|name| write_steadily(&cell, name, &stop)));
    let relieved = async {
        let is_relieved = |name: &StreamName| cell.channel_of(name).is_some_and(|it| !there.contains(&it));
        eventually("a new channel has a stream", async || {
            names.iter().any(is_relieved)
        })
        .await;
        stop.store(true, Ordering::Relaxed);
    };
    timeout(PATIENCE, join(writing, relieved))
        .await
        .expect("another channel has a stream");
    // The command line cannot reach nodes whose clock is paused.
    let leader = cell.cluster_addrs()[cell.leader().await].to_string();
    let reach = Reach {
        cluster: CLUSTER_NAME_DEFAULT.into(),
        nodes: vec![leader.clone()],
        tls: None,
    };
    let client = Client::new(reach, cell.guest(Role::Frontend).env, PATIENCE).expect("a client");
    let listed = client.ask(&leader, ListMovesRequest {}).await;
    let moves = listed.expect("a list").moves;
    let created = moves.iter().find(|it| it.outcome == Some(Outcome::Created(true)));
    assert_eq!(created.expect("it says so").why, "all standard channels are full");
    cell.stop_all().await;
}
