//! What kind of run a seed makes of the options that are left open.

use std::time::Duration;

use anyhow::{bail, ensure};
use millrace_api::config::StorageClass;
use millrace_jepsen::workload::Workload;
use millrace_server_node::config::{EXPRESS_ZONES, MetadataMode};
use rand::rngs::{SmallRng, StdRng};
use rand::{Rng, SeedableRng};

use super::Run;
use crate::backups::Plan;
use crate::cluster::Shape;
use crate::elastic::{self, Elastic};
use crate::erasure::Erasure;
use crate::faults::{Kind, Series};
use crate::haste::Haste;
use crate::layout::Layout;
use crate::lifetimes::Lifetimes;
use crate::recovery::{self, Disaster};
use crate::standalone::Standalone;
use crate::tight::Tight;
use crate::{queues, releases, tenants, watches};

/// What is drawn about zones depends on the seed with this.
const ZONES_SEED: u64 = 0x5a4f_4e45;
/// Mixed into the seed for the choice of a run with handovers.
const HANDOVER_SEED: u64 = 0x4841_4e44;
/// Mixed into the seed for the choice of a run in which zones are replaced by URL.
const RELOCATION_SEED: u64 = 0x5245_4c4f_4341;
/// Mixed into the seed for the choice of a series of an elastic cell.
const ELASTIC_SEED: u64 = 0x4f46_4645_5253;
/// Mixed into the seed for the choice of a run under pressure, and of a port that is cut.
const PROGRESS_SEED: u64 = 0x5052_4f47_5245;
/// Mixed into the seed for the choice of the workload `durable`.
const DURABLE_SEED: u64 = 0x4455_5241_424c;

/// Everything about a run that is decided before it begins.
pub struct Drawn {
    pub workload: Workload,
    pub class: StorageClass,
    pub shape: Shape,
    /// Whether nodes begin with the previous release.
    pub is_upgraded: bool,
    pub kinds: Vec<Kind>,
    pub series: Option<Series>,
    /// Whether the cell changes all the time, besides the faults.
    pub churns: bool,
    /// Whether there are machines for workers and caches.
    pub has_guests: bool,
    pub has_watches: bool,
    pub has_queues: bool,
    pub disaster: Option<Disaster>,
    /// Goes on to draw the faults.
    pub of_faults: SmallRng,
    /// Goes on to draw the seeds of the replica stores.
    pub of_zones: SmallRng,
}

