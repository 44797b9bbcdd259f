//! The way to every channel: to those that this node owns, and to others through their owners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, Epoch, NodeId, StreamId};
use millrace_metadata::error::StoreError;
use millrace_raft::group::Meta;
use millrace_server_base::metrics::{Registry, Samples};
use millrace_wal::EpochProgress;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::acked_tails::AckedTails;
use crate::handle::{ChannelHandle, REFRESH_TIMEOUT};
use crate::lease::Lease;
use crate::message::Refusal;
use crate::moving::Moved;
use crate::peer::directory::Peers;
use crate::peer::rendezvous;
use crate::prompt::PromptEvents;
use crate::speculation::Router;
use crate::stats::{AllStats, ChannelStats};

/// Background tasks do not ask a node again for so long after it has kept one of them waiting.
const SILENT_PAUSE: Duration = Duration::from_secs(15);

/// Every channel of the cell, as this node sees them. Clones share one view.
#[derive(Clone)]
pub struct Channels {
    shared: Arc<Shared>,
}

struct Shared {
    node: NodeId,
    meta: Meta,
    /// Read by every request, and changed when a channel comes or goes.
    owned: ArcSwap<BTreeMap<ChannelId, Owned>>,
    peers: Option<Peers>,
    /// Metered bytes a second of every channel.
    loads: ArcSwap<BTreeMap<ChannelId, u64>>,
    /// Open channels that get no streams; `None` until a leader has said which.
    spare: ArcSwapOption<BTreeSet<ChannelId>>,
    /// The right of this registration of the node to answer for its channels.
    lease: ArcSwap<Lease>,
    /// Tells when this node begins to serve a channel.
    changed: watch::Sender<()>,
    stats: AllStats,
    prompt_events: Arc<PromptEvents>,
    acked_tails: Arc<AckedTails>,
    /// See [`Channels::tell`].
    silent_until: Mutex<BTreeMap<NodeId, Instant>>,
}

/// A channel that this node serves.
#[derive(Clone)]
pub struct Owned {
    pub epoch: Epoch,
    pub handle: ChannelHandle,
    pub stats: Arc<ChannelStats>,
    /// How far the epoch is durable.
    pub progress: EpochProgress,
    /// The right to answer for its streams.
    pub lease: Lease,
}

impl Channels {
    /// Channels of other nodes are reached through `peers`.
    pub fn new(node: NodeId, meta: Meta, peers: Option<Peers>) -> Self {
        Self {
            shared: Arc::new(Shared {
                node,
                meta,
                owned: ArcSwap::default(),
                peers,
                loads: ArcSwap::default(),
                spare: ArcSwapOption::empty(),
                lease: ArcSwap::from_pointee(Lease::always()),
                changed: watch::Sender::new(()),
                stats: AllStats::default(),
                prompt_events: Arc::default(),
                acked_tails: Arc::default(),
                silent_until: Mutex::default(),
            }),
        }
    }

    /// The tails that this node's channels have noted for queues.
    pub fn acked_tails(&self) -> &Arc<AckedTails> {
        &self.shared.acked_tails
    }

    /// The events of watches that this node's channels have queued.
    pub fn prompt_events(&self) -> &Arc<PromptEvents> {
        &self.shared.prompt_events
    }

    /// Another registration of this node begins, with a lease of its own.
    pub fn set_lease(&self, lease: Lease) {
        self.shared.lease.store(Arc::new(lease));
    }

    /// Whether this node may answer for its channels now. In a cluster, a leader with a majority has confirmed that.
    pub fn may_answer(&self) -> bool {
        self.shared.lease.load().is_valid()
    }

    /// The channels that this node serves, and their epochs.
    pub fn owned_epochs(&self) -> Vec<(ChannelId, Epoch)> {
        let owned = self.shared.owned.load();
        owned
            .iter()
            .map(|(channel, owned)| (*channel, owned.epoch))
            .collect()
    }

    /// This node serves the channel from now on.
    pub fn insert(&self, channel: Owned) {
        self.shared.owned.rcu(|owned| {
            let mut owned = BTreeMap::clone(owned);
            owned.insert(channel.handle.id(), channel.clone());
            owned
        });
        self.shared.changed.send_replace(());
    }

    /// This node no longer serves the channel under that epoch.
    pub fn remove(&self, channel: ChannelId, epoch: Epoch) {
        self.shared.owned.rcu(|owned| {
            let mut owned = BTreeMap::clone(owned);
            if owned.get(&channel).is_some_and(|known| known.epoch == epoch) {
                owned.remove(&channel);
            }
            owned
        });
    }

    /// Resolves when this node serves all of these. Cancel safe.
    pub async fn wait_owned(&self, channels: &BTreeSet<ChannelId>) {
        let mut changed = self.shared.changed.subscribe();
        while !channels.iter().all(|channel| self.local(*channel).is_some()) {
            // The sender is in `self`.
            let _ = changed.changed().await;
        }
    }

    /// The counters of a channel on this node.
    pub fn stats(&self, channel: ChannelId) -> Arc<ChannelStats> {
        self.shared.stats.of(channel)
    }

    pub fn register(&self, registry: &mut Registry) {
        self.shared.stats.register(registry);
        let mut metrics = registry.computed(self.clone());
        let help = "Channels owned by this node";
        metrics.gauge("channels_owned", help, |channels| channels.owned().len());
        let help = "Channels of the cluster by storage class and state (open, closing or retired). Every node reports the same values";
        metrics.gauges("channels", help, Self::count_by_state);
        let help = "Open channels of the cluster that get no streams because the load does not need them";
        metrics.gauge("channels_spare", help, |channels| {
            channels.spare().map_or(0, |spare| spare.len())
        });
        let help = "Bytes of durable records in this node's channels that are not yet flushed to segments";
        metrics.gauge("unflushed_bytes", help, |channels| {
            let owned = channels.owned();
            owned.values().map(|owned| owned.stats.unflushed()).sum::<u64>()
        });
        let help = "1 if this node holds a valid lease from a quorum-confirmed leader of the metadata group, otherwise 0";
        metrics.gauge("raft_has_leader", help, |channels| {
            u64::from(channels.shared.meta.metrics().leader.is_some() && channels.may_answer())
        });
    }

