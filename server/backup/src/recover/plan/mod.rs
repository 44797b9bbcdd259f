//! Decides what becomes of every stream, and what is lost. Changes nothing.

pub(super) mod manifests;
mod speculation;
pub(super) mod stream;

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, StreamId, StreamletId};
use millrace_api::position::SeqNum;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::apply::rewrite::{ChannelEnd, StreamChange};
use millrace_raft::offline::Survivor;
use millrace_wal::ChunkId;

use super::stores::Reachable;
use super::survey::{Batch, Found, Source, Survey};
use super::{Loss, RecoverError};

/// Streams that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

#[derive(Default)]
pub struct Plan {
    /// For the streams that change. Their new segments still lack the `batches` and `fillers`.
    pub changes: BTreeMap<StreamId, StreamChange>,
    /// To be written into segments.
    pub batches: Vec<Batch>,
    pub fillers: Vec<Filler>,
    /// The changes may remove manifests.
    pub replaces_manifests: bool,
    pub stale_producers: Vec<StaleProducers>,
    /// The tails of the streams that may have lost later records.
    pub uncertain_tails: Vec<(StreamId, u64)>,
    /// The streams whose TTL restarts.
    pub with_ttl: Vec<StreamId>,
    /// Streams may have lost records of which the stores show nothing.
    has_unseen_losses: bool,
    pub channels: BTreeMap<ChannelId, ChannelEnd>,
    /// Objects with records that no stream gets.
    pub unrecovered: BTreeSet<Stored>,
    /// The highest one in the stores. Streamlets are numbered by the log, which has to continue after it.
    pub last_streamlet: StreamletId,
    pub is_behind: bool,
    pub records: u64,
    pub losses: Vec<Loss>,
}

/// A stream whose table of producers may disagree with its records.
pub struct StaleProducers {
    pub stream: StreamId,
    pub tail: SeqNum,
    /// The highest that is known of the appends that the stream keeps.
    pub stream_seq: Option<Vec<u8>>,
    /// The check value of the key of those appends.
    pub key_check: Option<u64>,
}

/// Records between a stream's manifests and its new beginning. They are below the trim point, so a segment without an
/// object stands for them until retention has dropped the manifests.
pub struct Filler {
    pub stream: StreamId,
    pub first_seq: SeqNum,
    pub end_seq: SeqNum,
    pub timestamp: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stored {
    Chunk(ChunkId),
    Object(SegmentObjectId),
}

impl Plan {
    pub async fn make(
        survivor: &Survivor,
        stores: &Reachable,
        mut survey: Survey,
    ) -> Result<Self, RecoverError> {
        let state = survivor.draft.reader();
        let mut plan = Self {
            channels: std::mem::take(&mut survey.channels),
            last_streamlet: survey
                .streams
                .values()
                .map(last_streamlet)
                .max()
                .unwrap_or_default(),
            ..Self::default()
        };
        plan.is_behind = plan.last_streamlet.0 > survivor.last.index;
        for (channel, end) in &plan.channels {
            plan.is_behind |= state
                .channel(*channel)?
                .is_none_or(|known| known.epoch < end.epoch);
        }
        if !stores.express.is_complete || survey.may_lack_a_zone {
            plan.losses.push(Loss::Zones);
        }
        plan.losses.append(&mut survey.losses);
        plan.has_unseen_losses = !plan.losses.is_empty();
        let mut deleting = state.deleting_basins()?;
        deleting.retain(|it| !survivor.committed_deletions.contains(&it.basin.id));
        let (mut after, mut packed) = (None, None);
        loop {
            let page = state.streams_after(after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.id);
            for record in &page {
                let mut found = survey.streams.remove(&record.id).unwrap_or_default();
                let is_unconfirmed = match record.deletion {
                    Some(deletion) => deletion.log_index > survivor.committed,
                    None => deleting.iter().any(|it| it.basin.id == record.basin),
                };
                // If the group overwrote the deletion, clients went on appending.
                if is_unconfirmed && !(found.batches.is_empty() && found.runs.is_empty()) {
                    let stream = crate::label::label(&state, record)?;
                    plan.losses.push(Loss::Deleted { stream });
                    plan.keep_from(&found, 0);
                }
                if record.deletion.is_some() {
                    continue;
                }
                plan.with_ttl.extend(record.ttl_ms().map(|_| record.id));
                if record.is_forking() {
                    let stream = crate::label::label(&state, record)?;
                    plan.losses.push(Loss::UnfinishedFork { stream });
                    plan.keep_from(&found, 0);
                }
                speculation::settle(survivor, record, &mut found);
                let mut chain =
                    stream::Chain::read(&state, stores.segments(), &survey.objects, record).await?;
                if chain.has_outdated_manifests(&found) {
                    if packed.is_none() {
                        packed = Some(manifests::packed_runs(&state, stores.segments(), &survey).await?);
                    }
                    let runs = packed.as_mut().and_then(|it| it.remove(&record.id));
                    plan.replaces_manifests |=
                        chain.open_manifests(record.id, runs.unwrap_or_default(), &mut found);
                }
                let class = record.open.and_then(|open| plan.channels.get(&open.channel));
                let is_express = class.is_some_and(|end| end.class == StorageClass::Express);
                plan.add_stream(
                    &state,
                    record,
                    &chain,
                    found,
                    is_express && !stores.express.is_complete,
                )?;
            }
        }
        plan.losses.sort_by_cached_key(|loss| loss.stream().cloned());
        // The others were purged, unless an entry that the survivor lacks has opened them.
        for (id, found) in &survey.streams {
            if last_streamlet(found).0 > survivor.committed {
                plan.losses.push(Loss::UnknownStream { id: *id });
                plan.keep_from(found, 0);
            }
        }
        Ok(plan)
    }

    /// Notes the objects that hold records from `seq_num` on as unrecovered.
    fn keep_from(&mut self, found: &Found, seq_num: SeqNum) {
        for batch in found
            .batches
            .iter()
            .filter(|batch| batch.header.end_seq() > seq_num)
        {
            if let Source::Chunk(_, id, _) = batch.source {
                self.unrecovered.insert(Stored::Chunk(id));
            }
        }
        let runs = found.runs.iter().map(|run| run.segment);
        let later = runs.filter(|segment| segment.place.end_seq > seq_num);
        self.unrecovered
            .extend(later.map(|segment| Stored::Object(segment.object)));
    }
}

fn last_streamlet(found: &Found) -> StreamletId {
    let of_batches = found.batches.iter().map(|batch| batch.header.streamlet);
    let of_runs = found.runs.iter().map(|run| run.streamlet);
    of_batches.chain(of_runs).max().unwrap_or_default()
}
