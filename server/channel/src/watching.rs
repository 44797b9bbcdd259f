//! Turns a channel's acknowledgements into [prompt events](crate::prompt) for watches, and into
//! [noted tails](crate::acked_tails) for queues.
//!
//! Each active stream remembers its watches until those of its basin change, so most appends read no metadata.
//!
//! An event waits for the acknowledgement. Durability is not enough, because a withdrawn move discards durable records.

use std::collections::hash_map::Entry;
use std::future::pending;
use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{BasinId, StreamId};
use millrace_metadata::error::StoreError;
use millrace_metadata::record::prefix_tree::Tree;
use millrace_metadata::record::tenant::Shares;
use millrace_metadata::record::watch::Identity;
use millrace_raft::group::Meta;
use millrace_raft::store::changed::{ChangeFeed, Changed};
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::sync::watch;

use crate::acked_tails::{AckedTails, QueueKey};
use crate::prompt::PromptEvents;
use crate::state::ChannelState;
use crate::streamlet::{Streamlet, Streamlets};

/// Streams whose queues one turn of the channel looks up, so that appends go on meanwhile.
const NOTED_PER_TURN: usize = 64;

/// What a streamlet knows of its watches.
#[derive(Default)]
pub struct Watchers {
    generation: u64,
    /// The stream's basin, and the revision of its watches that was read.
    revision: Option<(BasinId, u64)>,
    watched: Option<Box<Watched>>,
}

struct Watched {
    identity: Identity,
    watches: Vec<(StreamId, Shares)>,
    queues: Vec<QueueKey>,
}

pub struct Watching {
    meta: Meta,
    events: Arc<PromptEvents>,
    tails: Arc<AckedTails>,
    changed: watch::Receiver<()>,
    /// Counts the changes of the cluster's watches, from 1.
    generation: u64,
    has_watches: bool,
    /// The revisions of the basins that were asked for in this generation.
    revisions: FxHashMap<BasinId, Option<u64>>,
    queue_prefixes: ChangeFeed<(Tree, Vec<u8>)>,
    /// The generation in which `queue_prefixes` was last taken.
    noted_generation: u64,
    /// Streams with unflushed records of which a queue may not know.
    unnoted: Vec<StreamId>,
}

impl Watching {
    pub fn new(meta: Meta, events: Arc<PromptEvents>, tails: Arc<AckedTails>) -> Self {
        let mut changed = meta.watches_changed();
        changed.mark_changed();
        Self {
            queue_prefixes: meta.changed_queue_prefixes(),
            noted_generation: 0,
            unnoted: Vec::new(),
            meta,
            events,
            tails,
            changed,
            generation: 0,
            has_watches: false,
            revisions: FxHashMap::default(),
        }
    }

    /// Whether the cluster has any watch or queue.
    pub(crate) fn has_watches(&mut self) -> bool {
        if self.changed.has_changed().unwrap_or(false) {
            self.changed.mark_unchanged();
            self.generation += 1;
            self.revisions = FxHashMap::default();
            // After an error, `update` reports it.
            self.has_watches = !self
                .meta
                .state()
                .watch_totals()
                .is_ok_and(|it| it.watches + it.queues == 0);
        }
        self.has_watches
    }

    /// Queues events for the streams that were acknowledged since the last call.
    pub(crate) fn report(&mut self, state: &mut ChannelState) {
        let (acknowledged, streams) = state.take_changed();
        if acknowledged.len() == 0 || !self.has_watches() {
            return;
        }
        for stream in acknowledged {
            let Some(streamlet) = streams.get_mut(&stream) else {
                continue;
            };
            // An answer may be for a stream that has left and is coming back, with records that can still be discarded.
            if streamlet.is_undecided && !planted(Bug::EventWhileUndecided) {
                continue;
            }
            if streamlet.watchers.generation != self.generation
                && let Err(error) = self.update(stream, &mut streamlet.watchers)
            {
                tracing::error!(%stream, %error, "failed to read the watches of a stream");
            }
            self.push(stream, streamlet);
        }
    }

    /// Resolves when [`Self::note_unflushed`] may have something to do. Cancel safe.
    pub(crate) async fn may_have_unnoted(&mut self) {
        if !self.unnoted.is_empty() || self.noted_generation != self.generation {
            return tokio::task::yield_now().await;
        }
        match self.changed.changed().await {
            Ok(()) => self.changed.mark_changed(),
            Err(_) => pending().await,
        }
    }

