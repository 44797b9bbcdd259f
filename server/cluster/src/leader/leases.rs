//! The leases that this leader has granted, and when a node's right to answer has provably ended.
//!
//! Plain state, for one term. About the leases of earlier leaders only one thing is known: until when one of them can
//! have proved that it led. That is when a voter last answered one, if a majority has said so, and the beginning of this
//! term if not. So nobody is expired until a lease from then has run out. A registration that begins in this term has as
//! long for its first heartbeat.
//!
//! ```text
//!  the leader ends ── lease of its voters, election ──► this term: heartbeats ──┐ time to speak
//!  └─────────────────────── a lease, drift, margin ─────────────────────────────┴──► the silent are expired
//! ```
//!
//! A suspect gets no time to speak, and is expired as soon as its lease cannot be fresh any more. That is safe whether or
//! not the suspicion is right.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{Incarnation, NodeId};
use millrace_server_base::config::LeaseTiming;
use tokio::time::Instant;

/// A node, and one of its incarnations.
pub type Registration = (NodeId, Incarnation);

/// The registration was given up, and never gets a lease again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Condemned;

/// A node that has just heard of a new leader asks again after this part of a lease, if nothing was granted yet.
const RETRY_PART: u32 = 24;
/// Timers may end a little early.
const TICK: Duration = Duration::from_millis(1);

pub struct Leases {
    timing: LeaseTiming,
    /// The beginning of this term.
    began: Instant,
    /// No earlier leader has granted a lease that was asked for after this.
    others_until: Instant,
    /// The same, but late enough to leave nodes the time for a heartbeat.
    silent_from: Instant,
    suspects: BTreeSet<Registration>,
    /// The registrations of earlier terms are in `heard`.
    looked: bool,
    /// When each last got a lease, or was first seen if it never got one. `None`: it is of an earlier term, and was not
    /// heard in this one.
    heard: BTreeMap<Registration, Option<Instant>>,
    condemned: BTreeSet<Registration>,
}

impl Leases {
    pub fn new(timing: LeaseTiming, began: Instant) -> Self {
        Self {
            timing,
            began,
            others_until: began,
            silent_from: began,
            suspects: BTreeSet::new(),
            looked: false,
            heard: BTreeMap::new(),
            condemned: BTreeSet::new(),
        }
    }

    /// Whether nobody was looked for yet.
    pub fn is_new(&self) -> bool {
        !self.looked
    }

    /// No earlier leader has granted a lease that was asked for after `until`. Nodes have the time for a heartbeat from
    /// `now` on, all the same.
    pub fn others_led_until(&mut self, until: Instant, now: Instant) {
        let time_to_speak = self.timing.ttl / RETRY_PART + self.timing.margin;
        let wait = self.timing.expires_after().saturating_sub(time_to_speak);
        if let Some(earliest) = now.checked_sub(wait) {
            self.silent_from = self.silent_from.min(until.max(earliest));
        }
        self.others_until = self.others_until.min(until);
    }

    /// Replaces the suspects. Each must answer at once only while its lease is fresh.
    pub fn suspect(&mut self, suspects: BTreeSet<Registration>) {
        self.suspects = suspects;
    }

    /// Notes a lease as of `now`. The caller has confirmed its leadership after the heartbeat arrived, and the
    /// registration is valid in the state that this confirmed.
    pub fn grant(&mut self, registration: Registration, now: Instant) -> Result<(), Condemned> {
        if self.is_condemned(registration) {
            return Err(Condemned);
        }
        self.heard.insert(registration, Some(now));
        self.suspects.remove(&registration);
        Ok(())
    }

    /// Time since the last lease, or since the registration was first seen, or since this term began.
    pub fn silence(&self, registration: Registration, now: Instant) -> Duration {
        let heard = self.heard.get(&registration).copied().flatten();
        now.duration_since(heard.unwrap_or(self.began))
    }

    /// The last lease of the registration runs out then, by any clock.
    pub fn valid_until(&self, registration: Registration) -> Instant {
        let heard = self.heard.get(&registration).copied().flatten();
        heard.unwrap_or(self.silent_from) + self.timing.expires_after()
    }

