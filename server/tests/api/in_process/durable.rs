//! The Durable Streams protocol in virtual time: stores that stall, clients that leave, and limits.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use futures::future::join_all;
use millrace_api::durable::{Conditions, ContentType, Expiry, Offset, Producer, Reason, Tags};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_metadata::command::{CreateDurableStream, CreateMode, CreateStream};
use millrace_metadata::query::DurableSettings;
use millrace_server_service::access::{Access, Entrance};
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::durable::{Fork, Post, Put};
use millrace_wal::MemoryStore;
use millrace_wal::fault::{Fault, Faults, Op, Rule};
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

use crate::cell::{Running, env, eventually, http_get, stream, with_store};

const APPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// A node with the stream `s`.
async fn start(faults: &Faults) -> Running {
    let env = with_store(Arc::new(MemoryStore::new()), faults);
    let node = Running::in_memory(env, |settings| settings.append_timeout = Some(APPEND_TIMEOUT)).await;
    create(&node, "s", put("first")).await.unwrap();
    node
}

pub async fn access(node: &Running) -> Access {
    let (head, ()) = http::Request::new(()).into_parts();
    let entrance = Entrance::new(node.frontend.clone(), Auth::Open);
    entrance.authenticate(&head, None).await.unwrap()
}

/// A node with these limits, and their file.
pub async fn limited(rules: &str) -> (Running, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, rules).unwrap();
    let node = Running::in_memory(env(), |settings| settings.limits = Some(file.path().to_owned())).await;
    (node, file)
}

pub fn put(body: &'static str) -> Put {
    Put {
        body: body.into(),
        content_type: None,
        expiry: None,
        closes: false,
        fork: None,
    }
}

pub async fn create(node: &Running, name: &str, put: Put) -> Result<(), Option<ErrorCode>> {
    let created = access(node)
        .await
        .durable_create(&node.basin, &stream(name), put)
        .await;
    created.map(drop).map_err(|error| error.code())
}

/// Leaves the row of a `PUT` whose node crashed before it appended the body.
pub async fn leave_unfinished(node: &Running, name: &str) {
    let now_ms = node.frontend.env.now_ms();
    let id = StreamId::new(now_ms, 1);
    let command = CreateDurableStream {
        create: CreateStream {
            basin: node.basin.clone(),
            name: stream(name),
            id,
            config: Default::default(),
            class_name: None,
            mode: CreateMode::CreateOnly { request_key: None },
            now_ms,
        },
        settings: DurableSettings {
            content_type: ContentType::default(),
            expiry: None,
            tags: Tags::of(id),
            fork: None,
            has_first_append: true,
        },
        channel: None,
        most: None,
        replaces: None,
        start: 0,
        cipher: None,
    };
    node.meta.propose(command).await.unwrap();
}

fn fork_of(source: &str, offset: Option<Offset>, bytes_max: u64) -> Put {
    Put {
        fork: Some(Fork {
            other_basin: None,
            source: stream(source),
            offset,
            sub_offset: 0,
            bytes_max,
        }),
        ..put("")
    }
}

fn post(producer: Option<Producer>) -> Post {
    Post {
        body: "x".into(),
        content_type: Some(ContentType::default()),
        closes: false,
        conditions: Conditions {
            producer,
            ..Conditions::default()
        },
        waited: Duration::ZERO,
    }
}

fn produced(epoch: u64, seq: u64) -> Post {
    post(Some(Producer { key: 1, epoch, seq }))
}

async fn append(node: &Running, name: &str, post: Post) -> Result<Option<Reason>, Option<ErrorCode>> {
    let appended = access(node)
        .await
        .durable_append(&node.basin, &stream(name), post)
        .await;
    appended.map(|it| it.declined).map_err(|error| error.code())
}

async fn produce(node: &Running, epoch: u64, closes: bool) -> Result<Option<Reason>, Option<ErrorCode>> {
    append(
        node,
        "s",
        Post {
            closes,
            ..produced(epoch, 0)
        },
    )
    .await
}

