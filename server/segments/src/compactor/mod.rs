//! The compactor: copies the live records of some segment objects into new ones, which take their place.
//!
//! ```text
//!  choose ─► read live runs ─► group by stream ─► new objects ─► CommitMerge ─► old objects are dead,
//!                                                                               deleted after a grace
//! ```
//!
//! - Small objects, and those that are mostly dead, are joined whole ([`choose`]). Of [`interleaved`] objects the runs
//!   of each stream are joined ([`by_stream`]). The rest of a segment that was mostly [`trimmed`] takes its place.
//! - Small objects of about one size are joined eight or more at a time. Live records are copied out of objects of
//!   which less than a quarter is live; on a nearly full disk, out of those of which an eighth is dead.
//! - Segments that differ in age by more than a tenth of the stream's retention are not joined to one, because their
//!   bytes are deleted together. A joined segment keeps up to 32 marks of where its older parts end.
//! - Segments that are listed in a manifest are not compacted.
//! - A commit replaces exactly the segments that were copied. One that was dropped meanwhile stays dropped.

pub mod by_stream;
pub mod choose;
mod erase;
pub mod interleaved;
mod live;
pub mod trimmed;

use std::sync::Arc;

use millrace_api::id::{ChannelId, Epoch, FlushSeq};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::{CommitMerge, FlushedObject, MergedRun};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_server_base::traces::{Traced, WORK};
use millrace_wal::segment::{Run, SegmentObject, SegmentObjectBuilder};
use millrace_wal::{FormatError, StoreError};
use tracing::info_span;

use self::by_stream::Walk;
use self::live::Group;
pub use self::live::read_footer;
use crate::SegmentTarget;
use crate::cache::PageCache;

/// Objects that one attempt may name.
const PARTS_MAX: u32 = 4096;
/// Groups with an object of their own in one attempt. Where flushes are tiny, there may be more that are large enough.
const OWN_PARTS_MAX: u32 = PARTS_MAX / 2;

/// Compacts for all channels that a node owns.
#[derive(Clone)]
pub struct Compactor {
    pub env: Env,
    pub meta: Meta,
    pub to: SegmentTarget,
    pub cache: Arc<PageCache>,
    /// Objects with fewer live bytes are small: see [`choose::small_bytes`].
    pub small_bytes: u64,
}

/// Names the objects of one compaction: the channel in its owner's epoch, the next number of its compactions, and the
/// attempt. No attempt may be made twice, because their objects have different bytes.
#[derive(Debug, Clone, Copy)]
pub struct MergeName {
    pub channel: ChannelId,
    pub epoch: Epoch,
    pub seq: FlushSeq,
    pub attempt: u32,
    /// See [`CommitMerge::read_at_ms`].
    pub read_at_ms: Option<u64>,
}

/// The result of one compaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Written {
    /// Size of all new objects.
    pub bytes: u64,
    /// Segments that were replaced.
    pub replaced: u32,
}

/// Why a compaction failed. The objects that it has written are never named.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("failed to read segment object {object}: {cause}")]
    Unread {
        object: SegmentObjectId,
        cause: StoreError,
    },
    #[error("segment object {object} is corrupt: {cause}")]
    Corrupt {
        object: SegmentObjectId,
        cause: FormatError,
    },
    #[error("segment object {0} is missing")]
    Missing(SegmentObjectId),
    #[error("disk full: no space for {0} bytes of new segment objects beside half of disk-reserve")]
    NoRoom(u64),
}

impl From<millrace_metadata::error::StoreError> for MergeError {
    fn from(error: millrace_metadata::error::StoreError) -> Self {
        Self::Meta(error.into())
    }
}

impl MergeError {
    /// The object that could not be read, if that is the reason.
    pub fn unread(&self) -> Option<SegmentObjectId> {
        match self {
            Self::Unread { object, .. } | Self::Corrupt { object, .. } | Self::Missing(object) => {
                Some(*object)
            }
            Self::Meta(_) | Self::Store(_) | Self::NoRoom(_) => None,
        }
    }
}

impl Compactor {
    /// Joins the live records of `objects`. They are all in memory at once.
    ///
    /// `Ok` also if some segments were replaced or dropped before the commit.
    pub async fn merge(&self, name: MergeName, objects: &[SegmentObjectId]) -> Result<Written, MergeError> {
        let groups = self
            .live(objects)
            .traced(info_span!(target: WORK, "gather"))
            .await?;
        let built = self.put(name, &groups).await?;
        for object in &built.0 {
            self.cache.insert_fresh(object.id, &object.payload).await;
        }
        self.commit(name, built).await
    }

