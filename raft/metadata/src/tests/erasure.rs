//! Erasure marks, and their times.

use millrace_api::id::StreamId;
use millrace_api::segment::{SegmentObjectId, object_len};
use proptest::prelude::*;

use super::chain::{index, pack, unpack_of};
use super::merge::{merge, merged_object, run};
use crate::command::*;
use crate::refused::Refused;
use crate::testing::harness::*;
use crate::testing::random::{command, run_checked, world};
use crate::version::VERSION_MAX;

fn tick(model: &mut Model, now_ms: u64) {
    let from_ms = model.view().erasure().unwrap().unwrap_or_default().clock_ms;
    model.ok(AdvanceErasure {
        from_ms,
        now_ms,
        due_before_ms: 0,
    });
}

/// Streams 1 and 2 with five records in each of three objects. The clock shows 100.
fn shared() -> Model {
    let mut model = Model::with_active(&[1, 2]);
    model.ok(SetVersion { version: VERSION_MAX });
    tick(&mut model, 100);
    for now_ms in [10, 30, 20] {
        let mut flush = model.flush_of(&[(1, 5), (2, 5)]);
        flush.objects[0].len = object_len(2, 220);
        model.ok(CommitFlush { now_ms, ..flush });
    }
    assert_eq!(marks(&model), []);
    model
}

fn trim(model: &mut Model, id: u128, point: u64) {
    model.deactivate(id, point, 1);
    model.ok(DropSegments {
        stream: StreamId(id),
        limit: 0,
        now_ms: 1,
    });
}

fn marks(model: &Model) -> Vec<(u64, SegmentObjectId)> {
    let marks = model.view().erasure_marks(u64::MAX, None, 0).unwrap();
    marks.iter().map(|it| (it.at_ms, it.object)).collect()
}

#[test]
fn a_mark_keeps_its_first_time_until_the_object_is_deleted() {
    let mut model = shared();
    trim(&mut model, 1, 5);
    tick(&mut model, 200);
    trim(&mut model, 2, 6);
    assert_eq!(
        marks(&model),
        [(100, flushed_object(1)), (200, flushed_object(2))]
    );
    model.ok(ForgetObjects {
        objects: model.dead(),
    });
    assert_eq!(marks(&model), [(200, flushed_object(2))]);
}

#[test]
fn a_copy_of_removed_records_inherits_their_time_unless_they_were_removed_after_a_cut() {
    for (point, omits_trimmed, source, copy) in [
        (0, false, 300, None),
        (2, false, 100, Some(100)),
        (5, false, 100, Some(100)),
        (2, true, 100, Some(200)),
        (5, true, 100, Some(200)),
    ] {
        let mut model = shared();
        trim(&mut model, 1, point);
        tick(&mut model, 300);
        let mut command = merge(&model, vec![run(1, 1, 2)]);
        command.objects[0].len = object_len(1, 300);
        model.ok(CommitMerge {
            read_at_ms: Some(200),
            omits_trimmed,
            ..command
        });
        let found = [flushed_object(1), merged_object(1)].map(|it| model.view().erasure_mark(it).unwrap());
        assert_eq!(found, [Some(source), copy], "{point}, {omits_trimmed}");
    }
}

#[test]
fn a_mark_passes_through_a_manifest_in_the_middle_of_a_stream() {
    let mut model = shared();
    trim(&mut model, 2, 10);
    tick(&mut model, 200);
    let unpack = unpack_of(1, 1, pack(&mut model, 1, 5, 2));
    assert_eq!(marks(&model), [(100, flushed_object(1)), (100, index(1))]);
    assert_eq!(model.ok(unpack.clone()).segments, 0);
    assert_eq!(
        model
            .ok(UnpackChain {
                for_erasure: true,
                ..unpack
            })
            .segments,
        2
    );
    assert_eq!(
        marks(&model),
        [(100, flushed_object(1)), (100, flushed_object(2))]
    );
    pack(&mut model, 1, 5, 2);
}

#[test]
fn a_trim_within_a_manifest_keeps_its_time_when_that_is_unpacked() {
    let mut model = shared();
    let unpack = unpack_of(1, 1, pack(&mut model, 1, 0, 2));
    trim(&mut model, 1, 2);
    tick(&mut model, 200);
    model.ok(unpack);
    assert_eq!(model.view().erasure_mark(flushed_object(1)).unwrap(), Some(100));
}

#[test]
fn a_delayed_command_does_not_set_the_clock_back_and_marks_in_the_future_are_due() {
    let mut model = shared();
    trim(&mut model, 1, 5);
    for (from_ms, is_due) in [(0, false), (100, true)] {
        model.ok(AdvanceErasure {
            from_ms,
            now_ms: 50,
            due_before_ms: 10,
        });
        assert_eq!(
            model.view().is_due_for_erasure(flushed_object(1)).unwrap(),
            is_due
        );
        assert_eq!(
            model.view().erasure_marks(10, None, 0).unwrap().len(),
            usize::from(is_due)
        );
    }
}

#[test]
fn an_object_that_a_row_names_is_not_released() {
    let (mut model, object) = (shared(), flushed_object(1));
    pack(&mut model, 1, 0, 2);
    assert_eq!(
        model.refused(ReleaseObject { object, now_ms: 1 }),
        Refused::ObjectLive(object)
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_command_leaves_removed_records_without_a_mark(commands in proptest::collection::vec(command(), 0..120)) {
        let mut model = Model::at(VERSION_MAX);
        tick(&mut model, 1);
        run_checked(&mut model, [world(), commands].concat());
    }
}
