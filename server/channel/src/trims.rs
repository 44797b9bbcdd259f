//! Which records a trim removes, and who can still read them for a while.
//!
//! ```text
//!            a b c | d e f T        T trims up to f: `d e f T` is its own batch
//!            ^     ^       ^
//!  who began │     │       │ who begins to read later
//!  before T ─┘     └ who begins within `own_batch`
//! ```
//!
//! Some writers end an answer with its last records and a trim of them in one batch. Readers that follow get all of it.
//! So a trim is in force at once for whoever begins to read, except for the records of its own batch. For those who
//! were reading it is in force after a grace period.

use std::collections::VecDeque;
use std::time::Duration;

use millrace_api::position::SeqNum;
use millrace_server_base::config::TrimGrace;
use tokio::time::Instant;

/// Bounds what is kept of a stream's past trims: those within this part of the readers' grace count as one.
const STEPS: u32 = 8;

/// The trim point of a stream, and the points that were in force before.
#[derive(Debug)]
pub struct Trims {
    point: SeqNum,
    /// What some readers still see differently. Most streams have nothing here.
    young: Option<Box<Young>>,
}

/// Trimmed records of a trim's own batch that new readers still get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spare {
    /// Where the batch begins.
    pub from: SeqNum,
    /// For how much longer.
    pub lasts: Duration,
}

/// Trims that are not in force for everybody yet.
#[derive(Debug)]
struct Young {
    /// When the last trim became durable.
    last_at: Instant,
    /// Where the last trim's own batch begins if it trims records of it, and the trim point otherwise.
    spared_from: SeqNum,
    /// Earlier trim points, the oldest first.
    before: VecDeque<Before>,
}

/// The trim point that was in force before some trims.
#[derive(Debug)]
struct Before {
    point: SeqNum,
    /// When the first of those trims became durable.
    first_at: Instant,
    /// When the last of them did.
    last_at: Instant,
}

impl Trims {
    /// For a stream without readers that began before its last trim.
    pub fn new(point: SeqNum) -> Self {
        Self { point, young: None }
    }

    /// For a new owner, which does not know when the last trim was, nor what was in force before. Readers go on with
    /// what is there.
    pub fn recovered(point: SeqNum, now: Instant) -> Self {
        let mut trims = Self::new(0);
        trims.trim(point, point, now, Duration::ZERO);
        trims
    }

    /// As [`recovered`](Self::recovered), for an owner that was told what the last trim still spares.
    pub fn moved(point: SeqNum, spare: Option<Spare>, now: Instant, grace: TrimGrace) -> Self {
        let mut trims = Self::recovered(point, now);
        if let (Some(young), Some(spare)) = (&mut trims.young, spare)
            && let Some(last_at) = now.checked_sub(grace.own_batch.saturating_sub(spare.lasts))
        {
            (young.last_at, young.spared_from) = (last_at, spare.from);
        }
        trims
    }

    /// The trim point that is in force for everybody in the end.
    pub fn point(&self) -> SeqNum {
        self.point
    }

    /// A trim is durable. Records of its own batch begin at `spared_from`.
    pub fn trim(&mut self, point: SeqNum, spared_from: SeqNum, now: Instant, readers: Duration) {
        if point <= self.point {
            return;
        }
        let young = self.young.get_or_insert_with(|| {
            Box::new(Young {
                last_at: now,
                spared_from,
                before: VecDeque::new(),
            })
        });
        (young.last_at, young.spared_from) = (now, spared_from);
        // Done here and not at deactivation: a stream that is written all the time is never deactivated.
        while young.before.front().is_some_and(|it| it.is_over(now, readers)) {
            young.before.pop_front();
        }
        match young.before.back_mut() {
            Some(last) if now.duration_since(last.first_at) < readers / STEPS => last.last_at = now,
            _ => young.before.push_back(Before {
                point: self.point,
                first_at: now,
                last_at: now,
            }),
        }
        self.point = point;
    }

    /// Records below the point are gone for everybody, because they were too old.
    pub fn apply_trim(&mut self, point: SeqNum) {
        if point <= self.point {
            return;
        }
        self.point = point;
        self.young = None;
    }

    /// The first record that exists for a reader. `begun` is the trim point that it saw when it began; `None` if it
    /// begins now.
    pub fn seen_by(&self, begun: Option<SeqNum>, now: Instant, grace: TrimGrace) -> SeqNum {
        let Some(young) = &self.young else {
            return self.point;
        };
        match begun {
            Some(begun) => {
                let mut before = young.before.iter();
                let oldest = before.find(|it| !it.is_over(now, grace.readers));
                oldest.map_or(self.point, |it| it.point.max(begun).min(self.point))
            }
            None if now.duration_since(young.last_at) < grace.own_batch => young.spared_from.min(self.point),
            None => self.point,
        }
    }