    /// The registration is expired after this time, unless it is heard.
    fn end(&self, registration: Registration) -> Instant {
        let valid_until = self.valid_until(registration);
        if !self.suspects.contains(&registration) {
            return valid_until;
        }
        let granted = self.heard.get(&registration).copied().flatten();
        let wait = if planted(Bug::SuspectExpiredAtOnce) {
            Duration::ZERO
        } else {
            self.timing.stale_after()
        };
        valid_until.min(granted.unwrap_or(self.others_until) + wait)
    }

    /// When to look again at the latest: the next lease has run out then, unless it is renewed.
    pub fn next_end(&self, now: Instant) -> Option<Instant> {
        let ends = self
            .heard
            .keys()
            .map(|registration| self.end(*registration) + TICK);
        ends.filter(|end| *end > now).min()
    }

    /// Whether the registration gets no lease and no channels any more.
    pub fn is_condemned(&self, registration: Registration) -> bool {
        self.condemned.contains(&registration) && !planted(Bug::CondemnedGranted)
    }

    /// Condemns those of the registrations whose leases have all run out, and returns them. They get no lease in this
    /// term, whatever becomes of the command that expires them.
    pub fn condemn_silent(
        &mut self,
        living: impl IntoIterator<Item = Registration>,
        now: Instant,
    ) -> Vec<Registration> {
        let first_seen = self.looked.then_some(now);
        self.looked = true;
        let mut silent = Vec::new();
        for registration in living {
            self.heard.entry(registration).or_insert(first_seen);
            if self.condemned.contains(&registration) || now > self.end(registration) {
                self.condemned.insert(registration);
                silent.push(registration);
            }
        }
        silent
    }

    /// Another registration has replaced this one, which gets no lease any more. `true` if its last lease has run out,
    /// so that its channels are free.
    pub fn retire(&mut self, registration: Registration, now: Instant) -> bool {
        self.condemned.insert(registration);
        now > self.end(registration)
    }

