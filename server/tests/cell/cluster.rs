//! Three nodes on the test's runtime, and short ways to call them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use futures::future::join_all;
use millrace_api::id::ChannelId;
use millrace_api::name::{BasinName, StreamName};
use millrace_jepsen::live::ports::Ports;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::version::Release;
use millrace_raft::group::Meta;
use millrace_server_base::env::{Env, Stores};
use millrace_server_base::error::ServiceError;
use millrace_server_channel::message::AppendAck;
use millrace_server_node::config::{FinalizeAfter, Role, Settings};
use millrace_server_node::node::NodeError;
use millrace_server_service::operations::Frontend;
use millrace_wal::fault::{FaultStore, Faults};
use millrace_wal::{StoreError, ZoneStore};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::process::Command;

use super::node::BASIN;
use super::{Running, Stored, Wire, World, bodies, env, eventually, stream};

/// Three nodes on one store.
pub struct Cell {
    dir: tempfile::TempDir,
    places: Vec<NodeSetup>,
    pub wire: Wire,
    /// Every node's way to zone 2 of [`express`].
    pub second_zone: Faults,
    pub nodes: Vec<Option<Running>>,
    pub basin: BasinName,
    /// Those of the three nodes, then those of each guest.
    ports: Mutex<Vec<Ports>>,
}

/// The machine of a frontend, worker or cache that has not started yet.
pub struct Guest {
    /// Its number on the wire.
    pub place: usize,
    pub settings: Settings,
    pub env: Env,
}

impl Guest {
    pub async fn start(self) -> Result<Running, NodeError> {
        Running::launch(self.settings, self.env).await
    }
}

/// What stays of a node when it stops.
struct NodeSetup {
    path: PathBuf,
    /// Of the metadata group; in order of the nodes.
    cluster_addrs: Vec<SocketAddr>,
    forward_addr: SocketAddr,
    node: usize,
    change: Change,
    world: World,
    faults: Faults,
    second_zone: Faults,
    release: Release,
}

/// How the settings of this cell's nodes differ from the usual ones.
type Change = Arc<dyn Fn(Settings) -> Settings + Send + Sync>;

/// What a node's stores are, beside their faults.
struct NodeStores {
    all: Stored,
    second_zone: Faults,
}

impl Stores for NodeStores {
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let store = self.all.open(url)?;
        if url.ends_with("/zone-2") {
            Ok(Arc::new(FaultStore::new(store, self.second_zone.clone())))
        } else {
            Ok(store)
        }
    }
}

/// The same settings with three Express zones beside the store.
pub fn express(settings: Settings) -> Settings {
    let store = settings.store.clone().expect("a store");
    let zones = [1, 2, 3].map(|number| format!("{store}/../zone-{number}"));
    Settings {
        express: Some(zones.join(",")),
        ..settings
    }
}

impl Cell {
    /// Starts three nodes at once, each in a zone of its own; each serves its share of the channels when this returns.
    pub async fn start() -> Self {
        Self::start_with(|settings| settings).await
    }

    /// The same with other settings.
    pub async fn start_with(change: impl Fn(Settings) -> Settings + Send + Sync + 'static) -> Self {
        let cell = Self::start_unsettled(change).await;
        cell.settle().await;
        cell
    }

