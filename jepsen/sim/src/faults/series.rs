//! Faults that belong together: one node meets them one after the other, as when a connection gets slow before it breaks,
//! or when a store is gone for a moment and then the process. Drawn one by one they hardly ever meet.

use std::ops::Range;
use std::time::Duration;

use millrace_jepsen::workload::Workload;
use rand::Rng;
use rand::rngs::SmallRng;

use super::{Fault, Kind, Lag, Way};
use crate::schedule::Whom;
use crate::{false_alarm, progress, unwell};

/// Nobody hears a node for so long that it is expired, in milliseconds.
const UNHEARD_MS: Range<u64> = 8_000..9_500;
/// Until a series begins.
const CALM_MS: Range<u64> = 0..1_500;
/// Losses of one run.
const LOSSES: usize = 3;
/// Between two of them.
const BETWEEN_LOSSES_MS: Range<u64> = 3_500..5_000;

/// Handovers of one run, and how long their faults last in milliseconds.
const HANDOVERS: (usize, Range<u64>) = (4, 2_000..4_500);
/// The same for faults that last until a channel has given up on its store.
const LONG_HANDOVERS: (usize, Range<u64>) = (2, 14_000..16_000);

/// Rounds of the series with speculative moves or retirements, and of that with workers.
const ROUNDS: usize = 4;
const SCALINGS: usize = 2;

/// Takeovers of one run.
const TAKEOVERS: usize = 2;
/// From the start of a process until it has waited out the lease, served and cleaned up, in milliseconds.
const SUCCEEDED_MS: Range<u64> = 5_000..8_000;

/// What happens to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Series {
    /// Answers to an owner get slow, then nothing that it sends arrives any more. Its last grant is on its way for long.
    SlowGrant,
    /// The same without slow answers, and then somebody else leads.
    OtherLeader,
    /// An owner is suspected although it runs: its connections to the other nodes are refused, or theirs to it while a grant
    /// is on its way.
    Suspicion,
    /// All machines are suspended, and two voters lose the leader one after the other. See [`false_alarm`].
    FalseAlarm,
    /// What an owner writes does not arrive, and then it ends.
    Loss,
    /// Clients wait for a node's answers, and then it is gone for so long that streams rest meanwhile.
    Absence,
    /// A node is a second behind.
    Behind,
    /// A node is so far behind that names are free and taken again before it has done what it was asked for.
    FarBehind,
    /// An operator moves streams, or drains or restarts an owner, while that owner or another node has a fault.
    Handover,
    /// The same with faults that last until a channel has given up on its store.
    LongHandover,
    /// Streams move, and faults of either party or the leader begin at the steps of a move. Leases outlast them.
    Speculation,
    /// The same with leases that run out.
    SpeculationExpiry,
    /// Channels are retired, and faults begin at the steps of that.
    Retirement,
    /// Streams move and channels are retired while nothing goes wrong. Without other faults, no client may get an error.
    Calm,
    /// Large appends compete for little room while streams move and nodes are drained. Then one port of a node may be cut
    /// for long. See [`progress`].
    Pressure,
    /// A node stays starting, is drained, has a wrong address or is in a crash loop. See [`unwell`].
    Unwell,
    /// Workers and caches come, have faults, and go.
    Scaling,
    /// The leader's clock is weeks off and it gets no heartbeats. Then it restarts with that clock.
    WrongClock,
    /// All nodes or a majority are down, or an owner hangs, for longer than a TTL.
    Outage,
    /// All chunks, and then one node's renewals, take longer than a TTL.
    SlowCommit,
    /// With the metadata in the store: one or two processes start while the owner runs, is cut off, or stops.
    Succession,
    /// A starter's takeover is late, until the owner has cleaned up that slot.
    SlowStart,
    /// The owner's create lands without an answer, and it is cut off until a successor has cleaned up that slot.
    LostAnswer,
    /// The owner's create is late, until a successor has taken that slot.
    LateCreate,
}

