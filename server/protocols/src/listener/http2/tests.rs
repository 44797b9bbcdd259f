//! Time is paused: a timeout fires only when client and server both have nothing left to do.

use axum::Router;
use axum::body::Body;
use axum::routing::post;
use bytes::Bytes;
use futures::StreamExt;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::{Request, StatusCode, header};
use millrace_server_base::memory::{self, Memory, Sizes};
use tokio::io::{AsyncWriteExt, duplex};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::metered::ROUND_BYTES;
use super::request::UNCOVERED_BYTES_MAX;
use super::*;
use crate::intake::{BodyBudget, Framing, Intake, Messages};

const IDLE: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

struct Client {
    requests: SendRequest<Bytes>,
    /// Handlers do not read their bodies before this is cancelled.
    go: CancellationToken,
    server: JoinHandle<Result<(), Error>>,
}

async fn connect() -> Client {
    connect_within(Some(Memory::default())).await
}

/// Without `memory`, no handler says whose input it has.
async fn connect_within(memory: Option<Memory>) -> Client {
    connect_as(memory, Allowance::default()).await
}

async fn connect_as(memory: Option<Memory>, allowance: Allowance) -> Client {
    let budgets = memory.clone().unwrap_or_default();
    // Counts the bytes of whole messages, each of which needs memory as a session's input does.
    let messages = async move |request: Request<Body>| {
        let budget = BodyBudget::new(&budgets, memory::Client::Local, request.extensions());
        let mut messages = Messages::new(Intake::new(&budget, request.into_body()), Framing::S2s);
        let mut bytes = 0;
        while let Ok(Some(message)) = messages.next().await {
            bytes += message.len();
        }
        bytes.to_string()
    };
    let charge = move |request: Request<Body>| {
        if let Some(memory) = &memory {
            BodyBudget::new(memory, memory::Client::Local, request.extensions());
        }
        request
    };
    let go = CancellationToken::new();
    let (echo, count, ignore) = (go.clone(), go.clone(), go.clone());
    let count = async move |body: Body| {
        count.cancelled().await;
        body.into_data_stream().count().await.to_string()
    };
    let echo = async move |body: Body| {
        echo.cancelled().await;
        axum::body::to_bytes(body, usize::MAX).await.unwrap()
    };
    // Its response stays open, and so does the stream.
    let ignore = async move |body: Body| {
        ignore.cancelled().await;
        drop(body);
        let never = futures::stream::pending::<io::Result<Bytes>>();
        ([(header::CONNECTION, "close")], Body::from_stream(never))
    };
    let router = Router::new()
        .route("/echo", post(echo))
        .route("/messages", post(messages))
        .route("/count", post(count))
        .route("/ignore", post(ignore))
        .layer(tower::util::MapRequestLayer::new(charge));
    let (near, far) = duplex(4 << 20);
    let server = tokio::spawn(serve(
        far,
        Routes::new(router, None),
        Peer::alone(),
        IDLE_TIMEOUT,
        allowance,
    ));
    let (requests, connection) = h2::client::handshake(near).await.unwrap();
    tokio::spawn(connection);
    sleep(IDLE).await;
    Client { requests, go, server }
}

impl Client {
    fn post(&mut self, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post(format!("http://test{path}")).body(()).unwrap();
        self.requests.send_request(request, false).unwrap()
    }
}

/// Sends frames with the sizes of `lens`, again and again, until the server lets no more in. Returns their bytes.
async fn fill(stream: &mut SendStream<Bytes>, lens: &[usize]) -> Vec<u8> {
    let mut sent = Vec::new();
    for (number, len) in lens.iter().cycle().enumerate() {
        stream.reserve_capacity(*len);
        while stream.capacity() == 0 {
            match timeout(IDLE, poll_fn(|cx| stream.poll_capacity(cx))).await {
                Ok(capacity) => drop(capacity.expect("the stream is open").unwrap()),
                Err(_) => return sent,
            }
        }
        let frame = vec![number as u8; stream.capacity().min(*len)];
        sent.extend(&frame);
        stream.send_data(frame.into(), false).unwrap();
        assert!(
            sent.len() <= STREAM_WINDOW as usize,
            "flow control does not push back"
        );
    }
    sent
}

