//! Positions and leases of queues.

use millrace_api::config::{Patch, RetentionPolicy, StreamReconfiguration};
use millrace_api::id::StreamId;
use millrace_api::json::{Lease, QueueCounts};
use proptest::prelude::*;

use super::watch::edit;
use crate::apply::queue::{copy_queue, restart_queues};
use crate::apply::rewrite::renew_tags;
use crate::command::QueueOutcome::*;
use crate::command::*;
use crate::record::queue::{CommandRun, QueueRow, RowState};
use crate::record::tenant::Creator;
use crate::state::table::{QueueRows, QueueStates, QueueTickets, QueueTimers, QueueTotalsTable};
use crate::testing::harness::*;
use crate::testing::queue::{changes, check, create};
use crate::testing::random::{self, all_behind};
use crate::testing::{durable, watch};
use crate::version::{VERSION_MAX, Version};

pub(super) const QUEUE: StreamId = StreamId(100);
const JOB_LEN: u32 = 4;

/// Streams `s1` to `s3` are active, and the queue of the prefix `s` allows three attempts.
pub(super) fn queued() -> Model {
    let mut model = Model::with_active(&[1, 2, 3]);
    model.ok(SetVersion { version: VERSION_MAX });
    model.ok(create(QUEUE.0, "s", 3));
    model
}

pub(super) fn flush(model: &mut Model, streams: &[(u128, u64)]) {
    model.ok(model.flush_of(streams));
    check(&model.state);
}

pub(super) fn change(model: &mut Model, now_ms: u64, change: QueueChange) -> QueueOutcome {
    let items = vec![QueueItem { queue: QUEUE, change }];
    let outcome = model.ok(ChangeQueues { items, now_ms })[0];
    check(&model.state);
    outcome
}

/// Leases for a second, with the time as the nonce. Returns the stream, its position and its failures.
pub(super) fn claim(model: &mut Model, now_ms: u64) -> Option<(u128, u64, u32)> {
    let (nonce, lease_ms) = (now_ms, 1000);
    match change(
        model,
        now_ms,
        QueueChange::Claim {
            nonce,
            lease_ms,
            job_len: JOB_LEN,
            worker: String::new(),
        },
    ) {
        Granted {
            stream,
            next,
            attempts,
        } => Some((stream.0, next, attempts)),
        NoWork => None,
        other => panic!("{other:?}"),
    }
}

pub(super) fn lease(stream: u128, nonce: u64) -> Lease {
    let stream = StreamId(stream);
    Lease { stream, nonce }
}

fn ack(model: &mut Model, lease: Lease, next: u64) -> QueueOutcome {
    change(
        model,
        0,
        QueueChange::Ack {
            lease,
            next,
            tail: None,
            alarm_ms: None,
        },
    )
}

pub(super) fn wake(model: &mut Model, stream: u128, tail: u64) {
    let stream = StreamId(stream);
    assert_eq!(change(model, 0, QueueChange::Wake { stream, tail }), Done);
}

pub(super) fn seek(model: &mut Model, now_ms: u64, stream: u128, next: Option<u64>) -> QueueOutcome {
    change(model, now_ms, seeking(stream, next, None, false))
}

pub(super) fn seeking(stream: u128, next: Option<u64>, alarm_ms: Option<u64>, force: bool) -> QueueChange {
    QueueChange::Seek {
        stream: StreamId(stream),
        next,
        expected: None,
        alarm_ms,
        force,
    }
}

pub(super) fn state(model: &Model, stream: u128) -> Option<RowState> {
    let row = model.view().queue_row(QUEUE, StreamId(stream)).unwrap();
    row.map(|it| it.state)
}