impl Series {
    /// The one for a run with this workload: mostly where it matters for what its clients do.
    pub fn draw(workload: Workload, rng: &mut SmallRng) -> Option<Self> {
        use Series::{Absence, Behind, FarBehind, Loss, OtherLeader, SlowGrant};
        let all = [SlowGrant, OtherLeader, Loss, Absence, Behind, FarBehind];
        let suited: &[Self] = match workload {
            Workload::Watched | Workload::Many => &[SlowGrant, OtherLeader],
            Workload::Recreate => &[FarBehind],
            Workload::Retention => &[Behind],
            Workload::Resting => &[Absence],
            Workload::Durable => &[Loss, Loss, Behind, FarBehind, Absence],
            _ => &[Loss],
        };
        let (kind, any, fits) = (rng.random_range(0..10), rng.random::<u32>(), rng.random::<u32>());
        match kind {
            0 => None,
            1..3 => Some(all[any as usize % all.len()]),
            _ => Some(suited[fits as usize % suited.len()]),
        }
    }

    /// One of those of an elastic cell.
    pub fn draw_elastic(rng: &mut SmallRng) -> Self {
        match rng.random_range(0..12) {
            0..4 => Self::Speculation,
            4..6 => Self::SpeculationExpiry,
            6..8 => Self::Retirement,
            8 => Self::Calm,
            _ => Self::Scaling,
        }
    }

    /// One about expiry for about one seed in eight, `unwell` and `suspicion` for one in twelve each, and `false-alarm` for half
    /// as many.
    pub fn draw_apart(seed: u64) -> Option<Self> {
        match seed % 23 {
            14 => Some(Self::WrongClock),
            15 => Some(Self::Outage),
            16 => Some(Self::SlowCommit),
            0 | 22 => Some(Self::Unwell),
            3 | 18 => Some(Self::Suspicion),
            20 => Some(Self::FalseAlarm),
            _ => None,
        }
    }

    /// Whether the clients of [`expiry`](crate::expiry) run with it.
    pub fn is_about_expiry(self) -> bool {
        matches!(self, Self::WrongClock | Self::Outage | Self::SlowCommit)
    }

    /// The one for a run of a standalone node.
    pub fn draw_standalone(rng: &mut SmallRng) -> Option<Self> {
        use Series::{LateCreate, Loss, LostAnswer, SlowStart, Succession};
        let all = [Succession, Succession, SlowStart, LostAnswer, LateCreate, Loss];
        all.get(rng.random_range(0..=all.len())).copied()
    }

    /// Whether it exists only with the metadata in the store.
    pub fn needs_standalone(self) -> bool {
        matches!(
            self,
            Self::Succession | Self::SlowStart | Self::LostAnswer | Self::LateCreate
        )
    }

    /// How long leases last, if that matters: heartbeats are given up after a third of that.
    pub fn lease_ttl(self) -> Option<Duration> {
        match self {
            Self::SlowGrant | Self::OtherLeader | Self::Speculation => Some(Duration::from_secs(6)),
            Self::Suspicion | Self::FalseAlarm => Some(Duration::from_secs(6)),
            Self::Behind | Self::FarBehind => Some(Duration::from_secs(9)),
            // Also in haste, because expiry waits for heartbeats.
            Self::WrongClock | Self::Outage | Self::SlowCommit => Some(Duration::from_secs(2)),
            // The same, because the status is judged within seconds.
            Self::Unwell => Some(Duration::from_secs(2)),
            Self::Loss | Self::Absence | Self::Handover | Self::LongHandover | Self::Pressure => None,
            Self::SpeculationExpiry | Self::Retirement | Self::Calm | Self::Scaling => None,
            Self::Succession | Self::SlowStart | Self::LostAnswer | Self::LateCreate => None,
        }
    }

    /// How long clients wait. Those that wait for a suspect's held answer would ask it nothing after the takeover.
    pub fn patience(self, workload: Workload, usual: Duration) -> Duration {
        match (self, workload) {
            (Self::Suspicion, Workload::Watched) => usual.min(Duration::from_millis(200)),
            _ => usual,
        }
    }

    /// Clients wait this many times as long as usual: until an owner that was expired hears of it.
    pub fn patience_factor(self) -> u32 {
        if self == Self::SpeculationExpiry { 3 } else { 1 }
    }

    pub fn is_handover(self) -> bool {
        matches!(self, Self::Handover | Self::LongHandover)
    }

    /// Whether it exercises speculative moves or the number of channels.
    pub fn is_elastic(self) -> bool {
        matches!(
            self,
            Self::Speculation | Self::SpeculationExpiry | Self::Retirement | Self::Calm | Self::Scaling
        )
    }

