//! Takes orders to move a stream. [`speculation`](super::speculation) carries them out.

use std::time::Duration;

use millrace_api::id::{ChannelId, Epoch, StreamId};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::message::Refusal;
use super::move_trace::MoveTrace;
use super::task::ChannelTask;

/// Streams that may be leaving one channel at a time.
pub const MOVES_MAX: usize = 64;
/// How long a flush may take before appends wait.
pub(super) const PREPARE_MAX: Duration = Duration::from_secs(10);

pub(super) const NO_TARGET: &str = "the target channel has no active owner; retry later";

/// A stream that moved, and for how long nobody could append to it here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moved {
    pub stood_still: Duration,
}

/// An order to hand a stream over.
pub struct Order {
    pub stream: StreamId,
    pub to: ChannelId,
    /// As for an [`Append`](super::message::Append).
    pub known_at: u64,
    pub reply: oneshot::Sender<Result<Moved, Refusal>>,
    /// Begun by the channel that carries the order out.
    pub trace: MoveTrace,
}

impl Order {
    pub(super) fn answer(self, outcome: Result<Moved, Refusal>) {
        self.trace.end(&outcome);
        drop(self.reply.send(outcome));
    }
}

impl ChannelTask {
    /// Takes an order for a stream that is open here.
    pub(super) fn begin_move(&mut self, mut order: Order, now: Instant) {
        order.trace = MoveTrace::begin(order.stream, self.id, order.to);
        let why = match (self.state.streamlet(order.stream), self.refuses(&order)) {
            (None, _) => Refusal::NotHere { applied: 0 },
            (Some(_), Some(why)) => not_moved(&why),
            (Some(streamlet), None) => return self.depart(order, streamlet.id, now),
        };
        order.answer(Err(why));
    }

    /// Why the order cannot be carried out now. What is refused for good is refused here: afterwards it
    /// would mean that the group knows the stream otherwise than its owner.
    fn refuses(&self, order: &Order) -> Option<String> {
        let (state, to) = (self.meta.state(), order.to);
        let class = |channel| state.channel(channel).ok().flatten().map(|record| record.class);
        if self.departures.contains(order.stream) {
            Some("it is already being moved; retry later".into())
        } else if self.departures.len() >= MOVES_MAX {
            Some(format!(
                "{MOVES_MAX} other streams on its channel are being moved; retry later"
            ))
        } else if to == self.id {
            Some("it is already on the target channel".into())
        } else if class(to) != class(self.id) {
            Some(format!("channel {to} has a different storage class"))
        } else {
            None
        }
    }

    /// The epoch of a channel that has an active owner.
    pub(super) fn active_epoch(&self, channel: ChannelId) -> Option<Epoch> {
        let record = self.meta.state().channel(channel).ok()??;
        (record.owner.is_some() && record.activated).then_some(record.epoch)
    }
}

pub(super) fn not_moved(why: &str) -> Refusal {
    Refusal::Invalid(format!("failed to move the stream: {why}"))
}
