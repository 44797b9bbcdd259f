//! Requests with a `Producer-Seq` above 0 from producers that a stream does not know.
//!
//! Such a request has overtaken the first request of a new producer, or its producer was forgotten, or wrote to a deleted
//! stream of this name. Waiting cannot tell these apart, because a proxy may hold an upload for any time. But a client
//! that is told of a gap repeats its request only when its earlier ones are answered, so a repetition rules out the first.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::durable::{Producer, Reason};
use millrace_metadata::query::PRODUCERS_MAX;
use tokio::time::Instant;

/// The npm client has this many requests in flight by default. Told of a longer gap, it can wait forever.
const IN_FLIGHT: u64 = 5;
/// Time for lower numbers to arrive before a producer is adopted, and before it is refused.
const ADOPTION_WAIT: Duration = Duration::from_secs(5);
const REFUSAL_WAIT: Duration = Duration::from_secs(10);
/// The request with the lowest number counts as abandoned if it is not repeated within this time.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// By key and epoch.
#[derive(Debug, Clone, Default)]
pub struct UnknownProducers(BTreeMap<(u128, u64), Lowest>);

/// A producer's request with the lowest number.
#[derive(Debug, Clone, Copy)]
struct Lowest {
    seq: u64,
    first_seen: Instant,
    last_seen: Instant,
}

/// How a request has come.
#[derive(Debug, Clone, Copy)]
pub struct Attempt {
    pub closes: bool,
    /// By the frontend after a lost answer, so its client may not have heard of the gap.
    pub is_resent: bool,
}

impl UnknownProducers {
    /// For a stream that may have forgotten the producer. Accepts its lowest number.
    pub fn adopt(&mut self, request: &Producer, attempt: Attempt, now: Instant) -> Result<(), Reason> {
        let repeated = self.observe(request, now).filter(|it| it.seq == request.seq);
        // A client that was told of the gap waits silently, so its later requests show that it has not given up.
        if let Some(lowest) = self.0.get_mut(&(request.key, request.epoch))
            && lowest.seq < IN_FLIGHT
        {
            lowest.last_seen = now;
        }
        // Clients send a closing request after all others are answered, and do not repeat it.
        let needs_repetition = request.seq < IN_FLIGHT && !attempt.closes;
        match repeated {
            _ if needs_repetition && (repeated.is_none() || attempt.is_resent) => Err(Reason::Gap(0)),
            Some(it) if now >= it.first_seen + ADOPTION_WAIT => Ok(()),
            _ => Err(Reason::AwaitsEarlier),
        }
    }

    /// For a stream that has never had the producer. Ends its attempts if the first request does not come.
    pub fn refuse(&mut self, request: &Producer, attempt: Attempt, now: Instant) -> Reason {
        if attempt.is_resent && request.seq < IN_FLIGHT {
            return Reason::Gap(0);
        }
        match self.observe(request, now) {
            Some(it) if it.last_seen >= it.first_seen + REFUSAL_WAIT => Reason::Forgotten,
            _ if request.seq < IN_FLIGHT => Reason::Gap(0),
            _ => Reason::AwaitsEarlier,
        }
    }

    /// Whether a producer may still repeat its request. Its wait would start again if the stream became dormant.
    pub fn is_waiting(&self, now: Instant) -> bool {
        self.0.values().any(|it| now < it.last_seen + ABANDONED_AFTER)
    }

    /// The nodes of the map are at least half full.
    pub fn heap_bytes(&self) -> usize {
        2 * self.0.len() * size_of::<((u128, u64), Lowest)>()
    }

    pub fn remove(&mut self, request: &Producer) {
        self.0.remove(&(request.key, request.epoch));
    }

    /// The producer's lowest request, unless that is this one and it is new.
    fn observe(&mut self, request: &Producer, now: Instant) -> Option<Lowest> {
        self.0.retain(|_, it| now < it.last_seen + ABANDONED_AFTER);
        let key = (request.key, request.epoch);
        if let Some(lowest) = self.0.get_mut(&key).filter(|it| it.seq <= request.seq) {
            if lowest.seq == request.seq {
                lowest.last_seen = now;
            }
            return Some(*lowest);
        }
        if self.0.len() < PRODUCERS_MAX || self.0.contains_key(&key) {
            let lowest = Lowest {
                seq: request.seq,
                first_seen: now,
                last_seen: now,
            };
            self.0.insert(key, lowest);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adopt(
        table: &mut UnknownProducers,
        key: u128,
        seq: u64,
        is_resent: bool,
        now: Instant,
    ) -> Result<(), Reason> {
        let attempt = Attempt {
            closes: false,
            is_resent,
        };
        table.adopt(&Producer { key, epoch: 0, seq }, attempt, now)
    }

    #[test]
    fn a_resend_by_the_frontend_is_no_repetition_by_the_producer() {
        let (table, start) = (&mut UnknownProducers::default(), Instant::now());
        assert_eq!(adopt(table, 1, 1, false, start), Err(Reason::Gap(0)));
        assert_eq!(
            adopt(table, 2, IN_FLIGHT, false, start),
            Err(Reason::AwaitsEarlier)
        );
        let later = start + ADOPTION_WAIT;
        assert_eq!(adopt(table, 1, 1, true, later), Err(Reason::Gap(0)));
        assert_eq!(adopt(table, 1, 1, false, later), Ok(()));
        // This one is never told of the gap, so only the frontend repeats it.
        assert_eq!(adopt(table, 2, IN_FLIGHT, true, later), Ok(()));
    }

    #[test]
    fn a_full_table_is_counted_and_delays_others_until_an_entry_is_abandoned() {
        let (table, start) = (&mut UnknownProducers::default(), Instant::now());
        for key in 1..=2 * PRODUCERS_MAX as u128 {
            adopt(table, key, 1, false, start).unwrap_err();
        }
        assert_eq!(table.0.len(), PRODUCERS_MAX);
        assert!(table.heap_bytes() >= PRODUCERS_MAX * size_of::<Lowest>());
        let mut waits = (0..60).map(Duration::from_secs);
        let waited = waits.find(|wait| adopt(table, 5000, 1, false, start + *wait).is_ok());
        assert_eq!(waited, Some(ABANDONED_AFTER + ADOPTION_WAIT));
    }
}
