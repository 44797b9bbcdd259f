//! Limits how often one client's exports make a channel flush early, which writes the records of all its tenants.
//!
//! Requests that wait for the same flush count once. Each node counts its own clients.
//!
//! A token whose scope covers all basins and tokens is exempt, unless a limit applies to it or to the stream.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::id::{ChannelId, FlushSeq};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::Client;
use millrace_server_base::time_budget::TimeBudget;
use tokio::time::Instant;

use super::{Frontend, read_error};
use crate::context::RequestContext;

/// The time between two flushes after a burst.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
const BURST: u32 = 10;

#[derive(Default)]
pub(super) struct EarlyFlushes {
    accounts: BTreeMap<(Client, ChannelId), Account>,
    /// Idle accounts are pruned above this count.
    prune_above: usize,
}

struct Account {
    budget: TimeBudget,
    /// The channel's latest flush when the client last asked for another.
    asked_after: FlushSeq,
}

impl EarlyFlushes {
    /// Counts a flush, if it is allowed.
    fn take(&mut self, key: (Client, ChannelId), latest: FlushSeq, now: Instant) -> bool {
        if self.accounts.len() > self.prune_above {
            self.accounts
                .retain(|_, account| account.budget.ready_at(Duration::ZERO, now) > now);
            self.prune_above = 2 * self.accounts.len();
        }
        let mut budget = match self.accounts.get(&key) {
            Some(account) if account.asked_after == latest => return true,
            account => account.map(|it| it.budget).unwrap_or_default(),
        };
        budget.charge(INTERVAL, now);
        let is_allowed = budget.ready_at(BURST * INTERVAL, now) == now;
        if is_allowed {
            self.accounts.insert(
                key,
                Account {
                    budget,
                    asked_after: latest,
                },
            );
        }
        is_allowed
    }
}

impl Frontend {
    /// Counts the channel's next flush for the caller. `false` if they have caused too many.
    pub(super) fn take_early_flush(
        &self,
        ctx: &RequestContext,
        channel: ChannelId,
    ) -> Result<bool, ServiceError> {
        let found = self.meta.state().at_once(|view| view.channel(channel));
        let found = found.map_err(|error| read_error(&error.into()))?;
        let key = (ctx.client().family(), channel);
        Ok(found.is_none_or(|it| self.early_flushes.lock().take(key, it.flush_seq, Instant::now())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_a_burst_and_then_one_flush_per_interval() {
        let (mut flushes, now) = (EarlyFlushes::default(), Instant::now());
        let mut take =
            |token, latest, at| flushes.take((Client::Token(token), ChannelId(1)), FlushSeq(latest), at);
        for latest in 0..10 {
            assert!(take(1, latest, now) && take(1, latest, now));
        }
        assert!(!take(1, 10, now));
        assert!(take(2, 10, now));
        assert!(take(1, 10, now + INTERVAL));
        assert!(!take(1, 11, now + INTERVAL));
    }
}
