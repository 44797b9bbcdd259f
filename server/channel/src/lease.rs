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
//! - It is *fresh* for its first [`LeaseTiming::FRESH`]. After that, a leader that suspects this node may have given its
//!   channels away. An answer then waits for the grant of a later heartbeat, which proves that this had not happened.
//! - A standalone node with its metadata in the store has the lease of that log instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_raft::group::StoreLease;
use millrace_server_base::config::LeaseTiming;
use millrace_server_base::env::Ambient;
use tokio::sync::Notify;
use tokio::time::timeout;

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
    fresh_for: Duration,
    /// The same as `until`, for its freshness.
    fresh_until: AtomicU64,
    /// The numbers of the last heartbeat that was sent, that was granted, and that answers need.
    sent: AtomicU64,
    confirmed: AtomicU64,
    wanted: AtomicU64,
    is_wanted: Notify,
    /// When the last heartbeat that was granted was sent, on the boot clock, in nanoseconds.
    heard: AtomicU64,
    /// Wall clock less boot clock at the last grant, in milliseconds.
    apart_ms: AtomicI64,
    renewed: Notify,
}

/// When a heartbeat was sent. A grant in answer to it counts from then.
#[derive(Debug, Clone, Copy, Default)]
pub struct Asked {
    number: u64,
    /// On the boot clock.
    at: Duration,
    /// Wall clock less boot clock, in milliseconds.
    apart_ms: i64,
}

/// When an answer that was just made may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clearance {
    Now,
    /// Once the lease [confirms](Lease::confirms) this.
    After(Heartbeat),
    Never,
}

