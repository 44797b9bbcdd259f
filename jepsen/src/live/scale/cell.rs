//! The cell of a scaling run, and the autoscaler that looks at it once a second.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::join_all;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use tokio::time::{Instant, sleep_until};

use super::clients::Clients;
use super::fleet::Fleet;
use super::report::{Kill, Report, Sample};
use super::{BASE_RATE, PEAK_RATE, VOTERS, WORKERS_MAX};
use crate::live::admin::Operator;
use crate::live::cluster::Cluster;
use crate::live::edge;
use crate::live::run::ended_by_themselves;
use crate::live::target;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Looks in which the load goes from its base to its peak, or back.
const RAMP_LOOKS: f64 = 30.0;
/// For each step of the run.
const STEP_WITHIN: Duration = Duration::from_secs(180);
/// Zones that have a cache. The nodes of the last zone share their page caches instead.
const CACHES: usize = VOTERS - 1;
/// A kill explains the errors of calls that began up to so many leases later.
const LEASES_EXCUSED: u32 = 3;

const WANTED: &str = "millrace_workers_wanted";
const APPENDS: &str = "millrace_channel_appends_total";
const SERVED: &str = "millrace_cache_zone_served_bytes_total";

pub struct Cell<'a> {
    pub cluster: Cluster,
    pub workers: Fleet,
    pub caches: Fleet,
    pub report: Report,
    pub began: Instant,
    pub rng: SmallRng,
    /// The latest sample.
    pub now: Sample,
    /// The appends per second that the load moves towards.
    pub target: f64,
    pub told: &'a mut dyn FnMut(&str),
}

