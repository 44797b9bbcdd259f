//! The nodes: machines that processes run on, one after the other.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::ChannelId;
use millrace_raft::error::MetaError;
use millrace_raft::group::{Blocking, Meta};
use millrace_raft::version::Release;
use millrace_server::cluster::ClusterError;
use millrace_server::config::{NodeConfig, Settings};
use millrace_server::env::Env;
use millrace_server::lifecycle::Lifecycle;
use millrace_server::node::{Ended, Node, NodeError};
use millrace_server::peer::channels::{Channels, Owned};
use millrace_server::zones::standard::StoreError;
use rand::rngs::SmallRng;
use tokio::sync::Notify;
use turmoil::Sim;

use crate::ambient::Machine;
use crate::backups::{Plan, Requests};
use crate::disk;
use crate::findings::Findings;
use crate::haste::Haste;
use crate::layout::Layout;
use crate::network::Wires;
use crate::operator::Orders;
use crate::recovery::Recovery;
use crate::releases::Releases;
use crate::standalone::{self, Balancer, Standalone};
use crate::store::{Store, StoresOf};
use crate::tenants;
use crate::tight::Tight;
use crate::trace::{self, Trace};
use crate::zones::Zones;

const CLUSTER_PORT: u16 = 7000;
const FORWARD_PORT: u16 = 7001;
/// Where clients reach a node.
pub const HTTP_PORT: u16 = 8080;
/// A supervisor starts a process that has ended by itself again after this.
const STARTS_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// What a node's lease is worth after it was last heard of, and an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// What every node of a run has in common.
#[derive(Clone)]
pub struct World {
    pub wires: Wires,
    /// Of Standard streams and of all segments.
    pub store: Store,
    /// Of Express streams; there are none if there is no Express.
    pub zones: Zones,
    /// Of backups, if any are taken.
    pub target: Option<Store>,
    pub trace: Trace,
    pub findings: Findings,
    /// What machines have installed, if the cluster is being upgraded.
    pub releases: Option<Releases>,
    /// Where machines without a process send clients.
    pub balancer: Balancer,
    pub recovery: Recovery,
}

impl World {
    /// Does something with each store.
    pub fn stores(&self, mut f: impl FnMut(&Store)) {
        self.zones.each(&mut f);
        f(&self.store);
        self.target.iter().for_each(f);
    }

    /// The surroundings of a process on the machine of this number.
    pub fn env(&self, number: u64, machine: &Machine) -> Env {
        Env {
            ambient: Arc::new(machine.clone()),
            network: Arc::new(self.wires.clone()),
            stores: Arc::new(StoresOf {
                standard: self.store.of(number),
                zones: self.zones.clone(),
                target: self.target.clone(),
            }),
            blocking: Blocking::Inline,
            release: Release::default(),
            knowledge: None,
            process: Default::default(),
        }
    }
}

/// What a node is configured with besides its place.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub nodes: u64,
    pub channels: u32,
    pub linger: Duration,
    pub idle_timeout: Duration,
    /// How long a record waits to be put into a segment.
    pub flush_interval: Duration,
    /// `None`: as usual, or as in haste.
    pub lease_ttl: Option<Duration>,
    /// `None`: what is not drawn here is as usual.
    pub haste: Option<Haste>,
    /// `None`: the usual limits.
    pub tight: Option<Tight>,
    /// See [`tenants`].
    pub tenants: bool,
    /// `None`: the nodes form a cluster.
    pub standalone: Option<Standalone>,
    pub layout: Layout,
    /// `None` in a run without backups.
    pub backups: Option<Plan>,
}

/// One node.
pub struct SimNode {
    pub number: u64,
    pub machine: Machine,
    /// Processes that were started on it.
    pub lives: u64,
    /// What the process shows that serves now.
    shown: Rc<RefCell<Option<Shown>>>,
    /// The process has ended by itself.
    ended: Rc<Cell<bool>>,
    /// The machine is to run no process until one is started: see [`standalone`].
    idle: Rc<Cell<bool>>,
    is_standalone: bool,
    /// Asks the process to stop.
    stop: Rc<Notify>,
    /// What else it is asked for.
    pub orders: Orders,
    pub backups: Requests,
    /// The Express zones that its process was started with.
    express: Rc<RefCell<Option<String>>>,
    disk: PathBuf,
    state: State,
}

