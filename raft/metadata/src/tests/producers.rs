//! Tables of producers: how changes merge, and how flushes store them.

use std::collections::BTreeMap;

use millrace_api::id::StreamId;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use crate::command::{PurgeStreams, SetVersion};
use crate::record::{PRODUCERS_MAX, ProducerEntry, Producers};
use crate::refused::Refused;
use crate::state::table::{ReadTable, StreamProducers};
use crate::testing::harness::*;
use crate::testing::producers::stamp;
use crate::version::Version;

fn merged<'a>(changes: impl IntoIterator<Item = &'a Producers>) -> Producers {
    let mut table = Producers::default();
    for change in changes {
        table.merge(change);
    }
    table
}

/// The table after these changes, which are in the stream's order, computed without `merge`.
fn expected(changes: &[Producers]) -> Producers {
    let entries = changes.iter().flat_map(|change| &change.entries);
    let latest: BTreeMap<_, _> = entries.map(|entry| (entry.key, *entry)).collect();
    let mut ends: Vec<_> = latest.values().map(|entry| entry.end).collect();
    ends.sort_unstable();
    let evicted = ends.into_iter().nth_back(PRODUCERS_MAX);
    let forgotten = changes.iter().filter_map(|it| it.forgotten).chain(evicted).max();
    Producers {
        entries: latest
            .into_values()
            .filter(|it| Some(it.end) > forgotten)
            .collect(),
        forgotten,
        stream_seq: changes.iter().rev().find_map(|it| it.stream_seq.clone()),
        key_check: None,
    }
}

#[test]
fn merging_is_independent_of_order_grouping_and_repeats() {
    // Of 1,500 draws from 3,000 keys, about 1,180 differ.
    for (keys, appends, cases) in [(5u128, 12usize, 200), (3000, 1500, 8)] {
        let order = Just(Vec::from_iter(0..appends)).prop_shuffle();
        let repeats = vec(any::<(Index, Index)>(), 0..appends);
        let drawn = (
            vec(0..keys, appends),
            proptest::option::of(0u64..12),
            order,
            repeats,
            1..appends,
        );
        let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let mut runner = TestRunner::new_with_rng(ProptestConfig::with_cases(cases), rng);
        let result = runner.run(&drawn, |(keys, forgotten, mut order, repeats, group)| {
            let mut changes: Vec<_> = keys
                .into_iter()
                .zip(1..)
                .map(|(key, end)| stamp(key, end))
                .collect();
            changes[0].forgotten = forgotten;
            let table = expected(&changes);
            prop_assume!(appends < PRODUCERS_MAX || table.forgotten > forgotten);
            prop_assert_eq!(&merged(&changes), &table);
            for (at, change) in repeats {
                order.insert(at.index(order.len()), change.index(appends));
            }
            let merged_in = |order: &[usize]| merged(order.iter().map(|at| &changes[*at]));
            prop_assert_eq!(&merged_in(&order), &table);
            let groups: Vec<_> = order.chunks(group).map(merged_in).collect();
            prop_assert_eq!(&merged(&groups), &table);
            prop_assert_eq!(&merged([&table].into_iter().chain(&changes)), &table);
            Ok(())
        });
        result.unwrap();
    }
}

#[test]
fn the_bound_on_the_encoded_length_holds_for_the_largest_values() {
    let number = (1 << 53) - 1;
    let entry = ProducerEntry {
        key: u128::MAX,
        epoch: number,
        first_seq: number,
        last_seq: number,
        end: u64::MAX,
    };
    for count in [0, PRODUCERS_MAX] {
        let table = Producers {
            entries: vec![entry; count],
            forgotten: Some(u64::MAX),
            stream_seq: Some(vec![0; 256]),
            key_check: Some(u64::MAX),
        };
        assert!(table.encode().len() <= table.encoded_len_max());
    }
}

#[test]
fn flushes_add_to_the_table_that_the_next_owner_gets_until_the_purge() {
    let mut model = Model::with_active(&[1]);
    let flush = |model: &Model, change: &Producers| {
        let mut flush = model.flush_of(&[(1, 2)]);
        flush.streams[0].producers = Some(Box::new(change.clone()));
        flush
    };
    let ahead_of_its_records = model.refused(flush(&model, &stamp(7, 3)));
    assert!(matches!(ahead_of_its_records, Refused::Invalid(_)));
    let changes = [stamp(7, 2), stamp(5, 4), stamp(7, 6)];
    for change in &changes {
        model.ok(flush(&model, change));
    }
    model.ok(model.flush_of(&[(1, 1)]));
    let open = model.view().open_streamlets(CHANNEL).unwrap();
    assert_eq!(open[0].producers.as_deref(), Some(&expected(&changes)));
    model.deactivate(1, 7, 400);
    assert_eq!(
        model.view().producers(StreamId(1)).unwrap(),
        Some(expected(&changes))
    );

    model.ok(delete_stream("s1"));
    model.ok(PurgeStreams {
        streams: vec![StreamId(1)],
        now_ms: 500,
    });
    assert_eq!(model.view().producers(StreamId(1)).unwrap(), None);
}

#[test]
fn a_flush_of_few_producers_does_not_rewrite_a_large_table_from_version_5() {
    for (version, rewrites) in [(4, 9), (5, 3)] {
        let mut model = Model::with_active(&[1]);
        model.ok(SetVersion {
            version: Version(version),
        });
        let (mut changes, mut rows) = (Vec::new(), Vec::new());
        for (key, end) in [1, 2, 1, 1, 1, 3, 2, 2, 2].into_iter().zip(1..) {
            changes.push(stamp(key, end));
            let mut flush = model.flush_of(&[(1, 1)]);
            flush.streams[0].producers = Some(Box::new(stamp(key, end)));
            model.ok(flush);
            assert_eq!(
                model.view().producers(StreamId(1)).unwrap(),
                Some(expected(&changes))
            );
            rows.push(model.state.row::<StreamProducers>(&StreamId(1)).unwrap());
        }
        rows.dedup();
        assert_eq!(rows.len(), rewrites);
    }
}
