//! What goes wrong in a run, and when: drawn from the seed, put in between two steps, and taken away again.

mod kind;
mod series;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use millrace_server::config::EXPRESS_ZONES;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use turmoil::Sim;

use crate::cluster::{SimNode, World, host};
use crate::operator::{change_membership, move_a_stream, restore_membership};
use crate::replacement::Replacement;
use crate::schedule::{Planned, Schedule, Whom};
use crate::store::{ExitReason, Store};
use crate::zones::Lives;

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
    installed: Vec<Fault>,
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
            let collides = |other: &Fault| {
                let meets = other.until >= fault.from && other.from <= fault.until;
                meets && other.kind.collides(fault.kind)
            };
            if !coming.iter().any(collides) {
                coming.push(fault);
            }
        }
        let next: Vec<_> = coming.iter().filter_map(Fault::next_relocation).collect();
        coming.extend(next);
        coming.sort_by_key(|fault| fault.from);
        Self {
            coming,
            installed: Vec::new(),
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
                ..drawn
            }
        };
        let coming: Vec<Fault> = schedule.0.iter().map(fault).collect();
        let until = coming.iter().map(|fault| fault.until).max();
        Self {
            coming,
            installed: Vec::new(),
            replacements: Vec::new(),
            stepped: None,
            hit: BTreeMap::new(),
            until: until.unwrap_or(began),
        }
    }

    /// Leaves out all but these, counted from 0.
    pub fn keep(&mut self, kept: &[usize]) {
        let mut index = 0;
        self.coming.retain(|_| {
            index += 1;
            kept.contains(&(index - 1))
        });
    }

    /// Puts in and takes away what is due.
    pub fn step(&mut self, now: Duration, sim: &mut Sim<'_>, nodes: &mut [SimNode], world: &World) {
        let (over, still) = self.installed.drain(..).partition(|fault| fault.until <= now);
        self.installed = still;
        let over: Vec<Fault> = over;
        for fault in over {
            world.trace.line(&format!("over: {}", fault.text()));
            fault.remove(sim, nodes, world);
        }
        while self.coming.first().is_some_and(|fault| fault.from <= now) {
            let mut fault = self.coming.remove(0);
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
            fault.choose(nodes, &mut self.hit);
            world.trace.line(&format!("fault: {}", fault.text()));
            fault.install(sim, nodes, world);
            if matches!(fault.kind, Kind::ZoneReplaced | Kind::ZoneRelocated) {
                self.replacements.extend(fault.replace(now, world));
            }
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
    }

    /// Their time is over, and none is there.
    pub fn are_over(&self, now: Duration) -> bool {
        now >= self.until
            && self.coming.is_empty()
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
            trouble,
            step_ms,
            lag,
            series: None,
            draw,
            zone: draw as usize % EXPRESS_ZONES,
        }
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
            let with = self.with.map(|with| with.number(nodes));
            let with = with.map(|with| {
                if with == self.node {
                    others[self.draw as usize % others.len()]
                } else {
                    with
                }
            });
            self.others = match self.others.len() {
                _ if with.is_some() => with.into_iter().collect(),
                1 => vec![others[self.draw as usize % others.len()]],
                _ => others,
            };
        }
    }

    fn text(&self) -> String {
        let Self {
            kind, node, others, ..
        } = self;
        match kind {
            Kind::Crash => format!("crash of node {node}"),
            Kind::CrashAll => "crash of all nodes".into(),
            Kind::PowerLoss => format!("node {node} loses power"),
            Kind::PowerLossAll => "all nodes lose power".into(),
            Kind::Restart => format!("node {node} is asked to stop"),
            Kind::RestartRolling => "nodes are asked to stop, one after the other".into(),
            Kind::Release => format!("an upgrade goes on, or back on node {node}"),
            Kind::Pause => format!("node {node} is suspended"),
            Kind::StoreHold => format!("what node {node} and the store send each other is late"),
            Kind::Move => format!("node {node} is asked to move a stream"),
            Kind::Drain => format!("node {node} is drained"),
            Kind::Membership => format!("the membership of node {node} changes"),
            Kind::Hold => format!("what nodes {node} and {others:?} send each other is late"),
            Kind::Partition => format!("what nodes {node} and {others:?} send each other is lost"),
            Kind::OneWay => format!("what node {node} sends to {others:?} is lost"),
            Kind::Lag => {
                let Lag { by, way } = self.lag;
                match way {
                    Way::ToNodes => format!("what node {node} sends to {others:?} takes {by:?}"),
                    Way::FromNodes => format!("what node {node} is sent by {others:?} takes {by:?}"),
                    Way::ToClients => format!("what node {node} sends to clients takes {by:?}"),
                }
            }
            Kind::HoldClients => format!("what node {node} and clients send each other is late"),
            Kind::StoreFlaky | Kind::StoreSlow | Kind::StoreLies => {
                format!("the store has {:?}", self.trouble)
            }
            Kind::StoreCut => format!("node {node} does not reach the store"),
            Kind::StoreDown => "nobody reaches the store".into(),
            Kind::ZoneDark => format!("nobody reaches {}", self.zone_name()),
            Kind::ZoneReplaced => format!("{} is replaced, {}", self.zone_name(), self.farewell()),
            Kind::ZoneRelocated => format!("{} is replaced by URL, {}", self.zone_name(), self.farewell()),
            Kind::ZonesDark => format!("nobody reaches any zone but {}", self.zone_name()),
            Kind::ZoneCut => format!("node {node} does not reach {}", self.zone_name()),
            Kind::ZoneSlow | Kind::ZoneFlaky => format!("{} has {:?}", self.zone_name(), self.trouble),
            Kind::ZoneHold => {
                format!(
                    "what node {node} and {} send each other is late",
                    self.zone_name()
                )
            }
            Kind::Takeover => format!("a process starts on node {node}"),
            Kind::LogHold => format!("creates of node {node} in the metadata log are late"),
            Kind::LogCut => format!("node {node} loses the store after its next create in the metadata log"),
            Kind::ClockStep => format!("the clock of node {node} is set by {} ms", self.step_ms),
        }
    }

    fn install(&self, sim: &mut Sim<'_>, nodes: &mut [SimNode], world: &World) {
        match self.kind {
            Kind::Crash | Kind::CrashAll => {
                for node in self.crashed(nodes) {
                    node.crash(sim);
                }
                if self.series.is_some() {
                    // What clients were about to hear is lost with it.
                    let between = (sim.lookup(host(self.node)), sim.lookup(CLIENTS));
                    world.wires.reset(between);
                }
            }
            Kind::PowerLoss | Kind::PowerLossAll => {
                let mut rng = SmallRng::seed_from_u64(self.draw);
                for node in self.crashed(nodes) {
                    match node.lose_power(sim, &mut rng) {
                        Ok(bytes) => world
                            .trace
                            .line(&format!("node {} lost {bytes} bytes", node.number)),
                        Err(error) => world.findings.add(format!("the simulated disk: {error}")),
                    }
                }
            }
            Kind::Restart => self.crashed(nodes).for_each(|node| node.ask_to_stop()),
            // Whose turn it is depends on the time.
            Kind::RestartRolling => {}
            Kind::Release => self.change_release(nodes, world),
            Kind::Pause => {
                self.everybody(nodes, |a, b| sim.hold(a, b));
                world.stores(|store| store.hold(self.node));
            }
            Kind::StoreHold => self.stores(world, |store| store.hold(self.node)),
            Kind::Membership => change_membership(self.node, self.draw, nodes),
            Kind::Move => move_a_stream(self.node, self.draw, self.series.is_some(), nodes),
            Kind::Drain => self.crashed(nodes).for_each(|node| node.set_drained(true)),
            Kind::Hold => self.pairs(|a, b| sim.hold(a, b)),
            Kind::Partition => self.pairs(|a, b| sim.partition(a, b)),
            Kind::OneWay => self.pairs(|a, b| sim.partition_oneway(a, b)),
            Kind::Lag => self.lag(self.lag.by, sim, world),
            Kind::HoldClients => sim.hold(host(self.node), CLIENTS),
            Kind::StoreFlaky | Kind::StoreSlow | Kind::StoreLies => world.store.set_trouble(self.trouble),
            Kind::StoreCut => self.stores(world, |store| store.cut_off(self.node, true)),
            Kind::StoreDown => nodes
                .iter()
                .for_each(|node| world.store.cut_off(node.number, true)),
            Kind::ZoneDark | Kind::ZonesDark | Kind::ZoneCut => self.cut_zones(world, nodes, true),
            // That takes its time.
            Kind::ZoneReplaced | Kind::ZoneRelocated => {}
            Kind::ZoneSlow | Kind::ZoneFlaky => {
                self.zone(world)
                    .iter()
                    .for_each(|zone| zone.set_trouble(self.trouble));
            }
            Kind::ZoneHold => self.zone(world).iter().for_each(|zone| zone.hold(self.node)),
            Kind::Takeover => self.crashed(nodes).for_each(|node| node.start_anew(sim)),
            Kind::LogHold => world.store.hold_log(self.node),
            // Afterwards either a held retry is answered first, or most likely a probe.
            Kind::LogCut => world
                .store
                .cut_off_after_log(self.node, self.draw.is_multiple_of(2)),
            Kind::ClockStep => {
                let stepped = nodes.iter().find(|node| node.number == self.node);
                stepped
                    .into_iter()
                    .for_each(|node| node.machine.step_clock(self.step_ms));
            }
        }
    }

    fn remove(&self, sim: &mut Sim<'_>, nodes: &mut [SimNode], world: &World) {
        match self.kind {
            Kind::Crash | Kind::CrashAll | Kind::PowerLoss | Kind::PowerLossAll => {
                for node in self.crashed(nodes) {
                    node.start(sim);
                }
            }
            // They start again by themselves.
            Kind::Restart | Kind::RestartRolling => {}
            // It stays where it is.
            Kind::Move => {}
            Kind::Drain => self.crashed(nodes).for_each(|node| node.set_drained(false)),
            Kind::Release => {
                if self.finalizes() {
                    self.finalize(sim.elapsed(), nodes, world);
                }
                self.crashed(nodes).for_each(|node| node.orders.probe());
            }
            Kind::Pause => {
                self.everybody(nodes, |a, b| sim.release(a, b));
                let now = sim.elapsed();
                world.stores(|store| store.release(self.node, now));
            }
            Kind::StoreHold => self.stores(world, |store| store.release(self.node, sim.elapsed())),
            Kind::Membership => restore_membership(nodes),
            Kind::Hold => self.pairs(|a, b| sim.release(a, b)),
            Kind::Partition | Kind::OneWay => {
                self.pairs(|a, b| {
                    match self.kind {
                        Kind::OneWay => sim.repair_oneway(a, b),
                        _ => sim.repair(a, b),
                    }
                    let between: (IpAddr, IpAddr) = (sim.lookup(a), sim.lookup(b));
                    world.wires.reset(between);
                });
            }
            Kind::Lag => self.lag(Duration::ZERO, sim, world),
            Kind::HoldClients => sim.release(host(self.node), CLIENTS),
            Kind::StoreFlaky | Kind::StoreSlow | Kind::StoreLies => {
                world.store.set_trouble(ExitReason::default());
            }
            Kind::StoreCut => self.stores(world, |store| store.cut_off(self.node, false)),
            Kind::StoreDown => nodes
                .iter()
                .for_each(|node| world.store.cut_off(node.number, false)),
            Kind::ZoneDark | Kind::ZonesDark | Kind::ZoneCut => self.cut_zones(world, nodes, false),
            // It goes on by itself.
            Kind::ZoneReplaced | Kind::ZoneRelocated => {}
            Kind::ZoneSlow | Kind::ZoneFlaky => {
                let zone = self.zone(world);
                zone.iter()
                    .for_each(|zone| zone.set_trouble(ExitReason::default()));
            }
            Kind::ZoneHold => {
                let now = sim.elapsed();
                self.zone(world)
                    .iter()
                    .for_each(|zone| zone.release(self.node, now));
            }
            // The process stays.
            Kind::Takeover => {}
            Kind::LogHold => world.store.release_log(self.node, sim.elapsed()),
            Kind::LogCut => {
                world.store.cut_off(self.node, false);
                world.store.release_log(self.node, sim.elapsed());
            }
            // Clocks stay as they are.
            Kind::ClockStep => {}
        }
    }

    fn change_release(&self, nodes: &[SimNode], world: &World) {
        let Some(releases) = &world.releases else { return };
        let (number, program) = releases.change(self.node, self.goes_back());
        world
            .trace
            .line(&format!("node {number} has the {program:?} release now"));
        for node in nodes {
            node.orders.probe();
            if node.number == number {
                node.ask_to_stop();
            }
        }
    }

    /// Now and then another node goes back while it is asked whether it can follow, or just after.
    fn finalize(&self, now: Duration, nodes: &mut [SimNode], world: &World) {
        self.crashed(nodes).for_each(|node| node.orders.finalize());
        let other = self.node % nodes.len() as u64 + 1;
        if let Some(releases) = world.releases.as_ref().filter(|_| self.draw % 5 < 2) {
            releases.go_back(other, now + Duration::from_millis(self.draw % 64));
        }
    }

    /// One change in three is the way back to the earlier release.
    fn goes_back(&self) -> bool {
        self.draw.is_multiple_of(3)
    }

    /// Every other time.
    fn finalizes(&self) -> bool {
        self.step_ms < 0
    }

    fn zone_name(&self) -> String {
        format!("zone {}", self.zone + 1)
    }

    /// The zone's stores; none if there is no Express.
    fn zone(&self, world: &World) -> Lives {
        world.zones.of(self.zone)
    }

    /// Whether the store that is replaced has gone already.
    fn is_lost(&self) -> bool {
        self.step_ms < 0
    }

    fn farewell(&self) -> &'static str {
        if self.is_lost() {
            "which was lost"
        } else {
            "and used until then"
        }
    }

    /// Another store is there for the zone; `None` if there is no Express.
    fn replace(&self, now: Duration, world: &World) -> Option<Replacement> {
        let former = world.zones.of(self.zone).pop()?;
        if self.is_lost() {
            former.lose();
        }
        let store = Store::new(self.draw, world.trace.clone());
        let replacement = Replacement::new(self.zone as u32 + 1, former, now);
        if self.kind == Kind::ZoneRelocated {
            let url = world.zones.add(self.zone, store)?;
            return Some(replacement.by_url(url, self.draw.is_multiple_of(2)));
        }
        world.zones.replace(self.zone, store);
        Some(replacement)
    }

    /// Takes zones away from whom it is about, or gives them back.
    fn cut_zones(&self, world: &World, nodes: &[SimNode], cut: bool) {
        let (own, all_others) = (self.zone, self.kind == Kind::ZonesDark);
        let zones = world.zones.all().into_iter().enumerate();
        let zones = zones.filter(|(at, _)| (*at == own) != all_others);
        for zone in zones.flat_map(|(_, lives)| lives) {
            let whom = nodes.iter().map(|node| node.number);
            let whom = whom.filter(|number| self.kind != Kind::ZoneCut || *number == self.node);
            whom.for_each(|number| zone.cut_off(number, cut));
        }
    }

    fn crashed<'a>(&self, nodes: &'a mut [SimNode]) -> impl Iterator<Item = &'a mut SimNode> {
        let all = matches!(self.kind, Kind::CrashAll | Kind::PowerLossAll);
        let number = self.node;
        nodes.iter_mut().filter(move |node| all || node.number == number)
    }

    /// All that the node exchanges anything with.
    fn everybody(&self, nodes: &[SimNode], mut each: impl FnMut(&str, &str)) {
        let others = nodes.iter().map(|node| node.number);
        for other in others.filter(|other| *other != self.node) {
            each(&host(self.node), &host(other));
        }
        each(&host(self.node), CLIENTS);
    }

    /// One node after the other has its turn while the fault lasts: whose begins behind `before`, and not behind `now`.
    fn roll(&self, before: Option<Duration>, now: Duration, nodes: &[SimNode]) -> Option<u64> {
        let turn = ((self.until - self.from) / (nodes.len() as u32 + 1)).max(Duration::from_millis(1));
        let number = |at: Duration| {
            let since = at.checked_sub(self.from)?;
            u64::try_from(since.as_nanos() / turn.as_nanos()).ok()
        };
        let number_now = number(now)?;
        let begins = before.and_then(number) != Some(number_now);
        (begins && number_now < nodes.len() as u64).then_some(number_now + 1)
    }

    /// The store that it is about; all of them in a series, whatever class streams have.
    fn stores(&self, world: &World, each: impl Fn(&Store)) {
        match self.series {
            Some(_) => world.stores(each),
            None => each(&world.store),
        }
    }

    fn lag(&self, by: Duration, sim: &Sim<'_>, world: &World) {
        let lag = |from: &str, to: &str| world.wires.lag(sim.lookup(from), sim.lookup(to), by);
        match self.lag.way {
            Way::ToNodes => self.pairs(lag),
            Way::FromNodes => self.pairs(|node, other| lag(other, node)),
            Way::ToClients => lag(&host(self.node), CLIENTS),
        }
    }

    fn pairs(&self, mut each: impl FnMut(&str, &str)) {
        for other in &self.others {
            each(&host(self.node), &host(*other));
        }
    }
}

/// Who neither is this node nor leads, or else another node.
fn third(nodes: &[SimNode], but: u64) -> u64 {
    let leader = Whom::Leader.number(nodes);
    let others = nodes.iter().map(|node| node.number).filter(|node| *node != but);
    let mut others = others.collect::<Vec<_>>();
    others.sort_by_key(|node| *node == leader);
    others.first().copied().unwrap_or(but)
}
