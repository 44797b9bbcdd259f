//! A worker gives up a takeover that does not get on, so that another node may try.
//!
//! Nobody watches over a single worker, and other nodes may have handed it the channel. A takeover that is only slow is
//! never given up, because it would be as slow anywhere.

use std::time::Duration;

use futures::future::join_all;
use millrace_api::id::{ChannelId, Epoch};
use millrace_wal::ReadRange;
use millrace_wal::marker::MARKER_KEY;
use tokio::time::{Instant, sleep, timeout};

use super::{Exit, Ownership, Parts, STUCK_AFTER};

/// Time for a store to show that it is there.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

impl Ownership {
    /// On a worker, turns a failed takeover into [`Exit::Stuck`] once all have failed for [`STUCK_AFTER`].
    pub(super) fn unless_failing_for_long(&mut self, channel: ChannelId, exit: Exit) -> Exit {
        let since = self.failing_since.remove(&channel).unwrap_or_else(Instant::now);
        let Exit::Failed(error) = &exit else { return exit };
        if since.elapsed() < STUCK_AFTER || !is_worker(&self.parts) {
            self.failing_since.insert(channel, since);
            return exit;
        }
        tracing::warn!(%channel, %error, "failed to take over the channel repeatedly; leaving it to other nodes");
        Exit::Stuck(epoch(&self.parts, channel))
    }
}

/// Resolves on a worker when a takeover has lasted long and too few of the channel's stores answer.
pub(super) async fn stores_are_lost(parts: &Parts, channel: ChannelId) {
    if !is_worker(parts) {
        return std::future::pending().await;
    }
    loop {
        sleep(STUCK_AFTER).await;
        let Ok(wal) = parts.wals.of_channel(channel) else {
            return;
        };
        let stores = wal.stores();
        let reads: Vec<_> = stores
            .iter()
            .map(|store| timeout(ANSWER_TIMEOUT, store.get(MARKER_KEY, ReadRange::Full)))
            .collect();
        let answers = join_all(reads).await;
        if answers.iter().filter(|it| matches!(it, Ok(Ok(_)))).count() < wal.quorum() {
            return;
        }
    }
}

/// The channel's latest epoch. A release that names another node's epoch changes nothing.
pub(super) fn epoch(parts: &Parts, channel: ChannelId) -> Epoch {
    let record = parts.meta.state().channel(channel);
    record.ok().flatten().map_or(Epoch(0), |record| record.epoch)
}

fn is_worker(parts: &Parts) -> bool {
    let record = parts.meta.state().node(parts.meta.node());
    matches!(record, Ok(Some(record)) if record.worker)
}
