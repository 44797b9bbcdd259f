//! A cluster of real processes: starts, kills, stops, pauses and resumes them, and asks whether they serve.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::process::Command;

use super::clocks::Clocks;
use super::edge;
use super::network::Network;
use super::ports::Ports;
use super::process::{Process, Signal};
use super::programs::{Programs, Release};
use super::store::Store;
use super::zones::{self, Zones};

/// What a cluster is made of.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The program `millrace`.
    pub program: PathBuf,
    /// That of an earlier release. Nodes begin with it, and change between the two with every start until an upgrade is
    /// finalised.
    pub also: Option<PathBuf>,
    /// Everything of the run goes here.
    pub dir: PathBuf,
    /// How many nodes.
    pub nodes: usize,
    /// As `--election-timeout`; a lease is twice as long.
    pub election_timeout: Duration,
    /// An S3 server, as `--store` of a node but by way of proxies; a directory if there is none.
    pub store: Option<String>,
    /// What the Express zones are; all streams are of class Express then, and of class Standard otherwise.
    pub zones: Option<zones::Kind>,
    /// Whether wall clocks are to be set.
    pub clocks: bool,
    /// WAL channels of each node.
    pub channels: u32,
    /// What else is passed to each node.
    pub further: Vec<String>,
}

impl Plan {
    /// Adds each of these flags with its value, unless it is among the further arguments already.
    pub fn with_defaults(mut self, settings: &[(&str, &str)]) -> Self {
        for &(flag, value) in settings {
            if !self
                .further
                .iter()
                .any(|given| given.split('=').next() == Some(flag))
            {
                self.further.extend([flag.to_owned(), value.to_owned()]);
            }
        }
        self
    }
}

/// Where a standalone node keeps its metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metadata {
    /// In its data directory.
    Disk,
    /// In the store.
    Store,
}

/// The nodes of one run. They die with it.
#[derive(Debug)]
pub struct Cluster {
    plan: Plan,
    /// `None` unless the processes are those of one standalone node.
    standalone: Option<Metadata>,
    /// Where they stand.
    pub network: Network,
    /// What they store on.
    pub store: Store,
    /// What streams of class Express are on.
    pub zones: Zones,
    /// What time they take it to be.
    pub clocks: Clocks,
    /// What they run.
    pub programs: Programs,
    nodes: Vec<Node>,
    /// Where a further node stands, when there is one.
    spare: SocketAddr,
    guest: Option<Process>,
    guests: usize,
    _ports: Ports,
}

#[derive(Debug)]
struct Node {
    http: SocketAddr,
    cluster: SocketAddr,
    process: Option<Process>,
    paused: bool,
}

/// A node that ended although nobody asked it to.
#[derive(Debug, Clone)]
pub struct Fallen {
    /// Counted from 0.
    pub node: usize,
    /// How it ended.
    pub status: String,
}

impl Cluster {
    /// Starts all nodes and waits until each serves.
    pub async fn start(plan: Plan, network: Network, within: Duration) -> anyhow::Result<Self> {
        let mut cluster = Self::new(plan, network, None).await?;
        for node in 0..cluster.len() {
            cluster.start_node(node)?;
        }
        for node in 0..cluster.len() {
            cluster.serves(node, within).await?;
        }
        Ok(cluster)
    }

    /// Places for processes of one standalone node with its metadata in the store. None is started. The first place has
    /// no data directory, and the others get an empty one at every start.
    pub async fn standalone(plan: Plan) -> anyhow::Result<Self> {
        Self::standalone_with(plan, Metadata::Store).await
    }

    /// The same with a choice. With the metadata on disk, each place keeps its data directory.
    pub async fn standalone_with(plan: Plan, metadata: Metadata) -> anyhow::Result<Self> {
        Self::new(
            plan,
            Network::loopback("a standalone node has no peers"),
            Some(metadata),
        )
        .await
    }

