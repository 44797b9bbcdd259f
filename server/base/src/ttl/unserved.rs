//! Keeps the streams of a channel alive while nobody serves it.
//!
//! The uptime of a class goes on if only some of its channels are unserved. The streams that are open on those cannot be
//! reached, so they count as used until their channel is back.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::id::ChannelId;
use millrace_metadata::error::StoreError;
use tokio::time::{Instant, sleep};

use super::{Hold, Ttls};

const INTERVAL: Duration = Duration::from_secs(1);
/// [`MARGIN_MS`](super::MARGIN_MS) covers a shorter outage, so an ordinary failover causes no renewals.
const HOLD_AFTER: Duration = Duration::from_secs(15);

/// By unserved channel: since when, and the holds on its streams once they are taken.
type Unserved = BTreeMap<ChannelId, (Instant, Option<Vec<Hold>>)>;

impl Ttls {
    /// Acts on the leader or a standalone node. Never returns.
    pub(super) async fn hold_unserved(&self, in_cluster: bool) {
        let mut unserved = Unserved::new();
        loop {
            sleep(INTERVAL).await;
            if !self.is_responsible(in_cluster) {
                unserved.clear();
            } else if let Err(error) = self.update_unserved(&mut unserved).await {
                tracing::warn!(%error, "failed to read the streams of an unserved channel; will retry");
            }
        }
    }

    async fn update_unserved(&self, unserved: &mut Unserved) -> Result<(), StoreError> {
        let channels = self.0.meta.state().cached_channels()?;
        let mut before = std::mem::take(unserved);
        for channel in channels.iter().filter(|it| it.is_unserved()) {
            let known = before.remove(&channel.channel);
            unserved.insert(channel.channel, known.unwrap_or((Instant::now(), None)));
        }
        for (channel, (since, holds)) in unserved {
            if holds.is_none() && since.elapsed() >= HOLD_AFTER {
                *holds = Some(self.hold_open_streams(*channel).await?);
            }
        }
        Ok(())
    }

    async fn hold_open_streams(&self, channel: ChannelId) -> Result<Vec<Hold>, StoreError> {
        let (meta, mut holds) = (&self.0.meta, Vec::new());
        let streams = meta.state().open_streams(channel, usize::MAX)?;
        for stream in streams {
            let record = meta.state().stream_by_id(stream)?;
            holds.extend(record.and_then(|it| self.hold(&it, None)));
            tokio::task::coop::consume_budget().await;
        }
        Ok(holds)
    }
}
