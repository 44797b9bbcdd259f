//! Appends that wait until the channel numbers them: while its [gate](super::gate) is closed, or too much waits for a flush.
//!
//! - **Streams take turns**, [`TURN_BYTES`] each, so that a quiet stream is not behind everything that a busy one has sent.
//!   The appends of one stream keep their order.
//! - Writers that are faster than flushes are slowed down instead of being refused. Only if flushing stands still for long
//!   are they refused.
//!
//! Admission permits bound how much waits here.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use millrace_api::id::StreamId;
use tokio::time::Instant;

use super::message::Append;

/// What a stream may add in one turn. A larger batch uses up later turns.
const TURN_BYTES: i64 = 64 * 1024;
/// How long an append waits here for a flush. This is half of what a frontend waits for storage by default, so that its
/// client hears that nothing was applied.
const WAIT_MAX: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct AppendQueue {
    streams: HashMap<StreamId, Line>,
    /// The streams that have a line, each once. The first has its turn.
    turns: VecDeque<StreamId>,
    /// Everything that came, oldest first. What is served meanwhile is dropped when it gets to the front.
    by_age: VecDeque<Ticket>,
    next: u64,
}

/// The appends of one stream.
struct Line {
    appends: VecDeque<(u64, Append)>,
    /// Bytes that are left of the turn; negative after a batch that was larger.
    left: i64,
}

struct Ticket {
    number: u64,
    stream: StreamId,
    until: Instant,
}

