//! Random reports of usage, and what holds of the rows that they leave.

use std::collections::BTreeMap;

use millrace_api::id::*;
use millrace_metadata::command::*;
use millrace_metadata::record::StreamRecord;
use millrace_metadata::record::usage::{Counts, Holder};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::*;
use proptest::prelude::*;

use super::random::basin;

/// Over a few hundred days, so that some of them are folded.
fn minute() -> impl Strategy<Value = u32> {
    (0u32..500, 0u32..3).prop_map(|(day, minute)| day * 1440 + minute)
}

fn counts() -> impl Strategy<Value = Counts> {
    proptest::collection::vec((1u32..4, 1u64..9), 1..3).prop_map(|list| {
        let mut counts = Counts::default();
        list.iter()
            .for_each(|(counter, value)| counts.add(*counter, *value));
        counts
    })
}

pub fn usage() -> BoxedStrategy<Command> {
    let counted = (proptest::option::of(0u8..3), counts()).prop_map(|(n, counts)| (n.map(basin), counts));
    let holder = prop_oneof![
        (0u8..3).prop_map(|n| Holder::Basin(basin(n))),
        (1u128..9).prop_map(|id| Holder::Stream(StreamId(id))),
    ];
    prop_oneof![
        3 => (
            (1u64..3, 1u128..4, 1u64..5, minute()),
            proptest::collection::vec(counted, 0..3),
            proptest::collection::vec((holder, 0u64..9), 0..3),
        ).prop_map(|((node, incarnation, number, minute), counted, stored)| RecordUsage {
            node: NodeId(node), incarnation: Incarnation(incarnation), number, minute, counted, stored,
            second: (number as u32 - 1) * 19,
        }.into()),
        1 => (proptest::collection::vec(0u8..3, 0..3), minute()).prop_map(|(basins, now_minute)| FoldUsage {
            basins: basins.into_iter().map(basin).collect(), now_minute
        }.into()),
    ]
    .boxed()
}

/// Checks the rows by themselves.
pub fn check(state: &dyn Read, streams: &BTreeMap<StreamId, StreamRecord>) {
    for ((_, minute), row) in state.rows::<Usage>(Usage::PREFIX, None, usize::MAX).unwrap() {
        assert_eq!(row.span.start(minute), minute, "a span begins where it may");
        assert!(!row.counts.is_empty());
    }
    let stored = state.rows::<StoredUsage>(StoredUsage::PREFIX, None, usize::MAX);
    for (holder, readings) in stored.unwrap() {
        assert!(!readings.is_empty());
        if let Holder::Stream(stream) = holder {
            assert!(
                streams.contains_key(&stream),
                "nothing is kept of a stream that is gone"
            );
        }
    }
}
