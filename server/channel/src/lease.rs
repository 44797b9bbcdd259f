//! The lease: this node's right to answer reads, tails and failed conditions for its channels.
//!
//! ```text
//!  node    ask ─── heartbeat ──► leader ─── granted for ttl ──► grant
//!           │                                                     │
//!           └────────────── valid for ttl from here ──────────────┴──────►
//! ```
//!
//! - It runs from the moment the heartbeat was sent, so it ends here before the leader believes that it has ended.
//! - It is measured with the boot clock, which goes on while the machine sleeps. When that and the wall clock step
//!   apart, one of them has hidden time, and the lease is dropped until the next grant.
//! - A standalone node with its metadata in the store has the lease of that log instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_raft::group::StoreLease;
use millrace_server_base::env::Ambient;
use tokio::sync::Notify;

/// The lease of this process. Clones share it.
#[derive(Clone)]
pub struct Lease(Kind);

#[derive(Clone)]
enum Kind {
    Always,
    Leader(Arc<Granted>),
    Store(StoreLease),
}

struct Granted {
    ambient: Arc<dyn Ambient>,
    /// The lease ends if the clocks step apart by more than this.
    margin: Duration,
    /// When the lease ends, on the boot clock, in nanoseconds; 0 without a lease.
    until: AtomicU64,
    /// When the last heartbeat that was granted was sent, on the boot clock, in nanoseconds.
    heard: AtomicU64,
    /// Wall clock less boot clock at the last grant, in milliseconds.
    apart_ms: AtomicI64,
    renewed: Notify,
}

/// When a heartbeat was sent. A grant in answer to it counts from then.
#[derive(Debug, Clone, Copy, Default)]
pub struct Asked {
    /// On the boot clock.
    at: Duration,
    /// Wall clock less boot clock, in milliseconds.
    apart_ms: i64,
}

impl Lease {
    /// For a node that is alone: nobody else can answer for its channels.
    pub fn always() -> Self {
        Self(Kind::Always)
    }

    /// For a standalone node that a newer process can supersede through the metadata log in the store.
    pub fn of_store(lease: StoreLease) -> Self {
        Self(Kind::Store(lease))
    }

    /// For a member of a cluster; not valid before the first grant.
    pub fn granted_by_leader(ambient: Arc<dyn Ambient>, margin: Duration) -> Self {
        let now = nanos(ambient.boot());
        Self(Kind::Leader(Arc::new(Granted {
            ambient,
            margin,
            until: AtomicU64::new(0),
            heard: AtomicU64::new(now),
            apart_ms: AtomicI64::new(0),
            renewed: Notify::new(),
        })))
    }

    /// Whether this node may answer now. The answer has to be given at once, without waiting.
    pub fn is_valid(&self) -> bool {
        match &self.0 {
            Kind::Always => true,
            Kind::Leader(_) if planted(Bug::AnswerWithoutLease) => true,
            Kind::Leader(granted) => granted.is_valid(),
            Kind::Store(lease) => lease.is_valid(),
        }
    }

    /// To be called right before a heartbeat is sent.
    pub fn ask(&self) -> Asked {
        self.granted().map_or_else(Asked::default, |granted| Asked {
            at: granted.ambient.boot(),
            apart_ms: granted.apart_now(),
        })
    }

    /// The leader granted what a heartbeat asked for. There is no lease if a clock has hidden time while that was on
    /// its way.
    pub fn grant(&self, asked: Asked, ttl: Duration) {
        let Some(granted) = self.granted() else { return };
        if !granted.agrees(asked.apart_ms) {
            return;
        }
        granted.apart_ms.store(asked.apart_ms, Ordering::Release);
        let from = if planted(Bug::LeaseFromGrant) {
            granted.ambient.boot()
        } else {
            asked.at
        };
        granted.until.fetch_max(nanos(from + ttl), Ordering::AcqRel);
        granted.heard.fetch_max(nanos(asked.at), Ordering::AcqRel);
        granted.renewed.notify_waiters();
    }

    /// Whether a lease was asked for within this time and granted. Also true if this process has not run for longer. A
    /// process that was suspended, and may have been replaced meanwhile, finds out here.
    pub fn heard_within(&self, horizon: Duration) -> bool {
        match self.granted() {
            None => true,
            Some(granted) => {
                let heard = Duration::from_nanos(granted.heard.load(Ordering::Acquire));
                granted.ambient.boot().saturating_sub(heard) <= horizon
            }
        }
    }

    /// Gives the lease up until the next grant.
    pub fn give_up(&self) {
        if let Some(granted) = self.granted() {
            granted.until.store(0, Ordering::Release);
        }
    }

    /// Resolves when the lease is valid. Cancel safe.
    pub async fn valid(&self) {
        let granted = match &self.0 {
            Kind::Always => return,
            Kind::Leader(granted) => granted,
            Kind::Store(lease) => return lease.valid().await,
        };
        loop {
            let renewed = granted.renewed.notified();
            tokio::pin!(renewed);
            renewed.as_mut().enable();
            if granted.is_valid() {
                return;
            }
            renewed.await;
        }
    }

    fn granted(&self) -> Option<&Granted> {
        match &self.0 {
            Kind::Leader(granted) => Some(granted),
            Kind::Always | Kind::Store(_) => None,
        }
    }
}

