//! After a run, every backup that the target has ever had is verified, restored and judged: also those that were pruned
//! since, that the nodes took by themselves, and that were finished by a process that died before it could say so.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use millrace_server_backup::archive::Archive;
use millrace_server_backup::format::{BackupId, Control, Manifest};
use rand::Rng;
use tokio::time::timeout;
use turmoil::Sim;

use super::Backups;
use super::history::{Stay, stays};
use super::oracle::Oracle;
use super::restored::{Cell, HOST, NODE, must_verify};
use crate::cluster::{SimNode, World};
use crate::store::Store;
use crate::trace;

/// The time to verify and restore one backup, and to use its node.
const WITHIN: Duration = Duration::from_secs(120);
/// A time that a node takes from the other nodes' clocks is ahead of these by no more than this.
const ESTIMATED_WITHIN_MS: u64 = 100;

/// What backups are judged by.
pub struct Audit {
    pub oracle: Oracle,
    pub has_tenants: bool,
    pub has_express: bool,
    /// Whether no wall clock was ever set.
    pub clocks_agree: bool,
}

/// All that is known of the run.
struct Known {
    audit: Audit,
    /// When the backups began that an operator was told of.
    confirmed: BTreeMap<BackupId, Duration>,
    /// See [`Backups::clocks`].
    clocks: Vec<(Duration, u64)>,
}

/// The audit of one manifest.
struct Job {
    known: Rc<Known>,
    id: BackupId,
    /// When the manifest arrived.
    ended: Duration,
    /// What the target held for as long as it had the manifest.
    target: Store,
    cell: Cell,
}

/// Whether there was a backup, and not just the mark of one that was given up.
type Outcome = anyhow::Result<bool>;

impl Backups {
    /// Audits all backups, while no process of the run is left. Returns how many there were.
    ///
    /// # Errors
    /// What kept the simulator itself from going on.
    pub fn audit(
        mut self,
        audit: Audit,
        sim: &mut Sim<'_>,
        nodes: &[SimNode],
        world: &World,
    ) -> anyhow::Result<usize> {
        self.pruner.kill(sim);
        let confirmed = nodes.iter().flat_map(|node| node.backups.confirmed());
        let known = Rc::new(Known {
            audit,
            confirmed: confirmed.map(|it| (it.id, it.began)).collect(),
            clocks: self.clocks,
        });
        let auditor = Auditor::new(sim);
        // When each was deleted.
        let mut backups = BTreeMap::new();
        for Stay {
            key,
            created,
            deleted,
            objects,
        } in stays(&self.target.changes())
        {
            let Some(Control::Manifest(id)) = Control::parse(&key) else {
                bail!("{key} is not the key of a manifest");
            };
            let job = Job {
                known: known.clone(),
                id,
                ended: created,
                target: Store::new(self.rng.random(), world.trace.clone()).holding(objects),
                cell: Cell::draw(&known.audit, world, &mut self.rng),
            };
            match auditor.run(job, sim)? {
                Ok(false) => continue,
                Ok(true) => world.trace.line(&format!("backup {id} is restored")),
                Err(wrong) => world.findings.add(format!("backup: {id}: {wrong:#}")),
            }
            backups.insert(id, (created, deleted));
        }
        for id in known.confirmed.keys().filter(|id| !backups.contains_key(*id)) {
            world.findings.add(format!(
                "backup: {id} was reported as finished, and has no manifest"
            ));
        }
        for (id, (_, deleted)) in &backups {
            let mut later = backups.range(*id..).skip(1);
            if deleted.is_some_and(|deleted| !later.any(|(_, (created, _))| *created <= deleted)) {
                world
                    .findings
                    .add(format!("backup: {id} was pruned while it was the newest"));
            }
        }
        Ok(backups.len())
    }
}

/// The machine on which backups are restored. Each of its processes does one job.
#[derive(Clone, Default)]
struct Auditor {
    job: Rc<RefCell<Option<Job>>>,
    outcome: Rc<RefCell<Option<Outcome>>>,
}

impl Auditor {
    fn new(sim: &mut Sim<'_>) -> Self {
        let auditor = Self::default();
        let machine = auditor.clone();
        sim.host(HOST, move || {
            let (job, outcome) = (machine.job.take(), machine.outcome.clone());
            async move {
                trace::begin_process(NODE);
                if let Some(job) = job {
                    let done = timeout(WITHIN, job.run()).await;
                    let done = done.unwrap_or_else(|_| Err(anyhow!("it is not in use after {WITHIN:?}")));
                    outcome.replace(Some(done));
                }
                // The restored node ends with a crash of the machine.
                pending().await
            }
        });
        auditor
    }

    fn run(&self, job: Job, sim: &mut Sim<'_>) -> anyhow::Result<Outcome> {
        let (target, cell) = (job.target.clone(), job.cell.clone());
        self.job.replace(Some(job));
        sim.bounce(HOST);
        let outcome = loop {
            sim.step().map_err(|error| anyhow!("{error}"))?;
            let now = sim.elapsed();
            trace::set_step(now);
            target.step(now);
            cell.step(now);
            if let Some(outcome) = self.outcome.take() {
                break outcome;
            }
        };
        sim.crash(HOST);
        cell.remove().context("cannot remove the restored directory")?;
        Ok(outcome)
    }
}

impl Job {
    async fn run(self) -> Outcome {
        let archive = Archive::new(Arc::new(self.target.of(NODE)), self.cell.env());
        let listing = archive.list().await.context("it cannot be listed")?;
        if let Some((_, error)) = listing.unreadable.iter().find(|(id, _)| *id == self.id) {
            bail!("its manifest cannot be read: {error}");
        }
        let Some(manifest) = listing.backups.iter().find(|it| it.id == self.id) else {
            return Ok(false);
        };
        must_verify(&archive, manifest).await?;
        let during = self.known.began(manifest)..self.ended;
        ensure!(
            during.start <= during.end,
            "it claims to have begun after its end"
        );
        let oracle = &self.known.audit.oracle;
        self.cell.restore(&archive, manifest, oracle, &during).await?;
        Ok(true)
    }
}

impl Known {
    /// A time at which the backup had not begun yet, as late as is known.
    fn began(&self, manifest: &Manifest) -> Duration {
        let clocks = self.clocks.iter().filter(|_| self.audit.clocks_agree);
        let before = clocks.take_while(|(_, ms)| ms + ESTIMATED_WITHIN_MS < manifest.began_ms);
        let by_clocks = before.last().map_or(Duration::ZERO, |(time, _)| *time);
        self.confirmed.get(&manifest.id).copied().unwrap_or(by_clocks)
    }
}
