//! A cell on the test's own runtime, and short ways to call its nodes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::batch::AppendBatch;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::proto;
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};
use millrace_jepsen::live::ports::Ports;
use millrace_raft::command::SetVersion;
use millrace_raft::group::Meta;
use millrace_raft::version::{Release, Version};
use millrace_server_base::env::{Env, Stores};
use millrace_server_base::error::ServiceError;
use millrace_server_channel::message::AppendAck;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_cluster::backup::Backups;
use millrace_server_node::config::{FinalizeAfter, NodeConfig, Settings};
use millrace_server_node::node::{Ended, Node};
use millrace_server_service::operations::Frontend;
use millrace_server_service::operations::types::{CreateBasin, CreateStream};
use millrace_testkit::http_client;
use millrace_wal::fault::{FaultStore, Faults};
use millrace_wal::{StoreError, ZoneStore};
use prost::Message;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::stored::Stored;
use crate::wire::{Wire, World};

/// Longer than anything here takes unless it hangs.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// One node that runs.
pub struct Running {
    pub frontend: Arc<Frontend>,
    pub meta: Meta,
    pub channels: Channels,
    pub backups: Backups,
    http: SocketAddr,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<Ended>,
}

/// Three nodes on one store.
pub struct Cell {
    _dir: tempfile::TempDir,
    places: Vec<NodeSetup>,
    pub wire: Wire,
    /// Every node's way to zone 2 of [`express`].
    pub second_zone: Faults,
    pub nodes: Vec<Option<Running>>,
    pub basin: BasinName,
    _ports: Ports,
}