    /// Its faults, from `from` on.
    pub(super) fn faults(self, nodes: u64, from: Duration, rng: &mut SmallRng) -> Vec<Fault> {
        let begins = from + ms(rng, CALM_MS);
        let mut series = Drawing::new(nodes, begins, rng);
        match self {
            Self::SlowGrant => {
                let slow = series.ms(2_000..4_000);
                let silent = series.ms(UNHEARD_MS);
                let by = series.ms(1_200..1_900);
                series.add(Kind::Lag, Duration::ZERO, slow + silent).lag = Lag {
                    by,
                    way: Way::FromNodes,
                };
                series.add(Kind::OneWay, slow, silent);
                series.add(Kind::StoreHold, slow, silent);
            }
            Self::OtherLeader => {
                let silent = series.ms(UNHEARD_MS);
                let (soon, lasts) = (series.ms(100..1_500), series.ms(500..1_500));
                series.add(Kind::Hold, Duration::ZERO, silent);
                series.add(Kind::StoreHold, Duration::ZERO, silent);
                // Even: it is to lead.
                series.add(Kind::Membership, soon, lasts).draw &= !1;
            }
            Self::Loss => {
                series.whom = Whom::Owner;
                for number in 0..LOSSES {
                    series.number = number;
                    let (alone, gone) = (series.ms(50..1_200), series.ms(300..2_000));
                    series.add(Kind::StoreCut, Duration::ZERO, alone + Duration::from_millis(20));
                    series.add(Kind::Crash, alone, gone);
                    let between = series.ms(BETWEEN_LOSSES_MS);
                    series.begins += between;
                }
            }
            Self::Handover => series.handovers(HANDOVERS),
            Self::LongHandover => series.handovers(LONG_HANDOVERS),
            Self::Speculation | Self::SpeculationExpiry => {
                (0..ROUNDS).for_each(|_| series.speculation(self == Self::SpeculationExpiry));
            }
            Self::Retirement => (0..ROUNDS).for_each(|_| series.retirement()),
            Self::Calm => (0..ROUNDS).for_each(|_| series.calm()),
            Self::Pressure => series.pressure(),
            Self::Unwell => series.unwell(),
            Self::Suspicion => (0..ROUNDS).for_each(|number| series.suspicion(number)),
            Self::FalseAlarm => series.false_alarm(),
            Self::WrongClock => series.wrong_clock(),
            Self::Outage => series.outage(nodes),
            Self::SlowCommit => series.slow_commit(nodes),
            Self::Scaling => (0..SCALINGS).for_each(|_| series.scaling()),
            Self::Succession | Self::SlowStart | Self::LostAnswer | Self::LateCreate => {
                (0..TAKEOVERS).for_each(|number| series.takeover(self, number));
            }
            Self::Absence => {
                let (alone, gone) = (series.ms(800..2_500), series.ms(7_000..10_000));
                let by = series.ms(500..1_500);
                series.add(Kind::Lag, Duration::ZERO, alone).lag = Lag {
                    by,
                    way: Way::ToClients,
                };
                series.add(Kind::Crash, alone, gone);
            }
            Self::Behind | Self::FarBehind => {
                let by = match self {
                    Self::Behind => series.ms(500..1_500),
                    _ => series.ms(2_200..2_900),
                };
                if self == Self::FarBehind {
                    // Nobody waits for it while the name changes hands.
                    series.whom = Whom::Bystander;
                }
                let lasts = series.ms(9_000..12_000);
                let way = Way::FromNodes;
                series.add(Kind::Lag, Duration::ZERO, lasts).lag = Lag { by, way };
            }
        }
        series.faults
    }
}

/// A series that is being drawn.
pub(super) struct Drawing<'a> {
    nodes: u64,
    pub begins: Duration,
    /// Faults with the same one hit the same node.
    pub number: usize,
    pub whom: Whom,
    pub rng: &'a mut SmallRng,
    pub faults: Vec<Fault>,
}

impl<'a> Drawing<'a> {
    pub fn new(nodes: u64, begins: Duration, rng: &'a mut SmallRng) -> Self {
        Self {
            nodes,
            begins,
            number: 0,
            whom: Whom::Follower,
            rng,
            faults: Vec::new(),
        }
    }

    pub fn ms(&mut self, range: Range<u64>) -> Duration {
        ms(self.rng, range)
    }

