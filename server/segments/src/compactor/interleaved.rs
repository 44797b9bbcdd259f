//! Chooses the interleaved objects, which hold a little of many streams, that are worth sorting by stream.
//!
//! Such objects of 8 MiB and more would leave every stream with a row of metadata for each flush that it was in. Their
//! runs are joined stream by stream until they have 8 MiB, and objects of their own. A record is copied only when its
//! run at least doubles: about four times on the way from 6 KB to 8 MiB.
//!
//! - Objects with the smallest runs come first: they give up the most rows for each byte copied.
//! - Only objects whose ranges of streams overlap are sorted together. Others have no runs to join.
//! - Joining whole objects would take a gigabyte of memory for the same result.
//! - Flushes sorted into many small objects would cost requests.
//! - Levels as in a log-structured merge tree would let a range that grows slowly hold up the others. Here rows are to
//!   become fewer, not bytes read.

use std::collections::BTreeSet;
use std::iter;
use std::ops::Range;

use millrace_api::id::StreamId;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::query::SegmentObjectRecord;

use super::choose::{MERGED_MAX, MERGED_MIN, MERGED_RUNS_MAX, SMALL_RUNS_MAX, may_be_taken};

/// Runs of all objects that are sorted at a time. Their places are in memory.
const SORTED_RUNS_MAX: u64 = 4 * MERGED_RUNS_MAX;
/// This many runs of a stream are joined, however large they are.
const RUNS_MIN: usize = 4;
/// Fewer runs are joined if each row that they give up costs at most this many bytes copied.
const ROW_BYTES_MAX: u64 = 64 << 10;

/// An object that holds a little of many streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interleaved {
    pub object: SegmentObjectId,
    pub committed_at_ms: u64,
    pub live_runs: u64,
    pub live_bytes: u64,
    pub span: Span,
}

/// The first and the last stream of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub first: StreamId,
    pub last: StreamId,
}

impl Interleaved {
    /// Objects with runs of about one size have the same class.
    fn class(&self) -> u32 {
        (self.live_bytes / self.live_runs.max(1)).max(1).ilog2() / 3
    }
}

/// Whether the object is interleaved: too large to be joined as a whole, with runs that are small on average, and not
/// sorted yet.
pub fn is_interleaved(object: &SegmentObjectRecord, small_bytes: u64) -> bool {
    let many = object.live_runs > SMALL_RUNS_MAX;
    let run_bytes = object.live_bytes / object.live_runs.max(1);
    may_be_taken(object)
        && !object.sorted
        && object.live_runs > 1
        && run_bytes < small_bytes
        && (many || object.live_bytes >= small_bytes)
}

/// The objects to sort next, oldest first; `None` if none are worth it.
pub fn choose(interleaved: &[Interleaved]) -> Option<Vec<SegmentObjectId>> {
    let classes: BTreeSet<u32> = interleaved.iter().map(Interleaved::class).collect();
    classes.into_iter().find_map(|class| {
        let alike: Vec<_> = interleaved.iter().filter(|it| it.class() == class).collect();
        let mut deepest = deepest(&alike);
        if deepest.len() < MERGED_MIN {
            return None;
        }
        deepest.sort_by_key(|it| (it.committed_at_ms, it.object));
        let mut runs = 0;
        let within = deepest.into_iter().take(MERGED_MAX).take_while(|it| {
            runs += it.live_runs;
            runs <= SORTED_RUNS_MAX
        });
        let chosen: Vec<_> = within.map(|it| it.object).collect();
        (chosen.len() > 1).then_some(chosen)
    })
}

/// The objects around the stream that the most objects are around.
fn deepest<'a>(all: &[&'a Interleaved]) -> Vec<&'a Interleaved> {
    let mut firsts: Vec<_> = all.iter().map(|it| it.span.first).collect();
    let mut lasts: Vec<_> = all.iter().map(|it| it.span.last).collect();
    firsts.sort_unstable();
    lasts.sort_unstable();
    let depth = |stream: StreamId| {
        let begun = firsts.partition_point(|first| *first <= stream);
        begun - lasts.partition_point(|last| *last < stream)
    };
    // The deepest place is where some object begins. Of several such places, the lowest.
    let place = firsts.iter().rev().copied().max_by_key(|stream| depth(*stream));
    let is_around = |it: &&&Interleaved| place.is_some_and(|at| it.span.first <= at && at <= it.span.last);
    all.iter().filter(is_around).copied().collect()
}

