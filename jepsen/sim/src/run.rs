//! One run: a cluster, its clients and its faults, all in this thread, all decided by one number.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use millrace_api::config::StorageClass;
use millrace_jepsen::live::judge::judge;
use millrace_jepsen::workload::{Workload, retention};
use millrace_raft::group::Meta;
use millrace_server::config::{EXPRESS_ZONES, MetadataMode};
use millrace_server::env::Ambient;
use rand::rngs::{SmallRng, StdRng};
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use turmoil::{Builder, Sim};

use crate::ambient::Machine;
use crate::backups::{Audit, Backups, Expiry, Oracle, Plan};
use crate::clients::{Clients, Phase, Seen};
use crate::cluster::{HTTP_PORT, Shape, SimNode, World, host};
use crate::faults::{CLIENTS, Faults, Kind, Series};
use crate::findings::Findings;
use crate::haste::Haste;
use crate::invariant::{Invariants, objects};
use crate::layout::Layout;
use crate::network::Wires;
use crate::recovery::{self, Disaster, Recovery};
use crate::releases::{self, Releases};
use crate::schedule::Schedule;
use crate::standalone::{self, Balancer, Standalone};
use crate::store::Store;
use crate::tenants::usage::Appends;
use crate::tenants::{self, Door, Tenants};
use crate::tight::Tight;
use crate::trace::{self, Trace};
use crate::zones::Zones;

/// Messages that one connection may have on their way.
const TCP_CAPACITY: usize = 10_000;
/// Between two looks at the invariants.
const LOOKS_EVERY: Duration = Duration::from_millis(100);
/// Between two comparisons of metadata and stores, in runs in which objects come and go.
const COMPARES_EVERY: Duration = Duration::from_secs(1);
/// Between two marks in the trace: where two runs part is found with them.
const MARKS_EVERY: Duration = Duration::from_millis(500);
/// Clients work undisturbed for so long at first.
const CALM: Duration = Duration::from_millis(500);
/// What a machine's clocks lose at most, in millionths. Leaders measure with one that loses nothing, and allow for leases
/// that last 1 % longer: 1 / (1 - 0.0099) = 1.01.
const DRIFT_PPM: i64 = 9_900;
/// What is drawn about zones depends on the seed with this.
const ZONES_SEED: u64 = 0x5a4f_4e45;
/// Mixed into the seed for the choice of a run with handovers.
const HANDOVER_SEED: u64 = 0x4841_4e44;
/// Mixed into the seed for the choice of a run in which zones are replaced by URL.
const RELOCATION_SEED: u64 = 0x5245_4c4f_4341;
/// Beyond the time for faults: no run takes longer than this.
const ENDS_WITHIN: Duration = Duration::from_secs(600);

/// What to run.
#[derive(Debug, Clone)]
pub struct Run {
    pub seed: u64,
    /// For so long things go wrong.
    pub disturbed: Duration,
    /// `None`: drawn.
    pub workload: Option<Workload>,
    /// Of all streams. `None`: drawn, or Express if the faults are about its zones.
    pub class: Option<StorageClass>,
    /// `None`: drawn, unless the class or the faults are given.
    pub metadata: Option<MetadataMode>,
    /// `None`: drawn.
    pub faults: Option<Vec<Kind>>,
    /// Besides them. `None`: drawn, unless somebody says what goes wrong.
    pub series: Option<Series>,
    /// Instead of faults that are drawn.
    pub schedule: Option<Schedule>,
    /// Of all faults only these, counted from 0.
    pub keep: Option<Vec<usize>>,
    /// Whether nodes do in seconds what takes them hours. `None`: drawn.
    pub haste: Option<bool>,
    /// Whether nodes ask for access tokens; see [`tenants`]. `None`: drawn.
    pub tenants: Option<bool>,
    /// Whether nodes have tiny limits. `None`: drawn, if the faults are.
    pub tight: Option<bool>,
    /// Whether backups are taken. `None`: drawn, if the faults are.
    pub backups: Option<bool>,
    /// `None`: drawn, if the class and the faults are.
    pub layout: Option<Layout>,
    /// Whether a majority is lost after the other faults; see [`recovery`]. `None`: drawn, if the faults and the workload are.
    pub recover: Option<bool>,
    pub nodes: u64,
    /// Mean pause of a client between two operations.
    pub pause: Duration,
    /// Of a client with a request.
    pub patience: Duration,
    /// Of the network and of every host. What is sent in one arrives in a later one: it is the least latency there is.
    /// Shorter ones tell apart what is closer together, for more work per simulated second.
    pub step: Duration,
    /// Histories of what is wrong stay there.
    pub out: PathBuf,
}