impl Cell<'_> {
    /// Looks until the condition holds.
    pub async fn until(
        &mut self,
        clients: &Clients,
        what: &str,
        holds: impl Fn(&Sample) -> bool,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + STEP_WITHIN;
        loop {
            self.look(clients).await?;
            if holds(&self.now) {
                self.tell(what);
                return Ok(());
            }
            let now = self.now;
            ensure!(
                Instant::now() < deadline,
                "waited {STEP_WITHIN:?} until {what}: {now}"
            );
        }
    }

    /// Looks so many times.
    pub async fn watch(&mut self, clients: &Clients, looks: usize) -> anyhow::Result<()> {
        for _ in 0..looks {
            self.look(clients).await?;
        }
        Ok(())
    }

    /// Waits a second, takes a sample, and adjusts the workers, the caches and the load.
    async fn look(&mut self, clients: &Clients) -> anyhow::Result<()> {
        sleep_until(self.began + Duration::from_secs_f64(self.now.second) + LOOK_EVERY).await;
        let before = self.now;
        self.now.second = self.began.elapsed().as_secs_f64();
        let mut ended = ended_by_themselves(&mut self.cluster);
        ended.extend(self.workers.reap());
        ended.extend(self.caches.reap());
        ensure!(ended.is_empty(), "{}", ended.join("; "));

        let voters = (0..VOTERS).map(|node| self.cluster.http(node));
        let workers = self.workers.running.iter().map(|worker| worker.http);
        let nodes: Vec<SocketAddr> = voters.chain(workers).collect();
        let operator = Operator::of(&self.cluster);
        let (scrapes, channels) = tokio::join!(
            join_all(nodes.iter().map(|node| scrape(*node))),
            operator.list(&["channels"], LOOK_EVERY),
        );
        // While nobody leads or reports, the last values stand.
        if let Ok(channels) = channels {
            self.now.channels = channels.iter().filter(|it| it["state"] != "retired").count();
        }
        let wanted = scrapes
            .iter()
            .filter_map(|(_, metrics)| edge::metric(metrics, WANTED));
        if let Some(wanted) = wanted.reduce(f64::max) {
            self.now.workers_wanted = wanted as usize;
        }
        for (worker, (_, metrics)) in self.workers.running.iter_mut().zip(&scrapes[VOTERS..]) {
            let appends = edge::metric(metrics, APPENDS).unwrap_or(worker.appends);
            worker.is_busy = appends > worker.appends;
            worker.appends = appends;
        }
        let ready = nodes.iter().zip(&scrapes).filter(|(_, (is_ready, _))| *is_ready);
        let ready: Vec<SocketAddr> = ready.map(|(node, _)| *node).collect();
        self.now.nodes = ready.len();
        self.now.busy_workers = self.workers.running.iter().filter(|it| it.is_busy).count();
        clients.set_nodes(ready);

        self.scale()?;
        self.now.workers = self.workers.processes();
        self.report.samples.push(self.now);
        let counts = |it: &Sample| (it.nodes, it.workers, it.workers_wanted, it.channels);
        if counts(&before) != counts(&self.now) {
            let text = self.now.to_string();
            self.tell(&text);
        }
        let step = (PEAK_RATE - BASE_RATE) / RAMP_LOOKS;
        self.now.offered += (self.target - self.now.offered).clamp(-step, step);
        clients.set_rate(self.now.offered);
        Ok(())
    }

    /// The autoscaler: it knows the metric and its own maximum, and nothing else.
    fn scale(&mut self) -> anyhow::Result<()> {
        let wanted = self.now.workers_wanted.min(WORKERS_MAX);
        while self.workers.running.len() < wanted {
            self.workers.start(&self.cluster, VOTERS)?;
        }
        while self.workers.running.len() > wanted {
            let any = self.rng.random_range(0..self.workers.running.len());
            self.workers.stop(any)?;
        }
        while self.caches.running.len() < CACHES {
            self.caches.start(&self.cluster, CACHES)?;
        }
        Ok(())
    }

    /// Kills a worker that takes appends, or else any. The autoscaler replaces it if it is still wanted.
    pub async fn kill_worker(&mut self) -> anyhow::Result<()> {
        let workers = &self.workers.running;
        let busy = (0..workers.len()).filter(|at| workers[*at].is_busy);
        let victim = busy.choose(&mut self.rng).or(workers.len().checked_sub(1));
        let victim = victim.context("there is no worker to kill")?;
        let second = self.began.elapsed().as_secs_f64();
        let name = self.workers.kill(victim).await?;
        self.killed(second, name, true);
        Ok(())
    }

    /// The next look replaces it.
    pub async fn kill_cache(&mut self) -> anyhow::Result<()> {
        let second = self.began.elapsed().as_secs_f64();
        let name = self.caches.kill(0).await?;
        self.killed(second, name, false);
        Ok(())
    }

    /// Kills the leader, and starts it again when the others have had time to take over.
    pub async fn kill_leader(&mut self, clients: &Clients) -> anyhow::Result<()> {
        let leader = target::leader(&self.cluster).await.context("no voter leads")?;
        let second = self.began.elapsed().as_secs_f64();
        self.cluster.kill(leader).await?;
        self.killed(second, "leader".to_owned(), true);
        self.watch(clients, 5).await?;
        self.cluster.start_node(leader)
    }

    fn killed(&mut self, second: f64, victim: String, may_be_noticed: bool) {
        self.tell(&format!("killed {victim}"));
        let lease = self.cluster.plan().election_timeout * 2;
        self.report.kills.push(Kill {
            second,
            victim,
            excuses: may_be_noticed.then(|| (LEASES_EXCUSED * lease).as_secs_f64()),
        });
    }

    /// Bytes of pages that the running caches have served.
    pub async fn bytes_from_caches(&self) -> u64 {
        let scrapes = join_all(self.caches.running.iter().map(|cache| scrape(cache.http))).await;
        let served = scrapes
            .iter()
            .filter_map(|(_, metrics)| edge::metric(metrics, SERVED));
        served.sum::<f64>() as u64
    }

    fn tell(&mut self, text: &str) {
        let line = format!("{:>4.0} s  {text}", self.began.elapsed().as_secs_f64());
        (self.told)(&line);
    }
}

/// Whether the node is ready, and its metrics, which are empty if it does not answer.
async fn scrape(node: SocketAddr) -> (bool, String) {
    let (ready, metrics) = tokio::join!(
        edge::get(node, "/readyz", LOOK_EVERY),
        edge::get(node, "/metrics", LOOK_EVERY),
    );
    (ready.is_ok(), metrics.unwrap_or_default())
}
