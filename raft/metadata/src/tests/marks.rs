//! Retention trims the older parts of compacted segments first.

use std::ops::Range;

use millrace_api::config::RetentionPolicy;
use millrace_api::id::*;
use millrace_api::segment::{AGE_MARKS_MAX, AgeMark, RunPlace};

use super::chain::{pack, unpack_of};
use super::segments::{dropped, expire_segments, retain};
use crate::command::*;
use crate::query::{ChainLink, SegmentRecord};
use crate::testing::harness::*;

/// Stream 1, kept for ever, with a segment of five records for each of these times.
fn flushed(at_ms: &[u64]) -> Model {
    let mut model = Model::with_active(&[1]);
    retain(&mut model, RetentionPolicy::Infinite);
    for now_ms in at_ms {
        flush(&mut model, *now_ms);
    }
    model
}

fn flush(model: &mut Model, now_ms: u64) {
    let flush = model.flush_of(&[(1, 5)]);
    model.ok(CommitFlush { now_ms, ..flush });
}

fn segments(model: &Model) -> Vec<SegmentRecord> {
    let links = model.view().chain(StreamId(1), 0, 0).unwrap();
    links.iter().filter_map(ChainLink::segment).cloned().collect()
}

/// What puts these segments of the stream together.
fn merge_of(model: &Model, merged: &[SegmentRecord], now_ms: u64) -> CommitMerge {
    let channel = model.view().channel(CHANNEL).unwrap().unwrap();
    let (first, last) = (&merged[0], &merged[merged.len() - 1]);
    let rows = || merged.iter().map(|segment| &segment.row);
    let run = MergedRun {
        stream: StreamId(1),
        part: 0,
        place: RunPlace {
            first_seq: first.row.place.first_seq,
            end_seq: last.row.place.end_seq,
            first_timestamp: first.row.place.first_timestamp,
            last_timestamp: last.row.place.last_timestamp,
            metered_bytes: rows().map(|row| row.place.metered_bytes).sum(),
            offset: 0,
            frames_len: 100,
            index_len: 10,
        },
        appended_before_ms: rows().map(|row| row.appended_before_ms).max().unwrap(),
        sources: rows().map(|row| row.object).collect(),
    };
    CommitMerge {
        channel: CHANNEL,
        epoch: channel.epoch,
        merge_seq: FlushSeq(channel.merge_seq.0 + 1),
        objects: vec![FlushedObject { part: 0, len: 110 }],
        runs: vec![run],
        now_ms,
        marks: true,
        read_at_ms: None,
        omits_trimmed: false,
    }
}

fn merge(model: &mut Model, merged: Range<usize>, now_ms: u64) {
    let command = merge_of(model, &segments(model)[merged.clone()], now_ms);
    assert_eq!(model.ok(command).replaced as usize, merged.len());
}

fn marks(model: &Model) -> Vec<(u64, u64)> {
    let of = |mark: &AgeMark| (mark.end_seq, mark.appended_before_ms);
    segments(model)[0].row.marks.iter().map(of).collect()
}

#[test]
fn a_retention_set_later_lets_go_of_the_old_part_of_a_merged_segment() {
    let mut model = flushed(&[1000, 2000, 3000, 4000]);
    merge(&mut model, 0..3, 5000);
    assert_eq!(marks(&model), [(5, 1000), (10, 2000)]);
    retain(&mut model, RetentionPolicy::Age(10));
    let due =
        |model: &Model, before| model.view().chain(StreamId(1), 0, 1).unwrap()[0].first_old_part(before);

    assert_eq!(due(&model, 999), None);
    assert_eq!(model.ok(expire_segments(999, 11_000)), dropped(0, true));
    assert_eq!(model.by_id(1).trim, 0);
    for _ in 0..2 {
        assert_eq!(due(&model, 2999), Some(10));
        assert_eq!(model.ok(expire_segments(2999, 13_000)), dropped(0, true));
        assert_eq!(model.by_id(1).trim, 10);
        assert_eq!(
            model.segments(1),
            [(0, 15), (15, 20)],
            "the bytes wait for the rest"
        );
        assert!(model.view().trimmed_streams(None, 0).unwrap().is_empty());
    }
    assert_eq!(due(&model, 3000), Some(15));
    assert_eq!(model.ok(expire_segments(3000, 13_000)), dropped(1, true));
    assert_eq!((model.segments(1), model.by_id(1).trim), (vec![(15, 20)], 15));
}

#[test]
fn expiry_goes_on_into_a_merged_segment_and_keeps_a_trim_point_that_is_further_on() {
    let mut model = flushed(&[1000, 2000, 3000, 4000]);
    merge(&mut model, 1..4, 5000);
    retain(&mut model, RetentionPolicy::Age(10));
    assert_eq!(model.ok(expire_segments(2000, 13_000)), dropped(1, true));
    assert_eq!((model.segments(1), model.by_id(1).trim), (vec![(5, 20)], 10));
    model.deactivate(1, 17, 6000);
    assert_eq!(model.ok(expire_segments(3000, 13_000)), dropped(0, true));
    assert_eq!(model.by_id(1).trim, 17);
}

