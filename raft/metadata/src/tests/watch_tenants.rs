//! What one tenant's watches can cost the others, from cluster version 6.

use std::cell::Cell;

use millrace_api::durable::Tags;
use millrace_api::id::StreamId;
use millrace_api::position::StreamPosition;

use super::watch::{drain, edit};
use crate::apply::apply;
use crate::apply::rewrite::restart_watches;
use crate::command::*;
use crate::error::StoreError;
use crate::record::LogPosition;
use crate::record::tenant::Creator;
use crate::record::watch::WatchTotals;
use crate::state::keys::Family;
use crate::state::kv::{Pair, Read};
use crate::state::table::WatchTotalsTable;
use crate::state::txn::Txn;
use crate::testing::harness::*;
use crate::testing::import;
use crate::testing::watch::{self, check};
use crate::version::{VERSION_MAX, Version};

const OPERATOR: Creator = tenant(0, 0);

const fn tenant(scope_len: u32, family: u64) -> Creator {
    Creator {
        scope_len,
        family,
        depth: 0,
    }
}

fn create(id: u128, prefix: &str, creator: Creator) -> CreateWatch {
    let mut command = watch::create(id, prefix);
    command.watch.creator = Some(creator);
    command
}

/// Streams `s1` and `s2` are active, and the operator's watch 100 of the prefix `s` has an empty outbox.
fn watched() -> Model {
    let mut model = Model::with_active(&[1, 2]);
    model.ok(SetVersion { version: VERSION_MAX });
    model.ok(create(100, "s", OPERATOR));
    assert_eq!(drain(&mut model), ["epoch 0"]);
    model
}

fn epoch(model: &Model, watch: u128) -> u64 {
    model.by_id(watch).watch.unwrap().epoch
}

/// The rows that a command would read.
fn rows_read(model: &Model, command: impl Into<Command>) -> usize {
    struct Counting<'a>(&'a dyn Read, Cell<usize>);
    impl Read for Counting<'_> {
        fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
            self.1.set(self.1.get() + 1);
            self.0.get(family, key)
        }

        fn scan(
            &self,
            family: Family,
            from: &[u8],
            end: Option<&[u8]>,
            limit: usize,
        ) -> Result<Vec<Pair>, StoreError> {
            let rows = self.0.scan(family, from, end, limit)?;
            self.1.set(self.1.get() + 1 + rows.len());
            Ok(rows)
        }
    }
    let state = Counting(&model.state, Cell::new(0));
    let at = LogPosition {
        term: 1,
        node: 1,
        index: model.index + 1,
    };
    let _ = apply(&mut Txn::new(&state), &command.into(), at).unwrap();
    state.1.get()
}

#[test]
fn an_outbox_reports_the_present_state_of_live_streams_and_every_deletion() {
    let mut model = watched();
    model.ok(create_stream("s3", 3));
    model.ok(create_stream("other", 4));
    model.ok(model.flush_of(&[(1, 5)]));
    let mut flush = model.flush_of(&[(1, 1), (2, 2)]);
    flush.streams[1].fencing.closed_at = Some(1);
    model.ok(flush);
    model.ok(delete_stream("s3"));
    model.ok(PurgeStream { stream: StreamId(3) });
    assert_eq!(drain(&mut model), ["s1 6", "s1 6", "s2 2 closed", "s3 0 deleted"]);
    edit(&mut model, |txn| restart_watches(txn, || 7).unwrap());
    assert_eq!(drain(&mut model), ["epoch 7"]);
    assert!(
        !model.by_id(100).watch.unwrap().is_without_deletions,
        "a recovery keeps waiting events"
    );
}

#[test]
fn a_page_is_limited_by_the_size_of_its_events_in_json() {
    let mut model = watched();
    for id in 200..300 {
        model.ok(create_stream(&format!("s{id:\u{1}<500}"), id));
    }
    let page = model.view().outbox_page(StreamId(100), 30_000).unwrap().unwrap();
    assert_eq!(
        (page.events.len(), page.is_full, page.outbox.bytes),
        (10, true, 100 * 24)
    );
}

#[test]
fn each_kind_of_token_has_its_own_places_in_any_order_of_creation() {
    let (mut model, mut ids) = (Model::with_channel(), 1..);
    let issued = |scope_len| Creator {
        depth: 2,
        ..tenant(scope_len, 9)
    };
    let steps = [
        ("abcdef", issued(6), 8),
        ("abcde", issued(5), 8),
        ("abcdefg", issued(4), 0),
        ("abc", issued(3), 0),
        ("abcx", issued(3), 8),
        (
            "abcdef",
            Creator {
                depth: 1,
                ..issued(2)
            },
            8,
        ),
        ("ab", tenant(2, 8), 0),
        ("ax", tenant(2, 8), 8),
        ("a", tenant(1, 7), 8),
        ("", tenant(0, 6), 16),
        ("", OPERATOR, 64),
    ];
    for (prefix, creator, places) in steps {
        let created = ids
            .by_ref()
            .take_while(|id| model.run(create(*id, prefix, creator)).is_ok());
        assert_eq!(created.count(), places, "{prefix} {creator:?}");
    }
    assert_eq!(model.code(create(999, "abc", issued(3))), "quota_exhausted");
    model.ok(delete_stream("w1"));
    model.ok(create(999, "abcd", issued(3)));
    check(&model.state);
}