    /// Until when the last trim spares records of its own batch; `None` if it does not any more.
    fn spares_until(&self, now: Instant, grace: TrimGrace) -> Option<Instant> {
        let young = self
            .young
            .as_ref()
            .filter(|young| young.spared_from < self.point)?;
        Some(young.last_at + grace.own_batch).filter(|until| now < *until)
    }

    /// What the last trim still spares of its own batch.
    pub fn spare(&self, now: Instant, grace: TrimGrace) -> Option<Spare> {
        Some(Spare {
            lasts: self.spares_until(now, grace)? - now,
            from: self.young.as_ref()?.spared_from,
        })
    }

    /// No read was answered from `since` until `now`, so that time does not count against what the last trim spares.
    pub fn was_unreadable(&mut self, since: Instant, now: Instant) {
        if let Some(young) = &mut self.young {
            young.last_at += now.saturating_duration_since(since.max(young.last_at));
        }
    }

    /// Forgets what is not needed any more. Returns whether the trim point is all that is left to know.
    pub fn settle(&mut self, now: Instant, grace: TrimGrace) -> bool {
        let longest = grace.readers.max(grace.own_batch);
        let is_young = |young: &Young| now.duration_since(young.last_at) < longest;
        if !self.young.as_deref().is_some_and(is_young) {
            self.young = None;
        }
        self.young.is_none()
    }
}

impl Before {
    /// Whether everybody who read at that time has had the grace period.
    fn is_over(&self, now: Instant, readers: Duration) -> bool {
        now.duration_since(self.last_at) >= readers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: TrimGrace = TrimGrace {
        readers: Duration::from_secs(60),
        own_batch: Duration::from_secs(5),
    };

    fn after(start: Instant, secs: u64) -> Instant {
        start + Duration::from_secs(secs)
    }

    #[tokio::test]
    async fn a_trim_hides_from_the_new_at_once_and_from_readers_later() {
        let start = Instant::now();
        let mut trims = Trims::new(0);
        // Records 10 to 13 in one batch, the last of which trims all of them.
        trims.trim(14, 10, start, GRACE.readers);
        let seen = |trims: &Trims, begun, secs| trims.seen_by(begun, after(start, secs), GRACE);
        assert_eq!(seen(&trims, None, 4), 10);
        assert_eq!(seen(&trims, None, 5), 14);
        assert_eq!(trims.spares_until(after(start, 4), GRACE), Some(after(start, 5)));
        assert_eq!(trims.spares_until(after(start, 5), GRACE), None);
        assert_eq!(seen(&trims, Some(0), 59), 0);
        assert_eq!(seen(&trims, Some(3), 59), 3);
        assert_eq!(seen(&trims, Some(0), 60), 14);
        // A trim of no record of its own batch is in force for new readers at once, and so is the one before it.
        trims.trim(16, 16, after(start, 1), GRACE.readers);
        assert_eq!(seen(&trims, None, 1), 16);
        assert_eq!(trims.spares_until(after(start, 1), GRACE), None);
        assert!(!trims.settle(after(start, 60), GRACE));
        assert!(trims.settle(after(start, 61), GRACE));
        assert_eq!(seen(&trims, Some(0), 61), 16);
    }

    #[tokio::test]
    async fn a_stream_that_is_trimmed_all_the_time_costs_little_and_is_let_go_of() {
        let start = Instant::now();
        let mut trims = Trims::new(0);
        for second in 0..600 {
            let now = after(start, second);
            trims.trim(second + 1, second + 1, now, GRACE.readers);
            let seen = trims.seen_by(Some(0), now, GRACE);
            assert!(seen <= second.saturating_sub(59), "{seen} after {second} s");
            assert!(seen + 75 >= second, "{seen} after {second} s");
        }
        assert!(trims.young.unwrap().before.len() <= STEPS as usize + 2);
    }

    #[tokio::test]
    async fn who_takes_a_stream_over_hides_nothing_from_readers_for_a_while() {
        let start = Instant::now();
        let trims = Trims::recovered(7, start);
        assert_eq!(trims.seen_by(Some(2), after(start, 59), GRACE), 2);
        assert_eq!(trims.seen_by(None, start, GRACE), 7);
        assert_eq!(trims.seen_by(Some(2), after(start, 60), GRACE), 7);
        assert!(Trims::recovered(0, start).young.is_none());
    }

    #[tokio::test]
    async fn what_was_too_old_is_gone_for_everybody() {
        let start = Instant::now();
        let mut trims = Trims::new(0);
        trims.trim(5, 5, start, GRACE.readers);
        trims.apply_trim(8);
        assert_eq!(trims.seen_by(Some(0), start, GRACE), 8);
    }
}
