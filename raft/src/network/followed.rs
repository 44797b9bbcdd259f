//! When members last followed earlier leaders: a new one has to know until when those can have proved that they led.
//!
//! ```text
//!  earlier leader ─── append ──► voter: follows it now
//!  new leader ─────── append ──► voter: follows this one ─── answer: "another one, so long ago" ──► new leader
//! ```
//!
//! A proof is the answers of a majority to what the leader has sent for it. One of them came from a voter of any majority
//! that answers the next leader, and who has answered that one answers no earlier one again. So the latest moment that
//! such a majority names is not before the last proof.
//!
//! - A member notes the moment before the consensus sees the request, so that no answer to a new leader misses it.
//! - Who leads follows itself, whenever it sends something and whenever that is answered.
//! - Who has just started may have followed anybody until then.
//! - Between members go durations, never times. Members of the first release name none, and are not counted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::LeaderId;

/// Time for a candidate to win and to be heard as the leader.
const ELECTION_TIME: Duration = Duration::from_millis(300);

/// Whom this member has followed, and what others said of that. Clones share it.
#[derive(Clone)]
pub struct Followed(Arc<Mutex<Notes>>);

struct Notes {
    /// The newest leader, and when this member last followed it.
    newest: Option<(LeaderId, Instant)>,
    /// When it last followed any other; at first, when it started.
    others: Instant,
    /// What voters told this member when it was the newest leader.
    told: BTreeMap<u64, Told>,
    /// When it last sent or received a request for a vote.
    election_at: Option<Instant>,
}

/// A voter had last followed an earlier leader so long before its answer came.
struct Told {
    came: Instant,
    ago: Duration,
}

impl Followed {
    /// For a member that starts now.
    pub fn start() -> Self {
        Self(Arc::new(Mutex::new(Notes::new(Instant::now()))))
    }

    /// This member follows `leader` at this moment.
    pub fn follow(&self, leader: LeaderId) {
        let mut notes = self.0.lock();
        // Read under the lock, so that no later time is followed by an earlier one.
        notes.follow(leader, Instant::now());
    }

    /// Call it before the consensus sees a request for a vote, and before one is sent.
    pub fn note_election(&self) {
        self.0.lock().election_at = Some(Instant::now());
    }

    /// Meanwhile this member neither asks for pre-votes nor grants them. A second candidate would depose the winner, and
    /// could not win against the voters that follow that one already.
    pub fn is_electing(&self) -> bool {
        self.0
            .lock()
            .election_at
            .is_some_and(|at| at.elapsed() < ELECTION_TIME)
    }

    /// Whether this member has followed no leader since it started.
    pub fn is_fresh(&self) -> bool {
        self.0.lock().newest.is_none()
    }

    /// How long ago this member last followed `leader`. `None` unless that is the newest one.
    pub fn ago(&self, leader: LeaderId) -> Option<Duration> {
        let (newest, at) = self.0.lock().newest?;
        (newest == leader).then(|| at.elapsed())
    }

    /// For how long this member has followed nobody but `leader`.
    pub fn others_ago(&self, leader: LeaderId) -> Duration {
        self.0.lock().others(leader).elapsed()
    }

    /// A voter that follows `leader`, which is this member, has followed nobody else for so long.
    pub fn told(&self, leader: LeaderId, voter: u64, ago: Duration) {
        let came = Instant::now();
        self.0.lock().told(leader, voter, Told { came, ago });
    }

    /// No leader before `leader`, which is this member, has proved that it led by what it sent after this. `configs` are
    /// the voters that elected this one; a majority of each has to have spoken. Clocks of voters may be faster than this
    /// one's by the share `drift`.
    pub fn others_until(&self, leader: LeaderId, configs: &[BTreeSet<u64>], drift: f64) -> Option<Instant> {
        self.0.lock().others_until(leader, configs, drift)
    }
}

impl Notes {
    fn new(now: Instant) -> Self {
        Self {
            newest: None,
            others: now,
            told: BTreeMap::new(),
            election_at: None,
        }
    }

    fn follow(&mut self, leader: LeaderId, now: Instant) {
        match self.newest {
            Some((newest, _)) if newest > leader => self.others = now,
            Some((newest, _)) if newest == leader && planted(Bug::FollowedFromFirst) => {}
            Some((newest, _)) if newest == leader => self.newest = Some((leader, now)),
            _ => {
                self.others = self.others(leader);
                self.newest = Some((leader, now));
                self.told.clear();
            }
        }
    }

    /// When this member last followed another than `leader`.
    fn others(&self, leader: LeaderId) -> Instant {
        match self.newest {
            Some((newest, at)) if newest != leader => self.others.max(at),
            _ => self.others,
        }
    }

    /// The first answer counts: what a voter says later is no better.
    fn told(&mut self, leader: LeaderId, voter: u64, told: Told) {
        if self.newest.is_some_and(|(newest, _)| newest == leader) {
            self.told.entry(voter).or_insert(told);
        }
    }

