//! What the old owner of a stream tells the new one.

use millrace_api::id::{StreamId, StreamletId};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_metadata::query::{Fencing, Producers};
use tokio::sync::oneshot;

use crate::message::Refusal;
use crate::trims::Spare;

/// The state of a stream after the last record that its old owner numbered, whether that is durable or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    pub tail: StreamPosition,
    pub fencing: Fencing,
    pub trim: SeqNum,
    /// Set if new readers still get trimmed records.
    pub spare: Option<Spare>,
    /// The end of the last input of any writer.
    pub forgotten: SeqNum,
    /// A frame with the table of writers.
    pub writers: Vec<u8>,
    pub producers: Option<Box<Producers>>,
}

/// A request to the channel that a stream is offered to.
pub struct Offered {
    pub stream: StreamId,
    /// The old owner's log index. It may have confirmed a change of the stream after the offer.
    pub known_at: u64,
    pub offer: StreamletId,
    /// Without it, this only asks whether the channel would accept a cut. That keeps a lagging replica and a new connection
    /// out of the writers' pause.
    pub cut: Option<Box<Cut>>,
    pub reply: oneshot::Sender<Result<(), Refusal>>,
}
