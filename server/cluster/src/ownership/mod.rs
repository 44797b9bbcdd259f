//! The channels that this node owns: takes over those that it is to own, gives back those that it is not.
//!
//! - What is wanted comes from the leader of the metadata group. Whether the node may have a channel, the group
//!   decides when the node asks for it.
//! - A channel is given back after its task has stopped for good, with everything that it acknowledged durable.
//! - A channel that cannot be written here is given up, so that another node may try.
//! - A channel that is closing is emptied and retired: see `closing`.

mod closing;
mod giving_up;
mod registration;
mod unwritable;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, ChunkSeq, Epoch};
use millrace_metadata::command::{ReleaseChannels, ReleasedChannel};
use millrace_metadata::query::ChannelRecord;
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::deadline::sleep_until;
use millrace_server_base::env::Env;
use millrace_server_base::traces::{Traced, WORK};
use millrace_server_base::usage::Usage;
use millrace_server_channel::claims::Claims;
use millrace_server_channel::flusher::Flusher;
use millrace_server_channel::flushing::Flushing;
use millrace_server_channel::gate::Gate;
use millrace_server_channel::gc::Garbage;
use millrace_server_channel::handle::ChannelHandle;
use millrace_server_channel::lease::Lease;
use millrace_server_channel::loads::Loads;
use millrace_server_channel::peer::channels::{Channels, Owned};
use millrace_server_channel::recovery::{self, Owner, RecoveryError, TakenOver};
use millrace_server_channel::speculation::departures::Departures;
use millrace_server_channel::state::ChannelLimits;
use millrace_server_channel::task::{ChannelTask, Ended, Waiting};
use millrace_server_channel::wals::{NoWal, Wals};
use millrace_server_channel::watching::Watching;
use millrace_server_stores::can_hold_an_epoch;
use millrace_server_stores::express::ExpressZones;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::field::Empty;

use self::closing::Closer;
pub use self::registration::Registration;

/// Before a take-over that failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The group has this long to take a release; afterwards the channel waits for the lease to run out.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// A channel that storage takes nothing of for this long is left to another node.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// A channel that was given up here is left to others for this long.
const EXCLUDE_FOR: Duration = Duration::from_secs(30);

/// What every channel of the node is made with.
#[derive(Clone)]
pub struct Parts {
    pub env: Env,
    pub meta: Meta,
    pub wals: Wals,
    pub claims: Claims,
    pub express: Option<ExpressZones>,
    pub flusher: Flusher,
    pub garbage: Garbage,
    pub limits: ClassLimits,
    pub idle_timeout: Duration,
    pub channels: Channels,
    pub usage: Usage,
    pub lease: Lease,
    /// Whether there is anybody to leave a channel to.
    pub in_cluster: bool,
}

/// What channels of each class are bounded by.
#[derive(Clone)]
pub struct ClassLimits {
    pub standard: ChannelLimits,
    pub express: ChannelLimits,
    /// Channels that share the node's memory for records as the limits say.
    pub expected: usize,
}

impl ClassLimits {
    /// Of the next channel. One more than expected gets a smaller share, so that very many take little more together.
    fn of(&self, class: StorageClass, owned: usize) -> ChannelLimits {
        let limits = match class {
            StorageClass::Standard => &self.standard,
            StorageClass::Express => &self.express,
        };
        ChannelLimits {
            recent_bytes: limits.recent_bytes * self.expected / self.expected.max(owned + 1),
            ..limits.clone()
        }
    }
}

/// One registration of the node as an owner of channels.
pub struct Ownership {
    parts: Parts,
    registration: Registration,
    assigned: watch::Receiver<BTreeSet<ChannelId>>,
    /// Until when, and whether they are left to other nodes.
    excluded_until: BTreeMap<ChannelId, (Instant, bool)>,
    /// Since when every takeover of an assigned channel has failed.
    failing_since: BTreeMap<ChannelId, Instant>,
    running: BTreeMap<ChannelId, CancellationToken>,
    tasks: JoinSet<(ChannelId, Exit)>,
}

