//! Reads of the segments of a stream, and of the manifests that stand for many of them.

use millrace_api::id::StreamId;
use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::segment::SegmentObjectId;

use super::{View, page_limit};
use crate::error::StoreError;
use crate::record::segment::{
    ChainRow, ManifestRecord, PackedSegment, SegmentObjectRecord, SegmentRecord, old_part,
};
use crate::state::table::*;

/// A segment or a manifest. These links tile their stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChainLink {
    Segment(SegmentRecord),
    Index(ManifestRecord),
}

/// A manifest, and the names of the objects that lost their rows to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestNames {
    pub index: SegmentObjectId,
    pub stream: StreamId,
    /// First and last of these objects, both inclusive, for each channel.
    pub names: Vec<(SegmentObjectId, SegmentObjectId)>,
}

impl ChainLink {
    pub fn segment(&self) -> Option<&SegmentRecord> {
        match self {
            Self::Segment(segment) => Some(segment),
            Self::Index(_) => None,
        }
    }

    pub fn first_seq(&self) -> SeqNum {
        match self {
            Self::Segment(segment) => segment.row.place.first_seq,
            Self::Index(index) => index.row.first_seq,
        }
    }

    /// Exclusive.
    pub fn end_seq(&self) -> SeqNum {
        match self {
            Self::Segment(segment) => segment.row.place.end_seq,
            Self::Index(index) => index.end_seq,
        }
    }

    /// The end of its first segment; exclusive.
    pub fn first_end(&self) -> SeqNum {
        match self {
            Self::Segment(segment) => segment.row.place.end_seq,
            Self::Index(index) => index.row.first_end,
        }
    }

    pub fn first_timestamp(&self) -> Timestamp {
        match self {
            Self::Segment(segment) => segment.row.place.first_timestamp,
            Self::Index(index) => index.row.first_timestamp,
        }
    }

    pub fn last_timestamp(&self) -> Timestamp {
        match self {
            Self::Segment(segment) => segment.row.place.last_timestamp,
            Self::Index(index) => index.row.last_timestamp,
        }
    }

    /// The object that the metadata name: that of the segment, or the manifest itself.
    pub fn object(&self) -> SegmentObjectId {
        match self {
            Self::Segment(segment) => segment.row.object,
            Self::Index(index) => index.row.object,
        }
    }

    /// The end of the part of its first segment in which every record was appended at `appended_before_ms` or earlier.
    /// `None` if no part is known to be so old.
    pub fn first_old_part(&self, appended_before_ms: u64) -> Option<SeqNum> {
        let (end, youngest_ms, marks) = match self {
            Self::Segment(SegmentRecord { row, .. }) => {
                (row.place.end_seq, row.appended_before_ms, &row.marks)
            }
            Self::Index(ManifestRecord { row, .. }) => {
                (row.first_end, row.first_appended_before_ms, &row.first_marks)
            }
        };
        if youngest_ms <= appended_before_ms {
            Some(end)
        } else {
            old_part(marks, appended_before_ms)
        }
    }
}

