//! A trace on this node, and its spans.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{Link, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState};
use opentelemetry::{KeyValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanLinks};
use tokio::time::Instant;

use super::Shared;
use super::export::scope;
use crate::env::Env;
use crate::error::ServiceError;

/// Spans of one trace that a node makes, beside the one of the whole request: a long read has no end of pages.
pub(super) const SPANS_MAX: u32 = 100;
/// Reading two clocks as one is tried so often.
const CLOCK_TRIES: usize = 3;
/// The two readings belong together if no more than this lies between them.
const CLOCK_SLACK: Duration = Duration::from_micros(20);
/// Of a request whose client went away, and of an input whose session broke.
const UNANSWERED: &str = "not answered";

/// What all spans of one trace have in common on this node.
pub(super) struct OnThisNode {
    shared: Arc<Shared>,
    id: TraceId,
    /// One moment on both clocks, so that spans of the node lie in each other as the parts of the request do, whatever
    /// becomes of the wall clock meanwhile.
    moment: (Instant, Duration),
    /// Spans that may still be made.
    room: AtomicU32,
}

impl OnThisNode {
    pub fn new(shared: Arc<Shared>, id: TraceId) -> Arc<Self> {
        Arc::new(Self {
            moment: moment(&shared.env),
            shared,
            id,
            room: AtomicU32::new(SPANS_MAX),
        })
    }

    fn wall(&self, at: Instant) -> SystemTime {
        let (instant, wall) = self.moment;
        let since_epoch = match at.checked_duration_since(instant) {
            Some(later) => wall + later,
            None => wall.saturating_sub(instant.duration_since(at)),
        };
        SystemTime::UNIX_EPOCH + since_epoch
    }

    fn takes_another(&self) -> bool {
        let less = |room: u32| room.checked_sub(1);
        self.room.fetch_update(Relaxed, Relaxed, less).is_ok()
    }
}

/// The wall clock and the monotonic one at the same moment, unless the thread was suspended between them each time.
fn moment(env: &Env) -> (Instant, Duration) {
    let read = || {
        let (instant, wall) = (Instant::now(), env.now());
        (instant.elapsed(), (instant, wall))
    };
    let mut best = read();
    for _ in 1..CLOCK_TRIES {
        if best.0 <= CLOCK_SLACK {
            break;
        }
        best = best.min(read());
    }
    best.1
}

/// A place in a trace: what happens here is a part of the span `above`.
#[derive(Clone)]
pub struct Trace {
    node: Arc<OnThisNode>,
    above: SpanId,
    /// Made by another process.
    above_is_remote: bool,
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Trace({}, {})", self.node.id, self.above)
    }
}

impl Trace {
    /// Goes on behind a span of another process; [`SpanId::INVALID`] if the trace begins here.
    pub(super) fn new(node: Arc<OnThisNode>, above: SpanId) -> Self {
        Self {
            node,
            above,
            above_is_remote: above != SpanId::INVALID,
        }
    }

    /// What another node needs to go on.
    pub fn ids(&self) -> (TraceId, SpanId) {
        (self.node.id, self.above)
    }

    /// A part that begins now.
    pub fn part(&self, name: &'static str) -> Box<Span> {
        self.part_since(name, Instant::now())
    }

    /// One that another node does.
    pub fn part_elsewhere(&self, name: &'static str) -> Box<Span> {
        Box::new(Span::new(self.clone(), name, SpanKind::Client, Instant::now()))
    }

    pub fn part_since(&self, name: &'static str, began: Instant) -> Box<Span> {
        Box::new(Span::new(self.clone(), name, SpanKind::Internal, began))
    }

    /// The whole of a client's request. Until it is [answered](Span::answered) it counts as failed.
    pub(super) fn request(self, name: &'static str) -> Box<Span> {
        let mut span = Span::new(self, name, SpanKind::Server, Instant::now());
        span.status = Status::error(UNANSWERED);
        Box::new(span)
    }

    /// Nothing more becomes a part of it on this node.
    pub fn close(&self) {
        self.node.room.store(0, Relaxed);
    }

    fn context(&self, span: SpanId) -> SpanContext {
        SpanContext::new(
            self.node.id,
            span,
            TraceFlags::SAMPLED,
            false,
            TraceState::default(),
        )
    }
}

/// A part of a request, whose time runs. It ends when it is dropped, unless it was told when it ended.
pub struct Span {
    of: Trace,
    id: SpanId,
    name: &'static str,
    kind: SpanKind,
    began: Instant,
    ended: Option<Instant>,
    attributes: Vec<KeyValue>,
    links: SpanLinks,
    status: Status,
}

impl Span {
    fn new(of: Trace, name: &'static str, kind: SpanKind, began: Instant) -> Self {
        let random = of.node.shared.env.random_u128() as u64;
        Self {
            of,
            id: SpanId::from(random.max(1)),
            name,
            kind,
            began,
            ended: None,
            attributes: Vec::new(),
            links: SpanLinks::default(),
            status: Status::Unset,
        }
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The place of what is a part of this span.
    pub fn below(&self) -> Trace {
        Trace {
            node: self.of.node.clone(),
            above: self.id,
            above_is_remote: false,
        }
    }

    /// A part of this one that begins now.
    pub fn part(&self, name: &'static str) -> Box<Self> {
        self.below().part(name)
    }

    pub fn say(&mut self, what: &'static str, value: impl Into<Value>) {
        self.attributes.push(KeyValue::new(what, value));
    }

    /// The same work is a part of that trace, too.
    pub fn link(&mut self, other: &Trace) {
        let context = other.context(other.above);
        self.links.links.push(Link::with_context(context));
    }

    /// Ends this span, and begins with what follows it.
    pub fn go_on_with(&mut self, name: &'static str, now: Instant) {
        let next = Self::new(self.of.clone(), name, SpanKind::Internal, now);
        std::mem::replace(self, next).end(now);
    }

    pub fn end(mut self, at: Instant) {
        self.ended = Some(at);
    }

    /// Says how the request ended. Only failures that are the server's are errors of the span.
    pub fn answered(mut self, error: Option<&ServiceError>) {
        self.status = Status::Unset;
        if let Some(error) = error {
            self.fail(error.kind(), error.status() >= 500);
        }
    }

    /// `kind` is one of a few: texts of errors may hold what is nobody's business.
    pub fn fail(&mut self, kind: &'static str, is_error: bool) {
        self.say("error.type", kind);
        if is_error {
            self.status = Status::error(kind);
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let node = &self.of.node;
        if self.kind != SpanKind::Server && !node.takes_another() {
            return;
        }
        let ended = self.ended.unwrap_or_else(Instant::now).max(self.began);
        node.shared.queue.send(SpanData {
            span_context: self.of.context(self.id),
            parent_span_id: self.of.above,
            parent_span_is_remote: self.of.above_is_remote,
            span_kind: self.kind.clone(),
            name: self.name.into(),
            start_time: node.wall(self.began),
            end_time: node.wall(ended),
            attributes: std::mem::take(&mut self.attributes),
            dropped_attributes_count: 0,
            events: Default::default(),
            links: std::mem::take(&mut self.links),
            status: std::mem::take(&mut self.status),
            instrumentation_scope: scope(),
        });
    }
}