#[test]
fn streams_are_leased_in_order_of_arrival_and_leave_no_row() {
    let mut model = queued();
    flush(&mut model, &[(2, 4)]);
    flush(&mut model, &[(1, 2), (2, 1)]);
    assert_eq!(claim(&mut model, 1), Some((2, 0, 0)));
    assert_eq!(ack(&mut model, lease(2, 1), 3), Done);
    assert_eq!(claim(&mut model, 2), Some((1, 0, 0)));
    assert_eq!(claim(&mut model, 3), Some((2, 3, 0)));
    assert_eq!(claim(&mut model, 4), None);
    assert_eq!(ack(&mut model, lease(1, 2), 2), Done);
    assert_eq!(ack(&mut model, lease(2, 3), 5), Done);
    assert_eq!(ack(&mut model, lease(2, 3), 5), LeaseLost);
    assert!(all_behind::<QueueRows>(&model.state, QueueRows::PREFIX).is_empty());
}

#[test]
fn a_released_stream_goes_first_only_if_it_keeps_its_turn() {
    for (keeps_turn, expected) in [(true, [1, 2, 3]), (false, [3, 2, 1])] {
        let mut model = queued();
        flush(&mut model, &[(1, 1), (2, 1), (3, 1)]);
        assert!(claim(&mut model, 1).is_some() && claim(&mut model, 2).is_some());
        for lease in [lease(2, 2), lease(1, 1)] {
            let release = QueueChange::Release {
                lease,
                delay_ms: 0,
                keeps_turn,
            };
            assert_eq!(change(&mut model, 3, release), Done);
        }
        assert_eq!([4, 5, 6].map(|ms| claim(&mut model, ms).unwrap().0), expected);
    }
}

#[test]
fn a_position_beyond_the_flush_is_kept_until_the_flush_reaches_it() {
    let mut model = queued();
    wake(&mut model, 1, 4);
    assert_eq!(claim(&mut model, 1), Some((1, 0, 0)));
    assert_eq!(ack(&mut model, lease(1, 1), 4), Done);
    wake(&mut model, 1, 4);
    flush(&mut model, &[(1, 3)]);
    assert_eq!(state(&model, 1), Some(RowState::Ahead));
    flush(&mut model, &[(1, 1)]);
    assert_eq!(state(&model, 1), None);
    wake(&mut model, 1, 5);
    assert_eq!(claim(&mut model, 2), Some((1, 4, 0)));
    assert_eq!(ack(&mut model, lease(1, 2), 5), Done);
    flush(&mut model, &[(1, 3)]);
    assert_eq!(claim(&mut model, 3), Some((1, 5, 0)));
}

#[test]
fn failures_and_expired_leases_delay_and_then_park_a_stream() {
    let mut model = queued();
    flush(&mut model, &[(1, 9)]);
    let fail = |model: &mut Model, now_ms| {
        let (lease, error) = (lease(1, now_ms), format!("x{}", "é".repeat(200)));
        assert_eq!(
            change(
                model,
                now_ms,
                QueueChange::Fail {
                    lease,
                    error,
                    tail: None,
                    delay_ms: None
                }
            ),
            Done
        );
    };
    assert_eq!(claim(&mut model, 0), Some((1, 0, 0)));
    fail(&mut model, 0);
    assert_eq!(claim(&mut model, 999), None);
    assert_eq!(claim(&mut model, 1000), Some((1, 0, 1)));
    fail(&mut model, 1000);
    assert_eq!(
        model
            .view()
            .queue_row(QUEUE, StreamId(1))
            .unwrap()
            .unwrap()
            .error
            .len(),
        199
    );
    assert_eq!(claim(&mut model, 2999), None);
    assert_eq!(claim(&mut model, 3000), Some((1, 0, 2)));
    // Only progress clears the attempts.
    assert_eq!(ack(&mut model, lease(1, 3000), 0), Done);
    assert_eq!(claim(&mut model, 3001), Some((1, 0, 2)));
    assert_eq!(claim(&mut model, 4001), None);
    assert_eq!(ack(&mut model, lease(1, 3001), 9), LeaseLost);
    flush(&mut model, &[(1, 1)]);
    wake(&mut model, 1, 20);
    assert_eq!(state(&model, 1), Some(RowState::Parked));
    assert_eq!(model.view().queue_totals().unwrap().expired_leases, 1);
    assert_eq!(seek(&mut model, 4002, 1, None), Done);
    assert_eq!(claim(&mut model, 4003), Some((1, 0, 0)));
}

