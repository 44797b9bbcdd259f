//! Clients that check that nothing is deleted early, by true time and their own requests. They never see the metadata.
//!
//! They run in the series `wrong-clock`, `outage` and `slow-commit`. Each creates one [`Subject`] with a lifetime and
//! probes it until it is gone. Late deletion is left to [`invariant`](crate::invariant).

mod idle;
mod subject;

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::time::sleep;

use self::idle::{Availability, Use};
use self::subject::{Access, Kind, Presence, Subject};
use crate::cluster::SimNode;
use crate::faults::Faults;
use crate::findings::Findings;
use crate::lifetimes::{LONG_SECS, SHORT_SECS};
use crate::tenants::Door;
use crate::trace::{self, Trace};

/// Longer than a node lets a request wait in these series.
pub const PATIENCE: Duration = Duration::from_secs(20);
const SUBJECTS: u64 = 60;
const CREATED_EVERY: Duration = Duration::from_millis(300);
/// From the end of the workload until every node has a cluster time without a wrong clock in it.
const CLOCKS_AGREE_AFTER: Duration = Duration::from_secs(3);
/// Covers the transit of requests, and clocks that start up to 200 ms off.
const TOLERANCE: Duration = Duration::from_millis(300);

pub struct Watchers {
    /// One for each node.
    pub doors: Vec<Door>,
    pub seed: u64,
    pub has_tokens: bool,
    pub has_wrong_clock: bool,
    pub availability: RefCell<Availability>,
    pub findings: Findings,
    pub trace: Trace,
}

impl Watchers {
    /// To be called after every step.
    pub fn note(&self, now: Duration, members: &[SimNode], faults: &Faults) {
        let has_majority = 2 * members.iter().filter(|node| node.is_on()).count() > members.len();
        let absent = members
            .iter()
            .filter(|node| !node.takes_requests() || faults.may_cut_off(node.number));
        let failed = members
            .iter()
            .filter(|node| !node.is_on() || faults.is_paused(node.number));
        let mut availability = self.availability.borrow_mut();
        availability.note_failed(now, failed.map(|node| node.number));
        availability.note(now, has_majority, absent.map(|node| node.number));
    }

    pub async fn run(&self, stop: &watch::Receiver<bool>) {
        let gone = join_all((0..SUBJECTS).map(|number| self.watch(number, stop))).await;
        let gone: Vec<bool> = gone.into_iter().flatten().collect();
        let (created, expired) = (gone.len(), gone.iter().filter(|it| **it).count());
        self.trace
            .line(&format!("{expired} of {created} watched lifetimes have ended"));
    }

    /// Returns whether the subject has gone, or `None` if it could not be created.
    async fn watch(&self, number: u64, stop: &watch::Receiver<bool>) -> Option<bool> {
        sleep(CREATED_EVERY * number as u32).await;
        let mut rng = SmallRng::seed_from_u64(self.seed.rotate_left(8) ^ number);
        let kind = Kind::draw(self.has_tokens, &mut rng);
        // A wrong clock may have a token refused for a while. A long life is probed only at the end.
        let is_long = self.has_wrong_clock && (kind == Kind::Token || rng.random());
        let secs = if is_long {
            LONG_SECS
        } else if rng.random() {
            1
        } else {
            rng.random_range(1..=SHORT_SECS)
        };
        let subject = Subject::create(kind, number, secs, self.doors.choose(&mut rng)?).await?;
        if is_long {
            stop.clone().wait_for(|stop| *stop).await.ok()?;
            sleep(CLOCKS_AGREE_AFTER).await;
        }
        let gone_at = Cell::new(None);
        let is_over = || gone_at.get().is_some() || *stop.borrow();
        let of_user = SmallRng::seed_from_u64(rng.random());
        let probing = async {
            loop {
                sleep(millis(100..900, &mut rng)).await;
                let door = &self.doors[rng.random_range(0..self.doors.len())];
                match subject.probe(door).await {
                    Presence::Gone => {
                        gone_at.set(Some(trace::now()));
                        break self.must_stay_gone(&subject).await;
                    }
                    _ if is_over() => break,
                    _ => {}
                }
            }
        };
        let (uses, ()) = tokio::join!(self.keep_using(&subject, is_over, of_user), probing);
        let refused_at = uses.iter().find(|it| it.found == Presence::Gone);
        let gone_at = refused_at.map(|it| it.time.end).into_iter().chain(gone_at.get());
        let Some(gone_at) = gone_at.min() else {
            return Some(false);
        };
        self.judge(&subject, &uses, gone_at);
        Some(true)
    }

    /// A read would revive a stream whose expiry is not committed, on a node that has yet to see it as expired.
    async fn must_stay_gone(&self, subject: &Subject) {
        let reads = self.doors.iter().map(|door| subject.access(Access::Get, door));
        if matches!(subject.kind, Kind::Ttl(_) | Kind::ExpiresAt)
            && join_all(reads).await.contains(&Some(Presence::Exists))
        {
            self.findings
                .add(format!("expiry: {subject} was gone and came back"));
        }
    }

    /// Repeats one kind of read or append for a while, steadily or just often enough. Changes nodes after a failure.
    async fn keep_using(&self, subject: &Subject, is_over: impl Fn() -> bool, mut rng: SmallRng) -> Vec<Use> {
        let mut uses = Vec::new();
        let Kind::Ttl(Some(access)) = subject.kind else {
            return uses;
        };
        let until = trace::now() + millis(2_000..15_000, &mut rng);
        let pause = if rng.random() {
            Duration::from_millis(200)
        } else {
            subject.life - TOLERANCE - Duration::from_millis(50)
        };
        let mut node = rng.random_range(0..self.doors.len());
        while !is_over() && trace::now() < until {
            sleep(pause).await;
            let sent = trace::now();
            let found = subject.access(access, &self.doors[node]).await;
            // With tokens, a request may fail before it is authorized.
            if let Some(found) = found.filter(|it| *it != Presence::Unknown || !self.has_tokens) {
                uses.push(Use {
                    node: node as u64 + 1,
                    time: sent..trace::now(),
                    found,
                });
            }
            if found != Some(Presence::Exists) {
                node = (node + 1) % self.doors.len();
            }
        }
        uses
    }

    fn judge(&self, subject: &Subject, uses: &[Use], gone_at: Duration) {
        let (since, life) = (subject.since, subject.life - TOLERANCE);
        let earliest = match subject.kind {
            Kind::Ttl(_) => self.availability.borrow().earliest_expiry(since, life, uses),
            Kind::ExpiresAt | Kind::Token => since + life,
            // An age is the difference of two clocks, which drift apart by up to a hundredth.
            Kind::Record | Kind::Empty => (since + life).saturating_sub(TOLERANCE + gone_at / 100),
        };
        if gone_at < earliest {
            self.trace.line(&format!("uses of {subject}: {uses:.3?}"));
            self.findings.add(format!(
                "expiry: {subject} was gone at {gone_at:.3?}, but had to stay until {earliest:.3?}"
            ));
        }
    }
}

fn millis(range: Range<u64>, rng: &mut SmallRng) -> Duration {
    Duration::from_millis(rng.random_range(range))
}
