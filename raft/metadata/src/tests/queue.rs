//! Positions and leases of queues.

use millrace_api::id::StreamId;
use millrace_api::json::Lease;
use proptest::prelude::*;

use super::watch::edit;
use crate::apply::queue::{copy_queue, restart_queues};
use crate::command::QueueOutcome::*;
use crate::command::*;
use crate::record::queue::RowState;
use crate::record::tenant::Creator;
use crate::state::table::{QueueRows, QueueStates, QueueTickets, QueueTimers, QueueTotalsTable};
use crate::testing::harness::*;
use crate::testing::queue::{changes, check, create};
use crate::testing::random::{self, all_behind};
use crate::testing::{durable, watch};
use crate::version::{VERSION_MAX, Version};

const QUEUE: StreamId = StreamId(100);

/// Streams `s1` to `s3` are active, and the queue of the prefix `s` allows three attempts.
fn queued() -> Model {
    let mut model = Model::with_active(&[1, 2, 3]);
    model.ok(SetVersion { version: VERSION_MAX });
    model.ok(create(QUEUE.0, "s", 3));
    model
}

fn flush(model: &mut Model, streams: &[(u128, u64)]) {
    model.ok(model.flush_of(streams));
    check(&model.state);
}

fn change(model: &mut Model, now_ms: u64, change: QueueChange) -> QueueOutcome {
    let items = vec![QueueItem { queue: QUEUE, change }];
    let outcome = model.ok(ChangeQueues { items, now_ms })[0];
    check(&model.state);
    outcome
}

/// Leases for a second, with the time as the nonce. Returns the stream, its position and its failures.
fn claim(model: &mut Model, now_ms: u64) -> Option<(u128, u64, u32)> {
    let (nonce, lease_ms) = (now_ms, 1000);
    match change(model, now_ms, QueueChange::Claim { nonce, lease_ms }) {
        Granted {
            stream,
            next,
            attempts,
        } => Some((stream.0, next, attempts)),
        NoWork => None,
        other => panic!("{other:?}"),
    }
}

fn lease(stream: u128, nonce: u64) -> Lease {
    let stream = StreamId(stream);
    Lease { stream, nonce }
}

fn ack(model: &mut Model, lease: Lease, next: u64) -> QueueOutcome {
    change(model, 0, QueueChange::Ack { lease, next })
}

fn wake(model: &mut Model, stream: u128, tail: u64) {
    let stream = StreamId(stream);
    assert_eq!(change(model, 0, QueueChange::Wake { stream, tail }), Done);
}

fn seek(model: &mut Model, now_ms: u64, stream: u128, next: Option<u64>) -> QueueOutcome {
    let stream = StreamId(stream);
    change(model, now_ms, QueueChange::Seek { stream, next })
}

fn state(model: &Model, stream: u128) -> Option<RowState> {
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
        assert_eq!(change(model, now_ms, QueueChange::Fail { lease, error }), Done);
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
        QueueChange::Ack { lease, next: 9 },
        QueueChange::Fail { lease, error },
        QueueChange::Release { lease, delay_ms: 0 },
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
    assert_eq!(model.view().queue_totals().unwrap(), Default::default());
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
