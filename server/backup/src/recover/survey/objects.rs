//! Reads the segment objects of flushes and compactions that the survivor does not know.
//!
//! Committed or not, such an object holds only records that were durable, under their final numbers. The exception is a
//! tentative object, which a move writes at the same time as the chunks of its records.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{FlushSeq, StreamId, StreamletId};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::apply::rewrite::NewSegment;
use millrace_metadata::query::ChannelRecord;
use millrace_raft::offline::Survivor;
use millrace_server_channel::recovery::commands_in;
use millrace_wal::Frame;
use millrace_wal::probe::{CopyState, check_segment};

use super::{Commands, Survey};
use crate::recover::stores::Reachable;
use crate::recover::{Loss, RecoverError, Setup};

/// The runs of the objects that were read already. Objects never change.
pub type ObjectCache = BTreeMap<SegmentObjectId, Vec<FoundRun>>;

#[derive(Clone)]
pub struct FoundRun {
    pub stream: StreamId,
    /// Of its last frame.
    pub streamlet: StreamletId,
    pub segment: NewSegment,
    pub commands: Commands,
    /// If the records just before it are in no store, they were deleted, which takes a trim or an expiry.
    pub explains_gap: bool,
    /// How far its object's epoch is beyond the last committed one of that channel.
    pub epochs_ahead: u64,
    /// Its object is tentative and not known to have been committed.
    pub is_in_doubt: bool,
}

impl Survey {
    pub(super) async fn read_objects(
        &mut self,
        setup: &Setup,
        survivor: &Survivor,
        stores: &Reachable,
        cache: &mut ObjectCache,
    ) -> Result<(), RecoverError> {
        let state = survivor.draft.reader();
        let committed: BTreeMap<_, _> = survivor
            .committed_channels
            .iter()
            .map(|it| (it.channel, it))
            .collect();
        let mut unknown = Vec::new();
        for id in &self.objects {
            if is_later(id, committed.get(&id.channel).copied())
                && !self.was_abandoned(*id)
                && state.segment_object(*id)?.is_none()
            {
                unknown.push(*id);
            }
        }
        if planted(Bug::RecoveryFlushesUnread) {
            unknown.clear();
        }
        for (done, id) in unknown.iter().copied().enumerate() {
            (setup.progress)(&format!(
                "reading segment object {} of {}",
                done + 1,
                unknown.len()
            ));
            let key = id.to_string();
            let runs = match cache.remove(&id) {
                Some(runs) => runs,
                None => match stores.segments().first(&key, |bytes| runs(id, &bytes)).await? {
                    CopyState::Intact(runs) => runs,
                    CopyState::Damaged(_) => {
                        self.losses.push(Loss::Damaged { key });
                        continue;
                    }
                    CopyState::Absent => continue,
                },
            };
            let is_in_doubt = is_tentative(id) && !self.was_committed(id);
            let explains_gap = !is_in_doubt && self.explains_gap(id, stores);
            let known = committed.get(&id.channel).map_or(0, |channel| channel.epoch.0);
            let epochs_ahead = id.epoch.0.saturating_sub(known);
            for run in runs.iter().cloned() {
                let found = self.streams.entry(run.stream).or_default();
                found.runs.push(FoundRun {
                    explains_gap,
                    epochs_ahead,
                    is_in_doubt,
                    ..run
                });
            }
            cache.insert(id, runs);
        }
        Ok(())
    }

    /// An interrupted flush may have uploaded only its later objects. The records before them are then in chunks, which
    /// may be in no readable store.
    fn explains_gap(&self, id: SegmentObjectId, stores: &Reachable) -> bool {
        let has_chunks = stores.of_class(self.channels[&id.channel].class).is_complete;
        stores.segments().is_complete
            && (id.origin == SegmentOrigin::Merge || self.was_committed(id) || has_chunks)
    }

    /// Whether its epoch went on to a later number.
    fn was_committed(&self, id: SegmentObjectId) -> bool {
        let next = SegmentObjectId {
            seq: FlushSeq(id.seq.0.saturating_add(1)),
            part: 0,
            ..id
        };
        let later = self.objects.range(next..).next();
        later.is_some_and(|it| (it.channel, it.epoch, it.origin) == (id.channel, id.epoch, id.origin))
    }

    /// Whether it is tentative, and a later epoch has drawn its number again.
    pub fn was_abandoned(&self, id: SegmentObjectId) -> bool {
        let later = self.objects.range(id..).take_while(|it| it.channel == id.channel);
        let mut flushes = later.filter(|it| it.origin == SegmentOrigin::Flush && it.epoch > id.epoch);
        is_tentative(id) && flushes.any(|it| it.seq <= id.seq)
    }
}

fn is_tentative(id: SegmentObjectId) -> bool {
    id.is_tentative() && !planted(Bug::RecoveryTrustsTentative)
}

/// Whether it holds records and has a number that the committed metadata has not reached.
pub(super) fn is_later(id: &SegmentObjectId, channel: Option<&ChannelRecord>) -> bool {
    match id.origin {
        // Its epoch has ended, so it is named by the metadata or will never be.
        _ if is_tentative(*id) && channel.is_some_and(|channel| id.epoch < channel.epoch) => false,
        SegmentOrigin::Flush => channel.is_none_or(|channel| id.seq > channel.flush_seq),
        SegmentOrigin::Merge => channel.is_none_or(|channel| id.seq > channel.merge_seq),
        SegmentOrigin::Index => false,
    }
}

/// `None` unless the bytes are the whole object.
fn runs(id: SegmentObjectId, bytes: &Bytes) -> Option<Vec<FoundRun>> {
    let footer = check_segment(id, bytes).ok()?;
    let mut runs = Vec::new();
    for run in &footer.runs {
        let (mut streamlet, mut commands) = (StreamletId(0), Vec::new());
        let mut frames = bytes.slice(run.place.offset as usize..run.place.index_offset() as usize);
        while !frames.is_empty() {
            let frame = Frame::decode(&frames).ok()?;
            frames = frames.split_off(frame.bytes.len());
            streamlet = frame.header.streamlet;
            commands.extend(commands_in(&frame).ok()?);
        }
        runs.push(FoundRun {
            stream: run.stream,
            streamlet,
            segment: NewSegment {
                object: id,
                object_len: footer.len,
                place: run.place,
            },
            commands,
            explains_gap: false,
            epochs_ahead: 0,
            is_in_doubt: false,
        });
    }
    Some(runs)
}
