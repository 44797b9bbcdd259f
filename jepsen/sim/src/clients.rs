//! What clients do in a run: a workload while things go wrong, proof that the cluster serves again once nothing does,
//! and the last reads.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use millrace_client::{Basin, BasinConfig, Client, Error};
use millrace_jepsen::check::records::FinalRead;
use millrace_jepsen::live::judge::last_reads;
use millrace_jepsen::live::probe::probe;
use millrace_jepsen::s2s::Way;
use millrace_jepsen::workload::{self, Pulse, Setting, Track, Workload};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{HTTP_PORT, World, host};
use crate::erasure::{self, Erasure};
use crate::expiry::Watchers;
use crate::invariant::{objects, timestamps};
use crate::lifetimes::Lifetimes;
use crate::network::Wires;
use crate::progress::{self, Progress};
use crate::tenants::{self, Tenants};
use crate::trace;
use crate::unwell::{self, Unwell};

/// All streams of a run are in it.
pub const BASIN: &str = "sim-basin";
/// From the start of the nodes until they serve.
const STARTS_WITHIN: Duration = Duration::from_secs(60);
/// From the end of the last fault until every node serves again.
const HEALS_WITHIN: Duration = Duration::from_secs(40);
/// Clients go on for so long after that.
const CALM: Duration = Duration::from_secs(1);
/// From the stop until the last client has ended its last operation.
const CLIENTS_END_WITHIN: Duration = Duration::from_secs(120);

/// What the store never answered is asked again within this: until then an append whose client has given up may land
/// between two of the last reads.
const SETTLES_WITHIN: Duration = Duration::from_secs(6);

/// From the last read until the stores hold nothing any more that nothing names: two sweeps, of which the first may still
/// wait for a store that failed.
const SWEPT_WITHIN: Duration = Duration::from_secs(60);

/// How far a run is; each is told once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The nodes come up.
    Starting,
    /// Clients work, and faults may come.
    Working,
    /// No fault is there any more.
    Healed,
}

/// What came of it.
#[derive(Default)]
pub struct Seen {
    /// Each stream, with what was read of it at the end through each node.
    pub tracks: Vec<(Track, Vec<FinalRead>)>,
    /// From the end of the last fault until every node served.
    pub healed_after: Duration,
    /// One moment by the clients' clock, and in the time of the run.
    pub began: Option<(Instant, Duration)>,
}

/// What clients need.
pub struct Clients {
    pub world: World,
    pub nodes: u64,
    pub workload: Workload,
    pub seed: u64,
    /// Mean pause of a client between two operations.
    pub pause: Duration,
    /// A request that takes longer has an unknown outcome.
    pub patience: Duration,
    /// Whether no clock of a node is ever set.
    pub clocks_agree: bool,
    pub phase: watch::Sender<Phase>,
    /// Whether there are channels for streams of the class that is wanted.
    pub ready: Rc<Cell<bool>>,
    /// Others that work beside them, where nodes ask for access tokens.
    pub tenants: Option<Tenants>,
    /// Others that give streams and tokens short lives.
    pub lifetimes: Option<Lifetimes>,
    pub erasure: Option<Erasure>,
    /// Others that judge early deletions.
    pub watchers: Option<Rc<Watchers>>,
    /// Others that judge progress.
    pub progress: Option<Progress>,
    /// Others that judge a cluster with an unwell node.
    pub unwell: Option<Unwell>,
    /// What is left over in the stores, if that is to go.
    pub left: Option<objects::Left>,
    pub seen: Rc<RefCell<Seen>>,
}

impl Clients {
    /// From the first request to the last. What is wrong is among the findings.
    pub async fn run(self) {
        self.seen.borrow_mut().began = Some((Instant::now(), trace::now()));
        if let Err(error) = self.work().await {
            self.world.findings.add(format!("{error:#}"));
        }
    }

