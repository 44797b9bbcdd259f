use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::routing::{get, post};
use bytes::Bytes;
use futures::StreamExt;
use millrace_server_base::config::ConnectionLimits;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_service::context::RequestContext;
use millrace_testkit::http_client;
use millrace_testkit::wait::{PATIENCE, eventually};
use reqwest::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::*;

const PREFACE_AND_SETTINGS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00";

/// A server with a few telling endpoints.
struct Served {
    server: Server,
    addr: SocketAddr,
}

async fn serve_with(tls: Option<Tls>, router: Router, connections_max: usize) -> Served {
    let listener = Env::system()
        .network
        .listen(([127, 0, 0, 1], 0).into())
        .await
        .unwrap();
    let limits = ConnectionLimits {
        count: connections_max,
        ..ConnectionLimits::default()
    };
    let server = Server::start(listener, tls, router, limits).unwrap();
    let addr = server.local_addr();
    Served { server, addr }
}

async fn serve_default() -> Served {
    serve_with(None, router(), 100).await
}

fn router() -> Router {
    Router::new()
        .route(
            "/version",
            get(|request: Request| async move { format!("{:?}", request.version()) }),
        )
        .route("/refuse", post(|| async { StatusCode::BAD_REQUEST }))
        .route("/echo", post(|body: Body| async move { body }))
        .route(
            "/slow",
            get(|| async {
                tokio::time::sleep(Duration::from_millis(300)).await;
                "slow"
            }),
        )
        .route("/never", get(std::future::pending::<()>))
        .route("/pieces", get(|| async { pieces() }))
        .route(
            "/events",
            get(|| async {
                let pieces = ["id: 1\ndata: ", "x\n\n", ":\n\n"].map(Ok::<_, Infallible>);
                (
                    [("content-type", "text/event-stream")],
                    Body::from_stream(futures::stream::iter(pieces)),
                )
            }),
        )
}

fn pieces() -> Body {
    let piece = Bytes::from(vec![b'x'; 40_000]);
    Body::from_stream(futures::stream::iter(
        [(); 4].map(|()| Ok::<_, Infallible>(piece.clone())),
    ))
}

impl Served {
    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.addr)
    }

    #[allow(clippy::disallowed_methods)] // The test is the client.
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.addr).await.unwrap()
    }

    /// Sends `request` raw and reads until the server closes.
    async fn exchange(&self, request: &[u8]) -> String {
        let mut stream = self.connect().await;
        stream.write_all(request).await.unwrap();
        read_all(&mut stream).await
    }
}