    fn pressure(&mut self) {
        self.whom = Whom::Owner;
        for number in 0..ROUNDS {
            self.number = number;
            let (kind, lasts) = ([Kind::Drain, Kind::Move][number % 2], self.ms(1_500..3_000));
            self.add(kind, Duration::from_secs(1), lasts);
            self.begins += lasts + Duration::from_secs(1);
        }
        // Until the channels are spread again.
        self.begins += progress::BOUND;
        self.number = ROUNDS;
        self.whom = [Whom::Follower, Whom::Leader][self.rng.random_range(0..2)];
        let cuts = [Kind::ForwardCut, Kind::ClusterCut];
        if let Some(kind) = cuts.get(self.rng.random_range(0..=cuts.len())) {
            self.add(
                *kind,
                Duration::ZERO,
                progress::GIVEN_UP_WITHIN + 2 * progress::BOUND,
            );
        }
    }

    fn suspicion(&mut self, number: usize) {
        self.number = number;
        let lasts = self.ms(1_500..3_000);
        let mut begins = Duration::ZERO;
        if number.is_multiple_of(2) {
            self.whom = [Whom::Follower, Whom::Owner][number / 2 % 2];
            self.add(Kind::Refuse, begins, lasts);
        } else {
            // Answers to its heartbeats take long, but not so long that it counts as silent.
            let (by, way) = (self.ms(1_000..1_400), Way::FromNodes);
            (self.whom, begins) = (Whom::Follower, by + self.ms(500..1_500));
            self.add(Kind::Lag, Duration::ZERO, begins + lasts).lag = Lag { by, way };
            // So that it refuses connections, and does not drop them.
            self.add(Kind::ClusterCut, begins, lasts).draw &= !(1 << 8);
        }
        // A seal would tell it that its channel has another owner.
        self.add(Kind::StoreHold, begins, lasts);
        let between = self.ms(2_000..3_000);
        self.begins += begins + lasts + between;
    }

    fn false_alarm(&mut self) {
        self.begins += false_alarm::SETTLES_WITHIN;
        for _ in 0..ROUNDS {
            self.add(Kind::Stall, Duration::ZERO, Duration::from_millis(10));
            let between = self.ms(1_000..1_500);
            self.begins += between;
        }
        for number in 1..=2 {
            (self.number, self.whom) = (number, Whom::OtherVoter(number));
            let lasts = self.ms(1_000..2_000);
            self.add(Kind::Refuse, Duration::ZERO, lasts).with = Some(Whom::Leader);
            self.begins += lasts + Duration::from_secs(2);
        }
    }

    fn unwell(&mut self) {
        let kind = Kind::UNWELL[self.rng.random_range(0..Kind::UNWELL.len())];
        self.whom = Whom::Node(self.rng.random_range(1..=self.nodes));
        self.add(kind, Duration::ZERO, unwell::lasts(kind));
        if matches!(kind, Kind::StaysStarting | Kind::Drain) {
            // It gets the leadership, as it could by an election.
            let elected = self.add(
                Kind::Membership,
                unwell::ELECTED_AFTER,
                Duration::from_millis(500),
            );
            (elected.series, elected.draw) = (None, 0);
        }
    }

    fn handovers(&mut self, (count, lasts): (usize, Range<u64>)) {
        for number in 0..count {
            let lasts = self.ms(lasts.clone());
            self.handover(number, lasts);
        }
    }

    /// One operator action, with a fault of the store, of the network or of the process on either side, or several.
    fn handover(&mut self, number: usize, lasts: Duration) {
        use Kind::{Crash, Hold, Lag, OneWay, Partition, Restart, StoreCut, StoreHold, StoreSlow};
        let acts = self.ms(100..400);
        let areas: [(&[Kind], u32); 3] = [
            (&[StoreCut, StoreCut, StoreCut, StoreCut, StoreHold, StoreSlow], 7),
            (&[Hold, Partition, OneWay, Lag], 1),
            (&[Crash, Restart], 1),
        ];
        // Streams are moved from or to the node whose store fails.
        let owner_loses_store = self.rng.random_ratio(2, 3);
        for (area, (kinds, in_eight)) in areas.into_iter().enumerate() {
            if !self.rng.random_ratio(in_eight, 8) {
                continue;
            }
            let kind = kinds[self.rng.random_range(0..kinds.len())];
            // The store mostly fails first, so that appends are waiting when the operator acts.
            let (after, is_owner) = if area == 0 {
                (self.ms(0..150), owner_loses_store)
            } else {
                (acts + self.ms(0..600), self.rng.random())
            };
            self.hit(number, is_owner);
            self.add(kind, after, lasts - after);
        }
        if self.rng.random_ratio(1, 6) {
            self.hit(number, true);
            self.add(Kind::Drain, acts, lasts - acts);
        } else {
            self.hit(number, owner_loses_store);
            let mut after = acts;
            for _ in 0..self.rng.random_range(1..4) {
                self.add(Kind::Move, after, Duration::from_millis(10));
                after += self.ms(50..500);
            }
        }
        let between = self.ms(1_500..3_000);
        self.begins += lasts + between;
    }

