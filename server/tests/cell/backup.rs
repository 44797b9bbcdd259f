//! What a backup target holds, according to its listing and to a node that is restored from it.

use millrace_api::name::{BasinName, StreamName};
use millrace_server_backup::archive::Archive;
use millrace_server_backup::format::Manifest;
use millrace_server_node::config::NodeConfig;
use millrace_server_node::restore::{Request, restore};
use tempfile::TempDir;

use super::{Running, bodies, env, settings};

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
        let env = env();
        Archive::new(env.stores.open(&self.url).expect("a directory"), &env)
    }

    /// Restores the backup as a standalone node, and reads the bodies of a short stream.
    pub async fn bodies(&self, manifest: &Manifest, basin: &BasinName, stream: &StreamName) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(&dir.path().join("restored"), |settings| settings.store = None);
        let config = NodeConfig::resolve(settings.clone()).unwrap();
        let request = Request {
            archive: &self.archive(),
            manifest,
            scope: Default::default(),
            scratch: None,
            report: &|_| {},
        };
        restore(&config, &env(), request).await.expect("a restore");
        let node = Running::launch(settings, env())
            .await
            .expect("the restored node starts");
        let bodies = bodies(&node.frontend, basin, stream, 0).await;
        node.stop().await;
        bodies
    }
}