    fn count_by_state(&self) -> Samples<u64> {
        let all = self.shared.meta.state().channels().unwrap_or_default();
        let mut samples = Vec::new();
        for class in [StorageClass::Standard, StorageClass::Express] {
            for state in ["open", "closing", "retired"] {
                let count = all
                    .iter()
                    .filter(|it| it.class == class && it.phase.name() == state)
                    .count();
                let labels = vec![("class", class.name().to_owned()), ("state", state.to_owned())];
                samples.push((labels, count as u64));
            }
        }
        samples
    }

    /// Every channel that this node serves.
    pub fn owned(&self) -> Arc<BTreeMap<ChannelId, Owned>> {
        self.shared.owned.load_full()
    }

    /// The channel, if this node serves it.
    pub fn local(&self, channel: ChannelId) -> Option<ChannelHandle> {
        self.shared
            .owned
            .load()
            .get(&channel)
            .map(|owned| owned.handle.clone())
    }

    /// Takes over the loads of all channels, as the leader knows them.
    pub fn set_loads(&self, loads: BTreeMap<ChannelId, u64>) {
        self.shared.loads.store(Arc::new(loads));
    }

    /// Takes over the channels that the leader keeps idle.
    pub fn set_spare(&self, spare: BTreeSet<ChannelId>) {
        self.shared.spare.store(Some(Arc::new(spare)));
    }

    /// `None` until a leader has named them; all open channels are used meanwhile.
    pub fn spare(&self) -> Option<Arc<BTreeSet<ChannelId>>> {
        self.shared.spare.load_full()
    }

    /// A handle on the channel at its owner; `None` while this node knows of no owner.
    pub fn get(&self, channel: ChannelId) -> Result<Option<ChannelHandle>, StoreError> {
        if let Some(handle) = self.local(channel) {
            return Ok(Some(handle));
        }
        let owner = self.shared.meta.state().channel_owner(channel)?;
        Ok(owner.and_then(|owner| self.remote(channel, owner.node)))
    }

    /// [`Self::get`] for a channel that offers streams to others. Unreadable metadata count as no owner.
    pub fn router(&self) -> Router {
        let channels = self.clone();
        Box::new(move |channel| channels.get(channel).ok().flatten())
    }

    fn remote(&self, channel: ChannelId, owner: NodeId) -> Option<ChannelHandle> {
        if owner == self.shared.node {
            return None;
        }
        let peers = self.shared.peers.as_ref()?;
        let known_at = self.shared.meta.applied_index();
        Some(peers.channel(owner, channel).known_at(known_at))
    }

    /// Has the owner act upon the stream's present metadata, for a background task. Returns `false` if it has to be told
    /// again. A node that does not answer costs the tasks one timeout, not one for each of its streams.
    pub async fn tell(&self, owner: &ChannelHandle, stream: StreamId) -> bool {
        let (began, node) = (Instant::now(), owner.owner());
        {
            let mut silent = self.shared.silent_until.lock();
            silent.retain(|_, until| *until > began);
            if node.is_some_and(|node| silent.contains_key(&node)) {
                return false;
            }
        }
        let told = owner.refresh(stream, self.shared.meta.applied_index()).await;
        if let Some(node) = node.filter(|_| told.is_err() && began.elapsed() >= REFRESH_TIMEOUT) {
            tracing::warn!(%node, "an owner did not confirm a change to a stream in time; will retry");
            let until = Instant::now() + SILENT_PAUSE;
            self.shared.silent_until.lock().insert(node, until);
        }
        !told.is_err_and(|refused| refused.is_elsewhere())
    }

    /// Hands a stream over from one channel to another, wherever their owners are.
    pub async fn move_stream(
        &self,
        stream: StreamId,
        from: ChannelId,
        to: ChannelId,
    ) -> Result<Moved, Refusal> {
        let unreadable = |error: StoreError| Refusal::Metadata(error.to_string());
        let owner = self.get(from).map_err(unreadable)?.ok_or(Refusal::Stopped)?;
        let moved = owner.hand_over(stream, to).await?;
        // An owner hears of a stream by its first request, and only one that it has heard of can rest again. If this does
        // not reach it, somebody else's request will, or the next owner finds the stream in the metadata.
        if self.shared.meta.linearize().await.is_ok()
            && let Some(owner) = self.get(to).map_err(unreadable)?
        {
            drop(owner.check_tail(stream).await);
        }
        Ok(moved)
    }

    /// The channel for a stream of the class; `None` if no suitable one has an owner.
    ///
    /// As far as possible it is the same each time, so that the stream's segments lie together and can be compacted.
    pub fn choose(&self, class: StorageClass, stream: StreamId) -> Result<Option<ChannelId>, StoreError> {
        let all = self.shared.meta.state().cached_channels()?;
        let (spare, loads) = (self.spare(), self.shared.loads.load());
        Ok(rendezvous::choose(&all, class, stream, spare.as_deref(), &loads))
    }

    /// A handle on the channel on which a dormant stream of the class is placed.
    pub fn pick(&self, class: StorageClass, stream: StreamId) -> Result<Option<ChannelHandle>, StoreError> {
        match self.choose(class, stream)? {
            Some(channel) => self.get(channel),
            None => Ok(None),
        }
    }
}
