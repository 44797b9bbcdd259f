//! Alarms, chosen delays, forced seeks and suffixes of queues, and the times of their rows.

use millrace_api::config::StreamReconfiguration;
use millrace_api::json::QueueStatus;

use super::queue::*;
use super::watch::edit;
use crate::apply::queue::restart_queues;
use crate::command::QueueOutcome::*;
use crate::command::*;
use crate::record::queue::RowState;
use crate::testing::harness::*;
use crate::testing::queue::{check, create};
use crate::version::{VERSION_MAX, Version};

const DAY_MS: u64 = 86_400_000;

/// Acknowledges the lease that was claimed at `claimed_ms`.
fn ack(model: &mut Model, stream: u128, claimed_ms: u64, next: u64, alarm_ms: Option<u64>) {
    let (lease, tail) = (lease(stream, claimed_ms), None);
    assert_eq!(
        change(
            model,
            claimed_ms,
            QueueChange::Ack {
                lease,
                next,
                tail,
                alarm_ms
            }
        ),
        Done
    );
}

fn seek_with(
    model: &mut Model,
    now_ms: u64,
    stream: u128,
    alarm_ms: Option<u64>,
    force: bool,
) -> QueueOutcome {
    change(model, now_ms, seeking(stream, None, alarm_ms, force))
}

/// Stream 1 is idle, and has this alarm.
fn with_alarm(ms: u64) -> Model {
    let mut model = queued();
    assert_eq!(seek_with(&mut model, 0, 1, Some(ms), false), Done);
    model
}

fn claimable(model: &Model, now_ms: u64) -> usize {
    let state = model.view().queue_state(QUEUE).unwrap().unwrap();
    model.view().claimable(QUEUE, &state, now_ms, 9).unwrap()
}

fn oldest_wait(model: &Model, now_ms: u64) -> u64 {
    let state = model.view().queue_state(QUEUE).unwrap().unwrap();
    model.view().oldest_wait_ms(QUEUE, &state, now_ms).unwrap()
}

#[test]
fn an_alarm_fires_at_its_time_however_far_ahead_and_leaves_no_row() {
    let mut model = with_alarm(DAY_MS);
    assert_eq!(
        (claimable(&model, DAY_MS - 1), claim(&mut model, DAY_MS - 1)),
        (0, None)
    );
    assert_eq!(row(&model, 1).status(DAY_MS), QueueStatus::Ready);
    assert_eq!(model.view().all_queue_counts(DAY_MS).unwrap().ready, 1);
    assert_eq!(
        (claimable(&model, DAY_MS), claim(&mut model, DAY_MS)),
        (1, Some((1, 0, 0)))
    );
    ack(&mut model, 1, DAY_MS, 0, None);
    assert_eq!(state(&model, 1), None);
}

#[test]
fn the_earliest_alarm_wins_and_only_a_job_claimed_after_it_consumes_it() {
    let mut model = with_alarm(500);
    for (claimed_ms, requested, expected) in [(1, 900, 500), (2, 400, 400), (400, 900, 900)] {
        flush(&mut model, &[(1, 1)]);
        let (_, next, _) = claim(&mut model, claimed_ms).unwrap();
        let (lease, lease_ms) = (lease(1, claimed_ms), 1000);
        assert_eq!(
            change(&mut model, 600, QueueChange::Extend { lease, lease_ms }),
            Done
        );
        ack(&mut model, 1, claimed_ms, next + 1, Some(requested));
        assert_eq!(row(&model, 1).alarm_ms, Some(expected));
    }
}

#[test]
fn an_alarm_survives_failures_seeks_and_restarts_and_ends_no_delay_or_parking() {
    let mut model = with_alarm(500);
    assert_eq!(claim(&mut model, 500), Some((1, 0, 0)));
    let (lease, error) = (lease(1, 500), String::new());
    change(
        &mut model,
        500,
        QueueChange::Fail {
            lease,
            error,
            tail: None,
            delay_ms: Some(9000),
        },
    );
    assert_eq!(
        [9499, 9500, 10_500, 11_500].map(|ms| claim(&mut model, ms)),
        [None, Some((1, 0, 1)), Some((1, 0, 2)), None]
    );
    assert_eq!(state(&model, 1), Some(RowState::Parked));
    assert_eq!(seek(&mut model, 12_000, 1, Some(0)), Done);
    assert!(claim(&mut model, 12_000).is_some());
    edit(&mut model, |txn| {
        assert!(restart_queues(txn, None).unwrap().is_some());
    });
    check(&model.state);
    assert_eq!(
        (claim(&mut model, 12_001), row(&model, 1).has_due_alarm()),
        (Some((1, 0, 0)), true)
    );
}

#[test]
fn a_consumed_alarm_clears_the_attempts_also_if_records_have_arrived() {
    for records in [0, 1] {
        let mut model = with_alarm(1);
        if records > 0 {
            flush(&mut model, &[(1, records)]);
        }
        claim(&mut model, 1);
        fail(&mut model, lease(1, 1), None);
        assert_eq!(claim(&mut model, 5000), Some((1, 0, 1)));
        ack(&mut model, 1, 5000, 0, Some(DAY_MS));
        assert_eq!(row(&model, 1).attempts, 0);
    }
}

