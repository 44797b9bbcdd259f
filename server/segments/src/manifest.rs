//! Manifests: objects that list the oldest segments of a long stream, in place of a row of metadata for each.
//!
//! ```text
//!  pack     segments' rows ─► manifest in the store ─► PackChain: one row for all of them
//!  unpack   manifest ─► UnpackChain: rows again ─► commands that drop or expire rows
//! ```
//!
//! - The metadata keep one row of about 250 bytes for 1,024 segments, so 100 TB in objects of 32 MiB need 2,911 rows. A
//!   second level would pay at tens of petabytes in one stream.
//! - Nothing in a manifest is believed: the command names a range, a count and a checksum, and `apply` computes the
//!   checksum over the rows that it has. A manifest that comes too late is dead from the start.
//! - Whatever shortens a stream works on rows of segments. A manifest that comes first is unpacked for that. Every
//!   state between two commands is sound, so a crash leaves nothing to repair, and any node may repeat a step.
//! - Splitting a manifest at the trim point would be a second way for everything that shortens streams. Keeping the
//!   rows of objects would keep half of the growth.

use std::sync::Arc;

use bytes::Bytes;
use millrace_api::id::{ChannelId, Epoch, FlushSeq, StreamId};
use millrace_api::position::SeqNum;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::{
    DROP_LIMIT_MAX, DropIndex, DropSegments, ExpireSegments, FlushedObject, PackChain, SegmentsDropped,
    UnpackChain,
};
use millrace_metadata::query::{ChainLink, ManifestRecord, PackedSegment};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_wal::segment::Manifest;
use millrace_wal::{FormatError, Payload, ReadRange, StoreError, ZoneStore};

use crate::cache::PageCache;
use crate::checked::read_checked;

/// Packs and shortens the lists of segments of streams, for one node.
#[derive(Clone)]
pub struct Chains {
    pub env: Env,
    pub meta: Meta,
    pub store: Arc<dyn ZoneStore>,
    pub cache: Arc<PageCache>,
}

/// Why segments were neither dropped nor packed. Nothing is lost by trying again.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("chain index {object} is corrupt: {cause}")]
    Corrupt {
        object: SegmentObjectId,
        cause: FormatError,
    },
    #[error("chain index {0} is missing")]
    Missing(SegmentObjectId),
}

impl From<millrace_metadata::error::StoreError> for ChainError {
    fn from(error: millrace_metadata::error::StoreError) -> Self {
        Self::Meta(error.into())
    }
}

impl Chains {
    /// Moves adjacent segments of a stream into a manifest, as the owner of the channel in this epoch. The manifest
    /// gets the next number of the channel's manifests. No `attempt` at one number may be made twice, because their
    /// manifests have different bytes.
    ///
    /// Returns how many segments are in the manifest now: all, or none if it came too late.
    pub async fn pack(
        &self,
        (channel, epoch, pack_seq): (ChannelId, Epoch, FlushSeq),
        attempt: u32,
        stream: StreamId,
        segments: &[PackedSegment],
    ) -> Result<u32, ChainError> {
        let (Some(first), Some(last)) = (segments.first(), segments.last()) else {
            return Ok(0);
        };
        let id = SegmentObjectId {
            channel,
            epoch,
            origin: SegmentOrigin::Index,
            seq: pack_seq,
            part: attempt,
        };
        let index = Manifest {
            id,
            stream,
            entries: segments.to_vec(),
        };
        let payload = Payload::from(index.encode());
        self.store.upload(&id.to_string(), &payload).await?;
        self.cache.insert_fresh(id, &payload).await;
        let command = PackChain {
            channel,
            epoch,
            pack_seq,
            object: FlushedObject {
                part: attempt,
                len: payload.len(),
            },
            stream,
            first_seq: first.row.place.first_seq,
            end_seq: last.row.place.end_seq,
            segments: segments.len() as u32,
            checksum: PackChain::checksum_of(segments),
            now_ms: self.env.now_ms(),
        };
        let packed = self.meta.propose(command).await?;
        tracing::debug!(%channel, %stream, index = %id, segments = packed.segments, "packed segments");
        Ok(packed.segments)
    }

    /// Drops, step by step, every segment of the stream that nobody may read any more. Returns whether all of them are
    /// gone.
    pub async fn drop_segments(&self, stream: StreamId) -> Result<bool, ChainError> {
        self.shorten(stream, || {
            let now_ms = self.env.now_ms();
            let limit = DROP_LIMIT_MAX;
            self.meta.propose(DropSegments {
                stream,
                limit,
                now_ms,
            })
        })
        .await
    }

