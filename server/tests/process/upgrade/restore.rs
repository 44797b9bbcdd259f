//! Cells at the cluster versions of earlier releases, backed up and restored.

use millrace_raft::version::VERSION_MAX;
use millrace_server_cluster::backup::archive::Archive;
use millrace_server_node::config::{MetadataMode, NodeConfig, Settings};
use millrace_server_node::node::Node;
use millrace_server_node::restore::{Request, restore};
use millrace_testkit::releases;
use millrace_wal::Use;

use crate::upgrade::opened::{GRACE, Kept, Running};
use crate::upgrade::sent::Tap;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cell_shows_everything_and_keeps_its_cluster_version() {
    for release in releases::all() {
        let dir = tempfile::tempdir().unwrap();
        let url = |name: &str| format!("file://{}", dir.path().join(name).display());
        releases::unpack(&release.path("node.tar.zst"), dir.path());
        let kept = Kept::read(&release.path("node.json"));
        let world = kept.world(Tap::default());
        let env = world.env();
        let settings = Settings {
            data_dir: Some(dir.path().join("one")),
            http_addr: Some(([127, 0, 0, 1], 0).into()),
            deletion_grace: Some(GRACE),
            ..Settings::default()
        };
        let original = Node::start(NodeConfig::resolve(settings).unwrap(), env.clone())
            .await
            .unwrap();
        let manifest = original.backups().create(&url("backups")).await.unwrap().manifest;
        original.run(async {}).await;
        assert!(manifest.version < VERSION_MAX, "{}", release.name);

        let archive = Archive::new(
            env.stores.open_backup(&url("backups"), Use::ReadOnly).unwrap(),
            &env,
        );
        for (metadata, version) in [
            (MetadataMode::Disk, manifest.version),
            (MetadataMode::Store, VERSION_MAX),
        ] {
            let settings = Settings {
                metadata: Some(metadata),
                data_dir: Some(dir.path().join(format!("{metadata:?}-data"))),
                store: Some(url(&format!("{metadata:?}-store"))),
                ..Settings::default()
            };
            let request = Request {
                archive: &archive,
                manifest: &manifest,
                basin: None,
                scratch: None,
                report: &|_| {},
            };
            let config = NodeConfig::resolve(settings.clone()).unwrap();
            restore(&config, &env, request).await.unwrap();
            let restored = Running::start(settings, &world).await;
            kept.assert_shown_by(&restored.url).await;
            assert_eq!(restored.meta.version().unwrap(), version, "{}", release.name);
            restored.stop().await;
        }
    }
}
