//! A manifest: an object that lists adjacent segments of one stream.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `MRWCHAIN` |
//! | 8 | 2 | format version: 2 if an entry has marks, otherwise 1 |
//! | 10 | 2 | zero |
//! | 12 | 4 | channel |
//! | 16 | 8 | epoch |
//! | 24 | 8 | number of the manifest |
//! | 32 | 4 | part |
//! | 36 | 4 | number of entries, at least 1 |
//! | 40 | 16 | stream id, big-endian |
//! | 56 | 112 each | entries, in the order of their records |
//! | then | 16 each | marks, entry by entry: end of an older part (8), none of its records was appended later (8) |
//! | then | 4 | CRC32C of everything before |
//!
//! | offset in the entry | bytes | field |
//! |---|---|---|
//! | 0 | 8 | first sequence number |
//! | 8 | 8 | sequence number behind the last |
//! | 16 | 8 | first timestamp |
//! | 24 | 8 | last timestamp |
//! | 32 | 8 | metered bytes |
//! | 40 | 8 | offset in the object |
//! | 48 | 8 | length of the frames |
//! | 56 | 4 | length of the index behind them |
//! | 60 | 4 | channel of the object |
//! | 64 | 8 | its epoch |
//! | 72 | 8 | number of its flush or merge |
//! | 80 | 4 | its part |
//! | 84 | 1 | its origin: 1 flush, 2 merge |
//! | 85 | 1 | 1 if metadata have no row of the object, 0 if they have |
//! | 86 | 2 | number of its marks |
//! | 88 | 8 | length of the object |
//! | 96 | 8 | when metadata came to name it, in milliseconds since 1970 |
//! | 104 | 8 | no record was appended later, in milliseconds since 1970 |

use bytes::{BufMut, Bytes, BytesMut};
use millrace_api::id::{ChannelId, Epoch, FlushSeq, StreamId};
use millrace_api::segment::{
    AGE_MARKS_MAX, AgeMark, PackedSegment, RunPlace, SegmentObjectId, SegmentOrigin, SegmentRow,
};

use crate::format::FormatError;
use crate::format::field::{array, put, u16_at, u32_at, u64_at};

const MAGIC: [u8; 8] = *b"MRWCHAIN";
const VERSION: u16 = 1;
const VERSION_WITH_MARKS: u16 = 2;
const HEADER_LEN: usize = 56;
const ENTRY_LEN: usize = 112;
const MARK_LEN: usize = 16;
const CRC_LEN: usize = 4;

/// The most entries of a manifest. A longer one is neither built nor believed.
pub const CHAIN_ENTRIES_MAX: usize = 4096;
/// Size of the longest manifest.
pub const MANIFEST_LEN_MAX: usize =
    Manifest::encoded_len(CHAIN_ENTRIES_MAX, CHAIN_ENTRIES_MAX * AGE_MARKS_MAX);

/// A list of adjacent segments of one stream.
///
/// It has at least one entry and at most [`CHAIN_ENTRIES_MAX`]. Each begins where the one before it ends. Timestamps
/// never decrease along them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// Its origin is [`SegmentOrigin::Index`].
    pub id: SegmentObjectId,
    pub stream: StreamId,
    pub entries: Vec<PackedSegment>,
}

impl Manifest {
    /// Size of a manifest with this many entries, and this many marks in all of them.
    pub const fn encoded_len(entries: usize, marks: usize) -> usize {
        HEADER_LEN + entries * ENTRY_LEN + marks * MARK_LEN + CRC_LEN
    }

