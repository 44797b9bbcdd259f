//! Creation, names, forks, expiry and closing in the Durable Streams protocol.

use millrace_api::config::{Cipher, RetentionPolicy};
use millrace_api::durable::Expiry;
use millrace_api::id::*;

use crate::command::*;
use crate::record::Fencing;
use crate::refused::Refused;
use crate::testing::churn::deletion;
use crate::testing::durable::{begin_fork, create, finish};
use crate::testing::harness::*;
use crate::testing::random::check;
use crate::version::{VERSION_MAX, Version};

fn active(name: &str, id: u128) -> CreateDurableStream {
    CreateDurableStream {
        channel: Some(CHANNEL),
        ..create(name, id)
    }
}

fn with_first_append(name: &str, id: u128) -> CreateDurableStream {
    let mut command = active(name, id);
    command.settings.has_first_append = true;
    command
}

fn expiring(mut command: CreateDurableStream, expiry: Expiry) -> CreateDurableStream {
    command.settings.expiry = Some(expiry);
    command
}

fn purge(id: u128) -> PurgeStream {
    PurgeStream { stream: StreamId(id) }
}

fn model() -> Model {
    let mut model = Model::with_channel();
    model.ok(SetVersion { version: Version(4) });
    model.ok(IndexStreams { limit: 0 });
    model
}

impl Model {
    /// The outcome, and the stream that has the name afterwards.
    fn put(&mut self, command: CreateDurableStream) -> (Outcome, u128) {
        let answer = self.ok(command);
        check(self);
        (answer.outcome, answer.stream.id.0)
    }

    fn fork(&mut self, name: &str, id: u128, source: u128) {
        self.ok(begin_fork(name, id));
        self.ok(finish(id, source, 0));
    }

    fn renews(&mut self, id: u128, now_ms: u64) -> bool {
        let stream = StreamId(id);
        self.ok(RenewStream { stream, now_ms }).outcome == Outcome::Updated
    }

    fn expires(&mut self, id: u128, now_ms: u64) -> bool {
        let stream = StreamId(id);
        self.ok(ExpireStream { stream, now_ms }).stream.deletion.is_some()
    }

    fn due(&self) -> Vec<(u128, u64)> {
        let due = self.view().due_streams(u64::MAX, None, 0).unwrap();
        due.iter().map(|it| (it.stream.0, it.at_ms)).collect()
    }

    fn awaiting_purge(&self) -> Vec<u128> {
        let queue = self.view().deleting_streams(None, 100).unwrap();
        queue.iter().map(|it| it.stream.0).collect()
    }

    fn close_streamlet(&mut self, id: u128) {
        self.ok(CloseStreamlet {
            stream: StreamId(id),
            streamlet: self.by_id(id).open.unwrap().streamlet,
            channel: CHANNEL,
            epoch: Epoch(1),
        });
    }

    fn delete_basin(&mut self) {
        self.ok(DeleteBasin {
            name: basin_name(),
            id: None,
            now_ms: 400,
        });
        self.ok(MarkBasinStreams {
            basin: BasinId(1),
            limit: 0,
            now_ms: 400,
        });
    }
}

#[test]
fn one_entry_creates_and_activates_and_a_taken_name_changes_nothing() {
    let mut model = model();
    let created = model.ok(active("s", 1)).stream;
    assert_eq!(created.durable.as_deref(), Some(&create("s", 1).settings));
    assert_eq!(created.open.unwrap().channel, CHANNEL);
    assert_eq!(model.put(active("s", 1)), (Outcome::Created, 1));
    assert_eq!(
        model.put(expiring(create("s", 2), Expiry::AtMs(1))),
        (Outcome::Noop, 1)
    );
    assert_eq!(model.by_id(1), created);
    assert_eq!(model.refused(create("other", 1)), Refused::IdTaken);

    model.ok(expire(1, 1));
    assert_eq!(model.ok(active("unowned", 3)).stream.open, None);
}

#[test]
fn a_creation_respects_the_limit_the_import_and_the_deletion_of_its_basin() {
    let mut model = model();
    model.ok(CountStreams { basin: basin_name() });
    let limited = |name, id| CreateDurableStream {
        most: Some(1),
        ..create(name, id)
    };
    model.ok(limited("s", 1));
    assert_eq!(model.refused(limited("other", 2)), Refused::stream_limit(1));
    model.ok(delete_stream("s"));
    assert_eq!(model.put(limited("s", 2)), (Outcome::Created, 2));

    model.ok(delete_stream("s"));
    model.ok(SetBasinImport {
        name: basin_name(),
        id: BasinId(1),
        importing: true,
        revision: 0,
    });
    assert_eq!(model.refused(create("s", 3)), Refused::Importing);
    model.delete_basin();
    assert_eq!(
        model.refused(create("s", 3)),
        Refused::BasinDeletionPending(basin_name())
    );
}

