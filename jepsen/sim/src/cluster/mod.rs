//! The nodes: machines that processes run on, one after the other.

mod process;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::{ChannelId, NodeId};
use millrace_metadata::version::Release;
use millrace_raft::group::{Blocking, Meta};
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_channel::peer::channels::{Channels, Owned};
use millrace_server_node::config::Role;
use rand::rngs::SmallRng;
use tokio::sync::Notify;
use turmoil::Sim;

use self::process::Process;
pub use self::process::member_settings;
use crate::ambient::Machine;
use crate::backups::{Plan, Requests};
use crate::disk;
use crate::elastic::{Elastic, Hiring};
use crate::erasure::Erasure;
use crate::events::Events;
use crate::faults::Kind;
use crate::findings::Findings;
use crate::haste::Haste;
use crate::layout::Layout;
use crate::lifetimes::Lifetimes;
use crate::locations::Site;
use crate::network::Wires;
use crate::operator::Orders;
use crate::queues::Queues;
use crate::recovery::Recovery;
use crate::releases::Releases;
use crate::standalone::{Balancer, Standalone};
use crate::store::{Request, Store, StoresOf};
use crate::tight::Tight;
use crate::trace::{self, Trace};
use crate::watches::Watches;
use crate::zones::Zones;

/// Where clients reach a node.
pub const HTTP_PORT: u16 = 8080;
pub const CLUSTER_PORT: u16 = 7000;
pub const FORWARD_PORT: u16 = 7001;
/// A supervisor starts a process that has ended by itself again after this.
const STARTS_AGAIN_AFTER: Duration = Duration::from_millis(500);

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
    /// What the nodes of a cluster apply.
    pub events: Events,
    pub watches: Option<Rc<Watches>>,
    pub queues: Option<Rc<Queues>>,
}

impl World {
    /// Does something with each store.
    pub fn stores(&self, mut f: impl FnMut(&Store)) {
        self.zones.each(&mut f);
        f(&self.store);
        self.target.iter().for_each(f);
    }

    /// What nodes have asked of the cell's stores since the last call, in the order of time.
    pub fn take_requests(&self) -> Vec<Request> {
        let mut all = self.store.take_requests();
        self.zones.each(|store| all.extend(store.take_requests()));
        all.sort_by_key(|request| request.at);
        all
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
    /// Whether the election timeout is the default, and not a third of that.
    pub has_default_timing: bool,
    /// `None`: what is not drawn here is as usual.
    pub haste: Option<Haste>,
    /// `None`: the usual limits.
    pub tight: Option<Tight>,
    /// See [`tenants`](crate::tenants).
    pub tenants: bool,
    /// `None`: only the workload decides how long records and streams live.
    pub lifetimes: Option<Lifetimes>,
    pub erasure: Option<Erasure>,
    /// `None`: the nodes form a cluster.
    pub standalone: Option<Standalone>,
    pub layout: Layout,
    /// `None` in a run without backups.
    pub backups: Option<Plan>,
    /// `None`: there are members only, with the usual settings for scaling.
    pub elastic: Option<Elastic>,
    /// `None`: the run has only this cluster.
    pub site: Option<Site>,
}

impl Shape {
    fn is_always_drained(&self, number: u64) -> bool {
        self.elastic
            .is_some_and(|elastic| elastic.drained == Some(number))
    }
}

/// One node.
pub struct SimNode {
    pub number: u64,
    /// Members come first among the nodes. The machines of workers and caches, the guests, are off until they are hired.
    pub role: Role,
    /// `None` for a member, and for a guest that is not wanted.
    hiring: Rc<Cell<Option<Hiring>>>,
    is_always_drained: bool,
    pub machine: Machine,
    /// Processes that were started on it.
    pub lives: u64,
    /// What the process shows that serves now.
    shown: Rc<RefCell<Option<Shown>>>,
    /// The process has ended by itself.
    ended: Rc<Cell<bool>>,
    /// The machine is to run no process until one is started: see [`standalone`](crate::standalone).
    idle: Rc<Cell<bool>>,
    is_standalone: bool,
    /// Asks the process to stop.
    stop: Rc<Notify>,
    /// What else it is asked for.
    pub orders: Orders,
    pub backups: Requests,
    /// The fault that gives its next process a wrong setting.
    pub mistake: Rc<Cell<Option<Kind>>>,
    /// The Express zones that its process was started with.
    express: Rc<RefCell<Option<String>>>,
    disk: PathBuf,
    state: State,
}

/// What can be seen of a node from inside.
#[derive(Clone)]
pub struct Shown {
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

/// The machines that are no guests.
pub fn members(nodes: &[SimNode]) -> &[SimNode] {
    &nodes[..nodes.partition_point(|node| node.role == Role::Node)]
}

impl SimNode {
    /// Puts the machine on the network; its process starts with the next step. `dir` is its disk.
    pub fn new(
        sim: &mut Sim<'_>,
        number: u64,
        role: Role,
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
        let hiring = Rc::new(Cell::new(None));
        let hired = hiring.clone();
        let mistake = Rc::new(Cell::new(None));
        let mistaken = mistake.clone();
        let suspended = machine.clone();
        sim.host(host(number), move || {
            let env = match &world.releases {
                Some(releases) => releases.begin_process(number, env.clone()),
                None => env.clone(),
            };
            let urls = shape.layout.disks().or_else(|| world.zones.urls());
            started_with.replace(urls.clone());
            let process = Process {
                express: urls,
                number,
                role,
                hiring: hired.get(),
                mistake: mistaken.get(),
                shape,
                dir: dir.clone(),
                env: world.events.watch(number, env),
                shown: shows.clone(),
                idle: is_idle.clone(),
                stop: asked.clone(),
                orders: ordered.clone(),
                backups: requested.clone(),
                world: world.clone(),
            };
            let (over, machine) = (over.clone(), suspended.clone());
            over.set(false);
            async move {
                trace::begin_process(process.number);
                if process.idle.get() {
                    process.world.balancer.run(number, &process.world.wires).await?;
                }
                tokio::select! {
                    biased;
                    () = machine.suspend_when_told() => {}
                    () = process.run() => {}
                }
                over.set(true);
                Ok(())
            }
        });
        let mut node = Self {
            number,
            role,
            hiring,
            is_always_drained: shape.is_always_drained(number),
            machine,
            lives: 1,
            shown,
            ended,
            idle,
            is_standalone: shape.standalone.is_some(),
            stop,
            orders,
            backups,
            mistake,
            express,
            disk,
            state: State::Up,
        };
        if !node.is_wanted() {
            node.crash(sim);
        }
        node
    }