/// What came of it.
pub struct Outcome {
    pub workload: Workload,
    pub operations: u64,
    /// That were finished, and so verified and restored.
    pub backups: usize,
    pub findings: Vec<String>,
    /// Of streams with something wrong.
    pub histories: Vec<PathBuf>,
    pub simulated: Duration,
    pub healed_after: Duration,
    pub events: u64,
    pub hash: u64,
}

impl Run {
    /// Runs to the end. The working directory is where the machines' disks are: it must be empty.
    ///
    /// # Errors
    /// What kept the simulator itself from going on. That is no verdict, and never a good one.
    pub fn run(&self, trace: &Trace, findings: &Findings) -> anyhow::Result<Outcome> {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let draws_faults = self.faults.is_none() && self.schedule.is_none();
        let standalone = Standalone::draw(self.seed, self.wants_standalone()?);
        let is_cluster = standalone.is_none();
        let must_recover = self.recover == Some(true);
        // One ordinary run in three has an operator at work. Most of those have the workload that resends the most.
        let mut of_handovers = SmallRng::seed_from_u64(self.seed ^ HANDOVER_SEED);
        let hands_over =
            is_cluster && draws_faults && self.series.is_none() && of_handovers.random_ratio(1, 3);
        let handover = [Series::Handover, Series::LongHandover][of_handovers.random_range(0..2)];
        let series = hands_over.then_some(handover).or(self.series);
        let mixed = (hands_over && of_handovers.random_ratio(2, 3)).then_some(Workload::Mixed);
        let workload = self.workload.or(mixed).unwrap_or_else(|| draw_workload(&mut rng));
        let workload = match self.workload {
            None if must_recover && !recovery::suits(workload) => Workload::Many,
            _ => workload,
        };
        let wants_tight = match series {
            Some(series) if series.is_handover() => Some(of_handovers.random_ratio(7, 8)),
            _ => (!draws_faults).then_some(false),
        };
        let tight = Tight::draw(self.seed, self.tight.or(wants_tight), series);
        // What an owner has in memory is not looked up, and so not missed when it is gone.
        let wants_haste = (workload == Workload::Retention).then_some(true);
        let haste = Haste::draw(self.seed, self.haste.or(wants_haste));
        let mut drawn = SmallRng::seed_from_u64(rng.random());
        // Drawn apart, so that a run over one store does not depend on there being zones.
        let mut of_zones = SmallRng::seed_from_u64(self.seed ^ ZONES_SEED);
        let class = self.class.or(standalone.map(|_| StorageClass::Standard));
        let class = class.or(self.lacks_a_store().then_some(StorageClass::Express));
        let class = class.unwrap_or_else(|| self.draw_class(&mut of_zones));
        let series = series.or_else(|| match standalone {
            _ if !draws_faults => None,
            Some(_) => Series::draw_standalone(&mut drawn),
            None => Series::draw(workload, &mut drawn),
        });
        let mut kinds = self.faults.clone().unwrap_or_else(|| {
            if !is_cluster {
                return draw_kinds(Kind::STANDALONE.to_vec(), series, &mut drawn);
            }
            let mut kinds = draw_kinds(Kind::fair(), series, &mut drawn);
            if class == StorageClass::Express {
                let zones = Kind::of_zones();
                kinds.push(zones[of_zones.random_range(0..zones.len())]);
            }
            if self.schedule.is_none() && releases::draw(self.seed) && !must_recover && !self.lacks_a_store()
            {
                kinds.push(Kind::Release);
            }
            kinds
        });
        let is_upgraded = match self.schedule {
            Some(_) => self.has_planned(Kind::Release),
            None => kinds.contains(&Kind::Release),
        };
        // An earlier release may know neither a cell without a standard store nor the URL of a zone.
        let draws_zones = class == StorageClass::Express && draws_faults && !is_upgraded;
        let layout = self.layout.unwrap_or(match self.class {
            None if draws_zones => Layout::draw(self.seed, self.nodes),
            _ => Layout::Store,
        });
        if draws_zones {
            draw_relocation(self.seed, layout, &mut kinds);
        }
        let has = |kind| kinds.contains(&kind) || self.has_planned(kind);
        self.check_zones(class, layout, has)?;
        // The earlier release asks for no tokens.
        let has_tenants =
            !is_upgraded && tenants::draw(self.seed, self.tenants.or(must_recover.then_some(false)));
        // A recovery may undo the revocation of a token, and on own disks it needs new nodes.
        let can_recover = is_cluster
            && self.nodes >= 3
            && layout != Layout::Disks
            && recovery::suits(workload)
            && !is_upgraded
            && !has_tenants;
        ensure!(
            can_recover || !must_recover,
            "--recover requires a cluster of at least 3 nodes without own disks, tenants or an upgrade, and a workload that removes nothing"
        );
        let draws_recovery = draws_faults && self.workload.is_none() && recovery::draw(self.seed);
        let recovers = can_recover && self.recover.unwrap_or(draws_recovery);
        let mut disaster = recovers.then(|| Disaster::draw(self.seed, self.nodes));
        if has_tenants {
            tenants::prepare()?;
        }
        let shape = Shape {
            nodes: self.nodes,
            // A stream needs another channel to move to.
            channels: rng
                .random_range(1..=4)
                .max(if series.is_some_and(Series::is_handover) {
                    3
                } else {
                    1
                }),
            linger: Duration::from_millis(rng.random_range(1..20)),
            idle_timeout: Duration::from_millis(rng.random_range(500..5_000)),
            // A flush that waits for a failed store keeps its streams from moving.
            flush_interval: Duration::from_millis(rng.random_range(200..4_000))
                * if workload == Workload::Mixed && haste.is_none() {
                    20
                } else {
                    1
                },
            lease_ttl: series.and_then(Series::lease_ttl),
            haste,
            tight,
            tenants: has_tenants,
            standalone,
            layout,
            backups: Plan::draw(self.seed, self.backups.or((!draws_faults).then_some(false))),
        };
        trace.line(&format!(
            "seed {}, {workload:?}, {class:?}, {shape:?}, faults {kinds:?} and {series:?}",
            self.seed
        ));
        let planned = self.schedule.iter().flat_map(|schedule| &schedule.0);
        let planned = planned.map(|planned| planned.until).max().unwrap_or_default();
        let mut sim = network(&mut rng, self.step, self.disturbed.max(planned) + ENDS_WITHIN);
        let world = World {
            wires: Wires::new(trace.clone()),
            store: Store::new(rng.random(), trace.clone()),
            zones: match class {
                StorageClass::Standard => Zones::default(),
                StorageClass::Express if layout == Layout::Disks => Zones::default(),
                StorageClass::Express => {
                    Zones::new((0..EXPRESS_ZONES).map(|_| Store::new(of_zones.random(), trace.clone())))
                }
            },
            target: shape.backups.map(|plan| plan.target(trace)),
            trace: trace.clone(),
            findings: findings.clone(),
            releases: is_upgraded.then(|| Releases::new(self.seed, self.nodes, findings.clone())),
            balancer: Balancer::default(),
            recovery: Recovery::default(),
        };
        let mut nodes = (1..=self.nodes)
            .map(|number| {
                let machine = Machine::new(number, rng.random(), rng.random_range(-DRIFT_PPM..=0));
                let disk = Path::new(&format!("disk-{number}")).to_owned();
                SimNode::new(&mut sim, number, machine, shape, &world, disk)
            })
            .collect::<Vec<_>>();
        if let Some(standalone) = standalone {
            standalone.begin(&mut sim, &mut nodes);
        }
        let ready = Rc::new(Cell::new(class == StorageClass::Standard));
        let (phase, mut phases) = watch::channel(Phase::Starting);
        let seen = Rc::new(RefCell::new(Seen::default()));
        // The invariants cannot read `disk://` stores.
        let sees_stores = layout != Layout::Disks;
        // Sweeps may rest for days after a recovery.
        let left = haste
            .filter(|_| sees_stores && !recovers)
            .map(|_| objects::Left::default());
        let clocks_agree = !self.has_planned(Kind::ClockStep) && !kinds.contains(&Kind::ClockStep);
        let appends = Rc::new(Appends::default());
        let door = |node| Door::new(world.wires.clone(), format!("{}:{HTTP_PORT}", host(node)));
        let clients = Clients {
            world: world.clone(),
            tenants: has_tenants.then(|| Tenants {
                doors: (1..=self.nodes).map(door).collect(),
                seed: self.seed,
                appends: appends.clone(),
                findings: findings.clone(),
            }),
            nodes: self.nodes,
            workload,
            seed: rng.random(),
            pause: self.pause,
            patience: self.patience * tight.map_or(1, |tight| tight.patience_factor),
            clocks_agree,
            phase: phase.clone(),
            ready: ready.clone(),
            left: left.clone(),
            seen: seen.clone(),
        };
        sim.client(CLIENTS, async move {
            clients.run().await;
            Ok(())
        });

        // The end of an isolation would also end the partition that a recovery counts on.
        let may_isolate = is_cluster && !recovers;
        let backups = shape.backups.zip(world.target.clone());
        let mut backups =
            backups.map(|(plan, target)| Backups::new(plan, may_isolate, &mut sim, &world, target));
        let mut faults: Option<Faults> = None;
        let mut invariants = Invariants::default();
        let mut looked = Duration::ZERO;
        let mut compared = Duration::ZERO;
        let mut marked = Duration::ZERO;
        let lives = |nodes: &[SimNode]| nodes.iter().map(|node| node.lives).sum::<u64>();
        let mut lives_before = 0;
        loop {
            let over = sim.step().map_err(|error| anyhow::anyhow!("{error}"))?;
            let now = sim.elapsed();
            trace::set_step(now);
            world.stores(|store| store.step(now));
            if over && !backups.as_ref().is_some_and(Backups::are_pending) {
                break;
            }
            for node in &mut nodes {
                node.supervise(&mut sim, now);
                let releases = world.releases.as_ref();
                if let Some(due) = releases.and_then(|releases| releases.due(node.number, now)) {
                    trace.line(&format!("node {}: {due:?}", node.number));
                    node.start_anew(&mut sim);
                }
            }
            if !is_cluster {
                standalone::supervise(&mut sim, &mut nodes);
                invariants.check_bucket(&serving(&nodes), &world);
            }
            if phases.has_changed()? && *phases.borrow_and_update() == Phase::Working {
                lives_before = lives(&nodes);
                let (from, until) = (now + CALM, now + CALM + self.disturbed);
                let mut coming = match &self.schedule {
                    Some(schedule) => Faults::planned(schedule, self.nodes, now, &mut drawn),
                    None => Faults::draw(&kinds, series, self.nodes, from, until, &mut drawn),
                };
                if let Some(kept) = &self.keep {
                    coming.keep(kept);
                }
                faults = Some(coming);
            }
            if let Some(faults) = &mut faults
                && *phase.borrow() == Phase::Working
            {
                faults.step(now, &mut sim, &mut nodes, &world);
                if let Some(disaster) = disaster.as_mut().filter(|_| faults.are_over(now))
                    && disaster.step(now, &mut sim, &mut nodes, &world)
                {
                    invariants.begin_anew();
                }
                if faults.are_over(now) && disaster.as_ref().is_none_or(Disaster::is_over) {
                    trace.line("no fault any more");
                    phase.send_replace(Phase::Healed);
                }
            }
            if let Some(backups) = &mut backups {
                let phase = *phase.borrow();
                backups.step(now, phase, &mut sim, &nodes, &world);
            }
            if now >= looked + LOOKS_EVERY {
                looked = now;
                let mut serving = serving(&nodes);
                serving.retain(|(number, _)| !world.recovery.has_left_behind(*number));
                let clock = |number| {
                    let node = nodes.iter().find(|node| node.number == number && clocks_agree)?;
                    Some(node.machine.now_ms())
                };
                invariants.check(&serving, clock, trace, findings);
                let served = nodes.iter().filter_map(|node| Some((node.number, node.owned()?)));
                invariants.check_owners(&serving, &served.collect(), findings);
                if has_tenants {
                    invariants.check_usage(&serving, &appends, findings);
                }
                if class == StorageClass::Express {
                    ready.set(ready.get() || has_express(&serving));
                }
                if class == StorageClass::Express && sees_stores {
                    invariants.check_zones(now, &serving, &world.zones.all(), findings);
                }
            }
            if let Some(left) = left.as_ref().filter(|_| now >= compared + COMPARES_EVERY) {
                compared = now;
                invariants.check_objects(&serving(&nodes), &world, layout, left);
            }
            if now >= marked + MARKS_EVERY {
                marked = now;
                trace.line(&format!("mark {:016x}", trace.hash()));
            }
        }
        if !is_cluster {
            trace.line(&invariants.log_summary());
        } else if invariants.comparisons() == 0 {
            findings.add("replicas were never compared".into());
        }
        if class == StorageClass::Express && sees_stores && !invariants.zones_were_used() {
            findings.add("nothing was written to the Express zones".into());
        }
        if has_tenants {
            let no_life_was_lost = lives(&nodes) == lives_before;
            invariants.check_usage_at_end(&serving(&nodes), &appends, no_life_was_lost, findings);
        }
        let simulated = sim.elapsed();
        for node in &mut nodes {
            if node.is_on() {
                node.crash(&mut sim);
            }
        }
        let mut seen = seen.take();
        let operations: u64 = seen.tracks.iter().map(|(track, _)| track.recorder.len()).sum();
        if operations == 0 {
            findings.add("clients did nothing".into());
        }
        if world.recovery.has_losses() {
            trace.line("histories are not judged, for the recovery has reported a loss");
            seen.tracks.clear();
        }
        let backups = match backups {
            Some(backups) => {
                let audit = Audit {
                    oracle: oracle(&seen, workload, clocks_agree)?,
                    has_tenants,
                    has_express: class == StorageClass::Express,
                    clocks_agree,
                };
                backups.audit(audit, &mut sim, &nodes, &world)?
            }
            None => 0,
        };
        drop(sim);
        let histories = self.judged(&seen, findings)?;
        trace.line(&format!(
            "{operations} operations, {} objects, {} comparisons of replicas",
            world.store.objects(),
            invariants.comparisons()
        ));
        Ok(Outcome {
            workload,
            operations,
            backups,
            findings: findings.list(),
            histories,
            simulated,
            healed_after: seen.healed_after,
            events: trace.events(),
            hash: trace.hash(),
        })
    }

