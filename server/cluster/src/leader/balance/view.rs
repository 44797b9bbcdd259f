//! What the leader knows of each channel, from the metadata and from heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, Epoch, StreamId};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::ChannelRecord;
use millrace_server_channel::peer::pb;
use tokio::time::Instant;

use super::plan::Busy;
use super::planner::View;
use super::scale::Seen;
use crate::leader::{Control, Term};

/// When each channel's present epoch was first seen with an owner that reports it.
#[derive(Default)]
pub struct FirstSeen(BTreeMap<ChannelId, (Epoch, Instant)>);

impl Control {
    /// The term in which this node leads, and the cell. `None` if it does not lead, or has only just begun to and has
    /// not heard every owner. Channels measure their load `looks_every` so often.
    pub(super) fn view(
        &self,
        first_seen: &mut FirstSeen,
        looks_every: Duration,
    ) -> Result<Option<(u64, View)>, StoreError> {
        if self.term().is_none() {
            return Ok(None);
        }
        let (state, now) = (self.shared.meta.state(), Instant::now());
        let (nodes, records) = (state.nodes()?, state.channels()?);
        let (number, mut channels) = {
            let term = self.term();
            let Some(term) = term.as_ref() else {
                return Ok(None);
            };
            let channels: Vec<_> = records.iter().map(|record| self.see(term, record)).collect();
            if term.since.elapsed() < self.patience() && channels.iter().any(|it| it.is_silent) {
                return Ok(None);
            }
            (term.number, channels)
        };
        for (seen, record) in channels.iter_mut().zip(&records) {
            if seen.phase.is_closing() {
                seen.streams_left = state.open_streamlets_count(seen.channel)?;
            }
            if seen.busy.is_none() {
                continue;
            }
            let first = first_seen.0.entry(seen.channel).or_insert((record.epoch, now));
            if first.0 != record.epoch {
                *first = (record.epoch, now);
            }
            let is_young = now.duration_since(first.1) < looks_every + self.heartbeat_interval();
            seen.is_unmeasured =
                is_young && seen.load() == 0 && !state.open_streams(seen.channel, 1)?.is_empty();
        }
        let floor = self.channels_floor(&nodes);
        Ok(Some((number, View { floor, channels })))
    }

    fn see(&self, term: &Term, record: &ChannelRecord) -> Seen {
        let owner = record.owner.map(|owner| owner.node);
        let report = owner.and_then(|node| term.reports.get(&node));
        let report = report.filter(|report| report.at.elapsed() < self.patience());
        let mut loads = report.iter().filter(|it| !it.draining).flat_map(|it| &it.loads);
        let load = loads.find(|load| (load.channel, load.epoch) == (record.channel.0, record.epoch.0));
        let busy = owner.zip(load).map(|(node, load)| {
            let streams: Vec<_> = load.streams.iter().filter_map(stream_load).collect();
            Busy {
                channel: record.channel,
                class: record.class,
                node,
                load: load.load,
                unnamed: streams.iter().map(|it| it.1).fold(load.load, u64::saturating_sub),
                streams,
            }
        });
        Seen {
            channel: record.channel,
            class: record.class,
            phase: record.phase,
            busy,
            is_silent: owner.is_some() && report.is_none(),
            is_unmeasured: false,
            streams_left: 0,
        }
    }

    /// What the channels of a class carry, with no stream counting for more than `share`. 0 if this node does not lead.
    pub(in crate::leader) fn divisible_load(
        &self,
        all: &[ChannelRecord],
        class: StorageClass,
        share: u64,
    ) -> u64 {
        let term = self.term();
        let Some(term) = term.as_ref() else { return 0 };
        let of_class = all.iter().filter(|record| record.class == class);
        let busy = of_class.filter_map(|record| self.see(term, record).busy);
        busy.map(|it| it.divisible(share)).fold(0, u64::saturating_add)
    }

    /// From now on, grants of this term name these channels as spare.
    pub(super) fn publish_spare(&self, number: u64, spare: &BTreeSet<ChannelId>) {
        if let Some(term) = self.term().as_mut().filter(|term| term.number == number) {
            let channels = spare.iter().map(|channel| channel.0).collect();
            term.spare = Some(pb::SpareChannels { channels });
        }
    }

    pub(super) fn leads_in(&self, number: u64) -> bool {
        self.term().as_ref().is_some_and(|term| term.number == number)
    }
}

fn stream_load(load: &pb::StreamLoad) -> Option<(StreamId, u64)> {
    let id = <[u8; 16]>::try_from(&load.stream[..]).ok()?;
    Some((StreamId::from_bytes(id), load.load))
}
