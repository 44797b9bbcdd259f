//! The open connections of a port. Beyond the limit, new ones are accepted anyway and room is made afterwards.
//!
//! Nothing is known of a connection before its first request. So a *newcomer* cannot be evicted, and a number of places
//! beyond the limit is kept for newcomers. A health check comes and goes in that time. A connection that stays then
//! competes with the others by the rule in [`eviction`](super::eviction).
//!
//! An evicted connection ends as it does when the node stops: it is told to, may finish its requests, and is cut after a
//! while. No answer is made up for a request that is cut, so its client knows that the outcome is unknown.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_server_base::config::ConnectionLimits;
use millrace_server_base::metrics::Registry;
use millrace_server_service::access::User;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::eviction::{Candidate, choose};
use super::peer::Peer;

/// Time between two rounds of evictions. Each round sorts all connections.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const WARN_INTERVAL: Duration = Duration::from_secs(60);

struct Patience {
    /// How long a connection is a newcomer.
    newcomer: Duration,
    /// How long an evicted connection has to finish its requests.
    leaving: Duration,
}

const CALM: Patience = Patience {
    newcomer: Duration::from_secs(5),
    leaving: Duration::from_secs(5),
};
/// Applies while more than half of the places for newcomers are taken. These times decide how many connections can be
/// accepted per second, and so how long a health check waits behind a flood.
const CROWDED: Patience = Patience {
    newcomer: Duration::from_secs(1),
    leaving: Duration::from_millis(250),
};

pub(super) struct Places {
    limits: ConnectionLimits,
    permits: Arc<Semaphore>,
    open: Mutex<Open>,
    over_limit: Notify,
}

#[derive(Default)]
struct Open {
    next_number: u64,
    evictions: u64,
    entries: BTreeMap<u64, Entry>,
}

struct Entry {
    peer: Arc<Peer>,
    accepted: Instant,
    evicted: Option<Instant>,
}

/// A connection counts until this is dropped.
pub(super) struct Place {
    places: Arc<Places>,
    number: u64,
    _permit: OwnedSemaphorePermit,
}

impl Places {
    pub(super) fn new(limits: ConnectionLimits) -> Arc<Self> {
        let permits = limits.count.saturating_add(limits.newcomers);
        Arc::new(Self {
            limits,
            permits: Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS))),
            open: Mutex::default(),
            over_limit: Notify::new(),
        })
    }

    pub(super) fn register(self: &Arc<Self>, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        metrics.gauge("connections", "Open client connections", |places| {
            places.open.lock().entries.len() as u64
        });
        let help = "Client connections beyond which some are evicted: the setting connections-max";
        metrics.gauge("connections_limit", help, |places| places.limits.count as u64);
        metrics.counter("connections_accepted", "Client connections accepted", |places| {
            places.open.lock().next_number
        });
        let help = "Client connections closed because connections-max was reached";
        metrics.counter("connections_evicted", help, |places| places.open.lock().evictions);
    }

    /// Waits until one more connection may be accepted. Cancel safe.
    pub(super) async fn permit(&self) -> OwnedSemaphorePermit {
        let permit = self.permits.clone().acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }

    pub(super) fn take(self: &Arc<Self>, permit: OwnedSemaphorePermit, peer: Arc<Peer>) -> Place {
        let mut open = self.open.lock();
        let number = open.next_number;
        open.next_number += 1;
        let entry = Entry {
            peer,
            accepted: Instant::now(),
            evicted: None,
        };
        open.entries.insert(number, entry);
        if open.entries.len() > self.limits.count {
            self.over_limit.notify_one();
        }
        Place {
            places: self.clone(),
            number,
            _permit: permit,
        }
    }

    pub(super) fn close(&self, age: Duration) {
        let open = self.open.lock();
        let old = open.entries.values().filter(|it| it.accepted.elapsed() >= age);
        let signals = Vec::from_iter(old.map(|it| it.peer.closing.clone()));
        // The connections need the lock to end.
        drop(open);
        signals.iter().for_each(CancellationToken::cancel);
    }

    /// Evicts connections whenever there are too many. Never returns.
    pub(super) async fn make_room(&self) {
        let mut warned: Option<Instant> = None;
        loop {
            self.over_limit.notified().await;
            while let Some(evicted) = self.round() {
                if evicted > 0 && warned.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
                    warned = Some(Instant::now());
                    tracing::warn!(
                        limit = self.limits.count,
                        "too many client connections; closing those of the heaviest users. If this load is \
                         expected, raise connections-max and the open files limit"
                    );
                }
                sleep(ROUND_INTERVAL).await;
            }
        }
    }

    /// Returns how many connections it evicted, or `None` if there are not too many.
    fn round(&self) -> Option<usize> {
        let mut open = self.open.lock();
        let patience = match open.entries.len().saturating_sub(self.limits.count) {
            0 => return None,
            excess if excess > self.limits.newcomers / 2 => CROWDED,
            _ => CALM,
        };
        let now = Instant::now();
        let (mut candidates, mut newcomers, mut signals) = (Vec::new(), 0, Vec::new());
        let mut evicted = Vec::new();
        for (number, entry) in &open.entries {
            match entry.evicted {
                Some(at) if now - at >= patience.leaving => signals.push(entry.peer.cut.clone()),
                Some(_) => {}
                None if now - entry.accepted < patience.newcomer => newcomers += 1,
                None => candidates.push(candidate(*number, &entry.peer)),
            }
        }
        let chosen = choose(candidates, newcomers, self.limits.count);
        for chosen in &chosen {
            let entry = open.entries.get_mut(&chosen.number).expect("it is locked");
            entry.evicted = Some(now);
            evicted.push(entry.peer.clone());
            let is_owed_nothing = chosen.client == User::Unknown && !chosen.is_busy;
            signals.push(if is_owed_nothing {
                entry.peer.cut.clone()
            } else {
                entry.peer.closing.clone()
            });
        }
        open.evictions += chosen.len() as u64;
        // The connections need the lock to end.
        drop(open);
        for signal in signals {
            signal.cancel();
        }
        for peer in evicted {
            peer.log_cut("evicted a connection: connections-max is reached");
        }
        Some(chosen.len())
    }
}

