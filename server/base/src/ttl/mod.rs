//! The evidence that a stream has been idle for its whole TTL.
//!
//! ```text
//!  request ─► Hold ─► renewal of the deadline ─► this node's period ─► heartbeat ─► leader: the part common to all nodes
//!                                                                 ExpireStream ◄─ uptime ◄─┘
//! ```
//!
//! A deadline that has passed proves nothing by itself, because a renewal may be on its way or may have been impossible.
//! So each node reports a period in which it could serve, and which ends before its oldest uncommitted use. Time within
//! all nodes' periods, the full uptime, counts as idle.
//!
//! One node could stop that forever, so a stream also expires after its TTL plus `MARGIN_MS` in the uptime of its storage
//! class (`meter`). Three rules make that safe:
//!
//! - The margin starts again with each use, so clients of a failing node always have it to come back or go elsewhere.
//! - The leader commits the renewals that a node cannot. If that fails too, no uptime counts.
//! - The streams of an unserved channel count as used (`unserved`).

mod meter;
mod state;
mod task;
mod unserved;

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::StreamId;
use millrace_metadata::command::{ExpireStream, RenewStream};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{StreamRecord, ttl_slack_ms};
use millrace_metadata::record::{Uptime, Uptimes};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

pub use self::meter::{FailingStores, LivingNode, Meter, Periods, Report};
pub use self::state::Availability;
use self::state::{STALL_MAX, State};
pub use self::task::TtlTask;
use crate::clock::CellClock;
use crate::metrics::Registry;

/// Clients that back off during an outage get this multiple of its length to return, up to [`GRACE_MAX_MS`].
const GRACE_FACTOR: u64 = 5;
const GRACE_MAX_MS: u64 = 30_000;
/// Together with a lease, the most by which nodes and stores that a stream does not depend on postpone its expiry. It
/// covers the grace, and the time until a backlog or an unserved channel is noticed.
const MARGIN_MS: u64 = 40_000;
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
    /// Of a standalone node. In a cluster the leader has one.
    meter: Mutex<Meter>,
    started: Instant,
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
            meter: Mutex::new(Meter::new(STALL_MAX)),
            started: Instant::now(),
        }));
        (ttls.clone(), TtlTask { ttls, queue })
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Age of the latest evidence that streams were idle, or the node's age without any. While it grows, \
                    streams with a Stream-TTL do not expire, at least in one storage class";
        registry
            .computed(self.clone())
            .gauge("ttl_lag_seconds", help, |ttls| ttls.lag().as_secs());
    }

    fn lag(&self) -> Duration {
        let (now_ms, state) = (self.now_ms(), self.0.state.lock());
        // Express streams depend on the most.
        let by_class_ms = state
            .uptime
            .express
            .until_ms()
            .saturating_sub(MARGIN_MS + state.lease_ms);
        match state.uptime.full.until_ms().max(by_class_ms) {
            0 => self.0.started.elapsed(),
            until_ms => Duration::from_millis(now_ms.saturating_sub(until_ms)),
        }
    }

    /// Whether this node knows that the cluster has had a stream with a TTL.
    pub fn are_in_use(&self) -> bool {
        let has_seen_ttl = self.0.state.lock().has_seen_ttl;
        has_seen_ttl || matches!(self.0.meta.state().uptime(), Ok(Some(_)))
    }

    /// [`Meter::holdup`] of a standalone node.
    pub fn holdup(&self) -> Option<String> {
        self.0.meter.lock().holdup(Instant::now())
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

    /// For a request whose stream is not known yet. It stops the full uptime, so keep it only while waiting for the metadata.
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
        let clock_ms = match record.ttl_ms() {
            Some(ttl_ms) => self.0.clock.time_for_age(ttl_ms),
            None => self.0.clock.time_for_deadline(record.created_at_ms),
        };
        let Some(mut now_ms) = clock_ms.filter(|now_ms| at_ms <= *now_ms) else {
            return Ok(None);
        };
        if let Some(ttl_ms) = record.ttl_ms() {
            let recorded = self.0.meta.state().uptime()?.unwrap_or_default();
            let class = self.class_of(record)?;
            let mut state = self.0.state.lock();
            state.has_seen_ttl = true;
            if state.is_used(record.id) && !planted(Bug::BacklogExpires) {
                return Ok(None);
            }
            let used_ms = at_ms.saturating_sub(ttl_ms).saturating_sub(ttl_slack_ms(ttl_ms));
            let evidence = Evidence::of(recorded, &state.uptime, class, state.lease_ms);
            now_ms = now_ms.min(evidence.idle_until_ms(used_ms, record.created_at_ms.min(at_ms)));
        }
        Ok((at_ms <= now_ms).then_some(ExpireStream {
            stream: record.id,
            now_ms,
        }))
    }

    /// The class whose uptime counts for the stream. `None` while its channel is unserved.
    fn class_of(&self, record: &StreamRecord) -> Result<Option<StorageClass>, StoreError> {
        let channels = self.0.meta.state().cached_channels()?;
        let open = channels
            .iter()
            .find(|it| record.open.is_some_and(|open| open.channel == it.channel));
        Ok(match open {
            Some(channel) if channel.is_unserved() => None,
            Some(channel) if channel.class == StorageClass::Express => Some(StorageClass::Express),
            _ => Some(record.config.storage_class),
        })
    }

    /// For this node's heartbeat.
    pub fn report(&self) -> Report {
        let now_ms = self.now_ms();
        self.0.state.lock().report(now_ms)
    }

    /// Takes the leader's answer to a heartbeat.
    pub fn add_uptime(&self, periods: Periods, lease_ms: u64) {
        let mut state = self.0.state.lock();
        state.add_uptime(periods);
        state.lease_ms = lease_ms;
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

/// The uptime that counts for one stream.
struct Evidence {
    full: Uptime,
    of_class: Uptime,
    lease_ms: u64,
}

impl Evidence {
    fn of(recorded: Uptimes, recent: &Uptimes, class: Option<StorageClass>, lease_ms: u64) -> Self {
        Self {
            full: recorded.full.followed_by(&recent.full),
            of_class: match class {
                Some(StorageClass::Standard) => recorded.standard.followed_by(&recent.standard),
                Some(StorageClass::Express) => recorded.express.followed_by(&recent.express),
                None => Uptime::default(),
            },
            lease_ms,
        }
    }

    fn idle_until_ms(&self, used_ms: u64, created_ms: u64) -> u64 {
        let by_class_ms = idle_until_ms(&self.of_class, used_ms, created_ms);
        idle_until_ms(&self.full, used_ms, created_ms)
            .max(by_class_ms.saturating_sub(MARGIN_MS + self.lease_ms))
    }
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
    use millrace_metadata::record::Period;

    use super::*;

    #[test]
    fn only_an_outage_of_its_own_class_postpones_a_stream_by_more_than_the_margin() {
        let until = |until_ms| Uptime {
            periods: vec![Period {
                since_ms: 0,
                until_ms,
            }],
        };
        let idle_until_ms = |full_ms, class| {
            let recent = Uptimes {
                full: until(full_ms),
                standard: until(500_000),
                express: until(200_000),
            };
            Evidence::of(Uptimes::default(), &recent, class, 6_000).idle_until_ms(5_000, 0)
        };
        assert_eq!(idle_until_ms(490_000, Some(StorageClass::Standard)), 490_000);
        assert_eq!(idle_until_ms(10_000, Some(StorageClass::Standard)), 454_000);
        assert_eq!(idle_until_ms(10_000, Some(StorageClass::Express)), 154_000);
        assert_eq!(idle_until_ms(10_000, None), 10_000);
    }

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