/// The parts of a stream's runs, given by their sizes, that are worth joining. In each part no run is larger than the
/// others together, and enough rows are given up for the bytes copied.
pub fn worth_it(runs: &[u64]) -> Vec<Range<usize>> {
    let mut worth = Vec::new();
    // There are no more runs than objects taken at a time.
    let mut left: Vec<_> = iter::once(0..runs.len()).collect();
    while let Some(part) = left.pop() {
        let sizes = &runs[part.clone()];
        let Some(largest) = (0..sizes.len()).max_by_key(|at| sizes[*at]) else {
            continue;
        };
        let bytes = sizes.iter().fold(0, |sum: u64, size| sum.saturating_add(*size));
        let rows = sizes.len() - 1;
        let many = sizes.len() >= RUNS_MIN || bytes <= ROW_BYTES_MAX.saturating_mul(rows as u64);
        if rows > 0 && many && bytes / 2 >= sizes[largest] {
            worth.push(part);
        } else {
            left.push(part.start + largest + 1..part.end);
            left.push(part.start..part.start + largest);
        }
    }
    worth
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChannelId, Epoch, FlushSeq};
    use millrace_api::segment::SegmentOrigin;

    use super::*;

    fn interleaved(seq: u64, run_bytes: u64, span: Range<u128>) -> Interleaved {
        Interleaved {
            object: SegmentObjectId {
                channel: ChannelId(1),
                epoch: Epoch(1),
                origin: SegmentOrigin::Flush,
                seq: FlushSeq(seq),
                part: 0,
            },
            committed_at_ms: seq,
            live_runs: 1000,
            live_bytes: 1000 * run_bytes,
            span: Span {
                first: StreamId(span.start),
                last: StreamId(span.end - 1),
            },
        }
    }

    fn chosen(all: &[Interleaved]) -> Vec<u64> {
        let chosen = choose(all).unwrap_or_default();
        chosen.into_iter().map(|object| object.seq.0).collect()
    }

    #[test]
    fn large_objects_of_small_runs_are_interleaved() {
        let object = |live_runs, live_bytes| SegmentObjectRecord {
            object: interleaved(1, 1, 0..1).object,
            len: live_bytes,
            live_runs,
            live_bytes,
            packed_runs: 0,
            packed_bytes: 0,
            sorted: false,
            committed_at_ms: 1,
            dead_at_ms: None,
        };
        const SMALL: u64 = 8 << 20;
        assert!(is_interleaved(&object(2, SMALL), SMALL));
        assert!(
            !is_interleaved(&object(1, 60 << 20), SMALL),
            "one run has nobody beside it"
        );
        assert!(!is_interleaved(&object(3, 24 << 20), SMALL), "its runs are large");
        assert!(
            !is_interleaved(&object(500, SMALL - 1), SMALL),
            "small objects are merged whole"
        );
        assert!(
            is_interleaved(&object(60_000, 1 << 20), SMALL),
            "unless there is too much in them"
        );
        let packed = SegmentObjectRecord {
            packed_runs: 1,
            ..object(2, SMALL)
        };
        assert!(!is_interleaved(&packed, SMALL));
        let sorted = SegmentObjectRecord {
            sorted: true,
            ..object(2, SMALL)
        };
        assert!(!is_interleaved(&sorted, SMALL));
    }

    #[test]
    fn objects_of_one_class_that_lie_upon_each_other_are_chosen_oldest_first() {
        let mut all: Vec<_> = (1..8).map(|seq| interleaved(seq, 5000, 0..100)).collect();
        all.push(interleaved(8, 5000, 100..200));
        all.push(interleaved(9, 50_000, 0..100));
        assert_eq!(chosen(&all), [] as [u64; 0], "seven are too few");
        all.push(interleaved(10, 5000, 99..150));
        assert_eq!(chosen(&all), [1, 2, 3, 4, 5, 6, 7, 10]);
        all[3].committed_at_ms = 70;
        assert_eq!(chosen(&all), [1, 2, 3, 5, 6, 7, 10, 4]);
        let all: Vec<_> = (0..100).map(|seq| interleaved(seq, 5000, 0..100)).collect();
        assert!(chosen(&all).into_iter().eq(0..MERGED_MAX as u64));
    }

    #[test]
    fn the_smallest_runs_come_first() {
        let large = (0..8).map(|seq| interleaved(seq, 1 << 20, 0..100));
        let small = (10..18).map(|seq| interleaved(seq, 1 << 10, 0..100));
        let all: Vec<_> = large.chain(small).collect();
        assert_eq!(chosen(&all), (10..18).collect::<Vec<_>>());
        assert_eq!(chosen(&all[..8]), (0..8).collect::<Vec<_>>());
    }

    #[test]
    fn runs_whose_places_are_in_memory_are_bounded() {
        let many = |seq| Interleaved {
            live_runs: 100_000,
            live_bytes: 8 << 20,
            ..interleaved(seq, 1, 0..100)
        };
        let all: Vec<_> = (0..8).map(many).collect();
        assert_eq!(chosen(&all), [0, 1]);
    }

    #[test]
    fn runs_of_about_one_size_are_put_together_and_a_large_one_is_passed_over() {
        let whole = |runs: &[u64]| worth_it(runs).into_iter().eq(iter::once(0..runs.len()));
        assert!(whole(&[6000; 8]));
        assert!(whole(&[6000, 6000]), "a row for 12 kB");
        assert!(whole(&[1 << 20; 4]));
        assert!(worth_it(&[1 << 20; 3]).is_empty(), "a row for 1.5 MiB");
        assert!(worth_it(&[6000]).is_empty());
        assert!(worth_it(&[]).is_empty());
        assert!(worth_it(&[0; 1]).is_empty());
        assert!(worth_it(&[5 << 20, 10, 10, 10]).into_iter().eq(iter::once(1..4)));
        assert_eq!(worth_it(&[10, 10, 5 << 20, 10, 10, 10]), [0..2, 3..6]);
        assert!(worth_it(&[5 << 20, 10, 5 << 20]).is_empty());
    }

    #[test]
    fn a_run_at_least_doubles_each_time_it_is_written_again() {
        let mut runs: Vec<u64> = vec![];
        let mut written = 0;
        for _ in 0..4096 {
            runs.push(1000);
            let mut kept = Vec::new();
            let mut at = 0;
            for part in worth_it(&runs) {
                kept.extend_from_slice(&runs[at..part.start]);
                let bytes: u64 = runs[part.clone()].iter().sum();
                written += bytes;
                kept.push(bytes);
                at = part.end;
            }
            kept.extend_from_slice(&runs[at..]);
            runs = kept;
        }
        assert_eq!(runs.iter().sum::<u64>(), 4_096_000);
        assert!(runs.len() <= 16, "{runs:?}");
        assert!(written <= 12 * 4_096_000, "{written}");
    }
}
