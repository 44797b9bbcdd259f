//! Tells queues, watches, readers and producers that a takeover drops acknowledged records.
//!
//! It does so before the end of the epoch is recorded, so the next owner finds the loss again if this one fails. Nothing
//! shows which streams the lost chunk had, so all open streams of the channel are affected.

use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_metadata::command::{ForgetProducers, Takeover};
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;

/// Proposals in flight.
const PARALLEL: usize = 256;

/// `tails` are where the streams end without the lost records.
pub async fn announce(
    meta: &Meta,
    takeover: Takeover,
    tails: Vec<(StreamId, SeqNum)>,
) -> Result<(), MetaError> {
    let proposals = stream::iter(tails).map(|(stream, through)| async move {
        let takeover = Some(takeover);
        match meta
            .propose(ForgetProducers {
                stream,
                through,
                takeover,
            })
            .await
        {
            Ok(_) | Err(MetaError::Refused(Refused::StreamGone | Refused::StreamDeletionPending(_))) => {
                Ok(())
            }
            Err(error) => Err(error),
        }
    });
    proposals.buffer_unordered(PARALLEL).try_collect::<()>().await?;
    tracing::warn!(channel = %takeover.channel, "a chunk is lost; rewound the queues of the channel's streams");
    Ok(())
}
