//! What each kind of fault does when it is put in and taken away.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use turmoil::Sim;

use super::{CLIENTS, Fault, Kind, Lag, Way};
use crate::cluster::{CLUSTER_PORT, FORWARD_PORT, SimNode, World, host, members};
use crate::elastic::Hiring;
use crate::network::Barrier;
use crate::operator::{Errand, change_membership, move_a_stream, promote, restore_membership, send};
use crate::replacement::Replacement;
use crate::store::{Creates, ExitReason, Store};
use crate::zones::Lives;
use crate::{false_alarm, unwell};

impl Fault {
    pub(super) fn text(&self) -> String {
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
            Kind::StaysStarting => format!("node {node} starts without its stores"),
            Kind::WrongForward => format!("node {node} has a wrong forward-advertise"),
            Kind::WrongCluster => format!("node {node} has a wrong cluster-advertise"),
            Kind::CrashLoop => format!("node {node} crashes again and again"),
            Kind::Drain => format!("node {node} is drained"),
            Kind::Membership => format!("the membership of node {node} changes"),
            Kind::Hold => format!("what nodes {node} and {others:?} send each other is late"),
            Kind::Partition => format!("what nodes {node} and {others:?} send each other is lost"),
            Kind::OneWay => format!("what node {node} sends to {others:?} is lost"),
            Kind::Refuse => format!("connections between nodes {node} and {others:?} are refused"),
            Kind::Stall => "all machines are suspended".into(),
            Kind::ForwardCut => format!("nobody reaches the forward port of node {node}"),
            Kind::ClusterCut => format!("nobody reaches the cluster port of node {node}"),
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
            Kind::Moves => format!("node {node} is asked to move streams to and fro"),
            Kind::Retire => format!("node {node} is asked to retire a channel"),
            Kind::Echo => format!("node {node} proposes late copies of commands"),
            Kind::Worker => format!("a worker on node {node}, {}", self.departure()),
            Kind::Cache => {
                let bucket = Hiring::draw(self.draw).bucket;
                format!(
                    "a cache on node {node} with the {bucket:?} bucket, {}",
                    self.departure()
                )
            }
            Kind::Promote => format!("node {node} is to get a vote, if it is a worker"),
            Kind::ChunkHold => format!("chunks of node {node} are late"),
            Kind::ChunkCut => format!("chunks of node {node} are lost"),
            Kind::SegmentHold => format!("segment objects of node {node} are late"),
            Kind::Takeover => format!("a process starts on node {node}"),
            Kind::LogHold => format!("creates of node {node} in the metadata log are late"),
            Kind::LogCut => format!("node {node} loses the store after its next create in the metadata log"),
            Kind::ClockWrong => format!("the clock of node {node} is off by {} weeks", self.weeks_off()),
            Kind::ClockStep => format!("the clock of node {node} is set by {} ms", self.step_ms),
        }
    }

    pub(super) fn install(&self, sim: &mut Sim<'_>, nodes: &mut [SimNode], world: &World) {
        match self.kind {
            Kind::Crash | Kind::CrashAll => {
                for node in self.crashed(nodes) {
                    node.crash(sim);
                }
                if self.series.is_some() || self.was_triggered {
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
            Kind::RestartRolling | Kind::CrashLoop => {}
            Kind::StaysStarting => {
                world.stores(|store| store.cut_off(self.node, true));
                self.crashed(nodes).for_each(|node| node.start_anew(sim));
            }
            Kind::WrongForward | Kind::WrongCluster => self.crashed(nodes).for_each(|node| {
                node.mistake.set(Some(self.kind));
                node.ask_to_stop();
            }),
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
            Kind::Refuse => self.pairs(|a, b| world.wires.refuse((sim.lookup(a), sim.lookup(b)), true)),
            Kind::Stall => nodes
                .iter()
                .for_each(|node| node.machine.suspend(false_alarm::STALL)),
            Kind::ForwardCut | Kind::ClusterCut => {
                let barrier = [Barrier::Refuses, Barrier::Drops][(self.draw >> 8) as usize % 2];
                world.wires.bar(self.port(sim), barrier);
            }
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
            Kind::Moves => send(self.node, Errand::Tour(self.draw, self.until), nodes),
            Kind::Retire => send(self.node, Errand::Retire(self.draw), nodes),
            Kind::Echo => send(self.node, Errand::Echo(world.events.recent(self.draw)), nodes),
            Kind::Worker | Kind::Cache => {
                let hiring = Hiring::draw(self.draw);
                self.crashed(nodes).for_each(|node| node.hire(sim, hiring));
            }
            Kind::Promote => promote(self.node, nodes),
            Kind::ChunkHold => world.stores(|store| store.hold_creates(self.node, Creates::Chunks)),
            Kind::ChunkCut => world.stores(|store| store.lose_creates(self.node, Creates::Chunks)),
            Kind::SegmentHold => world.stores(|store| store.hold_creates(self.node, Creates::Segments)),
            Kind::LogHold => world.store.hold_creates(self.node, Creates::Log),
            // Afterwards either a held retry is answered first, or most likely a probe.
            Kind::LogCut => world
                .store
                .cut_off_after_log(self.node, self.draw.is_multiple_of(2)),
            Kind::ClockWrong => self.shift_clock(self.weeks_off(), nodes),
            Kind::ClockStep => {
                let stepped = nodes.iter().find(|node| node.number == self.node);
                stepped
                    .into_iter()
                    .for_each(|node| node.machine.step_clock(self.step_ms));
            }
        }
    }

    pub(super) fn remove(&self, sim: &mut Sim<'_>, nodes: &mut [SimNode], world: &World) {
        match self.kind {
            Kind::Crash | Kind::CrashAll | Kind::PowerLoss | Kind::PowerLossAll => {
                for node in self.crashed(nodes) {
                    node.start(sim);
                }
            }
            // They start again by themselves.
            Kind::Restart | Kind::RestartRolling | Kind::CrashLoop => {}
            Kind::StaysStarting => world.stores(|store| store.cut_off(self.node, false)),
            Kind::WrongForward | Kind::WrongCluster => self.crashed(nodes).for_each(|node| {
                node.mistake.set(None);
                node.start_anew(sim);
            }),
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
            Kind::Refuse => self.pairs(|a, b| world.wires.refuse((sim.lookup(a), sim.lookup(b)), false)),
            Kind::ForwardCut | Kind::ClusterCut => world.wires.unbar(self.port(sim)),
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
            // They end by themselves.
            Kind::Moves | Kind::Retire | Kind::Echo | Kind::Promote => {}
            Kind::Worker | Kind::Cache if self.stays() => {}
            Kind::Worker | Kind::Cache => {
                let is_killed = self.is_killed();
                self.crashed(nodes).for_each(|node| node.dismiss(sim, is_killed));
            }
            Kind::ChunkHold | Kind::ChunkCut => {
                world.stores(|store| store.release_creates(self.node, Creates::Chunks, sim.elapsed()));
            }
            Kind::SegmentHold => {
                world.stores(|store| store.release_creates(self.node, Creates::Segments, sim.elapsed()));
            }
            Kind::LogHold => world
                .store
                .release_creates(self.node, Creates::Log, sim.elapsed()),
            Kind::LogCut => {
                world.store.cut_off(self.node, false);
                world
                    .store
                    .release_creates(self.node, Creates::Log, sim.elapsed());
            }
            Kind::ClockWrong => self.shift_clock(-self.weeks_off(), nodes),
            // Clocks stay as they are.
            Kind::ClockStep | Kind::Stall => {}
        }
    }

    fn weeks_off(&self) -> i64 {
        [-5, -2, 2, 3, 5][(self.draw % 5) as usize]
    }

    fn shift_clock(&self, weeks: i64, nodes: &mut [SimNode]) {
        const WEEK_MS: i64 = 7 * 24 * 3_600_000;
        self.crashed(nodes)
            .for_each(|node| node.machine.step_clock(weeks * WEEK_MS));
    }

    fn port(&self, sim: &Sim<'_>) -> SocketAddr {
        let port = match self.kind {
            Kind::ForwardCut => FORWARD_PORT,
            _ => CLUSTER_PORT,
        };
        SocketAddr::new(sim.lookup(host(self.node)), port)
    }

    /// Whether a worker or cache runs until the end.
    fn stays(&self) -> bool {
        self.step_ms >= 1_000
    }

    /// Whether one that does not stay is killed, and not asked to stop.
    fn is_killed(&self) -> bool {
        self.step_ms < -1_000
    }

    fn departure(&self) -> &'static str {
        match () {
            () if self.stays() => "which stays",
            () if self.is_killed() => "which will be killed",
            () => "which will be asked to stop",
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
    pub(super) fn replace(&self, now: Duration, world: &World) -> Option<Replacement> {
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

    /// Crashes the node of a crash loop if that is due after `before`, and not after `now`.
    pub(super) fn crash_if_due(&self, before: Option<Duration>, sim: &mut Sim<'_>, nodes: &mut [SimNode]) {
        let life = |at: Duration| Some(at.checked_sub(self.from)?.as_millis() / unwell::LIFE.as_millis());
        if before.and_then(life) != life(sim.elapsed()) {
            self.crashed(nodes).for_each(|node| node.start_anew(sim));
        }
    }

    /// One node after the other has its turn while the fault lasts: whose begins behind `before`, and not behind `now`.
    pub(super) fn roll(&self, before: Option<Duration>, now: Duration, nodes: &[SimNode]) -> Option<u64> {
        let nodes = members(nodes);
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
