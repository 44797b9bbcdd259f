//! What goes wrong in a run, and when: drawn from the seed, put in between two steps, and taken away again.

mod ambush;
mod effects;
mod elastic;
mod expiry;
mod kind;
mod locations;
mod series;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use millrace_server_node::config::{EXPRESS_ZONES, Role};
use rand::Rng;
use rand::rngs::SmallRng;
use turmoil::Sim;

use self::ambush::{Ambushes, Trigger};
use crate::cluster::{SimNode, World, members};
use crate::events::Event;
use crate::replacement::Replacement;
use crate::schedule::{Planned, Schedule, Whom};
use crate::store::ExitReason;
use crate::unwell::UnwellNode;

pub use self::kind::Kind;
pub use self::series::Series;

/// The host that clients run on.
pub const CLIENTS: &str = "clients";
/// From the end of the last fault until nothing is left in a store that was replaced.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);
/// What is sent over a slow connection takes so much longer.
const LAG_MS: Range<u64> = 100..2_500;

/// A fault of a run.
#[derive(Debug, Clone)]
pub struct Fault {
    kind: Kind,
    /// Number of the node that it is about.
    node: u64,
    /// Who that is, if it is only known when the fault begins.
    whom: Option<Whom>,
    /// The only other one that it is about, likewise.
    with: Option<Whom>,
    /// The Express zone that it is about, from 0 on.
    zone: usize,
    /// The other nodes that it is about, where it is about connections.
    others: Vec<u64>,
    from: Duration,
    until: Duration,
    /// From `from` on it waits for this, and does not begin without it.
    trigger: Option<Trigger>,
    was_triggered: bool,
    trouble: ExitReason,
    step_ms: i64,
    lag: Lag,
    /// Of faults with the same number here, the later ones hit the node that the first one hit.
    series: Option<usize>,
    /// Whatever else has to be decided.
    draw: u64,
}

/// By how much longer something takes on its way.
#[derive(Debug, Clone, Copy)]
struct Lag {
    by: Duration,
    way: Way,
}

/// Between a node and whom, and in which direction.
#[derive(Debug, Clone, Copy)]
enum Way {
    ToNodes,
    FromNodes,
    ToClients,
}

/// All faults of a run.
pub struct Faults {
    coming: Vec<Fault>,
    ambushes: Ambushes,
    installed: Vec<Fault>,
    begun: Vec<Kind>,
    replacements: Vec<Replacement>,
    until: Duration,
    /// When `step` was called last.
    stepped: Option<Duration>,
    /// Whom the faults of each series hit.
    hit: BTreeMap<usize, u64>,
}

impl Faults {
    /// Draws faults of these kinds for the time from `from` to `until`. Those of the series are there in any case, and
    /// may take longer.
    pub fn draw(
        kinds: &[Kind],
        series: Option<Series>,
        nodes: u64,
        from: Duration,
        until: Duration,
        rng: &mut SmallRng,
    ) -> Self {
        let mut coming = series.map_or_else(Vec::new, |series| series.faults(nodes, from, rng));
        let last = coming.iter().map(|fault| fault.until).max();
        let until = until.max(last.unwrap_or(until));
        if kinds.contains(&Kind::StoreLies) {
            // All the time: when it matters, nobody knows before.
            let mut lies = Fault::draw(Kind::StoreLies, nodes, from, until, rng);
            lies.until = until;
            coming.push(lies);
        }
        let mut at = from;
        while !kinds.is_empty() {
            at += Duration::from_millis(rng.random_range(100..2_500));
            if at >= until {
                break;
            }
            let fault = Fault::draw(kinds[rng.random_range(0..kinds.len())], nodes, at, until, rng);
            if !coming.iter().any(|other| fault.collides(other)) {
                coming.push(fault);
            }
        }
        let next: Vec<_> = coming.iter().filter_map(Fault::next_relocation).collect();
        coming.extend(next);
        Self::new(coming, until)
    }

    fn new(mut coming: Vec<Fault>, until: Duration) -> Self {
        coming.sort_by_key(|fault| fault.from);
        Self {
            coming,
            ambushes: Ambushes::default(),
            installed: Vec::new(),
            begun: Vec::new(),
            replacements: Vec::new(),
            stepped: None,
            hit: BTreeMap::new(),
            until,
        }
    }

    /// Those that somebody has planned; what is not said of them is drawn.
    pub fn planned(schedule: &Schedule, nodes: u64, began: Duration, rng: &mut SmallRng) -> Self {
        let fault = |planned: &Planned| {
            let drawn = Fault::draw(planned.kind, nodes, began, began, rng);
            let zone = if planned.kind.is_of_a_zone_alone() {
                Some(planned.whom)
            } else {
                planned.with
            };
            let zone = match zone {
                Some(Whom::Node(number)) if planned.kind.is_of_zones() => {
                    (number.max(1) as usize - 1) % EXPRESS_ZONES
                }
                _ => drawn.zone,
            };
            Fault {
                whom: Some(planned.whom),
                with: planned.with,
                zone,
                others: Vec::new(),
                from: began + planned.from,
                until: began + planned.until,
                trigger: planned.on.map(Trigger::at_once),
                ..drawn
            }
        };
        let coming: Vec<Fault> = schedule.0.iter().map(fault).collect();
        let until = coming.iter().map(|fault| fault.until).max();
        Self::new(coming, until.unwrap_or(began))
    }

