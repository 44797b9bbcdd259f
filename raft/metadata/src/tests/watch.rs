//! Watches and their outboxes, as they are from cluster version 5. `watch_tenants` has what version 6 changes.

use millrace_api::config::{Patch, RetentionPolicy, TimestampingMode};
use millrace_api::id::StreamId;

use crate::apply::rewrite::restart_watches;
use crate::command::*;
use crate::query::OutboxPage;
use crate::record::watch::WatchTotals;
use crate::refused::Refused;
use crate::state::table::WatchTotalsTable;
use crate::state::txn::Txn;
use crate::testing::durable;
use crate::testing::harness::*;
use crate::testing::watch::{check, create};
use crate::version::Version;

/// Streams `s1` and `s2` are active, and watch 100 of the prefix `s` has an empty outbox.
fn watched(outbox_bytes: Option<u64>) -> Model {
    let mut model = Model::with_active(&[1, 2]);
    model.ok(SetVersion { version: Version(5) });
    let mut command = create(100, "s");
    command.watch.outbox_bytes = outbox_bytes;
    model.ok(command);
    assert_eq!(drain(&mut model), ["epoch 0"]);
    model
}

fn page(model: &Model, bytes_max: usize) -> Option<OutboxPage> {
    model.view().outbox_page(StreamId(100), bytes_max).unwrap()
}

pub(super) fn drain(model: &mut Model) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some(page) = page(model, 1) {
        lines.extend(
            page.outbox
                .has_new_epoch
                .then(|| format!("epoch {}", page.forget.epoch)),
        );
        for it in page.events {
            let closed = if it.closed_at.is_some() { " closed" } else { "" };
            let deleted = if it.deleted { " deleted" } else { "" };
            lines.push(format!("{} {}{closed}{deleted}", it.name, it.tail));
        }
        model.ok(page.forget);
        check(&model.state);
    }
    lines
}