#[test]
fn a_name_is_taken_over_once_no_owner_can_answer_and_survives_the_purge() {
    for is_sealed in [false, true] {
        let mut model = model();
        model.ok(active("s", 1));
        model.ok(delete_stream("s"));
        if is_sealed {
            model.ok(expire(1, 1));
            model.ok(register(2, 2));
            model.ok(assign(2, 2));
        }
        assert_eq!(model.put(create("s", 2)), (Outcome::Noop, 1));
        if is_sealed {
            model.ok(seal(1, 0, 2, 0));
        } else {
            model.close_streamlet(1);
        }
        assert_eq!(model.put(create("s", 2)), (Outcome::Created, 2));
        assert_eq!(model.awaiting_purge(), [1]);
        model.ok(purge(1));
        assert_eq!(model.stream("s"), Some(model.by_id(2)));
        assert_eq!(check(&model).streams.len(), 1);
    }
}

#[test]
fn the_purge_of_a_basin_waits_for_streams_without_names() {
    let mut model = model();
    model.ok(create("s", 1));
    model.ok(delete_stream("s"));
    model.ok(create("s", 2));
    model.delete_basin();
    model.ok(purge(2));
    let basin = BasinId(1);
    assert_eq!(
        model.refused(PurgeBasin { basin }),
        Refused::BasinNotEmpty(basin_name())
    );
    model.ok(purge(1));
    model.ok(PurgeBasin { basin });
}

#[test]
fn a_creation_is_replaced_only_if_its_first_append_is_certainly_missing() {
    let mut model = model();
    let replace = |name, old| CreateDurableStream {
        replaces: Some(StreamId(old)),
        ..create(name, 9)
    };
    model.ok(create("empty", 1));
    assert_eq!(model.put(replace("empty", 1)), (Outcome::Noop, 1));

    model.ok(with_first_append("whole", 2));
    assert_eq!(model.put(replace("whole", 2)), (Outcome::Noop, 2));
    model.ok(model.flush_of(&[(2, 1)]));
    model.deactivate(2, 0, 400);
    assert_eq!(model.put(replace("whole", 2)), (Outcome::Noop, 2));

    model.ok(with_first_append("s", 3));
    model.deactivate(3, 0, 400);
    assert_eq!(model.put(replace("s", 8)), (Outcome::Noop, 3));
    assert_eq!(model.put(replace("s", 3)), (Outcome::Created, 9));
    assert_eq!(model.awaiting_purge(), [3]);
}

#[test]
fn an_abandoned_creation_expires_only_while_dormant_without_records() {
    let mut model = model();
    model.ok(with_first_append("s", 1));
    assert!(!model.expires(1, u64::MAX), "its append may be unflushed");
    assert_eq!(model.due(), []);
    model.deactivate(1, 0, 400);
    assert_eq!(model.due(), [(1, 20_200)]);
    assert!(!model.expires(1, 20_199));
    assert!(model.expires(1, 20_200));

    model.ok(with_first_append("whole", 2));
    model.ok(model.flush_of(&[(2, 1)]));
    model.deactivate(2, 0, 400);
    assert!(!model.expires(2, u64::MAX));
}

#[test]
fn a_deadline_is_late_by_a_tenth_of_the_ttl_and_at_least_a_second() {
    for (secs, deadline_ms) in [(0, 1200), (5, 6200), (100, 110_200), (u64::MAX, u64::MAX)] {
        let created = model().ok(expiring(create("s", 1), Expiry::TtlSecs(secs)));
        assert_eq!(created.stream.deadline_ms, Some(deadline_ms));
    }
}

#[test]
fn of_a_renewal_and_an_expiry_the_first_in_the_log_wins() {
    let mut model = model();
    model.ok(expiring(active("s", 1), Expiry::TtlSecs(5)));
    assert_eq!(model.due(), [(1, 6200)]);
    assert!(model.renews(1, 7000));
    assert!(!model.renews(1, 6999), "a deadline never moves back");
    assert_eq!(model.due(), [(1, 13_000)]);
    assert!(!model.expires(1, 12_999));

    assert!(model.expires(1, 13_000));
    let expired = model.by_id(1);
    assert!(!model.renews(1, 12_000));
    assert!(model.expires(1, 14_000));
    assert_eq!(model.by_id(1), expired);
    assert_eq!((model.due(), model.awaiting_purge()), (vec![], vec![1]));
}