/// A heartbeat of this registration. Later ones are greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Heartbeat(u64);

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
    pub fn granted_by_leader(ambient: Arc<dyn Ambient>, margin: Duration, fresh_for: Duration) -> Self {
        let now = nanos(ambient.boot());
        Self(Kind::Leader(Arc::new(Granted {
            ambient,
            margin,
            until: AtomicU64::new(0),
            fresh_for,
            fresh_until: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            confirmed: AtomicU64::new(0),
            wanted: AtomicU64::new(0),
            is_wanted: Notify::new(),
            heard: AtomicU64::new(now),
            apart_ms: AtomicI64::new(0),
            renewed: Notify::new(),
        })))
    }

    /// Whether a leader has granted a lease that still runs. Answers need more: see [`Self::clearance`].
    pub fn is_valid(&self) -> bool {
        match &self.0 {
            Kind::Always => true,
            Kind::Leader(_) if planted(Bug::AnswerWithoutLease) => true,
            Kind::Leader(granted) => granted.is_valid(),
            Kind::Store(lease) => lease.is_valid(),
        }
    }

    /// Whether no later owner can serve this node's channels now.
    pub fn is_fresh(&self) -> bool {
        self.granted()
            .map_or_else(|| self.is_valid(), |granted| granted.fresh_left().is_some())
    }

    /// Call it after the answer was made. Asks for a heartbeat if this answer needs one, or if the next ones soon would.
    pub fn clearance(&self) -> Clearance {
        let Some(granted) = self.granted() else {
            return if self.is_valid() {
                Clearance::Now
            } else {
                Clearance::Never
            };
        };
        match granted.fresh_left() {
            Some(left) => {
                if left < LeaseTiming::FRESH / 2 {
                    // One that is on its way will do.
                    granted.want(granted.confirmed.load(Ordering::SeqCst) + 1);
                }
                Clearance::Now
            }
            None if !granted.is_valid() => Clearance::Never,
            None if planted(Bug::HeldByEarlierGrant) => {
                Clearance::After(granted.want(granted.confirmed.load(Ordering::SeqCst) + 1))
            }
            None => Clearance::After(granted.want(granted.sent.load(Ordering::SeqCst) + 1)),
        }
    }

    /// Whether this heartbeat or a later one was granted.
    pub fn confirms(&self, heartbeat: Heartbeat) -> bool {
        self.granted()
            .is_some_and(|granted| granted.confirmed.load(Ordering::SeqCst) >= heartbeat.0)
    }

    /// Resolves when the lease confirms the heartbeat, or is not valid. Cancel safe.
    pub async fn decided(&self, heartbeat: Heartbeat) {
        let Some(granted) = self.granted() else { return };
        loop {
            let changed = granted.renewed.notified();
            if self.confirms(heartbeat) || !granted.is_valid() {
                return;
            }
            let until = Duration::from_nanos(granted.until.load(Ordering::Acquire));
            let _ = timeout(until.saturating_sub(granted.ambient.boot()), changed).await;
        }
    }

    /// Resolves when answers need a heartbeat that has not been sent. For one waiter. Cancel safe.
    pub async fn wants_heartbeat(&self) {
        let Some(granted) = self.granted() else {
            return std::future::pending().await;
        };
        while granted.wanted.load(Ordering::SeqCst) <= granted.sent.load(Ordering::SeqCst) {
            granted.is_wanted.notified().await;
        }
    }

    /// To be called right before a heartbeat is sent.
    pub fn ask(&self) -> Asked {
        self.granted().map_or_else(Asked::default, |granted| Asked {
            number: granted.sent.fetch_add(1, Ordering::SeqCst) + 1,
            at: granted.ambient.boot(),
            apart_ms: granted.apart_now(),
        })
    }

    /// The leader granted what a heartbeat asked for. There is no lease if a clock has hidden time while that was on
    /// its way.
    pub fn grant(&self, asked: Asked, ttl: Duration) {
        let Some(granted) = self.granted() else { return };
        if granted.stepped(asked.apart_ms) <= granted.margin {
            granted.apart_ms.store(asked.apart_ms, Ordering::Release);
            let from = if planted(Bug::LeaseFromGrant) {
                granted.ambient.boot()
            } else {
                asked.at
            };
            let fresh_for = if planted(Bug::AnswerOnLongLease) {
                ttl
            } else {
                granted.fresh_for.min(ttl)
            };
            granted.until.fetch_max(nanos(from + ttl), Ordering::AcqRel);
            granted
                .fresh_until
                .fetch_max(nanos(from + fresh_for), Ordering::AcqRel);
            granted.heard.fetch_max(nanos(asked.at), Ordering::AcqRel);
        }
        // This needs no clock.
        granted.confirmed.fetch_max(asked.number, Ordering::SeqCst);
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
            granted.end();
            granted.renewed.notify_waiters();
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
        let agrees = self.stepped(self.apart_ms.load(Ordering::Acquire)) <= self.margin;
        if !agrees {
            self.end();
        }
        agrees
    }

    /// For how long the lease stays fresh. `None` if it is not.
    fn fresh_left(&self) -> Option<Duration> {
        if planted(Bug::AnswerWithoutLease) {
            return Some(Duration::MAX);
        }
        let until = Duration::from_nanos(self.fresh_until.load(Ordering::Acquire));
        let left = until.saturating_sub(self.ambient.boot());
        if left.is_zero() {
            return None;
        }
        if self.stepped(self.apart_ms.load(Ordering::Acquire)) > LeaseTiming::FRESH_MARGIN {
            self.fresh_until.store(0, Ordering::Release);
            return None;
        }
        Some(left)
    }

    fn end(&self) {
        self.fresh_until.store(0, Ordering::Release);
        self.until.store(0, Ordering::Release);
    }

    fn want(&self, number: u64) -> Heartbeat {
        if self.wanted.fetch_max(number, Ordering::SeqCst) < number {
            self.is_wanted.notify_one();
        }
        Heartbeat(number)
    }

    /// By how much the clocks have stepped apart since they were `apart_ms` apart.
    fn stepped(&self, apart_ms: i64) -> Duration {
        Duration::from_millis(self.apart_now().abs_diff(apart_ms))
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
pub(crate) mod tests {
    use futures::FutureExt;

    use super::*;

    /// Clocks that a test turns.
    #[derive(Default)]
    pub struct Clocks {
        wall_ms: AtomicU64,
        boot_ms: AtomicU64,
    }

    impl Clocks {
        pub fn advance(&self, by_ms: u64) {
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

    pub const TTL: Duration = Duration::from_secs(3);

    pub fn lease() -> (Arc<Clocks>, Lease) {
        let clocks = Arc::new(Clocks::default());
        clocks.wall_ms.store(1_000_000, Ordering::Relaxed);
        clocks.boot_ms.store(5_000, Ordering::Relaxed);
        let lease = Lease::granted_by_leader(clocks.clone(), Duration::from_millis(100), LeaseTiming::FRESH);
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
    fn is_fresh_from_the_sending_and_asks_for_one_early_heartbeat_after_half_of_that() {
        let (clocks, lease) = lease();
        assert_eq!(lease.clearance(), Clearance::Never);
        let asked = lease.ask();
        clocks.advance(200);
        lease.grant(asked, TTL);
        let is_wanted = || lease.wants_heartbeat().now_or_never().is_some();
        assert_eq!((lease.clearance(), is_wanted()), (Clearance::Now, false));
        clocks.advance(199);
        assert!(!is_wanted(), "an idle node sends none");
        assert_eq!((lease.clearance(), is_wanted()), (Clearance::Now, true));
        lease.ask();
        assert_eq!((lease.clearance(), is_wanted()), (Clearance::Now, false));
        clocks.advance(1);
        assert_eq!(
            (lease.clearance(), is_wanted()),
            (Clearance::After(Heartbeat(3)), true)
        );
    }

    #[test]
    fn a_small_step_of_the_clocks_ends_only_the_freshness() {
        let (clocks, lease) = lease();
        lease.grant(lease.ask(), TTL);
        clocks.wall_ms.fetch_add(50, Ordering::Relaxed);
        assert!(lease.is_fresh());
        clocks.wall_ms.fetch_add(1, Ordering::Relaxed);
        assert!(!lease.is_fresh() && lease.is_valid());
        clocks.wall_ms.fetch_sub(51, Ordering::Relaxed);
        assert!(!lease.is_fresh(), "stepping back does not bring it back");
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
