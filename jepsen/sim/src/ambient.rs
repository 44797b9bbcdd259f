//! The clocks and the randomness of one machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use millrace_server_base::env::Ambient;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;

use crate::trace;

/// Where wall clocks stand when a run begins: 2025-01-01.
const BEGAN_MS: i64 = 1_735_689_600_000;

/// No machine has a number from here on.
const MACHINES: u64 = 10;

/// A machine: outlives the processes that run on it. Clones share it.
#[derive(Clone)]
pub struct Machine(Arc<Inner>);

struct Inner {
    number: u64,
    rng: Mutex<SmallRng>,
    /// By how much the wall clock is off.
    skew_ms: AtomicI64,
    /// How long it was up when the run began.
    up: Duration,
    /// What its clocks gain, in millionths.
    drift_ppm: i64,
    suspended: Mutex<Suspended>,
    /// Set when it is to be suspended.
    suspension: watch::Sender<Duration>,
}

/// For how long a machine was suspended. No time of the run has passed meanwhile.
#[derive(Default)]
struct Suspended {
    total: Duration,
    /// The step of the last suspension, and its length.
    last: Option<(Duration, Duration)>,
}

impl Suspended {
    fn add(&mut self, time: Duration) {
        (self.total, self.last) = (self.total + time, Some((trace::step(), time)));
    }
}

impl Machine {
    /// The last digit of every wall clock's time is the machine's `number`: so what is written down with a time tells
    /// who did it. `drift_ppm`: millionths of a second that its clocks gain in each second; negative ones lose.
    pub fn new(number: u64, seed: u64, drift_ppm: i64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let up = Duration::from_millis(rng.random_range(1_000..1_000_000_000));
        Self(Arc::new(Inner {
            number,
            skew_ms: AtomicI64::new(rng.random_range(-200..200)),
            rng: Mutex::new(rng),
            up,
            drift_ppm,
            suspended: Mutex::default(),
            suspension: watch::Sender::default(),
        }))
    }

    /// Sets the wall clock forward, or back.
    pub fn step_clock(&self, by_ms: i64) {
        self.0.skew_ms.fetch_add(by_ms, Ordering::SeqCst);
    }

    /// Takes effect at the next step of its process.
    pub fn suspend(&self, time: Duration) {
        self.0.suspension.send_replace(time);
    }

    /// Runs beside each process, whose timers it moves. Never returns.
    pub async fn suspend_when_told(&self) {
        let mut suspension = self.0.suspension.subscribe();
        // The sender is in `self`.
        while suspension.changed().await.is_ok() {
            let time = *suspension.borrow();
            self.0.suspended.lock().add(time);
            tokio::time::advance(time).await;
        }
    }

    /// The time of the run, and that of its suspensions.
    fn elapsed(&self) -> Duration {
        let suspended = self.0.suspended.lock();
        match suspended.last {
            // For the rest of that step, the host's time includes the jump of its timers.
            Some((step, time)) if step == trace::step() && trace::now() >= step + time => {
                trace::now() + suspended.total - time
            }
            _ => trace::now() + suspended.total,
        }
    }

    fn gained(&self) -> i64 {
        let elapsed = i64::try_from(self.elapsed().as_micros()).unwrap_or(i64::MAX);
        elapsed / 1_000 * self.0.drift_ppm / 1_000
    }
}

/// What a wall clock that is right shows at this time of the run, to the second.
pub fn rfc3339(time: Duration) -> String {
    let secs = time.as_secs();
    format!(
        "2025-01-01T{:02}:{:02}:{:02}Z",
        secs / 3600,
        secs / 60 % 60,
        secs % 60
    )
}

/// Whose wall clock told this time.
pub fn who_told(ms: u64) -> u64 {
    ms % MACHINES
}

impl Ambient for Machine {
    fn now_ms(&self) -> u64 {
        let elapsed = i64::try_from(self.elapsed().as_millis()).unwrap_or(i64::MAX);
        let now = BEGAN_MS + elapsed + self.gained() / 1_000 + self.0.skew_ms.load(Ordering::SeqCst);
        let now = u64::try_from(now).unwrap_or(0);
        now / MACHINES * MACHINES + self.0.number % MACHINES
    }

    fn boot(&self) -> Duration {
        let gained = self.gained();
        let by = Duration::from_micros(gained.unsigned_abs());
        let up = self.0.up + self.elapsed();
        if gained < 0 {
            up.saturating_sub(by)
        } else {
            up + by
        }
    }

    fn random_u128(&self) -> u128 {
        self.0.rng.lock().random()
    }
}
