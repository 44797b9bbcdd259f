//! A cell grows from three nodes to eight and shrinks again, because its load rises and falls.
//!
//! An autoscaler starts and stops workers by `millrace_workers_wanted` alone. Workers, a cache and the leader are killed
//! on the way. In the end the history of every stream is judged, as after a round of faults.

mod cell;
mod clients;
mod fleet;
mod report;

use std::time::Duration;

use anyhow::{Context, ensure};
use millrace_client::{BasinConfig, StorageClass, StreamConfig};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep, timeout};

use self::cell::Cell;
use self::clients::Clients;
use self::fleet::Fleet;
pub use self::report::Report;
use self::report::Sample;
use super::cluster::{Cluster, Plan};
use super::network::Network;
use super::run::{CLIENTS_END_WITHIN, basin_of, judge_all};
use super::{BASIN, admin, builder_of};

/// The nodes that the run begins and ends with.
pub const VOTERS: usize = 3;
const WORKERS_MAX: usize = 5;

/// They make a cell scale within seconds, at a load that two cores carry.
const SETTINGS: [(&str, &str); 8] = [
    ("--channels-in-use-min", "1"),
    ("--channel-load", "1MiB"),
    ("--scale-down-after", "15s"),
    ("--balance-interval", "500ms"),
    ("--idle-timeout", "2s"),
    ("--flush-interval", "5s"),
    ("--reader-grace", "5s"),
    ("--housekeeping-interval", "10s"),
];
/// The small appends per second for which the cell wants one node: 60 % of `channel-load`, at 16 KiB each.
const NODE_RATE: f64 = 0.6 * 1024.0 / 16.0;
const BASE_RATE: f64 = 1.2 * NODE_RATE;
const PEAK_RATE: f64 = 7.8 * NODE_RATE;

const SETTLES_WITHIN: Duration = Duration::from_secs(60);

/// What to run.
#[derive(Debug, Clone)]
pub struct Run {
    /// The voters.
    pub plan: Plan,
    /// Whether processes are killed.
    pub kills: bool,
    /// Decides everything that is not timing.
    pub seed: u64,
}

impl Run {
    /// `told` hears of every change.
    ///
    /// # Errors
    /// What kept the harness from going on. That is no verdict on the cell.
    pub async fn run(&self, mut told: impl FnMut(&str)) -> anyhow::Result<Report> {
        let cluster = self.cluster().await?;
        let (voters, began) = (
            (0..VOTERS).map(|node| cluster.http(node)).collect(),
            Instant::now(),
        );
        let clients = Clients::start(voters, BASE_RATE, self.seed, began).await?;
        let mut cell = Cell {
            cluster,
            workers: Fleet::new("worker"),
            caches: Fleet::new("cache"),
            report: Report::default(),
            began,
            rng: SmallRng::seed_from_u64(!self.seed),
            now: Sample {
                offered: BASE_RATE,
                ..Sample::default()
            },
            target: BASE_RATE,
            told: &mut told,
        };
        let mut findings = Vec::new();
        if let Err(error) = self.grow_and_shrink(&mut cell, &clients).await {
            findings.push(format!("{error:#}"));
        }
        let ended = timeout(CLIENTS_END_WITHIN, clients.end()).await;
        let (tracks, calls) = ended.context("the clients did not end")??;

        let cluster = &cell.cluster;
        let running = (0..VOTERS).filter(|node| cluster.runs(*node));
        let basins = running.map(|node| basin_of(cluster, node, self.seed));
        let basins = basins.collect::<anyhow::Result<Vec<_>>>()?;
        for judged in judge_all(&cluster.plan().dir.join("histories"), &tracks, &basins, false).await? {
            let stream = &judged.stream;
            findings.extend(judged.findings.iter().map(|text| format!("{stream}: {text}")));
        }
        if let Err(error) = admin::sound(cluster, SETTLES_WITHIN).await {
            findings.push(format!("at the end: {error:#}"));
        }
        let bytes_from_caches = cell.bytes_from_caches().await;
        if bytes_from_caches == 0 {
            findings.push("no cache served a page".to_owned());
        }
        findings.extend(stop_all(&mut cell.caches).await?);
        cell.cluster.kill_all().await;

        let mut report = cell.report;
        report.seed = self.seed;
        report.workers_started = cell.workers.started;
        report.bytes_from_caches = bytes_from_caches;
        report.findings = findings;
        report.judge(&calls);
        Ok(report)
    }