/// How a channel left this node.
enum Exit {
    Stopped(Epoch, Option<ChunkSeq>),
    Fenced(Epoch, String),
    Stuck(Epoch),
    Unflushable(Epoch, String),
    Failed(RecoveryError),
}

/// What only a node that is alone has to know: it has nobody to leave a channel to.
#[derive(Debug)]
pub enum ExitReason {
    /// Another process writes in a channel that metadata say is this node's.
    Fenced {
        channel: ChannelId,
        by: String,
    },
    Recovery {
        channel: ChannelId,
        cause: RecoveryError,
    },
    /// What was acknowledged cannot be put into segments.
    Unflushable {
        channel: ChannelId,
        why: String,
    },
    Panicked(String),
}

impl Ownership {
    pub fn new(parts: Parts, registration: Registration) -> Self {
        Self {
            parts,
            assigned: registration.assigned(),
            registration,
            excluded_until: BTreeMap::new(),
            failing_since: BTreeMap::new(),
            running: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Until `stop`; then every channel has stopped and was given back. Ends earlier only with trouble, and only where
    /// there is no other node.
    pub async fn run(mut self, stop: CancellationToken) -> Result<(), ExitReason> {
        let mut changed = self.parts.meta.channels_changed();
        let mut beside = JoinSet::new();
        if self.parts.in_cluster {
            beside.spawn(unwritable::watch(self.parts.clone(), self.registration.clone()));
        }
        loop {
            self.reconcile();
            let retry = self.excluded_until.values().map(|(until, _)| *until).min();
            tokio::select! {
                () = stop.cancelled() => break,
                // An error cannot be: the registration is kept here, too.
                Ok(()) = self.assigned.changed() => {}
                Some(ended) = self.tasks.join_next() => {
                    // In one command: with a stalled replica, each takes the whole timeout.
                    let mut stopped = Vec::from_iter(self.ended(ended)?);
                    while let Some(ended) = self.tasks.try_join_next() {
                        stopped.extend(self.ended(ended)?);
                    }
                    self.release(stopped).await;
                }
                Ok(()) = changed.changed() => {
                    let assigned = self.assigned.borrow().clone();
                    self.release_strays(&assigned).await;
                }
                () = sleep_until(retry), if retry.is_some() => self.forget_exclusions(),
            }
        }
        beside.shutdown().await;
        for token in self.running.values() {
            token.cancel();
        }
        self.release_all().await;
        Ok(())
    }

    fn reconcile(&mut self) {
        let assigned = self.assigned.borrow_and_update().clone();
        self.failing_since.retain(|channel, _| assigned.contains(channel));
        for (channel, token) in &self.running {
            if !assigned.contains(channel) {
                token.cancel();
            }
        }
        for channel in assigned {
            let is_free = !self.running.contains_key(&channel) && !self.excluded_until.contains_key(&channel);
            // The assignment is older than the retirement until the next heartbeat.
            let is_retired =
                || matches!(self.parts.meta.state().channel_phase(channel), Ok(Some(it)) if it.is_retired());
            if is_free && !is_retired() {
                let stop = CancellationToken::new();
                self.running.insert(channel, stop.clone());
                let (parts, owner) = (self.parts.clone(), self.registration.owner);
                self.tasks
                    .spawn(async move { (channel, serve(parts, owner, channel, stop).await) });
            }
        }
    }

    /// Returns the channel if it has to be released.
    fn ended(
        &mut self,
        ended: Result<(ChannelId, Exit), tokio::task::JoinError>,
    ) -> Result<Option<ReleasedChannel>, ExitReason> {
        let (channel, gone) = ended.map_err(|panic| ExitReason::Panicked(panic.to_string()))?;
        self.running.remove(&channel);
        let alone = !self.parts.in_cluster;
        match self.unless_failing_for_long(channel, gone) {
            Exit::Stopped(epoch, sealed_end) => return Ok(Some(released(channel, epoch, sealed_end))),
            Exit::Fenced(_, by) if alone => return Err(ExitReason::Fenced { channel, by }),
            Exit::Failed(RecoveryError::Meta(error))
                if error.retryable() && self.parts.meta.store_lease().is_some() =>
            {
                tracing::warn!(%channel, %error, "failed to take over the channel; waiting for the store");
                self.exclude(channel, RETRY_PAUSE);
            }
            // Standard streams do not suffer for what the Express zones lack.
            Exit::Failed(cause) if alone && !self.is_express(channel) => {
                return Err(ExitReason::Recovery { channel, cause });
            }
            Exit::Fenced(epoch, by) => {
                tracing::info!(%channel, %epoch, by, "released a channel that another node has taken over");
                self.exclude(channel, RETRY_PAUSE);
                // If the group still names this node as the owner, nobody else serves the channel.
                return Ok(Some(released(channel, epoch, None)));
            }
            Exit::Unflushable(_, why) if alone => return Err(ExitReason::Unflushable { channel, why }),
            Exit::Unflushable(epoch, why) => {
                tracing::error!(%channel, %epoch, why, "released a channel that this node cannot flush");
                self.exclude(channel, EXCLUDE_FOR);
                return Ok(Some(released(channel, epoch, None)));
            }
            Exit::Stuck(epoch) => {
                tracing::warn!(%channel, %epoch, "released a channel that this node cannot write to");
                self.exclude(channel, EXCLUDE_FOR);
                return Ok(Some(released(channel, epoch, None)));
            }
            Exit::Failed(error @ RecoveryError::NoWal(NoWal::NoExpress(_))) => {
                tracing::error!(%channel, %error, "this node cannot take over the channel");
                self.exclude(channel, EXCLUDE_FOR);
            }
            Exit::Failed(error) => {
                tracing::warn!(%channel, %error, "failed to take over the channel");
                self.exclude(channel, RETRY_PAUSE);
            }
        }
        Ok(None)
    }

    fn is_express(&self, channel: ChannelId) -> bool {
        self.parts.wals.class(channel) == Ok(StorageClass::Express)
    }

    /// Leaves the channel to others for a while, or only pauses before the next attempt.
    fn exclude(&mut self, channel: ChannelId, wait: Duration) {
        let until = Instant::now() + wait;
        self.excluded_until.insert(channel, (until, wait >= EXCLUDE_FOR));
        self.tell_exclusions();
    }

    fn forget_exclusions(&mut self) {
        let now = Instant::now();
        self.excluded_until.retain(|_, (until, _)| *until > now);
        self.tell_exclusions();
    }

    fn tell_exclusions(&self) {
        let left_to_others = self.excluded_until.iter().filter(|(_, (_, left))| *left);
        let channels = left_to_others.map(|(channel, _)| *channel).collect();
        self.registration.exclude(channels);
    }

    /// Gives back what the group says is this registration's and nobody serves or wants here: an assignment may be decided after
    /// whoever asked for it was told to stop.
    async fn release_strays(&self, assigned: &BTreeSet<ChannelId>) {
        if !self.parts.in_cluster {
            return;
        }
        let Ok(channels) = self.parts.meta.state().channels() else {
            return;
        };
        let own = |record: &ChannelRecord| {
            let owner = record.owner.map(|owner| (owner.node, owner.incarnation));
            owner == Some((self.registration.owner.node, self.registration.owner.incarnation))
        };
        let strays = channels.iter().filter(|record| {
            own(record) && !self.running.contains_key(&record.channel) && !assigned.contains(&record.channel)
        });
        let strays = strays.map(|record| released(record.channel, record.epoch, None));
        self.release(strays.collect()).await;
    }

    /// Tells the group that the channels have no owner. What becomes of it does not matter here: they have stopped for
    /// good, and without a release they are free when the lease has run out.
    ///
    /// `false` if the group did not answer in time.
    async fn release(&self, channels: Vec<ReleasedChannel>) -> bool {
        if channels.is_empty() {
            return true;
        }
        let command = ReleaseChannels {
            node: self.registration.owner.node,
            incarnation: self.registration.owner.incarnation,
            channels,
        };
        match timeout(RELEASE_TIMEOUT, self.parts.meta.propose(command)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "failed to release channels; they stay unavailable until the lease expires");
            }
            Err(_) => {
                tracing::warn!("timed out releasing channels; they stay unavailable until the lease expires");
                return false;
            }
        }
        true
    }