#[test]
fn other_prefixes_add_nothing_to_the_cost_of_a_creation_a_refusal_or_a_flush() {
    let (mut model, mallory) = (watched(), tenant(1, 1));
    for id in 200..208 {
        model.ok(create(id, "m", mallory));
    }
    let costs = |model: &Model| {
        [
            rows_read(model, create(101, "m", mallory)),
            rows_read(model, create(101, "", OPERATOR)),
            rows_read(model, model.flush_of(&[(1, 1), (2, 1)])),
        ]
    };
    let before = costs(&model);
    for id in 1000..1300 {
        let prefix = format!("m{id}{}", "-".repeat(id as usize % 128));
        model.ok(create(id, &prefix, OPERATOR));
    }
    assert_eq!(costs(&model), before);
}

#[test]
fn a_tenant_that_fills_its_share_with_many_watches_leaves_room_for_the_others() {
    let mut model = watched();
    for id in 200..240 {
        model.ok(create(id, &format!("m{}", id % 5), tenant(1, 1)));
    }
    // 48,000 bytes of the cluster's limit are left.
    let totals = WatchTotals {
        outbox_bytes: (256 << 20) - 48_000,
        ..model.view().watch_totals().unwrap()
    };
    edit(&mut model, |txn| txn.write::<WatchTotalsTable>(&(), &totals));
    for id in 1000..1300 {
        model.ok(create_stream(&format!("m{}-{id}", id % 5), id));
    }
    let used = model.view().watch_totals().unwrap().outbox_bytes - totals.outbox_bytes;
    assert!((9000..=9600).contains(&used) && epoch(&model, 200) > 0, "{used}");
    for id in 2000..2140 {
        model.ok(create_stream(&format!("s{id}"), id));
    }
    assert_eq!(epoch(&model, 100), 0);
}

#[test]
fn an_entry_that_is_too_large_overflows_the_busiest_tenant_and_not_the_busiest_watch() {
    let mut model = watched();
    model.ok(create(101, "a", tenant(1, 1)));
    // The deletions of 9 x 56 streams under 64 watches each take more than 16 MiB.
    for id in 1000..1000 + 9 * 64 {
        model.ok(create(id, &format!("m{}", id % 9), OPERATOR));
    }
    let names = (0..9 * 56).map(|it| format!("m{}{it:0510}", it % 9));
    let names = names.chain((0..100).map(|it| format!("a{it:0511}")));
    for (id, name) in (10_000..).zip(names) {
        model.ok(create_stream(&name, id));
    }
    let basin = model.ok(DeleteBasin {
        name: basin_name(),
        id: None,
        now_ms: 1,
    });
    model.ok(MarkBasinStreams {
        basin: basin.basin.id,
        limit: 9 * 56 + 100,
        now_ms: 1,
    });
    let overflows = model.view().watch_totals().unwrap().overflows;
    assert!((1..60).contains(&overflows), "{overflows}");
    assert_eq!(epoch(&model, 101), 0);
}

#[test]
fn an_imported_tag_changes_the_epoch_only_if_that_epoch_has_a_deletion() {
    let mut model = watched();
    let mut import = |id: u128, tags: Tags, deletes: Option<&str>| {
        deletes.map(|name| model.ok(delete_stream(name)));
        model.ok(BeginImport {
            json: true,
            ..import::begin(&format!("s{id}"), id, 0)
        });
        let mut durable = import::imported(None);
        durable.settings.tags = tags;
        model.ok(EndImport {
            stream: StreamId(id),
            durable: Some(durable),
            ..import::end(StreamPosition::new(0, 7))
        });
        drain(&mut model)
    };
    let of = |id| Tags::of(StreamId(id));
    assert_eq!(import(10, of(1), None), ["s10 0"]);
    assert_eq!(
        import(11, of(11).after_loss(0, 5), Some("s1")),
        ["s1 0 deleted", "s11 0"]
    );
    // Only the inherited tag differs from the one that the import began with.
    assert_eq!(import(12, of(1).after_loss(0, 12), None), ["epoch 1"]);
    assert_eq!(import(13, of(1), None), ["s13 0"]);
    assert_eq!(import(14, of(2), Some("s2")), ["epoch 2"]);
}

#[test]
fn dropped_events_change_the_epoch_once_and_leave_its_announcement() {
    let mut model = watched();
    model.ok(create_stream("s3", 3));
    let page = model.view().outbox_page(StreamId(100), 1).unwrap().unwrap();
    let dropped = ForgetOutboxPages {
        written: Vec::new(),
        dropped: vec![page.forget],
    };
    model.ok(dropped.clone());
    assert_eq!(drain(&mut model), ["epoch 1"]);
    model.ok(dropped);
    assert!(drain(&mut model).is_empty());
}

#[test]
fn a_watch_and_its_outbox_from_version_5_go_on() {
    let mut model = Model::with_active(&[1]);
    let basin = model.by_id(1).basin;
    model.ok(SetVersion { version: Version(5) });
    model.ok(watch::create(100, "s"));
    model.ok(create_stream("s3", 3));
    model.ok(SetVersion { version: VERSION_MAX });
    model.ok(create_stream("s4", 4));
    check(&model.state);
    assert_eq!(drain(&mut model), ["epoch 0", "s3 0", "s4 0"]);

    let mut revisions = vec![model.view().watch_revision(basin).unwrap()];
    for command in [
        delete_stream("w100").into(),
        Command::from(create(101, "s", OPERATOR)),
    ] {
        model.ok(command);
        revisions.push(model.view().watch_revision(basin).unwrap());
    }
    assert_eq!(revisions, [None, Some(0), Some(model.index)]);
}