#[test]
fn only_the_current_lease_changes_a_stream() {
    let mut model = queued();
    flush(&mut model, &[(1, 9)]);
    assert_eq!(claim(&mut model, 0), Some((1, 0, 0)));
    let extend = |lease| QueueChange::Extend {
        lease,
        lease_ms: 1000,
    };
    // The second is committed late.
    for now_ms in [900, 100] {
        assert_eq!(change(&mut model, now_ms, extend(lease(1, 0))), Done);
    }
    assert_eq!(
        (claim(&mut model, 1899), seek(&mut model, 1899, 1, Some(5))),
        (None, Leased)
    );
    assert_eq!(claim(&mut model, 1900), Some((1, 0, 1)));
    let (lease, error) = (lease(1, 0), String::new());
    let before = state(&model, 1);
    for stale in [
        extend(lease),
        QueueChange::Ack {
            lease,
            next: 9,
            tail: None,
            alarm_ms: None,
        },
        QueueChange::Fail {
            lease,
            error,
            tail: None,
            delay_ms: None,
        },
        QueueChange::release(lease, 0),
    ] {
        assert_eq!(
            (change(&mut model, 1901, stale), state(&model, 1)),
            (LeaseLost, before)
        );
    }
    // No claim has ended the expired lease.
    assert_eq!(seek(&mut model, 1 << 30, 1, Some(5)), Done);
}

#[test]
fn a_lease_from_a_clock_that_was_far_ahead_ends_at_once() {
    let mut model = queued();
    flush(&mut model, &[(1, 1)]);
    assert_eq!(claim(&mut model, 86_400_000), Some((1, 0, 0)));
    assert_eq!(claim(&mut model, 5), Some((1, 0, 1)));
}

#[test]
fn a_seek_keeps_a_wake_up_for_unflushed_records() {
    let mut model = queued();
    wake(&mut model, 1, 2);
    assert_eq!(seek(&mut model, 0, 1, None), Done);
    assert_eq!(claim(&mut model, 1), Some((1, 0, 0)));
    assert_eq!(seek(&mut model, 0, QUEUE.0, Some(0)), StreamGone);
}

#[test]
fn deletions_remove_rows_and_a_queue_is_purged_in_pages() {
    let mut model = queued();
    flush(&mut model, &[(1, 1)]);
    assert_eq!(claim(&mut model, 1), Some((1, 0, 0)));
    model.ok(delete_stream("s1"));
    assert_eq!(
        (state(&model, 1), ack(&mut model, lease(1, 1), 1)),
        (None, LeaseLost)
    );
    let items = (200..456).map(|id| {
        model.ok(create_stream(&format!("s{id}"), id));
        let (stream, tail) = (StreamId(id), 1);
        QueueItem {
            queue: QUEUE,
            change: QueueChange::Wake { stream, tail },
        }
    });
    let items = items.collect();
    model.ok(ChangeQueues { items, now_ms: 0 });
    flush(&mut model, &[(2, 1)]);
    assert_eq!(change(&mut model, 0, QueueChange::Purge), NoWork);
    model.ok(delete_stream("w100"));
    assert_eq!(seek(&mut model, 0, 2, None), QueueGone);
    for _ in 0..2 {
        model.refused(PurgeStream { stream: QUEUE });
        assert_eq!(change(&mut model, 0, QueueChange::Purge), Done);
    }
    model.ok(PurgeStream { stream: QUEUE });
    assert_eq!(model.view().queue_totals().unwrap().counts, Default::default());
}

#[test]
fn a_fork_delivers_only_the_body_of_its_request() {
    for (body_from, expected) in [(None, None), (Some(2), Some((5, 2, 0)))] {
        let mut model = queued();
        model.ok(durable::create("source", 4));
        let mut fork = durable::begin_fork("s5", 5);
        fork.channel = Some(CHANNEL);
        model.ok(fork);
        flush(&mut model, &[(5, 3)]);
        assert_eq!(claim(&mut model, 1), None);
        model.deactivate(5, 0, 0);
        model.ok(FinishFork {
            body_from,
            ..durable::finish(5, 4, 3)
        });
        assert_eq!(claim(&mut model, 1), expected);
    }
}

