//! Sample and random commands of watches, and the invariants of their rows.

use std::collections::BTreeMap;

use millrace_api::id::StreamId;
use millrace_api::json::WatchSpec;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::tenant::Creator;
use millrace_metadata::record::watch::{OutboxPosition, Watch};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{OutboxRows, OutboxShares, PrefixNodes, Streams, WatchRevisions};
use proptest::prelude::*;

use super::harness::create_stream;
use super::random::{all, all_behind, basin};

/// The watch is named `w` and its ID.
pub fn create(id: u128, prefix: &str) -> CreateWatch {
    let watch = Watch {
        spec: WatchSpec::new(prefix),
        ..Watch::default()
    };
    CreateWatch {
        create: create_stream(&format!("w{id}"), id),
        watch,
        most: None,
    }
}

pub fn commands() -> BoxedStrategy<Command> {
    let creator = (0u32..2, 0u64..2, 0u32..2).prop_map(|(scope_len, family, depth)| Creator {
        scope_len,
        family,
        depth,
    });
    let creation = (
        100u128..103,
        "(s[0-2]?)?",
        (any::<bool>(), proptest::option::of(creator)),
        proptest::option::of(0u64..200),
    );
    let forget = || {
        (100u128..103, 0u64..150, 0u64..2).prop_map(|(id, index, epoch)| ForgetEvents {
            watch: StreamId(id),
            through: OutboxPosition { index, part: 1 },
            epoch,
        })
    };
    let pages = || proptest::collection::vec(forget(), 0..2);
    prop_oneof![
        2 => creation.prop_map(|(id, prefix, (is_scoped, creator), outbox_bytes)| {
            let mut c = create(id, &prefix);
            (c.create.basin, c.watch.is_scoped, c.watch.outbox_bytes) = (basin(0), is_scoped, outbox_bytes);
            c.watch.creator = creator;
            c.into()
        }),
        1 => forget().prop_map(Into::into),
        1 => (pages(), pages()).prop_map(|(written, dropped)| ForgetOutboxPages { written, dropped }.into()),
    ]
    .boxed()
}

pub fn check(state: &dyn Read) {
    let (view, streams) = (View::new(state), all::<Streams>(state));
    let live: Vec<_> = streams
        .iter()
        .filter_map(|(_, it)| Some((it, it.live_watch()?)))
        .collect();
    for (_, stream) in &streams {
        let covering = live
            .iter()
            .filter(|(it, watch)| it.basin == stream.basin && stream.name.starts_with(&watch.spec.prefix));
        let mut finder = view.watch_finder();
        let mut found = finder.watches_of(stream.basin, &stream.name).unwrap();
        found.extend(finder.queues_of(stream.basin, &stream.name).unwrap());
        found.sort();
        assert_eq!(found, Vec::from_iter(covering.map(|(it, _)| it.id)));
    }
    if live.is_empty() {
        assert!(all_behind::<PrefixNodes>(state, PrefixNodes::PREFIX).is_empty());
        assert!(all_behind::<WatchRevisions>(state, WatchRevisions::PREFIX).is_empty());
    }
    let rows = all_behind::<OutboxRows>(state, OutboxRows::PREFIX);
    let (mut reachable, mut shares) = (0, BTreeMap::new());
    for (watch, outbox) in view.outboxes(None, usize::MAX).unwrap() {
        let own = rows
            .iter()
            .filter(|((id, at), _)| *id == watch && *at > outbox.after);
        assert_eq!(own.map(|(_, row)| row.bytes()).sum::<u64>(), outbox.bytes);
        reachable += outbox.bytes;
        for share in outbox.shares.iter().filter(|_| outbox.bytes > 0) {
            *shares.entry(*share).or_insert(0) += outbox.bytes;
        }
    }
    assert_eq!(
        all_behind::<OutboxShares>(state, OutboxShares::PREFIX),
        Vec::from_iter(shares)
    );
    let stored: u64 = rows.iter().map(|(_, row)| row.bytes()).sum();
    let totals = view.watch_totals().unwrap();
    assert_eq!(
        (totals.watches + totals.queues, totals.outbox_bytes, reachable),
        (live.len() as u64, stored, stored)
    );
}
