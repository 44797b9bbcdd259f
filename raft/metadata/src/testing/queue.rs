//! Sample and random commands of queues, and the invariants of their rows.

use std::collections::BTreeMap;

use millrace_api::id::StreamId;
use millrace_api::json::{Lease, QueueCounts};
use millrace_api::position::SeqNum;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::queue::{CommandRun, RowState};
use millrace_metadata::record::tenant::Creator;
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{
    QueueAlarms, QueueRows, QueueStates, QueueTickets, QueueTimers, Streams,
};
use proptest::prelude::*;

use super::random::{all, all_behind, basin};
use super::random_durable::id;
use super::watch;

/// The queue is named `w` and its ID.
pub fn create(id: u128, prefix: &str, max_attempts: u32) -> CreateWatch {
    let mut command = watch::create(id, prefix);
    (command.watch.max_attempts, command.watch.creator) = (Some(max_attempts), Some(Creator::default()));
    command
}

pub fn changes() -> BoxedStrategy<Command> {
    let lease = || (id(), 0u64..2).prop_map(|(stream, nonce)| Lease { stream, nonce });
    let position = || proptest::option::weighted(0.2, 0u64..9);
    let time = || proptest::option::weighted(0.4, prop_oneof![9 => 0u64..6000, 1 => Just(90_000_000)]);
    let change = prop_oneof![
        2 => (id(), 0u64..9).prop_map(|(stream, tail)| QueueChange::Wake { stream, tail }),
        4 => (0u64..2, 1u64..3000, 0u32..3)
            .prop_map(|(nonce, lease_ms, job_len)| QueueChange::Claim { nonce, lease_ms, job_len, worker: "w".repeat(job_len as usize) }),
        2 => (lease(), 0u64..9, position(), time())
            .prop_map(|(lease, next, tail, alarm_ms)| QueueChange::Ack { lease, next, tail, alarm_ms }),
        1 => (lease(), 1u64..3000).prop_map(|(lease, lease_ms)| QueueChange::Extend { lease, lease_ms }),
        2 => (lease(), position(), position())
            .prop_map(|(lease, tail, delay_ms)| QueueChange::Fail { lease, error: "no".into(), tail, delay_ms }),
        1 => (lease(), 0u64..2, any::<bool>())
            .prop_map(|(lease, delay_ms, keeps_turn)| QueueChange::Release { lease, delay_ms, keeps_turn }),
        2 => (id(), proptest::option::of(0u64..9), position(), time(), any::<bool>())
            .prop_map(|(stream, next, expected, alarm_ms, force)| QueueChange::Seek { stream, next, expected, alarm_ms, force }),
        1 => (lease(), 0u64..9, position())
            .prop_map(|(lease, end, command)| QueueChange::Skip { lease, end, commands: CommandRun::of(command) }),
        1 => Just(QueueChange::Purge),
    ];
    let item = (110u128..112, change).prop_map(|(queue, change)| QueueItem {
        queue: StreamId(queue),
        change,
    });
    // Some clocks are wrong by a day.
    let now_ms = prop_oneof![9 => 0u64..6000, 1 => Just(86_400_000)];
    (proptest::collection::vec(item, 0..12), now_ms)
        .prop_map(|(items, now_ms)| ChangeQueues { items, now_ms }.into())
        .boxed()
}

pub fn commands() -> BoxedStrategy<Command> {
    let creation = (110u128..112, "(s[0-2]?)?", 1u32..4).prop_map(|(id, prefix, max_attempts)| {
        let mut c = create(id, &prefix, max_attempts);
        c.create.basin = basin(0);
        c.into()
    });
    prop_oneof![1 => creation, 2 => changes()].boxed()
}

/// Gives most leases the stream of a leased row.
pub fn steer(view: View<'_>, command: &mut Command) {
    let Command::ChangeQueues(c) = command else {
        return;
    };
    for QueueItem { queue, change } in &mut c.items {
        if let QueueChange::Ack { lease, .. }
        | QueueChange::Extend { lease, .. }
        | QueueChange::Fail { lease, .. }
        | QueueChange::Skip { lease, .. }
        | QueueChange::Release { lease, .. } = change
        {
            let mut rows = view.queue_rows(*queue, None, usize::MAX).unwrap().into_iter();
            let leased = rows.find(|(_, row)| row.state.is_leased_with(lease.nonce));
            lease.stream = leased.map_or(lease.stream, |(stream, _)| stream);
        }
    }
}