    /// Returns as soon as the nodes answer. Channels are still created and reassigned for a moment, which can refuse a
    /// move, fail `cluster status`, or leave an orphaned segment in the store.
    pub async fn start_unsettled(change: impl Fn(Settings) -> Settings + Send + Sync + 'static) -> Self {
        let change: Change = Arc::new(change);
        let dir = tempfile::tempdir().unwrap();
        let ports = free_ports(6);
        let addrs: Vec<_> = ports.iter().copied().map(loopback).collect();
        let wire = Wire::default();
        let second_zone = Faults::new(2);
        let place = |node: usize| {
            let (cluster_addrs, forward_addr) = (addrs[..3].to_vec(), addrs[3 + node]);
            wire.knows(cluster_addrs[node], node);
            wire.knows(forward_addr, node);
            NodeSetup {
                path: dir.path().to_owned(),
                cluster_addrs,
                forward_addr,
                node,
                change: change.clone(),
                world: World::new(node, wire.clone()),
                faults: Faults::new(node as u64),
                second_zone: second_zone.clone(),
                release: Release::default(),
            }
        };
        let places: Vec<_> = (0..3).map(place).collect();
        let started = join_all(places.iter().map(NodeSetup::start)).await;
        let cell = Self {
            dir,
            places,
            wire: wire.clone(),
            second_zone,
            nodes: started.into_iter().map(Some).collect(),
            basin: BasinName::new(BASIN).unwrap(),
            ports: Mutex::new(vec![ports]),
        };
        cell.running(0).ensure_basin().await;
        cell
    }

    /// Waits until every node serves its share of the channels, and all nodes know that.
    async fn settle(&self) {
        let settings = self.settings();
        let classes = usize::from(settings.store.is_some()) + usize::from(settings.express.is_some());
        let share = settings.channels.expect("a number of channels") as usize * classes;
        let nodes = || self.nodes.iter().flatten();
        // Nodes that want no channels still serve some until a worker joins.
        eventually("every node serves its share of the channels", async || {
            share == 0 || nodes().all(|node| node.channels.owned().len() == share)
        })
        .await;
        for node in nodes() {
            node.meta.linearize().await.expect("a leader");
        }
    }

    /// Starts at the lowest cluster version, and stays there until the test finalizes.
    pub async fn start_at_minimum_version() -> Self {
        Self::start_with(|settings| Settings {
            finalize_after: Some(FinalizeAfter(None)),
            ..settings
        })
        .await
    }

