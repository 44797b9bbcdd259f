//! A run of two clusters that form one account.
//!
//! Clients work under faults within and between the clusters, while a restored copy of one runs beside them as a drill.
//! Then the original is lost, the copy joins in its place, and the clients work again. `clients` checks the responses,
//! and `observer` the metadata.

mod clients;
mod observer;
mod site;

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use futures::future::LocalBoxFuture;
use millrace_metadata::record::account::Standing;
use rand::rngs::{SmallRng, StdRng};
use rand::{Rng, SeedableRng};
use tokio::sync::{mpsc, oneshot};
use turmoil::Sim;

use self::clients::Clients;
use self::site::Cluster;
pub use self::site::{Site, claim_older_version};
use crate::events::Tally;
use crate::faults::{CLIENTS, Faults, Kind};
use crate::findings::Findings;
use crate::network::Wires;
use crate::run::{ENDS_WITHIN, Outcome, Run, network};
use crate::store::Store;
use crate::tenants;
use crate::trace::{self, Trace};

/// The first one founds the account.
const LOCATIONS: [&str; 2] = ["us", "eu"];
/// The index of the cluster outside the account: first the drill, then the original that it has replaced.
const OUTSIDER: usize = 2;
/// For each stage of a run, beyond the time for faults.
const STAGE_TIMEOUT: Duration = Duration::from_secs(60);
const FAULTS_WITHIN: [Kind; 8] = [
    Kind::Crash,
    Kind::CrashAll,
    Kind::PowerLoss,
    Kind::Restart,
    Kind::Hold,
    Kind::Partition,
    Kind::Lag,
    Kind::Membership,
];

struct Scenario<'a> {
    run: &'a Run,
    sim: Sim<'static>,
    rng: SmallRng,
    /// Indexed like [`LOCATIONS`], followed by the [`OUTSIDER`].
    clusters: Vec<Cluster>,
    /// `None` while the clusters are not joined.
    home: Option<usize>,
    /// Each with the index of its cluster.
    faults: Vec<(usize, Faults)>,
    clients: Rc<Clients>,
    /// Run on the clients' host.
    tasks: mpsc::UnboundedSender<LocalBoxFuture<'static, ()>>,
    healed_after: Duration,
}

/// Ends at the first finding. The working directory must be empty.
pub fn run(run: &Run, trace: &Trace, findings: &Findings) -> anyhow::Result<Outcome> {
    tenants::prepare()?;
    let mut rng = StdRng::seed_from_u64(run.seed);
    let mut sim = network(&mut rng, run.step, 2 * run.disturbed + ENDS_WITHIN);
    let (tasks, mut queue) = mpsc::unbounded_channel();
    sim.client(CLIENTS, async move {
        while let Some(task) = queue.recv().await {
            tokio::task::spawn_local(task);
        }
        Ok(())
    });
    let wires = Wires::new(trace.clone());
    let mut scenario = Scenario {
        run,
        sim,
        rng: SmallRng::seed_from_u64(rng.random()),
        clusters: Vec::new(),
        home: None,
        faults: Vec::new(),
        clients: Rc::new(Clients::new(rng.random(), wires, trace.clone(), findings.clone())),
        tasks,
        healed_after: Duration::ZERO,
    };
    if let Err(wrong) = scenario.play()
        && findings.list().is_empty()
    {
        findings.add(format!("locations: {wrong:#}"));
    }
    for cluster in &mut scenario.clusters {
        cluster.crash(&mut scenario.sim);
    }
    Ok(Outcome {
        workload: "Locations".into(),
        operations: scenario.clients.requests.get(),
        backups: scenario.clusters.len() - LOCATIONS.len(),
        tally: Tally::default(),
        findings: findings.list(),
        histories: Vec::new(),
        simulated: scenario.sim.elapsed(),
        healed_after: scenario.healed_after,
        events: trace.events(),
        hash: trace.hash(),
    })
}

