//! Declines new channels while this node's metadata replica lags, so that the leader assigns them to other nodes.
//!
//! Such a node could still become a channel's owner, but would never see that it is. It could neither serve nor release
//! the channel. The channels that it already has are not affected.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use millrace_api::id::ChannelId;
use millrace_raft::group::Meta;
use tokio::time::timeout;

use super::Registration;

/// Time for the replica to reach the state in which the leader assigned a channel.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(500);

/// Keeps the registration up to date.
pub(super) async fn watch(meta: Meta, registration: Registration) -> Infallible {
    let mut assigned = registration.assigned();
    let mut is_declining = false;
    loop {
        let caught_up = meta.wait_applied(registration.assigned_at());
        if timeout(CATCH_UP_WITHIN, caught_up).await.is_ok() {
            is_declining = false;
            registration.decline(BTreeSet::new());
            // The sender is in `registration`.
            let _ = assigned.changed().await;
            continue;
        }
        // An error: the metadata cannot be read, which ends the node.
        let records = meta.state().channels().unwrap_or_default();
        let (own, others): (Vec<_>, Vec<_>) = records.iter().partition(|it| registration.owns(it));
        let mut channels: BTreeSet<ChannelId> = assigned.borrow().clone();
        channels.retain(|channel| own.iter().all(|it| it.channel != *channel));
        if !is_declining && !channels.is_empty() {
            tracing::warn!("this node's metadata replica lags; leaving new channels to other nodes");
            is_declining = true;
        }
        if is_declining {
            // Otherwise the leader would move one here to balance the load.
            channels.extend(others.iter().map(|it| it.channel));
            registration.decline(channels);
        }
    }
}