impl View<'_> {
    /// The first `limit` links of a stream that end behind `from_seq`, in order. The first of them holds `from_seq` if
    /// any link does. Each begins where the one before it ends. A missing stream has none. A limit of 0 or above 1000
    /// means 1000.
    pub fn chain(
        &self,
        stream: StreamId,
        from_seq: SeqNum,
        limit: usize,
    ) -> Result<Vec<ChainLink>, StoreError> {
        let before = from_seq.checked_sub(1).map(|seq| Segments::key(&(stream, seq)));
        let rows = self
            .state
            .rows::<Segments>(&stream.to_bytes(), before.as_deref(), page_limit(limit))?;
        let mut known: Option<SegmentObjectRecord> = None;
        rows.into_iter()
            .map(|((_, last), row)| {
                let id = match &row {
                    ChainRow::Segment(row) => row.object,
                    ChainRow::Index(row) => row.object,
                };
                // Adjacent segments are often in one object.
                let object = match known.filter(|known| known.object == id) {
                    Some(known) => known,
                    None => self.named_object(&id)?,
                };
                known = Some(object);
                let object_len = object.len;
                Ok(match row {
                    ChainRow::Segment(row) => ChainLink::Segment(SegmentRecord {
                        stream,
                        row,
                        object_len,
                    }),
                    ChainRow::Index(row) => ChainLink::Index(ManifestRecord {
                        stream,
                        end_seq: last + 1,
                        row,
                        object_len,
                    }),
                })
            })
            .collect()
    }

    /// The first link behind `from_seq` with an end at this timestamp or later; `None` if there is none. A binary
    /// search over sequence numbers: it reads about log2(records) links.
    pub fn chain_at_time(
        &self,
        stream: StreamId,
        from_seq: SeqNum,
        timestamp: Timestamp,
    ) -> Result<Option<ChainLink>, StoreError> {
        let tail = self.state.row::<Streams>(&stream)?;
        // The link sought ends behind `low`. Unless it is `found`, it ends before `high`.
        let (mut low, mut high) = (from_seq, tail.map_or(0, |stream| stream.tail.seq_num));
        let mut found = None;
        while low < high {
            let middle = low + (high - low) / 2;
            let Some(link) = self.chain(stream, middle, 1)?.into_iter().next() else {
                high = middle;
                continue;
            };
            if link.last_timestamp() < timestamp {
                low = link.end_seq();
            } else {
                high = middle.min(link.first_seq());
                found = Some(link);
            }
        }
        Ok(found)
    }

    /// What a manifest over the segments from `first_seq` on would contain: up to `limit` segments, and none behind the
    /// first manifest.
    pub fn packable(
        &self,
        stream: StreamId,
        first_seq: SeqNum,
        limit: usize,
    ) -> Result<Vec<PackedSegment>, StoreError> {
        let mut packable: Vec<PackedSegment> = Vec::new();
        while packable.len() < limit {
            let from_seq = packable.last().map_or(first_seq, |last| last.row.place.end_seq);
            let page = page_limit(limit - packable.len());
            let links = self.chain(stream, from_seq, page)?;
            let is_last = links.len() < page;
            for link in links {
                let ChainLink::Segment(SegmentRecord { row, .. }) = link else {
                    return Ok(packable);
                };
                let object = self.named_object(&row.object)?;
                packable.push(PackedSegment {
                    row,
                    object_len: object.len,
                    committed_at_ms: object.committed_at_ms,
                    alone: object.live_runs == 1,
                });
            }
            if is_last {
                break;
            }
        }
        Ok(packable)
    }

    /// The link that holds this record.
    pub fn link_at(&self, stream: StreamId, seq_num: SeqNum) -> Result<Option<ChainLink>, StoreError> {
        let link = self.chain(stream, seq_num, 1)?.pop();
        Ok(link.filter(|link| link.first_seq() <= seq_num))
    }

    /// The live manifest with this name. Reads its stream's links up to it.
    pub fn manifest(&self, id: SegmentObjectId) -> Result<Option<ManifestRecord>, StoreError> {
        let Some(names) = self.state.row::<Manifests>(&id)? else {
            return Ok(None);
        };
        let mut from_seq = 0;
        loop {
            let links = self.chain(names.stream, from_seq, 0)?;
            let Some(last) = links.last() else { return Ok(None) };
            from_seq = last.end_seq();
            if let Some(ChainLink::Index(record)) = links.into_iter().find(|link| link.object() == id) {
                return Ok(Some(record));
            }
        }
    }

    /// The first `limit` manifests after `after`, in order of their names. A limit of 0 or above 1000 means 1000.
    pub fn manifests(
        &self,
        after: Option<SegmentObjectId>,
        limit: usize,
    ) -> Result<Vec<ManifestNames>, StoreError> {
        let after = after.map(|id| Manifests::key(&id));
        let rows = self
            .state
            .rows::<Manifests>(&[], after.as_deref(), page_limit(limit))?;
        let names =
            |(index, row): (SegmentObjectId, crate::record::segment::ManifestNamesRow)| ManifestNames {
                index,
                stream: row.stream,
                names: row.names,
            };
        Ok(rows.into_iter().map(names).collect())
    }
}