/// What stays of a node when it stops.
pub struct NodeSetup {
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
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let ports = free_ports(6);
        let addrs: Vec<_> = ports.iter().copied().map(at).collect();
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
        let started = futures::future::join_all(places.iter().map(NodeSetup::start)).await;
        let cell = Self {
            _dir: dir,
            places,
            wire: wire.clone(),
            second_zone,
            nodes: started.into_iter().map(Some).collect(),
            basin: BasinName::new("three-nodes").unwrap(),
            _ports: ports,
        };
        let config = CreateBasin::default();
        cell.node(0)
            .ensure_basin(cell.basin.clone(), config)
            .await
            .unwrap();
        cell
    }

    /// Waits until every node serves its share of the channels, and all nodes know that.
    async fn settle(&self) {
        let settings = self.settings();
        let classes = usize::from(settings.store.is_some()) + usize::from(settings.express.is_some());
        let share = settings.channels.expect("a number of channels") as usize * classes;
        let nodes = || self.nodes.iter().flatten();
        let spread = async {
            // Nodes that want no channels still serve some until a worker joins.
            while share > 0 && nodes().any(|node| node.channels.owned().len() != share) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let spread = tokio::time::timeout(PATIENCE, spread).await;
        spread.expect("every node serves its share of the channels");
        for node in nodes() {
            node.meta.linearize().await.expect("a leader");
        }
    }

    /// Starts at cluster version 2, where a move carries unflushed records through the metadata.
    pub async fn start_at_version_2(change: impl Fn(Settings) -> Settings + Send + Sync + 'static) -> Self {
        let cell = Self::start_with(move |settings| Settings {
            finalize_after: Some(FinalizeAfter(None)),
            ..change(settings)
        })
        .await;
        let version = Version(2);
        cell.meta(0).propose(SetVersion { version }).await.unwrap();
        for node in 0..3 {
            cell.meta(node).linearize().await.unwrap();
        }
        cell
    }

    /// The node's data directory.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.places[node].settings().data_dir.expect("it has one")
    }

    pub fn node(&self, node: usize) -> &Arc<Frontend> {
        &self.nodes[node].as_ref().expect("the node runs").frontend
    }

    /// What the node knows of the metadata.
    pub fn meta(&self, node: usize) -> &Meta {
        &self.nodes[node].as_ref().expect("the node runs").meta
    }

    /// The node gets no entries of the log any more, until the wire is healed. All else goes on: it may ask others, and be
    /// asked for its streams.
    pub fn leave_behind(&self, node: usize) {
        self.wire.deafen(self.places[node].cluster_addrs[node]);
    }

    /// The node that owns an active stream, according to the metadata of `node`.
    pub fn owner(&self, node: usize, stream: &StreamName) -> Option<usize> {
        let state = self.meta(node).state();
        let basin = state.basin(&self.basin).unwrap()?;
        let open = state.stream(basin.id, stream).unwrap()?.open?;
        let owner = state.channel(open.channel).unwrap()?.owner?;
        Some(owner.node.0 as usize - 1)
    }

    /// Where the node answers clients.
    pub fn http(&self, node: usize) -> SocketAddr {
        self.nodes[node].as_ref().expect("the node runs").http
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
        Env::system().stores.open(&url).expect("a directory")
    }

    /// A counter, summed over the nodes that run.
    pub async fn counted(&self, counter: &str) -> u64 {
        let mut sum = 0;
        for running in self.nodes.iter().flatten() {
            let metrics = http_client::get(format!("http://{}/metrics", running.http))
                .await
                .unwrap();
            let metrics = metrics.text().await.unwrap();
            let line = metrics.lines().find_map(|line| line.strip_prefix(counter));
            let value = line.unwrap_or_else(|| panic!("{counter} is not among\n{metrics}"));
            sum += value.trim().parse::<u64>().unwrap();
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
        let running = self.nodes[node].take().expect("the node runs");
        drop((running.stop, running.frontend, running.meta, running.channels));
        let ended = running.ended.await.expect("the node does not panic");
        assert!(matches!(ended, Ended::Stopped), "{ended:?}");
    }

    pub async fn stop_all(mut self) {
        self.stop_nodes().await;
    }

    /// Stops all nodes at once, and keeps their store and their ports.
    pub async fn stop_nodes(&mut self) {
        let running = std::mem::take(&mut self.nodes).into_iter().flatten();
        let stops = running.map(|running| async {
            drop((running.stop, running.frontend, running.meta, running.channels));
            running.ended.await.expect("the node does not panic")
        });
        futures::future::join_all(stops).await;
    }

    pub async fn create(&self, node: usize, stream: &StreamName) {
        let created = self
            .node(node)
            .create_stream(&self.basin, stream.clone(), CreateStream::default());
        created.await.expect("a stream");
    }

    /// As soon as the stream that was deleted under the name is gone.
    pub async fn create_again(&self, node: usize, stream: &StreamName) {
        let created = async {
            let create = || {
                self.node(node)
                    .create_stream(&self.basin, stream.clone(), CreateStream::default())
            };
            while create().await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let created = tokio::time::timeout(PATIENCE, created).await;
        created.expect("the name is free");
    }

    pub async fn append(
        &self,
        node: usize,
        stream: &StreamName,
        body: &str,
    ) -> Result<AppendAck, ServiceError> {
        let appended = self.node(node).append(&self.basin, stream, batch(body));
        tokio::time::timeout(PATIENCE, appended)
            .await
            .expect("an answer in time")
    }

    /// The bodies of records from the first on, as many as one read gives, through a node.
    pub async fn bodies(&self, node: usize, stream: &StreamName) -> Vec<String> {
        self.bodies_from(node, stream, 0).await
    }

    pub async fn bodies_from(&self, node: usize, stream: &StreamName, from: u64) -> Vec<String> {
        let request = ReadRequest {
            start: ReadStart::SeqNum(from),
            clamp: false,
            limits: ReadLimits::default(),
            wait: None,
        };
        let read = self.node(node).read(&self.basin, stream, request);
        let read = tokio::time::timeout(PATIENCE, read)
            .await
            .expect("an answer in time");
        let mut bodies = Vec::new();
        for part in read.expect("records").parts {
            let decoded = proto::ReadBatch::decode(part).expect("records as stored");
            let text = |record: proto::SequencedRecord| String::from_utf8(record.body.to_vec()).unwrap();
            bodies.extend(decoded.records.into_iter().map(text));
        }
        bodies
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
        let config = NodeConfig::resolve(self.settings()).expect("a valid configuration");
        let env = Env {
            release: self.release.clone(),
            ..self.world.env(Arc::new(NodeStores {
                all: Stored(self.faults.clone()),
                second_zone: self.second_zone.clone(),
            }))
        };
        let started = tokio::time::timeout(PATIENCE, Node::start(config, env));
        let node = started.await.expect("a start in time").expect("the node starts");
        let (frontend, meta, http) = (node.frontend().clone(), node.meta().clone(), node.http_addr());
        let (channels, backups) = (node.channels().clone(), node.backups().clone());
        let (stop, stopped) = oneshot::channel();
        let ended = tokio::spawn(node.run(async { drop(stopped.await) }));
        Running {
            frontend,
            meta,
            channels,
            backups,
            http,
            stop,
            ended,
        }
    }
}

/// Ports of this test's own.
pub fn free_ports(count: usize) -> Ports {
    Ports::reserve(count).expect("ports that nobody has")
}

pub fn batch(body: &str) -> AppendBatch {
    let record = proto::AppendRecord {
        timestamp: None,
        headers: vec![],
        body: body.as_bytes().to_vec().into(),
    };
    AppendBatch::from_proto(proto::AppendInput {
        records: vec![record],
        match_seq_num: None,
        fencing_token: None,
    })
    .expect("a batch")
}

pub fn stream(name: impl std::fmt::Display) -> StreamName {
    StreamName::new(name.to_string()).expect("a name")
}
