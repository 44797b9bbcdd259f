//! A takeover finds an acknowledged chunk missing, while clients use the stream through a node that stays.

use std::future::poll_fn;
use std::time::Duration;

use millrace_api::json::WatchSpec;
use millrace_api::name::StreamName;
use millrace_metadata::command::ForgetProducers;
use millrace_metadata::record::watch::Watch;
use millrace_server_base::env::BoxedIo;
use millrace_server_node::config::{FinalizeAfter, Settings};
use millrace_server_service::operations::types::{ReadEvent, RecordBatch};
use millrace_server_service::operations::{Form, ReadSession, Rendering};
use millrace_server_service::queues::{ClaimOptions, Queue};
use millrace_server_service::watches::Watches;
use millrace_wal::ReadRange;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE, env, eventually, from_start, internal, stream};

struct Scene {
    cell: Cell,
    name: StreamName,
    owner: usize,
    /// A stream that the leader owns.
    on_leader: StreamName,
}

impl Scene {
    async fn start() -> Self {
        let scene = Self::at_minimum_version().await;
        scene.cell.finalize().await;
        scene
    }

    async fn at_minimum_version() -> Self {
        let cell = Cell::start_with(|settings| Settings {
            finalize_after: Some(FinalizeAfter(None)),
            flush_interval: Some(Duration::from_secs(3600)),
            ..settings
        })
        .await;
        let owner = (cell.leader().await + 1) % 3;
        let streams = cell.stream_per_owner().await;
        Self {
            name: streams[owner].clone(),
            on_leader: streams[(owner + 2) % 3].clone(),
            cell,
            owner,
        }
    }