    /// Leaves out all but these, counted from 0.
    pub fn keep(&mut self, kept: &[usize]) {
        let mut index = 0;
        self.coming.retain(|_| {
            index += 1;
            kept.contains(&(index - 1))
        });
    }

    /// Puts in and takes away what is due. `events` are those of the last step.
    pub fn step(&mut self, events: &[Event], sim: &mut Sim<'_>, nodes: &mut [SimNode], world: &World) {
        let now = sim.elapsed();
        let (over, still) = self.installed.drain(..).partition(|fault| fault.until <= now);
        self.installed = still;
        let over: Vec<Fault> = over;
        for fault in over {
            world.trace.line(&format!("over: {}", fault.text()));
            fault.remove(sim, nodes, world);
        }
        for fault in self.ambushes.step(now, events, nodes, &world.trace) {
            let at = self.coming.partition_point(|other| other.from <= fault.from);
            self.coming.insert(at, fault);
        }
        while self.coming.first().is_some_and(|fault| fault.from <= now) {
            let mut fault = self.coming.remove(0);
            if fault.trigger.is_some() {
                self.ambushes.add(fault);
                continue;
            }
            // Until nothing is left in a former store, one more zone that is lost may take records with it.
            let is_early = !self.replacements.iter().all(Replacement::is_settled);
            if fault.kind == Kind::ZoneReplaced && is_early {
                world
                    .trace
                    .line("fault: none, for a zone that was replaced is not settled yet");
                continue;
            }
            if fault.kind == Kind::ZoneRelocated && is_early {
                // The cluster has to refuse it for as long as it needs the store, so that one is still there.
                fault.step_ms = fault.step_ms.abs();
                let is_same = |it: &Replacement| !it.is_settled() && it.number() as usize == fault.zone + 1;
                if self.replacements.iter().any(is_same) {
                    world.trace.line("fault: none, for this zone is being replaced");
                    continue;
                }
            }
            if fault.kind.needs_guests() && !fault.choose_a_free_machine(nodes) {
                world.trace.line("fault: none, for no machine is free");
                continue;
            }
            fault.whom = fault.whom.map(|whom| self.ambushes.follow(whom));
            fault.with = fault.with.map(|with| self.ambushes.follow(with));
            fault.choose(nodes, &mut self.hit);
            world.trace.line(&format!("fault: {}", fault.text()));
            fault.install(sim, nodes, world);
            if matches!(fault.kind, Kind::ZoneReplaced | Kind::ZoneRelocated) {
                self.replacements.extend(fault.replace(now, world));
            }
            self.begun.push(fault.kind);
            self.installed.push(fault);
        }
        for replacement in &mut self.replacements {
            replacement.step(now, nodes, world);
        }
        if now >= self.until + REPLACED_WITHIN {
            for replacement in self.replacements.drain(..).filter(|it| !it.is_settled()) {
                world
                    .findings
                    .add(format!("{REPLACED_WITHIN:?} after the last fault {replacement}"));
            }
        }
        let before = self.stepped.replace(now);
        for rolling in self.installed.iter().filter(|it| it.kind == Kind::RestartRolling) {
            let turn = rolling.roll(before, now, nodes);
            nodes
                .iter()
                .filter(|node| Some(node.number) == turn)
                .for_each(SimNode::ask_to_stop);
        }
        for looping in self.installed.iter().filter(|it| it.kind == Kind::CrashLoop) {
            looping.crash_if_due(before, sim, nodes);
        }
    }

    /// Takes away those that are there, before their time.
    pub fn end(self, sim: &mut Sim<'_>, nodes: &mut [SimNode], world: &World) {
        for fault in self.installed {
            fault.remove(sim, nodes, world);
        }
    }

    /// The port that nobody reaches now: the kind of fault, its node, and since when.
    pub fn cut_port(&self) -> Option<(Kind, u64, Duration)> {
        let cut = self.installed.iter().find(|fault| fault.kind.is_of_a_port())?;
        Some((cut.kind, cut.node, cut.from))
    }

    pub fn has_begun(&self, kind: Kind) -> bool {
        self.begun.contains(&kind)
    }

    /// The node that is unwell now.
    pub fn unwell(&self) -> Option<UnwellNode> {
        let fault = self.installed.iter().find(|it| Kind::UNWELL.contains(&it.kind))?;
        Some(UnwellNode {
            kind: fault.kind,
            node: fault.node,
            since: fault.from,
        })
    }

    /// Their time is over, and none is there.
    pub fn are_over(&self, now: Duration) -> bool {
        now >= self.until
            && self.coming.is_empty()
            && self.ambushes.is_empty()
            && self.installed.is_empty()
            && self.replacements.iter().all(Replacement::is_settled)
    }
}

