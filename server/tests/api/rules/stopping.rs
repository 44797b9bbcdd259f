//! Sessions while the store holds back a write, and while the node stops.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use millrace_server_base::env::Env;
use millrace_server_node::node::Ended;
use millrace_testkit::wait::{PATIENCE, eventually};
use millrace_wal::MemoryStore;
use millrace_wal::fault::{FaultStore, Faults, Op, Rule};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::*;
use crate::http::durable::{JSON, get, offset, producer, send};
use crate::http::support::{Api, input};
use crate::node::TestNode;
use crate::transport::*;

/// Long enough for a reply that must not come.
const A_WHILE: Duration = Duration::from_millis(300);

/// Runs `rule` through each transport, on a node of its own that waits for its clients when it stops.
async fn on_own_node(transports: &[Transport], rule: impl AsyncFn(Caller, &mut TestNode, Faults)) {
    let rule = &rule;
    let run = |transport: Transport| async move {
        let faults = Faults::new(1);
        let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
        let node = TestNode::start_on(Arc::new(store), |it| it.stop_timeout = Some(PATIENCE * 5));
        let caller = Caller::at(node.addr);
        let node = tokio::sync::Mutex::new(node);
        let rule = async |api| rule(api, &mut *node.lock().await, faults.clone()).await;
        caller.through(&[transport], rule).await;
        let ended = timeout(PATIENCE, node.into_inner().stop()).await;
        assert!(matches!(ended, Ok(Ended::Stopped)), "{transport:?}: {ended:?}");
    };
    futures::future::join_all(transports.iter().copied().map(run)).await;
}

fn first_write() -> Rule {
    Rule::default().op(Op::Create).times(1)
}

#[tokio::test]
async fn acks_wait_for_earlier_writes_and_readers_for_acks() {
    on_own_node(&without_sdks(APPEND_SESSIONS), async |api, _, faults| {
        let mut follower = api.follow("seq_num=0").await.unwrap();
        let mut session = api.append_session().await.unwrap();
        session.submit(input(&["warm"]));
        session.ack().await;
        assert_eq!(follower.bodies(1).await, ["warm"]);

        // The first write hangs, and the second is durable.
        let gate = faults.stall(first_write(), false);
        session.submit(input(&["first"]));
        gate.reached(1).await;
        session.submit(input(&["second"]));
        timeout(A_WHILE, session.next()).await.unwrap_err();
        timeout(A_WHILE, follower.records(1)).await.unwrap_err();
        assert_eq!(api.tail().await.seq_num, 1);
        assert_eq!(api.bodies("seq_num=0").await, ["warm"]);

        gate.open();
        assert_eq!(
            [
                session.ack().await.start.seq_num,
                session.ack().await.start.seq_num
            ],
            [1, 2]
        );
        assert_eq!(follower.bodies(2).await, ["first", "second"]);
    })
    .await;
}

#[tokio::test]
async fn a_failed_condition_is_reported_once_its_cause_is_durable() {
    on_own_node(&without_sdks(CONTROL), async |api, _, faults| {
        api.write(&["warm"]).await;
        let gate = faults.stall(first_write(), false);
        let mut append = Box::pin(api.write(&["under way"]));
        let mut refused = Box::pin(async {
            gate.reached(1).await;
            api.append(only_if(Some(1), None, record("x"))).await
        });
        tokio::select! {
            early = &mut append => panic!("acknowledged before it is durable: {early:?}"),
            early = &mut refused => panic!("refused for a record that may be lost: {early:?}"),
            () = gate.reached(1).then(|()| tokio::time::sleep(A_WHILE)) => gate.open(),
        }
        assert_eq!(refused.await, Err(Refusal::SeqNumMismatch(2)));
        assert_eq!(append.await.start.seq_num, 1);
    })
    .await;
}