#[test]
fn merged_segments_are_merged_on_with_their_marks() {
    let mut model = flushed(&[1000, 2000, 3000, 4000]);
    merge(&mut model, 0..2, 5000);
    merge(&mut model, 0..3, 5000);
    assert_eq!(marks(&model), [(5, 1000), (10, 2000), (15, 3000)]);
}

#[test]
fn what_is_older_than_a_record_before_it_waits_for_that() {
    let mut model = flushed(&[1000, 3000, 2000, 3000, 5000, 4000]);
    merge(&mut model, 0..6, 6000);
    assert_eq!(marks(&model), [(5, 1000), (20, 3000)]);
}

#[test]
fn a_merge_of_an_earlier_release_leaves_no_marks() {
    let mut model = flushed(&[1000, 2000]);
    let command = merge_of(&model, &segments(&model), 5000);
    model.ok(CommitMerge {
        marks: false,
        ..command
    });
    assert!(marks(&model).is_empty());
    retain(&mut model, RetentionPolicy::Age(10));
    assert_eq!(model.ok(expire_segments(1999, 13_000)), dropped(0, true));
    assert_eq!((model.segments(1), model.by_id(1).trim), (vec![(0, 10)], 0));
}

#[test]
fn the_first_segment_of_an_index_expires_in_parts_without_being_unpacked() {
    let mut model = flushed(&[1000, 2000, 3000, 4000]);
    merge(&mut model, 0..3, 5000);
    let packed = pack(&mut model, 1, 0, 2);
    retain(&mut model, RetentionPolicy::Age(10));
    assert_eq!(model.ok(expire_segments(2000, 13_000)), dropped(0, true));
    assert_eq!((model.indexes(1), model.by_id(1).trim), (vec![(0, 20)], 10));

    assert!(model.ok(expire_segments(3000, 13_000)).packed);
    assert_eq!(model.ok(unpack_of(1, 1, packed)).segments, 2);
    assert_eq!(marks(&model), [(5, 1000), (10, 2000)]);
    assert_eq!(model.ok(expire_segments(3000, 13_000)), dropped(1, true));
    assert_eq!((model.segments(1), model.by_id(1).trim), (vec![(15, 20)], 15));
}

const FLUSHES: u64 = 4096;

/// A segment that came of [`FLUSHES`] flushes, eight segments at a time, as the compactor does it.
fn grown(retention: RetentionPolicy, flush_ms: u64) -> SegmentRecord {
    let mut model = flushed(&[]);
    retain(&mut model, retention);
    for n in 1..=FLUSHES {
        let now_ms = n * flush_ms;
        flush(&mut model, now_ms);
        let mut alike = 8;
        while n % alike == 0 {
            let count = segments(&model).len();
            merge(&mut model, count - 8..count, now_ms);
            alike *= 8;
        }
    }
    segments(&model).remove(0)
}

/// When records were appended that wait for a later mark, and for how long they do.
fn waits(segment: &SegmentRecord) -> Vec<(u64, u64)> {
    let row = &segment.row;
    assert_eq!(row.marks.len(), AGE_MARKS_MAX);
    let ages = row.marks.iter().map(|mark| mark.appended_before_ms);
    let ages: Vec<_> = ages.chain([row.appended_before_ms]).collect();
    ages.windows(2).map(|pair| (pair[0], pair[1] - pair[0])).collect()
}

#[test]
fn few_marks_are_kept_and_no_record_waits_long_for_the_next() {
    // 23 hours, which is as much as the compactor puts together for this retention.
    let segment = grown(RetentionPolicy::Age(10 * 24 * 3600), 20_000);
    let longest = waits(&segment).into_iter().map(|(_, wait_ms)| wait_ms).max();
    assert!(longest <= Some(3600 * 1000), "{longest:?}");

    // 57 days of a stream that is kept for ever: the later an age lets go of a record, the longer that may take.
    let flush_ms = 1_200_000;
    let segment = grown(RetentionPolicy::Infinite, flush_ms);
    for (at_ms, wait_ms) in waits(&segment) {
        let age_ms = (FLUSHES * flush_ms - at_ms).max(24 * 3600 * 1000);
        assert!(wait_ms <= age_ms / 4, "{wait_ms} of {age_ms}");
    }
}

/// The rows of this release, kept: a later one reads them.
#[test]
fn stored_marks_stay_readable() {
    use crate::state::table::{Segments, Table};
    let mut model = flushed(&[1000, 2000, 3000]);
    merge(&mut model, 0..3, 5000);
    let rows = crate::testing::random::all::<Segments>(&model.state);
    let kept = Segments::encode(&rows[0].1);
    assert_eq!(kept[kept.len() - 8..], [90, 6, 5, 232, 7, 5, 232, 7]);
    assert_eq!(Segments::decode(&rows[0].0, &kept).unwrap(), rows[0].1);
}
