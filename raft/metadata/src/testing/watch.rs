//! Sample and random commands of watches, and the invariants of their rows.

use millrace_api::id::StreamId;
use millrace_api::json::WatchSpec;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::watch::{Event, OutboxPosition, Watch};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{OutboxRows, Streams};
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
    let creation = (
        100u128..103,
        "(s[0-2]?)?",
        any::<bool>(),
        proptest::option::of(0u64..200),
    );
    prop_oneof![
        creation.prop_map(|(id, prefix, is_scoped, outbox_bytes)| {
            let mut c = create(id, &prefix);
            (c.create.basin, c.watch.is_scoped, c.watch.outbox_bytes) = (basin(0), is_scoped, outbox_bytes);
            c.into()
        }),
        (100u128..103, 0u64..150, 0u64..2).prop_map(|(id, index, epoch)| {
            let through = OutboxPosition { index, part: 1 };
            ForgetEvents {
                watch: StreamId(id),
                through,
                epoch,
            }
            .into()
        }),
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
        let mut found = view.watches_of(stream.basin, &stream.name).unwrap();
        found.sort();
        assert_eq!(found, Vec::from_iter(covering.map(|(it, _)| it.id)));
    }
    let mut reachable = 0;
    for watch in view.outboxes(None, usize::MAX).unwrap() {
        let page = view.outbox_page(watch, usize::MAX).unwrap().unwrap();
        let bytes: u64 = page.events.iter().map(Event::bytes).sum();
        assert!(bytes == page.outbox.bytes || page.outbox.valid_from > page.outbox.after.index);
        reachable += page.outbox.bytes;
    }
    let rows = all_behind::<OutboxRows>(state, OutboxRows::PREFIX);
    let stored: u64 = rows.iter().flat_map(|(_, row)| row).map(Event::bytes).sum();
    let totals = view.watch_totals().unwrap();
    assert_eq!(
        (totals.watches, totals.outbox_bytes, reachable),
        (live.len() as u64, stored, stored)
    );
}