    async fn new(plan: Plan, network: Network, standalone: Option<Metadata>) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&plan.dir).with_context(|| format!("cannot make {}", plan.dir.display()))?;
        let ports = Ports::reserve(2 * plan.nodes + 1).context("no ports for the nodes")?;
        let nodes = (0..plan.nodes).map(|node| Node {
            http: SocketAddr::new(network.ip(node), ports[2 * node]),
            cluster: SocketAddr::new(network.ip(node), ports[2 * node + 1]),
            process: None,
            paused: false,
        });
        let store = match plan.store.as_deref() {
            Some(url) if standalone.is_some() && url.contains("://") => Store::direct(url),
            url => Store::new(url, &plan.dir, &network, plan.nodes).await?,
        };
        let zones = Zones::new(plan.zones, plan.store.as_deref(), &plan.dir, &network, plan.nodes).await?;
        Ok(Self {
            standalone,
            clocks: Clocks::new(plan.clocks, &plan.dir)?,
            programs: Programs::new(plan.program.clone(), plan.also.clone(), plan.nodes),
            store,
            zones,
            nodes: nodes.collect(),
            spare: SocketAddr::new(network.ip(plan.nodes), ports[2 * plan.nodes]),
            guest: None,
            guests: 0,
            _ports: ports,
            network,
            plan,
        })
    }

    /// How many nodes.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Never.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The plan.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Where clients reach a node.
    pub fn http(&self, node: usize) -> SocketAddr {
        self.nodes[node].http
    }

    /// The log of a node, over all its processes.
    pub fn log(&self, node: usize) -> PathBuf {
        self.plan.dir.join(format!("node-{}.log", node + 1))
    }

    /// The data directory of a node.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.plan.dir.join(format!("node-{}", node + 1))
    }

    /// The ID of its process, if it has one.
    pub fn pid(&self, node: usize) -> Option<u32> {
        self.nodes[node].process.as_ref().map(Process::pid)
    }

    /// Whether its process is there and not paused.
    pub fn runs(&self, node: usize) -> bool {
        self.nodes[node].process.is_some() && !self.nodes[node].paused
    }

    /// Whether its process is there, and stands still.
    pub fn is_paused(&self, node: usize) -> bool {
        self.nodes[node].process.is_some() && self.nodes[node].paused
    }

    /// Starts a node that is not running; does not wait until it serves. Where there are two releases, it is the other one
    /// than last time.
    pub fn start_node(&mut self, node: usize) -> anyhow::Result<()> {
        self.start_as(node, self.programs.next(node))
    }

    /// The same with this release.
    pub fn start_as(&mut self, node: usize, release: Release) -> anyhow::Result<()> {
        ensure!(self.nodes[node].process.is_none(), "node {} runs", node + 1);
        let it = &self.nodes[node];
        let mut command = self.command(release, node, node, it.cluster)?;
        if self.standalone.is_none() {
            command.args(["--peers", &self.peers()]);
        }
        command.args(["--http-addr", &it.http.to_string()]);
        let process = Process::spawn(&mut command, &self.log(node))?;
        self.programs.started(node, release);
        self.nodes[node].process = Some(process);
        self.nodes[node].paused = false;
        Ok(())
    }

    fn peers(&self) -> String {
        let peers = (1..)
            .zip(&self.nodes)
            .map(|(id, node)| format!("{id}={}", node.cluster));
        peers.collect::<Vec<_>>().join(",")
    }

    /// Starts a process on loopback that joins by itself in this role, in the zone of node `zone`. Its files are named `name`.
    pub fn joiner(
        &self,
        role: &str,
        name: &str,
        zone: usize,
        http: SocketAddr,
        cluster: SocketAddr,
    ) -> anyhow::Result<Process> {
        let timeout = humantime::format_duration(self.plan.election_timeout);
        let mut command = Command::new(&self.plan.program);
        command
            .args(["server", "--role", role, "--cluster-plain"])
            .args(["--peers", &self.peers()])
            .args(["--http-addr", &http.to_string()])
            .args(["--cluster-addr", &cluster.to_string()])
            .args(["--zone", &format!("zone-{}", zone + 1)])
            .args(["--election-timeout", &timeout.to_string()])
            .args(["--store", &self.store.url(zone)])
            .args(["--log", "info,openraft=warn", "--log-format", "json"]);
        if let Some(zones) = self.zones.urls(zone) {
            command.args(["--express", &zones]);
        }
        // A cache refuses the settings that it has no use for.
        if role != "cache" {
            command
                .arg("--data-dir")
                .arg(self.plan.dir.join(name))
                .args(["--channels", &self.plan.channels.to_string()])
                .args(&self.plan.further);
        }
        Process::spawn(&mut command, &self.plan.dir.join(format!("{name}.log")))
    }

    /// The node of this index, to stand at `place`.
    fn command(
        &self,
        release: Release,
        node: usize,
        place: usize,
        cluster: SocketAddr,
    ) -> anyhow::Result<Command> {
        let timeout = humantime::format_duration(self.plan.election_timeout);
        let mut command = self.network.command(place, self.programs.path(release)?);
        // A new cluster in network namespaces needs the choice. Earlier releases ignore the variable.
        command.arg("server").env("MILLRACE_AUTH", "none");
        let data_dir = self.data_dir(node);
        let in_store = self.standalone == Some(Metadata::Store);
        if in_store {
            command.args(["--metadata", "store"]);
            if data_dir.exists() {
                std::fs::remove_dir_all(&data_dir)?;
            }
        } else if self.standalone.is_none() {
            command
                .args(["--node-id", &(node + 1).to_string()])
                .args(["--cluster-addr", &cluster.to_string()])
                .arg("--cluster-plain")
                // Every node has streams, however little they write. Earlier releases ignore the variable.
                .env("MILLRACE_CHANNELS_IN_USE_MIN", "1000")
                .args(["--zone", &format!("zone-{}", node + 1)])
                .args(["--election-timeout", &timeout.to_string()]);
        }
        if !in_store || node > 0 {
            command.arg("--data-dir").arg(data_dir);
        }
        command
            .args(["--channels", &self.plan.channels.to_string()])
            .args(["--store", &self.store.url(node)])
            // Names are used again soon.
            .args(["--deletion-grace", "1s"])
            .args(["--log", "info,openraft=warn", "--log-format", "json"])
            .envs(self.programs.environment(release));
        if let Some(zones) = self.zones.urls(node) {
            command.args(["--express", &zones]);
        }
        self.clocks.give(node, &mut command)?;
        command.args(&self.plan.further);
        Ok(command)
    }

    /// Starts a node beyond those of the plan, which belongs to nobody yet; its number and cluster address. One at a
    /// time, and never the same number twice.
    pub fn start_guest(&mut self) -> anyhow::Result<(u64, String)> {
        ensure!(self.guest.is_none(), "there is a further node already");
        let node = self.len() + self.guests;
        self.guests += 1;
        let mut command = self.command(Release::Later, node, self.len(), self.spare)?;
        command.args(["--http-addr", &SocketAddr::new(self.spare.ip(), 0).to_string()]);
        self.guest = Some(Process::spawn(&mut command, &self.log(node))?);
        Ok((node as u64 + 1, self.spare.to_string()))
    }

    /// SIGKILL to it.
    pub async fn end_guest(&mut self) {
        if let Some(mut process) = self.guest.take() {
            // A process that cannot be killed is gone.
            let _ = process.kill().await;
        }
    }

    /// Where other nodes reach it.
    pub fn cluster_address(&self, node: usize) -> String {
        self.nodes[node].cluster.to_string()
    }

    /// SIGKILL, and waits for the end. Nothing if it does not run.
    pub async fn kill(&mut self, node: usize) -> anyhow::Result<()> {
        if let Some(mut process) = self.nodes[node].process.take() {
            process.kill().await?;
        }
        Ok(())
    }

    /// SIGTERM, and waits for the end, which is to be a good one.
    pub async fn stop(&mut self, node: usize, within: Duration) -> anyhow::Result<()> {
        self.signal(node, Signal::TERM)?;
        let status = self.ends(node, within).await?;
        ensure!(status.success(), "node {} stopped with {status}", node + 1);
        Ok(())
    }

    /// Waits until the process of a node ends, however it does. One that does not is killed.
    pub async fn ends(&mut self, node: usize, within: Duration) -> anyhow::Result<ExitStatus> {
        let process = self.nodes[node].process.take();
        let mut process = process.with_context(|| format!("node {} does not run", node + 1))?;
        let status = process.exit_within(within).await;
        status.with_context(|| format!("node {} did not end", node + 1))
    }

    /// SIGSTOP.
    pub fn pause(&mut self, node: usize) -> anyhow::Result<()> {
        self.signal(node, Signal::STOP)?;
        self.nodes[node].paused = true;
        Ok(())
    }

    /// SIGCONT.
    pub fn resume(&mut self, node: usize) -> anyhow::Result<()> {
        self.signal(node, Signal::CONT)?;
        self.nodes[node].paused = false;
        Ok(())
    }

    fn signal(&self, node: usize, signal: Signal) -> anyhow::Result<()> {
        let process = self.nodes[node].process.as_ref();
        let process = process.with_context(|| format!("node {} does not run", node + 1))?;
        process.signal(signal)
    }

    /// Milliseconds that a node's wall clock is ahead of this machine's, as it tells in its answers: see
    /// [`edge::ahead_ms`].
    pub async fn ahead_ms(&self, node: usize) -> std::io::Result<i64> {
        edge::ahead_ms(self.http(node), Duration::from_secs(1)).await
    }

    /// Those that ended by themselves since the last look. They are not started again.
    pub fn fallen(&mut self) -> Vec<Fallen> {
        let mut fallen = Vec::new();
        for (node, it) in self.nodes.iter_mut().enumerate() {
            let Some(process) = &mut it.process else { continue };
            if let Some(status) = process.status() {
                it.process = None;
                fallen.push(Fallen {
                    node,
                    status: status.to_string(),
                });
            }
        }
        fallen
    }

    /// Waits until the node says that it serves.
    pub async fn serves(&mut self, node: usize, within: Duration) -> anyhow::Result<()> {
        let (http, slot) = (self.http(node), &mut self.nodes[node].process);
        let process = slot
            .as_mut()
            .with_context(|| format!("node {} does not run", node + 1))?;
        let health = || async move { edge::get(http, "/health", Duration::from_secs(1)).await.ok() };
        let served = process.wait_for("an answer to /health", within, health).await;
        if process.status().is_some() && served.is_err() {
            *slot = None;
        }
        served
            .map(drop)
            .with_context(|| format!("node {} does not serve", node + 1))
    }

    /// CPU time that a node's process has used, in seconds.
    pub fn cpu_seconds_of(&self, node: usize) -> anyhow::Result<f64> {
        let pid = self
            .pid(node)
            .with_context(|| format!("node {} does not run", node + 1))?;
        Ok(cpu_ticks(pid)? as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    /// SIGKILL to all that run.
    pub async fn kill_all(&mut self) {
        for node in 0..self.len() {
            // A process that cannot be killed is gone.
            let _ = self.kill(node).await;
        }
        self.end_guest().await;
    }
}

/// In user and kernel mode: the 14th and 15th field of `/proc/PID/stat`, of which the second may contain anything in
/// parentheses.
fn cpu_ticks(pid: u32) -> anyhow::Result<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit_once(')').map(|(_, fields)| fields.split_whitespace());
    let times = fields.context("no process status")?.skip(11).take(2);
    Ok(times.map(str::parse::<u64>).sum::<Result<u64, _>>()?)
}