    /// Waits for every channel to stop, and gives them back in one command.
    async fn release_all(&mut self) {
        let mut stopped = Vec::new();
        while let Some(ended) = self.tasks.join_next().await {
            match ended {
                Ok((channel, Exit::Stopped(epoch, sealed_end))) => {
                    stopped.push(released(channel, epoch, sealed_end));
                }
                Ok((channel, Exit::Stuck(epoch) | Exit::Fenced(epoch, _) | Exit::Unflushable(epoch, _))) => {
                    stopped.push(released(channel, epoch, None));
                }
                Ok((_, Exit::Failed(_))) => {}
                Err(panic) => tracing::error!(%panic, "a channel failed"),
            }
        }
        // A standalone node does this too: with the recorded ends, its next start notices chunks that are lost.
        let is_answered = self.release(stopped).await;
        self.running.clear();
        // Without a quorum, this would wait as long again for the same channels.
        if is_answered {
            self.release_strays(&BTreeSet::new()).await;
        }
    }
}

fn released(channel: ChannelId, epoch: Epoch, sealed_end: Option<ChunkSeq>) -> ReleasedChannel {
    ReleasedChannel {
        channel,
        epoch,
        sealed_end,
    }
}

/// Takes the channel over and serves it until it is told to stop or cannot go on.
async fn serve(parts: Parts, owner: Owner, channel: ChannelId, stop: CancellationToken) -> Exit {
    let span = tracing::info_span!(target: WORK, parent: None, "takeover", millrace.channel = i64::from(channel.0),
        millrace.epoch = Empty, millrace.streams = Empty, millrace.bytes = Empty);
    let taken = tokio::select! {
        taken = take_over(&parts, owner, channel).traced(span) => match taken {
            Ok(taken) => taken,
            Err(error) => return Exit::Failed(error),
        },
        // Nothing is served yet; the epoch, if there is one, is void.
        () = stop.cancelled() => return Exit::Stopped(giving_up::epoch(&parts, channel), None),
        () = giving_up::stores_are_lost(&parts, channel) => return Exit::Stuck(giving_up::epoch(&parts, channel)),
    };
    let (handle, requests) = ChannelHandle::new(channel);
    let stats = parts.channels.stats(channel);
    // This node may have served the channel before, with other streams.
    *stats.loads.lock() = Loads::default();
    let closer = Closer {
        meta: parts.meta.clone(),
        channels: parts.channels.clone(),
        handle: handle.clone(),
        stop: stop.clone(),
    };
    let epoch = taken.epoch;
    let progress = taken.writer.progress();
    let mut task = ChannelTask {
        id: channel,
        epoch,
        clock: parts.flusher.clock.clone(),
        meta: parts.meta.clone(),
        gate: Gate::new(
            taken.state.chunk_bytes(),
            taken.writer.inflight_chunks(),
            Instant::now(),
        ),
        state: taken.state,
        writer: taken.writer,
        written: taken.written,
        departures: Departures::new(channel, epoch),
        router: parts.channels.router(),
        requests,
        idle_timeout: parts.idle_timeout,
        stop: stop.clone(),
        stats: stats.clone(),
        usage: parts.usage.clone(),
        watching: Watching::new(
            parts.meta.clone(),
            parts.channels.prompt_events().clone(),
            parts.channels.acked_tails().clone(),
        ),
        waiting: Waiting::default(),
        lease: parts.lease.clone(),
        stuck_after: parts.in_cluster.then_some(STUCK_AFTER),
        flushing: Flushing::new(
            parts.flusher.clone(),
            parts.garbage.clone(),
            taken.oldest_replayed,
        ),
        confirmed: None,
    };
    task.flushing.release_before(taken.checkpoint);
    task.close_deleted(taken.deleting);
    parts.channels.insert(Owned {
        epoch,
        handle,
        stats,
        progress,
        lease: parts.lease.clone(),
    });
    // A task of its own, so that the channel's turns do not poll it.
    let mut beside = JoinSet::new();
    if parts.in_cluster {
        beside.spawn(closer.run());
    }
    let ended = {
        let (run, replaced) = (
            millrace_relay::run(task.run()),
            zones_replaced(&parts, channel, epoch),
        );
        tokio::pin!(run);
        tokio::select! {
            ended = &mut run => ended,
            () = replaced => {
                tracing::info!(%channel, %epoch, "a zone was replaced; the channel is starting a new epoch");
                stop.cancel();
                run.await
            }
        }
    };
    parts.channels.remove(channel, epoch);
    beside.shutdown().await;
    if let Ended::Stopped {
        sealed_end: Some(end),
    } = ended
    {
        closing::retire(&parts, channel, epoch, end).await;
    }
    match ended {
        Ended::Stopped { sealed_end } => Exit::Stopped(epoch, sealed_end),
        Ended::Fenced(by) => Exit::Fenced(epoch, format!("{by:?}")),
        Ended::Replaced(later) => Exit::Fenced(epoch, format!("epoch {later}")),
        Ended::Stuck => Exit::Stuck(epoch),
        Ended::Unflushable(why) => Exit::Unflushable(epoch, why),
    }
}

