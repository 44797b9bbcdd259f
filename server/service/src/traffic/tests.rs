use std::io::Read;
use std::net::IpAddr;
use std::time::Duration;

use millrace_api::access::Operation;
use millrace_api::config::StorageClass;
use millrace_api::error::ErrorCode;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_server_base::env::Env;
use millrace_server_base::metrics::Registry;
use millrace_server_base::top::Measure;
use serde_json::{Value, json};
use tokio::time::advance;

use super::*;

fn begin(traffic: &Traffic, action: Action, protocol: Protocol, stream: &str) -> Exchange {
    let exchange = Exchange::begin(traffic, IpAddr::from([192, 0, 2, 1]), action, protocol);
    let basin = BasinName::new("some-basin").unwrap();
    exchange.names(&basin, Some(&StreamName::new(stream).unwrap()));
    exchange
}

/// The value of a series, without its prefix.
fn value(traffic: &Traffic, series: &str) -> Option<f64> {
    let mut registry = Registry::default();
    traffic.register(&mut registry);
    let (text, start) = (registry.encode(), format!("millrace_{series} "));
    let found = text.lines().find_map(|line| line.strip_prefix(&start));
    found.map(|value| value.parse().unwrap())
}

fn submitted() -> Submitted {
    Submitted {
        received: Instant::now(),
        class: StorageClass::Express,
        metered_bytes: 10,
    }
}