#[test]
fn a_restart_lowers_positions_to_the_flushed_tails_and_ends_leases() {
    let mut model = queued();
    flush(&mut model, &[(1, 2), (2, 2), (3, 2)]);
    assert_eq!(claim(&mut model, 1), Some((1, 0, 0)));
    assert_eq!(ack(&mut model, lease(1, 1), 7), Done);
    assert_eq!(claim(&mut model, 2), Some((2, 0, 0)));
    edit(&mut model, |txn| {
        let mut after = restart_queues(txn, None).unwrap();
        while after.is_some() {
            after = restart_queues(txn, after).unwrap();
        }
    });
    assert_eq!(ack(&mut model, lease(2, 2), 2), LeaseLost);
    flush(&mut model, &[(1, 1)]);
    let claims = [3, 4, 5].map(|now_ms| claim(&mut model, now_ms).unwrap());
    assert_eq!(claims, [(3, 0, 0), (2, 0, 0), (1, 2, 0)]);
}

#[test]
fn a_copied_queue_has_the_same_rows() {
    let [mut from, mut to] = [queued(), queued()];
    for model in [&mut from, &mut to] {
        flush(model, &[(1, 2), (2, 2), (3, 2)]);
    }
    claim(&mut from, 1);
    edit(&mut to, |txn| {
        for stream in 1..4 {
            txn.remove::<QueueRows>(&(QUEUE, StreamId(stream)));
            txn.remove::<QueueTickets>(&(QUEUE, stream as u64 - 1));
        }
        txn.remove::<QueueStates>(&QUEUE);
        txn.remove::<QueueTotalsTable>(&());
        let mut after = copy_queue(&from.state, txn, QUEUE, None).unwrap();
        while after.is_some() {
            after = copy_queue(&from.state, txn, QUEUE, after).unwrap();
        }
    });
    assert_eq!(check(&to.state), check(&from.state));
    assert_eq!(all_behind::<QueueTimers>(&to.state, QueueTimers::PREFIX).len(), 1);
    assert_eq!(claim(&mut to, 2), Some((2, 0, 0)));
}

#[test]
fn queues_have_their_own_limits_and_write_no_events() {
    let mut model = queued();
    let scoped = |id, mut command: CreateWatch| {
        command.watch.creator = Some(Creator {
            scope_len: 1,
            family: id,
            depth: 0,
        });
        command
    };
    for id in 101..105 {
        model.ok(scoped(1, create(id, "s", 1)));
    }
    assert!(
        model
            .refused(scoped(1, create(105, "s1", 1)))
            .to_string()
            .contains("the limit is 4 queues")
    );
    model.ok(scoped(1, watch::create(105, "s1")));
    model.ok(create(106, "s1", 1));
    flush(&mut model, &[(1, 1)]);
    watch::check(&model.state);
    let outboxes = model.view().outboxes(None, usize::MAX).unwrap();
    assert_eq!(
        Vec::from_iter(outboxes.into_iter().map(|it| it.0)),
        [StreamId(105)]
    );
    assert_eq!(model.view().queue_totals().unwrap().counts.ready, 6);
}

#[test]
fn ensuring_changes_only_the_attempts() {
    let mut model = queued();
    let ensure = |mut command: CreateWatch| {
        (command.create.mode, command.create.id) = (CreateMode::Ensure, StreamId(200));
        command
    };
    assert_eq!(model.ok(ensure(create(100, "s", 3))).outcome, Outcome::Noop);
    assert_eq!(model.ok(ensure(create(100, "s", 9))).outcome, Outcome::Updated);
    assert_eq!(model.by_id(100).queue_spec().unwrap().max_attempts, 9);
    assert_eq!(model.code(ensure(create(100, "t", 9))), "invalid");
    assert_eq!(model.code(ensure(watch::create(100, "s"))), "invalid");
    assert!(Command::from(create(101, "s", 1)).needs() > Version(5));
}

