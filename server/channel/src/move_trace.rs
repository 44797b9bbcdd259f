//! The trace of a move. Its steps are states of the channel's task, so the spans are kept and never entered.

use millrace_api::id::{ChannelId, StreamId};
use millrace_server_base::traces::{WORK, fail};
use tracing::{Span, info_span};

use super::message::Refusal;
use super::moving::Moved;

/// The default one records nothing.
#[derive(Default)]
pub struct MoveTrace(Option<Box<Spans>>);

struct Spans {
    step: Span,
    whole: Span,
}

impl MoveTrace {
    pub fn begin(stream: StreamId, from: ChannelId, to: ChannelId) -> Self {
        let whole = info_span!(target: WORK, parent: None, "move", millrace.stream_id = %stream,
            millrace.channel = i64::from(from.0), millrace.to_channel = i64::from(to.0));
        let step = info_span!(target: WORK, parent: &whole, "prepare");
        Self(Some(Box::new(Spans { step, whole })))
    }

    pub fn freeze(&mut self) {
        if let Some(spans) = &mut self.0 {
            spans.step = info_span!(target: WORK, parent: &spans.whole, "freeze");
        }
    }

    pub fn commit(&mut self) {
        if let Some(spans) = &mut self.0 {
            spans.step = info_span!(target: WORK, parent: &spans.whole, "commit");
        }
    }

    pub fn end(mut self, outcome: &Result<Moved, Refusal>) {
        if let (Some(spans), Err(refusal)) = (self.0.take(), outcome) {
            fail(&spans.step, refusal);
            fail(&spans.whole, refusal);
        }
    }
}

impl Drop for MoveTrace {
    fn drop(&mut self) {
        if let Some(spans) = &self.0 {
            fail(&spans.whole, &"the channel stopped during the move");
        }
    }
}