    /// Notes some of the tails that no acknowledgement has noted, so that their queues do not wait for a flush: those that
    /// a takeover has recovered, and those that were acknowledged before this node knew of a new queue.
    pub(crate) fn note_unflushed(&mut self, state: &mut ChannelState) {
        self.has_watches();
        let streams = state.streams_mut();
        if self.noted_generation != self.generation {
            self.find_unnoted(streams);
        }
        if self.unnoted.is_empty() {
            return;
        }
        for stream in self
            .unnoted
            .split_off(self.unnoted.len().saturating_sub(NOTED_PER_TURN))
        {
            let Some(streamlet) = streams.get_mut(&stream).filter(|it| !it.is_undecided) else {
                continue;
            };
            if let Err(error) = self.update(stream, &mut streamlet.watchers) {
                tracing::error!(%stream, %error, "failed to read the queues of a stream");
            }
            for queue in streamlet.watchers.watched.iter().flat_map(|it| &it.queues) {
                self.tails.note(*queue, stream, streamlet.tail().seq_num);
            }
        }
    }

    fn find_unnoted(&mut self, streams: &Streamlets) {
        self.noted_generation = self.generation;
        let basins: Option<FxHashSet<_>> = match self.queue_prefixes.take() {
            Changed::All => None,
            Changed::Keys(keys) if keys.is_empty() => return,
            Changed::Keys(keys) => Some(keys.iter().map(|(tree, _)| tree.basin).collect()),
        };
        // The feed may be ahead of the signal that begins a generation.
        self.revisions = FxHashMap::default();
        if self.meta.state().watch_totals().is_ok_and(|it| it.queues == 0) {
            return;
        }
        let unflushed = streams.iter().filter(|(_, it)| {
            it.tail() != it.flushed() && basins.as_ref().is_none_or(|basins| basins.contains(&it.basin))
        });
        self.unnoted.extend(unflushed.map(|(stream, _)| *stream));
        self.unnoted.sort_unstable();
        self.unnoted.dedup();
    }

    fn update(&mut self, stream: StreamId, watchers: &mut Watchers) -> Result<(), StoreError> {
        if let Some((basin, revision)) = watchers.revision
            && self.revision(basin)? == Some(revision)
        {
            watchers.generation = self.generation;
            return Ok(());
        }
        let (state, mut revision, mut watched) = (self.meta.state(), None, None);
        if let Some(record) = state.stream_by_id(stream)? {
            // The revision comes first, so that the watches are at least as new.
            revision = state.watch_revision(record.basin)?.map(|it| (record.basin, it));
            let mut watches = state.watches_of(record.basin, &record.name)?;
            let mut queues = state.queues_of(record.basin, &record.name)?;
            for list in [&mut watches, &mut queues] {
                list.retain(|(_, watch)| record.is_watchable() && !watch.outbox_only);
            }
            watched = (watches.len() + queues.len() > 0).then(|| {
                let watches = watches
                    .iter()
                    .map(|(id, watch)| (*id, watch.shares(record.basin)));
                Box::new(Watched {
                    identity: record.identity(),
                    watches: watches.collect(),
                    queues: queues.iter().map(|(id, _)| (record.basin, *id)).collect(),
                })
            });
        }
        *watchers = Watchers {
            generation: self.generation,
            revision,
            watched,
        };
        Ok(())
    }

    fn revision(&mut self, basin: BasinId) -> Result<Option<u64>, StoreError> {
        Ok(match self.revisions.entry(basin) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => *unknown.insert(self.meta.state().watch_revision(basin)?),
        })
    }

    fn push(&self, stream: StreamId, streamlet: &Streamlet) {
        let Some(Watched {
            identity,
            watches,
            queues,
        }) = streamlet.watchers.watched.as_deref()
        else {
            return;
        };
        for queue in queues {
            self.tails.note(*queue, stream, streamlet.tail().seq_num);
        }
        if watches.is_empty() {
            return;
        }
        let mut queues = self.events.queues.lock();
        if queues.is_empty() {
            self.events.arrived.notify_one();
        }
        let event = identity.event(streamlet.tail().seq_num, streamlet.closed_at(), false);
        for watch in watches {
            queues.push(*watch, stream, event.clone());
        }
    }
}