pub(super) fn edit(model: &mut Model, edit: impl FnOnce(&mut Txn<'_>)) {
    let mut txn = Txn::new(&model.state);
    edit(&mut txn);
    let changes = txn.into_changes();
    model.state.commit(changes);
}

#[test]
fn each_change_under_the_prefix_is_queued_once() {
    let mut model = watched(None);
    model.ok(create_stream("s3", 3));
    model.ok(create_stream("other", 4));
    model.ok(CreateWatch {
        create: create_stream("s-watch", 101),
        ..create(101, "x")
    });
    let mut flush = model.flush_of(&[(1, 5), (2, 2)]);
    flush.streams[1].fencing.closed_at = Some(1);
    model.ok(flush);
    model.deactivate(1, 0, 0);
    model.ok(delete_stream("s3"));
    model.ok(PurgeStream { stream: StreamId(3) });
    assert_eq!(drain(&mut model), ["s3 0", "s1 5", "s2 2 closed", "s3 0 deleted"]);
}

#[test]
fn an_unfinished_creation_is_reported_only_if_it_may_have_been_readable() {
    let mut model = watched(None);
    for (id, channel) in [(3, None), (4, Some(CHANNEL)), (5, Some(CHANNEL))] {
        let mut command = durable::create(&format!("s{id}"), id);
        (command.settings.has_first_append, command.channel) = (true, channel);
        model.ok(command);
    }
    model.ok(delete_stream("s3"));
    model.ok(delete_stream("s4"));
    model.ok(model.flush_of(&[(5, 1)]));
    assert_eq!(drain(&mut model), ["s4 0 deleted", "s5 1"]);
}

#[test]
fn an_overflow_survives_a_proposal_to_forget_that_is_in_flight() {
    let mut model = watched(Some(40));
    model.ok(create_stream("s3", 3));
    model.ok(create_stream("s4", 4));
    let in_flight = page(&model, usize::MAX).unwrap();
    assert!(in_flight.outbox.has_overflowed && in_flight.events.is_empty());
    model.ok(create_stream("s5", 5));
    model.ok(in_flight.forget.clone());
    assert_eq!(drain(&mut model), ["epoch 2"]);
    model.ok(create_stream("s6", 6));
    model.ok(in_flight.forget);
    assert_eq!(drain(&mut model), ["s6 0"]);
}

#[test]
fn an_outbox_gets_an_eighth_of_what_the_others_leave() {
    for (used, queued) in [(0, 200), ((256 << 20) - (512 << 10), 128), (256 << 20, 0)] {
        let mut model = watched(None);
        let totals = WatchTotals {
            watches: 1,
            outbox_bytes: used,
            ..WatchTotals::default()
        };
        edit(&mut model, |txn| txn.write::<WatchTotalsTable>(&(), &totals));
        for id in 200..400 {
            model.ok(create_stream(&format!("s{id:0479}"), id));
        }
        let page = page(&model, 1000).unwrap();
        assert_eq!(
            (page.outbox.bytes / 512, page.outbox.has_overflowed),
            (queued, queued < 200)
        );
    }
}

#[test]
fn a_loss_of_records_changes_the_epoch_and_drops_older_events_but_keeps_tags() {
    let mut model = watched(None);
    model.ok(delete_stream("s2"));
    let tag = model.by_id(1).identity().tag;
    for (stream, expected) in [(1, "epoch 1"), (100, "epoch 2")] {
        model.ok(ForgetProducers {
            stream: StreamId(stream),
            through: 0,
            takeover: None,
        });
        assert_eq!(drain(&mut model), [expected]);
    }
    edit(&mut model, |txn| restart_watches(txn, || 7).unwrap());
    assert_eq!(drain(&mut model), ["epoch 9"]);
    assert_eq!(model.by_id(1).identity().tag, tag);
}

#[test]
fn only_the_current_takeover_can_report_a_loss() {
    let mut model = Model::with_active(&[1]);
    let loss = |epoch| ForgetProducers {
        stream: StreamId(1),
        through: 0,
        takeover: Some(Takeover {
            channel: CHANNEL,
            epoch,
        }),
    };
    let (replaced, current) = (model.ok(assign(1, 1)), model.ok(assign(1, 1)));
    assert!(matches!(
        model.refused(loss(replaced)),
        Refused::EpochMoved { .. }
    ));
    model.ok(loss(current));
}

#[test]
fn a_deleted_watch_queues_nothing_and_its_outbox_can_be_dropped() {
    let mut model = watched(Some(40));
    model.ok(create_stream("s3", 3));
    model.ok(create_stream("s4", 4));
    model.ok(delete_stream("w100"));
    model.ok(PurgeStream {
        stream: StreamId(100),
    });
    drain(&mut model);
    model.ok(create_stream("s5", 5));
    assert!(page(&model, 1).is_none());
}

#[test]
fn eight_watches_of_each_kind_cover_a_name_in_any_order_of_creation() {
    let mut model = Model::with_channel();
    let by_operator = create;
    let create = |id, prefix| {
        let mut command = by_operator(id, prefix);
        command.watch.is_scoped = true;
        command
    };
    for (id, prefix) in (1..).zip([
        "abcd", "abc", "abc", "abd", "abe", "b", "ab", "a", "a", "", "abcde",
    ]) {
        model.ok(create(id, prefix));
    }
    for prefix in ["", "ab", "abcde", "abcdef"] {
        assert_eq!(model.code(create(20, prefix)), "quota_exhausted", "{prefix}");
    }
    model.ok(create(20, "abcx"));
    for id in 30..38 {
        model.ok(by_operator(id, ""));
    }
    assert_eq!(model.code(by_operator(38, "")), "quota_exhausted");
    model.ok(delete_stream("w2"));
    model.ok(by_operator(38, ""));
    check(&model.state);
}

#[test]
fn the_fixed_configuration_and_the_prefix_never_change() {
    let mut model = watched(None);
    let before = model.by_id(100);
    assert_eq!(before.config.retention, RetentionPolicy::Age(3600));
    let mut ensure = CreateStream {
        mode: CreateMode::Ensure,
        ..create_stream("w100", 101)
    };
    model.ok(CreateWatch {
        create: ensure.clone(),
        ..create(101, "s")
    });
    assert_eq!(
        model.code(CreateWatch {
            create: ensure.clone(),
            ..create(101, "t")
        }),
        "invalid"
    );
    ensure.config.delete_on_empty_min_age_secs = Some(1);
    ensure.config.timestamping_mode = Some(TimestampingMode::ClientRequire);
    model.ok(ensure);
    let mut patch = ReconfigureStream {
        basin: basin_name(),
        name: before.name.clone(),
        change: Default::default(),
        class_name: None,
        now_ms: None,
        max_attempts: None,
    };
    (patch.change.retention, patch.change.timestamping_mode) = (Patch::Clear, Patch::Clear);
    model.ok(patch.clone());
    patch.change.delete_on_empty_min_age_secs = Patch::Set(1);
    assert_eq!(model.code(patch), "invalid");
    assert_eq!(model.by_id(100), before);
}

#[test]
fn a_long_prefix_shows_only_its_own_streams() {
    let (mut model, start) = (Model::with_channel(), "€".repeat(100));
    let watch = model.ok(create(100, &format!("{start}a"))).stream.watch.unwrap();
    model.ok(create_stream(&format!("{start}a1"), 1));
    model.ok(create_stream(&format!("{start}b1"), 2));
    let events = page(&model, usize::MAX).unwrap().events;
    let shown = events
        .iter()
        .filter_map(|it| watch.show(it))
        .map(|it| it.stream.to_string());
    assert_eq!(Vec::from_iter(shown), [format!("{start}a1")]);
}

#[test]
fn an_identity_keeps_only_the_offset_tags_that_events_can_have() {
    let mut stream = watched(None).by_id(1);
    let first = stream.durable_settings().tags.clone();
    let tags = (0..1000).fold(first, |tags, at: u64| tags.after_loss(at.min(500), at.into()));
    stream.tags = Some(Box::new(tags.clone()));
    for (tail, closed_at) in [(500, None), (501, Some(500))] {
        (stream.tail.seq_num, stream.fencing.closed_at) = (tail, closed_at);
        let identity = stream.identity();
        assert_eq!(identity.offset_tags.inherited.len(), 1);
        for tail in [tail, tail + 1] {
            let expected = tags.offset(closed_at.unwrap_or(tail)).tag;
            assert_eq!(identity.event(tail, closed_at, false).offset_tag, expected);
        }
    }
}

#[test]
fn a_new_watch_contains_at_most_ten_thousand_prefixes() {
    let mut model = Model::with_channel();
    for id in 10_000..20_000 {
        model.ok(create(id, &format!("a{id}")));
    }
    model.ok(create(1, "a"));
    assert_eq!(model.code(create(2, "")), "quota_exhausted");
}