#[test]
fn every_deadline_is_checked_again_alone_and_in_a_batch() {
    let ttl = |command| expiring(command, Expiry::TtlSecs(5));
    let dated = |command| expiring(command, Expiry::AtMs(9000));
    // The deadline after a use at 3000.
    let kinds = [
        (ttl(active("s", 1)), 9000),
        (ttl(create("s", 1)), 9000),
        (dated(active("s", 1)), 9000),
        (dated(create("s", 1)), 9000),
        (begin_fork("s", 1), 25_000),
    ];
    for ((command, at_ms), is_batched) in kinds.iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let mut model = model();
        model.ok(SetVersion { version: VERSION_MAX });
        model.ok(command.clone());
        let stream = StreamId(1);
        model.ok(RenewStreams {
            streams: vec![RenewStream { stream, now_ms: 3000 }],
        });
        for now_ms in [at_ms - 1, *at_ms] {
            if is_batched {
                model.ok(deletion(&[stream], now_ms));
            } else {
                model.expires(1, now_ms);
            }
            assert_eq!(model.by_id(1).deletion.is_some(), now_ms == *at_ms, "{command:?}");
        }
    }
}

#[test]
fn only_a_ttl_is_renewed() {
    let mut model = model();
    model.ok(expiring(create("dated", 1), Expiry::AtMs(5000)));
    model.ok(create("lasting", 2));
    model.ok(create_stream("of-s2", 3));
    assert_eq!([1, 2, 3].map(|id| model.renews(id, 4999)), [false; 3]);
    assert_eq!(model.due(), [(1, 5000)]);
    assert!(!model.expires(1, 4999));
    assert_eq!(
        [1, 2, 3].map(|id| model.expires(id, u64::MAX)),
        [true, false, false]
    );
}

#[test]
fn a_fork_is_counted_once_when_its_copy_is_flushed() {
    let mut model = model();
    model.ok(create("s", 1));
    let begun = model
        .ok(CreateDurableStream {
            start: 3,
            channel: Some(CHANNEL),
            cipher: Some(Cipher::Aegis256),
            ..expiring(begin_fork("fork", 2), Expiry::TtlSecs(5))
        })
        .stream;
    assert_eq!(
        (begun.trim, begun.tail.seq_num, begun.cipher),
        (3, 3, Some(Cipher::Aegis256))
    );
    assert_eq!(begun.config.retention, RetentionPolicy::Infinite);
    assert_eq!(model.refused(finish(2, 1, 3)), Refused::NotFlushed);
    model.ok(model.flush_of(&[(2, 2)]));
    model.deactivate(2, 3, 400);
    assert_eq!(model.refused(finish(2, 1, 4)), Refused::TailMismatch { next: 5 });

    let mut command = finish(2, 1, 5);
    command.config.retention = Some(RetentionPolicy::Age(60));
    for outcome in [Outcome::Updated, Outcome::Noop] {
        assert_eq!(model.ok(command.clone()).outcome, outcome);
        assert_eq!(model.by_id(1).forks, 1);
    }
    let fork = model.by_id(2);
    assert_eq!(fork.durable_settings().tags.inherited, command.inherited);
    assert_eq!(
        (fork.import, fork.config.retention),
        (None, RetentionPolicy::Age(60))
    );
    assert_eq!(model.due(), [(2, 13_000)], "its TTL begins now");
}

#[test]
fn a_fork_cannot_finish_without_a_live_source_and_expires_unless_renewed() {
    let mut model = model();
    model.ok(create("s", 1));
    model.fork("finished", 3, 1);
    model.ok(begin_fork("fork", 2));
    assert_eq!(model.due(), [(2, 22_200)]);
    assert_eq!(model.refused(finish(2, 2, 0)), Refused::Importing);
    assert_eq!(model.refused(finish(2, 9, 0)), Refused::StreamGone);
    model.ok(delete_stream("s"));
    assert_eq!(
        model.refused(finish(2, 1, 0)),
        Refused::StreamDeletionPending(stream_name("s"))
    );

    assert!(model.renews(2, 1000));
    assert!(!model.expires(2, 22_999));
    assert!(model.expires(2, 23_000));
    assert_eq!(
        model.refused(finish(2, 3, 0)),
        Refused::StreamDeletionPending(stream_name("fork"))
    );
    assert_eq!(model.by_id(1).forks, 1);
}

