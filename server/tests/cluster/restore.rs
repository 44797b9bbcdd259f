//! A backup of one shape of cell, restored as another, and served.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_api::name::BasinName;
use millrace_server_backup::archive::Archive;
use millrace_server_backup::format::Manifest;
use millrace_server_backup::verify::verify;
use millrace_server_node::config::{MetadataMode, NodeConfig, Settings};
use millrace_server_node::restore::{Request, RestoreError, Restored, Scope, Step, restore};
use millrace_server_service::operations::types::{CreateBasin, CreateStream};
use millrace_wal::Use;
use tokio::sync::Notify;

use crate::cell::{Running, batch, bodies, env, eventually, free_ports, internal, settings, stream};

fn basin(name: &str) -> BasinName {
    BasinName::new(name).unwrap()
}

fn url(path: &Path) -> String {
    format!("file://{}", path.display())
}

fn standalone(dir: &Path) -> Settings {
    settings(&dir.join("data"), |settings| {
        settings.store = Some(url(&dir.join("store")));
    })
}

fn zones(dir: &Path) -> Option<String> {
    Some(["a", "b", "c"].map(|zone| url(&dir.join(zone))).join(","))
}

async fn start(settings: &Settings) -> Running {
    Running::launch(settings.clone(), env())
        .await
        .expect("the node starts")
}

/// The stream has its record of the backup, and continues after it.
async fn assert_continues(node: &Running) {
    let (kept, name) = (basin("kept-basin"), stream("s"));
    let appended = node.frontend.append(internal(), &kept, &name, batch("new")).await;
    assert_eq!(appended.unwrap().start.seq_num, 1);
    assert_eq!(
        bodies(&node.frontend, &basin("kept-basin"), &stream("s"), 0).await,
        ["kept-basin", "new"]
    );
}

struct Backup {
    archive: Archive,
    manifest: Manifest,
}

impl Backup {
    /// Of a node with Express. Each of three basins has a record with the basin's name, and one is being deleted.
    async fn new(dir: &Path) -> Self {
        let original = dir.join("original");
        let node = start(&Settings {
            express: zones(&original),
            deletion_grace: Some(Duration::from_secs(3600)),
            ..standalone(&original)
        })
        .await;
        for name in ["kept-basin", "other-basin", "deleted-basin"] {
            let (frontend, basin) = (&node.frontend, basin(name));
            frontend
                .ensure_basin(internal(), basin.clone(), CreateBasin::default())
                .await
                .unwrap();
            frontend
                .create_stream(internal(), &basin, stream("s"), CreateStream::default())
                .await
                .unwrap();
            frontend
                .append(internal(), &basin, &stream("s"), batch(name))
                .await
                .unwrap();
        }
        node.frontend
            .delete_basin(internal(), &basin("deleted-basin"))
            .await
            .unwrap();
        let backup = Self::of(&node, &dir.join("backups")).await;
        node.stop().await;
        backup
    }

    async fn of(node: &Running, target: &Path) -> Self {
        let (env, target) = (env(), url(target));
        let manifest = node.backups.create(&target).await.unwrap().manifest;
        let archive = Archive::new(env.stores.open_backup(&target, Use::ReadOnly).unwrap(), &env);
        Self { archive, manifest }
    }

    async fn restore_with(
        &self,
        settings: &Settings,
        basin: Option<&BasinName>,
        report: &(dyn Fn(Step) + Sync),
    ) -> Result<Restored, RestoreError> {
        let request = Request {
            archive: &self.archive,
            manifest: &self.manifest,
            scope: Scope {
                basin,
                ..Scope::default()
            },
            scratch: None,
            report,
        };
        restore(&NodeConfig::resolve(settings.clone()).unwrap(), &env(), request).await
    }

    async fn restore(&self, settings: &Settings) -> Result<Restored, RestoreError> {
        self.restore_with(settings, None, &|_| {}).await
    }
}