impl Run {
    /// # Errors
    /// If the options do not go together.
    pub(super) fn draw(&self, rng: &mut StdRng) -> anyhow::Result<Drawn> {
        let draws_faults = self.faults.is_none() && self.schedule.is_none();
        let standalone = Standalone::draw(self.seed, self.wants_standalone()?);
        let is_cluster = standalone.is_none();
        let must_recover = self.recover == Some(true);
        let is_unspecified =
            draws_faults && self.series.is_none() && self.workload.is_none() && self.is_ordinary();
        let series = Series::draw_apart(self.seed);
        if series.is_some() && is_unspecified && is_cluster && self.nodes >= 3 && !must_recover {
            return Self {
                series,
                ..self.clone()
            }
            .draw(rng);
        }
        // Drawn apart, so that other seeds keep their runs.
        let draws_durable = draws_faults
            && self.series.is_none()
            && !must_recover
            && SmallRng::seed_from_u64(self.seed ^ DURABLE_SEED).random_ratio(1, 6);
        let chosen = self.workload.or(draws_durable.then_some(Workload::Durable));
        // One ordinary run in three has an operator at work. Most of those have the workload that resends the most.
        let mut of_handovers = SmallRng::seed_from_u64(self.seed ^ HANDOVER_SEED);
        let hands_over =
            is_cluster && draws_faults && self.series.is_none() && of_handovers.random_ratio(1, 3);
        let handover = [Series::Handover, Series::LongHandover][of_handovers.random_range(0..2)];
        // Of the other runs, one in three has a series of an elastic cell. The unused draw keeps the runs of saved seeds.
        let mut of_elastic = SmallRng::seed_from_u64(self.seed ^ ELASTIC_SEED);
        let (_, is_third): (bool, bool) = (of_elastic.random(), of_elastic.random_ratio(1, 3));
        let may_be_older = !must_recover
            && !self.lacks_a_store()
            && self.elastic != Some(true)
            && chosen != Some(Workload::Durable);
        let may_draw_series = is_cluster && draws_faults && self.series.is_none() && !hands_over;
        let is_elastic = may_draw_series && is_third && self.elastic != Some(false);
        let series = hands_over.then_some(handover).or(self.series);
        let series = series.or(is_elastic.then(|| Series::draw_elastic(&mut of_elastic)));
        // One in four of the remaining runs is under pressure, unless it is to be of another kind.
        let mut of_progress = SmallRng::seed_from_u64(self.seed ^ PROGRESS_SEED);
        let is_open = may_draw_series && !must_recover && chosen.is_none() && self.is_ordinary();
        let series = series.or((of_progress.random_ratio(1, 4) && is_open).then_some(Series::Pressure));
        let is_pressed = series == Some(Series::Pressure);
        // Nothing else goes wrong then, unless it is asked for.
        let is_calm =
            matches!(series, Some(Series::Calm | Series::Unwell | Series::FalseAlarm)) || is_pressed;
        let is_about_expiry = series.is_some_and(Series::is_about_expiry);
        let draws_faults = draws_faults && !is_calm && !is_about_expiry;
        let mixed = (hands_over && of_handovers.random_ratio(2, 3)).then_some(Workload::Mixed);
        let suited = series.and_then(|series| draw_workload_for(series, &mut of_elastic));
        let workload = chosen.or(mixed).or(suited);
        let workload = workload.unwrap_or_else(|| draw_workload(rng));
        let workload = match self.workload {
            None if must_recover && !recovery::suits(workload) => Workload::Many,
            _ => workload,
        };
        let wants_tight = match series {
            // Its appends are larger than the room for them would be.
            _ if workload == Workload::Skewed => Some(false),
            _ if is_pressed => Some(true),
            Some(series) if series.is_handover() => Some(of_handovers.random_ratio(7, 8)),
            _ => (!draws_faults).then_some(false),
        };
        let tight = Tight::draw(self.seed, self.tight.or(wants_tight), series);
        // What an owner has in memory is not looked up, and so not missed when it is gone.
        let wants_haste = matches!(workload, Workload::Retention | Workload::Skewed).then_some(true);
        let wants_haste = wants_haste.or(self.erasure.filter(|wanted| *wanted));
        let haste = Haste::draw(self.seed, self.haste.or(wants_haste)).map(|haste| haste.suit(workload));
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
            if is_calm {
                return Vec::new();
            }
            if is_about_expiry {
                // Steps of several clocks would move the cluster's time away from true time.
                let kinds = Kind::fair().into_iter().filter(|kind| *kind != Kind::ClockStep);
                return draw_kinds(kinds.collect(), series, &mut drawn);
            }
            if !is_cluster {
                return draw_kinds(Kind::STANDALONE.to_vec(), series, &mut drawn);
            }
            let mut kinds = draw_kinds(Kind::fair(), series, &mut drawn);
            if class == StorageClass::Express {
                let zones = Kind::of_zones();
                kinds.push(zones[of_zones.random_range(0..zones.len())]);
            }
            if of_progress.random_ratio(1, 6) {
                kinds.push([Kind::ForwardCut, Kind::ClusterCut][of_progress.random_range(0..2)]);
            }
            let may_upgrade = may_be_older && !series.is_some_and(Series::is_elastic);
            if self.schedule.is_none() && releases::draw(self.seed) && may_upgrade {
                kinds.push(Kind::Release);
            }
            kinds
        });
        let is_upgraded = match self.schedule {
            Some(_) => self.has_planned(Kind::Release),
            None => kinds.contains(&Kind::Release),
        };
        let is_newest = !is_upgraded;
        let draws_zones = class == StorageClass::Express && draws_faults && is_newest;
        let layout = self.layout.unwrap_or(match self.class {
            None if draws_zones => Layout::draw(self.seed, self.nodes),
            _ => Layout::Store,
        });
        if draws_zones {
            draw_relocation(self.seed, layout, &mut kinds);
        }
        let has = |kind| kinds.contains(&kind) || self.has_planned(kind);
        // With a schedule, the drawn kinds do not happen.
        let happens = |kind| self.has_planned(kind) || (self.schedule.is_none() && has(kind));
        self.check_zones(class, layout, happens)?;
        let has_tenants = is_newest
            && tenants::draw(
                self.seed,
                self.tenants.or((must_recover
                    || is_pressed
                    || matches!(
                        series,
                        Some(Series::SlowCommit | Series::Unwell | Series::FalseAlarm)
                    ))
                .then_some(false)),
            );
        // A recovery may undo the revocation of a token, and on own disks it needs new nodes.
        let can_recover = is_cluster
            && self.nodes >= 3
            && layout != Layout::Disks
            && recovery::suits(workload)
            && is_newest
            && !has_tenants;
        ensure!(
            can_recover || !must_recover,
            "--recover requires a cluster of at least 3 nodes without own disks, tenants or an upgrade, and a workload that removes nothing"
        );
        let draws_recovery = draws_faults && self.workload.is_none() && recovery::draw(self.seed);
        let recovers = can_recover && self.recover.unwrap_or(draws_recovery);
        let draws_churn = is_cluster && draws_faults && elastic::draw_churn(self.seed);
        let churns = self.elastic.unwrap_or(draws_churn);
        let needs_guests = has(Kind::Worker) || has(Kind::Cache) || series == Some(Series::Scaling);
        ensure!(
            is_newest || !needs_guests,
            "workers and caches require the newest cluster version from the start"
        );
        let has_guests = is_newest && (needs_guests || churns);
        let is_elastic = churns || has_guests || series.is_some_and(Series::is_elastic);
        let (are_alike, scales) = (recovers, series == Some(Series::Scaling));
        let elastic = is_elastic.then(|| Elastic::draw(self.seed, self.nodes, are_alike, scales));
        let disaster = recovers.then(|| Disaster::draw(self.seed, self.nodes, is_elastic));
        if has_tenants {
            tenants::prepare()?;
        }
        let shape = Shape {
            site: None,
            nodes: self.nodes,
            // A stream needs another channel to move to.
            channels: rng
                .random_range(1..=4)
                .max(if series.is_some_and(Series::is_handover) || is_pressed {
                    3
                } else {
                    1
                })
                // Streams need neighbours, and each worker brings as many channels again.
                .min(match workload {
                    Workload::Skewed => 1,
                    _ if is_elastic => 2,
                    _ => 4,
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
            has_default_timing: series == Some(Series::FalseAlarm),
            haste,
            tight,
            tenants: has_tenants,
            lifetimes: Lifetimes::draw(
                self.seed,
                self.lifetimes.or((!draws_faults).then_some(false)),
                is_upgraded,
            ),
            standalone,
            layout,
            backups: Plan::draw(self.seed, self.backups.or((!draws_faults).then_some(false))),
            elastic,
            erasure: None,
        };
        // Those workloads need their own size of flushes.
        let draws_erasure = draws_faults && !matches!(workload, Workload::Skewed | Workload::Lagging);
        let shape = Erasure::draw(
            self.seed,
            self.erasure.or((!draws_erasure).then_some(false)),
            shape,
        );
        let draws_consumers = draws_faults && self.series.is_none();
        Ok(Drawn {
            workload,
            class,
            shape,
            is_upgraded,
            kinds,
            series,
            churns,
            has_guests,
            has_watches: self
                .watches
                .unwrap_or(draws_consumers && watches::draw(self.seed)),
            has_queues: self.queues.unwrap_or(draws_consumers && queues::draw(self.seed)),
            disaster,
            of_faults: drawn,
            of_zones,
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
                || self.elastic == Some(true)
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
        ensure!(self.elastic != Some(true), "--elastic requires --metadata disk");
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

    /// Whether no option asks for a particular kind of run.
    fn is_ordinary(&self) -> bool {
        let wishes = [
            self.tenants,
            self.lifetimes,
            self.backups,
            self.elastic,
            self.watches,
            self.queues,
            self.erasure,
        ];
        !wishes.contains(&Some(true)) && self.tight.is_none() && self.layout.is_none()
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

    pub(super) fn has_planned(&self, kind: Kind) -> bool {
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
        Fenced, Followers, Many, Matched, Plain, Recreate, Resting, Retention, Sessions, Skewed, Trims,
        Watched,
    };
    // Those that need the most to come together are drawn more often.
    let all = [
        Plain, Matched, Fenced, Sessions, Trims, Many, Followers, Recreate, Resting, Retention, Watched,
        Followers, Recreate, Resting, Retention, Watched, Recreate, Retention, Skewed,
    ];
    all[rng.random_range(0..all.len())]
}

/// For a series that is drawn before the workload, one whose clients would notice most.
fn draw_workload_for(series: Series, rng: &mut SmallRng) -> Option<Workload> {
    use Workload::{
        Fenced, Followers, Many, Matched, Mixed, Plain, Recreate, Resting, Retention, Sessions, Skewed,
        Trims, Watched,
    };
    let all: &[Workload] = match series {
        Series::Speculation | Series::SpeculationExpiry => &[
            Mixed, Mixed, Sessions, Sessions, Many, Many, Plain, Matched, Fenced, Trims, Recreate, Followers,
            Watched, Skewed,
        ],
        Series::Retirement => &[
            Many, Many, Watched, Watched, Mixed, Resting, Recreate, Retention, Trims,
        ],
        Series::Calm | Series::Pressure => &[Mixed, Sessions, Many, Followers],
        Series::WrongClock => &[Plain, Plain, Retention, Trims],
        Series::Outage | Series::SlowCommit | Series::FalseAlarm => &[Plain, Followers],
        Series::Suspicion => &[Watched, Watched, Many, Followers, Matched],
        Series::Scaling => &[
            Many, Watched, Mixed, Sessions, Followers, Recreate, Retention, Trims,
        ],
        _ => return None,
    };
    Some(all[rng.random_range(0..all.len())])
}

/// A few kinds: with all of them at once hardly anything gets done, and a series comes to nothing.
fn draw_kinds(mut kinds: Vec<Kind>, series: Option<Series>, rng: &mut SmallRng) -> Vec<Kind> {
    let keep = match series {
        // Names have to change hands within a moment.
        Some(Series::FarBehind) => 0,
        // Most further faults postpone every expiry.
        Some(Series::SlowCommit) => 0,
        Some(series) if series.is_about_expiry() => rng.random_range(0..=1),
        Some(_) => rng.random_range(0..=2),
        None => rng.random_range(1..=4),
    };
    while kinds.len() > keep {
        kinds.remove(rng.random_range(0..kinds.len()));
    }
    kinds
}