    /// A process starts while another one serves, and one of the two has a fault.
    fn takeover(&mut self, series: Series, number: usize) {
        use Kind::{LogCut, LogHold, Pause, Restart, StoreCut, StoreHold, Takeover};
        let moment = Duration::from_millis(10);
        let (kind, starts) = match series {
            Series::SlowStart => (Some(LogHold), Duration::ZERO),
            // Long enough for the owner to have a command.
            Series::LostAnswer => (Some(LogCut), self.ms(2_000..4_000)),
            Series::LateCreate => (Some(LogHold), self.ms(2_000..5_000)),
            _ => {
                let kinds = [StoreHold, StoreCut, Pause, Restart];
                let kind = kinds.get(self.rng.random_range(0..=kinds.len())).copied();
                (kind, self.ms(0..400))
            }
        };
        let lasts = starts + self.ms(SUCCEEDED_MS);
        let (old, new, third) = (3 * number, 3 * number + 1, 3 * number + 2);
        (self.number, self.whom) = match series {
            Series::SlowStart => (new, Whom::Bystander),
            _ => (old, Whom::Owner),
        };
        if let Some(kind) = kind {
            self.add(kind, Duration::ZERO, lasts);
        }
        (self.number, self.whom) = (new, Whom::Bystander);
        self.add(Takeover, starts, moment);
        if series == Series::Succession && self.rng.random() {
            // While the second one waits.
            let later = starts + self.ms(100..2_500);
            self.number = third;
            self.add(Takeover, later, moment);
        }
        // A starter whose takeover was late still has to wait.
        let between = self.ms(if series == Series::SlowStart {
            4_000..5_000
        } else {
            500..1_500
        });
        self.begins += lasts + between;
    }

    /// The next faults hit the node that owns a stream when the handover begins, or one that may get it.
    fn hit(&mut self, handover: usize, old_owner: bool) {
        self.number = 2 * handover + usize::from(old_owner);
        self.whom = if old_owner {
            Whom::Owner
        } else {
            Whom::Node(self.rng.random_range(1..=self.nodes))
        };
    }

    /// A fault that begins so long after the series, between the node and all that it is about.
    pub fn add(&mut self, kind: Kind, after: Duration, lasts: Duration) -> &mut Fault {
        let from = self.begins + after;
        let drawn = Fault::draw(kind, self.nodes, from, from + lasts, self.rng);
        self.faults.push(Fault {
            whom: Some(self.whom),
            others: Vec::new(),
            until: from + lasts,
            series: Some(self.number),
            ..drawn
        });
        self.faults.last_mut().expect("it was pushed")
    }
}

fn ms(rng: &mut SmallRng, range: Range<u64>) -> Duration {
    Duration::from_millis(rng.random_range(range))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn every_series_is_drawn_and_its_faults_can_be_there_together() {
        let mut rng = SmallRng::seed_from_u64(1);
        let workloads = [Workload::Watched, Workload::Recreate, Workload::Resting];
        let mut drawn = Vec::new();
        for workload in workloads.into_iter().cycle().take(1_000) {
            let handover = [Series::Handover, Series::LongHandover][rng.random_range(0..2)];
            let series = Series::draw(workload, &mut rng).unwrap_or(handover);
            let series = if rng.random() {
                series
            } else {
                Series::draw_elastic(&mut rng)
            };
            let faults = series.faults(3, Duration::from_secs(1), &mut rng);
            for (at, fault) in faults.iter().enumerate() {
                assert!(fault.from <= fault.until, "{series:?}");
                // Both parties of a move may crash.
                let is_apart = |other: &Fault| other.trigger.is_some() && other.whom != fault.whom;
                let mut others = faults[at + 1..].iter();
                assert!(
                    others.all(|other| !other.collides(fault) || is_apart(other)),
                    "{series:?}"
                );
            }
            if !drawn.contains(&series) {
                drawn.push(series);
            }
        }
        assert_eq!(drawn.len(), 13, "{drawn:?}");
    }
}
