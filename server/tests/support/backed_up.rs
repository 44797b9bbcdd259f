//! What a backup target holds, according to its listing and to a node that is restored from it.

use millrace_api::name::{BasinName, StreamName};
use millrace_api::proto;
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};
use millrace_server_base::env::Env;
use millrace_server_cluster::backup::archive::Archive;
use millrace_server_cluster::backup::format::Manifest;
use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::node::Node;
use millrace_server_node::restore::{Request, restore};
use prost::Message;
use tempfile::TempDir;

/// A directory for backups.
pub struct Target {
    pub url: String,
    _dir: TempDir,
}

impl Target {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            url: format!("file://{}", dir.path().display()),
            _dir: dir,
        }
    }

    pub fn archive(&self) -> Archive {
        let env = Env::system();
        Archive::new(env.stores.open(&self.url).expect("a directory"), &env)
    }

    /// Restores the backup as a standalone node, and reads the bodies of a short stream.
    pub async fn bodies(&self, manifest: &Manifest, basin: &BasinName, stream: &StreamName) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            data_dir: Some(dir.path().join("restored")),
            http_addr: Some(([127, 0, 0, 1], 0).into()),
            ..Settings::default()
        };
        let (config, env) = (NodeConfig::resolve(settings).unwrap(), Env::system());
        let request = Request {
            archive: &self.archive(),
            manifest,
            basin: None,
            scratch: None,
            report: &|_| {},
        };
        restore(&config, &env, request).await.expect("a restore");
        let node = Node::start(config, env).await.expect("the restored node starts");
        let request = ReadRequest {
            start: ReadStart::SeqNum(0),
            clamp: false,
            limits: ReadLimits::default(),
            wait: None,
        };
        let read = node.frontend().read(basin, stream, request).await;
        let mut bodies = Vec::new();
        for part in read.expect("records").parts {
            for record in proto::ReadBatch::decode(part).unwrap().records {
                bodies.push(String::from_utf8(record.body.to_vec()).unwrap());
            }
        }
        node.run(async {}).await;
        bodies
    }
}
