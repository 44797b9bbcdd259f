//! What was used, as commands record it and queries find it.

use millrace_api::id::*;

use crate::command::*;
use crate::record::StreamRecord;
use crate::record::usage::{Counts, Holder, Span};
use crate::testing::harness::*;
use crate::testing::random::basin;
use crate::version::{Feature, Version};

const DAY: u32 = 24 * 60;
/// Some midnight.
const NOW: u32 = 20_000 * DAY;

fn counts(value: u64) -> Counts {
    let mut counts = Counts::default();
    counts.add(7, value);
    counts
}

fn report(number: u64, minute: u32) -> RecordUsage {
    RecordUsage {
        node: NodeId(1),
        incarnation: Incarnation(1),
        number,
        minute,
        second: 0,
        counted: vec![(None, counts(1)), (Some(basin_name()), counts(10))],
        stored: vec![(Holder::Basin(basin_name()), 100 * number)],
    }
}

fn counted(model: &Model, minutes: std::ops::Range<u32>) -> Vec<(u32, Span, u64)> {
    let rows = model.view().usage(Some(&basin_name()), minutes).unwrap();
    let rows = rows
        .iter()
        .map(|(minute, row)| (*minute, row.span, row.counts.get(7)));
    rows.collect()
}

#[test]
fn reports_add_up_and_one_that_is_proposed_again_counts_once() {
    let mut model = Model::at(Version(2));
    for command in [report(1, NOW), report(1, NOW), report(2, NOW), report(3, NOW + 1)] {
        model.ok(command);
    }
    model.ok(RecordUsage {
        node: NodeId(2),
        ..report(1, NOW)
    });
    let all = [(NOW, Span::Minute, 30), (NOW + 1, Span::Minute, 10)];
    assert_eq!(counted(&model, 0..u32::MAX), all);
    assert_eq!(counted(&model, NOW + 1..NOW + 2), all[1..]);
    assert_eq!(counted(&model, NOW..NOW + 1), all[..1], "the end is exclusive");
    assert!(counted(&model, NOW..NOW).is_empty() && counted(&model, 0..NOW).is_empty());
    let account = model.view().usage(None, 0..u32::MAX).unwrap();
    assert_eq!(account[0].1.counts.get(7), 3);
    let stored = model.view().stored(&Holder::Basin(basin_name())).unwrap();
    assert_eq!(stored.latest().map(|last| last.bytes), Some(300));
}

#[test]
fn many_rows_are_read_in_steps() {
    let mut model = Model::at(Version(2));
    for n in 0..9 {
        model.ok(report(1 + u64::from(n), NOW + n));
    }
    assert_eq!(counted(&model, 0..u32::MAX).len(), 9);
    assert_eq!(counted(&model, NOW + 3..NOW + 7).len(), 4);
}

#[test]
fn what_is_old_is_folded_and_goes_at_last() {
    let mut model = Model::at(Version(2));
    model.ok(report(1, NOW));
    model.ok(report(2, NOW + 61));
    let fold = |now_minute| FoldUsage {
        basins: vec![basin_name()],
        now_minute,
    };
    let can_fold = |model: &Model, now| model.view().can_fold_usage(Some(&basin_name()), now).unwrap();
    assert!(!can_fold(&model, NOW + DAY));
    assert!(can_fold(&model, NOW + 3 * DAY));
    for _ in 0..2 {
        model.ok(fold(NOW + 3 * DAY));
        assert_eq!(
            counted(&model, 0..u32::MAX),
            [(NOW, Span::Hour, 10), (NOW + 60, Span::Hour, 10)]
        );
        assert!(!can_fold(&model, NOW + 3 * DAY));
    }
    model.ok(fold(NOW + 40 * DAY));
    assert_eq!(counted(&model, 0..u32::MAX), [(NOW, Span::Day, 20)]);
    model.ok(fold(NOW + 500 * DAY));
    assert!(counted(&model, 0..u32::MAX).is_empty());
    // It still stores something.
    assert_eq!(model.view().used_basins().unwrap(), [basin_name()]);
    model.ok(RecordUsage {
        stored: vec![(Holder::Basin(basin_name()), 0)],
        counted: vec![],
        ..report(3, NOW + 500 * DAY)
    });
    model.ok(fold(NOW + 1000 * DAY));
    assert!(model.view().used_basins().unwrap().is_empty());
}