    /// Encodes the manifest.
    ///
    /// # Panics
    ///
    /// If the entries are not as the type says. This is an error of the caller.
    pub fn encode(&self) -> Bytes {
        assert_eq!(self.id.origin, SegmentOrigin::Index, "an index is named as one");
        assert!(self.check().is_ok(), "entries follow each other");
        let marks = || self.entries.iter().flat_map(|entry| &entry.row.marks);
        let marks_len = marks().count();
        let mut out = BytesMut::with_capacity(Self::encoded_len(self.entries.len(), marks_len));
        out.put_slice(&MAGIC);
        out.put_u16_le(match marks_len {
            0 => VERSION,
            _ => VERSION_WITH_MARKS,
        });
        out.put_u16_le(0);
        out.put_u32_le(self.id.channel.0);
        out.put_u64_le(self.id.epoch.0);
        out.put_u64_le(self.id.seq.0);
        out.put_u32_le(self.id.part);
        out.put_u32_le(self.entries.len() as u32);
        out.put_slice(&self.stream.to_bytes());
        for entry in &self.entries {
            out.put_slice(&encode_entry(entry));
        }
        for mark in marks() {
            out.put_u64_le(mark.end_seq);
            out.put_u64_le(mark.appended_before_ms);
        }
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        out.freeze()
    }

    /// Reads a whole manifest. The magic is checked first, then the version, then the CRC. `Ok` means that these are
    /// the bytes that [`encode`](Self::encode) made. The caller has to check that it is the manifest that was asked
    /// for. Memory use is bounded by the length of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let have = bytes.len() as u64;
        let Some(header) = bytes.first_chunk::<HEADER_LEN>() else {
            return Err(FormatError::Truncated {
                need: HEADER_LEN as u64,
                have,
            });
        };
        if header[..MAGIC.len()] != MAGIC {
            return Err(FormatError::BadMagic { what: "chain index" });
        }
        let has_marks = match u16_at(header, 8) {
            VERSION => false,
            VERSION_WITH_MARKS => true,
            version => return Err(FormatError::UnknownVersion(version)),
        };
        let count = u32_at(header, 36) as usize;
        if count > CHAIN_ENTRIES_MAX {
            return Err(FormatError::TooLarge {
                len: count as u64,
                max: CHAIN_ENTRIES_MAX as u64,
            });
        }
        let entries_end = HEADER_LEN + count * ENTRY_LEN;
        let entries = bytes.get(HEADER_LEN..entries_end).unwrap_or_default();
        let entries = entries.chunks_exact(ENTRY_LEN);
        let marks_len = entries.clone().map(marks_of).sum();
        let expected = Self::encoded_len(count, marks_len);
        if expected as u64 != have {
            return Err(FormatError::Length {
                expected: expected as u64,
                have,
            });
        }
        let (covered, crc) = bytes.split_at(expected - CRC_LEN);
        if crc32c::crc32c(covered) != u32_at(crc, 0) {
            return Err(FormatError::BadCrc { what: "chain index" });
        }
        if u16_at(header, 10) != 0 || has_marks != (marks_len > 0) {
            return Err(FormatError::BadField {
                what: "chain index reserved",
            });
        }
        let mut marks = covered[entries_end..]
            .chunks_exact(MARK_LEN)
            .map(|bytes| AgeMark {
                end_seq: u64_at(bytes, 0),
                appended_before_ms: u64_at(bytes, 8),
            });
        let index = Self {
            id: SegmentObjectId {
                channel: ChannelId(u32_at(header, 12)),
                epoch: Epoch(u64_at(header, 16)),
                origin: SegmentOrigin::Index,
                seq: FlushSeq(u64_at(header, 24)),
                part: u32_at(header, 32),
            },
            stream: StreamId::from_bytes(array(header, 40)),
            entries: entries
                .map(|entry| decode_entry(entry, marks.by_ref().take(marks_of(entry)).collect()))
                .collect::<Result<_, _>>()?,
        };
        index.check()?;
        Ok(index)
    }

    fn check(&self) -> Result<(), FormatError> {
        let is_inside =
            |place: &RunPlace, mark: &AgeMark| place.first_seq < mark.end_seq && mark.end_seq < place.end_seq;
        let whole = |PackedSegment { row, .. }: &PackedSegment| {
            row.place.first_seq < row.place.end_seq
                && row.place.first_timestamp <= row.place.last_timestamp
                && row.object.origin != SegmentOrigin::Index
                && row.marks.len() <= AGE_MARKS_MAX
                && row.marks.iter().all(|mark| is_inside(&row.place, mark))
        };
        let follow = |pair: &[PackedSegment]| {
            let (before, after) = (&pair[0].row.place, &pair[1].row.place);
            before.end_seq == after.first_seq && before.last_timestamp <= after.first_timestamp
        };
        let sound = (1..=CHAIN_ENTRIES_MAX).contains(&self.entries.len())
            && self.entries.iter().all(whole)
            && self.entries.windows(2).all(follow);
        if sound {
            Ok(())
        } else {
            Err(FormatError::BadField {
                what: "chain index entry",
            })
        }
    }
}

