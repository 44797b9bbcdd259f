//! The background work for TTLs: commits renewals in batches, extends this node's period, and records the uptime.
//!
//! The leader starts a new period after an election or the loss of a node. The periods are recorded each minute, so
//! that restarts pause a long TTL instead of resetting it.

use std::time::Duration;

use futures::future::try_join_all;
use futures::{FutureExt, StreamExt, stream};
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{Incarnation, StreamId};
use millrace_metadata::command::{BULK_STREAMS_MAX, RenewStream, RenewStreams, SetUptime};
use millrace_metadata::error::StoreError;
use millrace_metadata::record::Uptimes;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_raft::group::Role;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::state::RELAY_AFTER_MS;
use super::{Availability, Awaited, LivingNode, Ttls, renewal_due_ms};
use crate::env::Env;
use crate::lifecycle::Lifecycle;
use crate::runner::TaskHealth;

const TICK: Duration = Duration::from_millis(100);
/// Background renewals per tick. The rest waits, so that requests' commands are not queued behind it.
const RENEWALS_PER_TICK: usize = 4 * BULK_STREAMS_MAX;
/// Batches in flight for waiting requests. They fit into one write of the Raft log.
const AWAITED_BATCHES_MAX: usize = 64;
/// A crash of all nodes counts up to this much earlier uptime as an outage.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);

pub struct TtlTask {
    pub(super) ttls: Ttls,
    pub(super) queue: mpsc::Receiver<Awaited>,
}

impl TtlTask {
    /// Runs until it is dropped. `availability` need not consider the lifecycle.
    pub async fn run(
        self,
        env: Env,
        lifecycle: Lifecycle,
        in_cluster: bool,
        availability: impl Fn() -> Availability,
        health: TaskHealth,
    ) {
        let Self { ttls, mut queue } = self;
        let batches = stream::poll_fn(move |cx| queue.poll_recv(cx)).ready_chunks(BULK_STREAMS_MAX);
        let awaited = batches
            .for_each_concurrent(AWAITED_BATCHES_MAX, |batch| ttls.renew_awaited(batch))
            .boxed();
        let ticks = async {
            lifecycle.readied().await;
            loop {
                let mut availability = availability();
                availability.is_serving &= lifecycle.is_ready();
                let now_ms = ttls.now_ms();
                ttls.0.state.lock().tick(now_ms, env.ambient.boot(), availability);
                if !in_cluster {
                    ttls.meter_alone(now_ms);
                }
                sleep(TICK).await;
            }
        };
        let renewals = async {
            lifecycle.readied().await;
            let mut was_ok = true;
            loop {
                sleep(TICK).await;
                let renewed = ttls.renew_due().await;
                health.record(0, renewed.as_ref().err());
                if std::mem::replace(&mut was_ok, renewed.is_ok())
                    && let Err(error) = renewed
                {
                    tracing::warn!(%error, "failed to renew TTLs; expiry is postponed until a retry succeeds");
                }
            }
        };
        let records = async {
            loop {
                sleep(RECORD_INTERVAL).await;
                ttls.record_uptime(in_cluster).await;
            }
        };
        tokio::join!(awaited, ticks, renewals, records, ttls.hold_unserved(in_cluster));
    }
}

impl Ttls {
    fn meter_alone(&self, now_ms: u64) {
        // An error ends the node.
        let Ok(channels) = self.0.meta.state().cached_channels() else {
            return;
        };
        let node = LivingNode {
            node: self.0.meta.node(),
            incarnation: Incarnation::NONE,
            heard: Some((self.report(), Duration::ZERO)),
            address: "",
        };
        let periods = self
            .0
            .meter
            .lock()
            .observe(&[node], &channels, now_ms, Instant::now());
        self.add_uptime(periods, 0);
    }

    /// The renewals that this node has failed to commit for a while, for the leader to commit.
    pub fn overdue_renewals(&self) -> Result<Vec<RenewStream>, StoreError> {
        self.renewals_due(self.now_ms().saturating_sub(RELAY_AFTER_MS))
    }