    /// The node's data directory.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.places[node].settings().data_dir.expect("it has one")
    }

    pub fn running(&self, node: usize) -> &Running {
        self.nodes[node].as_ref().expect("the node runs")
    }

    pub fn node(&self, node: usize) -> &Arc<Frontend> {
        &self.running(node).frontend
    }

    /// What the node knows of the metadata.
    pub fn meta(&self, node: usize) -> &Meta {
        &self.running(node).meta
    }

    /// The node gets no entries of the log any more, until the wire is healed. All else goes on: it may ask others, and be
    /// asked for its streams.
    pub fn leave_behind(&self, node: usize) {
        self.wire.deafen(self.places[node].cluster_addrs[node]);
    }

    /// Nothing that others send to the node's forward port arrives any more, until the wire is healed.
    pub fn cut_forward_port(&self, node: usize) {
        self.wire.deafen(self.places[node].forward_addr);
    }

    /// The stream's row in the metadata of `node`.
    pub fn record(&self, node: usize, stream: &StreamName) -> StreamRecord {
        self.running(node).record(stream)
    }

    /// The stream's channel according to node 0; `None` while the stream is dormant.
    pub fn channel_of(&self, stream: &StreamName) -> Option<ChannelId> {
        Some(self.record(0, stream).open?.channel)
    }

    /// The node that owns an active stream, according to the metadata of `node`.
    pub fn owner(&self, node: usize, stream: &StreamName) -> Option<usize> {
        let channel = self.record(node, stream).open?.channel;
        let owner = self.meta(node).state().channel(channel).unwrap()?.owner?;
        Some(owner.node.0 as usize - 1)
    }

    /// Waits until a node leads the metadata group.
    pub async fn leader(&self) -> usize {
        let leads = |node: &Option<Running>| {
            node.as_ref()
                .is_some_and(|node| node.meta.leadership().borrow().leads)
        };
        eventually("a node leads", async || self.nodes.iter().position(leads)).await
    }

    /// Waits until all nodes are at the newest cluster version.
    pub async fn finalize(&self) {
        eventually("the upgrade is finalized", async || self.meta(0).finalize().await).await;
        for node in self.nodes.iter().flatten() {
            node.meta.linearize().await.expect("a leader");
        }
    }

    /// Reserves addresses and a directory for a further node. It has the first node's settings, and no ID.
    pub fn guest(&self, role: Role) -> Guest {
        let ports = free_ports(2);
        let (cluster_addr, forward_addr) = (loopback(ports[0]), loopback(ports[1]));
        let mut reserved = self.ports.lock();
        let place = self.places.len() + reserved.len() - 1;
        reserved.push(ports);
        self.wire.knows(cluster_addr, place);
        self.wire.knows(forward_addr, place);
        let settings = Settings {
            role: Some(role),
            node_id: None,
            cluster_addr: Some(cluster_addr),
            forward_addr: Some(forward_addr),
            data_dir: Some(self.dir.path().join(format!("node-{place}"))),
            ..self.settings()
        };
        let env = World::new(place, self.wire.clone()).env(env().stores);
        Guest { place, settings, env }
    }

    /// Runs the program with these arguments, as an operator of `node`.
    pub async fn command(&self, node: usize, args: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
        command.args(args).args([
            "--cluster-plain",
            "--node",
            &self.cluster_addrs()[node].to_string(),
        ]);
        command
            .kill_on_drop(true)
            .output()
            .await
            .expect("the command runs")
    }

    /// Waits until `millrace cluster status` succeeds, and returns its output.
    pub async fn healthy(&self) -> Value {
        let output = eventually("the cluster is healthy", async || {
            let output = self.command(0, &["cluster", "status", "--json"]).await;
            if output.status.success() {
                Ok(output)
            } else {
                Err(output)
            }
        });
        serde_json::from_slice(&output.await.stdout).expect("JSON")
    }

    /// The output of a `millrace cluster` command that must succeed.
    pub async fn admin(&self, args: &[&str]) -> Value {
        let output = self.command(1, &[&["cluster"], args, &["--json"]].concat()).await;
        assert!(output.status.success(), "{args:?}: {output:?}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    /// Where the node answers clients.
    pub fn http(&self, node: usize) -> SocketAddr {
        self.running(node).http
    }

    /// Where the nodes answer operators.
    pub fn cluster_addrs(&self) -> &[SocketAddr] {
        &self.places[0].cluster_addrs
    }

    /// With which the first node was started.
    pub fn settings(&self) -> Settings {
        self.places[0].settings()
    }

    /// The store as it is, past the nodes' ways to it.
    pub fn store(&self) -> Arc<dyn ZoneStore> {
        let url = self.places[0].store_url();
        env().stores.open(&url).expect("a directory")
    }

    /// A counter, summed over the nodes that run.
    pub async fn counted(&self, counter: &str) -> u64 {
        let mut sum = 0;
        for running in self.nodes.iter().flatten() {
            sum += running.metric(counter).await.expect(counter);
        }
        sum
    }

    pub async fn restart(&mut self, node: usize) {
        assert!(self.nodes[node].is_none());
        self.nodes[node] = Some(self.places[node].start().await);
    }

    /// How the node's settings differ from the usual ones from its next start on.
    pub fn configure(&mut self, node: usize, change: impl Fn(Settings) -> Settings + Send + Sync + 'static) {
        self.places[node].change = Arc::new(change);
    }

    /// What the node runs from its next start on.
    pub fn install(&mut self, node: usize, release: Release) {
        self.places[node].release = release;
    }

    /// The machine that the node is on.
    pub fn world(&self, node: usize) -> &World {
        &self.places[node].world
    }

    /// The node's way to the store.
    pub fn faults(&self, node: usize) -> &Faults {
        &self.places[node].faults
    }

    /// Stops gracefully.
    pub async fn stop(&mut self, node: usize) {
        self.nodes[node].take().expect("the node runs").stop().await;
    }

    pub async fn stop_all(mut self) {
        self.stop_nodes().await;
    }

    /// Stops all nodes at once, and keeps their store and their ports.
    pub async fn stop_nodes(&mut self) {
        let running = std::mem::take(&mut self.nodes).into_iter().flatten();
        let stops = running.map(|mut running| async move {
            running.begin_stop();
            running.ended().await
        });
        join_all(stops).await;
    }

    pub async fn create(&self, node: usize, stream: &StreamName) {
        self.running(node).create(stream).await.expect("a stream");
    }

    /// One stream for each node, in their order. Each has the record `first`.
    pub async fn stream_per_owner(&self) -> [StreamName; 3] {
        let (mut found, mut number) = ([None, None, None], 0);
        eventually("every node owns a stream", async || {
            number += 1;
            let name = stream(format!("owned/{number}"));
            self.create(0, &name).await;
            self.append(0, &name, "first").await.unwrap();
            if let Some(owner) = self.owner(0, &name) {
                found[owner] = Some(name);
            }
            found.iter().all(Option::is_some)
        })
        .await;
        found.map(Option::unwrap)
    }

    /// Moves an active stream, as `millrace cluster move` does.
    pub async fn move_stream(&self, stream: &StreamName, to: ChannelId) {
        let node = self.running(0);
        node.meta.linearize().await.expect("a leader");
        let record = node.record(stream);
        let from = record.open.expect("the stream is active").channel;
        if from != to {
            node.channels
                .move_stream(record.id, from, to)
                .await
                .expect("the stream moves");
        }
    }

    /// As soon as the stream that was deleted under the name is gone.
    pub async fn create_again(&self, node: usize, stream: &StreamName) {
        eventually("the name is free", async || {
            self.running(node).create(stream).await
        })
        .await;
    }

    pub async fn append(
        &self,
        node: usize,
        stream: &StreamName,
        body: &str,
    ) -> Result<AppendAck, ServiceError> {
        self.running(node).append(stream, &[body.as_bytes()]).await
    }

    /// The bodies of records from the first on, as many as one read gives, through a node.
    pub async fn bodies(&self, node: usize, stream: &StreamName) -> Vec<String> {
        self.bodies_from(node, stream, 0).await
    }

    pub async fn bodies_from(&self, node: usize, stream: &StreamName, from: u64) -> Vec<String> {
        bodies(self.node(node), &self.basin, stream, from).await
    }
}

impl NodeSetup {
    fn store_url(&self) -> String {
        format!("file://{}", self.path.join("store").display())
    }

    fn settings(&self) -> Settings {
        let peers = self.cluster_addrs.iter().enumerate();
        let peers: Vec<_> = peers.map(|(node, addr)| format!("{}={addr}", node + 1)).collect();
        let settings = Settings {
            node_id: Some(self.node as u64 + 1),
            peers: Some(peers.join(",")),
            cluster_addr: Some(self.cluster_addrs[self.node]),
            forward_addr: Some(self.forward_addr),
            cluster_plain: Some(true),
            zone: Some(format!("zone-{}", self.node)),
            election_timeout: Some(Duration::from_millis(1000)),
            data_dir: Some(self.path.join(format!("node-{}", self.node))),
            store: Some(self.store_url()),
            http_addr: Some(([127, 0, 0, 1], 0).into()),
            channels: Some(2),
            // Streams are spread over all nodes, however little they write.
            channels_in_use_min: Some(1000),
            deletion_grace: Some(Duration::from_millis(10)),
            // Whatever happens here happens around flushes too.
            flush_interval: Some(Duration::from_millis(150)),
            flush_bytes: Some(ByteSize::kib(256)),
            reader_grace: Some(Duration::from_millis(300)),
            housekeeping_interval: Some(Duration::from_millis(500)),
            ..Settings::default()
        };
        (self.change)(settings)
    }

    async fn start(&self) -> Running {
        let env = Env {
            release: self.release.clone(),
            ..self.world.env(Arc::new(NodeStores {
                all: Stored(self.faults.clone()),
                second_zone: self.second_zone.clone(),
            }))
        };
        Running::launch(self.settings(), env)
            .await
            .expect("the node starts")
    }
}

/// Ports of this test's own.
pub fn free_ports(count: usize) -> Ports {
    Ports::reserve(count).expect("ports that nobody has")
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}