    async fn work(&self) -> anyhow::Result<()> {
        let basins = self.basins(BASIN)?;
        self.form(&basins).await?;
        self.phase.send_replace(Phase::Working);
        let watches = self.world.watches.as_ref();
        let watches = watches.map(|it| (it, it.start(&basins, &self.world)));
        let queues = self.world.queues.as_ref();
        let queues = queues.map(|it| (it, it.start(&basins, &self.world)));
        let (stop, stopped) = watch::channel(false);
        let pulse = Pulse::default();
        let setting = Setting {
            basins: basins.clone(),
            ways: (1..=self.nodes).map(|node| self.way(node)).collect(),
            prefix: String::new(),
            seed: self.seed,
            pause: self.pause,
            stop: stopped.clone(),
            pulse,
            clocks_agree: self.clocks_agree,
        };
        let heal = async {
            let healed = self.heal(&basins).await;
            sleep(CALM).await;
            stop.send_replace(true);
            healed
        };
        let working = async {
            let mut stopping = stopped;
            let over = async {
                // An error is as good: whoever tells is gone.
                let _ = stopping.wait_for(|stop| *stop).await;
                sleep(CLIENTS_END_WITHIN).await;
            };
            tokio::select! {
                biased;
                tracks = self.workload.run(setting) => tracks.context("the workload could not go on"),
                () = over => bail!("clients did not end"),
            }
        };
        let named = |name: &str| self.basins(name);
        let others = async {
            let Some(tenants) = &self.tenants else {
                return Ok(());
            };
            let working = tenants.run(named, stop.subscribe());
            working.await.context("the tenants could not go on")
        };
        let brief = async {
            let doors = self.tenants.as_ref().map_or(&[][..], |it| &it.doors[..]);
            let working = self
                .lifetimes?
                .run(named, doors, &self.world.findings, stop.subscribe());
            Some(working.await)
        };
        let pressed = self.basins(progress::BASIN)?;
        let beside_unwell = self.basins(unwell::BASIN)?;
        // A series has at most one of the three.
        let of_series = async {
            if let Some(unwell) = &self.unwell {
                unwell.run(&beside_unwell, &stop.subscribe()).await;
            }
            if let Some(progress) = &self.progress {
                progress.run(&pressed, &stop.subscribe()).await;
            }
            if let Some(watchers) = &self.watchers {
                watchers.run(&stop.subscribe()).await;
            }
        };
        let mut eraser = match self.erasure {
            Some(erasure) => Some(erasure.client(self.basins(erasure::BASIN)?, self.world.clone())),
            None => None,
        };
        let erasing = async {
            if let Some(eraser) = &mut eraser {
                eraser.run(&stop.subscribe()).await;
            }
        };
        let (healed, tracks, others, brief, (), ()) =
            tokio::join!(heal, working, others, brief, of_series, erasing);
        others?;
        let brief = brief
            .transpose()
            .context("the clients of lifetimes could not go on")?;
        if let Err(error) = healed {
            self.world.findings.add(format!("{error:#}"));
        }
        sleep(SETTLES_WITHIN).await;
        for track in tracks? {
            let mut reads = Vec::new();
            if !track.deleted {
                reads = last_reads(&track, &basins, HEALS_WITHIN).await;
                timestamps::check(&basins[0].stream(&track.stream)?, track.first()).await?;
            }
            self.seen.borrow_mut().tracks.push((track, reads));
        }
        if let Some(brief) = brief {
            brief.finish(self.world.recovery.has_begun()).await?;
        }
        if let Some((queues, clients)) = queues {
            queues
                .check(&basins, clients, &self.world)
                .await
                .context("queues")?;
        }
        if let Some((watches, _clients)) = watches {
            watches.check(&basins[0], None, &self.world).await?;
        }
        if let Some(eraser) = eraser {
            // An upgrade is completed only in runs with lifetimes.
            let erases = self.world.releases.is_none() || self.lifetimes.is_some();
            eraser.finish(erases && self.left.is_some()).await?;
        }
        match &self.left {
            Some(left) => self.sweep(left).await,
            None => Ok(()),
        }
    }

