//! Tests that misbehaving clients cannot harm a well-behaved tenant, on nodes that the harness starts on loopback.
//!
//! ```text
//!  kinds (calls, frames) ─► offender (over_tcp, over_http2) ─► crowd ─► nodes ◄─ tenant (traffic)
//!                                                                        ▲
//!                                                                      watch
//! ```
//!
//! First every kind is tried alone, to prove that the node takes it for what it is meant to be. Then each group of kinds
//! runs for one phase, and at last all run together. A phase ends only when its clients are connected and the tenant has
//! worked beside them, however slow the machine is. Then each of the `scripts` is a phase on new nodes.

mod calls;
mod crowd;
mod frames;
mod kinds;
mod offender;
mod over_http2;
mod over_tcp;
mod report;
pub(crate) mod request;
mod scripts;
mod setup;
mod tenant;
mod traffic;
pub(crate) mod watch;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use self::crowd::Crowd;
use self::kinds::{GROUPS, Kind, Token};
pub use self::offender::Tally;
use self::offender::{Offender, Pace};
pub use self::report::{Achieved, Memory, Phase, Report};
use self::scripts::{SCRIPTS, Script, Team};
use self::tenant::{STEP_TIMEOUT, Tenant};
use self::watch::Watch;
use crate::live::cluster::Cluster;
use crate::workload::Findings;

/// How much the resident size of a node may grow.
pub const MEMORY_BOUND_MIB: u64 = 896;

/// The `connections-max` of the nodes.
const CONNECTIONS_MAX: usize = 256;
/// How long a phase waits for all its connections. A node that is full may leave some in the kernel's queue.
const CONNECTS_WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);
/// The phase in which all groups run.
const ALL: &str = "all";

/// What to run.
#[derive(Debug, Clone)]
pub struct Run {
    /// The program `millrace`.
    pub program: PathBuf,
    /// An empty directory for data and logs.
    pub dir: PathBuf,
    /// Number of nodes.
    pub nodes: usize,
    /// The least time of all phases together.
    pub lasts: Duration,
    /// Only the kinds whose names begin with one of these; all if it is empty.
    pub only: Vec<String>,
    /// Connections, requests and pieces of 64 KiB per second, of all misbehaving clients together.
    pub rate: u32,
    /// How much the resident size of a node may grow.
    pub memory_bound_mib: u64,
    /// Decides the order of the clients and their pauses.
    pub seed: u64,
    /// Further arguments for each node.
    pub further: Vec<String>,
}

/// The nodes, and everything that judges them.
struct Stage {
    cluster: Cluster,
    nodes: Vec<SocketAddr>,
    tenant: Tenant,
    watch: Watch,
    findings: Findings,
}

impl Run {
    /// Runs all phases, or until the first with a finding. `told` hears of each when it is over.
    ///
    /// # Errors
    /// The harness could not go on, which is no verdict on the nodes.
    pub async fn run(&self, mut told: impl FnMut(&Phase)) -> anyhow::Result<Report> {
        ensure!(self.nodes > 0, "--nodes must be at least 1");
        ensure!(
            (1..=1_000_000).contains(&self.rate),
            "--rate must be from 1 to 1000000"
        );
        let kinds = self.kinds()?;
        let mut report = Report {
            seed: self.seed,
            ..Report::default()
        };
        if !kinds.is_empty() {
            report = self.run_kinds(kinds, &mut told).await?;
        }
        for (name, script) in SCRIPTS {
            if report.findings.is_empty() && self.selects(name) {
                let (phase, findings) = self.run_script(name, script).await?;
                told(&phase);
                report.phases.push(phase);
                report.findings = findings;
            }
        }
        Ok(report)
    }

    async fn run_script(&self, name: &'static str, script: Script) -> anyhow::Result<(Phase, Vec<String>)> {
        let run = Self {
            dir: self.dir.join(name),
            ..self.clone()
        };
        let (cluster, secrets) = setup::start(&run, scripts::flags()).await?;
        let mut stage = Stage::new(cluster, secrets.tenant, self.memory_bound_mib)?;
        let team = Team {
            node: stage.nodes[0],
            token: secrets.root,
        };
        let phase = stage.script(name, tokio::spawn(script(team))).await?;
        Ok((phase, stage.end().await?.1))
    }

