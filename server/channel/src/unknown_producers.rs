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

impl UnknownProducers {
    /// For a stream that may have forgotten the producer. Accepts its lowest number.
    pub fn adopt(&mut self, request: &Producer, closes: bool, now: Instant) -> Result<(), Reason> {
        let repeated = self.observe(request, now).filter(|it| it.seq == request.seq);
        // A client that was told of the gap waits silently, so its later requests show that it has not given up.
        if let Some(lowest) = self.0.get_mut(&(request.key, request.epoch))
            && lowest.seq < IN_FLIGHT
        {
            lowest.last_seen = now;
        }
        match repeated {
            Some(it) if now >= it.first_seen + ADOPTION_WAIT => Ok(()),
            // Clients send a closing request after all others are answered, and do not repeat it.
            None if request.seq < IN_FLIGHT && !closes => Err(Reason::Gap(0)),
            _ => Err(Reason::AwaitsEarlier),
        }
    }

    /// For a stream that has never had the producer. Ends its attempts if the first request does not come.
    pub fn refuse(&mut self, request: &Producer, now: Instant) -> Reason {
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
