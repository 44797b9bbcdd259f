//! One node over many rounds, and all that it has acknowledged in them.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::StreamExt;
use millrace_client::{Basin, BasinConfig, ListOptions, StreamConfig};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Round;
use super::digest::Digest;
use super::fault::{Fault, PATIENCE};
use crate::live::cluster::{Cluster, Metadata, Plan};
use crate::live::report::{FaultReport, RoundReport};
use crate::live::run::{CLIENTS_END_WITHIN, basin_of, ended_by_themselves, judge_all, outcomes};
use crate::live::{BASIN, builder_of, way_to};
use crate::workload::{Pulse, Setting, Track};

/// The mean pause of a client between two operations.
const PAUSE: Duration = Duration::from_millis(10);

/// The log line of a start. Its field `state` is the slot of the state that was loaded.
const TOOK_OVER: &str = "took over the metadata log in the store";

pub(super) struct Job {
    cluster: Cluster,
    metadata: Metadata,
    /// The place of the process that serves.
    serving: usize,
    /// Of the rounds so far.
    tracks: Vec<Track>,
    /// Of those tracks, at the end of their round.
    digests: Vec<Digest>,
    /// Streams whose creation was acknowledged.
    created: BTreeSet<String>,
    seed: u64,
}

impl Job {
    pub async fn start(plan: Plan, metadata: Metadata, seed: u64) -> anyhow::Result<Self> {
        let mut cluster = Cluster::standalone_with(plan, metadata).await?;
        cluster.start_node(0)?;
        cluster.serves(0, PATIENCE).await?;
        let basin = builder_of(&cluster, 0).build()?.basin(BASIN)?;
        basin.ensure(BasinConfig::default()).await?;
        Ok(Self {
            cluster,
            metadata,
            serving: 0,
            tracks: Vec::new(),
            digests: Vec::new(),
            created: BTreeSet::new(),
            seed,
        })
    }

    pub async fn round(&mut self, round: Round) -> anyhow::Result<RoundReport> {
        let places = match round.fault {
            Fault::Kill => vec![self.serving],
            Fault::Suspend | Fault::Overlap => vec![self.serving, 1 - self.serving],
        };
        let basins = places.iter().map(|at| basin_of(&self.cluster, *at, round.seed));
        let basins = basins.collect::<anyhow::Result<Vec<_>>>()?;
        let pulse = Pulse::default();
        let (stop, stopped) = watch::channel(false);
        let setting = Setting {
            basins,
            ways: places.iter().map(|at| way_to(&self.cluster, *at)).collect(),
            prefix: format!("r{}-", round.number),
            seed: round.seed,
            pause: PAUSE,
            stop: stopped,
            pulse: pulse.clone(),
            clocks_agree: true,
        };
        let (disturbed, tracks, created) = {
            let disturbance = async {
                let disturbed = self.disturb(round, &pulse).await;
                stop.send_replace(true);
                disturbed
            };
            let mut stopping = setting.stop.clone();
            let clients = async {
                let over = async {
                    let _ = stopping.wait_for(|stop| *stop).await;
                    sleep(CLIENTS_END_WITHIN).await;
                };
                tokio::select! {
                    tracks = round.workload.run(setting.clone()) => Some(tracks),
                    () = over => None,
                }
            };
            tokio::join!(disturbance, clients, create_streams(&setting))
        };
        let silence = pulse.longest_silence();
        self.created.extend(created?);
        let mut findings = Vec::from_iter(disturbed.err().map(|error| format!("{error:#}")));
        let tracks = tracks.context("clients did not end")?.unwrap_or_else(|error| {
            findings.push(format!("the workload could not go on: {error}"));
            Vec::new()
        });
        findings.extend(ended_by_themselves(&mut self.cluster));
        let mut operations = 0;
        // Otherwise no process may be there to read from.
        if findings.is_empty() {
            let dir = self.cluster.plan().dir.join(format!("round-{:03}", round.number));
            for judged in judge_all(&dir, &tracks, &[self.basin()?], false).await? {
                operations += judged.operations;
                let stream = &judged.stream;
                findings.extend(judged.findings.iter().map(|text| format!("{stream}: {text}")));
            }
        }
        let report = RoundReport {
            round: round.number,
            workload: format!("{:?}", round.workload).to_lowercase(),
            fault: FaultReport {
                name: format!("{:?}", round.fault).to_lowercase(),
                state: "installed",
                target: format!("{} times", round.times),
                detail: String::new(),
                silence,
            },
            operations,
            outcomes: outcomes(&tracks),
            moves: 0,
            findings,
        };
        let stays = |track: &Track| !track.deleted && !track.may_vanish;
        for track in tracks.into_iter().filter(stays) {
            if report.findings.is_empty() {
                self.digests.push(Digest::of(&self.basin()?, &track).await?);
            }
            self.tracks.push(track);
        }
        Ok(report)
    }