    async fn run_kinds(&self, kinds: Vec<Kind>, told: &mut impl FnMut(&Phase)) -> anyhow::Result<Report> {
        let (cluster, mut secrets) =
            setup::start(self, vec![format!("--connections-max={CONNECTIONS_MAX}")]).await?;
        if kinds.iter().any(|kind| kind.needs == Token::Many) {
            secrets.issue_many(cluster.http(0)).await?;
        }
        let mut stage = Stage::new(cluster, secrets.tenant, self.memory_bound_mib)?;

        let mut rng = SmallRng::seed_from_u64(self.seed);
        let pace = Pace::per_second(self.rate);
        let mut offenders = Vec::new();
        for kind in kinds {
            for token in Token::ALL.into_iter().filter(|token| *token <= kind.needs) {
                let kind = secrets.sign(kind.clone(), token);
                if stage.is_good() {
                    stage.try_alone(&kind, token, pace.clone()).await;
                }
                offenders.push(Offender::new(kind, token, pace.clone(), rng.random()));
            }
        }

        let plan = phases(&offenders);
        let each = self.lasts / plan.len() as u32;
        let mut phases = Vec::new();
        for (name, mut members) in plan {
            if !stage.is_good() {
                break;
            }
            members.shuffle(&mut rng);
            let phase = stage.phase(name, &members, each).await?;
            told(&phase);
            phases.push(phase);
        }

        let (memory, findings) = stage.end().await?;
        let clients = offenders.iter().map(|offender| Achieved {
            kind: offender.kind.name.clone(),
            token: offender.token.name(),
            tally: offender.tally.lock().clone(),
        });
        Ok(Report {
            seed: self.seed,
            clients: clients.collect(),
            phases,
            memory,
            findings,
        })
    }

    fn kinds(&self) -> anyhow::Result<Vec<Kind>> {
        let mut kinds = kinds::all();
        for only in &self.only {
            let names: Vec<&str> = kinds
                .iter()
                .map(|kind| kind.name.as_str())
                .chain(SCRIPTS.map(|(name, _)| name))
                .collect();
            ensure!(
                names.iter().any(|name| name.starts_with(only.as_str())),
                "--only {only} matches no kind; use the beginning of one of: {}",
                names.join(", ")
            );
        }
        kinds.retain(|kind| self.selects(&kind.name));
        Ok(kinds)
    }

    fn selects(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| name.starts_with(only.as_str()))
    }
}

/// One phase for each group that has members, and one for all if there are several.
fn phases(offenders: &[Arc<Offender>]) -> Vec<(&'static str, Vec<Arc<Offender>>)> {
    let mut phases = Vec::new();
    for group in GROUPS {
        let members = offenders
            .iter()
            .filter(|offender| offender.kind.name.starts_with(group));
        let members: Vec<_> = members.cloned().collect();
        if !members.is_empty() {
            phases.push((group, members));
        }
    }
    if phases.len() > 1 {
        phases.push((ALL, offenders.to_vec()));
    }
    phases
}

impl Stage {
    fn new(cluster: Cluster, token: &'static str, bound_mib: u64) -> anyhow::Result<Self> {
        let findings = Findings::default();
        let nodes: Vec<_> = (0..cluster.len()).map(|node| cluster.http(node)).collect();
        Ok(Self {
            watch: Watch::start(&cluster, bound_mib, findings.clone())?,
            tenant: Tenant::start(&nodes, token, findings.clone()),
            cluster,
            nodes,
            findings,
        })
    }

    fn is_good(&self) -> bool {
        self.findings.list().is_empty()
    }

    /// Watches the nodes until the condition holds or there is a finding.
    async fn until(&mut self, condition: impl Fn(&Tenant) -> bool) {
        while self.is_good() && !condition(&self.tenant) {
            sleep(POLL).await;
            self.watch.sample(&mut self.cluster);
        }
    }

