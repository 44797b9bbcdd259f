//! The spans of traced appends while their chunk is on its way.
//!
//! ```text
//!  queue ─► chunk: from joining it until it is durable ─► acknowledgement: until all chunks before it are, too
//!             └─ put: each try to create it in a zone
//! ```
//!
//! A chunk belongs to many appends. Each of them that is traced has spans of its own for it, so that its trace tells all;
//! those of the others link to the first.

use millrace_api::id::ChunkSeq;
use millrace_server_base::traces::{KEY, Span, Trace, ZONE};
use millrace_wal::{CreateOutcome, Put, PutWatch, StoreError};
use tokio::time::Instant;

use super::pipeline::Pipeline;

pub const CHUNK: &str = "chunk";
pub const ACKNOWLEDGEMENT: &str = "acknowledgement";

impl Pipeline {
    /// Spans of the appends whose frames are in the chunk, if it is not durable yet.
    fn chunk_spans(&mut self, slot: ChunkSeq) -> impl Iterator<Item = &mut Span> {
        let held = if self.traced.contains(&slot) {
            self.held_of(slot)
        } else {
            None
        };
        let spans = held
            .into_iter()
            .flatten()
            .filter_map(|held| held.span.as_deref_mut());
        // Other answers may wait for the chunk as well.
        spans.filter(|span| span.name() == CHUNK)
    }

    /// Notes in the traces of the chunk that was taken last how it gets to each zone; `None` if it has none.
    pub fn watch_puts(&mut self) -> Option<PutWatch> {
        if self.traced.is_empty() {
            return None;
        }
        let slot = ChunkSeq(self.next_slot.0.checked_sub(1)?);
        let mut traces: Vec<Trace> = Vec::new();
        for span in self.chunk_spans(slot) {
            if let Some(first) = traces.first() {
                span.link(first);
            }
            traces.push(span.below());
        }
        (!traces.is_empty()).then(|| -> PutWatch { Box::new(move |put| note(&traces, &put)) })
    }

    /// The chunk is durable, and perhaps some before it are not.
    pub fn note_durable(&mut self, slot: ChunkSeq, now: Instant) {
        if self.traced.is_empty() {
            return;
        }
        for span in self.chunk_spans(slot) {
            span.go_on_with(ACKNOWLEDGEMENT, now);
        }
    }
}

fn note(traces: &[Trace], put: &Put<'_>) {
    let ended = Instant::now();
    for trace in traces {
        let mut span = trace.part_since("put", put.started);
        span.say(KEY, put.key.to_owned());
        span.say(ZONE, put.zone as i64);
        match put.result {
            Ok(CreateOutcome::Created) => {}
            Ok(CreateOutcome::Exists) => span.fail("exists", false),
            Err(error) => span.fail(kind(error), true),
        }
        span.end(ended);
    }
}

fn kind(error: &StoreError) -> &'static str {
    match error {
        StoreError::Retry(_) | StoreError::Full(_) | StoreError::Misconfigured(_) => "unavailable",
        StoreError::Invalid(_) => "invalid",
        StoreError::Denied(_) => "denied",
        StoreError::Corrupt(_) => "corrupt",
    }
}