#[test]
fn deleted_sources_keep_their_names_until_their_last_descendant_is_deleted() {
    let mut model = model();
    model.ok(active("s", 1));
    model.ok(model.flush_of(&[(1, 1)]));
    model.deactivate(1, 0, 400);
    model.fork("child", 2, 1);
    model.fork("sibling", 3, 1);
    model.fork("grandchild", 4, 2);
    for name in ["s", "child", "sibling"] {
        model.ok(delete_stream(name));
    }
    let streams = [1, 2, 3].map(StreamId).into();
    model.ok(PurgeStreams { streams, now_ms: 500 });
    assert_eq!((model.segments(1), model.awaiting_purge()), (vec![], vec![]));
    assert_eq!([1, 2].map(|id| model.by_id(id).forks), [1, 1]);
    assert_eq!(model.put(create("s", 5)), (Outcome::Noop, 1));

    model.ok(delete_stream("grandchild"));
    assert_eq!(model.awaiting_purge(), [1, 2, 4]);
    assert_eq!(model.put(create("s", 5)), (Outcome::Created, 5));
    for id in [1, 2, 4] {
        model.ok(purge(id));
    }
    assert_eq!(check(&model).streams.len(), 1);
}

#[test]
fn a_fork_does_not_hold_the_name_of_a_stream_from_s2s_api() {
    let mut model = model();
    model.ok(create_stream("s", 1));
    model.fork("fork", 2, 1);
    model.ok(delete_stream("s"));
    model.ok(purge(1));
    assert_eq!(model.stream("s"), None);
    model.ok(delete_stream("fork"));
}

#[test]
fn a_basin_with_forks_is_purged_whatever_the_order_of_their_names() {
    for names in [["a", "b", "c"], ["c", "b", "a"], ["b", "a", "c"]] {
        let mut model = model();
        model.ok(create(names[0], 1));
        model.fork(names[1], 2, 1);
        model.fork(names[2], 3, 2);
        model.delete_basin();
        for id in model.awaiting_purge() {
            model.ok(purge(id));
        }
        model.ok(PurgeBasin { basin: BasinId(1) });
    }
}

#[test]
fn a_stream_stays_closed_through_a_trim_and_dormancy() {
    let mut model = Model::with_active(&[1]);
    let mut flush = model.flush_of(&[(1, 3)]);
    flush.streams[0].fencing.closed_at = Some(3);
    assert!(
        matches!(model.refused(flush.clone()), Refused::Invalid(_)),
        "beyond the records"
    );
    flush.streams[0].fencing.closed_at = Some(2);
    model.ok(flush);
    model.ok(model.flush_of(&[(1, 1)]));
    model.deactivate(1, 4, 400);
    let activation = model.ok(ActivateStream {
        stream: StreamId(1),
        channel: CHANNEL,
    });
    assert_eq!(
        activation.fencing,
        Fencing {
            closed_at: Some(2),
            ..Fencing::default()
        }
    );
}

#[test]
fn a_deleted_source_counts_toward_the_limit_until_its_last_fork_is_deleted() {
    for (version, is_counted_late) in [(4, false), (4, true), (5, false), (5, true)] {
        let mut model = model();
        model.ok(SetVersion {
            version: Version(version),
        });
        if !is_counted_late {
            model.ok(CountStreams { basin: basin_name() });
        }
        model.ok(create("s", 1));
        model.ok(begin_fork("f", 2));
        model.ok(finish(2, 1, 0));
        model.ok(delete_stream("s"));
        model.ok(SetVersion { version: Version(5) });
        model.ok(CountStreams { basin: basin_name() });
        let within = |most, name, id| CreateDurableStream {
            most: Some(most),
            ..create(name, id)
        };
        let counted = if version == 5 { 2 } else { 1 };
        assert_eq!(
            model.refused(within(counted, "a", 3)),
            Refused::stream_limit(counted)
        );
        model.ok(within(counted + 1, "a", 3));
        model.ok(delete_stream("f"));
        assert_eq!(model.refused(within(1, "b", 4)), Refused::stream_limit(1));
        model.ok(within(2, "b", 4));
    }
}