/// What can be seen of a node from inside.
#[derive(Clone)]
struct Shown {
    meta: Meta,
    channels: Channels,
    lifecycle: Lifecycle,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Up,
    /// It ended by itself, and is started at this time.
    Ended(Duration),
    /// Its machine is off.
    Off,
}

/// The machine's name on the network.
pub fn host(node: u64) -> String {
    format!("node-{node}")
}

impl SimNode {
    /// Puts the machine on the network; its process starts with the next step. `dir` is its disk.
    pub fn new(
        sim: &mut Sim<'_>,
        number: u64,
        machine: Machine,
        shape: Shape,
        world: &World,
        dir: PathBuf,
    ) -> Self {
        let shown = Rc::new(RefCell::new(None));
        let ended = Rc::new(Cell::new(false));
        let stop = Rc::new(Notify::new());
        let env = world.env(number, &machine);
        let (shows, world, over) = (shown.clone(), world.clone(), ended.clone());
        let orders = Orders::default();
        let (asked, ordered, disk) = (stop.clone(), orders.clone(), dir.clone());
        let backups = Requests::default();
        let requested = backups.clone();
        let express = Rc::new(RefCell::new(None));
        let started_with = express.clone();
        let idle = Rc::new(Cell::new(false));
        let is_idle = idle.clone();
        sim.host(host(number), move || {
            let urls = shape.layout.disks().or_else(|| world.zones.urls());
            started_with.replace(urls.clone());
            let process = Process {
                express: urls,
                number,
                shape,
                dir: dir.clone(),
                env: match &world.releases {
                    Some(releases) => releases.begin_process(number, env.clone()),
                    None => env.clone(),
                },
                shown: shows.clone(),
                idle: is_idle.clone(),
                stop: asked.clone(),
                orders: ordered.clone(),
                backups: requested.clone(),
                world: world.clone(),
            };
            let over = over.clone();
            over.set(false);
            async move {
                trace::begin_process(process.number);
                if process.idle.get() {
                    process.world.balancer.run(number, &process.world.wires).await?;
                }
                process.run().await;
                over.set(true);
                Ok(())
            }
        });
        Self {
            number,
            machine,
            lives: 1,
            shown,
            ended,
            idle,
            is_standalone: shape.standalone.is_some(),
            stop,
            orders,
            backups,
            express,
            disk,
            state: State::Up,
        }
    }

    /// What the process says of the metadata group, if it serves.
    pub fn meta(&self) -> Option<Meta> {
        self.shown.borrow().as_ref().map(|shown| shown.meta.clone())
    }

    /// The channels that the process serves, if it does.
    pub fn owned(&self) -> Option<Arc<BTreeMap<ChannelId, Owned>>> {
        self.shown.borrow().as_ref().map(|shown| shown.channels.owned())
    }

    /// Whether it has a process that serves and has not begun to stop.
    pub fn takes_requests(&self) -> bool {
        let shown = self.shown.borrow();
        shown.as_ref().is_some_and(|shown| !shown.lifecycle.is_draining())
    }

    /// Whether its process, if there is one, was started with these Express zones.
    pub fn has_express(&self, urls: Option<&str>) -> bool {
        self.state != State::Up || self.express.borrow().as_deref() == urls
    }

    /// Whether the machine is on.
    pub fn is_on(&self) -> bool {
        self.state != State::Off
    }

    /// Whether its processes are those of a standalone node.
    pub fn is_standalone(&self) -> bool {
        self.is_standalone
    }

    /// Whether the machine is on, and only forwards connections.
    pub fn is_idle(&self) -> bool {
        self.is_on() && self.idle.get()
    }

    /// Ends the process, if there is one, and starts none.
    pub fn idle(&mut self, sim: &mut Sim<'_>) {
        self.idle.set(true);
        sim.bounce(host(self.number));
    }

    /// The process ends at once, wherever it stands. What it had written is there.
    pub fn crash(&mut self, sim: &mut Sim<'_>) {
        self.shown.borrow_mut().take();
        sim.crash(host(self.number));
        self.state = State::Off;
    }