    /// Whether the options ask for a standalone node or for a cluster; `None` if they leave that to the seed.
    fn wants_standalone(&self) -> anyhow::Result<Option<bool>> {
        let planned = self.schedule.iter().flat_map(|schedule| &schedule.0);
        let kinds = self.faults.iter().flatten().copied();
        let kinds: Vec<Kind> = kinds.chain(planned.map(|planned| planned.kind)).collect();
        let is_needed = kinds.iter().any(|kind| kind.needs_standalone())
            || self.series.is_some_and(Series::needs_standalone);
        if !is_needed && self.metadata != Some(MetadataMode::Store) {
            let has_faults = self.faults.is_some() || self.schedule.is_some() || self.series.is_some();
            return Ok((has_faults
                || self.class.is_some()
                || self.metadata.is_some()
                || self.lacks_a_store()
                || self.recover == Some(true))
            .then_some(false));
        }
        ensure!(
            self.metadata != Some(MetadataMode::Disk),
            "these faults require --metadata store"
        );
        ensure!(
            self.class != Some(StorageClass::Express),
            "--class express requires --metadata disk"
        );
        ensure!(!self.lacks_a_store(), "this --layout requires --metadata disk");
        if let Some(kind) = kinds.iter().find(|kind| !Kind::STANDALONE.contains(kind)) {
            bail!("the fault {kind:?} requires --metadata disk");
        }
        if let Some(series) = self
            .series
            .filter(|it| !it.needs_standalone() && *it != Series::Loss)
        {
            bail!("the series {series:?} requires --metadata disk");
        }
        Ok(Some(true))
    }

