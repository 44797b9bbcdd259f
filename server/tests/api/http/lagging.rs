//! Readers that are behind: what they are sent while records do not come, and how they learn that they have them all.

use millrace_testkit::wait::eventually;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use millrace_server_node::config::Settings;
use millrace_wal::fault::{Cut, FaultStore, Faults, Op, Rule};
use millrace_wal::{MemoryStore, ZoneStore};
use reqwest::Method;
use serde_json::Value;

use crate::http::support::{Api, PATIENCE, Session, TestNode, texts};

/// Longer than the longest time between two signs of life, and shorter than a node is patient with its store.
const SILENCE: Duration = Duration::from_secs(16);

type Change = fn(&mut Settings);

/// Whatever is read comes from the store.
fn forget(settings: &mut Settings) {
    let nothing = Some(bytesize::ByteSize(0));
    settings.recent_bytes = nothing;
    settings.chunk_cache_bytes = nothing;
    settings.cache_bytes = nothing;
}

fn flush_soon(settings: &mut Settings) {
    forget(settings);
    settings.flush_interval = Some(Duration::from_millis(100));
}

async fn flushed(store: &dyn ZoneStore) {
    let segments = async || store.list("segments/", None, 1).await.unwrap();
    eventually("a segment is stored", async || !segments().await.is_empty()).await;
}

/// The text of an event stream within a time, or until it contains something.
async fn listen(api: &Api, path: &str, time: Duration, until: &str) -> String {
    let request = api
        .request(Method::GET, path)
        .header("accept", "text/event-stream");
    let mut chunks = request.send().await.expect("an answer").bytes_stream();
    let mut text = String::new();
    let listening = async {
        while let Some(chunk) = chunks.next().await {
            text.push_str(std::str::from_utf8(&chunk.unwrap()).unwrap());
            if text.contains(until) {
                break;
            }
        }
    };
    let _ = tokio::time::timeout(time, listening).await;
    text
}

/// A frame with neither records nor a tail ends some clients for good, and a tail would tell all of them that they have
/// what they still wait for: they hear nothing, and connect again when that takes too long. Browsers are told that the
/// server lives.
#[tokio::test]
#[ignore = "slow"]
async fn while_the_store_is_silent_readers_are_told_nothing_that_they_could_take_for_the_tail() {
    let faults = Faults::new(1);
    let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
    let node = TestNode::start_on(Arc::new(store), forget);
    let api = Api::on(&node).await;
    let records = api.stream().await;
    api.append(&records, &["a", "b"]).await;
    let gate = faults.stall(Rule::default().op(Op::Get), false);
    let path = format!("{records}?seq_num=0");
    let mut sessions = Vec::new();
    for _ in 0..4 {
        sessions.push(api.read_session(&path).await.expect("a session"));
    }
    let silent = sessions
        .iter_mut()
        .map(|session| tokio::time::timeout(SILENCE, session.next()));
    let events = listen(&api, &path, SILENCE, "event: batch");
    // On a busy machine the first ping may be late, so another listener waits for it.
    let first = listen(&api, &path, PATIENCE, "\n\n");
    let (frames, first, events) = tokio::join!(join_all(silent), first, events);
    let events = format!("{first}{events}");
    for frame in frames {
        assert!(frame.is_err(), "a frame: {frame:?}");
    }
    let data: Vec<_> = events
        .lines()
        .filter_map(|line| line.strip_prefix("data: "))
        .collect();
    assert!(
        events.starts_with("event: ping\n") && !data.is_empty(),
        "{events:?}"
    );
    for ping in data {
        let ping: Value = serde_json::from_str(ping).expect("a ping");
        assert!(ping["timestamp"].is_u64() && ping.get("tail").is_none(), "{ping}");
    }
    gate.open();
    for session in &mut sessions {
        assert_eq!(texts(&session.records().await), ["a", "b"]);
    }
}

/// Clients connect again a few times and then give up: a session outlasts what passes.
#[tokio::test]
#[ignore = "slow"]
async fn a_store_that_fails_for_a_while_ends_no_session() {
    let cases: [(&str, Change); 2] = [("chunks", forget), ("segments", flush_soon)];
    for (place, change) in cases {
        let faults = Faults::new(1);
        let store = Arc::new(FaultStore::new(Arc::new(MemoryStore::new()), faults.clone()));
        let node = TestNode::start_on(store.clone(), change);
        let api = Api::on(&node).await;
        let records = api.stream().await;
        api.append(&records, &["a", "b"]).await;
        if place == "segments" {
            flushed(&*store).await;
        }
        faults.cut(Cut::Refusing);
        let path = format!("{records}?seq_num=0");
        let mut endless = api.read_session(&path).await.expect("a session");
        let mut limited = api
            .read_session(&format!("{path}&count=2"))
            .await
            .expect("a session");
        // Who waits for one reply hears soon that there is none. A node tries for as long, whoever reads.
        api.get(&path).await.expect_error(500, "storage");
        api.get(&path).await.expect_error(500, "storage");
        faults.heal();
        for session in [&mut endless, &mut limited] {
            assert_eq!(texts(&session.records().await), ["a", "b"], "{place}");
        }
    }
}

/// What the batches up to the last of `count` records say of the tail.
async fn tails(session: &mut Session, count: u64) -> Vec<Option<u64>> {
    let (mut next, mut tails) = (0, Vec::new());
    while next < count {
        let batch = session.batch().await;
        next += batch.records.len() as u64;
        tails.push(batch.tail.map(|tail| tail.seq_num));
    }
    tails
}

/// Clients read on until a batch tells them that there is no more: a heartbeat after the last one finds them waiting
/// for another batch.
#[tokio::test]
async fn api_130_the_batch_that_reaches_the_tail_says_so_wherever_it_comes_from() {
    let cases: [(&str, Change); 3] = [("memory", |_| {}), ("chunks", forget), ("segments", flush_soon)];
    for (place, change) in cases {
        let store = Arc::new(MemoryStore::new());
        let node = TestNode::start_on(store.clone(), change);
        let api = Api::on(&node).await;
        let records = api.stream().await;
        // More than one batch holds.
        let body = "x".repeat(400 * 1024);
        for _ in 0..4 {
            api.append(&records, &[&body]).await;
        }
        if place == "segments" {
            flushed(&*store).await;
        }
        for query in ["seq_num=0", "seq_num=0&count=4", "timestamp=0"] {
            let mut session = api
                .read_session(&format!("{records}?{query}"))
                .await
                .expect("a session");
            let tails = tails(&mut session, 4).await;
            let (last, before) = tails.split_last().expect("batches");
            assert_eq!(*last, Some(4), "{place}, {query}: {tails:?}");
            assert!(
                !before.is_empty() && before.iter().all(Option::is_none),
                "{place}, {query}: {tails:?}"
            );
        }
        let events = listen(&api, &format!("{records}?seq_num=3"), PATIENCE, "\"seq_num\":4").await;
        // A heartbeat may follow in the same chunk.
        let (before, _) = events.split_once("\"seq_num\":4").expect("the tail");
        assert!(
            before.starts_with("event: batch\n") && !before.contains("ping"),
            "{place}"
        );
    }
}
