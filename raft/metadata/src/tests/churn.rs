//! The commands that combine others.

use millrace_api::config::StorageClass;
use millrace_api::id::*;

use crate::command::*;
use crate::refused::Refused;
use crate::testing::churn::{creation, deactivation, deletion, expiry, stale_deactivation};
use crate::testing::harness::*;

#[test]
fn one_entry_creates_and_activates_and_a_second_changes_nothing() {
    let mut model = Model::with_channel();
    let created = model.ok(creation("s", 1));
    assert_eq!(created.stream, model.by_id(1));
    let open = created.stream.open.unwrap();
    assert_eq!(
        (open.channel, open.streamlet),
        (CHANNEL, StreamletId(model.index))
    );
    assert_eq!(model.view().open_streams(CHANNEL, 10).unwrap(), [StreamId(1)]);

    model.deactivate(1, 0, 400);
    let dormant = model.by_id(1);
    for (id, outcome) in [(1, Outcome::Created), (2, Outcome::Noop)] {
        let again = model.ok(creation("s", id));
        assert_eq!((again.outcome, &again.stream), (outcome, &dormant));
    }
    model.ok(delete_stream("s"));
    let refused = model.refused(creation("s", 3));
    assert!(matches!(refused, Refused::StreamDeletionPending(_)), "{refused}");
}

#[test]
fn a_new_stream_stays_dormant_if_the_channel_does_not_fit() {
    let mut model = Model::with_channel();
    let other_class = CreateActiveStream {
        class: StorageClass::Standard,
        ..creation("class", 1)
    };
    let no_channel = CreateActiveStream {
        channel: ChannelId(99),
        ..creation("channel", 2)
    };
    assert_eq!(model.ok(other_class).stream.open, None);
    assert_eq!(model.ok(no_channel).stream.open, None);
    model.ok(expire(1, 1));
    assert_eq!(model.ok(creation("unowned", 3)).stream.open, None);
    assert!(model.view().open_streams(CHANNEL, 10).unwrap().is_empty());
}

#[test]
fn the_limit_on_streams_refuses_the_whole_entry() {
    let mut model = Model::with_channel();
    model.ok(CountStreams { basin: basin_name() });
    let limited = |name, id| CreateActiveStream {
        most: Some(1),
        ..creation(name, id)
    };
    model.ok(limited("first", 1));
    model.ok(limited("first", 2));
    assert_eq!(model.refused(limited("second", 3)), Refused::stream_limit(1));
}

#[test]
fn a_refused_deactivation_does_not_affect_the_others() {
    let mut model = Model::with_active(&[1, 2, 3]);
    let mut streams = Vec::from([1, 2, 3].map(|id| deactivation(model.view(), &model.by_id(id))));
    streams[1].epoch = Epoch(7);
    model.ok(DeactivateStreams { streams });
    assert_eq!(model.view().open_streams(CHANNEL, 10).unwrap(), [StreamId(2)]);

    let streams = vec![stale_deactivation(StreamId(2)); BULK_STREAMS_MAX + 1];
    assert!(matches!(
        model.refused(DeactivateStreams { streams }),
        Refused::Invalid(_)
    ));
}

#[test]
fn only_closed_deleting_streams_with_few_segments_are_purged_together() {
    let mut model = Model::with_active(&[1, 2, 3, 4]);
    model.ok(model.flush_of(&[(1, 1), (2, 1), (3, 1), (4, 1)]));
    for _ in 0..PURGED_SEGMENTS_MAX {
        model.ok(model.flush_of(&[(4, 1)]));
    }
    for id in [1, 2, 4] {
        model.deactivate(id, 0, 400);
    }
    for name in ["s1", "s3", "s4"] {
        model.ok(delete_stream(name));
    }
    let others = |model: &Model| [2, 3, 4].map(|id| (model.by_id(id), model.segments(id)));
    let before = others(&model);
    let streams = Vec::from([1, 2, 3, 4].map(StreamId));
    model.ok(PurgeStreams { streams, now_ms: 500 });
    assert_eq!((model.stream("s1"), model.segments(1)), (None, Vec::new()));
    assert_eq!(others(&model), before);
}

#[test]
fn a_refused_expiry_keeps_its_records_and_does_not_affect_the_others() {
    let mut model = Model::with_active(&[1, 2, 3]);
    model.ok(model.flush_of(&[(1, 1), (2, 1), (3, 1)]));
    let mut streams = Vec::from([1, 2, 3].map(|id| expiry(StreamId(id), 1 << 30)));
    streams[1].now_ms = 1 << 30;
    model.ok(ExpireRecords { streams });
    assert_eq!([1, 2, 3].map(|id| model.segments(id).len()), [0, 1, 0]);
}

#[test]
fn a_batched_deletion_reports_each_due_stream_once() {
    let mut model = Model::with_channel();
    for (id, secs) in [(1, 3600), (2, 1), (3, 0)] {
        let mut create = create_stream(&format!("s{id}"), id);
        create.config.delete_on_empty_min_age_secs = Some(secs);
        model.ok(create);
    }
    let command = deletion(&[1, 2, 3, 4].map(StreamId), 100_000);
    assert_eq!(model.ok(command.clone()).marked, [(StreamId(2), None)]);
    assert_eq!(model.ok(command).marked, []);
    assert_eq!(
        [1, 2, 3].map(|id| model.by_id(id).deletion.is_some()),
        [false, true, false]
    );
}