#[tokio::test(start_paused = true)]
async fn the_ttl_of_a_fork_begins_after_its_flush() {
    let faults = Faults::new(7);
    let node = start(&faults).await;
    let flush = faults.stall(Rule::default().key(|key| key.starts_with("segments/")), false);
    let fork = Put {
        expiry: Some(Expiry::TtlSecs(2)),
        ..fork_of("s", None, 100)
    };
    let (created, ()) = tokio::join!(create(&node, "fork", fork), async {
        flush.reached(1).await;
        sleep(Duration::from_secs(8)).await;
        flush.open();
    });
    created.unwrap();
    assert_eq!(node.tail(&stream("fork")).await, 1);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stored_append_is_not_refused_because_of_what_happens_before_it_is_resent() {
    let mut answers = Vec::new();
    for meanwhile in ["nothing", "new epoch", "close", "deletion"] {
        let faults = Faults::new(7);
        let node = start(&faults).await;
        let chunk = faults.stall(Rule::default().op(Op::Create), true);
        let mut append = Box::pin(produce(&node, 0, false));
        // It is not polled again until the stream has changed.
        let attempt = tokio::time::timeout(APPEND_TIMEOUT + Duration::from_millis(50), &mut append).await;
        assert!(attempt.is_err());
        chunk.open();
        sleep(APPEND_TIMEOUT).await;
        assert_eq!(node.tail(&stream("s")).await, 2);
        match meanwhile {
            "nothing" => {}
            "deletion" => node.delete(&stream("s")).await,
            _ => assert_eq!(produce(&node, 1, meanwhile == "close").await, Ok(None)),
        }
        answers.push(append.await);
        node.stop().await;
    }
    assert_eq!(answers[0], Ok(Some(Reason::Duplicate(0))));
    assert_eq!(answers[1..], [Err(Some(ErrorCode::Other)); 3]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_disconnects_soon_stops_counting_as_a_session() {
    let (node, _file) = limited("[streams.'*']\nsessions = 1").await;
    create(&node, "s", put("x")).await.unwrap();
    let path = format!("/b/{}/v1/stream/s", node.basin);
    for live in ["sse", "long-poll"] {
        let mut follower = env().network.connect(&node.http.to_string()).await.unwrap();
        let request = format!(
            "GET {path}?offset=now&live={live} HTTP/1.1\r\nhost: {}\r\n\r\n",
            node.http
        );
        follower.write_all(request.as_bytes()).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(http_get(node.http, &path, None).await.0, 429, "{live}");
        drop(follower);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(http_get(node.http, &path, None).await.0, 200, "{live}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_producer_hears_of_its_gap_however_often_the_frontend_has_resent_the_request() {
    let faults = Faults::new(7);
    let node = start(&faults).await;
    let chunk = faults.stall(Rule::default().op(Op::Create), true);
    // The refusal waits for this append's chunk, and so times out.
    append(&node, "s", post(None)).await.unwrap_err();
    let (answer, ()) = tokio::join!(append(&node, "s", produced(0, 1)), async {
        sleep(Duration::from_secs(12)).await;
        chunk.open();
    });
    assert_eq!(answer, Ok(Some(Reason::Gap(0))));
}

#[tokio::test(start_paused = true)]
async fn a_producer_waits_two_minutes_for_its_rate_in_total() {
    let (node, _file) = limited("[streams.'*']\nappend-bytes = 1").await;
    // It takes 30 seconds to pay for.
    create(&node, "s", put("twenty-three bytes long")).await.unwrap();
    for (waited, answer) in [(100, Err(Some(ErrorCode::RateLimited))), (80, Ok(None))] {
        let post = Post {
            waited: Duration::from_secs(waited),
            ..produced(0, 0)
        };
        assert_eq!(append(&node, "s", post).await, answer);
    }
}

/// Creates a stream with three records of 10,000 metered bytes. Returns the offset after the second.
async fn source(node: &Running, name: &str) -> Offset {
    create(node, name, put("")).await.unwrap();
    node.append(&stream(name), &[&[0; 9992][..]; 3]).await.unwrap();
    let state = access(node).await.durable_state(&node.basin, &stream(name)).await;
    state.unwrap().offset(2)
}

/// The size of a part of an append is known only once it is copied.
#[tokio::test(start_paused = true)]
async fn every_limit_applies_to_the_copy_of_a_fork() {
    let (node, _file) = limited(
        "[streams.'test-basin/tight']\nstorage = 19_999\n[streams.'test-basin/fits']\nstorage = 20_000\n\
         [streams.'test-basin/slow']\nappend-bytes = 100\n[streams.'test-basin/read']\nread-bytes = 100",
    )
    .await;
    let offset = Some(source(&node, "s").await);
    for (name, bytes_max, answer) in [
        ("large", 19_999, Err(None)),
        ("tight", 20_000, Err(Some(ErrorCode::QuotaExhausted))),
        ("fits", 20_000, Ok(())),
        ("slow", 20_000, Ok(())),
    ] {
        assert_eq!(
            create(&node, name, fork_of("s", offset, bytes_max)).await,
            answer,
            "{name}"
        );
    }
    let rate_limited = Some(ErrorCode::RateLimited);
    assert_eq!(append(&node, "slow", post(None)).await, Err(rate_limited));
    source(&node, "read").await;
    for (name, answer) in [("first", Ok(())), ("second", Err(rate_limited))] {
        assert_eq!(create(&node, name, fork_of("read", None, 30_000)).await, answer);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_forks_do_not_overshoot_the_storage_limit() {
    let (node, _file) = limited("[basins.'*']\nstorage = 100_000").await;
    source(&node, "s").await;
    sleep(Duration::from_secs(20)).await;
    eventually("it is flushed", async || node.flushed_records(&stream("s")) > 0).await;
    create(&node, "first", fork_of("s", None, 30_000)).await.unwrap();
    let forks = ["a", "b", "c"].map(|name| create(&node, name, fork_of("s", None, 30_000)));
    let refusals: Vec<_> = join_all(forks)
        .await
        .into_iter()
        .filter_map(Result::err)
        .collect();
    assert_eq!(refusals, [Some(ErrorCode::QuotaExhausted); 2]);
}

#[tokio::test(start_paused = true)]
async fn an_http_1_0_read_that_takes_too_long_to_measure_is_whole() {
    // Its five pages take about six seconds each.
    let (node, _file) = limited("[streams.'*']\nread-bytes = 2000").await;
    let messages = serde_json::to_string(&Vec::from_iter(0..4500)).unwrap();
    let json = Put {
        body: messages.clone().into(),
        content_type: Some(ContentType::new("application/json").unwrap()),
        ..put("")
    };
    create(&node, "s", json).await.unwrap();
    let (status, body) = http_get(node.http, &format!("/b/{}/v1/stream/s", node.basin), None).await;
    assert!(
        status == 200 && body == messages,
        "{status}, {} bytes",
        body.len()
    );
}

/// Compressing many pages would otherwise keep a thread to itself.
#[tokio::test(start_paused = true)]
async fn a_catch_up_read_lets_other_tasks_run_between_its_pages() {
    const PAGES: u64 = 20;
    let (dir, name) = (tempfile::tempdir().unwrap(), stream("s"));
    let node = Running::start(dir.path(), |it| it.flush_interval = Some(Duration::from_secs(5))).await;
    create(&node, "s", put("")).await.unwrap();
    for _ in 0..PAGES {
        node.append(&name, &[&b"x"[..]; 1000]).await.unwrap();
    }
    eventually("it is flushed", async || {
        node.flushed_records(&name) >= PAGES * 1000
    })
    .await;
    node.stop().await;

    // One download now brings all pages, and they fit into the socket. The client runs on the node's thread.
    let node = Running::start(dir.path(), |_| {}).await;
    let mut client = env().network.connect(&node.http.to_string()).await.unwrap();
    let request = format!(
        "GET /b/{}/v1/stream/s HTTP/1.1\r\nhost: {}\r\nconnection: keep-alive\r\n\r\n",
        node.basin, node.http
    );
    client.write_all(request.as_bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    let (mut buffer, mut reads) = (vec![0; 1 << 20], 0_u64);
    while client.read(&mut buffer).await.unwrap() > 0 {
        reads += 1;
    }
    assert!(reads > PAGES / 4, "{reads}");
    drop(client);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn catch_up_reads_that_take_turns_for_memory_keep_their_read_ahead() {
    const RUNS: usize = 12;
    let (faults, names) = (Faults::new(1), Vec::from_iter((0..16).map(|n| format!("s{n}"))));
    let node = Running::in_memory(with_store(Arc::new(MemoryStore::new()), &faults), |it| {
        (it.memory, it.cache_bytes, it.recent_bytes) =
            (Some(ByteSize::mib(128)), Some(ByteSize(0)), Some(ByteSize(0)));
        it.flush_interval = Some(Duration::from_secs(1));
        it.housekeeping_interval = Some(Duration::from_secs(3600));
    })
    .await;
    for name in &names {
        create(&node, name, put("")).await.unwrap();
    }
    for _ in 0..RUNS {
        for name in &names {
            node.append(&stream(name), &[&[b'x'; 2000]]).await.unwrap();
        }
        sleep(Duration::from_secs(3)).await;
    }
    let (least, most) = (Duration::from_millis(10), Duration::from_millis(50));
    faults.add(Rule::new(Fault::Delay { least, most }).op(Op::Get));
    let downloads = async || node.metric("millrace_cache_downloads_total").await.unwrap() as usize;
    let before = downloads().await;
    let read = async |name| http_get(node.http, &format!("/b/{}/v1/stream/{name}", node.basin), None).await;
    for (status, body) in join_all(names.iter().map(read)).await {
        assert!(status == 200 && body.matches('x').count() == RUNS * 2000);
    }
    let fetched = downloads().await - before;
    // For HTTP/1.0, a long response may be read twice: first for its length.
    assert!((RUNS..=2 * RUNS * names.len()).contains(&fetched), "{fetched}");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_flushes_of_forks_keep_to_the_budget_of_writes() {
    let node = Running::in_memory(env(), |settings| {
        settings.linger = Some(Duration::from_millis(100));
        settings.strict_linger = Some(true);
    })
    .await;
    create(&node, "s", put("first")).await.unwrap();
    let began = tokio::time::Instant::now();
    for number in 0..6 {
        create(&node, &format!("fork-{number}"), fork_of("s", None, 100))
            .await
            .unwrap();
    }
    assert!(
        (2000..3000).contains(&began.elapsed().as_millis()),
        "{:?}",
        began.elapsed()
    );
    assert_eq!(node.flushed_records(&stream("s")), 0);
    node.stop().await;
}
