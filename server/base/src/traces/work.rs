//! Traces of background work, made of ordinary `tracing` spans.
//!
//! ```text
//!  info_span!(target: WORK) ─► tracing-opentelemetry ─► OpenTelemetry's SDK ─► the node's export queue
//! ```
//!
//! - One unit of work is one trace: its span has `parent: None`, and a child for each phase.
//! - Fields begin with `millrace.`. Numbers are `i64`; other integers would be exported as text.
//! - The subscriber belongs to the process and exists before the node, so the node attaches its queue when it starts.
//!   Tests and the simulator, which run several nodes in one process, do not install the layer.

use std::fmt::{self, Display};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{self, Poll, ready};
use std::time::Duration;

use opentelemetry::trace::{Link, SpanKind, Status, TraceId, TraceState, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    Sampler, SamplingDecision, SamplingResult, SdkTracerProvider, ShouldSample, SpanData, SpanProcessor,
};
use parking_lot::Mutex;
use pin_project_lite::pin_project;
use tokio::time::Instant;
use tracing::instrument::Instrumented;
use tracing::{Instrument, Metadata, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::{Layer, Registry};

use super::export::scope;
use super::{Shared, Tracer};

/// The target of the spans that are exported. They do not appear in the log.
pub const WORK: &str = "millrace::work";

static NODE: Mutex<Weak<Shared>> = Mutex::new(Weak::new());

/// Exports the spans with the target [`WORK`], and no other span or event.
pub fn work_layer() -> Box<dyn Layer<Registry> + Send + Sync> {
    layer(Node(&NODE))
}

pub fn is_work(metadata: &Metadata<'_>) -> bool {
    metadata.is_span() && metadata.target() == WORK
}

/// From now on, the background work of this process goes to the tracer's collector.
pub(super) fn export_with(tracer: &Tracer) {
    Node(&NODE).attach(tracer);
}

fn layer(node: Node) -> Box<dyn Layer<Registry> + Send + Sync> {
    let provider = SdkTracerProvider::builder()
        .with_sampler(Sampler::ParentBased(Box::new(node)))
        .with_span_processor(node)
        .build();
    let layer = tracing_opentelemetry::layer::<Registry>()
        .with_tracer(provider.tracer_with_scope(scope()))
        .with_context_activation(false)
        .with_location(false)
        .with_target(false)
        .with_threads(false);
    Box::new(layer.with_filter(filter_fn(is_work)))
}

/// Gives the span an error status. The message must not contain records or secrets.
pub fn fail(span: &Span, error: &dyn Display) {
    if !span.is_disabled() {
        span.set_status(Status::error(error.to_string()));
    }
}

pub trait Traced: Future + Sized {
    /// Runs this future in the span, which gets an error status if the result is an error.
    fn traced(self, span: Span) -> InSpan<Self> {
        InSpan {
            work: self.instrument(span),
        }
    }
}

impl<F: Future> Traced for F {}

pin_project! {
    /// See [`Traced::traced`].
    #[must_use = "futures do nothing unless they are awaited"]
    pub struct InSpan<F> {
        #[pin]
        work: Instrumented<F>,
    }
}

impl<F, T, E> Future for InSpan<F>
where
    F: Future<Output = Result<T, E>>,
    E: Display,
{
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let mut work = self.project().work;
        let result = ready!(work.as_mut().poll(cx));
        if let Err(error) = &result {
            fail(work.span(), error);
        }
        Poll::Ready(result)
    }
}

/// Samples and queues spans for the node that runs, if one does.
#[derive(Clone, Copy)]
struct Node(&'static Mutex<Weak<Shared>>);

impl Node {
    fn attach(self, tracer: &Tracer) {
        *self.0.lock() = tracer.shared.as_ref().map(Arc::downgrade).unwrap_or_default();
    }

    fn shared(self) -> Option<Arc<Shared>> {
        self.0.lock().upgrade()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Node")
    }
}

impl ShouldSample for Node {
    fn should_sample(
        &self,
        _: Option<&Context>,
        _: TraceId,
        _: &str,
        _: &SpanKind,
        _: &[KeyValue],
        _: &[Link],
    ) -> SamplingResult {
        let takes = |shared: Arc<Shared>| shared.work_sampler.takes(None, 0, Instant::now());
        let decision = if self.shared().is_some_and(takes) {
            SamplingDecision::RecordAndSample
        } else {
            SamplingDecision::Drop
        };
        SamplingResult {
            decision,
            attributes: Vec::new(),
            trace_state: TraceState::default(),
        }
    }
}

/// [`Exports::finish`](super::Exports::finish) empties the queue, so there is nothing to flush here.
impl SpanProcessor for Node {
    fn on_start(&self, _: &mut opentelemetry_sdk::trace::Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if let Some(shared) = self.shared() {
            shared.queue.send(span);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::SpanId;
    use tracing::info_span;
    use tracing::subscriber::DefaultGuard;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;
    use crate::traces::Made;
    use crate::traces::sampler::TRACES_PER_SECOND;

    fn subscribe(tracer: &Tracer) -> DefaultGuard {
        let node = Node(Box::leak(Box::new(Mutex::new(Weak::new()))));
        node.attach(tracer);
        tracing::subscriber::set_default(tracing_subscriber::registry().with(layer(node)))
    }

    /// A flush whose commit has this result, beside a span and an event of a library.
    async fn flush(result: Result<(), &'static str>) {
        let work = async {
            let commit = async {
                tracing::error!(target: "library", "an event");
                std::future::ready(result)
                    .traced(info_span!(target: WORK, "commit"))
                    .await
            };
            commit.instrument(info_span!(target: "library", "request")).await
        };
        let span = info_span!(target: WORK, parent: None, "flush", millrace.channel = 7_i64);
        assert_eq!(work.traced(span).await, result);
    }

    #[tokio::test]
    async fn work_is_one_trace_with_its_phases_and_its_error() {
        let (tracer, mut made) = Made::with_ratio(0.001);
        let _subscribed = subscribe(&tracer);
        for (result, status) in [
            (Ok(()), Status::Unset),
            (Err("rejected"), Status::error("rejected")),
        ] {
            flush(result).await;
            let [commit, whole] = <[_; 2]>::try_from(made.take()).unwrap();
            assert_eq!([&*whole.name, &*commit.name], ["flush", "commit"]);
            assert_eq!(whole.parent_span_id, SpanId::INVALID);
            assert_eq!(commit.parent_span_id, whole.span_context.span_id());
            assert_eq!(commit.span_context.trace_id(), whole.span_context.trace_id());
            assert!(
                whole
                    .attributes
                    .contains(&KeyValue::new("millrace.channel", 7_i64))
            );
            assert_eq!([&whole.status, &commit.status], [&status, &status]);
            assert!(whole.events.events.is_empty() && commit.events.events.is_empty());
        }
    }

    #[tokio::test]
    async fn a_ratio_of_zero_traces_no_work() {
        let (tracer, mut made) = Made::with_ratio(0.0);
        let _subscribed = subscribe(&tracer);
        flush(Err("rejected")).await;
        assert!(made.take().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_work_loses_whole_traces_and_leaves_room_for_requests() {
        let (tracer, mut made) = Made::by_all();
        let _subscribed = subscribe(&tracer);
        for _ in 0..2 * TRACES_PER_SECOND {
            flush(Ok(())).await;
        }
        assert_eq!(
            made.take().len(),
            2 * TRACES_PER_SECOND as usize,
            "two spans each"
        );
        assert!(tracer.begin("append", None).is_some());
    }
}