    fn lacks_a_store(&self) -> bool {
        self.layout.is_some_and(|layout| layout != Layout::Store)
    }

    /// Refuses options about zones that do not go together. `has` tells the kinds of fault of the run.
    fn check_zones(
        &self,
        class: StorageClass,
        layout: Layout,
        has: impl Fn(Kind) -> bool,
    ) -> anyhow::Result<()> {
        ensure!(
            layout == Layout::Store || class == StorageClass::Express,
            "this --layout requires --class express"
        );
        ensure!(
            layout != Layout::Disks || self.nodes >= EXPRESS_ZONES as u64,
            "--layout disks requires at least {EXPRESS_ZONES} nodes"
        );
        ensure!(
            !has(Kind::ZoneReplaced) || (layout == Layout::Store && !has(Kind::ZoneRelocated)),
            "the fault zone-replaced requires --layout store, and cannot be combined with zone-relocated"
        );
        Ok(())
    }

    fn has_planned(&self, kind: Kind) -> bool {
        let mut planned = self.schedule.iter().flat_map(|schedule| &schedule.0);
        planned.any(|planned| planned.kind == kind)
    }

    fn draw_class(&self, rng: &mut SmallRng) -> StorageClass {
        let kinds = self.faults.iter().flatten().copied();
        let planned = self.schedule.iter().flat_map(|schedule| &schedule.0);
        let mut kinds = kinds.chain(planned.map(|planned| planned.kind));
        if kinds.any(Kind::is_of_zones) || rng.random() {
            StorageClass::Express
        } else {
            StorageClass::Standard
        }
    }