fn candidate(number: u64, peer: &Peer) -> Candidate {
    let activity = peer.activity();
    Candidate {
        number,
        client: peer.client.get(),
        address: peer.addr.ip(),
        is_busy: activity.requests > 0,
        since: activity.since,
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.open.lock().entries.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places(count: usize, newcomers: usize) -> Arc<Places> {
        let places = Places::new(ConnectionLimits {
            count,
            newcomers,
            ..ConnectionLimits::default()
        });
        let evicting = places.clone();
        tokio::spawn(async move { evicting.make_room().await });
        places
    }

    /// A connection that stays until it is cut.
    async fn connect(places: &Arc<Places>, client: User) -> Arc<Peer> {
        let permit = places.permit().await;
        let peer = Peer::alone();
        peer.client.set(client);
        let (place, cut) = (places.take(permit, peer.clone()), peer.cut.clone());
        tokio::spawn(async move {
            cut.cancelled().await;
            drop(place);
        });
        peer
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_evicts_neither_a_newcomer_nor_a_known_client() {
        let places = places(2, 4);
        let tenant = connect(&places, User::Anybody).await;
        let flooded = places.clone();
        tokio::spawn(async move {
            loop {
                connect(&flooded, User::Unknown).await;
            }
        });
        sleep(Duration::from_secs(10)).await;
        let asked = Instant::now();
        let honest = connect(&places, User::Unknown).await;
        assert!(asked.elapsed() <= 2 * CROWDED.newcomer);
        sleep(CROWDED.newcomer - ROUND_INTERVAL).await;
        honest.client.set(User::Anybody);
        sleep(Duration::from_secs(10)).await;
        for peer in [tenant, honest] {
            assert!(!peer.closing.is_cancelled() && !peer.cut.is_cancelled());
        }
        assert!(places.open.lock().entries.len() <= 6);
    }

    #[tokio::test(start_paused = true)]
    async fn an_evicted_client_has_time_to_finish_its_requests() {
        let places = places(1, 4);
        let old = connect(&places, User::Anybody).await;
        sleep(Duration::from_secs(60)).await;
        let new = connect(&places, User::Anybody).await;
        let came = Instant::now();
        old.closing.cancelled().await;
        assert_eq!(came.elapsed().as_secs(), CALM.newcomer.as_secs());
        let told = Instant::now();
        old.cut.cancelled().await;
        assert_eq!(told.elapsed().as_secs(), CALM.leaving.as_secs());
        sleep(Duration::from_secs(60)).await;
        assert!(!new.closing.is_cancelled());
        let mut registry = Registry::default();
        places.register(&mut registry);
        let scraped = registry.encode();
        for sample in ["s 1", "s_limit 1", "s_accepted_total 2", "s_evicted_total 1"] {
            assert!(
                scraped.contains(&format!("\nmillrace_connection{sample}\n")),
                "{scraped}"
            );
        }
    }
}