/// Takes the channel over, from the start again when its zones change under way.
async fn take_over(parts: &Parts, owner: Owner, channel: ChannelId) -> Result<TakenOver, RecoveryError> {
    // What an old copy of metadata says of a channel is not to be written down anywhere.
    parts.claims.renew(Duration::MAX).await?;
    if parts.wals.class(channel) == Err(NoWal::Unknown(channel)) {
        // The leader knows it already.
        parts.meta.linearize().await?;
    }
    let class = parts.wals.class(channel)?;
    loop {
        let mut changed = parts.wals.changed();
        if let Some(zones) = parts.express.as_ref().filter(|_| class == StorageClass::Express) {
            zones.confirm().await;
        }
        let wal = match parts.wals.of_channel(channel) {
            // This node hears of its zones in a moment.
            Err(NoWal::NoExpress(_)) if parts.express.is_some() => {
                if changed.changed().await.is_err() {
                    return Err(NoWal::NoExpress(channel).into());
                }
                continue;
            }
            wal => wal?,
        };
        if class == StorageClass::Express && parts.express.is_some() && !can_hold_an_epoch(&wal.gens()) {
            tracing::warn!(%channel, "the channel waits until a lost zone is replaced with `millrace cluster zones replace ZONE`");
            if changed.changed().await.is_err() {
                return Err(NoWal::NoExpress(channel).into());
            }
            continue;
        }
        let taken = recovery::take_over(
            channel,
            owner,
            wal.gens(),
            parts.limits.of(class, parts.channels.owned().len()),
            &parts.env,
            &parts.meta,
            &wal,
        );
        tokio::select! {
            taken = taken => match taken {
                // Refused under zones that metadata do not have any more: this node hears of it in a moment.
                Err(RecoveryError::Meta(MetaError::Refused(Refused::Invalid(why)))) => {
                    tracing::info!(%channel, why, "the channel's zones may have changed");
                    if timeout(RETRY_PAUSE, changed.changed()).await.is_err() {
                        return Err(MetaError::Refused(Refused::Invalid(why)).into());
                    }
                }
                taken => return taken,
            },
            Ok(()) = changed.changed() => {}
        }
    }
}

/// Resolves when new epochs of the channel are written under other zones than this one.
async fn zones_replaced(parts: &Parts, channel: ChannelId, epoch: Epoch) {
    let mut changed = parts.wals.changed();
    loop {
        let record = parts.meta.state().channel(channel).ok().flatten();
        let now = parts.wals.of_channel(channel).map(|wal| wal.gens());
        if let (Some(record), Ok(now)) = (record, now)
            && record.epoch == epoch
            && record.gens != now
        {
            return;
        }
        if changed.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests;
