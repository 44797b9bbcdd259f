//! The spans of traced appends.

use millrace_server_base::traces::{Made, Tracer};
use millrace_wal::{CreateOutcome, Put, StoreError};
use opentelemetry_sdk::trace::SpanData;

use super::*;

impl Channel {
    /// An append that is traced, and its whole request.
    fn append_traced(&mut self, tracer: &Tracer) -> Box<Span> {
        let request = tracer.begin("append", None).expect("all are traced");
        let (reply, _answer) = oneshot::channel();
        let append = Append {
            stream: STREAM,
            known_at: 0,
            batch: AppendBatch::from_proto(input(vec![record("x")])).unwrap(),
            source: Source::Unary,
            permit: Permit::alone(),
            reply,
            span: Some(request.part("queue")),
        };
        self.now += Duration::from_millis(1);
        self.state.append(append, self.now, NOW_MS);
        request
    }
}

fn names(spans: &[SpanData]) -> Vec<&str> {
    spans.iter().map(|span| &*span.name).collect()
}

fn took_ms(span: &SpanData) -> u128 {
    span.end_time.duration_since(span.start_time).unwrap().as_millis()
}

#[tokio::test(start_paused = true)]
async fn an_append_is_in_the_queue_then_in_its_chunk_then_waits_for_those_before_it() {
    let (tracer, mut made) = Made::by_all();
    let mut channel = Channel::new();
    channel.append(input(vec![record("before")]));
    let first = channel.write();
    let _request = channel.append_traced(&tracer);
    assert_eq!(names(&made.take()), ["queue"]);
    let second = channel.write();
    channel.now += Duration::from_millis(7);
    channel.durable(second);
    let chunk = made.take();
    assert_eq!((names(&chunk), took_ms(&chunk[0])), (vec!["chunk"], 7));
    channel.now += Duration::from_millis(3);
    tokio::time::advance(Duration::from_millis(11)).await;
    channel.durable(first);
    let acknowledgement = made.take();
    assert_eq!(names(&acknowledgement), ["acknowledgement"]);
    assert_eq!(acknowledgement[0].start_time, chunk[0].end_time);
}

#[tokio::test(start_paused = true)]
async fn each_trace_in_a_chunk_tells_of_its_puts_and_links_to_the_first() {
    let (tracer, mut made) = Made::by_all();
    let mut channel = Channel::new();
    let _requests = [channel.append_traced(&tracer), channel.append_traced(&tracer)];
    made.take();
    let slot = channel.write();
    let watch = channel.state.watch_puts().expect("the chunk is watched");
    let put = |result| {
        watch(Put {
            key: "wal/1/1/0",
            zone: 2,
            started: Instant::now(),
            result: &result,
        });
    };
    put(Err(StoreError::Retry("https://secret@store".into())));
    put(Ok(CreateOutcome::Created));
    let puts = made.take();
    assert_eq!(names(&puts), ["put"; 4]);
    assert!(!format!("{puts:?}").contains("secret"), "{puts:?}");
    channel.durable(slot);
    let spans = made.take();
    assert_eq!(
        names(&spans),
        ["chunk", "chunk", "acknowledgement", "acknowledgement"]
    );
    let (first, second) = (&spans[0], &spans[1]);
    assert_ne!(first.span_context.trace_id(), second.span_context.trace_id());
    assert!(first.links.is_empty());
    assert_eq!(second.links[0].span_context, first.span_context);
    for (put, chunk) in puts.iter().zip([first, second, first, second]) {
        assert_eq!(put.parent_span_id, chunk.span_context.span_id());
        assert_eq!(put.span_context.trace_id(), chunk.span_context.trace_id());
    }
}

#[test]
fn nobody_watches_a_chunk_without_traces() {
    let mut channel = Channel::new();
    channel.append(input(vec![record("x")]));
    channel.write();
    assert!(channel.state.watch_puts().is_none());
}