#[tokio::test]
async fn every_code_has_a_series_before_its_first_request() {
    let traffic = Traffic::new(None);
    for code in Code::all() {
        let (name, status) = (code.name(), code.status());
        let series = format!(r#"responses_total{{code="{name}",status="{status}"}}"#);
        assert_eq!(value(&traffic, &series), Some(0.0));
        begin(&traffic, Action::APPEND, Protocol::Grpc, "s").answered(code);
        assert_eq!(value(&traffic, &series), Some(1.0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_counts_its_batches_and_its_error_but_not_its_lifetime() {
    let traffic = Traffic::new(None);
    let is = |series: &str, expected: f64| assert_eq!(value(&traffic, series), Some(expected), "{series}");
    let exchange = begin(&traffic, Action::AppendSession, Protocol::S2s, "s");
    exchange.answered(Code::Ok);
    let mut appends = Appends::new(exchange.clone());
    advance(Duration::from_secs(3600)).await;
    for (millis, is_acknowledged) in [(100, true), (101, true), (2000, false)] {
        appends.awaits(submitted());
        advance(Duration::from_millis(millis)).await;
        appends.settled(Instant::now(), is_acknowledged);
    }
    is(r#"sessions{operation="append_session",protocol="s2s"}"#, 1.0);
    exchange.failed(Code::Api(ErrorCode::Storage));
    drop((exchange, appends));
    is(r#"sessions{operation="append_session",protocol="s2s"}"#, 0.0);
    is(
        r#"requests_total{operation="append",protocol="s2s",code="ok",status="200"}"#,
        2.0,
    );
    is(
        r#"requests_total{operation="append_session",protocol="s2s",code="storage",status="500"}"#,
        1.0,
    );
    is(r#"append_seconds_bucket{le="0.1",class="express"}"#, 1.0);
    is(r#"append_seconds_bucket{le="0.25",class="express"}"#, 2.0);
    is(r#"append_seconds_bucket{le="2.5",class="express"}"#, 3.0);
    is(r#"append_seconds_count{class="standard"}"#, 0.0);
    is("appended_bytes_total", 20.0);
    let lifetime = r#"request_seconds_count{operation="append_session",protocol="s2s"}"#;
    assert_eq!(value(&traffic, lifetime), None);
}

#[tokio::test(start_paused = true)]
async fn appends_that_clients_give_up_on_show_in_the_latency_and_waiting_reads_do_not() {
    let traffic = Traffic::new(None);
    let unary = begin(&traffic, Action::APPEND, Protocol::Http2, "s");
    unary.appending(StorageClass::Express, Instant::now());
    let session = begin(&traffic, Action::AppendSession, Protocol::Grpc, "s");
    session.answered(Code::Ok);
    let mut appends = Appends::new(session);
    appends.awaits(submitted());
    let read = begin(&traffic, Action::Unary(Operation::Read), Protocol::Http1, "s");
    read.may_wait();
    advance(Duration::from_secs(5)).await;
    read.answered(Code::Ok);
    drop((unary, appends, read));
    let value = |series: &str| value(&traffic, series);
    assert_eq!(value(r#"append_seconds_sum{class="express"}"#), Some(10.0));
    assert_eq!(
        value(r#"responses_total{code="client_hangup",status="499"}"#),
        Some(2.0)
    );
    assert_eq!(value(r#"responses_total{code="ok",status="200"}"#), Some(1.0));
    assert_eq!(
        value(r#"request_seconds_count{operation="read",protocol="http1"}"#),
        None
    );
}

#[tokio::test(start_paused = true)]
async fn refused_requests_count_for_their_client_but_not_for_the_names_in_them() {
    let traffic = Traffic::new(None);
    for (stream, code) in [
        ("absent", ErrorCode::StreamNotFound),
        ("foreign", ErrorCode::PermissionDenied),
        ("unchecked", ErrorCode::BadJson),
        ("limited", ErrorCode::RateLimited),
    ] {
        begin(&traffic, Action::APPEND, Protocol::Http1, stream).answered(Code::Api(code));
    }
    advance(Duration::from_secs(1)).await;
    let requests = |kind| traffic.top(kind).rates[Measure::Requests as usize].clone();
    assert_eq!(requests(Kind::Streams).ranked(), ["some-basin/limited"]);
    assert_eq!(requests(Kind::Clients).of("192.0.2.1").min, 4.0);
}

#[tokio::test(start_paused = true)]
async fn an_open_session_shows_in_top() {
    let traffic = Traffic::new(None);
    let mut tally = Tally::new(begin(&traffic, Action::ReadSession, Protocol::Sse, "s"));
    for _ in 0..129 {
        tally.read(Instant::now(), 1, 10);
    }
    advance(Duration::from_secs(1)).await;
    let rates = traffic.top(Kind::Streams).rates;
    assert_eq!(
        rates.map(|rates| rates.of("some-basin/s").min),
        [0.0, 1290.0, 129.0]
    );
}

#[tokio::test]
async fn a_line_of_the_access_log_has_the_request_and_keeps_names_as_text() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let traffic = Traffic::new(Some(AccessLog::open(&path, Env::system()).unwrap()));
    let stream = "a\"\n\u{1b}[2J\u{9b}";
    let exchange = begin(&traffic, Action::APPEND, Protocol::Http2, stream);
    exchange.made_with(&AccessTokenId::new("writer").unwrap());
    exchange.appended(42);
    exchange.answered(Code::Ok);
    drop(exchange);
    traffic.finish().await;
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(!text.trim_end().contains(char::is_control), "{text:?}");
    let mut line: Value = serde_json::from_str(&text).unwrap();
    let fields = line.as_object_mut().unwrap();
    assert!(fields.remove("time").unwrap().as_str().unwrap().ends_with('Z'));
    assert!(fields.remove("duration_ms").unwrap().is_number());
    let expected = json!({
        "client": "192.0.2.1", "token": "writer", "operation": "append", "protocol": "http2",
        "basin": "some-basin", "stream": stream, "status": 200, "code": "ok", "appended_bytes": 42, "read_bytes": 0,
    });
    assert_eq!(line, expected);
}

#[tokio::test]
async fn a_blocked_access_log_holds_up_no_request_and_counts_what_it_drops() {
    let (mut reader, writer) = std::io::pipe().unwrap();
    let path = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&writer));
    let traffic = Traffic::new(Some(AccessLog::open(path.as_ref(), Env::system()).unwrap()));
    // More than the queue, the lines being written and the pipe can hold.
    let requests = 2 * access_log::QUEUED_MAX + 10_000;
    for _ in 0..requests {
        begin(&traffic, Action::APPEND, Protocol::Http1, "s").answered(Code::Ok);
    }
    let dropped = value(&traffic, "access_log_lines_dropped_total").unwrap() as usize;
    assert!(dropped > 0);
    drop((traffic, writer));
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    assert_eq!(text.lines().count() + dropped, requests);
}