    /// The machine loses power: as [`crash`](Self::crash), and what was not synced is not all there.
    ///
    /// # Errors
    /// Of the file system that the disk is on.
    pub fn lose_power(&mut self, sim: &mut Sim<'_>, rng: &mut SmallRng) -> std::io::Result<u64> {
        self.crash(sim);
        if self.disk.is_dir() {
            disk::lose_power(&self.disk, rng)
        } else {
            Ok(0)
        }
    }

    /// Asks the process to stop; it is started again when it has.
    pub fn ask_to_stop(&self) {
        if self.shown.borrow().is_some() {
            self.stop.notify_waiters();
        }
    }

    /// Has the leader take the process's channels away, as `millrace cluster drain` does, or lets it have some again.
    pub fn set_drained(&self, drained: bool) {
        if let Some(shown) = &*self.shown.borrow() {
            shown.lifecycle.set_cordoned(drained);
        }
    }

    /// Ends the process at once, if there is one, and starts another.
    pub fn start_anew(&mut self, sim: &mut Sim<'_>) {
        if self.is_on() {
            self.crash(sim);
            self.start(sim);
        }
    }

    /// A process starts on the machine.
    pub fn start(&mut self, sim: &mut Sim<'_>) {
        self.shown.borrow_mut().take();
        self.idle.set(false);
        sim.bounce(host(self.number));
        self.lives += 1;
        self.state = State::Up;
    }

    /// Starts the process again after it ended by itself.
    pub fn supervise(&mut self, sim: &mut Sim<'_>, now: Duration) {
        match self.state {
            State::Up if self.ended.get() && self.idle.get() => self.idle(sim),
            State::Up if self.ended.get() => {
                self.state = State::Ended(now + STARTS_AGAIN_AFTER);
            }
            State::Ended(until) if now >= until => self.start(sim),
            _ => {}
        }
    }
}

/// One life of a node.
struct Process {
    number: u64,
    shape: Shape,
    dir: PathBuf,
    env: Env,
    shown: Rc<RefCell<Option<Shown>>>,
    idle: Rc<Cell<bool>>,
    stop: Rc<Notify>,
    orders: Orders,
    backups: Requests,
    /// The URLs of its Express zones.
    express: Option<String>,
    world: World,
}

impl Process {
    async fn run(self) {
        let config = match self.config() {
            Ok(config) => config,
            Err(error) => return self.wrong(&format!("is not configured: {error}")),
        };
        let recovered = self
            .world
            .recovery
            .run(self.number, &config, &self.env, &self.world.trace);
        if let Err(error) = recovered.await {
            return self.wrong(&format!("was not recovered: {error}"));
        }
        let node = match Node::start(config, self.env.clone()).await {
            Ok(node) => node,
            Err(error) if self.has_no_way_back(&error.to_string()) => return,
            Err(error) if self.gives_way(&error.to_string()) => return,
            Err(error) if passing(&error) => {
                self.world
                    .trace
                    .line(&format!("node {} did not start: {error}", self.number));
                return;
            }
            Err(error) => return self.wrong(&format!("did not start: {error}")),
        };
        self.world.trace.line(&format!("node {} serves", self.number));
        self.world.balancer.point_at(self.number);
        self.shown.replace(Some(Shown {
            meta: node.meta().clone(),
            channels: node.channels().clone(),
            lifecycle: node.lifecycle().clone(),
        }));
        let (meta, express) = (node.meta().clone(), node.express().cloned());
        let orders = self
            .orders
            .carry_out(meta, node.channels().clone(), express, &self.world);
        let backups = self
            .backups
            .carry_out(node.backups().clone(), self.number, &self.world.trace);
        let running = node.run(self.stop.notified());
        let ended = tokio::select! {
            biased;
            ended = running => ended,
            () = orders => return,
            () = backups => return,
        };
        self.shown.take();
        match ended {
            Ended::Stopped => self
                .world
                .trace
                .line(&format!("node {} has stopped", self.number)),
            Ended::Failed(why) if self.has_no_way_back(&why) || self.gives_way(&why) => {}
            Ended::Failed(why) => self.wrong(&format!("ended by itself: {why}")),
        }
    }

    /// Whether it ended because an upgrade is finalised, and an earlier release was installed again.
    fn has_no_way_back(&self, why: &str) -> bool {
        let releases = self.world.releases.as_ref();
        let refused = releases.is_some_and(|releases| releases.refuses(self.number, why));
        if refused {
            let line = format!(
                "node {} cannot go back to the earlier release: {why}",
                self.number
            );
            self.world.trace.line(&line);
        }
        refused
    }