impl Scenario<'_> {
    fn play(&mut self) -> anyhow::Result<()> {
        let backups = Store::new(self.rng.random(), self.clients.trace.clone());
        let changes_kept = [2, 4, 16, 1000][self.rng.random_range(0..4)];
        let sites = [0, 1].map(|location| Site::new(location, changes_kept));
        for site in sites {
            self.start(site, &backups);
        }
        self.until("the start", |it| it.clusters.iter().all(Cluster::serves))?;
        self.clients.sites.set(sites);
        self.perform("joining", async |it| it.found_account().await)?;
        self.home = Some(0);
        self.clusters[0].nodes[0].orders.claim_older_version();

        let lost = self.rng.random_range(0..2);
        let drill = sites[lost].restored();
        let working = self.spawn(async |it| it.work().await);
        let backup_began = self.sim.elapsed() + Duration::from_millis(self.rng.random_range(500..3000));
        self.until("work without faults", |it| it.sim.elapsed() >= backup_began)?;
        let requests = self.clusters[lost].nodes[0].backups.clone();
        requests.ask();
        self.until("the backup", |_| !requests.confirmed().is_empty())?;
        self.start(drill, &backups);
        self.disturb(self.run.disturbed, working)?;
        self.until("the restore", |it| it.clusters[OUTSIDER].serves())?;
        self.perform("the drill", async move |it| it.check_drill(drill).await)?;

        self.home = None;
        self.clusters[lost].crash(&mut self.sim);
        self.clusters.swap(lost, OUTSIDER);
        let [restored, survivor] = [lost, 1 - lost].map(|at| &self.clusters[at].observer);
        let clashes = restored.shared_names(survivor);
        self.perform("joining again", async move |it| {
            it.replace(drill, backup_began, &clashes).await
        })?;
        self.home = Some(1 - lost);
        let working = self.spawn(async |it| it.work().await);
        self.disturb(self.run.disturbed / 3, working)?;

        for node in &mut self.clusters[OUTSIDER].nodes {
            node.start(&mut self.sim);
        }
        let replaced = sites[lost];
        self.perform("the return of the replaced cluster", async move |it| {
            it.check_replaced(replaced).await
        })?;
        self.until("the fencing of the replaced cluster", |it| {
            it.clusters[OUTSIDER].observer.standing() == Some(Standing::Removed)
        })
    }

    fn start(&mut self, site: Site, backups: &Store) {
        let cluster = Cluster::start(site, &mut self.sim, &self.clients, backups, &mut self.rng);
        self.clusters.push(cluster);
    }

    /// Injects faults for this long. Then it stops the clients, and checks that the account converges.
    fn disturb(&mut self, duration: Duration, mut working: oneshot::Receiver<()>) -> anyhow::Result<()> {
        let (from, until) = (self.sim.elapsed(), self.sim.elapsed() + duration);
        let nodes = self.clients.sites.get().map(Site::nodes);
        for (at, nodes) in nodes.iter().enumerate().filter(|(_, nodes)| nodes.len() > 1) {
            let kinds = Vec::from_iter(FAULTS_WITHIN.into_iter().filter(|_| self.rng.random_ratio(1, 3)));
            self.faults
                .push((at, Faults::within(&kinds, nodes, from, until, &mut self.rng)));
        }
        self.faults
            .push((0, Faults::between(&nodes, from, until, &mut self.rng)));
        self.until("work under faults", |it| it.faults.is_empty())?;
        self.clients.must_stop.set(true);
        self.until("the last requests", |_| working.try_recv().is_ok())?;
        self.until("convergence", |it| {
            let (a, b) = (&it.clusters[0], &it.clusters[1]);
            a.serves() && b.serves() && a.observer.agrees_with(&b.observer)
        })?;
        self.healed_after = self.healed_after.max(self.sim.elapsed() - until);
        self.perform("the audit", async |it| it.audit().await)
    }

    fn spawn<T: 'static>(&self, task: impl AsyncFnOnce(&Clients) -> T + 'static) -> oneshot::Receiver<T> {
        let (clients, (sender, result)) = (self.clients.clone(), oneshot::channel());
        let sent = self
            .tasks
            .send(Box::pin(async move { drop(sender.send(task(&clients).await)) }));
        sent.expect("the clients' host never ends");
        result
    }

    fn perform(
        &mut self,
        stage: &'static str,
        task: impl AsyncFnOnce(&Clients) -> anyhow::Result<()> + 'static,
    ) -> anyhow::Result<()> {
        let mut result = self.spawn(task);
        self.until(stage, |_| !result.is_empty())?;
        result.try_recv()?.context(stage)
    }

    fn until(&mut self, stage: &str, mut is_done: impl FnMut(&Self) -> bool) -> anyhow::Result<()> {
        let trace = &self.clients.trace;
        trace.line(&format!("stage: {stage}, mark {:016x}", trace.hash()));
        let mut deadline = self.sim.elapsed() + STAGE_TIMEOUT;
        while !is_done(self) {
            if !self.faults.is_empty() {
                deadline += self.run.step;
            }
            ensure!(
                self.sim.elapsed() < deadline,
                "{stage} did not end within {STAGE_TIMEOUT:?}"
            );
            self.step()?;
            ensure!(self.clients.findings.list().is_empty());
        }
        Ok(())
    }

    fn step(&mut self) -> anyhow::Result<()> {
        self.sim.step().map_err(|error| anyhow!("{error}"))?;
        let now = self.sim.elapsed();
        trace::set_step(now);
        for cluster in &mut self.clusters {
            cluster.step(&mut self.sim)?;
        }
        if let Some(home) = self.home {
            self.clusters[home]
                .observer
                .check_member(&self.clusters[1 - home].observer)?;
        }
        self.faults.retain_mut(|(at, faults)| {
            let Cluster { nodes, world, .. } = &mut self.clusters[*at];
            faults.step(&[], &mut self.sim, nodes, world);
            !faults.are_over(now)
        });
        Ok(())
    }
}
