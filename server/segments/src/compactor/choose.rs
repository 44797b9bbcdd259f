//! Chooses the objects of a channel that are worth compacting whole.
//!
//! Mostly dead objects come first. Then small objects of about one size are joined, so that a record is copied only a
//! few times however long the channel lives.

use std::collections::BTreeSet;

use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::FLUSH_STREAMS_MAX;
use millrace_metadata::query::SegmentObjectRecord;
use millrace_wal::segment::{SEGMENT_HEADER_LEN, SegmentFooter};

/// Objects with more live bytes are never small: joining them would save little. Such an object with records of many
/// streams is [sorted](super::interleaved) instead.
const SMALL_BYTES_MAX: u64 = 8 << 20;
/// Nor are objects with more than one part in this many of what a flush takes.
const SMALL_PART: u64 = 8;
/// Small objects of about one size are joined when there are this many.
pub(super) const MERGED_MIN: usize = 8;
/// Objects that are joined at a time.
pub(super) const MERGED_MAX: usize = 16;
/// Live bytes that are joined at a time. They are all in memory.
const MERGED_BYTES_MAX: u64 = 64 << 20;
/// The most runs of one object. One with more than [`JOINED_RUNS_MAX`] live ones is rewritten in several commits.
pub(super) const MERGED_RUNS_MAX: u64 = FLUSH_STREAMS_MAX as u64;
/// Runs in one commit of any compaction. Each may be another stream's, and all other metadata commands wait while they
/// are applied.
pub const JOINED_RUNS_MAX: u64 = 4096;
/// Objects with more runs are [interleaved](super::interleaved) instead of small.
pub const SMALL_RUNS_MAX: u64 = JOINED_RUNS_MAX / MERGED_MIN as u64;
/// An object is mostly dead if less than one part in this many is live.
const LIVE_PART_MIN: u64 = 4;
/// One part in this many of a small object's bound: smaller objects are not worth copying, because there is little to
/// win.
const REWRITTEN_PART: u64 = 4;
/// Objects smaller than this are never mostly dead: most of them is header and footer, however often they are copied.
const REWRITTEN_BYTES_MIN: u64 = 4 << 10;

/// On a nearly full disk, an object is rewritten if one part in this many is dead.
const RECLAIMED_PART: u64 = 8;

/// The size of a small object if a flush takes `flush_bytes`.
pub fn small_bytes(flush_bytes: u64) -> u64 {
    (flush_bytes / SMALL_PART).clamp(1, SMALL_BYTES_MAX)
}

/// Whether the live bytes of an object should be copied, so that the rest can be deleted.
pub(super) fn is_mostly_dead(len: u64, live_bytes: u64, small_bytes: u64) -> bool {
    len >= rewritten_len_min(small_bytes) && live_bytes.saturating_mul(LIVE_PART_MIN) < len
}

/// Anything shorter is never [mostly dead](is_mostly_dead).
pub(super) fn rewritten_len_min(small_bytes: u64) -> u64 {
    REWRITTEN_BYTES_MIN.max(small_bytes / REWRITTEN_PART)
}

/// The objects to join next, oldest first; `None` if none are worth it. `all` are objects of one channel, in the order
/// of their names.
pub fn objects(all: &[SegmentObjectRecord], small_bytes: u64) -> Option<Vec<SegmentObjectId>> {
    let alive: Vec<_> = all.iter().filter(|object| may_be_taken(object)).collect();
    let mostly_dead = alive
        .iter()
        .filter(|object| is_mostly_dead(object.len, object.live_bytes, small_bytes));
    let rewritten = within_bounds(mostly_dead.copied(), small_bytes);
    if !rewritten.is_empty() {
        return Some(rewritten);
    }
    // Objects of about one size, so that a record is copied only a few times however long the channel lives.
    let class = |object: &SegmentObjectRecord| object.live_bytes.max(1).ilog2() / 3;
    let small: Vec<_> = alive
        .iter()
        .filter(|object| is_small(object, small_bytes))
        .collect();
    let classes: BTreeSet<u32> = small.iter().map(|object| class(object)).collect();
    classes.into_iter().find_map(|wanted| {
        let mut alike: Vec<_> = small.iter().filter(|object| class(object) == wanted).collect();
        alike.sort_by_key(|object| (object.committed_at_ms, object.object));
        let alike = alike.into_iter().map(|object| **object);
        let chosen = within_bounds(alike, small_bytes);
        (chosen.len() >= MERGED_MIN).then_some(chosen)
    })
}

