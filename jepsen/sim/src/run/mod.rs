//! One run: a cluster, its clients and its faults, all in this thread, all decided by one number.

mod draw;

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use millrace_api::config::StorageClass;
use millrace_jepsen::live::judge::judge;
use millrace_jepsen::workload::{Workload, retention};
use millrace_raft::group::Meta;
use millrace_server_base::env::Ambient;
use millrace_server_node::config::{EXPRESS_ZONES, FlushLimits, MetadataMode, Role};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use turmoil::{Builder, Sim};

use self::draw::Drawn;
use crate::ambient::Machine;
use crate::backups::{Audit, Backups, Expiry, Oracle};
use crate::clients::{Clients, Phase, Seen};
use crate::cluster::{HTTP_PORT, Shape, SimNode, World, host};
use crate::elastic::{self, Elastic};
use crate::events::{Events, Tally};
use crate::expiry::{self, Watchers};
use crate::false_alarm::FalseAlarms;
use crate::faults::{CLIENTS, Faults, Kind, Series};
use crate::findings::Findings;
use crate::invariant::{Ending, Invariants, Settling, calm, objects};
use crate::layout::Layout;
use crate::lifetimes::Builds;
use crate::network::Wires;
use crate::progress::Progress;
use crate::queues::Queues;
use crate::recovery::{Disaster, Recovery};
use crate::releases::Releases;
use crate::schedule::Schedule;
use crate::standalone::{self, Balancer};
use crate::store::Store;
use crate::tenants::usage::Appends;
use crate::tenants::{Door, Tenants};
use crate::trace::{self, Trace};
use crate::unwell::Unwell;
use crate::watches::Watches;
use crate::zones::Zones;