    /// Drops, step by step, the trimmed segments that end at or below `seq_num`. Returns whether all of them are gone.
    pub async fn drop_below(&self, stream: StreamId, seq_num: SeqNum) -> Result<bool, ChainError> {
        loop {
            let links = self.meta.state().chain(stream, 0, DROP_LIMIT_MAX as usize)?;
            let below = |link: &ChainLink| match link {
                ChainLink::Segment(segment) => segment.row.place.end_seq <= seq_num,
                ChainLink::Index(_) => false,
            };
            let limit = links.iter().take_while(|link| below(link)).count() as u32;
            if limit == 0 {
                return match links.first() {
                    Some(ChainLink::Index(index)) if index.row.first_end <= seq_num => {
                        self.unpack_first(stream).await?;
                        continue;
                    }
                    _ => Ok(true),
                };
            }
            let now_ms = self.env.now_ms();
            let command = DropSegments {
                stream,
                limit,
                now_ms,
            };
            match self.meta.propose(command).await {
                Ok(step) if step.dropped == 0 => return Ok(false),
                Ok(_) => {}
                Err(MetaError::Refused(_)) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The same as [`drop_segments`](Self::drop_segments) for a stream that is being deleted: a manifest that is
    /// damaged or lost is dropped, too.
    pub async fn drop_deleted(&self, stream: StreamId) -> Result<bool, ChainError> {
        loop {
            let dropped = self.drop_segments(stream).await;
            let index = match &dropped {
                Err(ChainError::Corrupt { object, .. } | ChainError::Missing(object)) => *object,
                _ => return dropped,
            };
            tracing::warn!(%stream, %index, "dropping a corrupt or missing index of a deleted stream");
            let now_ms = self.env.now_ms();
            let command = DropIndex {
                stream,
                index,
                now_ms,
            };
            match self.meta.propose(command).await {
                Ok(()) => {}
                Err(MetaError::Refused(_)) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Drops, step by step, segments that were appended before the horizon. Returns whether all of them are gone.
    /// `now_ms` is the time by which they are too old.
    pub async fn expire(&self, stream: StreamId, horizon_ms: u64, now_ms: u64) -> Result<bool, ChainError> {
        self.shorten(stream, || {
            self.meta.propose(ExpireSegments {
                stream,
                appended_before_ms: horizon_ms,
                limit: DROP_LIMIT_MAX,
                now_ms,
            })
        })
        .await
    }

    /// Repeats the step until it is done, and unpacks a manifest that stands in its way.
    async fn shorten<F>(&self, stream: StreamId, step: impl Fn() -> F) -> Result<bool, ChainError>
    where
        F: Future<Output = Result<SegmentsDropped, MetaError>>,
    {
        loop {
            match step().await {
                Ok(step) if step.done => return Ok(true),
                Ok(step) if step.packed => self.unpack_first(stream).await?,
                Ok(_) => {}
                Err(MetaError::Refused(_)) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Gives the segments rows again if the stream begins with a manifest.
    async fn unpack_first(&self, stream: StreamId) -> Result<(), ChainError> {
        // This node may not have heard yet of what the step found.
        self.meta.linearize().await?;
        let first = self.meta.state().chain(stream, 0, 1)?.into_iter().next();
        let Some(ChainLink::Index(record)) = first else {
            return Ok(());
        };
        self.unpack(self.read(&record).await?, false).await
    }

    /// See [`UnpackChain`].
    pub async fn unpack(&self, index: Manifest, for_erasure: bool) -> Result<(), ChainError> {
        let stream = index.stream;
        let command = UnpackChain {
            stream,
            index: index.id,
            for_erasure,
            segments: index.entries,
            now_ms: self.env.now_ms(),
        };
        let unpacked = self.meta.propose(command).await?;
        tracing::debug!(%stream, index = %index.id, segments = unpacked.segments, "unpacked segments");
        Ok(())
    }

    /// Reads the manifest from the store, without the cache.
    pub async fn read(&self, record: &ManifestRecord) -> Result<Manifest, ChainError> {
        let object = record.row.object;
        let check = |bytes: Bytes| decode(record, &bytes);
        let index = read_checked(&*self.store, &object.to_string(), ReadRange::Full, check).await?;
        let index = index.ok_or(ChainError::Missing(object))?;
        index.map_err(|cause| ChainError::Corrupt { object, cause })
    }
}

/// Decodes the manifest that the metadata name. Fails also if it is another one, or does not agree with its row.
pub fn decode(record: &ManifestRecord, bytes: &[u8]) -> Result<Manifest, FormatError> {
    let index = Manifest::decode(bytes)?;
    let (row, entries) = (&record.row, &index.entries);
    let first = entries.first().map(|entry| entry.row.place.first_seq);
    let end = entries.last().map(|entry| entry.row.place.end_seq);
    let meant = index.id == row.object
        && index.stream == record.stream
        && entries.len() == row.segments as usize
        && (first, end) == (Some(row.first_seq), Some(record.end_seq));
    if meant {
        Ok(index)
    } else {
        Err(FormatError::Mismatch { what: "chain index" })
    }
}