async fn body_of(response: ResponseFuture) -> Vec<u8> {
    let (mut body, mut all) = (response.await.unwrap().into_body(), Vec::new());
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        all.extend(&data);
    }
    all
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_may_fill_its_window_with_small_frames() {
    let mut client = connect().await;
    let (response, mut stream) = client.post("/echo");
    let mut lens = vec![1; 100_000];
    lens.extend([200; 10_000]);
    lens.extend([5000, 7, 5000]);
    let sent = fill(&mut stream, &lens).await;
    assert_eq!(sent.len(), STREAM_WINDOW as usize);
    client.go.cancel();
    stream.send_data(Bytes::from_static(b"end"), true).unwrap();
    assert!(body_of(response).await == [&sent[..], b"end"].concat());
}

#[tokio::test(start_paused = true)]
async fn connections_stop_reading_beyond_their_clients_share_and_lose_nothing() {
    const SHARE: usize = 2 << 20;
    let memory = Memory::new(Sizes {
        unread: 2 * SHARE,
        ..Sizes::default()
    });
    let sent = Bytes::from(vec![7; STREAM_WINDOW as usize]);
    let mut waiting = Vec::new();
    for _ in 0..3 {
        let mut client = connect_within(Some(memory.clone())).await;
        let (response, mut stream) = client.post("/echo");
        stream.send_data(sent.clone(), true).unwrap();
        waiting.push((client, response));
    }
    // No ping is answered meanwhile, and none is missed.
    sleep(2 * (PING_INTERVAL + PING_TIMEOUT)).await;
    assert!((SHARE / 2..=SHARE + SHARE / 8).contains(&memory.unread.used()));
    for (client, response) in waiting {
        client.go.cancel();
        assert!(body_of(response).await == sent);
    }
    assert_eq!(memory.unread.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn many_sessions_that_interleave_large_messages_do_not_wait_for_each_other() {
    const LEN: usize = 1_000_000;
    // As with 256 MiB.
    let memory = Memory::new(Sizes {
        unread: 16 << 20,
        requests: 50 << 20,
        ..Sizes::default()
    });
    let message = Bytes::from([&(LEN as u32 - 3).to_be_bytes()[1..], &vec![0; LEN - 3]].concat());
    for (connections, sessions) in [(1, 100), (1, 250), (4, 64), (4, 400)] {
        let mut clients = Vec::new();
        for _ in 0..connections {
            let allowance = Allowance {
                in_flight: Some(1 << 20),
                ..Allowance::default()
            };
            clients.push(connect_as(Some(memory.clone()), allowance).await);
        }
        let began = Instant::now();
        let sent = (0..sessions).map(|number| {
            let (response, mut stream) = clients[number % connections].post("/messages");
            for at in (0..2 * LEN).step_by(20_000) {
                let piece = message.slice(at % LEN..at % LEN + 20_000);
                stream.send_data(piece, at + 20_000 == 2 * LEN).unwrap();
            }
            body_of(response)
        });
        for count in futures::future::join_all(sent).await {
            assert_eq!(String::from_utf8(count).unwrap(), (2 * LEN).to_string());
        }
        assert!(began.elapsed() < IDLE, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn input_not_charged_to_a_client_is_not_buffered() {
    let mut client = connect_within(None).await;
    let (response, mut stream) = client.post("/echo");
    let sent = fill(&mut stream, &[16_000]).await.len();
    // The rest is in the pipe, and in the client's send buffer.
    assert!(sent < UNCOVERED_BYTES_MAX + ROUND_BYTES + (5 << 20), "{sent}");
    client.go.cancel();
    stream.send_data(Bytes::new(), true).unwrap();
    assert_eq!(body_of(response).await.len(), sent);
}

/// Frames that stayed in h2 would reach the handler one by one.
#[tokio::test(start_paused = true)]
async fn unread_small_frames_are_stored_compactly() {
    const FRAMES: usize = 100_000;
    let mut client = connect().await;
    let (response, mut stream) = client.post("/count");
    for frame in 1..=FRAMES {
        stream
            .send_data(Bytes::from_static(b"x"), frame == FRAMES)
            .unwrap();
    }
    sleep(IDLE).await;
    client.go.cancel();
    let pieces: usize = String::from_utf8(body_of(response).await)
        .unwrap()
        .parse()
        .unwrap();
    // Those of the last round, at 10 bytes each, and a few joined ones.
    assert!(pieces < ROUND_BYTES / 10 + 100, "{pieces}");
}

#[tokio::test(start_paused = true)]
async fn small_frames_that_arrive_together_are_joined_in_order() {
    let mut client = connect().await;
    client.go.cancel();
    let frames = [&b"a"[..], b"b", b"c", &[7; 2000], b"d", b"e"];
    for (path, expected) in [("/count", b"3".to_vec()), ("/echo", frames.concat())] {
        let (response, mut stream) = client.post(path);
        for frame in frames {
            stream.send_data(frame.into(), frame == b"e").unwrap();
        }
        assert_eq!(body_of(response).await, expected);
    }
}

/// Some load balancers send one. h2 closes a connection at the 101st that it counts.
#[tokio::test(start_paused = true)]
async fn an_empty_frame_after_each_body_does_not_end_the_connection() {
    let mut client = connect().await;
    client.go.cancel();
    for _ in 0..150 {
        let (response, mut stream) = client.post("/echo");
        for (frame, is_last) in [("a", false), ("", false), ("", true)] {
            stream.send_data(frame.into(), is_last).unwrap();
        }
        assert_eq!(body_of(response).await, b"a");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_bodies_give_their_part_of_the_connection_window_back() {
    let mut client = connect().await;
    let mut ignored = Vec::new();
    for _ in 0..CONNECTION_WINDOW / STREAM_WINDOW {
        let (response, mut stream) = client.post("/ignore");
        fill(&mut stream, &[16_000]).await;
        ignored.push((response, stream));
    }
    let (response, mut stream) = client.post("/echo");
    assert!(fill(&mut stream, &[1]).await.is_empty());
    client.go.cancel();
    let large = Bytes::from(vec![7; 4 << 20]);
    stream.send_data(large.clone(), true).unwrap();
    assert!(
        timeout(IDLE, body_of(response))
            .await
            .expect("the window reopens")
            == large
    );
    for (response, _stream) in ignored {
        let response = response.await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        assert!(response.headers().contains_key(header::DATE));
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_handler_is_still_woken_after_a_compaction() {
    let mut client = connect().await;
    client.go.cancel();
    let (quiet_response, mut quiet) = client.post("/echo");
    sleep(IDLE).await;
    let (busy_response, mut busy) = client.post("/echo");
    busy.send_data(vec![0; 2 * ROUND_BYTES].into(), true).unwrap();
    assert_eq!(body_of(busy_response).await.len(), 2 * ROUND_BYTES);
    quiet.send_data(Bytes::from_static(b"late"), true).unwrap();
    assert_eq!(timeout(IDLE, body_of(quiet_response)).await.unwrap(), b"late");
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_is_kept_while_it_answers_pings() {
    let client = connect().await;
    sleep(10 * (PING_INTERVAL + PING_TIMEOUT)).await;
    assert!(!client.server.is_finished());
}

#[tokio::test(start_paused = true)]
async fn the_idle_timeout_counts_from_the_last_request_and_ignores_pings() {
    let mut client = connect().await;
    let (response, mut stream) = client.post("/echo");
    sleep(3 * IDLE_TIMEOUT + IDLE_TIMEOUT / 2).await;
    client.go.cancel();
    stream.send_data(Bytes::from_static(b"quiet"), true).unwrap();
    assert_eq!(body_of(response).await, b"quiet");
    let answered = Instant::now();
    // The last write fails if the client closes first.
    let _ = client.server.await.unwrap();
    assert_eq!(answered.elapsed().as_secs(), IDLE_TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_client_that_ignores_goaway_is_disconnected() {
    let (mut near, far) = duplex(1 << 16);
    near.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    let start = Instant::now();
    serve(
        far,
        Routes::new(Router::new(), None),
        Peer::alone(),
        IDLE,
        Allowance::default(),
    )
    .await
    .unwrap();
    assert_eq!(start.elapsed(), IDLE + GOAWAY_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_answers_no_ping_is_disconnected() {
    let (mut near, far) = duplex(1 << 16);
    near.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    let start = Instant::now();
    let error = serve(
        far,
        Routes::new(Router::new(), None),
        Peer::alone(),
        IDLE_TIMEOUT,
        Allowance::default(),
    )
    .await
    .unwrap_err();
    assert!(error.to_string().contains("ping"), "{error}");
    assert_eq!(start.elapsed(), PING_INTERVAL + PING_TIMEOUT);
}

/// The client has a large window and nothing to say, and the ping is half a minute behind in the link's buffer.
#[tokio::test(start_paused = true)]
async fn a_reader_on_a_slow_link_is_not_cut_for_a_late_pong() {
    use tokio::io::AsyncReadExt;

    use crate::listener::stall::Impatient;

    let endless = async || {
        let chunks = futures::stream::repeat_with(|| io::Result::Ok(Bytes::from(vec![0; 16 * 1024])));
        Body::from_stream(chunks)
    };
    let routes = Routes::new(Router::new().route("/endless", post(endless)), None);
    let ((near, link_near), (link_far, far)) = (duplex(64 * 1024), duplex(64 * 1024));
    let (mut from_client, mut to_client) = tokio::io::split(link_near);
    let (mut from_server, mut to_server) = tokio::io::split(link_far);
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
    tokio::spawn(async move {
        let mut piece = [0; 2048];
        while let Ok(len @ 1..) = from_server.read(&mut piece).await {
            to_client.write_all(&piece[..len]).await.unwrap();
            sleep(Duration::from_secs(1)).await;
        }
    });
    let peer = Peer::alone();
    let far = Impatient::new(far, peer.congestion.clone());
    let server = tokio::spawn(serve(far, routes, peer, IDLE_TIMEOUT, Allowance::default()));
    let mut client = h2::client::Builder::new();
    client
        .initial_window_size(16 << 20)
        .initial_connection_window_size(16 << 20);
    let (mut requests, connection) = client.handshake::<_, Bytes>(near).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post("http://test/endless").body(()).unwrap();
    let (response, _) = requests.send_request(request, true).unwrap();
    let _response = response.await.unwrap();
    sleep(Duration::from_secs(300)).await;
    assert!(!server.is_finished());
}

#[tokio::test(start_paused = true)]
async fn streams_beyond_the_share_of_an_address_are_refused_before_any_handler() {
    let budget = memory::Budget::new("test", 8, Duration::ZERO);
    let allowance = Allowance {
        streams: Some(budget.of(memory::Client::Local)),
        ..Allowance::default()
    };
    let router = Router::new().route("/", post(std::future::pending::<()>));
    let (near, far) = duplex(1 << 20);
    tokio::spawn(serve(
        far,
        Routes::new(router, None),
        Peer::alone(),
        IDLE_TIMEOUT,
        allowance,
    ));
    let (mut requests, connection) = h2::client::handshake(near).await.unwrap();
    tokio::spawn(connection);
    let request = || Request::post("http://test/").body(()).unwrap();
    let mut open: Vec<_> = (0..5)
        .map(|_| requests.send_request(request(), true).unwrap().0)
        .collect();
    let refused = timeout(IDLE, open.pop().unwrap()).await.unwrap().unwrap_err();
    assert_eq!(
        (refused.reason(), budget.used()),
        (Some(Reason::REFUSED_STREAM), 4)
    );
    // A reset would prove nothing to another cluster.
    let forwarded =
        Request::post("http://test/").header(millrace_server_service::clusters::CREDENTIAL, "key");
    let (response, _upload) = requests.send_request(forwarded.body(()).unwrap(), false).unwrap();
    sleep(IDLE).await;
    assert!(crate::forward::outcome::is_overloaded(&response.await.unwrap()));
    assert_eq!(budget.used(), 4);
    drop(open);
    sleep(IDLE).await;
    assert_eq!(budget.used(), 0);

    let large = Request::post("http://test/").header("cookie", "c".repeat(20_000));
    let _open = requests.send_request(large.body(()).unwrap(), true).unwrap();
    sleep(IDLE).await;
    assert_eq!(budget.used(), 4);
}
