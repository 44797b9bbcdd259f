//! Chooses, from overlapping spans of one stream, those that make it up without gap or overlap.
//!
//! The tiling reaches as far as possible. Of several that do, it has the fewest unreadable records, begins earliest, and
//! changes the least. A batch from a chunk counts only where no segment has its records: segments hold what was durable,
//! while a chunk may be a former owner's.

use std::collections::BTreeMap;

use millrace_api::position::{SeqNum, StreamPosition, Timestamp};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub kind: Kind,
    pub first_seq: SeqNum,
    pub end_seq: SeqNum,
    pub first_timestamp: Timestamp,
    pub last_timestamp: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A segment in the metadata.
    Named,
    /// The same, but its object is in no store.
    Missing,
    /// A run in an object that the metadata does not name.
    Found(Begins),
    Batch,
}

/// Where the stream may begin with a run, so that everything before it counts as trimmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begins {
    Never,
    /// If the record before it is in no store.
    AfterGap,
    /// Also in the middle of another span: a compaction leaves out what is trimmed.
    Anywhere,
}

/// Compared field by field; less is better.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    begins_within_another: bool,
    missing_records: u64,
    first_seq: SeqNum,
    batches: u64,
    found_runs: u64,
}

/// The best way to a sequence number.
#[derive(Clone, Copy)]
struct Way {
    cost: Cost,
    timestamp: Timestamp,
    /// The last span; `None` where the stream begins.
    through: Option<usize>,
}

impl Way {
    fn beginning(at: StreamPosition, begins_within_another: bool) -> Self {
        let cost = Cost {
            begins_within_another,
            first_seq: at.seq_num,
            ..Cost::default()
        };
        Self {
            cost,
            timestamp: at.timestamp,
            through: None,
        }
    }
}