impl Fault {
    fn draw(kind: Kind, nodes: u64, from: Duration, end: Duration, rng: &mut SmallRng) -> Self {
        let node = rng.random_range(1..=nodes);
        let everybody_else: Vec<u64> = (1..=nodes).filter(|other| *other != node).collect();
        // Mostly from all of them; now and then from one, so that the group has a way around.
        let others = if rng.random_ratio(1, 3) {
            vec![everybody_else[rng.random_range(0..everybody_else.len())]]
        } else {
            everybody_else
        };
        let lasts = if rng.random_ratio(1, 2) {
            rng.random_range(50..1_500)
        } else {
            rng.random_range(1_500..10_000)
        };
        // Nothing lasts but a start.
        let lasts = if matches!(kind, Kind::Release | Kind::Takeover | Kind::ZoneRelocated) {
            lasts / 5
        } else {
            lasts
        };
        let slow = match kind {
            Kind::StoreSlow | Kind::ZoneSlow => rng.random_range(5..60),
            _ => 0,
        };
        let flaky = match kind {
            Kind::StoreFlaky | Kind::ZoneFlaky => 0.3,
            _ => 0.0,
        };
        let whom = match rng.random_range(0..4) {
            _ if kind == Kind::Takeover => Some(Whom::Bystander),
            0 => Some(Whom::Leader),
            1 => Some(Whom::Owner),
            _ => None,
        };
        let trouble = ExitReason {
            fails: rng.random::<f64>() * flaky,
            loses_answer: rng.random::<f64>() * flaky,
            slow,
            lies: kind == Kind::StoreLies,
        };
        let step_ms = rng.random_range(-3_000..3_000);
        let draw: u64 = rng.random();
        let lag = Lag {
            by: Duration::from_millis(rng.random_range(LAG_MS)),
            way: match rng.random_range(0..5) {
                0..2 => Way::ToNodes,
                2..4 => Way::FromNodes,
                _ => Way::ToClients,
            },
        };
        Self {
            kind,
            node,
            // Every other time it is one who has most to lose.
            whom,
            with: None,
            others,
            from,
            until: (from + Duration::from_millis(lasts)).min(end),
            trigger: None,
            was_triggered: false,
            trouble,
            step_ms,
            lag,
            series: None,
            draw,
            zone: draw as usize % EXPRESS_ZONES,
        }
    }

    fn collides(&self, other: &Self) -> bool {
        let meets = other.until >= self.from && other.from <= self.until;
        meets && other.kind.collides(self.kind)
    }

    /// Every other replacement by URL is followed by one of another zone, before it can be complete.
    fn next_relocation(&self) -> Option<Self> {
        let draw = self.draw >> 8;
        let later = Duration::from_millis(draw % 700);
        (self.kind == Kind::ZoneRelocated && (draw >> 16).is_multiple_of(2)).then(|| Self {
            zone: (self.zone + 1) % EXPRESS_ZONES,
            from: self.from + later,
            until: self.until + later,
            draw,
            ..self.clone()
        })
    }

    /// For a worker or a cache; `false` if there is none.
    fn choose_a_free_machine(&mut self, nodes: &[SimNode]) -> bool {
        let role = match self.kind {
            Kind::Worker => Role::Worker,
            _ => Role::Cache,
        };
        let free = nodes.iter().find(|node| node.role == role && node.is_free());
        self.whom = None;
        self.node = free.map_or(0, |node| node.number);
        free.is_some()
    }

    fn choose(&mut self, nodes: &[SimNode], hit: &mut BTreeMap<usize, u64>) {
        // There is nothing to disturb on a machine without a process.
        if nodes
            .iter()
            .any(|node| node.number == self.node && node.is_idle())
        {
            self.whom.get_or_insert(Whom::Owner);
        }
        if let Some(whom) = self.whom {
            self.node = whom.number(nodes);
            if let Some(series) = self.series {
                let first = *hit.entry(series).or_insert(self.node);
                self.node = match self.kind {
                    // It would not lead for long.
                    Kind::Membership => third(nodes, first),
                    _ => first,
                };
            }
            let others = nodes.iter().map(|node| node.number);
            let others: Vec<u64> = others.filter(|other| *other != self.node).collect();
            // Members come first.
            let a_member = others[self.draw as usize % (members(nodes).len() - 1)];
            let with = self.with.map(|with| with.number(nodes));
            let with = with.map(|with| if with == self.node { a_member } else { with });
            self.others = match self.others.len() {
                _ if with.is_some() => with.into_iter().collect(),
                1 => vec![a_member],
                _ => others,
            };
        } else if self.others.len() > 1 {
            let guests = &nodes[members(nodes).len()..];
            self.others.extend(guests.iter().map(|guest| guest.number));
        }
    }
}

/// Who neither is this node nor leads, or else another node.
fn third(nodes: &[SimNode], but: u64) -> u64 {
    let leader = Whom::Leader.number(nodes);
    let others = members(nodes).iter().map(|node| node.number);
    let others = others.filter(|node| *node != but);
    let mut others = others.collect::<Vec<_>>();
    others.sort_by_key(|node| *node == leader);
    others.first().copied().unwrap_or(but)
}
