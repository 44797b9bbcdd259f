//! Uploads through a proxy that cuts a request whose body takes too long, as Traefik does.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::body::Body;
use futures::{StreamExt, stream};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use millrace_client::{AppendSessionOptions, Batch, Client, ProducerOptions};
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout_at};

use super::Shell;
use crate::support::Scratch;

#[derive(Default)]
struct Counts {
    sessions: AtomicU32,
    cuts: AtomicU32,
    /// Each request body that is being forwarded holds a clone.
    bodies: Arc<()>,
}

/// Returns the proxy's URL.
async fn proxy(node: &str, limit: Duration) -> (String, Arc<Counts>) {
    #[allow(clippy::disallowed_methods, reason = "the network of the test, on loopback")]
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let client = http_client::builder().http2_prior_knowledge().build().unwrap();
    let (node, counts) = (node.to_owned(), Arc::new(Counts::default()));
    let counted = counts.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let (deadline, counts) = (Instant::now() + limit, counted.clone());
        counts
            .sessions
            .fetch_add(super::is_session(&mut request).into(), Ordering::SeqCst);
        let (head, body) = request.into_parts();
        let state = (Body::new(body).into_data_stream(), counts.bodies.clone(), counts);
        let chunks = stream::unfold(state, move |(mut body, open, counts)| async move {
            let chunk = match timeout_at(deadline, body.next()).await {
                Ok(None) => return None,
                Ok(Some(chunk)) if Instant::now() < deadline => {
                    // At most 4 MB a second, so that no buffer can swallow a large body in time.
                    let len = chunk.as_ref().map_or(0, |it| it.len() as u64);
                    sleep(Duration::from_micros(len / 4)).await;
                    chunk.map_err(io::Error::other)
                }
                _ => {
                    counts.cuts.fetch_add(1, Ordering::SeqCst);
                    Err(io::ErrorKind::TimedOut.into())
                }
            };
            Some((chunk, (body, open, counts)))
        });
        let url = format!("{node}{}", head.uri.path_and_query().unwrap());
        let sent = client.request(head.method, url).headers(head.headers);
        let sent = sent.body(reqwest::Body::wrap_stream(chunks)).send();
        async move { sent.await.map(|it| Response::from(it).map(Body::new)) }
    });
    tokio::spawn(async move {
        loop {
            let socket = TokioIo::new(listener.accept().await.unwrap().0);
            tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(socket, service.clone()));
        }
    });
    (url, counts)
}

/// A node that takes 1 MiB a second for each stream.
async fn limited() -> (Shell, crate::support::Server, Scratch) {
    let scratch = Scratch::new("limits").unwrap();
    let limits = scratch.path().join("limits.toml");
    std::fs::write(&limits, "[streams.'*']\nappend-bytes = '1MiB'").unwrap();
    let (shell, _, server) = Shell::start(&["--limits", limits.to_str().unwrap()]).await;
    (shell, server, scratch)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_ends_its_requests_before_the_proxy_does() {
    let (shell, _, _server) = Shell::start(&[]).await;
    let (url, counts) = proxy(&shell.url, Duration::from_secs(9)).await;
    let (mut writer, mut input) = shell.spawn("result", &format!("append $S --url {url}"));
    let mut lines = 0;
    while counts.sessions.load(Ordering::SeqCst) < 2 && writer.status().is_none() {
        lines += 1;
        writeln!(input, "{lines}").unwrap();
        sleep(Duration::from_millis(2)).await;
    }
    drop(input);
    assert!(writer.exit().await.unwrap().success(), "{}", writer.output());
    assert_eq!(counts.cuts.load(Ordering::SeqCst), 0);
    shell.ok(&format!("$M read $S | cmp - <(seq {lines})")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_append_opens_the_next_session_which_keeps_a_ttl_from_ending() {
    let (shell, _, _server) = Shell::start(&[]).await;
    let (url, counts) = proxy(&shell.url, Duration::from_secs(60)).await;
    let (mut writer, mut input) = shell.spawn("result", &format!("append $S --url {url}"));
    writeln!(input, "1").unwrap();
    eventually("there is a second session", async || {
        counts.sessions.load(Ordering::SeqCst) >= 2
    })
    .await;
    writeln!(input, "2").unwrap();
    drop(input);
    assert!(writer.exit().await.unwrap().success(), "{}", writer.output());
    shell.ok("$M read $S | cmp - <(seq 2)").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_continues_after_each_cut() {
    let ((source, _, _source), (target, _, _target)) = tokio::join!(Shell::start(&[]), Shell::start(&[]));
    let (url, counts) = proxy(&target.url, Duration::from_secs(1)).await;
    let script = format!(
        "seq -f %0100000g 60 > lines; $M append $S lines
        $M copy $S2_ACCOUNT_ENDPOINT {url} --finish --quiet-for 1ms
        $M read $S --url {} | cmp - lines",
        target.url
    );
    target.ok("$M update $B --retention 1d").await;
    let ran = source.run(&script).await.assert_ok();
    assert!(counts.cuts.load(Ordering::SeqCst) > 0);
    assert!(ran.says("was 1day at the target; it is now infinite"), "{ran:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_continues_after_each_cut_whether_slowed_or_idle() {
    let (shell, _server, _limits) = limited().await;
    let (url, counts) = proxy(&shell.url, Duration::from_secs(1)).await;
    let client = Client::builder().endpoints([url.as_str()]).build().unwrap();
    let stream = |name| client.basin("test-basin").unwrap().stream(name).unwrap();
    let session = stream("session")
        .append_session(AppendSessionOptions::default())
        .unwrap();
    let producer = stream("producer").producer(ProducerOptions::default()).unwrap();
    let body = |number: u32| format!("{number:0>60000}");
    for numbers in [1..=60, 61..=62] {
        let (mut batches, mut records) = (Vec::new(), Vec::new());
        for number in numbers {
            batches.push(session.submit(Batch::new([body(number)]).unwrap()).await.unwrap());
            records.push(producer.produce(body(number)).await.unwrap());
        }
        futures::future::try_join_all(batches).await.unwrap();
        futures::future::try_join_all(records).await.unwrap();
        eventually("the idle calls are cut", async || {
            Arc::strong_count(&counts.bodies) == 1
        })
        .await;
    }
    session.close().await.unwrap();
    producer.close().await.unwrap();
    assert!(counts.cuts.load(Ordering::SeqCst) >= 4);
    shell
        .ok("for s in session producer; do $M read $B/$s | cmp - <(seq -f %060000g 62); done")
        .await;
}