    /// The leader has committed these. This node's metadata may never show that.
    pub fn renewed_by_leader(&self, renewals: &[RenewStream]) {
        let mut state = self.0.state.lock();
        for renewal in renewals {
            state.covered(renewal.stream, renewal.now_ms + 1);
        }
    }

    fn renewals_due(&self, by_ms: u64) -> Result<Vec<RenewStream>, StoreError> {
        let due = self.0.state.lock().due(by_ms, RENEWALS_PER_TICK);
        let mut renewals = Vec::new();
        for stream in due {
            renewals.extend(self.refresh(stream)?);
        }
        Ok(renewals)
    }

    async fn renew_awaited(&self, batch: Vec<Awaited>) {
        let (renewals, waiting): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        // After a failure the background renewal retries, and logs the error.
        if self.commit(&renewals).await.is_ok() {
            for done in waiting {
                let _ = done.send(());
            }
        }
    }

    async fn renew_due(&self) -> Result<(), MetaError> {
        let renewals = self.renewals_due(self.now_ms())?;
        let commits: Vec<_> = renewals
            .chunks(BULK_STREAMS_MAX)
            .map(|batch| self.commit(batch))
            .collect();
        try_join_all(commits).await?;
        for renewal in renewals {
            self.refresh(renewal.stream)?;
        }
        Ok(())
    }

    /// Reads the stream's deadline, and returns the renewal that it still needs.
    fn refresh(&self, stream: StreamId) -> Result<Option<RenewStream>, StoreError> {
        let record = self.0.meta.state().stream_by_id(stream)?;
        let due_ms = record
            .as_ref()
            .and_then(renewal_due_ms)
            .filter(|_| !planted(Bug::RenewalUncommitted));
        let (now_ms, mut state) = (self.now_ms(), self.0.state.lock());
        state.covered(stream, due_ms.unwrap_or(u64::MAX));
        // Finishing a fork resets its deadline, which would undo a renewal ahead of time.
        let latest_ms = if record.is_some_and(|it| it.is_forking()) {
            now_ms
        } else {
            u64::MAX
        };
        let used_ms = state.renewal_ms(stream, now_ms);
        Ok(used_ms.map(|used_ms| RenewStream {
            stream,
            now_ms: used_ms.min(latest_ms),
        }))
    }

    async fn commit(&self, renewals: &[RenewStream]) -> Result<(), MetaError> {
        let streams = renewals.to_vec();
        let committed = self.0.meta.propose(RenewStreams { streams }).await;
        committed.inspect_err(|_| self.0.state.lock().interrupt())
    }

    /// Lets a long TTL end although nodes restart. A cluster that never had a TTL writes nothing.
    pub async fn record_uptime(&self, in_cluster: bool) {
        if let Err(error) = self.try_record_uptime(in_cluster).await {
            tracing::warn!(%error, "failed to record the uptime; TTLs may end later after a restart");
        }
    }

    /// Whether this node does what only one node of a cluster has to.
    pub(super) fn is_responsible(&self, in_cluster: bool) -> bool {
        !in_cluster || self.0.meta.metrics().role == Role::Leader
    }

    async fn try_record_uptime(&self, in_cluster: bool) -> Result<(), MetaError> {
        let meta = &self.0.meta;
        let (recorded, version) = (meta.state().uptime()?, meta.version()?);
        let is_responsible = match recorded {
            Some(_) => self.is_responsible(in_cluster),
            None => self.0.state.lock().has_seen_ttl,
        };
        let mut recent = self.0.state.lock().uptime.clone();
        if !version.has(Feature::ClassUptime) {
            recent = Uptimes {
                full: recent.full,
                ..Uptimes::default()
            };
        }
        if is_responsible && recent != Uptimes::default() {
            let uptime = recorded.unwrap_or_default().updated(&recent);
            meta.propose(SetUptime { uptime }).await?;
        }
        Ok(())
    }
}
