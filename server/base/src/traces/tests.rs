//! What spans are made of.

use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::name::FencingToken;
use opentelemetry::trace::{SpanKind, Status, TraceId};
use opentelemetry_sdk::trace::SpanData;

use super::span::SPANS_MAX;
use super::*;
use crate::error::ServiceError;

fn error_of(span: &SpanData) -> Option<String> {
    let kind = span.attributes.iter().find(|it| it.key.as_str() == "error.type");
    kind.map(|it| it.value.to_string())
}

#[tokio::test(start_paused = true)]
async fn a_trace_goes_on_at_another_node() {
    let (asked, mut made_there) = Made::by_all();
    let (owner, mut made_here) = Made::by_all();
    let caller = TraceParent {
        trace: TraceId::from(7),
        span: SpanId::from(8),
        sampled: true,
    };
    let request = asked.begin("append", Some(caller)).unwrap();
    tokio::time::advance(Duration::from_millis(1)).await;
    let forward = request.below().part_elsewhere("forward");
    let (id, above) = forward.below().ids();
    drop(owner.go_on(id, above).unwrap().part("queue"));
    drop(forward);
    tokio::time::advance(Duration::from_millis(1)).await;
    request.answered(None);
    let [forward, request] = <[_; 2]>::try_from(made_there.take()).unwrap();
    let [queue] = <[_; 1]>::try_from(made_here.take()).unwrap();
    for span in [&forward, &request, &queue] {
        assert_eq!(span.span_context.trace_id(), caller.trace);
    }
    assert_eq!(
        (request.parent_span_id, request.parent_span_is_remote),
        (caller.span, true)
    );
    assert_eq!(forward.parent_span_id, request.span_context.span_id());
    assert_eq!(queue.parent_span_id, forward.span_context.span_id());
    assert!(queue.parent_span_is_remote && !forward.parent_span_is_remote);
    assert_eq!(
        [&request, &forward].map(|it| it.span_kind.clone()),
        [SpanKind::Server, SpanKind::Client]
    );
    assert!(request.start_time < forward.start_time && forward.end_time < request.end_time);
}

#[tokio::test]
async fn without_a_collector_there_is_nothing() {
    let tracer = Tracer::default();
    assert!(tracer.begin("append", None).is_none() && tracer.stats().is_none());
    assert!(tracer.go_on(TraceId::from(1), SpanId::from(1)).is_none());
    let (tracer, _made) = Made::by_all();
    assert!(
        tracer.go_on(TraceId::from(1), SpanId::INVALID).is_none(),
        "a hint without sense"
    );
}

#[tokio::test]
async fn an_error_is_told_by_its_kind_alone() {
    let (tracer, mut made) = Made::by_all();
    let actual = FencingToken::new("secret").unwrap();
    let answers = [
        Some(ServiceError::FencingTokenMismatch { actual }),
        Some(ServiceError::new(ErrorCode::Storage, "secret")),
        None,
    ];
    for answer in &answers {
        tracer.begin("append", None).unwrap().answered(answer.as_ref());
    }
    drop(tracer.begin("append", None));
    let spans = made.take();
    assert!(!format!("{spans:?}").contains("secret"), "{spans:?}");
    let kinds: Vec<_> = spans.iter().map(error_of).collect();
    assert_eq!(
        kinds,
        [
            Some("fencing_token_mismatch".into()),
            Some("storage".into()),
            None,
            None
        ]
    );
    let is_error = |span: &SpanData| matches!(span.status, Status::Error { .. });
    let errors: Vec<_> = spans.iter().map(is_error).collect();
    assert_eq!(
        errors,
        [false, true, false, true],
        "the last one was never answered"
    );
}

#[tokio::test]
async fn a_trace_has_an_end_however_long_its_request_is() {
    let (tracer, mut made) = Made::by_all();
    let request = tracer.begin("read", None).unwrap();
    for _ in 0..2 * SPANS_MAX {
        drop(request.part("page"));
    }
    request.answered(None);
    let spans = made.take();
    assert_eq!(spans.len(), SPANS_MAX as usize + 1);
    assert_eq!(spans.last().unwrap().name, "read");
    let closed = tracer.begin("read", None).unwrap();
    closed.below().close();
    drop(closed.part("page"));
    drop(closed);
    assert_eq!(made.take().len(), 1, "the request itself");
    assert_eq!(tracer.stats().unwrap().dropped.get(), 0);
}