fn encode_entry(packed: &PackedSegment) -> [u8; ENTRY_LEN] {
    let SegmentRow {
        object,
        place,
        appended_before_ms,
        marks,
    } = &packed.row;
    let mut out = [0; ENTRY_LEN];
    put(&mut out, 0, place.first_seq.to_le_bytes());
    put(&mut out, 8, place.end_seq.to_le_bytes());
    put(&mut out, 16, place.first_timestamp.to_le_bytes());
    put(&mut out, 24, place.last_timestamp.to_le_bytes());
    put(&mut out, 32, place.metered_bytes.to_le_bytes());
    put(&mut out, 40, place.offset.to_le_bytes());
    put(&mut out, 48, place.frames_len.to_le_bytes());
    put(&mut out, 56, place.index_len.to_le_bytes());
    put(&mut out, 60, object.channel.0.to_le_bytes());
    put(&mut out, 64, object.epoch.0.to_le_bytes());
    put(&mut out, 72, object.seq.0.to_le_bytes());
    put(&mut out, 80, object.part.to_le_bytes());
    out[84] = match object.origin {
        SegmentOrigin::Flush => 1,
        SegmentOrigin::Merge => 2,
        SegmentOrigin::Index => unreachable!("checked: no index is in an index"),
    };
    out[85] = packed.alone.into();
    put(&mut out, 86, (marks.len() as u16).to_le_bytes());
    put(&mut out, 88, packed.object_len.to_le_bytes());
    put(&mut out, 96, packed.committed_at_ms.to_le_bytes());
    put(&mut out, 104, appended_before_ms.to_le_bytes());
    out
}

/// Reads an entry under a good CRC.
fn decode_entry(bytes: &[u8], marks: Vec<AgeMark>) -> Result<PackedSegment, FormatError> {
    let origin = match bytes[84] {
        1 => SegmentOrigin::Flush,
        2 => SegmentOrigin::Merge,
        value => {
            let what = "segment object";
            return Err(FormatError::UnknownKind { what, value });
        }
    };
    if bytes[85] > 1 {
        return Err(FormatError::BadField {
            what: "chain index entry",
        });
    }
    let row = SegmentRow {
        object: SegmentObjectId {
            channel: ChannelId(u32_at(bytes, 60)),
            epoch: Epoch(u64_at(bytes, 64)),
            origin,
            seq: FlushSeq(u64_at(bytes, 72)),
            part: u32_at(bytes, 80),
        },
        place: RunPlace {
            first_seq: u64_at(bytes, 0),
            end_seq: u64_at(bytes, 8),
            first_timestamp: u64_at(bytes, 16),
            last_timestamp: u64_at(bytes, 24),
            metered_bytes: u64_at(bytes, 32),
            offset: u64_at(bytes, 40),
            frames_len: u64_at(bytes, 48),
            index_len: u32_at(bytes, 56),
        },
        appended_before_ms: u64_at(bytes, 104),
        marks,
    };
    Ok(PackedSegment {
        row,
        object_len: u64_at(bytes, 88),
        committed_at_ms: u64_at(bytes, 96),
        alone: bytes[85] == 1,
    })
}