#[test]
fn basins_are_found_whatever_their_names_begin_with() {
    let mut model = Model::at(Version(2));
    let name = |text: &str| millrace_api::name::BasinName::new(text).unwrap();
    let names = ["0-basin-0", "basin-00", "basin-00-more", "basin-000", "basin-01"].map(name);
    for (n, basin) in names.iter().enumerate() {
        for minute in [NOW, NOW + 1] {
            model.ok(RecordUsage {
                counted: vec![(Some(basin.clone()), counts(1)), (None, counts(1))],
                stored: vec![],
                ..report(2 * n as u64 + u64::from(minute - NOW) + 1, minute)
            });
        }
    }
    assert_eq!(model.view().used_basins().unwrap(), names);
    let rows = model.view().usage(Some(&basin(0)), 0..u32::MAX).unwrap();
    assert_eq!(rows.len(), 2, "not those of longer names");
}

#[test]
fn readings_of_a_stream_go_with_it() {
    let mut model = Model::with_active(&[1]);
    let flush = model.flush_of(&[(1, 5)]);
    model.ok(flush);
    let bytes = |trim| {
        let stream = StreamRecord {
            trim,
            ..model.by_id(1)
        };
        model.view().stored_bytes(&stream).unwrap()
    };
    assert_eq!([0, 4, 5].map(bytes), [80, 80, 0]);
    let holder = Holder::Stream(StreamId(1));
    let read = |model: &Model| model.view().stored(&holder).unwrap();
    let stored = vec![(holder.clone(), 80), (Holder::Stream(StreamId(9)), 80)];
    model.ok(RecordUsage {
        stored,
        ..report(1, NOW)
    });
    assert_eq!(read(&model).at(NOW), Some(80));
    assert!(
        model
            .view()
            .stored(&Holder::Stream(StreamId(9)))
            .unwrap()
            .is_empty()
    );
    let stream = model.by_id(1);
    model.ok(delete_stream("s1"));
    model.ok(CloseStreamlet {
        stream: stream.id,
        streamlet: stream.open.unwrap().streamlet,
        channel: CHANNEL,
        epoch: Epoch(1),
    });
    model.ok(DropSegments {
        stream: stream.id,
        limit: 0,
        now_ms: 1,
    });
    model.ok(PurgeStream { stream: stream.id });
    assert!(read(&model).is_empty());
}

#[test]
fn byte_seconds_from_before_and_after_finalizing_survive_deletion_and_folding() {
    for notes_again in [false, true] {
        let mut model = Model::at(Version(5));
        let stored = |number, minute, second, bytes| RecordUsage {
            second,
            stored: vec![(Holder::Basin(basin_name()), bytes)],
            ..report(number, minute)
        };
        model.ok(stored(1, NOW + 10, 0, 100));
        model.ok(stored(2, NOW + 12, 0, 0));
        model.ok(SetVersion {
            version: Feature::AccruedStorage.since(),
        });
        if notes_again {
            model.ok(stored(3, NOW + 20, 10, 7));
            model.ok(stored(4, NOW + 20, 40, 0));
        }
        model.ok(FoldUsage {
            basins: vec![basin_name()],
            now_minute: NOW + 40 * DAY,
        });
        let readings = model.view().stored(&Holder::Basin(basin_name())).unwrap();
        assert_eq!(readings.iter().len(), 1);
        let totals = [NOW, NOW + DAY].map(|minute| readings.byte_seconds().at(u64::from(minute) * 60));
        assert_eq!(totals, [0, 100 * 120 + u128::from(notes_again) * 7 * 30]);
    }
}
