//! Tests a standalone node: kills it under load and, if its metadata is in the store, has other processes take over.

mod digest;
mod fault;
mod job;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use self::fault::Fault;
use self::job::Job;
use super::cluster::{Metadata, Plan};
use super::report::{Report, RoundReport};
use crate::workload::Workload;

/// Faults within one history.
const FAULTS_PER_ROUND: u64 = 5;
/// Nodes flush, compact and delete within the short life of each process.
const HASTE: [&str; 7] = [
    "--flush-bytes=1MiB",
    "--flush-interval=300ms",
    "--reader-grace=300ms",
    "--housekeeping-interval=500ms",
    "--idle-timeout=1s",
    "--sweep-interval=1s",
    "--linger=5ms",
];

/// What to run.
#[derive(Debug, Clone)]
pub struct Run {
    /// The program `millrace`.
    pub program: PathBuf,
    /// Logs and histories go here.
    pub dir: PathBuf,
    /// The URL of a store, in which each job uses a new prefix; a directory if there is none.
    pub store: Option<String>,
    /// Takeovers need the metadata in the store.
    pub metadata: Metadata,
    /// Kills of a serving process.
    pub kills: u64,
    /// Takeovers from a suspended process.
    pub suspensions: u64,
    /// Takeovers from a running process.
    pub overlaps: u64,
    /// Nodes that share the rounds, each with a store of its own.
    pub jobs: usize,
    /// Decides everything that is not timing.
    pub seed: u64,
}

/// One history, and what happens during it.
#[derive(Debug, Clone, Copy)]
struct Round {
    number: u64,
    workload: Workload,
    fault: Fault,
    times: u64,
    seed: u64,
}

impl Run {
    /// Runs all rounds. `told` is called after each. A node's rounds end with its first finding.
    ///
    /// # Errors
    /// What kept the harness from going on.
    pub async fn run(&self, told: impl Fn(&RoundReport)) -> anyhow::Result<Report> {
        let (began, rounds) = (Instant::now(), self.rounds());
        ensure!(self.jobs > 0, "--jobs must be at least 1");
        ensure!(!rounds.is_empty(), "there is no fault to inject");
        let jobs = (0..self.jobs.min(rounds.len())).map(|job| {
            let own = rounds.iter().copied().skip(job).step_by(self.jobs);
            self.job(job, own.collect(), &told)
        });
        let mut report = Report::new(self.seed);
        report.rounds = try_join_all(jobs).await?.concat();
        report.rounds.sort_by_key(|round| round.round);
        report.took = began.elapsed();
        Ok(report)
    }

    async fn job(
        &self,
        number: usize,
        rounds: Vec<Round>,
        told: &impl Fn(&RoundReport),
    ) -> anyhow::Result<Vec<RoundReport>> {
        let plan = Plan {
            program: self.program.clone(),
            also: None,
            dir: self.dir.join(format!("job-{number}")),
            nodes: 2,
            election_timeout: Duration::ZERO,
            store: self.store.clone(),
            zones: None,
            clocks: false,
            channels: 2,
            further: HASTE.map(String::from).into(),
        };
        let mut job = Job::start(plan, self.metadata, self.seed).await?;
        let mut reports = Vec::new();
        for (at, round) in rounds.iter().enumerate() {
            let mut report = job.round(*round).await?;
            if report.findings.is_empty() && at + 1 == rounds.len() {
                report.findings = job.finish().await?;
                if self.metadata == Metadata::Store {
                    let starts = job.starts_from_a_state();
                    report.fault.detail = format!("{starts} starts of this node loaded a state");
                }
            }
            told(&report);
            let is_wrong = !report.findings.is_empty();
            reports.push(report);
            if is_wrong {
                break;
            }
        }
        Ok(reports)
    }

    fn rounds(&self) -> Vec<Round> {
        let mut rng = SmallRng::seed_from_u64(self.seed);
        let mut rounds = Vec::new();
        for (fault, mut left) in [
            (Fault::Kill, self.kills),
            (Fault::Suspend, self.suspensions),
            (Fault::Overlap, self.overlaps),
        ] {
            for workload in fault.workloads().iter().cycle() {
                let times = left.min(FAULTS_PER_ROUND);
                if times == 0 {
                    break;
                }
                left -= times;
                rounds.push(Round {
                    number: 0,
                    workload: *workload,
                    fault,
                    times,
                    seed: rng.random(),
                });
            }
        }
        rounds.shuffle(&mut rng);
        for (number, round) in (0..).zip(&mut rounds) {
            round.number = number;
        }
        rounds
    }
}
