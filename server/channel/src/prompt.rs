//! The prompt events of watches that wait on this node.
//!
//! A stream's first event is due at once, and later ones are merged into one per second. A stream keeps its slot for a
//! second after each event, so the number of slots limits both memory and rate. An event without a slot is dropped:
//! the next flush reports its stream through the outbox.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_metadata::record::watch::Event;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(1);
const SLOTS_MAX: usize = 40_000;
/// A watch gets another slot only while this many times its own are free, so the busiest ones drop events first.
const FREE_FACTOR: usize = 3;

/// Shared by a node's channels and the task that appends the events.
#[derive(Default)]
pub struct PromptEvents {
    pub queues: Mutex<Queues>,
    /// Notified when the queues are no longer empty.
    pub arrived: Notify,
}

#[derive(Default)]
pub struct Queues {
    watches: BTreeMap<StreamId, Queue>,
    slots: usize,
    pub dropped: u64,
}

/// Each stream with a slot is either due or paused.
#[derive(Default)]
struct Queue {
    /// The latest event of each stream, unless it has been taken.
    slots: FxHashMap<StreamId, Option<Event>>,
    due: VecDeque<StreamId>,
    paused: VecDeque<(Instant, StreamId)>,
}

impl Queues {
    pub fn is_empty(&self) -> bool {
        self.slots == 0
    }

    pub fn push(&mut self, watch: StreamId, stream: StreamId, event: Event) {
        let queue = self.watches.get_mut(&watch);
        let used = queue.as_ref().map_or(0, |it| it.slots.len());
        if let Some(slot) = queue.and_then(|it| it.slots.get_mut(&stream)) {
            *slot = Some(event);
            return;
        }
        if self.slots + FREE_FACTOR * used >= SLOTS_MAX {
            self.dropped += 1;
            return;
        }
        let queue = self.watches.entry(watch).or_default();
        queue.slots.insert(stream, Some(event));
        queue.due.push_back(stream);
        self.slots += 1;
    }

    /// Frees the slots of quiet streams, and returns the watches that have events to take.
    pub fn due(&mut self, now: Instant) -> Vec<StreamId> {
        self.watches.retain(|_, queue| {
            let ended = queue.paused.partition_point(|(until, _)| *until <= now);
            for (_, stream) in queue.paused.drain(..ended) {
                if queue.slots[&stream].is_some() {
                    queue.due.push_back(stream);
                } else {
                    queue.slots.remove(&stream);
                    self.slots -= 1;
                }
            }
            if queue.slots.capacity() > 8 * queue.slots.len() {
                queue.slots.shrink_to_fit();
                queue.due.shrink_to_fit();
                queue.paused.shrink_to_fit();
            }
            !queue.slots.is_empty()
        });
        let due = self.watches.iter().filter(|(_, queue)| !queue.due.is_empty());
        due.map(|(watch, _)| *watch).collect()
    }

    pub fn take(&mut self, watch: StreamId, limit: usize, now: Instant) -> Vec<Event> {
        let Some(queue) = self.watches.get_mut(&watch) else {
            return Vec::new();
        };
        let streams = queue.due.drain(..limit.min(queue.due.len()));
        streams
            .filter_map(|stream| {
                queue.paused.push_back((now + INTERVAL, stream));
                queue.slots.get_mut(&stream)?.take()
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queues: &mut Queues, watch: u128, stream: usize, tail: u64) {
        let event = Event {
            name: "s".parse().unwrap(),
            tag: 1,
            tail,
            closed_at: None,
            offset_tag: 1,
            deleted: false,
        };
        queues.push(StreamId(watch), StreamId(stream as u128), event);
    }

    fn tails(queues: &mut Queues, now: Instant) -> Vec<u64> {
        let due = queues.due(now).into_iter();
        due.flat_map(|watch| queues.take(watch, usize::MAX, now))
            .map(|it| it.tail)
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
    fn busy_watches_are_limited_and_leave_slots_for_others() {
        let mut queues = Queues::default();
        for watch in 0..5 {
            (0..=10_000).for_each(|stream| push(&mut queues, watch, stream, 1));
        }
        let used: Vec<_> = queues.watches.values().map(|it| it.slots.len()).collect();
        assert_eq!(used, [10_000, 7500, 5625, 4219, 3164]);
        assert_eq!(queues.dropped as usize + queues.slots, 50_005);
        (5..50_000).for_each(|watch| push(&mut queues, watch, 1, 1));
        assert_eq!(queues.slots, SLOTS_MAX);
    }
}
