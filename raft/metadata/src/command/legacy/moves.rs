//! The command that moves a stream from one channel to another while clients write and read it, at cluster version 2.

use millrace_api::id::{ChannelId, Epoch, StreamId, StreamletId};
use millrace_api::position::{SeqNum, StreamPosition};

use crate::record::Fencing;

/// Closes the streamlet that a stream has on one channel and opens the next one on another, in one step.
///
/// ```text
///  owner of `from`   serves ── little is unflushed ─► asks, in silence ──► does not have it
///                                                           │ MoveStream
///  owner of `to`     does not have it ──────────────────────┴──► opens it at the next request, and serves
/// ```
///
/// The owner of `from` proposes this. No acknowledged record is lost, and no number is given out twice, if that owner
/// keeps these rules; `jepsen/model` shows what goes wrong without each of them:
///
/// - It asks when everything that it has numbered is durable, and when it knows that the
///   [`CommitFlush`](crate::command::CommitFlush) that ends at `tail` was taken. What follows `tail` is in `frames`.
/// - From then on it answers nothing for the stream, and flushes nothing, until it knows the outcome.
/// - While the outcome is unknown, it proposes the same command again, with the same content. An error that says that
///   nothing has happened ends this only for the first copy: after a later one, an earlier copy may still be taken.
/// - After a refusal it waits until the state of its node has it: see
///   `Meta::linearize`. If the stream still has the same streamlet there, it goes on.
///   If not, another copy of the command has moved the stream.
/// - After a move it does not open the stream again before the state of its node has the move.
/// - The next owner writes the records in `frames` into one chunk, before all others of the stream, and answers when that
///   is durable.
///
/// Refused for these reasons:
///
/// | reason | when |
/// |---|---|
/// | `StreamGone`, `StreamDeletionPending` | the stream was purged, or is to be deleted |
/// | `StreamletNotOpen` | `streamlet` is not open on `from` |
/// | `MoveOutdated` | the cluster is at version 3, where [`OfferStream`](crate::command::OfferStream) begins a move |
/// | `EpochMoved`, `ChannelInactive` | one of the two epochs is over, or that of `from` is not activated |
/// | `NotFlushed` | segments end before `tail` |
/// | `Invalid` | segments end behind `tail`, or the rest of the state does not fit it |
/// | `Invalid` | the two channels are one, or are of two storage classes; `frames` are too long |
///
/// A refusal has to hold for every copy of the command, since its sender goes on. So the owner of `to` may still be
/// recovering: if it had to be active, another copy could be taken a moment after the refusal.
///
/// Proposed again, it answers the same streamlet for as long as the stream has that one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveStream {
    pub stream: StreamId,
    /// The one that ends.
    pub streamlet: StreamletId,
    pub from: ChannelId,
    /// That of the owner that proposes this.
    pub from_epoch: Epoch,
    pub to: ChannelId,
    /// The current one of `to`, as the state of the sender's node has it.
    pub to_epoch: Epoch,
    /// Where the last flush of the stream ended.
    pub tail: StreamPosition,
    pub fencing: Fencing,
    /// Earliest sequence number to keep.
    pub trim: SeqNum,
    /// As in [`DeactivateStream`](crate::command::DeactivateStream), as of `tail`: for an owner that opens the stream without
    /// `frames`.
    pub forgotten: SeqNum,
    /// Frames as in a chunk: those of the records behind `tail`, which have no commands, and one with all that the sender
    /// knows of the stream's writers. At most [`MOVED_FRAMES_BYTES_MAX`](crate::command::MOVED_FRAMES_BYTES_MAX) bytes.
    /// The next owner finds them in
    /// [`ChannelStreamlet::frames`](crate::query::ChannelStreamlet::frames).
    pub frames: Vec<u8>,
}

/// The result of [`MoveStream`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamMoved {
    /// The one that the stream has on the other channel. Its id is the index of the entry that opened it: a state that
    /// has applied this entry has the move.
    pub streamlet: StreamletId,
}