/// As [`objects`], on a nearly full disk where the new objects may take `room` bytes. First come those that free the most
/// for each byte that is copied. Small objects are still joined, as long as that takes little of the room.
pub fn within_room(all: &[SegmentObjectRecord], small_bytes: u64, room: u64) -> Option<Vec<SegmentObjectId>> {
    let mut wasteful: Vec<_> = all.iter().filter(|object| is_wasteful(object)).collect();
    wasteful.sort_by_key(|object| rewritten_len(object) * 1000 / object.len);
    let mut left = room;
    wasteful.retain(|object| {
        let rest = left.checked_sub(rewritten_len(object));
        left = rest.unwrap_or(left);
        rest.is_some()
    });
    let reclaimed = within_bounds(wasteful.into_iter(), small_bytes);
    if reclaimed.is_empty() {
        let is_tiny = |object: &&SegmentObjectRecord| object.len < room / (4 * MERGED_MAX as u64);
        let tiny: Vec<_> = all.iter().filter(is_tiny).copied().collect();
        objects(&tiny, small_bytes)
    } else {
        Some(reclaimed)
    }
}

/// Whether [`objects`] can choose the object; with `reclaims`, also whether [`within_room`] can. Leaving out all others
/// does not change what they choose.
pub fn is_candidate(object: &SegmentObjectRecord, small_bytes: u64, reclaims: bool) -> bool {
    let is_joined =
        is_small(object, small_bytes) || is_mostly_dead(object.len, object.live_bytes, small_bytes);
    (may_be_taken(object) && is_joined) || (reclaims && is_wasteful(object))
}

/// Whether the object is joined whole with others of its size.
fn is_small(object: &SegmentObjectRecord, small_bytes: u64) -> bool {
    object.live_bytes < small_bytes && object.live_runs <= SMALL_RUNS_MAX
}

/// Whether the object is worth rewriting on a nearly full disk.
fn is_wasteful(object: &SegmentObjectRecord) -> bool {
    let dead_bytes = object.len.saturating_sub(rewritten_len(object));
    may_be_taken(object) && dead_bytes >= REWRITTEN_BYTES_MIN.max(object.len / RECLAIMED_PART)
}

/// The size of an object with only the live runs of this one.
fn rewritten_len(object: &SegmentObjectRecord) -> u64 {
    object.live_bytes + (SEGMENT_HEADER_LEN + SegmentFooter::encoded_len(object.live_runs as usize)) as u64
}

/// Whether the object can be compacted: it is no manifest, and no manifest names it.
pub(super) fn may_be_taken(object: &SegmentObjectRecord) -> bool {
    object.dead_at_ms.is_none() && object.packed_runs == 0 && object.object.origin != SegmentOrigin::Index
}