    /// Whether it ended because a newer process of a standalone node has taken over, or the survivor of a cluster. Then the
    /// machine stays idle.
    fn gives_way(&self, why: &str) -> bool {
        let is_superseded = self.shape.standalone.is_some() && standalone::is_superseded(why);
        let is_superseded = is_superseded || self.world.recovery.has_fenced(self.number, why);
        if is_superseded {
            self.idle.set(true);
            self.world
                .trace
                .line(&format!("node {} was superseded", self.number));
        }
        is_superseded
    }

    fn wrong(&self, what: &str) {
        self.world.findings.add(format!("node {} {what}", self.number));
    }

    fn config(&self) -> Result<NodeConfig, millrace_server::config::ConfigError> {
        let members: Vec<_> = (1..=self.shape.nodes).map(|node| (node, host(node))).collect();
        let in_haste = Haste::settings(self.shape.haste, member_settings(self.number, &members));
        let settings = Settings {
            cluster: Some("sim".into()),
            data_dir: Some(self.dir.clone()),
            store: Some(self.shape.layout.store()),
            express: self.express.clone(),
            channels: Some(self.shape.channels),
            linger: Some(self.shape.linger),
            idle_timeout: Some(self.shape.idle_timeout),
            flush_interval: Some(self.shape.flush_interval),
            reader_grace: Some(Duration::from_secs(1)),
            housekeeping_interval: Some(Duration::from_secs(1)),
            deletion_grace: Some(Duration::from_millis(100)),
            append_timeout: Some(Duration::from_secs(10)),
            lease_ttl: self.shape.lease_ttl.or(in_haste.lease_ttl),
            finalize_after: self
                .world
                .releases
                .as_ref()
                .map(|it| it.finalize_after(self.number)),
            ..in_haste
        };
        let settings = if self.shape.tenants {
            tenants::configure(settings)
        } else {
            settings
        };
        let settings = match self.shape.backups {
            Some(plan) => plan.configure(settings),
            None => settings,
        };
        let settings = match self.shape.standalone {
            Some(_) => Standalone::settings(settings),
            None => settings,
        };
        let config = NodeConfig {
            // Relative, so that no run has the name of its directory in what it does.
            data_dir: Some(self.dir.clone()),
            ..NodeConfig::resolve(settings)?
        };
        let config = match self.shape.standalone {
            Some(standalone) => standalone.configure(config, &self.dir),
            None => config,
        };
        Ok(self
            .shape
            .tight
            .into_iter()
            .fold(config, |config, tight| tight.limit(config)))
    }
}

/// The settings that give a node its place among these members, who are given with their hosts.
pub fn member_settings(number: u64, members: &[(u64, String)]) -> Settings {
    let peers = members
        .iter()
        .map(|(node, host)| format!("{node}={host}:{CLUSTER_PORT}"));
    let own = members.iter().find(|(node, _)| *node == number);
    let any = |port: u16| Some(([0, 0, 0, 0], port).into());
    Settings {
        node_id: Some(number),
        peers: Some(peers.collect::<Vec<_>>().join(",")),
        cluster_addr: any(CLUSTER_PORT),
        cluster_plain: Some(true),
        forward_addr: any(FORWARD_PORT),
        forward_advertise: own.map(|(_, host)| format!("{host}:{FORWARD_PORT}")),
        http_addr: any(HTTP_PORT),
        zone: Some(format!("zone-{number}")),
        election_timeout: Some(ELECTION_TIMEOUT),
        // Little enough to fetch pages again, and to see readers whose objects were deleted.
        cache_bytes: Some(bytesize::ByteSize::mib(1)),
        ..Settings::default()
    }
}

/// Whether a start may fail like this while stores and the group are disturbed.
fn passing(error: &NodeError) -> bool {
    let meta = |error: &MetaError| error.retryable();
    match error {
        NodeError::Store(StoreError::Unusable { .. }) => true,
        NodeError::Store(StoreError::Meta(error)) | NodeError::Meta(error) => meta(error),
        NodeError::Cluster(ClusterError::Meta(error)) => meta(error),
        _ => false,
    }
}
