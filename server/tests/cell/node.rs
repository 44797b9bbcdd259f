//! One node on the test's runtime, and short ways to call it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::batch::AppendBatch;
use millrace_api::command::Command;
use millrace_api::config::{StorageClass, StreamConfig, StreamReconfiguration};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::read::{ReadRequest, ReadStart};
use millrace_metadata::query::StreamRecord;
use millrace_raft::group::Meta;
use millrace_server_backup::Backups;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_channel::message::AppendAck;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::node::{Ended, Node, NodeError};
use millrace_server_service::operations::types::{CreateBasin, CreateStream};
use millrace_server_service::operations::{Frontend, ReadSession};
use millrace_server_stores::express::ExpressZones;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{
    PATIENCE, batch_of, batch_with, decode, env, from_start, internal, read_once, read_request, with_files,
};

pub(super) const BASIN: &str = "test-basin";

/// A standalone node on `dir` and a free port, with streams in memory unless `change` says otherwise.
pub fn settings(dir: &Path, change: impl FnOnce(&mut Settings)) -> Settings {
    let mut settings = Settings {
        data_dir: Some(dir.to_owned()),
        store: Some("memory://".into()),
        http_addr: Some(([127, 0, 0, 1], 0).into()),
        deletion_grace: Some(Duration::from_millis(500)),
        ..Settings::default()
    };
    change(&mut settings);
    settings
}

/// A node that serves. Dropping it begins a graceful stop.
pub struct Running {
    pub frontend: Arc<Frontend>,
    pub meta: Meta,
    pub channels: Channels,
    pub backups: Backups,
    pub lifecycle: Lifecycle,
    pub express: Option<ExpressZones>,
    pub http: SocketAddr,
    /// The basin that the methods use.
    pub basin: BasinName,
    stop: Option<oneshot::Sender<()>>,
    ended: JoinHandle<Ended>,
    own_dir: Option<TempDir>,
}

impl Running {
    /// Starts a node with exactly these settings, and creates no basin.
    pub async fn launch(settings: Settings, env: Env) -> Result<Self, NodeError> {
        Self::launch_within(PATIENCE, settings, env).await
    }

    pub async fn launch_within(
        limit: std::time::Duration,
        settings: Settings,
        env: Env,
    ) -> Result<Self, NodeError> {
        let config = NodeConfig::resolve(settings).expect("a valid configuration");
        let started = timeout(limit, Node::start(config, env)).await;
        let node = started.expect("the start ends in time")?;
        let (stop, stopped) = oneshot::channel();
        Ok(Self {
            frontend: node.frontend().clone(),
            meta: node.meta().clone(),
            channels: node.channels().clone(),
            backups: node.backups().clone(),
            lifecycle: node.lifecycle().clone(),
            express: node.express().cloned(),
            http: node.http_addr(),
            basin: BasinName::new(BASIN).unwrap(),
            stop: Some(stop),
            ended: tokio::spawn(node.run(async { drop(stopped.await) })),
            own_dir: None,
        })
    }

    /// The error of a start that must fail.
    pub async fn refusal(settings: Settings, env: Env) -> String {
        let started = Self::launch(settings, env).await;
        started.map(drop).expect_err("the start fails").to_string()
    }

    /// A standalone node with a basin, and a file for each object below `dir` unless `change` says otherwise.
    pub async fn start(dir: &Path, change: impl FnOnce(&mut Settings)) -> Self {
        Self::start_in(dir, with_files(), change).await
    }

    /// As [`Running::start`], in this environment.
    pub async fn start_in(dir: &Path, env: Env, change: impl FnOnce(&mut Settings)) -> Self {
        let settings = settings(dir, |settings| {
            settings.store = None;
            settings.deletion_grace = Some(Duration::from_millis(10));
            change(settings);
        });
        let node = Self::launch(settings, env).await.expect("the node starts");
        node.ensure_basin().await;
        node
    }

    /// As [`Running::start_in`], with a temporary data directory and streams in memory.
    pub async fn in_memory(env: Env, change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let started = Self::start_in(dir.path(), env, |settings| {
            settings.store = Some("memory://".into());
            change(settings);
        });
        let mut node = started.await;
        node.own_dir = Some(dir);
        node
    }

    pub fn begin_stop(&mut self) {
        self.stop = None;
    }

    /// Waits until the node has ended.
    pub async fn ended(&mut self) -> Ended {
        (&mut self.ended).await.expect("the node does not panic")
    }

    /// Stops gracefully and waits for the end.
    pub async fn stop(mut self) {
        self.begin_stop();
        let ended = self.ended().await;
        assert!(matches!(ended, Ended::Stopped), "{ended:?}");
    }

    /// Ends the node without waiting for its clients or its store.
    pub async fn kill(self) {
        self.ended.abort();
        drop(self.ended.await);
        self.meta.shutdown().await;
    }

    pub async fn ensure_basin(&self) {
        let ensured = self
            .frontend
            .ensure_basin(internal(), self.basin.clone(), CreateBasin::default());
        ensured.await.expect("a basin");
    }

    pub async fn create(&self, stream: &StreamName) -> Result<(), ServiceError> {
        let request = CreateStream::default();
        let created = self
            .frontend
            .create_stream(internal(), &self.basin, stream.clone(), request);
        created.await.map(drop)
    }