/// The number of marks of an entry, given its bytes.
fn marks_of(entry: &[u8]) -> usize {
    u16_at(entry, 86).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(origin: SegmentOrigin, seq: u64) -> SegmentObjectId {
        SegmentObjectId {
            channel: ChannelId(0x0102_0304),
            epoch: Epoch(5),
            origin,
            seq: FlushSeq(seq),
            part: 7,
        }
    }

    fn entry(n: u64) -> PackedSegment {
        let origin = match n {
            1 => SegmentOrigin::Merge,
            _ => SegmentOrigin::Flush,
        };
        let row = SegmentRow {
            object: id(origin, n + 1),
            place: RunPlace {
                first_seq: 10 * n,
                end_seq: 10 * n + 10,
                first_timestamp: 1000 + n,
                last_timestamp: 1001 + n,
                metered_bytes: 80,
                offset: 40 + n,
                frames_len: 300,
                index_len: 32,
            },
            appended_before_ms: 6000 + n,
            marks: Vec::new(),
        };
        PackedSegment {
            row,
            object_len: 500,
            committed_at_ms: 7000 + n,
            alone: n != 2,
        }
    }

    fn index() -> Manifest {
        Manifest {
            id: id(SegmentOrigin::Index, 9),
            stream: StreamId(0xa << 100),
            entries: (0..3).map(entry).collect(),
        }
    }

    fn index_with_marks() -> Manifest {
        let mark = |end_seq| AgeMark {
            end_seq,
            appended_before_ms: 5000 + end_seq,
        };
        let mut index = index();
        index.entries[0].row.marks = vec![mark(3), mark(7)];
        index.entries[2].row.marks = vec![mark(25)];
        index
    }

    /// What version 1 looked like when it was released. The file never changes; a later version adds its own.
    #[test]
    fn version_1_still_reads_and_writes_as_it_did() {
        let kept = include_bytes!("../../testdata/v1/chain.bin");
        assert_eq!(index().encode(), kept.as_slice());
        assert_eq!(Manifest::decode(kept), Ok(index()));
        assert_eq!(kept.len(), Manifest::encoded_len(3, 0));
    }

    #[test]
    fn version_2_still_reads_and_writes_as_it_did() {
        let kept = include_bytes!("../../testdata/v2/chain.bin");
        assert_eq!(index_with_marks().encode(), kept.as_slice());
        assert_eq!(Manifest::decode(kept), Ok(index_with_marks()));
        assert_eq!(kept.len(), Manifest::encoded_len(3, 3));
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_found() {
        for bytes in [index().encode(), index_with_marks().encode()] {
            for at in 0..bytes.len() {
                for bit in 0..8 {
                    let mut bad = bytes.to_vec();
                    bad[at] ^= 1 << bit;
                    assert!(Manifest::decode(&bad).is_err(), "bit {bit} of byte {at}");
                }
                assert!(Manifest::decode(&bytes[..at]).is_err(), "cut to {at}");
            }
            let longer = [&bytes[..], b"x"].concat();
            assert!(Manifest::decode(&longer).is_err());
        }
    }

    #[test]
    fn what_does_not_follow_is_refused_under_a_good_crc() {
        let good = index_with_marks().encode();
        // An end, a start, a timestamp, an origin, a flag, a mark outside, the version without marks, what is reserved.
        for (at, value) in [
            (64, 9),
            (56, 200),
            (80, 0xff),
            (140, 3),
            (141, 2),
            (392, 10),
            (8, 1),
            (10, 1),
        ] {
            let mut bad = good.to_vec();
            bad[at] = value;
            let end = bad.len() - CRC_LEN;
            let crc = crc32c::crc32c(&bad[..end]);
            bad[end..].copy_from_slice(&crc.to_le_bytes());
            assert!(Manifest::decode(&bad).is_err(), "{value} at {at}");
        }
    }

    #[test]
    fn another_version_is_reported_as_such_and_impossible_lengths_cost_no_memory() {
        let mut bytes = index().encode().to_vec();
        bytes[8] = 3;
        let error = Manifest::decode(&bytes).expect_err("a later version");
        assert!(error.is_from_later_release(), "{error}");
        bytes[8] = 1;
        bytes[36..40].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(
            Manifest::decode(&bytes),
            Err(FormatError::TooLarge { .. })
        ));
    }
}