#[tokio::test(start_paused = true)]
async fn every_standalone_shape_serves_a_backup_and_finishes_its_deletions() {
    let dir = tempfile::tempdir().unwrap();
    let backup = Backup::new(dir.path()).await;
    for shape in ["plain", "express", "no-store", "in-store"] {
        let place = dir.path().join(shape);
        let mut settings = standalone(&place);
        settings.deletion_grace = Some(Duration::from_millis(10));
        match shape {
            "express" => settings.express = zones(&place),
            "no-store" => (settings.express, settings.store) = (zones(&place), Some("none".into())),
            "in-store" => (settings.metadata, settings.data_dir) = (Some(MetadataMode::Store), None),
            _ => {}
        }
        backup.restore(&settings).await.unwrap();
        let node = start(&settings).await;
        assert_continues(&node).await;
        assert_eq!(
            bodies(&node.frontend, &basin("other-basin"), &stream("s"), 0).await,
            ["other-basin"],
            "{shape}"
        );
        eventually("the deletion is finished", async || {
            node.meta
                .state()
                .basin(&basin("deleted-basin"))
                .unwrap()
                .is_none()
        })
        .await;
        // It flushes, so the new cell's objects are checked beside the old ones.
        let again = Backup::of(&node, &place.join("backups")).await;
        let checked = verify(&again.archive, &again.manifest, None, &|_| {}).await;
        assert_eq!(checked.unwrap().broken, 0, "{shape}");
        let refused = node.backups.create(&url(&dir.path().join("backups"))).await;
        assert!(
            refused
                .map(drop)
                .unwrap_err()
                .to_string()
                .contains("another cell"),
            "{shape}"
        );
        node.stop().await;
        let refused = backup.restore(&settings).await.unwrap_err().to_string();
        assert!(refused.contains("is not empty"), "{shape}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_of_the_original_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let backup = Backup::new(dir.path()).await;
    let (original, new) = (dir.path().join("original"), dir.path().join("new"));
    let same_store = Settings {
        store: standalone(&original).store,
        ..standalone(&new)
    };
    let same_zones = Settings {
        express: zones(&original),
        ..standalone(&new)
    };
    for settings in [same_store, same_zones] {
        let refused = backup.restore(&settings).await;
        assert!(
            matches!(refused, Err(RestoreError::StoreInUse { .. })),
            "{refused:?}"
        );
        assert!(!new.exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_starts_on_an_interrupted_restore_and_a_second_run_completes_it() {
    let dir = tempfile::tempdir().unwrap();
    let backup = Backup::new(dir.path()).await;
    let settings = standalone(&dir.path().join("new"));
    let (kept, copying) = (basin("kept-basin"), Notify::new());
    let report = |step: Step| {
        if matches!(step, Step::Copying { .. }) {
            copying.notify_one();
        }
    };
    tokio::select! {
        biased;
        () = copying.notified() => {}
        done = backup.restore_with(&settings, Some(&kept), &report) => panic!("not interrupted: {done:?}"),
    }
    let elsewhere = Settings {
        data_dir: Some(dir.path().join("elsewhere")),
        ..settings.clone()
    };
    for (settings, why) in [(&settings, "unfinished restore"), (&elsewhere, "another cell")] {
        let refused = Running::refusal(settings.clone(), env()).await;
        assert!(refused.contains(why), "{refused}");
    }
    backup
        .restore_with(&settings, Some(&kept), &|_| {})
        .await
        .unwrap();
    let node = start(&settings).await;
    assert_continues(&node).await;
    assert_eq!(node.meta.state().list_basins("", "", 0).unwrap().items.len(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_to_one_disk_ends_with_a_copy_on_each_of_three() {
    let dir = tempfile::tempdir().unwrap();
    let backup = Backup::new(dir.path()).await;
    let ports = free_ports(6);
    let at = |index: usize| SocketAddr::from(([127, 0, 0, 1], ports[index]));
    let member = |index: usize| Settings {
        node_id: Some(index as u64 + 1),
        peers: Some(format!("1={},2={},3={}", at(0), at(1), at(2))),
        cluster_addr: Some(at(index)),
        channels_in_use_min: Some(1000),
        forward_addr: Some(at(3 + index)),
        cluster_plain: Some(true),
        election_timeout: Some(Duration::from_secs(1)),
        express: Some("disk://1,disk://2,disk://3".into()),
        // No object dies before it is copied.
        deletion_grace: Some(Duration::from_secs(3600)),
        housekeeping_interval: Some(Duration::from_secs(3600)),
        store: None,
        ..standalone(&dir.path().join(format!("node-{index}")))
    };
    let settings = [0, 1, 2].map(member);
    let restored = backup.restore(&settings[0]).await.unwrap();
    assert_eq!(restored.awaited_disks, [NodeId(2), NodeId(3)]);
    let first = start(&settings[0]).await;
    let add = async {
        for index in [1, 2] {
            let (node, address) = (NodeId(index as u64 + 1), at(index).to_string());
            eventually("the node is added", async || {
                first.meta.add_learner(node, &address).await
            })
            .await;
        }
    };
    let (second, third, ()) = tokio::join!(start(&settings[1]), start(&settings[2]), add);
    let nodes = [first, second, third];

    let repaired = |zone: usize| -> u64 {
        nodes
            .iter()
            .map(|node| node.express.as_ref().unwrap().views()[zone].repaired)
            .sum()
    };
    eventually("the other disks have every object", async || {
        repaired(1).min(repaired(2)) >= restored.objects
    })
    .await;
    assert_continues(&nodes[2]).await;
    for node in nodes.into_iter().rev() {
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_stream_keeps_its_key() {
    let (dir, name) = (tempfile::tempdir().unwrap(), stream("secret"));
    let node = start(&standalone(&dir.path().join("original"))).await;
    node.ensure_basin().await;
    crate::encryption::begin_with_key(&node, &name).await;
    let (backup, only) = (
        Backup::of(&node, &dir.path().join("backups")).await,
        node.basin.clone(),
    );
    node.stop().await;
    for (place, basin) in [("all", None), ("basin", Some(&only))] {
        let settings = standalone(&dir.path().join(place));
        backup.restore_with(&settings, basin, &|_| {}).await.unwrap();
        let node = start(&settings).await;
        crate::encryption::assert_keeps_key(&node, &name).await;
        node.stop().await;
    }
}
