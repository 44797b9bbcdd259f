//! Traces of appends and reads, for a collector of OpenTelemetry. Background work is traced in `work`.
//!
//! ```text
//!  frontend: Tracer::begin ─► Span ─► goes with the request ─► parts of it, each made when it ends ─► export
//!            (sampler)          └─ a hint between nodes ─► Tracer::go_on at the owner of the stream ─┘
//! ```
//!
//! - The node that a client asks decides once whether a request is traced. All others carry `None`, which costs them
//!   a branch here and there. Without a collector nothing is decided at all.
//! - A [`Span`] is data: a name and when it began. It is made into one of OpenTelemetry's when it is dropped.
//!   `tracing-opentelemetry` would make them of `tracing` spans, whose times are those of entering and leaving code. The
//!   parts of an append are times between events of several tasks, and most of them are known only in hindsight.
//! - No record, fencing token or key gets into a span, and neither does the text of an error, which may have them.

mod client;
mod export;
mod parent;
mod sampler;
mod span;
mod work;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use opentelemetry::trace::{SpanId, TraceId};
use tokio::time::Instant;

#[cfg(any(test, feature = "testing"))]
pub use self::export::Made;
use self::export::Queue;
pub use self::export::{Exports, TraceStats, check, start};
pub use self::parent::TraceParent;
use self::sampler::Sampler;
use self::span::OnThisNode;
pub use self::span::{Span, Trace};
pub use self::work::{InSpan, Traced, WORK, fail, is_work, work_layer};
use crate::env::Env;

/// What spans say, beside their names and times. `docs/operate/monitoring.md` lists it.
pub const BASIN: &str = "millrace.basin";
pub const STREAM: &str = "millrace.stream";
/// The key of an object in a store.
pub const KEY: &str = "millrace.key";
pub const ZONE: &str = "millrace.zone";
/// Where records came from, or where the owner of the stream says that they are.
pub const FROM: &str = "millrace.from";

/// Begins traces. Clones share the sampler and the queue; the default one begins none.
#[derive(Clone, Default)]
pub struct Tracer {
    shared: Option<Arc<Shared>>,
}

struct Shared {
    env: Env,
    sampler: Sampler,
    /// Background work is rare, so all of it is traced unless the ratio is 0.
    work_sampler: Sampler,
    queue: Queue,
}

impl Tracer {
    fn new(env: Env, ratio: f64, queue: Queue) -> Self {
        let shared = Shared {
            env,
            sampler: Sampler::new(ratio),
            work_sampler: Sampler::new(ratio.ceil()),
            queue,
        };
        Self {
            shared: Some(Arc::new(shared)),
        }
    }

    /// Whether there is anybody to send traces to.
    pub fn is_on(&self) -> bool {
        self.shared.is_some()
    }

    /// What became of the spans; `None` without a collector.
    pub fn stats(&self) -> Option<&TraceStats> {
        self.shared.as_ref().map(|shared| shared.queue.stats())
    }

    /// The span of a whole request, if it is to be traced: because its caller says so, or because it was drawn.
    pub fn begin(&self, name: &'static str, caller: Option<TraceParent>) -> Option<Box<Span>> {
        let shared = self.shared.as_ref()?;
        let random = shared.env.random_u128();
        let asked = caller.as_ref().map(|caller| caller.sampled);
        // By the upper half: collectors that draw again go by the lower one.
        let drawn = (random >> 64) as u64;
        if !shared.sampler.takes(asked, drawn, Instant::now()) {
            return None;
        }
        let (id, parent) = match caller {
            Some(caller) => (caller.trace, caller.span),
            None => (TraceId::from(random.max(1)), SpanId::INVALID),
        };
        let trace = Trace::new(OnThisNode::new(shared.clone(), id), parent);
        Some(trace.request(name))
    }

    /// Goes on with a trace that another node of the cell has begun. That node has decided, so nothing is drawn here.
    pub fn go_on(&self, trace: TraceId, span: SpanId) -> Option<Trace> {
        let shared = self.shared.as_ref()?;
        let is_valid = trace != TraceId::INVALID && span != SpanId::INVALID;
        is_valid.then(|| Trace::new(OnThisNode::new(shared.clone(), trace), span))
    }
}