/// Messages that one connection may have on their way.
const TCP_CAPACITY: usize = 10_000;
/// Between two looks at the invariants.
pub const LOOKS_EVERY: Duration = Duration::from_millis(100);
/// Between two comparisons of metadata and stores, in runs in which objects come and go.
const COMPARES_EVERY: Duration = Duration::from_secs(1);
/// Between two marks in the trace: where two runs part is found with them.
const MARKS_EVERY: Duration = Duration::from_millis(500);
/// Clients work undisturbed for so long at first.
const CALM: Duration = Duration::from_millis(500);
/// What a machine's clocks lose at most, in millionths. Leaders measure with one that loses nothing, and allow for leases
/// that last 1 % longer: 1 / (1 - 0.0099) = 1.01.
const DRIFT_PPM: i64 = 9_900;
/// Beyond the time for faults: no run takes longer than this.
pub const ENDS_WITHIN: Duration = Duration::from_secs(600);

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
    /// Whether nodes ask for access tokens; see [`tenants`](crate::tenants). `None`: drawn.
    pub tenants: Option<bool>,
    /// See [`lifetimes`](crate::lifetimes). `None`: drawn, if the faults are.
    pub lifetimes: Option<bool>,
    /// See [`watches`](crate::watches). `None`: drawn, if the faults and the series are.
    pub watches: Option<bool>,
    /// The same for [`queues`](crate::queues).
    pub queues: Option<bool>,
    /// See [`erasure`](crate::erasure). `None`: drawn, if the faults are.
    pub erasure: Option<bool>,
    /// Whether nodes have tiny limits. `None`: drawn, if the faults are.
    pub tight: Option<bool>,
    /// Whether backups are taken. `None`: drawn, if the faults are.
    pub backups: Option<bool>,
    /// `None`: drawn, if the class and the faults are.
    pub layout: Option<Layout>,
    /// Whether a majority is lost after the other faults; see [`recovery`](crate::recovery). `None`: drawn, if the faults and the workload are.
    pub recover: Option<bool>,
    /// Whether streams move, channels retire, and workers and caches come and go all the time. `None`: drawn, if the faults
    /// are.
    pub elastic: Option<bool>,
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
    pub workload: String,
    pub operations: u64,
    /// That were finished, and so verified and restored.
    pub backups: usize,
    pub tally: Tally,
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
        let Drawn {
            workload,
            class,
            shape,
            is_upgraded,
            kinds,
            series,
            churns,
            has_guests,
            has_watches,
            has_queues,
            mut disaster,
            mut of_faults,
            mut of_zones,
        } = self.draw(&mut rng)?;
        let Shape {
            haste,
            tight,
            tenants: has_tenants,
            standalone,
            layout,
            ..
        } = shape;
        let (is_cluster, recovers) = (standalone.is_none(), disaster.is_some());
        let churn = if churns { ", churn" } else { "" };
        trace.line(&format!(
            "seed {}, {workload:?}, {class:?}, {shape:?}, faults {kinds:?}{churn} and {series:?}",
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
            events: Events::new(findings.clone()),
            watches: has_watches.then(|| Rc::new(Watches::new(self.seed, shape.flush_interval))),
            queues: has_queues.then(|| Rc::new(Queues::new(self.seed, shape.flush_interval))),
        };
        let members = self.nodes as usize;
        let mut nodes = (1..=self.nodes)
            .map(|number| (number, Role::Node))
            .chain(elastic::guests(self.nodes, layout).filter(|_| has_guests))
            .map(|(number, role)| {
                let machine = Machine::new(number, rng.random(), rng.random_range(-DRIFT_PPM..=0));
                let disk = Path::new(&format!("disk-{number}")).to_owned();
                SimNode::new(&mut sim, number, role, machine, shape, &world, disk)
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
        let has = |kind| kinds.contains(&kind) || self.has_planned(kind);
        // It may postpone deletions by weeks, but must not bring any forward.
        let has_wrong_clock = has(Kind::ClockWrong) || series == Some(Series::WrongClock);
        // Sweeps may rest for days after a recovery.
        let left = haste
            .filter(|_| sees_stores && !recovers && !has_wrong_clock)
            .map(|_| objects::Left::default());
        let clocks_agree = !has(Kind::ClockStep) && !has(Kind::Stall) && series != Some(Series::FalseAlarm);
        let appends = Rc::new(Appends::default());
        let door = |node| Door::new(world.wires.clone(), format!("{}:{HTTP_PORT}", host(node)));
        let progress = tight.filter(|_| series == Some(Series::Pressure));
        let progress = progress.map(|tight| Progress::new(self.nodes, tight.append_bytes, findings.clone()));
        let is_watched = series.is_some_and(Series::is_about_expiry) && clocks_agree && !recovers;
        let watchers = (is_watched && !is_upgraded).then(|| {
            Rc::new(Watchers {
                doors: (1..=self.nodes)
                    .map(|node| door(node).with_patience(expiry::PATIENCE))
                    .collect(),
                seed: self.seed,
                has_tokens: has_tenants,
                has_wrong_clock,
                availability: RefCell::default(),
                findings: findings.clone(),
                trace: trace.clone(),
            })
        });
        let unwell = (series == Some(Series::Unwell) && kinds.is_empty()).then(|| Unwell {
            current: Rc::default(),
            env: world.env(0, &Machine::new(0, self.seed, 0)),
            findings: findings.clone(),
        });
        let clients = Clients {
            unwell: unwell.clone(),
            watchers: watchers.clone(),
            progress: progress.clone(),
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
            patience: series.map_or(self.patience, |it| it.patience(workload, self.patience))
                * tight
                    .map_or(1, |tight| tight.patience_factor)
                    .max(series.map_or(1, Series::patience_factor)),
            clocks_agree,
            phase: phase.clone(),
            ready: ready.clone(),
            lifetimes: shape.lifetimes,
            // A recovery may undo a removal.
            erasure: shape.erasure.filter(|_| !recovers),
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
        let mut false_alarms =
            (series == Some(Series::FalseAlarm) && kinds.is_empty()).then(FalseAlarms::default);
        let flush_bytes = haste.map_or(FlushLimits::default().bytes, |haste| haste.flush_bytes);
        let mut settling = is_cluster.then(|| Settling {
            flush_bytes,
            chain_rows: haste
                .filter(|_| shape.elastic.is_none_or(Elastic::all_write_manifests))
                .map(|haste| haste.chain_rows),
            forgets: haste.is_none() && shape.lease_ttl.is_none(),
            deletes: !recovers && !has_wrong_clock,
            since: None,
        });
        let mut ending = (!has_wrong_clock).then(|| Ending::new(shape.flush_interval));
        // A recovery and a standalone node decide for themselves which processes run.
        let builds = |it| Builds::new(it, is_upgraded, is_cluster && !recovers);
        let mut builds = shape.lifetimes.map(builds);
        let mut formed: Option<Duration> = None;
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
            let is_done = over && !backups.as_ref().is_some_and(Backups::are_pending);
            if is_done && settling.is_none() && ending.is_none() {
                break;
            }
            let requests = world.take_requests();
            let events = world.events.take(&requests);
            // A recovered cell may use the name of an object that it does not know.
            if !world.recovery.has_begun() {
                invariants.check_requests(self.nodes, requests, findings);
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
                    Some(schedule) => Faults::planned(schedule, self.nodes, now, &mut of_faults),
                    None => Faults::draw(&kinds, series, self.nodes, from, until, &mut of_faults),
                };
                if churns {
                    coming.add_churn(has_guests, self.nodes, from, &mut of_faults);
                }
                if let Some(kept) = &self.keep {
                    coming.keep(kept);
                }
                faults = Some(coming);
            }
            if let Some(faults) = &mut faults
                && *phase.borrow() == Phase::Working
            {
                faults.step(&events, &mut sim, &mut nodes, &world);
                if let Some((progress, cut)) = progress.as_ref().zip(faults.cut_port()) {
                    progress.note(now, cut);
                }
                if let Some(unwell) = &unwell {
                    unwell.current.set(faults.unwell());
                }
                if let Some(disaster) = disaster.as_mut().filter(|_| faults.are_over(now)) {
                    let (members, guests) = nodes.split_at_mut(members);
                    for guest in guests.iter_mut().filter(|guest| !guest.is_free()) {
                        guest.dismiss(&mut sim, true);
                    }
                    if disaster.step(&events, &mut sim, members, &world) {
                        invariants.begin_anew();
                        world.events.begin_anew();
                        world.watches.iter().for_each(|it| it.begin_anew());
                    }
                }
                if let Some(builds) = &mut builds {
                    builds.step(faults.are_over(now), &mut sim, &mut nodes[..members], &world);
                }
                if faults.are_over(now)
                    && disaster.as_ref().is_none_or(Disaster::is_over)
                    && builds.as_ref().is_none_or(Builds::is_over)
                {
                    trace.line("no fault any more");
                    phase.send_replace(Phase::Healed);
                }
            }
            if let Some((watchers, faults)) = watchers.as_ref().zip(faults.as_ref()) {
                watchers.note(now, &nodes[..members], faults);
            }
            if let Some(backups) = &mut backups {
                let phase = *phase.borrow();
                backups.step(now, phase, &mut sim, &nodes[..members], &world);
            }
            if now >= looked + LOOKS_EVERY {
                looked = now;
                let mut serving = serving(&nodes);
                formed = formed.or((serving.len() >= members).then_some(now));
                serving.retain(|(number, _)| !world.recovery.has_left_behind(*number));
                let clock = |number| {
                    let node = nodes
                        .iter()
                        .find(|node| node.number == number && clocks_agree && !has_wrong_clock)?;
                    Some(node.machine.now_ms())
                };
                invariants.check(&serving, clock, trace, findings);
                if let Some((watches, faults)) = world.watches.as_ref().zip(faults.as_ref())
                    && let Err(wrong) = watches.step(now, faults.are_over(now), &serving, &nodes)
                {
                    findings.add(format!("watches: {wrong}"));
                }
                if let Some((queues, faults)) = world.queues.as_ref().zip(faults.as_ref()) {
                    queues.step(now, faults.are_over(now), &serving, &nodes)?;
                }
                if let (Some(judge), Some(faults), Some((_, meta))) =
                    (&mut false_alarms, &faults, serving.first())
                    && let Err(wrong) = judge.check(meta, faults)
                {
                    findings.add(format!("false alarm: {wrong}"));
                    false_alarms = None;
                }
                let served = nodes.iter().filter_map(|node| Some((node.number, node.owned()?)));
                invariants.check_owners(&serving, &served.collect(), findings);
                if is_done {
                    settling.take_if(|settling| has_settled(settling, now, &serving, &nodes, findings));
                }
                if is_done && settling.is_none() {
                    ending.take_if(|ending| has_ended(ending, now, &serving, findings));
                }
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
                // Its backlog is written at once.
                if workload != Workload::Lagging {
                    invariants.check_backlog(flush_bytes, &world);
                }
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
        let operations: u64 = seen.tracks.iter().map(|(track, _)| track.operations()).sum();
        if operations == 0 {
            findings.add("clients did nothing".into());
        }
        if world.recovery.has_lost_records() {
            trace.line("histories are not judged, for the recovery has reported an unavoidable loss");
            seen.tracks.clear();
        }
        let is_undisturbed = kinds.is_empty() && !churns && !recovers && tight.is_none() && backups.is_none();
        let has_no_conditions = matches!(
            workload,
            Workload::Mixed | Workload::Sessions | Workload::Many | Workload::Followers
        );
        if series == Some(Series::Calm) && is_undisturbed && has_no_conditions {
            calm::check(&seen, formed.unwrap_or_default(), findings);
        }
        let backups = match backups {
            Some(backups) => {
                let audit = Audit {
                    oracle: oracle(&seen, workload, clocks_agree)?,
                    has_tenants,
                    has_express: class == StorageClass::Express,
                    clocks_agree: clocks_agree && !has_wrong_clock,
                };
                backups.audit(audit, &mut sim, &nodes[..members], &world)?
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
            workload: format!("{workload:?}"),
            operations,
            backups,
            tally: world.events.tally(),
            findings: findings.list(),
            histories,
            simulated,
            healed_after: seen.healed_after,
            events: trace.events(),
            hash: trace.hash(),
        })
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

pub fn network(rng: &mut StdRng, step: Duration, at_most: Duration) -> Sim<'static> {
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

pub fn serving(nodes: &[SimNode]) -> Vec<(u64, Meta)> {
    let serving = nodes.iter().filter_map(|node| Some((node.number, node.meta()?)));
    serving.collect()
}

/// Whether the cell has come to rest by the metadata of the node that has applied most, or its time for that is over.
fn has_settled(
    settling: &mut Settling,
    now: Duration,
    serving: &[(u64, Meta)],
    nodes: &[SimNode],
    findings: &Findings,
) -> bool {
    let workers = nodes
        .iter()
        .filter(|node| node.role == Role::Worker && node.is_on());
    let workers = workers.count();
    let settled = match serving.iter().max_by_key(|(_, meta)| meta.applied_index()) {
        Some((_, newest)) => newest
            .state()
            .at_once(|view| settling.check(now, Some(&view), workers)),
        None => settling.check(now, None, workers),
    };
    settled.unwrap_or_else(|wrong| {
        findings.add(wrong.to_string());
        true
    })
}

/// Whether everything with a short life is gone and all usage is noted, or the time for that is over.
fn has_ended(ending: &mut Ending, now: Duration, serving: &[(u64, Meta)], findings: &Findings) -> bool {
    let ended = match serving.iter().max_by_key(|(_, meta)| meta.applied_index()) {
        Some((_, newest)) => newest.state().at_once(|view| ending.check(now, Some(&view))),
        None => ending.check(now, None),
    };
    ended.unwrap_or_else(|wrong| {
        findings.add(wrong.to_string());
        true
    })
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

#[cfg(test)]
mod tests {
    use millrace_server_node::config::LeaseTiming;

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