    /// Joins the runs of the next streams of a walk; `None`, with nothing done, at its end. Only one batch is in
    /// memory, and none of it is put into the cache, because readers are not expected soon.
    pub async fn sort(&self, name: MergeName, walk: &mut Walk) -> Result<Option<Written>, MergeError> {
        let batch = self.next_batch(walk).traced(info_span!(target: WORK, "gather"));
        let Some(groups) = batch.await? else {
            return Ok(None);
        };
        let built = self.put(name, &groups).await?;
        drop(groups);
        self.commit(name, built).await.map(Some)
    }

    /// Writes the groups to new objects.
    async fn put(&self, name: MergeName, groups: &[Group]) -> Result<Built, MergeError> {
        let id = |part| SegmentObjectId {
            channel: name.channel,
            epoch: name.epoch,
            origin: SegmentOrigin::Merge,
            seq: name.seq,
            part: name.attempt.wrapping_mul(PARTS_MAX).wrapping_add(part),
        };
        let built = build(groups, self.to.object_bytes, self.small_bytes, id);
        let bytes: u64 = built.0.iter().map(|object| object.payload.len()).sum();
        let room = self.to.space.reserve_for_compaction(bytes);
        let _room = room.ok_or(MergeError::NoRoom(bytes))?;
        let span = info_span!(target: WORK, "upload", millrace.objects = built.0.len() as i64,
            millrace.bytes = bytes as i64);
        self.upload(&built.0).traced(span).await?;
        Ok(built)
    }

    async fn upload(&self, objects: &[SegmentObject]) -> Result<(), MergeError> {
        for object in objects {
            let key = object.id.to_string();
            self.to.store.upload(&key, &object.payload).await?;
        }
        Ok(())
    }

    /// Has the new objects take the place of the segments that were copied.
    async fn commit(&self, name: MergeName, built: Built) -> Result<Written, MergeError> {
        self.propose(self.command(name, built)).await
    }

    /// Uses up the name's number, so that the objects of failed attempts become orphans.
    pub async fn commit_nothing(&self, name: MergeName) -> Result<(), MergeError> {
        self.commit(name, Built::default()).await.map(drop)
    }

    fn command(&self, name: MergeName, (built, runs): Built) -> CommitMerge {
        let MergeName {
            channel,
            epoch,
            seq: merge_seq,
            ..
        } = name;
        let written = built.iter().map(|object| FlushedObject {
            part: object.id.part,
            len: object.payload.len(),
        });
        CommitMerge {
            channel,
            epoch,
            merge_seq,
            objects: written.collect(),
            runs,
            now_ms: self.env.now_ms(),
            marks: true,
            read_at_ms: name.read_at_ms,
            omits_trimmed: false,
        }
    }

    async fn propose(&self, command: CommitMerge) -> Result<Written, MergeError> {
        let (channel, objects) = (command.channel, command.objects.len());
        let bytes = command.objects.iter().map(|object| object.len).sum();
        let merged = self
            .meta
            .propose(command)
            .traced(info_span!(target: WORK, "commit"))
            .await?;
        tracing::debug!(%channel, objects, replaced = merged.replaced, "merged segments");
        Ok(Written {
            bytes,
            replaced: merged.replaced,
        })
    }
}

/// New objects, and what the metadata are told of their runs.
type Built = (Vec<SegmentObject>, Vec<MergedRun>);

/// Builds as few objects as possible from the groups. New objects are larger than old ones even if their records are
/// not adjacent, so that compaction comes to an end. A group of `own_bytes` gets an object of its own, which can be
/// deleted as soon as its records are.
fn build(groups: &[Group], object_bytes: u64, own_bytes: u64, id: impl Fn(u32) -> SegmentObjectId) -> Built {
    let (mut objects, mut runs) = (Vec::new(), Vec::new());
    let mut open: Option<SegmentObjectBuilder> = None;
    let mut in_open: Vec<&Group> = Vec::new();
    let mut close = |open: &mut Option<SegmentObjectBuilder>, in_open: &mut Vec<&Group>| {
        let Some(builder) = open.take() else { return };
        let object = builder.finish();
        let of_groups = in_open.drain(..).zip(&object.runs);
        runs.extend(of_groups.map(|(group, run)| merged(group, object.id.part, run)));
        objects.push(object);
    };
    let mut part = 0;
    for group in groups {
        let is_full = open
            .as_ref()
            .is_some_and(|open| open.encoded_len() >= object_bytes);
        let is_large = part < OWN_PARTS_MAX
            && (group.bytes() >= own_bytes || in_open.last().is_some_and(|last| last.bytes() >= own_bytes));
        if is_full || is_large {
            close(&mut open, &mut in_open);
        }
        let builder = open.get_or_insert_with(|| {
            part += 1;
            SegmentObjectBuilder::new(id(part - 1))
        });
        builder.end_run();
        for frame in &group.frames {
            builder.push(frame);
        }
        in_open.push(group);
    }
    close(&mut open, &mut in_open);
    (objects, runs)
}

