//! Segments: the names of the objects that hold them, where in these their records are, and what metadata keep of each.

use std::fmt;
use std::str::FromStr;

use crate::id::{ChannelId, Epoch, FlushSeq};
use crate::position::{SeqNum, Timestamp};

/// What an object was made by. The letters are part of its name and are never given another meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SegmentOrigin {
    /// A flush: records of a channel's WAL.
    Flush,
    /// A compaction: runs from other segment objects.
    Merge,
    /// A manifest: no records, but where segments of a stream are.
    Index,
}

/// The name of an object that holds segments or a manifest. The owner of a channel counts its flushes, compactions and
/// manifests, each from 1 and each by itself. So the name tells whether the metadata can still come to name the object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentObjectId {
    pub channel: ChannelId,
    pub epoch: Epoch,
    pub origin: SegmentOrigin,
    pub seq: FlushSeq,
    /// Number of the object among those of the same flush or compaction, from 0 or from [`TENTATIVE_PART`].
    pub part: u32,
}

/// The first part of a flush whose objects are [tentative](SegmentObjectId::is_tentative).
pub const TENTATIVE_PART: u32 = 1 << 28;

/// Most marks of one segment. With these, a manifest of 1,024 segments still fits into a page of 1 MiB.
pub const AGE_MARKS_MAX: usize = 32;

/// The end of a part of a segment that is older than the rest, so that retention can trim it earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgeMark {
    /// Exclusive.
    pub end_seq: SeqNum,
    /// Every record of the segment before `end_seq` was appended at this time or earlier.
    pub appended_before_ms: u64,
}

/// Where a run is: adjacent records of one stream, and their bytes in an object. The frames are at `offset` and take
/// `frames_len` bytes. Their index follows at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunPlace {
    pub first_seq: SeqNum,
    /// Behind the last record.
    pub end_seq: SeqNum,
    /// The timestamp of the first record.
    pub first_timestamp: Timestamp,
    /// The timestamp of the last record.
    pub last_timestamp: Timestamp,
    pub metered_bytes: u64,
    /// From the start of the object, in bytes.
    pub offset: u64,
    /// Size of all frames, including their headers.
    pub frames_len: u64,
    /// Size of the run index.
    pub index_len: u32,
}

impl RunPlace {
    /// Where the index begins, from the start of the object.
    pub fn index_offset(&self) -> u64 {
        self.offset.saturating_add(self.frames_len)
    }

    /// The offset behind the run and its index.
    pub fn end(&self) -> u64 {
        self.index_offset().saturating_add(self.index_len.into())
    }

    /// Bytes that the run takes in its object, with its index.
    pub fn bytes(&self) -> u64 {
        self.frames_len.saturating_add(self.index_len.into())
    }
}

/// One segment of a stream, as metadata have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentRow {
    pub object: SegmentObjectId,
    pub place: RunPlace,
    /// No record of it was appended later, by the clock of the node that flushed it.
    pub appended_before_ms: u64,
    /// The ends of its older parts, if it was compacted: at most [`AGE_MARKS_MAX`]. Each mark is younger than the one
    /// before, and older than the segment as a whole.
    pub marks: Vec<AgeMark>,
}

/// A segment as it stands in a manifest: its row, and what is needed to restore the row of its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackedSegment {
    pub row: SegmentRow,
    /// Bytes of the whole object.
    pub object_len: u64,
    /// When metadata first named the object.
    pub committed_at_ms: u64,
    /// Nothing else in the object was alive when the segment was packed. Then the object has no row.
    pub alone: bool,
}

/// The common prefix of all segment objects, with its last slash.
pub const SEGMENT_PREFIX: &str = "segments/";

impl SegmentObjectId {
    /// The common prefix of the segment objects of a channel, with its last slash.
    pub fn prefix(channel: ChannelId) -> String {
        format!("{SEGMENT_PREFIX}{:08x}/", channel.0)
    }

    /// Whether the object was written before all records of its flush were durable. Unless that flush was committed,
    /// their sequence numbers may have gone to other records.
    pub fn is_tentative(&self) -> bool {
        self.origin == SegmentOrigin::Flush && self.part >= TENTATIVE_PART
    }
}

/// The key in a store: `segments/{channel}/{epoch}/{f|m|i}{seq}-{part}`, all numbers in hex of a fixed width.
impl fmt::Display for SegmentObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origin = match self.origin {
            SegmentOrigin::Flush => 'f',
            SegmentOrigin::Merge => 'm',
            SegmentOrigin::Index => 'i',
        };
        write!(
            f,
            "{SEGMENT_PREFIX}{:08x}/{:016x}/{origin}{:016x}-{:08x}",
            self.channel.0, self.epoch.0, self.seq.0, self.part
        )
    }
}

impl fmt::Debug for SegmentObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A key that names no segment object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid segment object key {0:?}")]
pub struct NotASegmentObject(pub String);

impl FromStr for SegmentObjectId {
    type Err = NotASegmentObject;

    fn from_str(key: &str) -> Result<Self, NotASegmentObject> {
        let parsed = || {
            let mut parts = key.strip_prefix(SEGMENT_PREFIX)?.split('/');
            let (channel, epoch, name) = (parts.next()?, parts.next()?, parts.next()?);
            let origin = match name.chars().next()? {
                'f' => SegmentOrigin::Flush,
                'm' => SegmentOrigin::Merge,
                'i' => SegmentOrigin::Index,
                _ => return None,
            };
            let (seq, part) = name.get(1..)?.split_once('-')?;
            Some(Self {
                channel: ChannelId(u32::from_str_radix(channel, 16).ok()?),
                epoch: Epoch(u64::from_str_radix(epoch, 16).ok()?),
                origin,
                seq: FlushSeq(u64::from_str_radix(seq, 16).ok()?),
                part: u32::from_str_radix(part, 16).ok()?,
            })
        };
        parsed()
            // One object, one key.
            .filter(|id| id.to_string() == key)
            .ok_or_else(|| NotASegmentObject(key.chars().take(200).collect()))
    }
}

impl PackedSegment {
    /// Whether its object has no row, and also holds dead runs.
    pub fn hides_dead_runs(&self) -> bool {
        self.alone && self.object_len > object_len(1, self.row.place.bytes())
    }
}

/// The length of a segment object with so many runs, of `bytes` together. The rest is its header and footer.
pub const fn object_len(runs: u64, bytes: u64) -> u64 {
    bytes.saturating_add(104 + 76 * runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_back_and_nothing_else_is() {
        let id = SegmentObjectId {
            channel: ChannelId(7),
            epoch: Epoch(0x1234),
            origin: SegmentOrigin::Merge,
            seq: FlushSeq(9),
            part: 3,
        };
        let key = id.to_string();
        assert_eq!(
            key,
            "segments/00000007/0000000000001234/m0000000000000009-00000003"
        );
        assert_eq!(key.parse(), Ok(id));
        let index = SegmentObjectId {
            origin: SegmentOrigin::Index,
            ..id
        };
        assert_eq!(index.to_string().parse(), Ok(index));
        for other in [
            "segments/7/1234/m9-3",
            "segments/00000007/0000000000001234/x0000000000000009-00000003",
            "segments/00000007/0000000000001234/m0000000000000009-00000003/",
            "segments/00000007/0000000000001234/m0000000000000009",
            "segments/00000007/000000000000ABCD/m0000000000000009-00000003",
            "wal/00000007/0000000000001234/0000000000000009",
            "segments/é",
            "",
        ] {
            assert!(other.parse::<SegmentObjectId>().is_err(), "{other}");
        }
    }
}