#[tokio::test]
async fn a_stopping_node_acks_what_it_took_and_ends_sessions_and_waiting_reads() {
    on_own_node(&without_sdks(APPEND_SESSIONS), async |api, node, faults| {
        let idle = api.new_stream(json!({})).await;
        let mut followers = [
            idle.follow("").await.unwrap(),
            idle.over(Transport::Sse).follow("").await.unwrap(),
        ];
        let mut session = api.append_session().await.unwrap();
        session.submit(input(&["warm"]));
        session.ack().await;

        let unary = idle.over(if api.transport.is_grpc() {
            Transport::Grpc
        } else {
            Transport::Json
        });
        let stop = async {
            // By the time that this read has given up, the other is waiting too.
            unary.bodies("seq_num=0&wait=1").await;
            let gate = faults.stall(first_write(), false);
            session.submit(input(&["accepted"]));
            gate.reached(1).await;
            node.begin_stop();
            timeout(A_WHILE, session.next()).await.unwrap_err();
            gate.open();
        };
        let (polled, ()) = tokio::join!(unary.read("seq_num=0&wait=60"), stop);
        assert_eq!(polled.unwrap().records, []);
        assert_eq!(session.ack().await.start.seq_num, 1);
        session.failure().await.refused("server_draining");
        for follower in &mut followers {
            follower.failure().await.refused("server_draining");
        }
    })
    .await;
}

#[tokio::test]
async fn a_stopping_node_refuses_connections_but_serves_every_request_on_an_open_one() {
    let mut node = TestNode::start(|it| it.stop_timeout = Some(PATIENCE * 5));
    let (api, network) = (Api::on(&node).await, Env::system().network);
    send(&api, "PUT s", &[JSON], "1").await.expect(201);
    let (durable, addr) = (format!("/b/{}/v1/stream", api.basin), node.addr.to_string());
    let requests = [
        (format!("PUT {durable}/new"), "[1]", 201),
        (format!("POST {durable}/s"), "2", 204),
        (format!("GET {durable}/s"), "", 200),
        (format!("GET {durable}/s?offset=-1&live=long-poll"), "", 200),
        (format!("GET {durable}/s?offset=-1&live=sse"), "", 200),
        (format!("HEAD {durable}/s"), "", 200),
        ("POST /v1/streams".into(), r#"{"stream": "other"}"#, 201),
        (
            "POST /v1/streams/s/records".into(),
            r#"{"records": [{"body": "3"}]}"#,
            200,
        ),
        ("GET /v1/streams/s/records?seq_num=0&wait=60".into(), "", 200),
        ("GET /v1/streams/s/records/tail".into(), "", 200),
        ("GET /v1/basins".into(), "", 200),
    ];
    // A connection that has begun a request is not idle, so it waits for the rest however long that takes.
    let mut open = Vec::new();
    for (line, ..) in &requests {
        let mut io = network.connect(&addr).await.unwrap();
        io.write_all(format!("{line} HTTP/1.1\r\n").as_bytes())
            .await
            .unwrap();
        open.push(io);
    }
    node.begin_stop();
    eventually("the port refuses", async || network.connect(&addr).await.is_err()).await;
    for (mut io, (line, body, status)) in open.into_iter().zip(requests) {
        let (basin, len, mut response) = (&api.basin, body.len(), String::new());
        let rest = format!(
            "host: localhost\r\ns2-basin: {basin}\r\ncontent-type: application/json\r\ncontent-length: {len}\r\n\r\n{body}"
        );
        io.write_all(rest.as_bytes()).await.unwrap();
        io.read_to_string(&mut response).await.unwrap();
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{line}: {response}"
        );
        assert_eq!(
            response.contains("event: control"),
            line.ends_with("live=sse"),
            "{response}"
        );
    }
}