    /// Runs one request of a kind until it has the effect that it is meant to have.
    async fn try_alone(&mut self, kind: &Kind, token: Token, pace: Pace) {
        let single = Kind {
            connections: 1,
            requests: 1,
            pause: Duration::from_millis(200),
            ..kind.clone()
        };
        let offender = Offender::new(single, token, pace, 0);
        let mut tasks = JoinSet::new();
        offender.spawn(&self.nodes[..1], &mut tasks);
        let deadline = Instant::now() + STEP_TIMEOUT;
        self.until(|_| offender.is_proven() || Instant::now() >= deadline)
            .await;
        if self.is_good() && !offender.is_proven() {
            let tally = offender.tally.lock();
            self.findings.add(format!(
                "{} does not work alone: expected {:?}, got {tally:?}",
                offender.name(),
                kind.proof
            ));
        }
    }

    async fn phase(
        &mut self,
        name: &'static str,
        members: &[Arc<Offender>],
        lasts: Duration,
    ) -> anyhow::Result<Phase> {
        let began = Instant::now();
        let steps: u64 = self.tenant.steps().iter().sum();
        let before: Vec<Tally> = members.iter().map(|member| member.tally.lock().clone()).collect();
        let nodes = self.nodes.len();
        let are_connected = || {
            members.iter().zip(&before).all(|(member, before)| {
                // Each group has had its full size in its own phase. Together they share the rate, and grow slowly.
                let planned = if name == ALL {
                    1
                } else {
                    member.kind.connections * nodes
                };
                member.tally.lock().connections >= before.connections + planned as u64
            })
        };

        let crowd = Crowd::start(members.to_vec(), self.nodes.clone());
        self.until(|_| are_connected() || began.elapsed() >= CONNECTS_WITHIN)
            .await;
        self.until(|_| began.elapsed() >= lasts).await;
        let worked = self.tenant.steps();
        self.until(|tenant| tenant.has_worked_since(&worked)).await;
        crowd.stop().await?;

        self.watch.read_logs(&self.cluster)?;
        if self.is_good() {
            for (member, before) in members.iter().zip(&before) {
                // A client that is evicted before its request has done its part. Its trial has proved the request.
                if member.tally.lock().connections == before.connections {
                    self.findings
                        .add(format!("{} did nothing in phase {name}", member.name()));
                }
            }
        }
        let memory = self.watch.memory();
        Ok(Phase {
            name,
            seconds: began.elapsed().as_secs(),
            tenant_steps: self.tenant.steps().iter().sum::<u64>() - steps,
            peak_mib: memory.iter().map(|node| node.peak_mib).max().unwrap_or_default(),
        })
    }

    async fn script(
        &mut self,
        name: &'static str,
        script: JoinHandle<anyhow::Result<()>>,
    ) -> anyhow::Result<Phase> {
        let (began, mut peak_mib) = (Instant::now(), 0);
        while self.is_good() && !script.is_finished() {
            sleep(POLL).await;
            self.watch.sample(&mut self.cluster);
            peak_mib = peak_mib.max(self.watch.heap_mib());
        }
        script.abort();
        match script.await {
            Ok(Err(error)) => self.findings.add(format!("{name}: {error:#}")),
            Err(error) if error.is_panic() => return Err(error.into()),
            _ => {}
        }
        if peak_mib > scripts::MEMORY_MIB {
            let most = scripts::MEMORY_MIB;
            self.findings.add(format!(
                "{name}: a node with memory = {most}MiB had a heap of {peak_mib} MiB"
            ));
        }
        let worked = self.tenant.steps();
        self.until(|tenant| tenant.has_worked_since(&worked)).await;
        Ok(Phase {
            name,
            seconds: began.elapsed().as_secs(),
            tenant_steps: self.tenant.steps().iter().sum(),
            peak_mib,
        })
    }

    async fn end(mut self) -> anyhow::Result<(Vec<Memory>, Vec<String>)> {
        self.tenant.stop().await?;
        self.watch.sample(&mut self.cluster);
        self.watch.read_logs(&self.cluster)?;
        self.cluster.kill_all().await;
        Ok((self.watch.memory(), self.findings.list()))
    }
}
