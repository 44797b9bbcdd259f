//! The evidence that a stream has been idle for its whole TTL.
//!
//! ```text
//!  request ─► Hold ─► renewal of the deadline ─► this node's period ─► heartbeat ─► leader: the part common to all nodes
//!                                                                 ExpireStream ◄─ uptime ◄─┘
//! ```
//!
//! A deadline that has passed proves nothing by itself, because a renewal may be on its way or may have been impossible.
//! So each node reports a period in which it could serve, and which ends before its oldest uncommitted use. Only time
//! within all nodes' periods counts as idle. A backlog or a silent node thus postpones expiry.

mod state;
mod task;

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_metadata::command::{ExpireStream, RenewStream};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{StreamRecord, ttl_slack_ms};
use millrace_metadata::record::{Period, Uptime};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use self::state::{STALL_MAX, State};
pub use self::task::TtlTask;
use crate::clock::CellClock;
use crate::metrics::Registry;

/// Clients that back off during an outage get this multiple of its length to return, up to [`GRACE_MAX_MS`].
const GRACE_FACTOR: u64 = 5;
const GRACE_MAX_MS: u64 = 30_000;
const QUEUED_RENEWALS_MAX: usize = 4096;

/// A renewal that a request waits for. The sender is dropped if it fails.
type Awaited = (RenewStream, oneshot::Sender<()>);

/// This node's view of the streams with a TTL. Clones share it.
#[derive(Clone)]
pub struct Ttls(Arc<Shared>);

struct Shared {
    meta: Meta,
    clock: CellClock,
    state: Mutex<State>,
    awaited: mpsc::Sender<Awaited>,
}

impl Ttls {
    /// Nothing is renewed until the task runs.
    pub fn new(meta: Meta, clock: CellClock) -> (Self, TtlTask) {
        let (awaited, queue) = mpsc::channel(QUEUED_RENEWALS_MAX);
        let state = Mutex::default();
        let ttls = Self(Arc::new(Shared {
            meta,
            clock,
            state,
            awaited,
        }));
        (ttls.clone(), TtlTask { ttls, queue })
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Age of the latest evidence that streams were idle. While it grows, no Stream-TTL expires";
        registry
            .computed(self.clone())
            .gauge_if_known("ttl_lag_seconds", help, |ttls| {
                let until_ms = ttls.0.state.lock().uptime.periods.last()?.until_ms;
                Some(ttls.now_ms().saturating_sub(until_ms) / 1000)
            });
    }

    /// Marks the stream as used from now on, or since `arrival`. `None` if it has no TTL or has expired.
    pub fn hold(&self, stream: &StreamRecord, arrival: Option<&Arrival>) -> Option<Hold> {
        let due_ms = renewal_due_ms(stream)?;
        if matches!(self.expiry(stream), Ok(Some(_))) {
            return None;
        }
        let since_ms = arrival.map_or_else(|| self.now_ms(), |arrival| arrival.at_ms);
        self.0.state.lock().hold(stream.id, due_ms, since_ms);
        Some(Hold {
            ttls: self.clone(),
            stream: stream.id,
        })
    }

    /// For a request whose stream is not known yet. It postpones all expiry, so keep it only while waiting for the metadata.
    pub fn arrival(&self) -> Arrival {
        let at_ms = self.now_ms();
        self.0.state.lock().arrive(at_ms);
        Arrival {
            ttls: self.clone(),
            at_ms,
            is_resolved: false,
        }
    }

    /// Commits a renewal, in one entry with others that are waiting. Cancel safe.
    pub async fn renew(&self, renewal: RenewStream) -> Result<(), MetaError> {
        let (done, committed) = oneshot::channel();
        // A failed send drops `done`.
        drop(self.0.awaited.send((renewal, done)).await);
        committed
            .await
            .map_err(|_| MetaError::Unknown("failed to renew the stream's TTL".into()))
    }

    /// The command that deletes the stream, if it has provably expired. The row may be outdated: the command's time is
    /// also safe for any later deadline.
    pub fn expiry(&self, record: &StreamRecord) -> Result<Option<ExpireStream>, StoreError> {
        let Some(at_ms) = record.expires_at_ms() else {
            return Ok(None);
        };
        let clock_ms = self.0.clock.time_for_age(record.ttl_ms().unwrap_or(0));
        let Some(mut now_ms) = clock_ms.filter(|now_ms| at_ms <= *now_ms) else {
            return Ok(None);
        };
        if let Some(ttl_ms) = record.ttl_ms() {
            let recorded = self.0.meta.state().uptime()?.unwrap_or_default();
            let mut state = self.0.state.lock();
            state.has_seen_ttl = true;
            if state.is_used(record.id) && !planted(Bug::BacklogExpires) {
                return Ok(None);
            }
            let used_ms = at_ms.saturating_sub(ttl_ms).saturating_sub(ttl_slack_ms(ttl_ms));
            let uptime = recorded.followed_by(&state.uptime);
            now_ms = now_ms.min(idle_until_ms(&uptime, used_ms, record.created_at_ms.min(at_ms)));
        }
        Ok((at_ms <= now_ms).then_some(ExpireStream {
            stream: record.id,
            now_ms,
        }))
    }