    async fn cluster(&self) -> anyhow::Result<Cluster> {
        ensure!(self.plan.nodes == VOTERS, "a scaling run has {VOTERS} voters");
        let plan = self.plan.clone().with_defaults(&SETTINGS);
        let cluster = Cluster::start(plan, Network::loopback("no node is cut off"), SETTLES_WITHIN).await?;
        admin::sound(&cluster, SETTLES_WITHIN).await?;
        let config = BasinConfig {
            default_stream_config: StreamConfig {
                storage_class: self.plan.zones.map(|_| StorageClass::Express),
                ..StreamConfig::default()
            },
            ..BasinConfig::default()
        };
        builder_of(&cluster, 0)
            .build()?
            .basin(BASIN)?
            .ensure(config)
            .await?;
        Ok(cluster)
    }

    /// An error is a finding: the cell did not do what it should.
    async fn grow_and_shrink(&self, cell: &mut Cell<'_>, clients: &Clients) -> anyhow::Result<()> {
        cell.watch(clients, 10).await?;
        let first = cell.now;
        ensure!(
            first.workers == 0 && first.channels >= VOTERS,
            "expected no worker and a channel for each voter at the base load: {first}"
        );

        cell.target = PEAK_RATE;
        if self.kills {
            let is_growing = |now: &Sample| now.busy_workers >= 2;
            cell.until(clients, "two workers take appends", is_growing)
                .await?;
            cell.kill_worker().await?;
        }
        let grown = "eight nodes are ready and every worker takes appends";
        let is_grown = |now: &Sample| now.nodes == VOTERS + WORKERS_MAX && now.busy_workers == WORKERS_MAX;
        cell.until(clients, grown, is_grown).await?;
        cell.watch(clients, 5).await?;
        if self.kills {
            cell.kill_cache().await?;
            // No kill explains an error in this time.
            cell.watch(clients, 5).await?;
            cell.kill_leader(clients).await?;
            cell.until(clients, grown, is_grown).await?;
        }

        cell.target = BASE_RATE;
        if self.kills {
            let is_shrinking = |now: &Sample| now.workers_wanted < WORKERS_MAX - 1;
            cell.until(clients, "two workers are not wanted", is_shrinking)
                .await?;
            cell.kill_worker().await?;
            cell.until(clients, "no worker is wanted", |now| now.workers_wanted == 0)
                .await?;
            // Channels are still retiring.
            cell.kill_leader(clients).await?;
        }
        let shrunk = "three nodes are left, with as many channels as at first";
        let is_shrunk = |now: &Sample| (now.nodes, now.workers, now.channels) == (VOTERS, 0, first.channels);
        cell.until(clients, shrunk, is_shrunk).await?;
        cell.watch(clients, 5).await?;
        let last = cell.now;
        ensure!(is_shrunk(&last), "the cell did not stay small: {last}");
        Ok(())
    }
}

/// Returns what was wrong with their ends.
async fn stop_all(fleet: &mut Fleet) -> anyhow::Result<Vec<String>> {
    let mut findings = fleet.reap();
    while !fleet.running.is_empty() {
        fleet.stop(0)?;
    }
    while fleet.processes() > 0 {
        sleep(Duration::from_millis(100)).await;
        findings.extend(fleet.reap());
    }
    Ok(findings)
}
