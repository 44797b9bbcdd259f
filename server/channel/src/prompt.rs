//! The prompt events of watches that wait on this node.
//!
//! A stream's first event is due at once, and later ones are merged into one per second. A stream keeps its slot for a
//! second after each event, so the number of slots limits both memory and rate. An event without a slot is dropped:
//! the next flush reports its stream through the outbox.
//!
//! A node has slots for 80,000 events a second, or 20,000 with `memory = "256MiB"`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_metadata::record::tenant::Shares;
use millrace_metadata::record::watch::Event;
use millrace_server_base::memory::Buffers;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::fair_budget::FairBudget;

const INTERVAL: Duration = Duration::from_secs(1);
/// The memory of a slot. The name in its event belongs to the stream.
const SLOT_BYTES: usize = 200;

/// Shared by a node's channels and the task that appends the events.
#[derive(Default)]
pub struct PromptEvents {
    pub queues: Mutex<Queues>,
    /// Notified when the queues are no longer empty.
    pub arrived: Notify,
}

pub struct Queues {
    watches: BTreeMap<StreamId, Queue>,
    budget: FairBudget,
    /// Counts the calls of [`Self::take`].
    turns: u64,
    pub dropped: u64,
}

/// Each stream with a slot is either due or paused.
#[derive(Default)]
struct Queue {
    shares: Shares,
    /// When it last had a turn, or was created.
    turn: u64,
    /// The latest event of each stream, unless it has been taken.
    slots: FxHashMap<StreamId, Option<Event>>,
    due: VecDeque<StreamId>,
    paused: VecDeque<(Instant, StreamId)>,
}

impl Default for Queues {
    fn default() -> Self {
        Self {
            watches: BTreeMap::new(),
            budget: FairBudget::new(Buffers::default().event_bytes as usize),
            turns: 0,
            dropped: 0,
        }
    }
}

impl Queues {
    pub fn set_capacity(&mut self, bytes: usize) {
        self.budget.capacity = bytes;
    }

    pub fn is_empty(&self) -> bool {
        self.budget.used() == 0
    }

    pub fn push(&mut self, (watch, shares): (StreamId, Shares), stream: StreamId, event: Event) {
        let queue = self.watches.get_mut(&watch);
        let used = queue.as_ref().map_or(0, |it| it.slots.len());
        if let Some(slot) = queue.and_then(|it| it.slots.get_mut(&stream)) {
            *slot = Some(event);
            return;
        }
        if self.budget.room(shares, used * SLOT_BYTES) < SLOT_BYTES {
            self.dropped += 1;
            return;
        }
        let queue = self.watches.entry(watch).or_insert_with(|| Queue {
            shares,
            turn: self.turns,
            ..Queue::default()
        });
        queue.slots.insert(stream, Some(event));
        queue.due.push_back(stream);
        self.budget.take(queue.shares, SLOT_BYTES);
    }

    /// Frees the slots of quiet streams, and returns the watches that have events to take, longest waiting first.
    pub fn due(&mut self, now: Instant) -> Vec<(StreamId, Shares)> {
        self.watches.retain(|_, queue| {
            let ended = queue.paused.partition_point(|(until, _)| *until <= now);
            for (_, stream) in queue.paused.drain(..ended) {
                if queue.slots[&stream].is_some() {
                    queue.due.push_back(stream);
                } else {
                    queue.slots.remove(&stream);
                    self.budget.give_back(queue.shares, SLOT_BYTES);
                }
            }
            if queue.slots.capacity() > 8 * queue.slots.len() {
                queue.slots.shrink_to_fit();
                queue.due.shrink_to_fit();
                queue.paused.shrink_to_fit();
            }
            !queue.slots.is_empty()
        });
        let mut due = Vec::from_iter(self.watches.iter().filter(|(_, queue)| !queue.due.is_empty()));
        due.sort_by_key(|(_, queue)| queue.turn);
        due.into_iter()
            .map(|(watch, queue)| (*watch, queue.shares))
            .collect()
    }

    /// Takes due events, up to the one whose record reaches `bytes_max`.
    pub fn take(&mut self, watch: StreamId, bytes_max: usize, now: Instant) -> Vec<(StreamId, Event)> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        let Some(queue) = self.watches.get_mut(&watch) else {
            return events;
        };
        self.turns += 1;
        queue.turn = self.turns;
        while bytes <= bytes_max
            && let Some(stream) = queue.due.pop_front()
        {
            queue.paused.push_back((now + INTERVAL, stream));
            if let Some(event) = queue.slots.get_mut(&stream).and_then(Option::take) {
                bytes += event.encoded_bytes();
                events.push((stream, event));
            }
        }
        events
    }

    /// Drops the due events of a watch that cannot be written.
    pub fn discard(&mut self, watch: StreamId, now: Instant) {
        self.dropped += self.take(watch, usize::MAX, now).len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each thousand watches belong to one tenant.
    fn push(queues: &mut Queues, watch: u64, stream: usize, tail: u64) {
        let event = Event {
            name: "s".parse().unwrap(),
            tag: 1,
            tail,
            closed_at: None,
            offset_tag: 1,
            deleted: false,
        };
        let shares = [0, 1, 2].map(|it| watch / 1000 * 3 + it);
        queues.push((StreamId(watch.into()), shares), StreamId(stream as u128), event);
    }

    fn tails(queues: &mut Queues, now: Instant) -> Vec<u64> {
        let due = queues.due(now).into_iter();
        due.flat_map(|(watch, _)| queues.take(watch, usize::MAX, now))
            .map(|(_, it)| it.tail)
            .collect()
    }

    #[test]
    fn a_stream_is_reported_at_once_and_then_each_second_through_its_last_append() {
        let (mut queues, start) = (Queues::default(), Instant::now());
        push(&mut queues, 1, 1, 1);
        assert_eq!(tails(&mut queues, start), [1]);
        push(&mut queues, 1, 1, 2);
        push(&mut queues, 1, 1, 3);
        push(&mut queues, 1, 2, 9);
        assert_eq!(tails(&mut queues, start + INTERVAL / 2), [9]);
        assert_eq!(tails(&mut queues, start + INTERVAL), [3]);
        assert!(tails(&mut queues, start + 2 * INTERVAL).is_empty());
        assert!(queues.is_empty() && queues.watches.is_empty());
    }

    #[test]
    fn a_watch_gets_an_eighth_and_a_tenant_a_fifth_of_what_the_others_leave() {
        let mut queues = Queues::default();
        queues.set_capacity(8000 * SLOT_BYTES);
        for watch in 0..=1000 {
            (0..1001).for_each(|stream| push(&mut queues, watch, stream, 1));
        }
        let used = |watch| queues.watches[&StreamId(watch)].slots.len();
        let slots = queues.budget.used() / SLOT_BYTES;
        assert_eq!((used(0), slots - used(1000), used(1000)), (1000, 1599, 800));
        assert_eq!(queues.dropped as usize + slots, 1001 * 1001);
    }

    #[test]
    fn watches_take_turns_and_a_turn_is_limited_in_bytes() {
        let (mut queues, now) = (Queues::default(), Instant::now());
        for watch in 1..=3 {
            (0..9).for_each(|stream| push(&mut queues, watch, stream, 1));
        }
        for expected in [1, 2, 3, 1, 2] {
            let (watch, _) = queues.due(now)[0];
            assert_eq!((watch.0, queues.take(watch, 500, now).len()), (expected, 3));
        }
    }
}