    /// Judges every stream; the histories of those with something wrong.
    fn judged(&self, seen: &Seen, findings: &Findings) -> anyhow::Result<Vec<PathBuf>> {
        std::fs::create_dir_all(&self.out).with_context(|| format!("cannot make {}", self.out.display()))?;
        let mut histories = Vec::new();
        for (number, (track, reads)) in seen.tracks.iter().enumerate() {
            let path = self.out.join(format!("history-{}-{number}", self.seed));
            let judged = judge(track, reads, &path)?;
            for text in &judged.findings {
                findings.add(format!("{}: {text}", judged.stream));
            }
            let history = path.with_extension("jsonl");
            if judged.findings.is_empty() {
                std::fs::remove_file(history)?;
            } else {
                histories.push(history);
            }
        }
        Ok(histories)
    }
}

fn network(rng: &mut StdRng, step: Duration, at_most: Duration) -> Sim<'static> {
    let most = Duration::from_millis(rng.random_range(2..30));
    Builder::new()
        .rng_seed(rng.random())
        .epoch(std::time::UNIX_EPOCH)
        .simulation_duration(at_most)
        .tick_duration(step)
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(most)
        .tcp_capacity(TCP_CAPACITY)
        .enable_random_order()
        .build()
}

fn serving(nodes: &[SimNode]) -> Vec<(u64, Meta)> {
    let serving = nodes.iter().filter_map(|node| Some((node.number, node.meta()?)));
    serving.collect()
}