/// What the metadata are told of a run.
fn merged(group: &Group, part: u32, run: &Run) -> MergedRun {
    let rows = || group.segments.iter().map(|segment| &segment.row);
    MergedRun {
        stream: group.stream,
        part,
        place: run.place,
        appended_before_ms: rows().map(|row| row.appended_before_ms).max().unwrap_or(0),
        sources: rows().map(|row| row.object).collect(),
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{StreamId, StreamletId, WriterId};
    use millrace_api::segment::{RunPlace, SegmentOrigin};
    use millrace_metadata::query::{SegmentRecord, SegmentRow};
    use millrace_wal::{Frame, FrameFlags, FrameHeader, FrameKind, FrameWriter};

    use super::*;

    fn id(part: u32) -> SegmentObjectId {
        SegmentObjectId {
            channel: ChannelId(1),
            epoch: Epoch(1),
            origin: SegmentOrigin::Merge,
            seq: FlushSeq(1),
            part,
        }
    }

    /// One record, from a segment of its own.
    fn group(stream: u128, first_seq: u64) -> Group {
        let mut bytes = bytes::BytesMut::new();
        let frame: Frame = FrameWriter::begin(&mut bytes, 0).finish(FrameHeader {
            kind: FrameKind::Records,
            flags: FrameFlags::NONE,
            stream: StreamId(stream),
            streamlet: StreamletId(1),
            first_seq,
            record_count: 1,
            metered_bytes: 8,
            first_timestamp: first_seq,
            last_timestamp: first_seq,
            writer: WriterId(1),
            number: 1,
            body_len: 0,
            body_crc: 0,
        });
        let row = SegmentRow {
            object: id(first_seq as u32),
            place: RunPlace {
                first_seq,
                end_seq: first_seq + 1,
                first_timestamp: first_seq,
                last_timestamp: first_seq,
                metered_bytes: 8,
                offset: 0,
                frames_len: frame.bytes.len() as u64,
                index_len: 0,
            },
            appended_before_ms: 1,
            marks: Vec::new(),
        };
        let segment = SegmentRecord {
            stream: StreamId(stream),
            row,
            object_len: 1000,
        };
        Group {
            stream: StreamId(stream),
            segments: vec![segment],
            frames: vec![frame],
        }
    }

    #[test]
    fn records_that_lie_apart_come_into_one_object_all_the_same() {
        let groups: Vec<_> = (0..16).map(|at| group(at / 8, 2 * at as u64)).collect();
        let (objects, runs) = build(&groups, 1 << 20, 1 << 20, id);
        assert_eq!(objects.len(), 1, "otherwise as many would come out as went in");
        assert!(runs.iter().map(|run| run.place.first_seq).eq((0..32).step_by(2)));
        assert!(
            runs.iter()
                .all(|run| run.place.end_seq == run.place.first_seq + 1)
        );
    }

    #[test]
    fn a_large_group_has_an_object_of_its_own() {
        let groups: Vec<_> = (0..3).map(|at| group(1, 2 * at)).collect();
        let (objects, runs) = build(&groups, 1 << 20, 1, id);
        assert_eq!((objects.len(), runs.len()), (3, 3));
    }

    /// Names of a later attempt would be those of this one, and apply refuses so many.
    #[test]
    fn an_attempt_has_names_for_all_its_objects() {
        let groups: Vec<_> = (0..u64::from(PARTS_MAX) + 100)
            .map(|at| group(1, 2 * at))
            .collect();
        let (objects, runs) = build(&groups, 1 << 20, 1, id);
        assert!(objects.len() <= PARTS_MAX as usize, "{}", objects.len());
        assert_eq!(runs.len(), groups.len());
    }
}