/// The first objects, within the bounds of one compaction.
fn within_bounds<'a>(
    objects: impl Iterator<Item = &'a SegmentObjectRecord>,
    small_bytes: u64,
) -> Vec<SegmentObjectId> {
    // A node with small flushes has little memory. It still takes one large object at a time.
    let together_max = (small_bytes * MERGED_MAX as u64).clamp(SMALL_BYTES_MAX, MERGED_BYTES_MAX);
    let (mut bytes, mut runs) = (0, 0);
    let mut chosen = Vec::new();
    for object in objects.take(MERGED_MAX) {
        bytes += object.live_bytes;
        runs += object.live_runs;
        let has_too_many_runs = runs > JOINED_RUNS_MAX && !chosen.is_empty();
        let bytes_max = if chosen.is_empty() {
            MERGED_BYTES_MAX
        } else {
            together_max
        };
        if bytes > bytes_max || has_too_many_runs {
            break;
        }
        chosen.push(object.object);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChannelId, Epoch, FlushSeq};

    use super::*;
    use crate::compactor::interleaved::is_interleaved;

    fn object(seq: u64, len: u64, live_bytes: u64) -> SegmentObjectRecord {
        SegmentObjectRecord {
            object: SegmentObjectId {
                channel: ChannelId(1),
                epoch: Epoch(1),
                origin: SegmentOrigin::Flush,
                seq: FlushSeq(seq),
                part: 0,
            },
            len,
            live_runs: 1,
            live_bytes,
            packed_runs: 0,
            packed_bytes: 0,
            sorted: false,
            committed_at_ms: seq,
            dead_at_ms: None,
        }
    }

    fn chosen(all: &[SegmentObjectRecord]) -> Vec<u64> {
        let chosen = objects(all, SMALL_BYTES_MAX).unwrap_or_default();
        chosen.into_iter().map(|object| object.seq.0).collect()
    }

    #[test]
    fn small_objects_of_one_size_are_merged_oldest_first() {
        let mut all: Vec<_> = (1..8).map(|seq| object(seq, 1000, 900)).collect();
        assert_eq!(chosen(&all), [] as [u64; 0], "too few");
        all.push(object(8, 3 << 20, 3 << 20));
        assert_eq!(chosen(&all), [] as [u64; 0], "of another size");
        all.push(object(9, 1000, 950));
        assert_eq!(chosen(&all), [1, 2, 3, 4, 5, 6, 7, 9]);
        all[2].dead_at_ms = Some(1);
        assert_eq!(chosen(&all), [] as [u64; 0], "a dead one does not count");
        all[2].dead_at_ms = None;
        all[3].packed_runs = 1;
        assert_eq!(chosen(&all), [] as [u64; 0], "nor one that an index names");
        all[3].packed_runs = 0;
        all[4].object.origin = SegmentOrigin::Index;
        assert_eq!(chosen(&all), [] as [u64; 0], "nor an index");
    }

    #[test]
    fn what_is_merged_at_a_time_is_bounded() {
        let all: Vec<_> = (0..100).map(|seq| object(seq, 7 << 20, 7 << 20)).collect();
        assert_eq!(chosen(&all), (0..9).collect::<Vec<_>>());
        let all: Vec<_> = (0..100).map(|seq| object(seq, 100, 100)).collect();
        assert_eq!(chosen(&all).len(), MERGED_MAX);
    }

    #[test]
    fn a_join_of_small_objects_names_a_bounded_number_of_streams() {
        let many = |seq, live_runs| SegmentObjectRecord {
            live_runs,
            ..object(seq, 1 << 20, 1 << 20)
        };
        let all: Vec<_> = (1..12).map(|seq| many(seq, SMALL_RUNS_MAX)).collect();
        assert_eq!(chosen(&all), Vec::from_iter(1..=8));
        let full = many(0, SMALL_RUNS_MAX + 1);
        assert!(is_interleaved(&full, SMALL_BYTES_MAX), "it is sorted instead");
        assert_eq!(chosen(&[full; 8]), [] as [u64; 0]);
        assert_eq!(
            chosen(&[vec![full], all].concat()),
            Vec::from_iter(1..=8),
            "and holds up no others"
        );
        let mostly_dead = SegmentObjectRecord {
            len: 8 << 20,
            ..many(1, 2 * JOINED_RUNS_MAX)
        };
        assert_eq!(chosen(&[mostly_dead; 2]), [1], "it is rewritten alone, in parts");
    }

    #[test]
    fn a_nearly_full_disk_gets_back_the_most_that_its_room_allows() {
        const MIB: u64 = 1 << 20;
        let chosen = |all: &[SegmentObjectRecord], room| -> Vec<u64> {
            let chosen = within_room(all, SMALL_BYTES_MAX, room).unwrap_or_default();
            chosen.into_iter().map(|object| object.seq.0).collect()
        };
        let all = [
            object(1, 8 * MIB, 6 * MIB),
            object(2, 8 * MIB, 4 * MIB),
            object(3, 60 * MIB, 20 * MIB),
            object(4, 8 * MIB, 7 * MIB + 1),
        ];
        assert_eq!(chosen(&all, 100 * MIB), [3, 2, 1]);
        assert_eq!(chosen(&all, 11 * MIB), [2, 1]);
        assert_eq!(chosen(&all, 5 * MIB), [2]);
        assert_eq!(chosen(&all, 4 * MIB), [] as [u64; 0]);
        let footer = SegmentFooter::encoded_len(10_000) as u64;
        let many_runs = SegmentObjectRecord {
            live_runs: 10_000,
            ..object(1, MIB + footer, MIB)
        };
        assert_eq!(
            chosen(&[many_runs], 10 * MIB),
            [] as [u64; 0],
            "a footer is not dead"
        );
        let small: Vec<_> = (0..8).map(|seq| object(seq, 1000, 900)).collect();
        assert_eq!(chosen(&small, MIB).len(), 8);
        assert_eq!(chosen(&small, 10_000), [] as [u64; 0]);
    }

    #[test]
    fn a_mostly_dead_object_is_rewritten_and_a_large_one_is_left_alone() {
        let all = [object(1, 60 << 20, 50 << 20), object(2, 60 << 20, 10 << 20)];
        assert_eq!(chosen(&all), [2]);
        assert_eq!(chosen(&all[..1]), [] as [u64; 0]);
        assert!(is_mostly_dead(1 << 20, 1000, 4 << 20));
        assert!(!is_mostly_dead((1 << 20) - 1, 1000, 4 << 20), "little to win");
        assert!(!is_mostly_dead(4000, 500, 1), "it would never end");
    }
}