/// The indexes of the chosen spans, in order. The first begins at `start`, or later if the [`Begins`] of a span
/// there allows that.
pub fn tile(start: StreamPosition, spans: &[Span]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..spans.len()).collect();
    order.retain(|at| spans[*at].first_seq >= start.seq_num);
    order.sort_by_key(|at| (spans[*at].first_seq, spans[*at].kind == Kind::Batch));
    let mut ways = BTreeMap::from([(start.seq_num, Way::beginning(start, false))]);
    // How far the spans so far have records: in segments, and anywhere.
    let (mut in_segments, mut readable) = (start.seq_num, start.seq_num);
    for at in order {
        let span = &spans[at];
        let is_after_gap = readable < span.first_seq;
        let way = match (ways.get(&span.first_seq).copied(), span.kind) {
            (Some(way), _) => way,
            (None, Kind::Found(begins))
                if begins == Begins::Anywhere || (begins == Begins::AfterGap && is_after_gap) =>
            {
                let way = Way::beginning(StreamPosition::new(span.first_seq, 0), !is_after_gap);
                ways.insert(span.first_seq, way);
                way
            }
            (None, _) => continue,
        };
        let mut cost = way.cost;
        match span.kind {
            Kind::Named => {}
            Kind::Missing => cost.missing_records += span.end_seq - span.first_seq,
            Kind::Found(_) | Kind::Batch if span.first_timestamp < way.timestamp => continue,
            Kind::Found(_) => cost.found_runs += 1,
            Kind::Batch if span.first_seq < in_segments => continue,
            Kind::Batch => cost.batches += 1,
        }
        if span.kind != Kind::Missing {
            readable = readable.max(span.end_seq);
        }
        if matches!(span.kind, Kind::Named | Kind::Found(_)) {
            in_segments = in_segments.max(span.end_seq);
        }
        if ways.get(&span.end_seq).is_none_or(|other| cost < other.cost) {
            let way = Way {
                cost,
                timestamp: span.last_timestamp,
                through: Some(at),
            };
            ways.insert(span.end_seq, way);
        }
    }
    let mut chosen = Vec::new();
    let mut through = ways.last_key_value().and_then(|(_, way)| way.through);
    while let Some(at) = through {
        chosen.push(at);
        through = ways[&spans[at].first_seq].through;
    }
    chosen.reverse();
    chosen
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::Kind::{Batch, Missing, Named};
    use super::*;

    const FLUSH: Kind = Kind::Found(Begins::AfterGap);
    const MERGE: Kind = Kind::Found(Begins::Anywhere);
    const UNPROVED: Kind = Kind::Found(Begins::Never);

    fn tiled(spans: &[(Kind, u64, u64)]) -> Vec<usize> {
        let span = |&(kind, first_seq, end_seq): &(Kind, u64, u64)| Span {
            kind,
            first_seq,
            end_seq,
            first_timestamp: first_seq,
            last_timestamp: end_seq - 1,
        };
        tile(
            StreamPosition::default(),
            &spans.iter().map(span).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn runs_and_batches_continue_the_named_segments() {
        let spans = [
            (Named, 0, 10),
            (Batch, 10, 15),
            (FLUSH, 10, 20),
            (Batch, 20, 21),
            (Batch, 22, 23),
        ];
        assert_eq!(tiled(&spans), [0, 2, 3]);
    }

    #[test]
    fn a_former_owners_batches_do_not_outrun_a_segment() {
        assert_eq!(tiled(&[(Batch, 0, 3), (Batch, 3, 9), (FLUSH, 0, 5)]), [2]);
    }

    #[test]
    fn a_compaction_replaces_only_segments_that_are_gone() {
        assert_eq!(tiled(&[(Named, 0, 5), (Named, 5, 9), (MERGE, 0, 9)]), [0, 1]);
        assert_eq!(tiled(&[(Named, 0, 5), (Missing, 5, 9), (MERGE, 0, 9)]), [2]);
        assert_eq!(tiled(&[(Named, 0, 5), (Missing, 5, 9), (MERGE, 7, 9)]), [2]);
        assert_eq!(tiled(&[(Missing, 0, 5), (Named, 5, 9), (MERGE, 7, 9)]), [0, 1]);
        assert_eq!(tiled(&[(Named, 0, 5), (MERGE, 3, 12)]), [1]);
    }

    #[test]
    fn the_later_half_of_an_interrupted_flush_trims_nothing() {
        assert_eq!(tiled(&[(Named, 0, 5), (Batch, 5, 7), (FLUSH, 7, 9)]), [0, 1, 2]);
        assert_eq!(tiled(&[(Named, 0, 5), (UNPROVED, 7, 9)]), [0]);
        assert_eq!(tiled(&[(FLUSH, 0, 8), (FLUSH, 7, 9), (Batch, 8, 9)]), [0, 2]);
    }

    #[test]
    fn the_stream_begins_behind_deleted_segments() {
        assert_eq!(
            tiled(&[(Named, 0, 5), (FLUSH, 7, 9), (FLUSH, 11, 12), (Batch, 12, 13)]),
            [2, 3]
        );
    }

    #[test]
    fn every_tiling_is_contiguous_and_reaches_the_named_tail() {
        let mut random = StdRng::seed_from_u64(millrace_testkit::seed::seed());
        for _ in 0..2000 {
            let (mut spans, mut tail) = (Vec::new(), 0u64);
            for _ in 0..random.random_range(0..4u32) {
                let end = tail + random.random_range(1..4u64);
                spans.push(([Named, Missing][random.random_range(0..2usize)], tail, end));
                tail = end;
            }
            for _ in 0..random.random_range(0..8u32) {
                let kind = [FLUSH, MERGE, UNPROVED, Batch][random.random_range(0..4usize)];
                let first = random.random_range(0..12u64);
                spans.push((kind, first, first + random.random_range(1..5u64)));
            }
            let chosen: Vec<_> = tiled(&spans).into_iter().map(|at| spans[at]).collect();
            assert!(chosen.windows(2).all(|pair| pair[0].2 == pair[1].1), "{spans:?}");
            assert!(chosen.last().map_or(0, |last| last.2) >= tail, "{spans:?}");
            if let Some((_, first, _)) = chosen.first() {
                let proves =
                    |(kind, from, _): &(Kind, u64, u64)| from == first && [FLUSH, MERGE].contains(kind);
                assert!(*first == 0 || spans.iter().any(proves), "{spans:?}");
            }
        }
    }
}