pub(super) fn row(model: &Model, stream: u128) -> QueueRow {
    model.view().queue_row(QUEUE, StreamId(stream)).unwrap().unwrap()
}

pub(super) fn fail(model: &mut Model, lease: Lease, tail: Option<u64>) {
    let error = String::new();
    assert_eq!(
        change(
            model,
            0,
            QueueChange::Fail {
                lease,
                error,
                tail,
                delay_ms: None
            }
        ),
        Done
    );
}

/// Flushes so many more records of `s1`, with these commands and this trim point.
fn flush_trimmed(model: &mut Model, records: u64, commands: &[u64], trim: u64) {
    let mut flush = model.flush_of(&[(1, records)]);
    (flush.streams[0].commands, flush.streams[0].trim) = (CommandRun::of(commands.iter().copied()), trim);
    model.ok(CommitFlush { now_ms: 10, ..flush });
    check(&model.state);
}

pub(super) fn skipped(model: &Model) -> u64 {
    let (of_queue, totals) = (model.view().queue_state(QUEUE), model.view().queue_totals());
    let skipped = of_queue.unwrap().unwrap().skipped;
    assert_eq!(totals.unwrap().skipped, skipped);
    skipped
}

#[test]
fn a_failed_job_is_retried_one_record_at_a_time_up_to_its_end() {
    // An expired lease has no tail.
    for (tail, end) in [(None, 4), (Some(9), 4), (Some(3), 3)] {
        let mut model = queued();
        flush(&mut model, &[(1, 9)]);
        claim(&mut model, 0);
        if tail.is_some() {
            fail(&mut model, lease(1, 0), tail);
        }
        for next in 0..6 {
            assert_eq!(claim(&mut model, 1000).unwrap().1, next);
            assert_eq!(row(&model, 1).is_retrying(), next < end, "{tail:?} {next}");
            // Neither a second failure nor a skipped record moves the end.
            if next == 1 {
                fail(&mut model, lease(1, 1000), None);
                assert_eq!(seek(&mut model, 0, 1, Some(2)), Done);
            } else {
                assert_eq!(ack(&mut model, lease(1, 1000), next + 1), Done);
            }
        }
    }
}

#[test]
fn an_acknowledgement_below_its_tail_leaves_the_stream_ready() {
    let mut model = queued();
    wake(&mut model, 1, 2);
    for next in [1, 2] {
        assert_eq!(claim(&mut model, 1), Some((1, next - 1, 0)));
        let (lease, tail) = (lease(1, 1), Some(2));
        assert_eq!(
            change(
                &mut model,
                0,
                QueueChange::Ack {
                    lease,
                    next,
                    tail,
                    alarm_ms: None
                }
            ),
            Done
        );
    }
    assert_eq!(state(&model, 1), Some(RowState::Ahead));
}

#[test]
fn a_seek_that_expects_another_position_changes_nothing() {
    let mut model = queued();
    flush(&mut model, &[(1, 9)]);
    for (expected, outcome, position) in [(1, PositionChanged, 0), (0, Done, 5), (0, PositionChanged, 5)] {
        let seek = QueueChange::Seek {
            stream: StreamId(1),
            next: Some(5),
            expected: Some(expected),
            alarm_ms: None,
            force: false,
        };
        assert_eq!(
            (change(&mut model, 0, seek), row(&model, 1).next),
            (outcome, position)
        );
    }
}

#[test]
fn trimmed_records_are_counted_once_and_commands_never() {
    let mut model = queued();
    flush_trimmed(&mut model, 2, &[0, 1], 2);
    assert_eq!(skipped(&model), 0);
    flush_trimmed(&mut model, 4, &[3, 5], 3);
    assert_eq!(skipped(&model), 1);
    flush_trimmed(&mut model, 2, &[7], 6);
    assert_eq!((skipped(&model), row(&model, 1).skipped), (2, 2));
    // The claim finds an unflushed trim.
    claim(&mut model, 0);
    for _ in 0..2 {
        let (lease, end, commands) = (lease(1, 0), 10, CommandRun::of([9]));
        assert_eq!(
            change(&mut model, 0, QueueChange::Skip { lease, end, commands }),
            Done
        );
    }
    fail(&mut model, lease(1, 0), None);
    flush_trimmed(&mut model, 3, &[9, 10], 10);
    assert_eq!((skipped(&model), row(&model, 1).skipped), (4, 4));
    for next in [11, 0] {
        assert_eq!(seek(&mut model, 0, 1, Some(next)), Done);
    }
    flush_trimmed(&mut model, 1, &[], 10);
    assert_eq!((skipped(&model), row(&model, 1).skipped), (4, 0));
}