impl AppendQueue {
    /// Whether no append waits. Otherwise a new one has to go behind the others of its stream.
    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Whether an append to the stream waits.
    pub fn holds(&self, stream: StreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    pub fn push(&mut self, append: Append, now: Instant) {
        let (number, stream) = (self.next, append.stream);
        self.next += 1;
        // Here and not at the end of a wait: while there is room for all, nobody asks for the oldest.
        self.oldest();
        self.by_age.push_back(Ticket {
            number,
            stream,
            until: now + WAIT_MAX,
        });
        let turns = &mut self.turns;
        let line = self.streams.entry(stream).or_insert_with(|| {
            turns.push_back(stream);
            Line {
                appends: VecDeque::new(),
                left: TURN_BYTES,
            }
        });
        line.appends.push_back((number, append));
    }

    /// The next append, if there is room for it.
    pub fn next(&mut self) -> Option<Append> {
        loop {
            let stream = *self.turns.front()?;
            let line = self.streams.get_mut(&stream)?;
            if line.left <= 0 {
                line.left += TURN_BYTES;
                self.turns.rotate_left(1);
                continue;
            }
            let (_, append) = line.appends.pop_front()?;
            line.left -= i64::try_from(append.batch.metered_bytes()).unwrap_or(i64::MAX);
            if line.appends.is_empty() {
                self.streams.remove(&stream);
                self.turns.pop_front();
            }
            return Some(append);
        }
    }

    /// Takes all appends to the stream.
    pub fn take(&mut self, stream: StreamId) -> Vec<Append> {
        let Some(line) = self.streams.remove(&stream) else {
            return Vec::new();
        };
        self.turns.retain(|waits| *waits != stream);
        line.appends.into_iter().map(|(_, append)| append).collect()
    }

    /// An append that has waited for too long.
    pub fn expired(&mut self, now: Instant) -> Option<Append> {
        let stream = self.oldest().filter(|oldest| oldest.until <= now)?.stream;
        let line = self.streams.get_mut(&stream)?;
        let (_, append) = line.appends.pop_front()?;
        if line.appends.is_empty() {
            self.streams.remove(&stream);
            self.turns.retain(|waits| *waits != stream);
        }
        Some(append)
    }

    /// When the first append will have waited for too long.
    pub fn deadline(&mut self) -> Option<Instant> {
        self.oldest().map(|oldest| oldest.until)
    }

    fn oldest(&mut self) -> Option<&Ticket> {
        let streams = &self.streams;
        let waits = |ticket: &Ticket| {
            let first = streams.get(&ticket.stream).and_then(|line| line.appends.front());
            first.is_some_and(|(number, _)| *number <= ticket.number)
        };
        while self.by_age.pop_front_if(|ticket| !waits(ticket)).is_some() {}
        self.by_age.front()
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::batch::AppendBatch;
    use millrace_api::proto::{AppendInput, AppendRecord};
    use tokio::sync::oneshot;

    use super::*;
    use crate::admission::Permit;
    use crate::message::Source;

    fn append(stream: u128, bytes: usize) -> Append {
        let record = AppendRecord {
            body: vec![0; bytes].into(),
            ..AppendRecord::default()
        };
        let input = AppendInput {
            records: vec![record],
            ..AppendInput::default()
        };
        Append {
            stream: StreamId(stream),
            known_at: 0,
            batch: AppendBatch::from_proto(input).unwrap(),
            source: Source::Unary,
            permit: Permit::alone(),
            reply: oneshot::channel().0,
            span: None,
        }
    }

    /// Streams and sizes, in the order in which they are served.
    fn served(queue: &mut AppendQueue) -> Vec<(u128, usize)> {
        let appends = std::iter::from_fn(|| queue.next());
        let of = |append: Append| (append.stream.0, append.batch.input().len() / 1024);
        appends.map(of).collect()
    }

    #[test]
    fn a_quiet_stream_does_not_wait_for_all_that_a_busy_one_has_sent() {
        let (mut queue, now) = (AppendQueue::default(), Instant::now());
        for kib in [40, 41, 42, 43] {
            queue.push(append(1, kib * 1024), now);
        }
        queue.push(append(2, 1024), now);
        let order = [(1, 40), (1, 41), (2, 1), (1, 42), (1, 43)];
        assert_eq!(served(&mut queue), order);
        assert!(queue.is_empty() && !queue.holds(StreamId(1)));
    }

    #[test]
    fn a_batch_that_is_larger_than_a_turn_uses_up_later_ones() {
        let (mut queue, now) = (AppendQueue::default(), Instant::now());
        for _ in 0..2 {
            queue.push(append(1, 300 * 1024), now);
        }
        for _ in 0..8 {
            queue.push(append(2, 60 * 1024), now);
        }
        let streams: Vec<_> = served(&mut queue).into_iter().map(|(stream, _)| stream).collect();
        assert_eq!(streams, [1, 2, 2, 2, 2, 2, 1, 2, 2, 2]);
    }

    #[test]
    fn nothing_is_left_of_what_was_served() {
        let (mut queue, now) = (AppendQueue::default(), Instant::now());
        queue.push(append(1, 1), now);
        for stream in 0..10_000 {
            queue.push(append(stream % 3, 1), now);
            assert!(queue.next().is_some());
        }
        assert!(queue.by_age.len() < 10, "{}", queue.by_age.len());
    }

    #[test]
    fn a_stream_is_taken_out_whole_and_may_come_back() {
        let (mut queue, now) = (AppendQueue::default(), Instant::now());
        for (stream, kib) in [(1, 1), (2, 2), (1, 3)] {
            queue.push(append(stream, kib * 1024), now);
        }
        let taken = queue.take(StreamId(1));
        assert_eq!(taken.len(), 2);
        assert!(queue.take(StreamId(1)).is_empty() && !queue.holds(StreamId(1)));
        for append in taken {
            queue.push(append, now);
        }
        assert_eq!(served(&mut queue), [(2, 2), (1, 1), (1, 3)]);
        assert!(queue.deadline().is_none());
    }

    #[test]
    fn what_has_waited_for_too_long_is_found_by_its_age() {
        let (mut queue, start) = (AppendQueue::default(), Instant::now());
        let second = Duration::from_secs(1);
        for (after, stream) in [(0, 1), (1, 2), (2, 1)] {
            queue.push(append(stream, 1024), start + second * after);
        }
        assert_eq!(queue.next().map(|append| append.stream.0), Some(1));
        assert_eq!(
            queue.deadline(),
            Some(start + second + WAIT_MAX),
            "that of stream 2"
        );
        assert!(queue.expired(start + WAIT_MAX).is_none());
        let late = start + 2 * second + WAIT_MAX;
        let expired = std::iter::from_fn(|| queue.expired(late)).map(|append| append.stream.0);
        assert!(expired.eq([2, 1]));
        assert!(queue.is_empty() && queue.deadline().is_none() && queue.next().is_none());
    }
}
