//! Traces go along with requests from node to node.

use bytesize::ByteSize;
use millrace_client::{Batch, Client, ReadOptions};
use millrace_server_node::config::Settings;
use millrace_server_service::access::Entrance;
use millrace_server_service::auth::Auth;
use millrace_testkit::collector::{Collector, Trace};
use opentelemetry::Context;
use opentelemetry::trace::{
    FutureExt, SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState,
};

use crate::cell::{Cell, Running, Submit, batch, env, eventually, free_ports, stream};

/// The client's own span.
const CALLER: u64 = 0xca11;
/// Between the clocks of two nodes on one machine.
const CLOCKS_NS: u64 = 1_000_000;

/// Only what clients ask for is traced, and what is in segments is not in memory.
fn traced(settings: Settings, collector: &str) -> Settings {
    Settings {
        otlp: Some(collector.to_owned()),
        trace_ratio: Some(0.0),
        recent_bytes: Some(ByteSize(0)),
        ..settings
    }
}

/// A client's trace that is recorded.
fn trace(id: u128) -> Context {
    let span = SpanContext::new(
        TraceId::from(id),
        SpanId::from(CALLER),
        TraceFlags::SAMPLED,
        true,
        TraceState::default(),
    );
    Context::new().with_remote_span_context(span)
}

/// The trace, once the last spans of both nodes are there: each sends its own in order.
async fn collected(collector: &Collector, id: u128, last: impl Fn(&Trace) -> bool) -> Trace {
    eventually("the trace is complete", async || {
        let trace = collector.trace(id);
        if trace.tops().contains_key(&CALLER) && last(&trace) {
            Ok(trace)
        } else {
            Err(trace)
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_and_a_read_through_another_node_are_one_trace_each() {
    let collector = Collector::start();
    let url = collector.url();
    let cell = Cell::start_with(move |settings| traced(settings, &url)).await;
    let name = stream("s");
    cell.create(0, &name).await;
    cell.append(0, &name, "first").await.unwrap();
    let owns = cell.owner(0, &name).expect("it is active") as u64 + 1;
    let asked = owns % 3 + 1;
    let client = Client::builder().endpoints([format!("http://{}", cell.http(asked as usize - 1))]);
    let client = client.build().unwrap();
    let stream = client.basin(cell.basin.to_string()).unwrap();
    let stream = stream.stream(name.to_string()).unwrap();

    let batch = Batch::new(["the body"]).unwrap();
    stream.append(batch).with_context(trace(1)).await.unwrap();
    let appended = collected(&collector, 1, |trace| trace.has("acknowledgement")).await;
    let (here, there) = (format!("millrace/{asked}"), format!("millrace/{owns}"));
    let forward = format!("append@{here}/forward@{here}");
    let expected = [
        format!("append@{here}"),
        forward.clone(),
        format!("{forward}/acknowledgement@{there}"),
        format!("{forward}/chunk@{there}"),
        format!("{forward}/chunk@{there}/put@{there}"),
        format!("{forward}/queue@{there}"),
        format!("{forward}/room@{there}"),
        format!("append@{here}/room@{here}"),
    ];
    assert_eq!(appended.paths(), expected);
    appended.assert_nested(CLOCKS_NS);
    assert_eq!(appended.tops(), [(CALLER, "append".to_owned())].into());
    assert_eq!(appended.said("append", "millrace.stream"), [name.to_string()]);

    // Until its records are in segments, the stream's owner has them in memory.
    let forward = format!("read@{here}/forward@{here}");
    for id in 2.. {
        let read = stream.read(ReadOptions::from_seq_num(0)).with_context(trace(id));
        assert_eq!(read.await.unwrap().len(), 2);
        let answers = |trace: &Trace| trace.said("owner", "millrace.from");
        // The last answer is that there is no more.
        let read = collected(&collector, id, |trace| {
            answers(trace).contains(&"tail".to_owned())
        })
        .await;
        read.assert_nested(CLOCKS_NS);
        assert_eq!(read.tops(), [(CALLER, "read".to_owned())].into());
        let mut paths = read.paths();
        paths.dedup();
        let mut expected = vec![
            format!("read@{here}"),
            forward.clone(),
            format!("{forward}/owner@{there}"),
        ];
        if answers(&read) == ["memory", "tail"] {
            assert_eq!(paths, expected);
            continue;
        }
        assert_eq!(answers(&read), ["segments", "tail"]);
        expected.push(format!("read@{here}/page@{here}"));
        assert_eq!(paths, expected);
        // A flush between the two appends puts them in two pages.
        let mut sources = read.said("page", "millrace.from");
        sources.dedup();
        assert_eq!(sources, ["store"]);
        break;
    }
    assert!(!format!("{appended:?}").contains("the body"));
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_do_not_notice_a_collector_that_is_not_there() {
    let nobody = free_ports(1);
    let url = format!("http://127.0.0.1:{}", nobody[0]);
    let cell = Cell::start_with(move |settings| Settings {
        trace_ratio: Some(1.0),
        ..traced(settings, &url)
    })
    .await;
    let name = stream("s");
    cell.create(0, &name).await;
    let mut bodies = Vec::new();
    while cell.counted("millrace_trace_spans_dropped_total").await == 0 {
        let body = bodies.len().to_string();
        cell.append(bodies.len() % 3, &name, &body).await.unwrap();
        bodies.push(body);
        let last = bodies.len().saturating_sub(500);
        let read = cell.bodies_from(bodies.len() % 3, &name, last as u64).await;
        assert_eq!(read, bodies[last..]);
    }
    assert_eq!(cell.counted("millrace_trace_spans_exported_total").await, 0);
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_first_input_of_a_session_joins_the_callers_trace() {
    let collector = Collector::start();
    let node = Running::in_memory(env(), |settings| {
        *settings = traced(settings.clone(), &collector.url());
    })
    .await;
    let name = stream("s");
    node.create(&name).await.unwrap();
    for id in [1u128, 2] {
        let request =
            http::Request::builder().header("traceparent", format!("00-{id:032x}-{CALLER:016x}-01"));
        let (request, ()) = request.body(()).unwrap().into_parts();
        let entrance = Entrance::new(node.frontend.clone(), Auth::Open);
        let access = entrance.authenticate(&request, None).await.unwrap();
        let session = access.append_session(&node.basin, &name).await.unwrap();
        for _ in 0..3 {
            session.submit(batch("x")).await.unwrap().wait().await.unwrap();
        }
    }
    // Spans are exported in order, so the first trace is complete when the second arrives.
    collected(&collector, 2, |_| true).await;
    assert_eq!(collector.trace(1).said("append", "millrace.stream"), ["s"]);
    node.stop().await;
}