    /// This node's period, for its heartbeat. `None` until it accepts requests.
    pub fn own_period(&self) -> Option<Period> {
        self.0.state.lock().period
    }

    /// Takes the period that all nodes have in common.
    pub fn add_uptime(&self, period: Period) {
        self.0.state.lock().uptime.add(period);
    }

    fn now_ms(&self) -> u64 {
        self.0.clock.ttl_start_ms()
    }
}

/// A use after this time is renewed in the background. `None` if there is no TTL to renew.
fn renewal_due_ms(stream: &StreamRecord) -> Option<u64> {
    covered_until_ms(stream, 2)
}

/// Whether a use at `now_ms` must wait for a renewal, so that a crash cannot lose it.
pub fn needs_renewal(stream: &StreamRecord, now_ms: u64) -> bool {
    covered_until_ms(stream, 3).is_some_and(|until_ms| now_ms > until_ms)
}

/// The last use that the deadline covers, with this fraction of its slack left for differences between clocks.
fn covered_until_ms(stream: &StreamRecord, divisor: u64) -> Option<u64> {
    let (deadline_ms, ttl_ms) = (
        stream.deadline_ms.filter(|_| stream.deletion.is_none())?,
        stream.ttl_ms()?,
    );
    // A saturated deadline never comes, and no renewal could move it.
    if deadline_ms == u64::MAX {
        return None;
    }
    Some(
        deadline_ms
            .saturating_sub(ttl_ms)
            .saturating_sub(ttl_slack_ms(ttl_ms) / divisor),
    )
}

/// The time that a stream last used at `used_ms` has reached, not counting outages and the grace after them.
fn idle_until_ms(uptime: &Uptime, used_ms: u64, created_ms: u64) -> u64 {
    let down_since = |ms: u64| {
        if planted(Bug::OutageCountsAsIdle) {
            0
        } else {
            uptime.downtime_ms(ms.max(created_ms))
        }
    };
    let down_ms = down_since(used_ms);
    // A renewal ahead of time can reach past an outage, and clients may still be returning from that one.
    let grace_ms = down_since(used_ms.saturating_sub(GRACE_MAX_MS))
        .saturating_mul(GRACE_FACTOR)
        .min(GRACE_MAX_MS);
    uptime.until_ms().saturating_sub(down_ms).saturating_sub(grace_ms)
}

/// The stream is in use until this is dropped.
pub struct Hold {
    ttls: Ttls,
    pub stream: StreamId,
}

impl Drop for Hold {
    fn drop(&mut self) {
        let now_ms = self.ttls.now_ms();
        self.ttls.0.state.lock().release(self.stream, now_ms);
    }
}

/// See [`Ttls::arrival`].
pub struct Arrival {
    ttls: Ttls,
    at_ms: u64,
    is_resolved: bool,
}

impl Arrival {
    /// The request holds its stream, or has none to hold.
    pub fn resolve(mut self) {
        self.is_resolved = true;
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        let waited = Duration::from_millis(self.ttls.now_ms().saturating_sub(self.at_ms));
        let mut state = self.ttls.0.state.lock();
        state.resolve(self.at_ms);
        // No stream was renewed for this wait, so it counts as an outage. Any client could cause a short one.
        if !self.is_resolved && waited > STALL_MAX {
            state.interrupt();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_postpones_expiry_by_its_length_and_a_bounded_grace() {
        for (down_ms, postponed_ms) in [(0, 0), (1_000, 6_000), (100_000, 130_000)] {
            let mut uptime = Uptime::default();
            for (since_ms, until_ms) in [(0, 10_000), (10_000 + down_ms, 500_000)] {
                uptime.add(Period { since_ms, until_ms });
            }
            assert_eq!(idle_until_ms(&uptime, 5_000, 0), 500_000 - postponed_ms);
            let back_ms = 10_000 + down_ms;
            assert_eq!(
                idle_until_ms(&uptime, back_ms, 0),
                500_000 - postponed_ms + down_ms
            );
            assert_eq!(
                idle_until_ms(&uptime, back_ms, back_ms),
                500_000,
                "it was created afterwards"
            );
            assert_eq!(
                idle_until_ms(&uptime, 200_000, 0),
                500_000,
                "it was used afterwards"
            );
        }
    }
}
