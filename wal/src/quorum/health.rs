//! Whether a zone works, and who may find out when it does not.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::zone::StoreError;

/// Failures in a row after which a zone counts as failing.
const FAILING_AFTER: u32 = 3;
/// After a failed delete the zone is asked for none for this long: nobody waits for the space.
const DELETE_PAUSE: Duration = Duration::from_secs(30);
/// Probes that are due and were not sent: then no chunk waits for the zone.
const PROBES_MISSED: u32 = 8;

/// A zone's circuit breaker, and its share of the memory for laggards.
///
/// - While the zone fails, at most one create for each probe interval is under way to it.
/// - Bytes held for laggards never exceed the maximum given to [`lag`](Self::lag).
#[derive(Debug)]
pub(crate) struct ZoneHealth {
    probe_interval: Duration,
    state: Mutex<State>,
    recovered: Notify,
    lagging_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    failures: u32,
    /// What the last failure was.
    why: String,
    /// The last failure was a lack of space.
    is_full: bool,
    probing: bool,
    next_probe: Option<Instant>,
    next_delete: Option<Instant>,
}

impl State {
    fn is_down(&self) -> bool {
        self.failures >= FAILING_AFTER && !self.is_full
    }
}

/// The permission to send one create. Report how it ended, or drop it if the create was given up.
#[derive(Debug)]
pub(crate) struct Admission<'a> {
    health: &'a ZoneHealth,
    probe: bool,
}

/// Room for a chunk that is kept in memory for a slow zone.
#[derive(Debug)]
pub(crate) struct Lag<'a> {
    health: &'a ZoneHealth,
    bytes: u64,
}

impl ZoneHealth {
    pub(crate) fn new(probe_interval: Duration) -> Self {
        Self {
            probe_interval,
            state: Mutex::default(),
            recovered: Notify::new(),
            lagging_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn failing(&self) -> bool {
        self.locked(|state| state.failures >= FAILING_AFTER)
    }

    /// Whether it fails for another reason than a lack of space.
    pub(crate) fn is_down(&self) -> bool {
        self.locked(|state| state.is_down())
    }

    /// What the last creates failed with; `None` while the zone takes them.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.locked(|state| (state.failures >= FAILING_AFTER).then(|| state.why.clone()))
    }

    /// The permission to send a create to a zone that fails, if nobody has asked for it lately.
    pub(crate) fn admit_unasked(&self) -> Option<Admission<'_>> {
        let now = Instant::now();
        let idle = self.probe_interval * PROBES_MISSED;
        self.locked(|state| {
            let due = state.next_probe.is_some_and(|at| now >= at + idle);
            if state.failures < FAILING_AFTER || state.probing || !due {
                return None;
            }
            state.probing = true;
            state.next_probe = Some(now + self.probe_interval);
            Some(Admission {
                health: self,
                probe: true,
            })
        })
    }

    /// Whether a delete is worth trying: the zone is not down, and no delete has failed lately.
    pub(crate) fn may_delete(&self) -> bool {
        let now = Instant::now();
        self.locked(|state| !state.is_down() && state.next_delete.is_none_or(|at| at <= now))
    }

    pub(crate) fn delete_failed(&self) {
        let next = Instant::now() + DELETE_PAUSE;
        self.locked(|state| state.next_delete = Some(next));
    }

    /// Bytes held for laggards now.
    pub(crate) fn lagging_bytes(&self) -> u64 {
        self.lagging_bytes.load(Ordering::Relaxed)
    }

    /// Waits until a create may be sent. Cancel safe.
    pub(crate) async fn admit(&self) -> Admission<'_> {
        loop {
            let recovered = self.recovered.notified();
            tokio::pin!(recovered);
            recovered.as_mut().enable();
            let now = Instant::now();
            let wake = self.locked(|state| {
                if state.failures < FAILING_AFTER {
                    return Ok(false);
                }
                match state.next_probe {
                    Some(at) if at > now => Err(at),
                    _ if state.probing => Err(now + self.probe_interval),
                    _ => {
                        state.probing = true;
                        // Also if this one is given up without a word.
                        state.next_probe = Some(now + self.probe_interval);
                        Ok(true)
                    }
                }
            });
            match wake {
                Ok(probe) => return Admission { health: self, probe },
                Err(at) => tokio::select! {
                    biased;
                    () = recovered => {}
                    () = sleep_until(at) => {}
                },
            }
        }
    }

    /// Takes room for a laggard of `bytes`, unless all of them together would exceed `max`.
    pub(crate) fn lag(&self, bytes: u64, max: u64) -> Option<Lag<'_>> {
        self.lagging_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |held| {
                held.checked_add(bytes).filter(|sum| *sum <= max)
            })
            .ok()
            .map(|_| Lag { health: self, bytes })
    }

    fn locked<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.state.lock())
    }
}

impl Admission<'_> {
    /// The zone gave an answer, whatever it was.
    pub(crate) fn answered(self) {
        let was_failing = self.health.locked(|state| {
            let was_failing = state.failures >= FAILING_AFTER;
            state.failures = 0;
            state.next_probe = None;
            was_failing
        });
        if was_failing {
            self.health.recovered.notify_waiters();
        }
    }

    /// The zone gave no usable answer.
    pub(crate) fn failed(self, error: &StoreError) {
        let next = Instant::now() + self.health.probe_interval;
        self.health.locked(|state| {
            state.failures = state.failures.saturating_add(1);
            state.why = error.to_string();
            state.is_full = error.is_full();
            state.next_probe = Some(next);
        });
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        if self.probe {
            self.health.locked(|state| state.probing = false);
        }
    }
}

impl Drop for Lag<'_> {
    fn drop(&mut self) {
        self.health.lagging_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
