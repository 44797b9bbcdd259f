//! What must hold at every moment of a run, seen from inside: one file each.
//!
//! They look at the metadata of nodes that serve. What only clients can see is judged by their histories.

mod backlog;
mod bucket;
pub mod calm;
mod channels;
mod deletions;
mod durable;
mod ended;
mod epochs;
pub mod index;
mod lives;
mod lookups;
mod names;
pub mod objects;
mod owners;
#[cfg(test)]
mod replica;
mod replicas;
mod requests;
mod segments;
mod settled;
mod streams;
pub mod timestamps;
mod usage;
mod walk;
mod workers;
mod zones;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::ChannelId;
use millrace_api::segment::SEGMENT_PREFIX;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::ChannelRecord;
use millrace_raft::group::Meta;
use millrace_server_channel::peer::channels::Owned;

pub use self::ended::Ending;
pub use self::settled::Settling;
use crate::cluster::World;
use crate::findings::Findings;
use crate::layout::Layout;
use crate::store::{Request, Store};
use crate::tenants::usage::Appends;
use crate::trace::Trace;
use crate::zones::Lives;

/// One state in so many is also given to the product's own comparison of the stream index.
const VERDICTS_EVERY: u64 = 8;

/// The channels that each node serves.
pub type Served = Vec<(u64, Arc<BTreeMap<ChannelId, Owned>>)>;

/// All of them, with what they remember of the run so far.
#[derive(Default)]
pub struct Invariants {
    /// By node: the applied index at the last look. The same process at the same index shows the same again.
    looked_at: BTreeMap<u64, u64>,
    replicas: replicas::Replicas,
    epochs: epochs::Epochs,
    lookups: lookups::Lookups,
    names: names::Names,
    rows: channels::Channels,
    requests: requests::Requests,
    streams: streams::Streams,
    deletions: deletions::Deletions,
    zones: zones::Zones,
    objects: objects::Objects,
    durable: durable::Durable,
    usage: usage::Usage,
    log: bucket::Log,
    /// The stream index or a cache was found to be wrong. That would be reported again after every entry.
    has_wrong_index: bool,
    /// Every channel, as of an applied index.
    channels: (u64, Vec<ChannelRecord>),
}

impl Invariants {
    /// Looks at every node that serves and has applied something since the last look. `clock` tells a node's wall clock,
    /// if that is never set.
    pub fn check(
        &mut self,
        nodes: &[(u64, Meta)],
        clock: impl Fn(u64) -> Option<u64>,
        trace: &Trace,
        findings: &Findings,
    ) {
        // Whoever starts again is looked at again.
        self.looked_at
            .retain(|number, _| nodes.iter().any(|(serves, _)| serves == number));
        for (number, meta) in nodes {
            let index = meta.applied_index();
            if self.looked_at.insert(*number, index) == Some(index) {
                continue;
            }
            let seen = meta.state().at_once(|view| {
                let is_new = self.replicas.check(*number, &view)?;
                self.epochs.check(*number, &view)?;
                let now_ms = clock(*number);
                self.streams.check(*number, &view, |stream| match now_ms {
                    Some(_) => self.deletions.check(*number, stream),
                    None => Ok(()),
                })?;
                if is_new {
                    self.lookups.learn(&view)?;
                    self.names.check(&view)?;
                    segments::check(&view)?;
                    lives::check(&view)?;
                    self.rows.check(&view)?;
                    workers::check_owners(&view)?;
                    workers::check_voters(&meta.metrics().voters)?;
                }
                Ok::<_, anyhow::Error>(is_new)
            });
            if let Err(wrong) = seen.and_then(|is_new| self.check_index(*number, meta, is_new)) {
                findings.add(wrong.to_string());
            }
        }
        for (number, _) in nodes {
            if let Some(now_ms) = clock(*number) {
                self.deletions.looked(*number, now_ms);
            }
        }
        self.streams.moved.drain(..).for_each(|moved| trace.line(&moved));
    }