    /// Injects the faults of the round, each after the serving process has acknowledged something.
    async fn disturb(&mut self, round: Round, pulse: &Pulse) -> anyhow::Result<()> {
        let mut rng = SmallRng::seed_from_u64(round.seed);
        for _ in 0..round.times {
            acknowledges(pulse).await?;
            sleep(Duration::from_millis(rng.random_range(0..1500))).await;
            ensure!(
                self.cluster.fallen().is_empty(),
                "the serving process ended by itself"
            );
            self.serving = round
                .fault
                .inject(&mut self.cluster, self.metadata, self.serving, &mut rng)
                .await?;
            // A node that says that it is ready answers at the first attempt.
            if let Some(digest) = self.digests.first() {
                digest.check(&self.basin()?).await.map_err(anyhow::Error::msg)?;
            }
        }
        acknowledges(pulse).await
    }

    /// Checks that later processes have lost nothing of earlier rounds, stops the node, and verifies and sweeps the store.
    /// Returns what is wrong.
    pub async fn finish(&mut self) -> anyhow::Result<Vec<String>> {
        // All other kills were under load.
        self.cluster.kill(self.serving).await?;
        self.cluster.start_node(self.serving)?;
        self.cluster.serves(self.serving, PATIENCE).await?;
        let (basin, mut findings) = (self.basin()?, Vec::new());
        for digest in &self.digests {
            findings.extend(digest.check(&basin).await.err());
        }
        let dir = self.cluster.plan().dir.join("end");
        for judged in judge_all(&dir, &self.tracks, &[basin], false).await? {
            let stream = &judged.stream;
            findings.extend(
                judged
                    .findings
                    .iter()
                    .map(|text| format!("{stream} at the end: {text}")),
            );
        }
        ensure!(
            !self.created.is_empty(),
            "no creation of a stream was acknowledged"
        );
        let patient = builder_of(&self.cluster, self.serving).build()?.basin(BASIN)?;
        let mut listed = std::pin::pin!(patient.streams(ListOptions::default()));
        while let Some(stream) = listed.next().await {
            self.created.remove(&stream?.name);
        }
        if let Some(first) = self.created.first() {
            let lost = self.created.len();
            findings.push(format!(
                "lost: {lost} streams whose creation was acknowledged, such as {first}"
            ));
        }
        self.cluster.stop(self.serving, PATIENCE).await?;
        let swept = self.verify_and_sweep().await;
        findings.extend(swept.err().map(|error| format!("{error:#}")));
        Ok(findings)
    }

    /// Everything that the metadata names is in the store, and one sweep leaves nothing else.
    async fn verify_and_sweep(&self) -> anyhow::Result<()> {
        self.storage(&["verify"]).await?;
        if self.metadata == Metadata::Disk {
            self.storage(&["sweep"]).await?;
            self.storage(&["verify"]).await?;
            let left = self.storage(&["sweep", "--dry-run"]).await?;
            ensure!(left.contains(": 0 orphans"), "after a sweep: {left}");
        }
        Ok(())
    }

    /// The output of `millrace storage` on the stopped node, which must succeed.
    async fn storage(&self, args: &[&str]) -> anyhow::Result<String> {
        let mut command = tokio::process::Command::new(&self.cluster.plan().program);
        command.arg("storage").args(args);
        command.args(["--store", &self.cluster.store.url(0)]);
        if self.metadata == Metadata::Disk {
            command.arg("--data-dir").arg(self.cluster.data_dir(self.serving));
        }
        let output = command.kill_on_drop(true).output().await?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "storage {args:?} failed: {said}");
        Ok(said)
    }

    /// How many processes have loaded a state, and not just the log. A short run writes none.
    pub fn starts_from_a_state(&self) -> usize {
        let has_state = |line: &&str| line.contains(TOOK_OVER) && !line.contains("\"state\":0");
        let count = |place| {
            let log = std::fs::read_to_string(self.cluster.log(place)).unwrap_or_default();
            log.lines().filter(has_state).count()
        };
        (0..self.cluster.len()).map(count).sum()
    }

    fn basin(&self) -> anyhow::Result<Basin> {
        basin_of(&self.cluster, self.serving, self.seed)
    }
}

async fn acknowledges(pulse: &Pulse) -> anyhow::Result<()> {
    let began = Instant::now();
    pulse.beats_again(PATIENCE).await;
    ensure!(
        began.elapsed() < PATIENCE,
        "no append was acknowledged for {PATIENCE:?}"
    );
    Ok(())
}

/// Creates streams through each place until the round is over, so that the metadata log grows and is compacted. Returns
/// those that were acknowledged.
async fn create_streams(setting: &Setting) -> anyhow::Result<Vec<String>> {
    let creators = setting.basins.iter().enumerate().map(async |(place, basin)| {
        let (mut created, mut number) = (Vec::new(), 0_u64);
        while !setting.is_over() {
            number += 1;
            let name = format!("{}created-{place}-{number}", setting.prefix);
            let stream = basin.stream(&name)?;
            match stream.create(StreamConfig::default()).await {
                Ok(_) => created.push(name),
                Err(_) => sleep(5 * PAUSE).await,
            }
        }
        anyhow::Ok(created)
    });
    Ok(futures::future::try_join_all(creators).await?.concat())
}