    /// Waits until nothing is left over.
    async fn sweep(&self, left: &objects::Left) -> anyhow::Result<()> {
        left.take();
        let begun = Instant::now();
        loop {
            sleep(Duration::from_millis(500)).await;
            let is_late = begun.elapsed() >= SWEPT_WITHIN;
            match left.borrow().as_deref() {
                Some([]) => break,
                Some([first, ..]) if is_late => {
                    bail!("I8: nothing names {first}, and it is still there after {SWEPT_WITHIN:?}")
                }
                None if is_late => bail!("I8: nobody could say what is left over in the stores"),
                _ => {}
            }
        }
        let line = format!("nothing is left over in the stores, after {:?}", begun.elapsed());
        self.world.trace.line(&line);
        Ok(())
    }

    /// Waits until there is a cluster.
    async fn form(&self, basins: &[Basin]) -> anyhow::Result<()> {
        let formed = async {
            for turn in 0.. {
                if basins[turn % basins.len()]
                    .ensure(BasinConfig::default())
                    .await
                    .is_ok()
                    && self.ready.get()
                {
                    return;
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(STARTS_WITHIN, formed)
            .await
            .with_context(|| format!("there was no cluster within {STARTS_WITHIN:?}"))
    }

    /// Waits until faults are over, and then until each node serves.
    async fn heal(&self, basins: &[Basin]) -> anyhow::Result<()> {
        let mut phase = self.phase.subscribe();
        phase.wait_for(|phase| *phase == Phase::Healed).await?;
        let healed = Instant::now();
        for (node, basin) in basins.iter().enumerate() {
            let node = node as u64 + 1;
            while let Err(error) = probe(basin, node).await {
                ensure!(
                    !matches!(error, Error::Corrupt(_)),
                    "through node {node}: {error}"
                );
                ensure!(
                    healed.elapsed() < HEALS_WITHIN,
                    "node {node} did not serve {HEALS_WITHIN:?} after the last fault: {error}"
                );
                sleep(Duration::from_millis(50)).await;
            }
        }
        let after = healed.elapsed();
        self.world
            .trace
            .line(&format!("every node serves again, after {after:?}"));
        self.seen.borrow_mut().healed_after = after;
        Ok(())
    }

    /// To one node, past the client's library.
    fn way(&self, node: u64) -> Way {
        let wires = self.world.wires.clone();
        let address = format!("{}:{HTTP_PORT}", host(node));
        Way::new(move || connect(wires.clone(), address.clone())).with_access_token(self.access_token())
    }

    /// Of those who may do everything, where nodes ask for one.
    fn access_token(&self) -> Option<&'static str> {
        self.tenants.as_ref().map(|_| tenants::ROOT)
    }

    /// The basin through each node.
    fn basins(&self, name: &str) -> Result<Vec<Basin>, Error> {
        (1..=self.nodes).map(|node| self.basin(node, name)).collect()
    }

    /// Through one node, whatever answers say of who might know better.
    fn basin(&self, node: u64, name: &str) -> Result<Basin, Error> {
        let (token, seed) = (self.access_token(), self.seed.wrapping_add(node));
        client(&self.world.wires, &host(node), token, self.patience, seed)?.basin(name)
    }
}

/// A client of the node on this host alone.
pub fn client(
    wires: &Wires,
    host: &str,
    token: Option<&str>,
    patience: Duration,
    seed: u64,
) -> Result<Client, Error> {
    let wires = wires.clone();
    let address = format!("{host}:{HTTP_PORT}");
    let builder = Client::builder()
        .endpoints([format!("http://{address}")])
        .connector(move |_| connect(wires.clone(), address.clone()));
    let builder = match token {
        Some(token) => builder.access_token(token),
        None => builder,
    };
    workload::client(builder, patience, seed)
}

async fn connect(wires: Wires, address: String) -> std::io::Result<crate::network::Wire> {
    wires.connect(&address).await
}
