//! The commands of a speculative move, in which the next owner numbers and writes records before the move is decided.
//!
//! ```text
//!  OfferStream ──► offered ──┬─ CompleteMove ───────────────────────────► the offered streamlet is open
//!                            └─ WithdrawOffer, a new offer, a deletion,
//!                               or the end of either epoch ─────────────► void, and its frames never count
//! ```
//!
//! None of them carries records. A state cannot prove that an offer is void: it may lack the offer, or the offered
//! streamlet may have been opened and closed since. Only the answer to [`WithdrawOffer`] does.

use millrace_api::id::{ChannelId, Epoch, StreamId, StreamletId};
use millrace_api::position::{SeqNum, StreamPosition};

use crate::record::Fencing;

/// Most bytes of [`CompleteMove::writers`] and of [`MoveStream::frames`](super::MoveStream::frames).
pub const MOVED_FRAMES_BYTES_MAX: usize = 1 << 20;

/// Draws the ID of the streamlet that a stream gets on another channel. The ID is the index of the entry.
///
/// Not idempotent: each copy draws a new ID and voids the previous offer. An offer that nobody uses is harmless.
///
/// Refused unless `streamlet` is open on `from`, the stream is not being deleted, both epochs are current and active, `to` is
/// not closing, and the channels are two of one storage class.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferStream {
    pub stream: StreamId,
    /// The open one.
    pub streamlet: StreamletId,
    pub from: ChannelId,
    pub from_epoch: Epoch,
    pub to: ChannelId,
    pub to_epoch: Epoch,
}

/// Closes `streamlet` and opens the offered one at `tail`. From its first copy until the outcome is known, the proposer
/// answers nothing for the stream.
///
/// | refusal | when |
/// |---|---|
/// | `StreamGone`, `StreamDeletionPending` | the stream was purged, or is being deleted |
/// | `StreamletNotOpen` | `streamlet` is not open on `from` |
/// | `OfferVoid` | the offer was withdrawn or replaced |
/// | `EpochMoved`, `ChannelInactive` | one of the offer's epochs is over |
/// | `NotFlushed` | segments end before `tail` |
/// | `Invalid` | segments end after `tail`, the state does not fit it, or `writers` is too long |
///
/// A repeat succeeds for as long as the offered streamlet is open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteMove {
    pub stream: StreamId,
    /// The one that ends.
    pub streamlet: StreamletId,
    /// The one that begins.
    pub offer: StreamletId,
    pub from: ChannelId,
    pub from_epoch: Epoch,
    /// Where the stream was cut. Segments end there.
    pub tail: StreamPosition,
    pub fencing: Fencing,
    /// Earliest sequence number to keep.
    pub trim: SeqNum,
    /// As in [`DeactivateStream`](super::DeactivateStream), for an owner that opens the stream without `writers`.
    pub forgotten: SeqNum,
    /// A frame with the table of the stream's writers as of `tail`, of at most
    /// [`MOVED_FRAMES_BYTES_MAX`] bytes. The next owner finds it in
    /// [`ChannelStreamlet::frames`](crate::query::ChannelStreamlet::frames).
    pub writers: Vec<u8>,
}

/// The result of [`CompleteMove`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveCompleted {
    /// A state that has applied this entry has the move.
    pub log_index: u64,
}

/// Makes an offer void unless its move has completed, and answers which of the two is the case.
///
/// Either owner may propose it, with its own channel and epoch. It is refused once that epoch is over: a successor may
/// have closed the streamlet, so the answer would prove nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WithdrawOffer {
    pub stream: StreamId,
    pub offer: StreamletId,
    pub channel: ChannelId,
    pub epoch: Epoch,
}

/// The result of [`WithdrawOffer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OfferWithdrawn {
    /// The stream's open streamlet, also if it is being deleted. The old owner keeps the stream only if this is its own
    /// streamlet, and the new owner has it only if this is the offered one.
    pub open: Option<StreamletId>,
    /// A state that has applied this entry has the outcome.
    pub log_index: u64,
}
