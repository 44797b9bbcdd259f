//! Moves streams between channels. The new owner B numbers and writes records while the old
//! owner A finishes, so writers wait about as long as for any chunk, and no record enters the metadata.
//!
//! ```text
//!  A   offer ─► own flushes ─► cut at T ─► last own flush, up to T ─► CompleteMove ─► has left
//!                                │  └─ later appends are redirected          │ or WithdrawOffer: numbers on from T
//!  B                             └─► numbers from T, holds every answer ─────┴─► answers, or drops it all
//! ```
//!
//! - **Only the log decides.** An offer is void only if the answer to `WithdrawOffer` says so. Until then A numbers
//!   nothing, and B reports no append as not applied.
//! - **B answers nothing before the decision,** because A's last chunk may never land. It begins no flush that would pass
//!   an undecided frame.
//! - **A is silent once it has proposed `CompleteMove`,** because B may be answering.
//! - **A cut names its offer,** and an offer has at most one cut. B needs the cut only to speculate: without it, B opens
//!   the stream from the metadata.
//!
//! Neither side waits for a checkpoint of the other, so two channels can exchange streams.
//!
//! [`departures`] has A's decisions and `state::speculation` has B's; `old_owner` and `new_owner` carry them out.

pub mod cut;
pub mod departures;
mod new_owner;
mod old_owner;

use millrace_api::id::ChannelId;
use millrace_metadata::command::Proposal;
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;

pub use self::new_owner::Verdict;
use super::handle::ChannelHandle;
use super::task::{ChannelTask, Ended, RETRY_PAUSE};

/// Finds the owner of another channel, on this node or another one.
pub type Router = Box<dyn Fn(ChannelId) -> Option<ChannelHandle> + Send + Sync>;

impl ChannelTask {
    /// How the channel ends when the metadata group no longer accepts this owner.
    fn disowned(&self, refused: &Refused) -> Ended {
        match self.later_epoch() {
            Some(later) => Ended::Replaced(later),
            None => Ended::Unflushable(refused.to_string()),
        }
    }
}

/// Proposes the same command until the group has decided it. A group that never answers has stopped, and the node with it.
async fn decide<P: Proposal + Clone>(meta: &Meta, command: P) -> Result<P::Reply, Refused> {
    loop {
        match meta.propose(command.clone()).await {
            Ok(reply) => return Ok(reply),
            Err(MetaError::Refused(refused)) => return Err(refused),
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