impl Granted {
    fn is_valid(&self) -> bool {
        let until = self.until.load(Ordering::Acquire);
        if nanos(self.ambient.boot()) >= until {
            return false;
        }
        let agrees = self.agrees(self.apart_ms.load(Ordering::Acquire));
        if !agrees {
            self.until.store(0, Ordering::Release);
        }
        agrees
    }

    /// Whether the clocks are as far apart as they were, within the margin.
    fn agrees(&self, apart_ms: i64) -> bool {
        let stepped = self.apart_now().abs_diff(apart_ms);
        u128::from(stepped) <= self.margin.as_millis()
    }

    fn apart_now(&self) -> i64 {
        let wall = i64::try_from(self.ambient.now_ms()).unwrap_or(i64::MAX);
        let boot = i64::try_from(self.ambient.boot().as_millis()).unwrap_or(i64::MAX);
        wall.saturating_sub(boot)
    }
}

fn nanos(at: Duration) -> u64 {
    u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clocks that a test turns.
    #[derive(Default)]
    struct Clocks {
        wall_ms: AtomicU64,
        boot_ms: AtomicU64,
    }

    impl Clocks {
        fn advance(&self, by_ms: u64) {
            self.wall_ms.fetch_add(by_ms, Ordering::Relaxed);
            self.boot_ms.fetch_add(by_ms, Ordering::Relaxed);
        }
    }

    impl Ambient for Clocks {
        fn now_ms(&self) -> u64 {
            self.wall_ms.load(Ordering::Relaxed)
        }

        fn boot(&self) -> Duration {
            Duration::from_millis(self.boot_ms.load(Ordering::Relaxed))
        }

        fn random_u128(&self) -> u128 {
            0
        }
    }

    const TTL: Duration = Duration::from_secs(3);

    fn lease() -> (Arc<Clocks>, Lease) {
        let clocks = Arc::new(Clocks::default());
        clocks.wall_ms.store(1_000_000, Ordering::Relaxed);
        clocks.boot_ms.store(5_000, Ordering::Relaxed);
        let lease = Lease::granted_by_leader(clocks.clone(), Duration::from_millis(100));
        (clocks, lease)
    }

    #[test]
    fn runs_from_the_sending_of_the_heartbeat() {
        let (clocks, lease) = lease();
        assert!(!lease.is_valid(), "nothing was granted yet");
        let asked = lease.ask();
        clocks.advance(1000);
        lease.grant(asked, TTL);
        clocks.advance(1999);
        assert!(lease.is_valid());
        clocks.advance(1);
        assert!(!lease.is_valid());
    }

    #[test]
    fn a_sleep_without_a_grant_is_noticed() {
        let (clocks, lease) = lease();
        assert!(lease.heard_within(TTL), "its registration has just begun");
        clocks.advance(3001);
        assert!(!lease.heard_within(TTL));
        lease.grant(lease.ask(), TTL);
        clocks.advance(3000);
        assert!(lease.heard_within(TTL) && !lease.is_valid());
        clocks.advance(1);
        assert!(!lease.heard_within(TTL));
    }

    #[test]
    fn an_answer_that_comes_late_shortens_nothing() {
        let (clocks, lease) = lease();
        let first = lease.ask();
        clocks.advance(1000);
        let second = lease.ask();
        clocks.advance(500);
        lease.grant(second, TTL);
        lease.grant(first, TTL);
        clocks.advance(2400);
        assert!(lease.is_valid());
    }

    #[test]
    fn clocks_that_step_apart_end_it_until_the_next_grant() {
        for hidden in [true, false] {
            let (clocks, lease) = lease();
            lease.grant(lease.ask(), TTL);
            clocks.wall_ms.fetch_add(100, Ordering::Relaxed);
            assert!(lease.is_valid(), "within the margin");
            if hidden {
                clocks.wall_ms.fetch_add(1, Ordering::Relaxed)
            } else {
                clocks.wall_ms.fetch_sub(201, Ordering::Relaxed)
            };
            assert!(!lease.is_valid());
            clocks.wall_ms.store(1_000_000, Ordering::Relaxed);
            assert!(!lease.is_valid(), "stepping back does not bring it back");
            lease.grant(lease.ask(), TTL);
            assert!(lease.is_valid());
        }
    }

    /// A machine that is suspended while the answer is on its way, and whose boot clock does not count that.
    #[test]
    fn a_grant_that_was_asked_for_before_time_was_hidden_is_no_lease() {
        let (clocks, lease) = lease();
        let asked = lease.ask();
        clocks.wall_ms.fetch_add(60_000, Ordering::Relaxed);
        lease.grant(asked, TTL);
        assert!(!lease.is_valid());
        lease.grant(lease.ask(), TTL);
        assert!(lease.is_valid());
    }

    #[tokio::test]
    async fn those_who_wait_go_on_with_the_grant() {
        let (_, lease) = lease();
        let waiting = tokio::spawn({
            let lease = lease.clone();
            async move { lease.valid().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        lease.grant(lease.ask(), TTL);
        waiting.await.unwrap();
        lease.give_up();
        assert!(!lease.is_valid());
    }
}