#[test]
fn due_alarms_and_ready_streams_take_turns() {
    let mut model = Model::with_active(&[1, 2, 3, 4, 5]);
    model.ok(SetVersion { version: VERSION_MAX });
    model.ok(create(QUEUE.0, "s", 3));
    for stream in [3, 1, 2] {
        seek_with(&mut model, 0, stream, Some(10), false);
    }
    flush(&mut model, &[(4, 1), (5, 1)]);
    assert_eq!(claimable(&model, 10), 5);
    assert_eq!(
        [10, 11, 12, 13, 14].map(|ms| claim(&mut model, ms).unwrap().0),
        [1, 4, 2, 5, 3]
    );
}

#[test]
fn one_claim_ends_the_search_for_alarms_until_the_next_is_near() {
    let mut model = with_alarm(10);
    seek_with(&mut model, 0, 2, Some(DAY_MS), false);
    claim(&mut model, 10);
    ack(&mut model, 1, 10, 0, None);
    assert_eq!((claimable(&model, 5000), claimable(&model, 20_000)), (0, 1));
    assert_eq!(
        (claim(&mut model, 20_000), claimable(&model, 3_000_000)),
        (None, 0)
    );
    assert_eq!(claim(&mut model, DAY_MS), Some((2, 0, 0)));
}

#[test]
fn a_deletion_removes_an_alarm_and_counts_no_record_for_its_job() {
    let mut model = with_alarm(1);
    seek_with(&mut model, 0, 2, Some(DAY_MS), false);
    claim(&mut model, 1);
    for name in ["s1", "s2"] {
        model.ok(DeleteStream {
            basin: basin_name(),
            name: stream_name(name),
            id: None,
            now_ms: 2,
        });
    }
    check(&model.state);
    assert_eq!((claim(&mut model, DAY_MS), skipped(&model)), (None, 0));
}

#[test]
fn a_forced_seek_ends_a_lease() {
    let mut model = queued();
    flush(&mut model, &[(1, 2)]);
    claim(&mut model, 1);
    assert_eq!(
        [false, true].map(|force| seek_with(&mut model, 2, 1, None, force)),
        [Leased, Done]
    );
    let (lease, lease_ms) = (lease(1, 1), 1000);
    assert_eq!(
        change(&mut model, 3, QueueChange::Extend { lease, lease_ms }),
        LeaseLost
    );
    assert_eq!(claim(&mut model, 3), Some((1, 0, 0)));
}

#[test]
fn work_waits_from_when_it_became_ready_or_due() {
    let mut model = with_alarm(100);
    assert_eq!([100, 130].map(|ms| oldest_wait(&model, ms)), [0, 30]);
    claim(&mut model, 200);
    assert_eq!([1200, 1250].map(|ms| oldest_wait(&model, ms)), [0, 50]);
    model.ok(CommitFlush {
        now_ms: 1100,
        ..model.flush_of(&[(2, 1)])
    });
    assert_eq!(oldest_wait(&model, 1300), 200);
    // The claim makes the expired lease ready.
    assert_eq!(
        (claim(&mut model, 1300), oldest_wait(&model, 1400)),
        (Some((2, 0, 0)), 200)
    );
}

#[test]
fn below_version_7_a_row_has_no_time_and_waits_since_its_last_record() {
    let mut model = Model::with_active(&[1]);
    model.ok(SetVersion { version: Version(6) });
    model.ok(create(QUEUE.0, "s", 3));
    model.ok(CommitFlush {
        now_ms: 5000,
        ..model.flush_of(&[(1, 1)])
    });
    assert_eq!((row(&model, 1).since_ms, oldest_wait(&model, 9001)), (0, 8000));
    change(
        &mut model,
        9001,
        QueueChange::Claim {
            nonce: 1,
            lease_ms: 1,
            job_len: 0,
            worker: String::new(),
        },
    );
    assert_eq!(row(&model, 1).since_ms, 0);
}

#[test]
fn a_suffix_selects_streams_and_cannot_change() {
    let mut model = Model::with_active(&[1, 2]);
    model.ok(SetVersion { version: VERSION_MAX });
    let mut queue = create(QUEUE.0, "s", 3);
    queue.watch.suffix = "2".into();
    model.ok(queue.clone());
    flush(&mut model, &[(1, 1), (2, 1)]);
    assert_eq!([1, 2].map(|ms| claim(&mut model, ms)), [Some((2, 0, 0)), None]);
    let basin = model.by_id(1).basin;
    assert_eq!(
        ["s1", "s2"].map(|name| model.view().queues_of(basin, name).unwrap().len()),
        [0, 1]
    );
    (queue.create.mode, queue.watch.suffix) = (CreateMode::Ensure, "1".into());
    assert!(model.refused(queue).to_string().contains("suffix"));
}

#[test]
fn only_a_queue_changes_its_attempts() {
    let mut model = queued();
    let reconfigure = |name, attempts| ReconfigureStream {
        basin: basin_name(),
        name,
        change: StreamReconfiguration::default(),
        class_name: None,
        now_ms: None,
        max_attempts: Some(attempts),
    };
    let queue = model.by_id(QUEUE.0).name;
    assert!(
        model
            .refused(reconfigure(stream_name("s1"), 1))
            .to_string()
            .contains("not a queue")
    );
    assert!(
        model
            .refused(reconfigure(queue.clone(), 0))
            .to_string()
            .contains("at least 1")
    );
    model.ok(reconfigure(queue, 1));
    flush(&mut model, &[(1, 1)]);
    claim(&mut model, 1);
    fail(&mut model, lease(1, 1), None);
    assert_eq!(state(&model, 1), Some(RowState::Parked));
}
