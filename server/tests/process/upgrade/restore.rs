//! Restores of kept backups, and of new backups of kept nodes.

use std::path::Path;

use millrace_metadata::version::{VERSION_MIN, Version};
use millrace_server_backup::archive::Archive;
use millrace_server_node::config::{MetadataMode, NodeConfig, Settings};
use millrace_server_node::node::Node;
use millrace_server_node::restore::{Request, Scope, Tokens, restore};
use millrace_testkit::releases;
use millrace_wal::Use;

use crate::upgrade::backup::millrace;
use crate::upgrade::opened::{GRACE, Kept, Running, assert_opens, assert_usable, unpack};
use crate::upgrade::sent::Tap;

fn url(dir: &Path, name: &str) -> String {
    format!("file://{}", dir.join(name).display())
}

/// Restores the newest backup in `dir/backup` in both metadata modes, and opens the results. Returns its cluster version.
pub async fn assert_restores(dir: &Path, kept: &Kept, besides: impl AsyncFn(&Running)) -> Version {
    let env = kept.world(Tap::default()).env();
    let store = env.stores.open_backup(&url(dir, "backup"), Use::ReadOnly);
    let archive = Archive::new(store.unwrap(), &env);
    let manifest = archive.choose(None).await.unwrap();
    for metadata in [MetadataMode::Disk, MetadataMode::Store] {
        let settings = Settings {
            metadata: Some(metadata),
            data_dir: (metadata == MetadataMode::Disk).then(|| dir.join("restored")),
            store: Some(url(dir, &format!("{metadata:?}-store"))),
            ..Settings::default()
        };
        let request = Request {
            archive: &archive,
            manifest: &manifest,
            scope: Scope {
                tokens: Some(Tokens::Keep),
                ..Scope::default()
            },
            scratch: None,
            report: &|_| {},
        };
        let config = NodeConfig::resolve(settings.clone()).unwrap();
        restore(&config, &env, request).await.unwrap();
        let check = async |node: &Running| {
            assert_eq!(node.meta.version().unwrap(), manifest.version.max(VERSION_MIN));
            besides(node).await;
        };
        assert_opens(settings, kept, check).await;
    }
    manifest.version
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_of_earlier_releases_are_restored_whole() {
    for release in releases::since(3) {
        let (dir, kept) = unpack(&release, "backup");
        millrace(&["backup", "verify", "--from", &url(dir.path(), "backup")]).await;
        let besides = async |node: &Running| assert_usable(node, &release).await;
        let version = assert_restores(dir.path(), &kept, besides).await;
        assert_eq!(version.0, release.version);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cell_shows_everything_and_keeps_its_cluster_version() {
    for release in releases::all() {
        let (dir, kept) = unpack(&release, "node");
        let settings = Settings {
            data_dir: Some(dir.path().join("one")),
            http_addr: Some(([127, 0, 0, 1], 0).into()),
            deletion_grace: Some(GRACE),
            ..Settings::default()
        };
        let (config, world) = (NodeConfig::resolve(settings).unwrap(), kept.world(Tap::default()));
        let original = Node::start(config, world.env()).await.unwrap();
        let target = url(dir.path(), "backup");
        original.backups().create(&target).await.unwrap();
        original.run(async {}).await;
        let version = assert_restores(dir.path(), &kept, async |_| ()).await;
        assert_eq!(version.0, release.version.max(VERSION_MIN.0), "{}", release.name);
    }
}