/// Whether somebody serves streams of class Express.
fn has_express(serving: &[(u64, Meta)]) -> bool {
    let channels = serving
        .iter()
        .filter_map(|(_, meta)| meta.state().channels().ok());
    let mut channels = channels.flatten();
    channels.any(|channel| channel.class == StorageClass::Express && channel.activated)
}

/// What the clients' histories demand of a backup.
fn oracle(seen: &Seen, workload: Workload, clocks_agree: bool) -> anyhow::Result<Oracle> {
    let (instant, began) = seen.began.context("clients never began")?;
    let expiry = match workload {
        Workload::Retention if clocks_agree => Expiry::After(retention::STAYS),
        Workload::Retention => Expiry::After(Duration::ZERO),
        _ => Expiry::Never,
    };
    let tracks = seen.tracks.iter().map(|(track, _)| track);
    Oracle::new(tracks, expiry, |at| began + (at - instant))
}

/// Has zones replaced by URL in one run in four. Such a run replaces none by restarts, nor does one without a store.
fn draw_relocation(seed: u64, layout: Layout, kinds: &mut Vec<Kind>) {
    let drawn = SmallRng::seed_from_u64(seed ^ RELOCATION_SEED).random_ratio(1, 4);
    if drawn || (layout != Layout::Store && kinds.contains(&Kind::ZoneReplaced)) {
        kinds.retain(|kind| *kind != Kind::ZoneReplaced);
        kinds.push(Kind::ZoneRelocated);
    }
}

