//! The stream index: its queues, its comparison with a walk, and its repair.

use millrace_api::config::RetentionPolicy;
use millrace_api::id::{BasinId, Incarnation, NodeId, StreamId};

use crate::command::*;
use crate::query::{Holder, IndexCheck, IndexVerdict, TrimmedSegment};
use crate::state::table::{BasinBytes, DueStreams, ReadTable, Summaries, UnnotedStreams};
use crate::state::txn::Txn;
use crate::testing::harness::*;
use crate::testing::index::{configure, due, indexed};
use crate::version::Version;

#[test]
fn a_change_of_configuration_moves_the_entry() {
    let mut model = indexed(1);
    configure(&mut model, "s1", RetentionPolicy::Age(9), 0);
    configure(&mut model, "s2", RetentionPolicy::Age(2), 0);
    let queue = |model: &Model, now_ms, after| model.view().due_streams(now_ms, after, 0).unwrap();
    assert!(queue(&model, 6999, None).is_empty());
    assert_eq!(queue(&model, 7000, None), [due(7000, 2)]);
    assert_eq!(queue(&model, 14_000, Some(due(7000, 2))), [due(14_000, 1)]);
    configure(&mut model, "s1", RetentionPolicy::Age(1), 0);
    configure(&mut model, "s2", RetentionPolicy::Infinite, 3);
    assert_eq!(queue(&model, u64::MAX, None), [due(6000, 1)]);
    model.deactivate(2, 10, 8000);
    assert_eq!(queue(&model, u64::MAX, None), [due(6000, 1), due(11_000, 2)]);
    model.ok(delete_stream("s1"));
    assert_eq!(queue(&model, u64::MAX, None), [due(11_000, 2)]);
}

#[test]
fn a_stream_is_listed_until_its_stored_bytes_are_noted() {
    let mut model = indexed(3);
    model.ok(RecordUsage {
        node: NodeId(1),
        incarnation: Incarnation(1),
        number: 1,
        minute: 1,
        second: 0,
        counted: Vec::new(),
        stored: vec![
            (Holder::Stream(StreamId(1)), 240),
            (Holder::Stream(StreamId(2)), 160),
        ],
    });
    assert_eq!(
        model.view().unnoted_streams(None, 0).unwrap(),
        [(StreamId(2), 240)]
    );
    model.deactivate(1, 29, 8000);
    model.ok(delete_stream("s2"));
    let view = model.view();
    assert_eq!(view.unnoted_streams(None, 0).unwrap(), [(StreamId(1), 80)]);
    assert_eq!(view.basin_bytes().unwrap(), [(BasinId(1), 80)]);
    let segment = TrimmedSegment {
        frames_len: 100,
        stream: StreamId(1),
    };
    assert_eq!(view.mostly_trimmed_streams(100, None, 0).unwrap(), [segment]);
    assert!(view.mostly_trimmed_streams(101, None, 0).unwrap().is_empty());
}

#[test]
fn every_kind_of_damage_is_found_and_repaired() {
    let damages: [fn(&mut Txn<'_>); 7] = [
        |txn| {
            let mut stray = txn.row::<Summaries>(&StreamId(1)).unwrap().unwrap();
            (stray.bytes, stray.due_ms, stray.is_long) = (0, None, false);
            txn.write::<Summaries>(&StreamId(9), &stray);
        },
        |txn| txn.remove::<Summaries>(&StreamId(2)),
        |txn| txn.remove::<UnnotedStreams>(&StreamId(1)),
        |txn| txn.remove::<DueStreams>(&due(6000, 1)),
        |txn| txn.write::<DueStreams>(&due(1, 9), &()),
        |txn| txn.write::<BasinBytes>(&BasinId(1), &7),
        |txn| txn.write::<BasinBytes>(&BasinId(2), &7),
    ];
    for damage in damages {
        let mut model = indexed(2);
        configure(&mut model, "s1", RetentionPolicy::Age(1), 0);
        let mut txn = Txn::new(&model.state);
        damage(&mut txn);
        let changes = txn.into_changes();
        model.state.commit(changes);
        let IndexVerdict::Wrong { build, .. } = model.view().check_index().unwrap() else {
            panic!("the damage was not found");
        };
        model.ok(RebuildStreamIndex { build });
        while !model.view().is_indexed().unwrap() {
            model.ok(IndexStreams { limit: 1 });
            model.ok(model.flush_of(&[(1, 1), (2, 1)]));
        }
        // A late copy of the command discards nothing.
        model.ok(RebuildStreamIndex { build });
        assert_eq!(model.view().check_index().unwrap(), IndexVerdict::Right);
    }
}

#[test]
fn segments_on_every_page_count_as_stored_bytes() {
    let model = indexed(7);
    assert_eq!(model.view().stored_bytes(&model.by_id(1)).unwrap(), 7 * 80);
    assert_eq!(model.view().check_index().unwrap(), IndexVerdict::Right);
}

#[test]
fn streams_may_change_while_the_check_compares_them() {
    let (mut model, mut check) = (indexed(1), IndexCheck::default());
    while !check.needs_one_moment() {
        assert_eq!(check.step(model.view()).unwrap(), None);
        model.ok(model.flush_of(&[(1, 1), (2, 1)]));
    }
    let verdict = (0..100).find_map(|_| check.step(model.view()).unwrap());
    assert_eq!(verdict, Some(IndexVerdict::Right));
}

#[test]
fn streams_that_grew_long_before_version_5_are_found_throughout_the_upgrade() {
    let mut model = Model::with_active(&[1, 2]);
    model.ok(SetVersion { version: Version(4) });
    model.ok(IndexStreams { limit: 0 });
    for _ in 0..2 {
        model.ok(model.flush_of(&[(2, 1)]));
    }
    model.ok(SetVersion { version: Version(5) });
    let long = |model: &Model| model.view().long_streams_after(2, None, 0).unwrap();
    while !model.view().is_indexed().unwrap() {
        assert!(long(&model).contains(&model.by_id(2)));
        model.ok(IndexStreams { limit: 1 });
    }
    assert_eq!(long(&model), [model.by_id(2)]);
}