#[test]
fn records_that_are_trimmed_during_a_lease_count_unless_they_are_acknowledged() {
    type End = fn(&mut Model);
    let ends: [(End, u64); 5] = [
        (|model| assert_eq!(ack(model, lease(1, 0), 4), Done), 0),
        (|model| assert_eq!(ack(model, lease(1, 0), 3), Done), 1),
        (|model| fail(model, lease(1, 0), None), 4),
        (|model| assert!(claim(model, 1000).is_some()), 4),
        (|model| assert_eq!(seek(model, 1000, 1, None), Done), 4),
    ];
    for (end, expected) in ends {
        let mut model = queued();
        flush(&mut model, &[(1, 4)]);
        claim(&mut model, 0);
        flush_trimmed(&mut model, 1, &[4], 4);
        assert_eq!(skipped(&model), 0);
        end(&mut model);
        assert_eq!(skipped(&model), expected);
    }
}

#[test]
fn expired_records_are_counted_although_a_dead_worker_has_them() {
    let mut model = queued();
    flush_trimmed(&mut model, 3, &[1], 0);
    claim(&mut model, 0);
    model.ok(ReconfigureStream {
        basin: basin_name(),
        name: stream_name("s1"),
        change: StreamReconfiguration {
            retention: Patch::Set(RetentionPolicy::Age(1)),
            ..StreamReconfiguration::default()
        },
        class_name: None,
        now_ms: None,
        max_attempts: None,
    });
    model.ok(ExpireSegments {
        stream: StreamId(1),
        appended_before_ms: 10,
        limit: 0,
        now_ms: 5000,
    });
    assert_eq!(skipped(&model), 2);
    model.ok(delete_stream("s1"));
    assert_eq!(skipped(&model), 2);
}

#[test]
fn a_deletion_counts_the_unacknowledged_records_also_under_a_lease() {
    for lease_ms in [None, Some(0), Some(4500)] {
        let mut model = queued();
        flush_trimmed(&mut model, 7, &[6], 0);
        lease_ms.and_then(|now_ms| claim(&mut model, now_ms));
        // Of unflushed records, only the wake-up is known.
        wake(&mut model, 2, 5);
        for name in ["s1", "s2", "s3"] {
            model.ok(DeleteStream {
                now_ms: 5000,
                ..delete_stream(name)
            });
        }
        assert_eq!(skipped(&model), 6 + 1);
    }
}

#[test]
fn a_deleted_basin_skips_nothing() {
    let mut model = queued();
    flush(&mut model, &[(1, 7)]);
    let (basin, now_ms) = (model.by_id(1).basin, 0);
    model.ok(DeleteBasin {
        name: basin_name(),
        id: None,
        now_ms,
    });
    model.ok(MarkBasinStreams {
        basin,
        limit: 1,
        now_ms,
    });
    assert_eq!((state(&model, 1), skipped(&model)), (None, 0));
}

#[test]
fn rows_have_no_new_fields_below_version_7() {
    let mut model = Model::with_active(&[1, 2]);
    model.ok(SetVersion { version: Version(6) });
    model.ok(create(QUEUE.0, "s", 3));
    flush_trimmed(&mut model, 4, &[], 2);
    let claim = |job_len| QueueChange::Claim {
        nonce: 0,
        lease_ms: 1,
        job_len,
        worker: String::new(),
    };
    change(&mut model, 0, claim(0));
    fail(&mut model, lease(1, 0), None);
    assert_eq!(seek(&mut model, 0, 1, None), Done);
    assert_eq!(row(&model, 1), QueueRow::at(0, RowState::Ready { ticket: 1 }));
    model.ok(delete_stream("s1"));
    assert_eq!(model.view().queue_totals().unwrap(), Default::default());
    let items = vec![QueueItem {
        queue: QUEUE,
        change: claim(1),
    }];
    assert_eq!(
        Command::from(ChangeQueues { items, now_ms: 0 }).needs(),
        Version(7)
    );
}

