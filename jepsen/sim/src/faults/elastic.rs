//! The series in which streams move, channels retire, and workers and caches come and go. Most of their faults are
//! [triggered](super::ambush) by a step of the change. Each round plays one plot, whose parties and times are drawn.

use std::ops::Range;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use super::ambush::Trigger;
use super::series::Drawing;
use super::{Fault, Faults, Kind};
use crate::events::Moment::{self, Asked, Closed, Cut, Flushed, Moved, Offered, Retired, Withdrawn};
use crate::schedule::Whom::{self, Leader, Owner, Source, Target};

/// In milliseconds: a delay that a move waits out, and one after which its offer is withdrawn.
const WAITED_OUT_MS: Range<u64> = 300..1_800;
const GIVEN_UP_MS: Range<u64> = 2_300..3_600;
/// One in which a party is expired and succeeded.
const EXPIRED_MS: Range<u64> = 3_200..4_500;
/// From a crash until the next process starts.
const DOWN_MS: Range<u64> = 100..600;
/// For orders, which take no time themselves.
const INSTANT: Duration = Duration::from_millis(10);
const AT_ONCE: Duration = Duration::ZERO;

/// What can hit any party at any moment.
const ANY: [Kind; 12] = [
    Kind::Crash,
    Kind::Crash,
    Kind::PowerLoss,
    Kind::Restart,
    Kind::Pause,
    Kind::Hold,
    Kind::Partition,
    Kind::OneWay,
    Kind::Lag,
    Kind::StoreCut,
    Kind::StoreDown,
    Kind::Drain,
];

impl Faults {
    /// Adds changes of the cell from `from` on, beside whatever else goes wrong. Without `has_guests` there are no workers
    /// and no caches among them.
    pub fn add_churn(&mut self, has_guests: bool, nodes: u64, from: Duration, rng: &mut SmallRng) {
        use Kind::{Cache, Drain, Echo, Moves, Retire, Worker};
        let mut kinds = vec![Moves, Moves, Moves, Retire, Retire, Echo, Drain];
        if has_guests {
            kinds.extend([Worker, Worker, Cache, Cache]);
        }
        let mut at = from;
        loop {
            at += Duration::from_millis(rng.random_range(100..3_000));
            if at >= self.until {
                break;
            }
            let fault = Fault::draw(
                kinds[rng.random_range(0..kinds.len())],
                nodes,
                at,
                self.until,
                rng,
            );
            if !self.coming.iter().any(|other| fault.collides(other)) {
                self.coming.push(fault);
            }
        }
        self.coming.sort_by_key(|fault| fault.from);
    }

    /// Moves that a majority makes from `from` on, before it is lost. No fault is of the network: its end would also end
    /// the partition of the survivor. With `are_void`, moves are given up while the old owner can still acknowledge.
    pub fn before_a_loss(nodes: u64, time: Range<Duration>, are_void: bool, rng: &mut SmallRng) -> Self {
        let (mut series, until) = (Drawing::new(nodes, time.start, rng), time.end);
        while series.begins < until {
            let (lasts, kind) = if are_void {
                (series.ms(GIVEN_UP_MS), Kind::SegmentHold)
            } else {
                let lasts = series.ms(500..3_000);
                (
                    lasts,
                    series.one_of(&[Kind::SegmentHold, Kind::ChunkHold, Kind::ChunkCut]),
                )
            };
            if series.rng.random_ratio(3, 4) {
                series.on(Offered, kind, Source, lasts);
            }
            series.at(AT_ONCE, Kind::Moves, Leader, lasts);
            if kind == Kind::ChunkCut {
                let down = series.ms(DOWN_MS);
                series.at(lasts - INSTANT, Kind::Crash, Source, down);
                series.begins += down;
            }
            series.begins += lasts + INSTANT;
        }
        Self::new(series.faults, until)
    }

    /// Instead of those: an owner's chunks are lost, a move uploads their records in a tentative flush, and the owner
    /// crashes and is back at `until`. Its successor then acknowledges other records under the same numbers.
    pub fn crash_before_a_loss(nodes: u64, until: Duration, rng: &mut SmallRng) -> Self {
        let mut series = Drawing::new(nodes, until, rng);
        let (gathers, moves, down) = (series.ms(20..200), series.ms(200..400), series.ms(DOWN_MS));
        series.begins -= gathers + moves + down + INSTANT;
        // A cut that waits for the offer is too late for the chunks that are in flight.
        series.at(AT_ONCE, Kind::ChunkCut, Owner, gathers + moves + INSTANT);
        series.add(Kind::Moves, gathers, moves);
        series.add(Kind::Crash, gathers + moves, down);
        Self::new(series.faults, until)
    }
}