    fn others_until(&self, leader: LeaderId, configs: &[BTreeSet<u64>], drift: f64) -> Option<Instant> {
        self.newest.filter(|(newest, _)| *newest == leader)?;
        let own = self.others(leader);
        if planted(Bug::OneVoterCounts) {
            return self.told.values().map(|told| told.at(drift)).chain([own]).min();
        }
        let said = |voter: &u64| {
            if *voter == leader.node_id {
                Some(own)
            } else {
                self.told.get(voter).map(|told| told.at(drift))
            }
        };
        configs.iter().try_fold(own, |until, voters| {
            let mut said: Vec<Instant> = voters.iter().filter_map(said).collect();
            said.sort();
            // Any majority will do: the one that names the earliest moment.
            let of_majority = said.get(voters.len() / 2)?;
            Some(until.max(*of_majority))
        })
    }
}

impl Told {
    /// By this member's clock, and not before it was.
    fn at(&self, drift: f64) -> Instant {
        let ago = self.ago.div_f64(1.0 + drift);
        self.came.checked_sub(ago).unwrap_or(self.came)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRIFT: f64 = 0.0;

    fn leader(term: u64, node_id: u64) -> LeaderId {
        LeaderId { term, node_id }
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn three() -> Vec<BTreeSet<u64>> {
        vec![BTreeSet::from([1, 2, 3])]
    }

    fn told(came: Instant, ago: u64) -> Told {
        let ago = seconds(ago);
        Told { came, ago }
    }

    #[test]
    fn a_member_knows_when_it_last_followed_another() {
        let start = Instant::now();
        let (first, second) = (leader(1, 1), leader(2, 2));
        let mut notes = Notes::new(start);
        assert_eq!(notes.others(first), start, "it may have followed anybody before");
        notes.follow(first, start + seconds(1));
        notes.follow(first, start + seconds(2));
        assert_eq!(notes.others(first), start);
        assert_eq!(
            notes.others(second),
            start + seconds(2),
            "before it follows the second"
        );
        notes.follow(second, start + seconds(4));
        notes.follow(second, start + seconds(5));
        assert_eq!(notes.others(second), start + seconds(2));
    }

    #[test]
    fn what_comes_late_from_an_earlier_leader_counts() {
        let start = Instant::now();
        let (first, second) = (leader(1, 1), leader(1, 2));
        let mut notes = Notes::new(start);
        notes.follow(second, start + seconds(1));
        notes.follow(first, start + seconds(2));
        assert_eq!(notes.others(second), start + seconds(2));
    }

    #[test]
    fn a_leader_goes_by_the_latest_of_a_majority() {
        let start = Instant::now();
        let (old, new) = (leader(1, 3), leader(2, 1));
        let mut notes = Notes::new(start);
        notes.follow(old, start + seconds(1));
        let now = start + seconds(9);
        notes.follow(new, now);
        let until = |notes: &Notes| notes.others_until(new, &three(), DRIFT);
        assert_eq!(until(&notes), None, "one of three");
        notes.told(new, 4, told(now, 9));
        assert_eq!(until(&notes), None, "not a voter");
        notes.told(old, 2, told(now, 9));
        assert_eq!(until(&notes), None, "said to another leader");
        notes.told(new, 2, told(now, 4));
        assert_eq!(until(&notes), Some(start + seconds(5)));
        notes.told(new, 2, told(now + seconds(1), 1));
        assert_eq!(until(&notes), Some(start + seconds(5)), "said once");
        notes.told(new, 3, told(now, 9));
        assert_eq!(until(&notes), Some(start + seconds(1)), "a majority is enough");
        assert_eq!(notes.others_until(old, &three(), DRIFT), None);
    }

    #[test]
    fn while_voters_change_both_majorities_have_to_speak() {
        let start = Instant::now();
        let (new, now) = (leader(2, 1), start + seconds(9));
        let mut notes = Notes::new(start);
        notes.follow(new, now);
        let joint = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        notes.told(new, 2, told(now, 9));
        assert_eq!(notes.others_until(new, &joint, DRIFT), None);
        notes.told(new, 5, told(now, 1));
        assert_eq!(notes.others_until(new, &joint, DRIFT), Some(start + seconds(8)));
    }

    #[test]
    fn a_fast_clock_of_a_voter_shortens_nothing() {
        let start = Instant::now();
        let (new, now) = (leader(2, 1), start + seconds(20));
        let mut notes = Notes::new(start);
        notes.follow(new, now);
        notes.told(new, 2, told(now, 15));
        let until = notes.others_until(new, &three(), 0.5).unwrap();
        assert_eq!(until, start + seconds(10));
    }

    #[test]
    fn who_led_before_counts_its_own_time() {
        let start = Instant::now();
        let (mine, again) = (leader(1, 1), leader(3, 1));
        let mut notes = Notes::new(start);
        notes.follow(mine, start + seconds(5));
        let now = start + seconds(9);
        notes.follow(again, now);
        notes.told(again, 2, told(now, 9));
        assert_eq!(
            notes.others_until(again, &three(), DRIFT),
            Some(start + seconds(5))
        );
    }
}