fn draw_workload(rng: &mut StdRng) -> Workload {
    use Workload::{
        Fenced, Followers, Many, Matched, Plain, Recreate, Resting, Retention, Sessions, Trims, Watched,
    };
    // Those that need the most to come together are drawn more often.
    let all = [
        Plain, Matched, Fenced, Sessions, Trims, Many, Followers, Recreate, Resting, Retention, Watched,
        Followers, Recreate, Resting, Retention, Watched, Recreate, Retention,
    ];
    all[rng.random_range(0..all.len())]
}

/// A few kinds: with all of them at once hardly anything gets done, and a series comes to nothing.
fn draw_kinds(mut kinds: Vec<Kind>, series: Option<Series>, rng: &mut SmallRng) -> Vec<Kind> {
    let keep = match series {
        // Names have to change hands within a moment.
        Some(Series::FarBehind) => 0,
        Some(_) => rng.random_range(0..=2),
        None => rng.random_range(1..=4),
    };
    while kinds.len() > keep {
        kinds.remove(rng.random_range(0..kinds.len()));
    }
    kinds
}

#[cfg(test)]
mod tests {
    use millrace_server::config::LeaseTiming;

    use super::*;

    #[test]
    fn clocks_lose_as_much_as_leases_allow_for_and_no_more() {
        let longer = 1.0 / (1.0 - DRIFT_PPM as f64 / 1e6) - 1.0;
        let allowed = LeaseTiming::default().drift;
        assert!(
            (0.99 * allowed..=allowed).contains(&longer),
            "{longer} of {allowed}"
        );
    }
}