impl Drawing<'_> {
    /// Streams move while one party has a fault. Then one of them may crash, so that its chunks are replayed.
    /// With `expires`, leases are short, and most faults last until a party's channels are taken over.
    pub(super) fn speculation(&mut self, expires: bool) {
        use Kind::{
            ChunkCut, ChunkHold, Crash, Drain, Hold, OneWay, Restart, SegmentHold, StoreCut, StoreSlow,
        };
        let is_given_up = self.rng.random_ratio(2, 3);
        let long_ms = if expires { EXPIRED_MS } else { GIVEN_UP_MS };
        let lasts = self.ms(if is_given_up { long_ms } else { WAITED_OUT_MS });
        match self.rng.random_range(0..14) {
            // The target speculates for long.
            0..3 => {
                let kind = self.one_of(&[ChunkHold, SegmentHold, SegmentHold, StoreCut, StoreSlow]);
                self.on(Offered, kind, Source, lasts);
            }
            // The source's decision is late, or the answer to it. The target's epoch may end meanwhile.
            3..6 => {
                let (moment, kind) = (self.one_of(&[Asked, Moved]), self.one_of(&[Hold, Hold, OneWay]));
                let with = self.one_of(&[None, Some(Leader)]);
                self.on(moment, kind, Source, lasts).with = with;
                if self.rng.random_ratio(1, 3) {
                    let kind = self.one_of(&[Crash, Crash, Restart, Drain]);
                    self.at(lasts / 3, kind, Target, lasts / 6);
                }
            }
            // The target does not hear the decision, and its channel may end.
            6..8 => {
                // Appends gather there first, and the stream may move on before it hears.
                self.on(Offered, SegmentHold, Source, lasts / 8);
                let moment = self.one_of(&[Flushed, Asked, Asked]);
                self.on(moment, Hold, Target, lasts);
                self.at(lasts * 3 / 4, Kind::Moves, Leader, lasts / 4);
                if self.rng.random_ratio(1, 4) {
                    self.at(lasts / 2, Restart, Target, INSTANT);
                }
            }
            // The cut arrives when there is another offer.
            8 | 12 => self.on(Cut, Hold, Source, lasts).with = Some(Target),
            // The last chunks of one party never land.
            9 => {
                let (whom, moment) = self.one_of(&[(Source, Flushed), (Target, Moved)]);
                self.on(Offered, ChunkCut, whom, lasts);
                self.on(moment, Crash, whom, lasts - INSTANT);
            }
            // Only the metadata have the writers, and a client has to send again what the source has applied.
            13 => {
                self.on(Offered, ChunkCut, Target, lasts);
                self.on(Offered, Kind::HoldClients, Source, lasts);
                self.on(Moved, Crash, Target, lasts - INSTANT);
                self.on(Moved, Crash, Source, lasts - INSTANT);
            }
            _ => self.anything(&[Offered, Cut, Flushed, Asked, Moved], lasts),
        }
        if self.rng.random_ratio(1, 3) {
            let moment = self.one_of(&[Offered, Cut, Moved, Withdrawn]);
            let begins = self.ms(0..lasts.as_millis() as u64);
            self.on(moment, Kind::Echo, Leader, lasts + INSTANT).from += begins;
        }
        let settled = lasts + self.ms(200..900);
        self.at(AT_ONCE, Kind::Moves, Owner, settled);
        self.finish(settled);
    }

    /// A channel is retired while streams move or wake, and its owner, its heir's owner or the leader has a fault.
    pub(super) fn retirement(&mut self) {
        use Kind::{ChunkHold, Echo, Hold, Lag, Moves, Pause, Retire, StoreHold};
        if self.rng.random_ratio(1, 8) {
            return self.retirement_of_the_absent();
        }
        let lasts = self.ms(1_000..4_000);
        let asked = self.ms(0..300);
        match self.rng.random_range(0..6) {
            // Somebody goes on with a channel that it takes for open.
            0..2 => {
                let (kind, whom) = (
                    self.one_of(&[Hold, Lag]),
                    self.one_of(&[Whom::Follower, Whom::Bystander]),
                );
                self.at(AT_ONCE, kind, whom, lasts);
            }
            2 => {
                let kind = self.one_of(&[Pause, StoreHold, ChunkHold]);
                self.on(Closed, kind, Source, lasts);
            }
            3..5 => self.anything(&[Closed, Offered, Retired], lasts),
            _ => {}
        }
        if self.rng.random_ratio(2, 3) {
            self.at(AT_ONCE, Moves, Owner, lasts);
        }
        self.at(asked, Retire, Leader, INSTANT);
        let late = asked + self.ms(100..lasts.as_millis() as u64);
        self.at(late, Echo, Leader, INSTANT);
        let settled = lasts + self.ms(400..900);
        self.finish(settled);
    }

    /// An owner hears nothing while its channels are taken over, retired and swept. Then its chunks reach the store.
    fn retirement_of_the_absent(&mut self) {
        let (wakes, later) = (self.ms(9_000..12_000), self.ms(1_000..2_000));
        self.at(AT_ONCE, Kind::StoreHold, Whom::Follower, wakes);
        self.add(Kind::Hold, AT_ONCE, wakes + later);
        for _ in 0..3 {
            let asked = self.ms(3_000..5_000);
            self.at(asked, Kind::Retire, Leader, INSTANT);
        }
        self.begins += wakes + later + INSTANT;
    }

    /// Workers and caches start, get channels and streams, have faults, and leave.
    pub(super) fn scaling(&mut self) {
        use Kind::{Cache, Crash, Hold, Moves, Partition, Pause, Promote, Restart, StoreCut, Worker};
        let lasts = self.ms(4_000..7_000);
        for kind in [Worker, self.one_of(&[Worker, Cache]), Cache] {
            let (after, early) = (self.ms(0..1_000), self.ms(0..1_000));
            self.at(after, kind, Owner, lasts - after - early);
        }
        let joined = self.ms(1_500..2_500);
        self.at(joined, Moves, Owner, lasts - joined);
        if self.rng.random_ratio(1, 3) {
            self.at(joined, Promote, Whom::Worker, INSTANT);
        }
        let kind = self.one_of(&[Crash, Restart, Pause, Hold, Partition, StoreCut]);
        let whom = self.one_of(&[Whom::Worker, Whom::Worker, Whom::Worker, Whom::Cache, Leader]);
        // It may outlast the departure.
        let after = joined + self.ms(300..1_500);
        let until = after + self.ms(500..6_000);
        self.at(after, kind, whom, until - after);
        self.begins += lasts.max(until) + INSTANT;
    }

    /// Streams move and a channel is retired, and nothing goes wrong.
    pub(super) fn calm(&mut self) {
        let (lasts, asked) = (self.ms(1_000..3_000), self.ms(0..1_000));
        self.at(AT_ONCE, Kind::Moves, Owner, lasts);
        self.at(asked, Kind::Retire, Leader, INSTANT);
        self.begins += lasts;
    }

    /// Any fault of any party at one of these moments.
    fn anything(&mut self, moments: &[Moment], lasts: Duration) {
        let (moment, kind) = (self.one_of(moments), self.one_of(&ANY));
        let whom = self.one_of(&[Source, Source, Target, Target, Leader]);
        self.on(moment, kind, whom, lasts);
    }

    /// Ends a round, in two of three with a crash of a party.
    fn finish(&mut self, after: Duration) {
        let down = self.ms(DOWN_MS);
        if self.rng.random_ratio(2, 3) {
            let whom = self.one_of(&[Source, Target, Target]);
            self.at(after, Kind::Crash, whom, down);
        }
        let calm = self.ms(600..1_200);
        self.begins += after + down + calm;
    }

    /// A fault that waits for the moment from the beginning of the round on.
    fn on(&mut self, moment: Moment, kind: Kind, whom: Whom, until: Duration) -> &mut Fault {
        let delay = if self.rng.random_ratio(2, 3) {
            AT_ONCE
        } else {
            self.ms(0..25)
        };
        let is_choosy = self.rng.random_ratio(3, 4);
        let fault = self.at(AT_ONCE, kind, whom, until);
        fault.trigger = Some(Trigger {
            moment,
            delay,
            is_choosy,
        });
        fault
    }

    /// A fault whose party is chosen apart from that of any other.
    fn at(&mut self, after: Duration, kind: Kind, whom: Whom, lasts: Duration) -> &mut Fault {
        self.number += 1;
        self.whom = whom;
        self.add(kind, after, lasts)
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.random_range(0..all.len())]
    }
}