#[tokio::test]
async fn a_stopping_node_finishes_a_catch_up_read_and_ends_a_long_poll_normally() {
    let mut node = TestNode::start(|it| {
        (it.stop_timeout, it.long_poll_timeout) = (Some(PATIENCE * 5), Some(PATIENCE * 2));
    });
    let (api, part) = (Api::on(&node).await, "x".repeat(4_000_000));
    let text = [("content-type", "text/plain")];
    let mut end = offset(send(&api, "PUT s", &text, "").await);
    for _ in 0..8 {
        end = offset(send(&api, "POST s", &text, &part).await.expect(204));
    }
    let url = format!("{}/b/{}/v1/stream/s", node.url(), api.basin);
    let catch_up = api.client.get(url).send().await.unwrap();
    // On one connection, the poll has arrived when the request behind it is answered.
    let (api, poll) = (api.h2(), format!("s?offset={end}&live=long-poll"));
    send(&api, "HEAD s", &[], "").await.expect(200);
    let stop = async {
        send(&api, "HEAD s", &[], "").await.expect(200);
        node.begin_stop();
    };
    let (polled, ()) = tokio::join!(biased; get(&api, &poll), stop);
    assert_eq!(offset(polled.expect(204)), end);
    assert_eq!(catch_up.bytes().await.unwrap().len(), 8 * part.len());
}

#[tokio::test]
async fn a_request_that_still_waits_at_the_stop_timeout_is_told_that_it_was_not_applied() {
    let limits = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&limits, "[basins.'*']\nappend-bytes = '1kB'").unwrap();
    let mut node = TestNode::start(|it| {
        (it.stop_timeout, it.limits) = (Some(Duration::from_secs(3)), Some(limits.path().into()));
    });
    let (api, body) = (Api::on(&node).await.h2(), json!("x".repeat(60_000)).to_string());
    send(&api, "PUT s", &[JSON], "").await.expect(201);
    send(&api, "POST s", &producer("0"), &body).await.expect(200);
    let (second, stop) = (producer("1"), async {
        send(&api, "HEAD s", &[], "").await.expect(200);
        node.begin_stop();
    });
    let began = tokio::time::Instant::now();
    let (waited, ()) = tokio::join!(biased; send(&api, "POST s", &second, &body), stop);
    assert!(
        began.elapsed() >= Duration::from_secs(2),
        "only the last second is for refusals"
    );
    // A forwarder cannot know what the owner does with it.
    if crate::cell::is_forwarded() {
        waited.expect_error(500, "other");
    } else {
        waited.expect_error(503, "server_draining");
    }
}

#[tokio::test]
async fn a_stop_ends_no_events_so_soon_that_their_client_gives_up() {
    let protocols = [
        ("/b/BASIN/v1/stream/s?offset=-1&live=sse", "event: control", 1000),
        ("/v1/streams/s/records?seq_num=0", "server_draining", 500),
    ];
    for (begins_first, (path, event, lifetime_ms)) in [true, false]
        .into_iter()
        .flat_map(|begins_first| protocols.map(|it| (begins_first, it)))
    {
        let mut node = TestNode::start(|it| it.stop_timeout = Some(PATIENCE * 5));
        let (api, network, addr) = (Api::on(&node).await, Env::system().network, node.addr.to_string());
        send(&api, "PUT s", &[JSON], "1").await.expect(201);
        let (mut io, basin) = (network.connect(&addr).await.unwrap(), api.basin.to_string());
        let line = format!("GET {} HTTP/1.1\r\n", path.replace("BASIN", &basin));
        io.write_all(line.as_bytes()).await.unwrap();
        if !begins_first {
            node.begin_stop();
            eventually("the port refuses", async || network.connect(&addr).await.is_err()).await;
        }
        let (began, mut response) = (tokio::time::Instant::now(), String::new());
        let rest = format!("host: localhost\r\ns2-basin: {basin}\r\naccept: text/event-stream\r\n\r\n");
        io.write_all(rest.as_bytes()).await.unwrap();
        io.read_u8().await.unwrap();
        if begins_first {
            node.begin_stop();
        }
        io.read_to_string(&mut response).await.unwrap();
        assert!(
            response.contains(event) && response.ends_with("0\r\n\r\n"),
            "{response}"
        );
        assert!(
            began.elapsed() >= Duration::from_millis(lifetime_ms),
            "{path}, {begins_first}"
        );
    }
}