/// The committed positions, by queue and stream.
pub type Positions = BTreeMap<(StreamId, StreamId), SeqNum>;

pub fn check(state: &dyn Read) -> Positions {
    let (view, streams) = (View::new(state), BTreeMap::from_iter(all::<Streams>(state)));
    let states = BTreeMap::from_iter(all_behind::<QueueStates>(state, QueueStates::PREFIX));
    let (mut tickets, mut timers, mut totals) = (Vec::new(), Vec::new(), QueueCounts::default());
    let (mut counts, mut alarms) = (BTreeMap::<_, QueueCounts>::new(), Vec::new());
    for ((queue, stream), row) in all_behind::<QueueRows>(state, QueueRows::PREFIX) {
        let bounds = states[&queue];
        if streams[&queue].deletion.is_none() {
            assert!(streams[&queue].delivers(&streams[&stream]));
            let flushed = streams[&stream].tail.seq_num;
            assert!(row.state != RowState::Ahead || row.next >= flushed + u64::from(row.alarm_ms.is_none()));
        }
        if let RowState::Ready { ticket } = row.state {
            assert!((bounds.first_ticket..bounds.next_ticket).contains(&ticket));
            tickets.push(((queue, ticket), stream));
        }
        if let Some(ms) = row.state.timer_ms() {
            assert!((bounds.earliest_ms..=bounds.latest_ms).contains(&ms));
            timers.push(((queue, ms, stream), ()));
        }
        if let (RowState::Ahead, Some(ms)) = (row.state, row.alarm_ms) {
            assert!((bounds.alarm_floor_ms, bounds.alarm_floor_stream) <= (ms, Some(stream)));
            alarms.push(((queue, ms, stream), ()));
        }
        for counts in [counts.entry(queue).or_default(), &mut totals] {
            row.state
                .count_in(counts)
                .into_iter()
                .for_each(|count| *count += 1);
        }
    }
    tickets.sort_unstable();
    timers.sort_unstable();
    alarms.sort_unstable();
    assert_eq!(all_behind::<QueueAlarms>(state, QueueAlarms::PREFIX), alarms);
    assert_eq!(view.queue_totals().unwrap().alarms, alarms.len() as u64);
    assert_eq!(all_behind::<QueueTickets>(state, QueueTickets::PREFIX), tickets);
    assert_eq!(all_behind::<QueueTimers>(state, QueueTimers::PREFIX), timers);
    assert_eq!(view.queue_totals().unwrap().counts, totals);
    for (queue, state) in &states {
        assert!(streams[queue].is_queue());
        assert_eq!(
            state.alarms,
            alarms.iter().filter(|(key, ())| key.0 == *queue).count() as u64
        );
        assert_eq!(state.counts, counts.remove(queue).unwrap_or_default());
    }
    let live = Vec::from_iter(
        streams
            .values()
            .filter(|it| it.is_queue() && it.deletion.is_none()),
    );
    assert!(live.iter().all(|it| states.contains_key(&it.id)));
    assert_eq!(view.watch_totals().unwrap().queues, live.len() as u64);
    let mut positions = Positions::new();
    for queue in live {
        for stream in streams.values().filter(|it| queue.delivers(it)) {
            let row = view.queue_row(queue.id, stream.id).unwrap();
            positions.insert(
                (queue.id, stream.id),
                row.map_or(stream.tail.seq_num, |it| it.next),
            );
        }
    }
    positions
}

/// Only an acknowledgement or a seek moves a position forward, whatever else happens to its stream.
pub fn check_step(command: &Command, before: &Positions, after: &Positions) {
    let items = match command {
        Command::ChangeQueues(c) => &c.items[..],
        _ => &[],
    };
    for (key, position) in after {
        let requested = items.iter().filter_map(|item| match item.change {
            QueueChange::Ack { lease, next, .. } if (item.queue, lease.stream) == *key => Some(next),
            QueueChange::Seek { stream, next, .. } if (item.queue, stream) == *key => next,
            _ => None,
        });
        let most = before.get(key).map(|old| requested.fold(*old, u64::max));
        assert!(most.is_none_or(|most| *position <= most), "{key:?} skips records");
    }
}