    /// Forgets all registrations but these, which the metadata know as nodes or owners.
    pub fn forget(&mut self, known: &BTreeSet<Registration>) {
        self.heard.retain(|registration, _| known.contains(registration));
        self.condemned.retain(|registration| known.contains(registration));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Registration = (NodeId(1), Incarnation(1));
    const B: Registration = (NodeId(2), Incarnation(2));

    fn timing() -> LeaseTiming {
        LeaseTiming {
            ttl: Duration::from_secs(10),
            drift: 0.1,
            margin: Duration::from_secs(1),
        }
    }

    const AFTER: Duration = Duration::from_secs(12);

    #[tokio::test]
    async fn a_new_leader_waits_for_what_earlier_ones_may_have_granted() {
        let start = Instant::now();
        let mut leases = Leases::new(timing(), start);
        assert_eq!(leases.condemn_silent([A, B], start), []);
        assert_eq!(leases.condemn_silent([A, B], start + AFTER), []);
        let late = start + AFTER + Duration::from_millis(1);
        assert_eq!(leases.condemn_silent([A, B], late), [A, B]);
    }

    #[tokio::test]
    async fn a_new_leader_counts_from_when_earlier_ones_last_led() {
        let start = Instant::now();
        let began = start + Duration::from_secs(8);
        let mut leases = Leases::new(timing(), began);
        assert_eq!(leases.condemn_silent([A, B], began), []);
        leases.others_led_until(start, began);
        leases.grant(B, began).unwrap();
        assert_eq!(leases.condemn_silent([A, B], start + AFTER), []);
        let late = start + AFTER + TICK;
        assert_eq!(leases.next_end(began), Some(late));
        assert_eq!(leases.condemn_silent([A, B], late), [A]);
        assert_eq!(
            leases.next_end(late),
            Some(began + AFTER + TICK),
            "that of the other"
        );
        leases.others_led_until(began, late);
        assert!(leases.retire(A, late), "what was known stays known");
    }

    #[tokio::test]
    async fn nodes_have_the_time_for_a_heartbeat_after_a_long_election() {
        let start = Instant::now();
        let began = start + AFTER * 10;
        let mut leases = Leases::new(timing(), began);
        leases.others_led_until(start, began);
        let time_to_speak = timing().ttl / RETRY_PART + timing().margin;
        assert_eq!(leases.condemn_silent([A], began + time_to_speak), []);
        assert_eq!(leases.condemn_silent([A], began + time_to_speak + TICK), [A]);
    }

    #[tokio::test]
    async fn a_suspect_is_condemned_once_its_last_grant_is_stale() {
        const STALE: Duration = Duration::from_millis(490);
        let start = Instant::now();
        let began = start + Duration::from_millis(100);
        let mut leases = Leases::new(timing(), began);
        leases.others_led_until(start, began);
        leases.grant(B, began).unwrap();
        leases.suspect([A, B].into());
        assert_eq!(leases.condemn_silent([A, B], start + STALE), []);
        assert_eq!(leases.next_end(began), Some(start + STALE + TICK));
        assert_eq!(leases.condemn_silent([A, B], began + STALE), [A]);
        assert_eq!(leases.valid_until(A), start + AFTER);
        leases.grant(B, began + STALE).unwrap();
        assert_eq!(
            leases.condemn_silent([B], began + AFTER),
            [],
            "a heartbeat clears it"
        );
    }

    #[tokio::test]
    async fn a_registration_that_has_just_begun_has_time_to_speak() {
        let start = Instant::now();
        let mut leases = Leases::new(timing(), start);
        assert_eq!(leases.condemn_silent([], start), []);
        let born = start + AFTER * 10;
        assert_eq!(leases.condemn_silent([A], born), []);
        assert_eq!(leases.condemn_silent([A], born + AFTER), []);
        let late = born + AFTER + Duration::from_millis(1);
        assert_eq!(leases.condemn_silent([A], late), [A]);
    }

    #[tokio::test]
    async fn every_grant_counts_anew() {
        let start = Instant::now();
        let mut leases = Leases::new(timing(), start);
        let granted = start + Duration::from_secs(100);
        leases.grant(A, granted).unwrap();
        assert_eq!(leases.condemn_silent([A], granted + AFTER), []);
        assert_eq!(
            leases.condemn_silent([A], granted + AFTER + Duration::from_millis(1)),
            [A]
        );
    }

    #[tokio::test]
    async fn the_condemned_are_never_granted_anything_again() {
        let start = Instant::now();
        let mut leases = Leases::new(timing(), start);
        let late = start + AFTER * 2;
        assert_eq!(leases.condemn_silent([A], start), []);
        assert_eq!(leases.condemn_silent([A], late), [A]);
        assert_eq!(leases.grant(A, late), Err(Condemned));
        assert_eq!(
            leases.condemn_silent([A], late),
            [A],
            "until the group has expired it"
        );
        leases.grant((A.0, Incarnation(9)), late).unwrap();
    }

    #[tokio::test]
    async fn a_replaced_registration_keeps_its_channels_until_its_grant_has_run_out() {
        let start = Instant::now();
        let mut leases = Leases::new(timing(), start);
        let granted = start + Duration::from_secs(100);
        leases.grant(A, granted).unwrap();
        assert!(!leases.retire(A, granted + AFTER));
        assert_eq!(leases.grant(A, granted + AFTER), Err(Condemned));
        assert!(leases.retire(A, granted + AFTER + Duration::from_millis(1)));
    }

    #[tokio::test]
    async fn what_metadata_forgot_costs_no_memory() {
        let start = Instant::now();
        let mut leases = Leases::new(timing(), start);
        leases.grant(A, start).unwrap();
        leases.condemn_silent([B], start);
        assert_eq!(leases.condemn_silent([B], start + AFTER * 2), [B]);
        leases.forget(&BTreeSet::from([A]));
        assert!(leases.condemned.is_empty() && leases.heard.len() == 1);
    }
}
