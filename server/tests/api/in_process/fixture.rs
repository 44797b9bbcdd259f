//! A node on the test's own runtime, and short ways to call it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::batch::AppendBatch;
use millrace_api::config::{StorageClass, StreamConfig};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::proto;
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};
use millrace_raft::group::Meta;
use millrace_server_base::env::{Env, Stores};
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_channel::message::AppendAck;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_cluster::backup::Backups;
use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::node::{Ended, Node};
use millrace_server_service::operations::types::{CreateBasin, CreateStream};
use millrace_server_service::operations::{Frontend, ReadSession};
use millrace_wal::{StoreError, ZoneStore};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A node that serves, and one basin on it.
pub struct Running {
    pub frontend: Arc<Frontend>,
    pub basin: BasinName,
    pub meta: Meta,
    pub channels: Channels,
    pub backups: Backups,
    pub lifecycle: Lifecycle,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<Ended>,
}

impl Running {
    /// Starts a node on `dir`, with a file for each object below it unless `change` says otherwise.
    pub async fn start(dir: &Path, change: impl FnOnce(&mut Settings)) -> Self {
        Self::start_in(dir, with_files(), change).await
    }

    /// As [`Running::start`], in a world of the test's own.
    pub async fn start_in(dir: &Path, env: Env, change: impl FnOnce(&mut Settings)) -> Self {
        let settings = crate::node::settings(dir, |settings| {
            settings.store = None;
            settings.deletion_grace = Some(Duration::from_millis(10));
            change(settings);
        });
        let config = NodeConfig::resolve(settings).expect("a valid configuration");
        let node = Node::start(config, env).await.expect("the node starts");
        let (frontend, meta) = (node.frontend().clone(), node.meta().clone());
        let (backups, lifecycle) = (node.backups().clone(), node.lifecycle().clone());
        let channels = node.channels().clone();
        let basin = BasinName::new("in-process").unwrap();
        frontend
            .ensure_basin(basin.clone(), CreateBasin::default())
            .await
            .expect("a basin");
        let (stop, stopped) = oneshot::channel();
        let ended = tokio::spawn(node.run(async { drop(stopped.await) }));
        Self {
            frontend,
            basin,
            meta,
            channels,
            backups,
            lifecycle,
            stop,
            ended,
        }
    }

    /// The number of the stream's records that committed flushes cover.
    pub fn flushed_records(&self, stream: &StreamName) -> u64 {
        let state = self.meta.state();
        let basin = state.basin(&self.basin).unwrap().expect("the basin");
        let record = state.stream(basin.id, stream).unwrap().expect("the stream");
        record.tail.seq_num
    }

    /// Stops gracefully and waits for the end.
    pub async fn stop(self) {
        drop((self.stop, self.frontend, self.meta));
        let ended = self.ended.await.expect("the node does not panic");
        assert!(matches!(ended, Ended::Stopped), "{ended:?}");
    }

    /// Waits until the node ends by itself.
    pub async fn ended(self) -> Ended {
        self.ended.await.expect("the node does not panic")
    }

    pub async fn create(&self, stream: &StreamName) -> Result<(), ServiceError> {
        let created = self
            .frontend
            .create_stream(&self.basin, stream.clone(), CreateStream::default());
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
        let created = self.frontend.create_stream(&self.basin, stream.clone(), request);
        created.await.expect("a stream");
    }

    pub async fn append(&self, stream: &StreamName, bodies: &[&[u8]]) -> Result<AppendAck, ServiceError> {
        self.frontend.append(&self.basin, stream, batch(bodies)).await
    }

    pub async fn session(
        &self,
        stream: &StreamName,
        wait: Option<Duration>,
    ) -> Result<ReadSession, ServiceError> {
        let request = from_start(wait);
        self.frontend.read_session(&self.basin, stream, request).await
    }

    /// Records that a read of the whole stream delivers without waiting.
    pub async fn count(&self, stream: &StreamName) -> usize {
        let request = from_start(None);
        let read = self.frontend.read(&self.basin, stream, request).await;
        read.expect("records").count
    }
}

/// Where a node that is alone has its chunks as files, as in a bucket: so tests see them, and damage them.
pub fn with_files() -> Env {
    struct Files;
    impl Stores for Files {
        fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
            Env::system().stores.open(url)
        }
    }
    Env {
        stores: Arc::new(Files),
        ..Env::system()
    }
}

fn from_start(wait: Option<Duration>) -> ReadRequest {
    ReadRequest {
        start: ReadStart::SeqNum(0),
        clamp: false,
        limits: ReadLimits::default(),
        wait,
    }
}

pub fn batch(bodies: &[&[u8]]) -> AppendBatch {
    let records = bodies.iter().map(|body| proto::AppendRecord {
        timestamp: None,
        headers: vec![],
        body: body.to_vec().into(),
    });
    let input = proto::AppendInput {
        records: records.collect(),
        match_seq_num: None,
        fencing_token: None,
    };
    AppendBatch::from_proto(input).expect("a batch")
}

pub fn stream(name: impl std::fmt::Display) -> StreamName {
    StreamName::new(name.to_string()).expect("a name")
}

pub fn in_memory(settings: &mut Settings) {
    settings.store = Some("memory://".into());
}