    pub async fn create_as(&self, stream: &StreamName, class: StorageClass) {
        let config = StreamConfig {
            storage_class: Some(class),
            ..StreamConfig::default()
        };
        self.create_with(stream, config).await;
    }

    pub async fn create_with(&self, stream: &StreamName, config: StreamConfig) {
        let request = CreateStream {
            config: config.into(),
            ..CreateStream::default()
        };
        let created = self
            .frontend
            .create_stream(internal(), &self.basin, stream.clone(), request);
        created.await.expect("a stream");
    }

    pub async fn reconfigure(&self, stream: &StreamName, change: impl FnOnce(&mut StreamReconfiguration)) {
        let mut request = StreamReconfiguration::default();
        change(&mut request);
        let changed = self
            .frontend
            .reconfigure_stream(internal(), &self.basin, stream, request.into(), None);
        changed.await.expect("the stream is reconfigured");
    }

    pub async fn delete(&self, stream: &StreamName) {
        let deleted = self.frontend.delete_stream(internal(), &self.basin, stream);
        deleted.await.expect("the deletion is accepted");
    }

    pub async fn append(&self, stream: &StreamName, bodies: &[&[u8]]) -> Result<AppendAck, ServiceError> {
        self.append_batch(stream, batch_of(bodies)).await
    }

    pub async fn append_batch(
        &self,
        stream: &StreamName,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        let appended = timeout(
            PATIENCE,
            self.frontend.append(internal(), &self.basin, stream, batch),
        )
        .await;
        appended.expect("an answer in time")
    }

    pub async fn trim(&self, stream: &StreamName, point: u64) {
        let trim = batch_with(|input| input.records = vec![Command::Trim(point).to_record()]);
        self.append_batch(stream, trim)
            .await
            .expect("the trim is accepted");
    }

    pub async fn tail(&self, stream: &StreamName) -> u64 {
        let tail = self.frontend.check_tail(internal(), &self.basin, stream).await;
        tail.expect("a tail").seq_num
    }

    /// A read session from the first record.
    pub async fn session(
        &self,
        stream: &StreamName,
        wait: Option<Duration>,
    ) -> Result<ReadSession, ServiceError> {
        let request = ReadRequest { wait, ..from_start() };
        self.frontend
            .read_session(internal(), &self.basin, stream, request)
            .await
    }

    /// The number of records that one read from the first record returns.
    pub async fn count(&self, stream: &StreamName) -> usize {
        let read = read_once(&self.frontend, &self.basin, stream, from_start()).await;
        read.expect("records").count
    }

    /// The sequence numbers and bodies of all records from `start` on.
    pub async fn read(&self, stream: &StreamName, mut start: ReadStart) -> Vec<(u64, Vec<u8>)> {
        let mut records = Vec::new();
        loop {
            let batch = match read_once(&self.frontend, &self.basin, stream, read_request(start)).await {
                Ok(batch) if batch.count > 0 => batch,
                Ok(_) | Err(ServiceError::ReadPastTail { .. }) => return records,
                Err(error) => panic!("{error}"),
            };
            start = ReadStart::SeqNum(batch.last_seq_num + 1);
            let read = decode(batch.parts).into_iter();
            records.extend(read.map(|record| (record.seq_num, record.body.to_vec())));
        }
    }

    pub async fn read_all(&self, stream: &StreamName) -> Vec<(u64, Vec<u8>)> {
        self.read(stream, ReadStart::SeqNum(0)).await
    }

    /// The bodies of all records, as text.
    pub async fn all_bodies(&self, stream: &StreamName) -> Vec<String> {
        let records = self.read_all(stream).await.into_iter();
        records
            .map(|(_, body)| String::from_utf8(body).expect("text"))
            .collect()
    }

    /// The stream's row in this node's metadata.
    pub fn record(&self, stream: &StreamName) -> StreamRecord {
        let state = self.meta.state();
        let basin = state.basin(&self.basin).unwrap().expect("the basin");
        let record = state.at_once(|state| state.stream(basin.id, stream));
        record.unwrap().expect("the stream")
    }

    /// The number of the stream's records that committed flushes cover.
    pub fn flushed_records(&self, stream: &StreamName) -> u64 {
        self.record(stream).tail.seq_num
    }

    pub fn has_condition(&self, name: &str) -> bool {
        let conditions = self.lifecycle.conditions();
        conditions.iter().any(|condition| condition.rule.name == name)
    }

    /// The value of a metric without labels.
    pub async fn metric(&self, name: &str) -> Option<u64> {
        let (_, metrics) = http_get(self.http, "/metrics", None).await;
        let mut lines = metrics.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        Some(value.parse().expect("a number"))
    }
}

/// The status and body of a response. Unlike a real client, this also works under a paused clock.
pub async fn http_get(addr: SocketAddr, path: &str, token: Option<&str>) -> (u16, String) {
    let mut request = format!("GET {path} HTTP/1.0\r\nhost: {addr}\r\n");
    request.extend(token.map(|token| format!("authorization: Bearer {token}\r\n")));
    request.push_str("\r\n");
    let mut connection = env()
        .network
        .connect(&addr.to_string())
        .await
        .expect("a connection");
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status"), body.to_owned())
}