/// Otherwise its next session would start at a later tail, and skip the records in between.
#[tokio::test]
async fn a_stopping_node_tells_a_new_reader_of_the_tail_where_it_starts() {
    let (events, s2s) = ("accept: text/event-stream", "content-type: s2s/proto");
    let readers = [
        ("tail_offset=0", events, r#""tail":{"seq_num":1"#),
        ("seq_num=9&clamp=true", events, r#""tail":{"seq_num":1"#),
        ("tail_offset=1", s2s, "the last record"),
    ];
    // The limit would keep each reader waiting for longer than the stop may take.
    let limits = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&limits, "[basins.'*']\nread-bytes = '1kB'").unwrap();
    let mut node = TestNode::start(|it| {
        (it.stop_timeout, it.limits) = (Some(Duration::from_secs(9)), Some(limits.path().into()));
    });
    let (api, network, addr) = (Api::on(&node).await, Env::system().network, node.addr.to_string());
    send(&api, "PUT s", &[JSON], r#""the last record""#)
        .await
        .expect(201);
    // A stopping forwarder cannot shorten the owner's wait.
    if !crate::cell::is_forwarded() {
        let large = json!("x".repeat(100_000)).to_string();
        send(&api, "PUT large", &[JSON], &large).await.expect(201);
        get(&api, "large").await.expect(200);
    }
    let mut open = Vec::new();
    for (query, ..) in readers {
        let mut io = network.connect(&addr).await.unwrap();
        let line = format!("GET /v1/streams/s/records?{query} HTTP/1.1\r\n");
        io.write_all(line.as_bytes()).await.unwrap();
        open.push(io);
    }
    node.begin_stop();
    eventually("the port refuses", async || network.connect(&addr).await.is_err()).await;
    for (mut io, (query, protocol, position)) in open.into_iter().zip(readers) {
        let rest = format!("host: localhost\r\ns2-basin: {}\r\n{protocol}\r\n\r\n", api.basin);
        io.write_all(rest.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        timeout(PATIENCE, io.read_to_end(&mut response))
            .await
            .unwrap()
            .unwrap();
        let response = String::from_utf8_lossy(&response);
        assert!(
            response.contains(position) && response.contains("server_draining"),
            "{query}: {response}"
        );
    }
}

#[tokio::test]
async fn a_stop_does_not_take_a_keep_alive_for_the_position_of_a_reader_of_the_tail() {
    let run = async |(transport, store_recovers): (Transport, bool)| {
        let faults = Faults::new(1);
        let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
        let mut node = TestNode::start_on(Arc::new(store), |it| {
            it.recent_bytes = Some(bytesize::ByteSize(0));
            it.stop_timeout = Some(if store_recovers {
                PATIENCE
            } else {
                Duration::from_secs(5)
            });
        });
        let api = Caller::at(node.addr).over(transport);
        let api = api.new_basin(json!({})).await.new_stream(json!({})).await;
        api.write(&["last"]).await;
        let gate = faults.stall(Rule::default().op(Op::Get), false);
        let mut follower = api.follow("tail_offset=1").await.unwrap();
        assert_eq!(follower.batch().await, Default::default());
        node.begin_stop();
        if store_recovers {
            timeout(A_WHILE, follower.records(1)).await.unwrap_err();
            gate.open();
            assert_eq!(follower.bodies(1).await, ["last"]);
        }
        follower.failure().await.refused("server_draining");
        gate.open();
    };
    let cases = [Transport::Sse, Transport::GrpcSession].map(|it| [(it, true), (it, false)]);
    futures::future::join_all(cases.into_iter().flatten().map(run)).await;
}