#[test]
fn a_stream_whose_lease_or_delay_is_over_counts_as_ready() {
    let mut model = queued();
    model.ok(create(99, "other", 1));
    flush(&mut model, &[(1, 1), (2, 1), (3, 1)]);
    for now_ms in [100, 200, 300] {
        claim(&mut model, now_ms);
    }
    fail(&mut model, lease(2, 200), None);
    for (now_ms, ready, leased, delayed) in
        [(999, 0, 2, 1), (1000, 1, 2, 0), (1100, 2, 1, 0), (1300, 3, 0, 0)]
    {
        let expected = QueueCounts {
            ready,
            leased,
            delayed,
            parked: 0,
        };
        assert_eq!(model.view().queue_counts(QUEUE, now_ms).unwrap(), expected);
        assert_eq!(model.view().all_queue_counts(now_ms).unwrap(), expected);
    }
}

#[test]
fn only_reused_sequence_numbers_get_another_tag() {
    let mut model = queued();
    model.ok(durable::create("source", 4));
    let mut fork = durable::begin_fork("s5", 5);
    fork.channel = Some(CHANNEL);
    model.ok(fork);
    flush(&mut model, &[(5, 3)]);
    model.deactivate(5, 0, 0);
    model.ok(durable::finish(5, 4, 3));
    for stream in [1, 5] {
        let tags = |model: &Model| [0, 2, 3, 4, 5].map(|seq_num| model.by_id(stream).job_tag(seq_num).tag);
        let first = model.by_id(stream).identity().tag;
        assert_eq!(tags(&model), [first; 5]);
        for (tail, random) in [(3, 70), (5, 80)] {
            edit(&mut model, |txn| {
                renew_tags(txn, StreamId(stream), tail, random).unwrap();
            });
        }
        assert_eq!(tags(&model), [first, first, 71, 71, 81]);
        assert_eq!(model.by_id(stream).job_tag(3).through, 5);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_command_makes_a_busy_queue_skip_records(
        commands in proptest::collection::vec(prop_oneof![2 => random::command(), 1 => changes()], 0..120),
    ) {
        let mut queue = create(110, "s", 2);
        queue.create.basin = random::basin(0);
        let start = vec![SetVersion { version: VERSION_MAX }.into()];
        random::run_checked(&mut Model::default(), [start, random::world(), vec![queue.into()], commands].concat());
    }
}

#[test]
fn a_conditional_seek_expects_the_first_record_that_is_not_trimmed() {
    let mut model = queued();
    flush(&mut model, &[(1, 5)]);
    model.deactivate(1, 3, 0);
    for (expected, outcome) in [(0, PositionChanged), (3, Done)] {
        let seek = QueueChange::Seek {
            stream: StreamId(1),
            next: Some(5),
            expected: Some(expected),
            alarm_ms: None,
            force: false,
        };
        assert_eq!(change(&mut model, 1, seek), outcome);
    }
}

#[test]
fn only_progress_clears_the_attempts_and_the_error() {
    let mut model = queued();
    flush(&mut model, &[(1, 4)]);
    assert_eq!(claim(&mut model, 1), Some((1, 0, 0)));
    // The first lease has expired.
    for (now_ms, next, attempts) in [(2000, 0, 1), (2001, 1, 0)] {
        assert_eq!(claim(&mut model, now_ms), Some((1, 0, 1)));
        assert_eq!(ack(&mut model, lease(1, now_ms), next), Done);
        let row = model.view().queue_row(QUEUE, StreamId(1)).unwrap().unwrap();
        assert_eq!((row.attempts, row.error.is_empty()), (attempts, attempts == 0));
    }
}