async fn read_all(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Reads until `text` has come.
async fn read_until(stream: &mut TcpStream, text: &str) -> String {
    let mut bytes = Vec::new();
    let mut chunk = [0; 1024];
    while !String::from_utf8_lossy(&bytes).contains(text) {
        let len = stream.read(&mut chunk).await.unwrap();
        assert_ne!(len, 0, "closed after {:?}", String::from_utf8_lossy(&bytes));
        bytes.extend_from_slice(&chunk[..len]);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[tokio::test]
async fn api_014_both_versions_work_on_one_plain_port() {
    let served = serve_default().await;
    let h1 = http_client::builder().http1_only().build().unwrap();
    let h2 = http_client::builder().http2_prior_knowledge().build().unwrap();
    for (client, version, text) in [
        (h1, Version::HTTP_11, "HTTP/1.1"),
        (h2, Version::HTTP_2, "HTTP/2.0"),
    ] {
        let response = client.get(served.url("/version")).send().await.unwrap();
        assert_eq!(response.version(), version);
        assert_eq!(response.text().await.unwrap(), text);
    }
}

#[tokio::test]
async fn long_pieces_that_are_ready_leave_in_one_frame() {
    let served = serve_default().await;
    let client = http_client::builder()
        .http2_prior_knowledge()
        .http2_max_frame_size(1 << 20)
        .build()
        .unwrap();
    let mut response = client.get(served.url("/pieces")).send().await.unwrap();
    let first = response.chunk().await.unwrap().unwrap();
    assert_eq!(first.len(), 4 * 40_000);
}

#[tokio::test]
async fn the_short_pieces_of_an_event_leave_in_one_frame() {
    let served = serve_default().await;
    let client = http_client::builder().http2_prior_knowledge().build().unwrap();
    let mut response = client.get(served.url("/events")).send().await.unwrap();
    assert_eq!(response.chunk().await.unwrap().unwrap(), "id: 1\ndata: x\n\n");
}

#[tokio::test]
async fn api_014_both_versions_are_negotiated_over_tls() {
    let tls = Tls::self_signed().unwrap();
    let root = reqwest::Certificate::from_der(tls.certificate()).unwrap();
    let served = serve_with(Some(tls), router(), 100).await;
    let url = format!("https://localhost:{}/version", served.addr.port());
    for (h1_only, version) in [(true, Version::HTTP_11), (false, Version::HTTP_2)] {
        let builder = http_client::builder()
            .use_rustls_tls()
            .add_root_certificate(root.clone());
        let builder = if h1_only { builder.http1_only() } else { builder };
        let response = builder.build().unwrap().get(&url).send().await.unwrap();
        assert_eq!(response.version(), version);
    }
}

#[tokio::test]
async fn api_015_the_answer_flows_while_the_request_does() {
    let served = serve_default().await;
    let mut stream = served.connect().await;
    stream
        .write_all(
            b"POST /echo HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n",
        )
        .await
        .unwrap();
    read_until(&mut stream, "\r\n\r\n").await;
    for word in ["one", "two"] {
        stream
            .write_all(format!("3\r\n{word}\r\n").as_bytes())
            .await
            .unwrap();
        read_until(&mut stream, word).await;
    }
    stream.write_all(b"0\r\n\r\n").await.unwrap();
    assert!(read_all(&mut stream).await.ends_with("0\r\n\r\n"));
}

#[tokio::test]
async fn a_client_that_ended_its_side_still_gets_its_answer() {
    let served = serve_default().await;
    let mut stream = served.connect().await;
    stream
        .write_all(b"GET /slow HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .unwrap();
    stream.shutdown().await.unwrap();
    assert!(read_all(&mut stream).await.ends_with("slow"));
}

#[tokio::test]
async fn an_early_refusal_reaches_a_client_that_is_still_sending() {
    let served = serve_default().await;
    let mut stream = served.connect().await;
    let len = 8 * 1024 * 1024;
    let head = format!("POST /refuse HTTP/1.1\r\nhost: x\r\ncontent-length: {len}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![0; len]).await.unwrap();
    assert!(
        read_until(&mut stream, "\r\n\r\n")
            .await
            .starts_with("HTTP/1.1 400")
    );
}

#[tokio::test]
async fn a_client_does_not_reuse_a_connection_that_ends() {
    let served = serve_default().await;
    let client = http_client::new();
    for _ in 0..50 {
        let refused = client.post(served.url("/refuse")).body(vec![0; 300_000]).send();
        let response = refused.await.unwrap();
        assert_eq!(response.status(), StatusCode::BAD_REQUEST);
        assert_eq!(response.headers()["connection"], "close");
        let echoed = client.post(served.url("/echo")).body("whole").send();
        let response = echoed.await.unwrap();
        assert_eq!(response.headers()["connection"], "keep-alive");
        assert_eq!(response.text().await.unwrap(), "whole");
    }
}

#[tokio::test]
async fn oversized_heads_are_answered_431() {
    let served = serve_default().await;
    let value = "x".repeat(80 * 1024);
    let answer = served
        .exchange(format!("GET /version HTTP/1.1\r\nhost: x\r\na: {value}\r\n\r\n").as_bytes())
        .await;
    assert!(answer.starts_with("HTTP/1.1 431"), "{answer}");
    let many: String = (0..200).map(|n| format!("h{n}: x\r\n")).collect();
    let answer = served
        .exchange(format!("GET /version HTTP/1.1\r\nhost: x\r\n{many}\r\n").as_bytes())
        .await;
    assert!(answer.starts_with("HTTP/1.1 431"), "{answer}");

    let h2 = http_client::builder().http2_prior_knowledge().build().unwrap();
    let response = h2.get(served.url("/version")).header("a", value).send().await;
    // A client may see the peer's announced bound and refuse by itself.
    assert!(response.is_err() || response.unwrap().status() == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
}

#[tokio::test]
async fn garbage_is_answered_or_closed_and_the_next_connection_served() {
    let served = serve_default().await;
    for garbage in [
        &b"\x16\x03\x01\0\0"[..],
        b"\0\0\0\0\0\0\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\ngarbage.....",
    ] {
        let mut stream = served.connect().await;
        stream.write_all(garbage).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut answer = Vec::new();
        // A reset is as good as a close.
        let _ = stream.read_to_end(&mut answer).await;
    }
    let text = http_client::get(served.url("/version"))
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    assert_eq!(text, "HTTP/1.1");
}

#[tokio::test]
async fn a_connection_beyond_the_bound_is_served_at_once() {
    let served = serve_with(None, router(), 1).await;
    let _first = served.connect().await;
    let request = b"GET /version HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let answer = tokio::time::timeout(Duration::from_secs(60), served.exchange(request)).await;
    assert!(answer.unwrap().ends_with("HTTP/1.1"));
}

#[tokio::test]
async fn a_new_router_serves_open_connections_and_sees_their_address() {
    let served = serve_default().await;
    let h1 = http_client::builder().http1_only().build().unwrap();
    let h2 = http_client::builder().http2_prior_knowledge().build().unwrap();
    for client in [&h1, &h2] {
        let response = client.get(served.url("/peer")).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::NOT_FOUND);
    }
    let peer = |request: Request| async move {
        let addr = RequestContext::of(request.extensions()).address();
        addr.expect("an address").ip().to_string()
    };
    served
        .server
        .switch_to(Router::new().route("/peer", get(peer)), None);
    for client in [&h1, &h2] {
        let response = client.get(served.url("/peer")).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "127.0.0.1");
    }
}

/// Also returns what is notified when a request other than `/version` has begun.
async fn serve_noting_requests() -> (Served, Arc<Notify>) {
    let begun = Arc::new(Notify::new());
    let notify = begun.clone();
    let note = axum::middleware::map_request(move |request: Request| {
        if request.uri().path() != "/version" {
            notify.notify_one();
        }
        std::future::ready(request)
    });
    (serve_with(None, router().layer(note), 100).await, begun)
}

#[tokio::test]
async fn shutdown_lets_requests_under_way_end_and_takes_no_more() {
    let (served, begun) = serve_noting_requests().await;
    let mut idle = served.connect().await;
    idle.write_all(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut idle, "HTTP/1.1 200").await;
    let slow = tokio::spawn(http_client::get(served.url("/slow")));
    begun.notified().await;
    served.server.stop(Duration::from_secs(10)).await;
    assert_eq!(slow.await.unwrap().unwrap().text().await.unwrap(), "slow");
    read_all(&mut idle).await;
    assert!(
        http_client::get(format!("http://{}/version", served.addr))
            .await
            .is_err()
    );
}

#[tokio::test]
async fn shutdown_accepts_a_queued_connection_and_waits_for_its_tls_handshake() {
    let served = serve_with(Some(Tls::self_signed().unwrap()), router(), 100).await;
    // This blocks, so the connection is still in the port's queue when the shutdown begins.
    let _queued = std::net::TcpStream::connect(served.addr).unwrap();
    let began = tokio::time::Instant::now();
    served.server.stop(PATIENCE).await;
    assert!(began.elapsed() >= LAST_CALL);
}

#[tokio::test]
async fn shutdown_cuts_what_does_not_end_in_time() {
    let (served, begun) = serve_noting_requests().await;
    let never = tokio::spawn(http_client::get(served.url("/never")));
    begun.notified().await;
    let stop = served.server.stop(Duration::from_millis(200));
    tokio::time::timeout(PATIENCE, stop).await.unwrap();
    assert!(never.await.unwrap().is_err());
}

#[tokio::test]
async fn a_client_that_goes_away_ends_its_request() {
    static ALIVE: AtomicUsize = AtomicUsize::new(0);
    struct Guard;
    impl Drop for Guard {
        fn drop(&mut self) {
            ALIVE.fetch_sub(1, Ordering::SeqCst);
        }
    }
    let stream = || {
        ALIVE.fetch_add(1, Ordering::SeqCst);
        let guard = Guard;
        futures::stream::unfold(guard, |guard| async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            Some((Ok::<_, std::io::Error>(Bytes::from_static(b"tick")), guard))
        })
    };
    let router = Router::new().route(
        "/ticks",
        get(move || async move { Body::from_stream(stream().boxed()) }),
    );
    let served = serve_with(None, router, 100).await;
    let mut response = http_client::get(served.url("/ticks")).await.unwrap();
    response.chunk().await.unwrap().unwrap();
    assert_eq!(ALIVE.load(Ordering::SeqCst), 1);
    drop(response);
    eventually("the response is dropped", async || {
        ALIVE.load(Ordering::SeqCst) == 0
    })
    .await;
}

#[tokio::test]
async fn requests_that_a_starting_node_refuses_are_counted() {
    let listener = Env::system().network.listen(([127, 0, 0, 1], 0).into()).await;
    let cors = crate::web::Cors {
        origins: crate::web::Origins::None,
        with_credentials: false,
    };
    let starting = crate::router::starting(Lifecycle::default(), cors);
    let (limits, traffic) = (ConnectionLimits::default(), Traffic::new(None));
    let server = Server::start_for_clients(
        listener.unwrap(),
        None,
        starting,
        limits,
        Some(traffic.clone()),
        None,
    )
    .unwrap();
    let url = |path: &str| format!("http://{}{path}", server.local_addr());
    let (http1, records) = (http_client::new(), url("/v1/streams/s/records"));
    let http2 = http_client::builder().http2_prior_knowledge().build().unwrap();
    for request in [
        http1.get(url("/readyz")),
        http1.post(&records),
        http1.get(&records).header("accept", "text/event-stream"),
        http2
            .post(url("/millrace.v1.StreamService/Append"))
            .header("content-type", "application/grpc"),
    ] {
        request.send().await.unwrap().bytes().await.unwrap();
    }
    drop((http1, http2));
    let mut registry = Registry::default();
    traffic.register(&mut registry);
    let expected = [
        r#"{operation="append",protocol="http1",code="hot_server",status="502"} 1"#,
        r#"{operation="append",protocol="grpc",code="unavailable",status="503"} 1"#,
        r#"{operation="read_session",protocol="sse",code="hot_server",status="502"} 1"#,
    ];
    // A request counts only after its response has left.
    eventually("the requests are counted", async || {
        let scraped = registry.encode();
        let samples = scraped
            .lines()
            .filter_map(|line| line.strip_prefix("millrace_requests_total"));
        let is_counted = samples.filter(|sample| !sample.ends_with(" 0")).eq(expected);
        is_counted.then_some(()).ok_or(scraped)
    })
    .await;
}

/// Opens an HTTP/2 connection. Returns it with the stream window and the frame size that the server announces.
async fn announced(served: &Served) -> (TcpStream, [u32; 2]) {
    const INITIAL_WINDOW_SIZE: u16 = 4;
    const MAX_FRAME_SIZE: u16 = 5;
    let mut stream = served.connect().await;
    stream.write_all(PREFACE_AND_SETTINGS).await.unwrap();
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.unwrap();
    let mut sizes = [0; 2];
    for _ in 0..head[2] / 6 {
        match (stream.read_u16().await.unwrap(), stream.read_u32().await.unwrap()) {
            (INITIAL_WINDOW_SIZE, bytes) => sizes[0] = bytes,
            (MAX_FRAME_SIZE, bytes) => sizes[1] = bytes,
            _ => {}
        }
    }
    (stream, sizes)
}

#[tokio::test]
async fn connections_beyond_the_wide_ones_get_small_windows_and_frames() {
    let any_port = ([127, 0, 0, 1], 0).into();
    let listener = Env::system().network.listen(any_port).await.unwrap();
    let limits = ConnectionLimits {
        wide: 1,
        narrow_window: 1,
        ..ConnectionLimits::default()
    };
    let server = Server::start(listener, None, router(), limits).unwrap();
    let addr = server.local_addr();
    let served = Served { server, addr };
    let (first, wide) = announced(&served).await;
    assert_eq!(wide, [8 << 20, 1 << 20]);
    assert_eq!(announced(&served).await.1, [64 << 10, 16 << 10]);
    drop(first);
    eventually("a connection is wide again", async || {
        announced(&served).await.1 == wide
    })
    .await;
}

#[tokio::test]
async fn an_http_1_0_response_without_a_length_is_reset_unless_it_is_complete() {
    for ending in ["complete", "failed", "dropped"] {
        let (sender, chunks) = futures::channel::mpsc::unbounded::<io::Result<&str>>();
        let body = Arc::new(parking_lot::Mutex::new(Some(Body::from_stream(chunks))));
        let router = Router::new().route("/", get(move || async move { body.lock().take().unwrap() }));
        let served = serve_with(None, router, 100).await;
        let mut client = served.connect().await;
        client.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        sender.unbounded_send(Ok("first")).unwrap();
        read_until(&mut client, "first").await;
        match ending {
            "complete" => sender.close_channel(),
            "failed" => sender.unbounded_send(Err(io::ErrorKind::Other.into())).unwrap(),
            _ => served.server.stop(Duration::ZERO).await,
        }
        let error = client.read(&mut [0]).await.err().map(|it| it.kind());
        assert_eq!(
            error,
            (ending != "complete").then_some(io::ErrorKind::ConnectionReset),
            "{ending}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_long_head_takes_a_slot_in_both_versions() {
    let cookie = format!("GET / HTTP/1.1\r\ncookie: {}", "c".repeat(18_000));
    let without_end_headers = b"\x00\x00\x01\x01\x00\x00\x00\x00\x01\x82";
    for sent in [
        cookie.into_bytes(),
        [PREFACE_AND_SETTINGS, &without_end_headers[..]].concat(),
    ] {
        let connection = Connection {
            routes: Routes::new(router(), None),
            tls: None,
            idle_timeout: PATIENCE,
            wide: Budget::new("wide", 8, Duration::ZERO),
            long_heads: Some(Budget::new("long_heads", 8, Duration::ZERO)),
            narrow_window: u32::MAX,
            in_flight: u32::MAX,
            streams: None,
        };
        let ((mut client, server), peer) = (tokio::io::duplex(1 << 16), Peer::alone());
        client.write_all(&sent).await.unwrap();
        let mut serving = Box::pin(connection.serve(Box::new(server), &peer));
        tokio::time::timeout(Duration::from_secs(1), &mut serving)
            .await
            .unwrap_err();
        assert_eq!(connection.long_heads.as_ref().unwrap().used(), 1);
    }
}