    /// `is_new`: no other replica was seen with the same rows.
    fn check_index(&mut self, node: u64, meta: &Meta, is_new: bool) -> anyhow::Result<()> {
        if self.has_wrong_index {
            return Ok(());
        }
        let state = meta.state();
        let mut seen = index::check_heads(node, &state).and_then(|()| self.lookups.check(node, &state));
        if is_new {
            seen = seen.and_then(|()| state.at_once(|view| index::check(&view)));
        }
        if is_new && meta.applied_index().is_multiple_of(VERDICTS_EVERY) {
            seen = seen.and_then(|()| state.at_once(|view| index::check_verdict(&view)));
        }
        self.has_wrong_index = seen.is_err();
        seen
    }

    /// Looks at what nodes serve, by the metadata of the one that has applied most.
    pub fn check_owners(&mut self, nodes: &[(u64, Meta)], served: &Served, findings: &Findings) {
        let Some((_, newest)) = nodes.iter().max_by_key(|(_, meta)| meta.applied_index()) else {
            return;
        };
        // To ask may end a lease: where a clock was set, as any answer would.
        let answering = served.iter().flat_map(|(node, owned)| {
            let leased = owned.iter().filter(|(_, owned)| owned.lease.is_fresh());
            leased.map(|(channel, _)| (*node, *channel))
        });
        let mut seen = owners::check(answering).and_then(|()| self.learn_channels(newest));
        for owned in served.iter().flat_map(|(_, owned)| owned.values()) {
            let mut channels = self.channels.1.iter();
            if let Some(channel) = channels.find(|channel| channel.channel == owned.handle.id()) {
                let end = owned.progress.durable_end();
                seen = seen.and_then(|()| self.durable.check(channel, owned.epoch, end));
            }
        }
        if let Err(wrong) = seen {
            findings.add(wrong.to_string());
        }
    }

    /// Looks at the processes of a standalone node, and at their log in the store.
    pub fn check_bucket(&mut self, nodes: &[(u64, Meta)], world: &World) {
        let leased = nodes
            .iter()
            .filter(|(_, meta)| meta.store_lease().is_some_and(|it| it.is_valid()));
        let leases = bucket::check_leases(leased.map(|(number, _)| *number));
        let seen = leases.and_then(|()| world.store.look(|objects| self.log.check(objects)));
        // Report it once, not after every step.
        if let Some(wrong) = seen.err().map(|wrong| wrong.to_string())
            && !world.findings.list().contains(&wrong)
        {
            world.findings.add(wrong);
        }
    }

    /// How long the metadata log in the store has become, for the trace.
    pub fn log_summary(&self) -> String {
        self.log.to_string()
    }

    /// Looks at what Express zones hold, by the metadata of the node that has applied most.
    pub fn check_zones(
        &mut self,
        now: Duration,
        nodes: &[(u64, Meta)],
        zones: &[Lives],
        findings: &Findings,
    ) {
        let Some((_, newest)) = nodes.iter().max_by_key(|(_, meta)| meta.applied_index()) else {
            return;
        };
        if let Err(wrong) = self.learn_channels(newest) {
            return findings.add(wrong.to_string());
        }
        if let Err(wrong) = self.zones.check(now, &self.channels.1, zones) {
            findings.add(wrong.to_string());
        }
    }

    /// Compares what the stores hold with the metadata of the node that has applied most, and says what is left over.
    pub fn check_objects(
        &mut self,
        nodes: &[(u64, Meta)],
        world: &World,
        layout: Layout,
        left: &objects::Left,
    ) {
        let Some((_, newest)) = nodes.iter().max_by_key(|(_, meta)| meta.applied_index()) else {
            return;
        };
        let zones: Vec<_> = world
            .zones
            .all()
            .iter()
            .filter_map(|lives| lives.last().cloned())
            .collect();
        let store = match layout {
            Layout::Store => world.store.clone(),
            Layout::Zones | Layout::Disks => segments_of_zones(world),
        };
        let state = newest.state();
        match state.at_once(|view| self.objects.check(&view, &store, &zones)) {
            Ok(None) => {}
            Ok(found) => *left.borrow_mut() = found,
            Err(wrong) => world.findings.add(wrong.to_string()),
        }
    }