    /// A Durable Streams request. The server closes the connection after its response.
    async fn send(&self, method: &str, query: &str, body: &str) -> BoxedIo {
        let (addr, basin, name) = (self.cell.http((self.owner + 1) % 3), &self.cell.basin, &self.name);
        let request = format!(
            "{method} /b/{basin}/v1/stream/{name}{query} HTTP/1.0\r\nhost: {addr}\r\n\
             content-type: application/octet-stream\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut connection = env().network.connect(&addr.to_string()).await.unwrap();
        connection.write_all(request.as_bytes()).await.unwrap();
        connection
    }

    async fn append(&self, body: &str) {
        let response = rest_of(self.send("POST", "", body).await).await;
        assert!(response.contains(" 204 "), "{response}");
    }

    /// Afterwards the stream has only its first record.
    async fn lose_two_records(&self) {
        self.delete_a_chunk_and_cut_off_the_owner().await;
        self.wait_for_takeover().await;
    }

    async fn delete_a_chunk_and_cut_off_the_owner(&self) {
        self.append("to be lost").await;
        self.append("dropped").await;
        let store = self.cell.store();
        for key in store.list("wal/", None, 1000).await.unwrap() {
            let bytes = store
                .get(&key, ReadRange::Full)
                .await
                .unwrap()
                .unwrap_or_default();
            if String::from_utf8_lossy(&bytes).contains("to be lost") {
                store.delete(&millrace_wal::unproven(&key)).await.unwrap();
            }
        }
        self.cell.wire.refuse(self.owner);
    }

    async fn wait_for_takeover(&self) {
        let (cell, other) = (&self.cell, (self.owner + 1) % 3);
        let has_moved = async || cell.owner(other, &self.name).is_some_and(|it| it != self.owner);
        eventually("another node owns the stream", has_moved).await;
        assert_eq!(cell.bodies(other, &self.name).await, ["first"]);
    }

    async fn stop(self) {
        self.cell.wire.heal();
        self.cell.stop_all().await;
    }
}

async fn rest_of(mut connection: BoxedIo) -> String {
    let mut response = String::new();
    let read = timeout(PATIENCE / 2, connection.read_to_string(&mut response)).await;
    assert!(read.is_ok(), "the response does not end: {response}");
    response
}

#[tokio::test(start_paused = true)]
async fn a_live_reader_is_disconnected_and_cannot_resume_behind_the_loss() {
    let scene = Scene::start().await;
    let events = scene.send("GET", "?offset=-1&live=sse", "").await;
    scene.lose_two_records().await;
    let events = rest_of(events).await;
    let (_, offset) = events.rsplit_once(r#""streamNextOffset":""#).unwrap();
    let query = format!("?offset={}", offset.split('"').next().unwrap());
    let resumed = rest_of(scene.send("GET", &query, "").await).await;
    assert!(resumed.contains(" 410 "), "{resumed}");
    scene.stop().await;
}

#[tokio::test(start_paused = true)]
async fn appends_continue_through_the_node_that_sent_the_lost_ones() {
    let scene = Scene::start().await;
    scene.lose_two_records().await;
    scene.append("new").await;
    let bodies = scene.cell.bodies((scene.owner + 1) % 3, &scene.name).await;
    assert_eq!(bodies, ["first", "new"]);
    scene.stop().await;
}

/// Their clients read nothing during the takeover. One then shares the wait of a new reader, and one asks by itself.
#[tokio::test(start_paused = true)]
async fn stalled_readers_get_no_records_behind_the_loss() {
    let scene = Scene::start().await;
    let node = scene.cell.node((scene.owner + 1) % 3);
    let follow = async || {
        let session = node.read_session(internal(), &scene.cell.basin, &scene.name, from_start());
        let mut session = session.await.unwrap();
        while !session.is_at_tail() {
            session.next().await.unwrap().unwrap();
        }
        session
    };
    let mut sessions = [follow().await, follow().await];
    scene.lose_two_records().await;
    let mut new_reader = follow().await;
    let shared_batch = async |session: &mut ReadSession| {
        let encode = |batch: RecordBatch| Some(batch.parts);
        poll_fn(|cx| session.poll_at_tail(cx, Form::S2s, encode, |_| {})).await
    };
    let (new, stalled, ()) = tokio::join!(
        shared_batch(&mut new_reader),
        shared_batch(&mut sessions[0]),
        scene.append("new")
    );
    assert_eq!((new, stalled), (true, false));
    drop(new_reader);
    for mut session in sessions {
        let error = loop {
            match session.next().await.unwrap() {
                Ok(event) => assert!(matches!(event, ReadEvent::KeepAlive { .. }), "{event:?}"),
                Err(error) => break error,
            }
        };
        assert!(error.to_string().contains("dropped records"), "{error}");
    }
    scene.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_spans_the_takeover_gives_no_new_record_the_tag_of_a_lost_one() {
    let scene = Scene::start().await;
    let (node, basin, name) = (
        scene.cell.node((scene.owner + 1) % 3),
        &scene.cell.basin,
        stream("q"),
    );
    let spec = Watch {
        creator: Some(Default::default()),
        max_attempts: Some(1),
        spec: WatchSpec::new(scene.name.to_string()),
        ..Watch::default()
    };
    let created = Watches::of(node).create(internal(), basin, name.clone(), Default::default(), spec);
    created.await.unwrap();
    let queue = Queue::find(node, internal(), basin, &name)
        .await
        .unwrap()
        .unwrap();
    let options = ClaimOptions {
        wait: None,
        lease_secs: Some(3600),
        count: None,
        max_bytes: None,
        rendering: Rendering::Json,
        requires_text: false,
        ack: None,
        worker: None,
    };
    // The queue hears of this record before the owner is cut off.
    scene.append("to be lost").await;
    sleep(Duration::from_secs(2)).await;
    scene.delete_a_chunk_and_cut_off_the_owner().await;
    let mut claim = Box::pin(queue.claim(&options));
    // It gets its lease, and then stalls while it looks for the owner.
    if let Ok(early) = timeout(Duration::from_millis(200), &mut claim).await {
        panic!("{:?}", early.map(|job| job.map(|it| it.claimed)));
    }
    scene.wait_for_takeover().await;
    scene.append("new").await;
    let error = claim.await.err().expect("a job has the old tag");
    assert!(error.to_string().contains("lost records"), "{error}");
    scene.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_old_metadata_gives_no_new_record_the_offset_of_a_lost_one() {
    let scene = Scene::start().await;
    let (cell, name) = (&scene.cell, &scene.name);
    let (behind, leader) = ((scene.owner + 1) % 3, (scene.owner + 2) % 3);
    cell.meta(behind).linearize().await.unwrap();
    cell.leave_behind(behind);
    // Like a takeover by the same node: the stream returns to its channel with a new tag.
    let record = cell.record(leader, name);
    let loss = ForgetProducers {
        stream: record.id,
        through: 1,
        takeover: None,
    };
    cell.meta(leader).propose(loss).await.unwrap();
    let channel = record.open.unwrap().channel;
    let other = cell.record(leader, &scene.on_leader).open.unwrap().channel;
    for (from, to) in [(channel, other), (other, channel)] {
        let channels = &cell.running(leader).channels;
        channels.move_stream(record.id, from, to).await.unwrap();
    }
    cell.append(leader, name, "new").await.unwrap();
    let head = scene.send("HEAD", "", "").await;
    sleep(Duration::from_millis(200)).await;
    cell.wire.heal();
    let head = rest_of(head).await;
    let offset = cell.record(leader, name).durable_settings().tags.offset(2);
    assert!(head.contains(&offset.to_string()), "{offset} is not in {head}");
    scene.stop().await;
}

/// The previous release could not apply the announcement.
#[tokio::test(start_paused = true)]
async fn before_an_upgrade_is_finalized_the_takeover_changes_no_tag() {
    let scene = Scene::at_minimum_version().await;
    let tag = || scene.cell.record((scene.owner + 1) % 3, &scene.name).own_tag();
    let before = tag();
    scene.lose_two_records().await;
    assert_eq!(tag(), before);
    scene.stop().await;
}