    /// Its number in the cluster. A worker has another one in each life, which is known while it serves.
    pub fn id(&self) -> Option<NodeId> {
        match self.role {
            Role::Node => Some(NodeId(self.number)),
            _ => self.meta().map(|meta| meta.node()),
        }
    }

    /// Whether its process serves the channel.
    pub fn serves(&self, channel: ChannelId) -> bool {
        self.owned().is_some_and(|owned| owned.contains_key(&channel))
    }

    /// Whether it can be hired.
    pub fn is_free(&self) -> bool {
        !self.is_wanted() && !self.is_on()
    }

    fn is_wanted(&self) -> bool {
        self.role == Role::Node || self.hiring.get().is_some()
    }

    /// Starts a guest's process, and others after it whenever one ends.
    pub fn hire(&mut self, sim: &mut Sim<'_>, hiring: Hiring) {
        self.hiring.set(Some(hiring));
        self.start(sim);
    }

    /// Ends a guest's process, and starts no other. A worker that does not serve yet cannot be asked, and is killed.
    pub fn dismiss(&mut self, sim: &mut Sim<'_>, kill: bool) {
        self.hiring.set(None);
        if kill || !self.can_be_asked() {
            self.crash(sim);
        } else {
            self.ask_to_stop();
        }
    }

    fn can_be_asked(&self) -> bool {
        self.shown.borrow().is_some() || (self.role == Role::Cache && self.state == State::Up)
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
        let disk = self.disk.clone();
        disk::without_store(&disk, || self.crash(sim))?;
        // A guest keeps nothing.
        if self.role == Role::Node && self.disk.is_dir() {
            disk::lose_power(&self.disk, rng)
        } else {
            Ok(0)
        }
    }

    /// Asks the process to stop; it is started again when it has.
    pub fn ask_to_stop(&self) {
        if self.can_be_asked() {
            self.stop.notify_waiters();
        }
    }

    /// Has the leader take the process's channels away, as `millrace cluster drain` does, or lets it have some again.
    pub fn set_drained(&self, drained: bool) {
        if let Some(shown) = &*self.shown.borrow() {
            shown.lifecycle.set_cordoned(drained || self.is_always_drained);
        }
    }

    /// Ends the process at once, if there is one, and starts another.
    pub fn start_anew(&mut self, sim: &mut Sim<'_>) {
        if self.is_on() {
            self.crash(sim);
            self.start(sim);
        }
    }

    /// A process starts on the machine, unless that is a guest that is not wanted.
    pub fn start(&mut self, sim: &mut Sim<'_>) {
        if !self.is_wanted() {
            return;
        }
        self.shown.borrow_mut().take();
        self.idle.set(false);
        sim.bounce(host(self.number));
        self.lives += 1;
        self.state = State::Up;
    }

    /// Starts the process again after it ended by itself.
    pub fn supervise(&mut self, sim: &mut Sim<'_>, now: Duration) {
        match self.state {
            State::Up if self.ended.get() && !self.is_wanted() => self.crash(sim),
            State::Up if self.ended.get() && self.idle.get() => self.idle(sim),
            State::Up if self.ended.get() => {
                self.state = State::Ended(now + STARTS_AGAIN_AFTER);
            }
            State::Ended(until) if now >= until => self.start(sim),
            _ => {}
        }
    }
}