    /// Looks at what nodes have asked of the cell's stores. The machines after `members` are guests.
    pub fn check_requests(&mut self, members: u64, requests: Vec<Request>, findings: &Findings) {
        for request in requests {
            if let Err(wrong) = self.requests.check(members, request) {
                findings.add(wrong.to_string());
            }
        }
    }

    /// Looks at how much each store has behind the checkpoints that the last look has shown.
    pub fn check_backlog(&self, flush_bytes: u64, world: &World) {
        world.stores(|store| {
            let mut channels = self.channels.1.iter();
            let seen =
                store.look(|objects| channels.try_for_each(|it| backlog::check(it, flush_bytes, objects)));
            if let Err(wrong) = seen {
                world.findings.add(wrong.to_string());
            }
        });
    }

    /// Compares what is kept of appends with those that were made, by the metadata of the node that has applied most.
    pub fn check_usage(&mut self, nodes: &[(u64, Meta)], appends: &Appends, findings: &Findings) {
        let Some((_, newest)) = nodes.iter().max_by_key(|(_, meta)| meta.applied_index()) else {
            return;
        };
        let seen = self.learn_channels(newest);
        if let Err(wrong) = seen.and_then(|()| self.usage.check(newest, &self.channels.1, appends)) {
            findings.add(wrong.to_string());
        }
    }

    /// The same when everything was reported. `no_life_was_lost`: no process has ended since the first append.
    pub fn check_usage_at_end(
        &self,
        nodes: &[(u64, Meta)],
        appends: &Appends,
        no_life_was_lost: bool,
        findings: &Findings,
    ) {
        let Some((_, newest)) = nodes.iter().max_by_key(|(_, meta)| meta.applied_index()) else {
            return;
        };
        if let Err(wrong) = self.usage.check_end(newest, appends, no_life_was_lost) {
            findings.add(wrong.to_string());
        }
    }

    /// Reads them if something was applied since they were read.
    fn learn_channels(&mut self, newest: &Meta) -> anyhow::Result<()> {
        if newest.applied_index() != self.channels.0 {
            self.channels = newest
                .state()
                .at_once(|view| Ok::<_, StoreError>((view.applied_index()?, view.channels()?)))?;
        }
        Ok(())
    }

    /// Forgets the metadata that were seen: after a forced recovery, the log goes on from an earlier entry.
    pub fn begin_anew(&mut self) {
        let before = std::mem::take(self);
        self.epochs = before.epochs.after_recovery();
        // The survivor may bring along a deletion of its own that it has not purged yet.
        self.deletions = before.deletions;
        self.replicas.comparisons = before.replicas.comparisons;
        self.zones.any_written = before.zones.any_written;
    }

    /// Whether the Express zones were ever used: a run in which they were not has shown nothing of them.
    pub fn zones_were_used(&self) -> bool {
        self.zones.any_written
    }

    /// How many comparisons have been made: a run that made none has shown nothing.
    pub fn comparisons(&self) -> u64 {
        self.replicas.comparisons
    }
}

/// One store with the segment objects of all replica stores that are not lost.
fn segments_of_zones(world: &World) -> Store {
    let mut all = BTreeMap::new();
    for store in world.zones.all().iter().flatten().filter(|it| !it.is_lost()) {
        store.look(|objects| {
            let segments = objects.iter().filter(|(key, _)| key.starts_with(SEGMENT_PREFIX));
            all.extend(segments.map(|(key, bytes)| (key.clone(), bytes.clone())));
        });
    }
    Store::new(0, world.trace.clone()).holding(all)
}
