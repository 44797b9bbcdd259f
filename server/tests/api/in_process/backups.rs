//! Backups of a standalone node while it serves.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use millrace_server_backup::BackupError;
use millrace_server_backup::verify::verify;
use millrace_server_node::config::{MetadataMode, Settings};
use millrace_wal::fault::{Cut, Fault, Faults, Gate, Op, Rule};
use millrace_wal::{StoreError, open_url};
use tokio::time::sleep;

use crate::cell::{Running, Target, env, eventually, stream, with_faults};
use crate::in_process::segments::{emptied, files, hasty};
use crate::in_process::zones::Zones;

/// Only a backup causes a flush.
fn no_flushes(settings: &mut Settings) {
    settings.flush_interval = Some(Duration::from_secs(3600));
    settings.housekeeping_interval = Some(Duration::from_secs(3600));
}

/// A node with one record in the stream `s`. The faults apply to its store and to targets.
async fn with_a_record(dir: &Path, change: impl FnOnce(&mut Settings)) -> (Running, Faults) {
    let faults = Faults::new(1);
    let node = Running::start_in(dir, with_faults(&faults), change).await;
    node.create(&stream("s")).await.unwrap();
    node.append(&stream("s"), &[b"one"]).await.unwrap();
    (node, faults)
}

fn stall(faults: &Faults, op: Op, prefix: &'static str) -> Gate {
    let rule = Rule::new(Fault::None).op(op);
    faults.stall(rule.key(move |key| key.starts_with(prefix)), false)
}

#[tokio::test(start_paused = true)]
async fn a_backup_has_unflushed_records_and_the_next_copies_only_new_ones() {
    for metadata in [MetadataMode::Disk, MetadataMode::Store] {
        let (dir, target, name) = (tempfile::tempdir().unwrap(), Target::new(), stream("s"));
        let data_dir = dir.path().join("data");
        let node = Running::start_in(&data_dir, env(), |settings| {
            no_flushes(settings);
            settings.metadata = Some(metadata);
            settings.store = Some(format!("file://{}/store", dir.path().display()));
        });
        let node = node.await;
        node.create(&name).await.unwrap();
        node.append(&name, &[b"one", b"two"]).await.unwrap();
        assert_eq!(node.flushed_records(&name), 0);
        let first = node.backups.create(&target.url).await.unwrap();
        assert_eq!((first.copied_objects, first.rounds), (1, 1));

        let unchanged = node.backups.create(&target.url).await.unwrap();
        assert_eq!((unchanged.copied_objects, unchanged.copied_bytes), (0, 0));
        assert_eq!(unchanged.manifest.object_bytes, first.copied_bytes);

        node.append(&name, &[b"three"]).await.unwrap();
        let third = node.backups.create(&target.url).await.unwrap();
        assert_eq!((third.copied_objects, third.manifest.objects), (1, 2));
        let restored = target.bodies(&unchanged.manifest, &node.basin, &name).await;
        assert_eq!(restored, ["one", "two"]);
        let restored = target.bodies(&third.manifest, &node.basin, &name).await;
        assert_eq!(restored, ["one", "two", "three"]);
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_target_in_the_data_directory_is_refused_and_not_created() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = with_a_record(dir.path(), no_flushes).await;
    let inside = dir.path().join("store/backups");
    let refused = node.backups.create(&format!("file://{}", inside.display())).await;
    assert!(matches!(refused, Err(BackupError::Target { .. })), "{refused:?}");
    assert!(!inside.exists());
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_ends_when_its_caller_leaves_or_its_node_stops() {
    let (dir, target) = (tempfile::tempdir().unwrap(), Target::new());
    let (node, faults) = with_a_record(dir.path(), no_flushes).await;
    let reads = stall(&faults, Op::Get, "segments/");
    let left = node.backups.start(&target.url).unwrap();
    let mut stopped = node.backups.start(&target.url).unwrap();
    reads.reached(1).await;
    drop(left);
    reads.reached(2).await;
    node.stop().await;
    let ended = stopped.finish().await;
    assert!(matches!(ended, Err(BackupError::Canceled)), "{ended:?}");
    let listing = target.archive().list().await.unwrap();
    assert!(listing.backups.is_empty() && listing.unfinished.is_empty());
}

/// Deletes the stream while a backup is about to read its object. `is_held`: the object is left to the node.
async fn rounds_of_a_backup_beside_a_deletion(is_held: bool) -> u32 {
    let (dir, target) = (tempfile::tempdir().unwrap(), Target::new());
    let (node, faults) = with_a_record(dir.path(), hasty).await;
    let reads = stall(&faults, Op::Get, "segments/");
    let mut running = node.backups.start(&target.url).unwrap();
    reads.reached(1).await;
    node.delete(&stream("s")).await;
    eventually("the object is dead", async || {
        !node.meta.state().dead_objects(None, 1).unwrap().is_empty()
    })
    .await;
    if is_held {
        // Longer than garbage collection would take.
        sleep(Duration::from_secs(3)).await;
    } else {
        std::fs::remove_file(&files(dir.path(), "segments")[0]).unwrap();
    }
    reads.open();
    let created = running.finish().await.unwrap();
    assert_eq!(created.manifest.objects, u64::from(is_held));
    let checked = verify(&target.archive(), &created.manifest, None, &|_| {}).await;
    assert_eq!(checked.unwrap().broken, 0);
    emptied(dir.path()).await;
    node.stop().await;
    created.rounds
}

#[tokio::test(start_paused = true)]
async fn objects_are_kept_until_the_backup_has_them() {
    assert_eq!(rounds_of_a_backup_beside_a_deletion(true).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_backup_takes_newer_metadata_if_an_object_was_deleted_all_the_same() {
    assert_eq!(rounds_of_a_backup_beside_a_deletion(false).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_backup_finds_the_good_copy_beside_a_damaged_and_a_dark_replica_store() {
    let (zones, name) = (Zones::new(), stream("s"));
    let node = zones.start(|settings| {
        no_flushes(settings);
        settings.store = Some("none".into());
    });
    let node = node.await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"one"]).await.unwrap();
    node.backups.create(&Target::new().url).await.unwrap();
    eventually("all zones have the object", async || {
        !zones.zone(1).keys("segments/").await.is_empty() && !zones.zone(3).keys("segments/").await.is_empty()
    })
    .await;
    for key in zones.zone(1).keys("segments/").await {
        zones
            .zone(1)
            .store
            .overwrite(&key, Bytes::from_static(b"damaged"));
    }
    zones.zone(2).faults.cut(Cut::Refusing);
    let target = Target::new();
    let created = node.backups.create(&target.url).await.unwrap();
    assert_eq!(created.copied_objects, 1);
    let checked = verify(&target.archive(), &created.manifest, None, &|_| {}).await;
    assert_eq!(checked.unwrap().broken, 0);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_schedule_reports_a_bad_target_recovers_and_prunes() {
    let (dir, target) = (tempfile::tempdir().unwrap(), Target::new());
    let stray = Path::new(target.url.trim_start_matches("file://")).join("stray");
    std::fs::write(&stray, "not a backup").unwrap();
    let (node, _) = with_a_record(dir.path(), |settings| {
        no_flushes(settings);
        settings.backup = Some(target.url.clone());
        settings.backup_every = Some(Duration::from_secs(1));
        settings.backup_keep = Some(Duration::ZERO);
    })
    .await;
    let is_failing = || node.has_condition("backup_failing");
    eventually("the failure is a condition", async || is_failing()).await;
    assert!(node.backups.trouble().is_some_and(|why| why.contains("stray")));
    std::fs::remove_file(stray).unwrap();
    eventually("the condition ends", async || !is_failing()).await;
    eventually("only the newest of several backups is left", async || {
        let backups = target.archive().list().await.unwrap().backups;
        matches!(&backups[..], [only] if only.id.number > 1)
    })
    .await;
    let basin = node.basin.clone();
    node.stop().await;
    let newest = target.archive().newest().await.unwrap().unwrap();
    assert_eq!(target.bodies(&newest, &basin, &stream("s")).await, ["one"]);
}

#[tokio::test(start_paused = true)]
async fn the_schedule_refuses_a_target_that_has_lost_its_backups_also_after_a_restart() {
    let (dir, target) = (tempfile::tempdir().unwrap(), Target::new());
    let scheduled = |settings: &mut Settings| {
        settings.backup = Some(target.url.clone());
        settings.backup_every = Some(Duration::from_secs(1));
    };
    let (node, _) = with_a_record(dir.path(), scheduled).await;
    eventually("a backup", async || {
        node.metric("millrace_backups_total").await > Some(0)
    })
    .await;
    node.stop().await;
    std::fs::remove_dir_all(target.url.trim_start_matches("file://")).unwrap();
    let node = Running::start(dir.path(), scheduled).await;
    eventually("it is noticed", async || {
        node.backups.trouble().is_some_and(|why| why.contains("are gone"))
    })
    .await;
    assert_eq!(
        node.backups.create(&target.url).await.unwrap().manifest.id.number,
        1
    );
    eventually("the schedule goes on", async || node.backups.trouble().is_none()).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_keeps_to_its_rate() {
    let (dir, target) = (tempfile::tempdir().unwrap(), Target::new());
    let (node, _) = with_a_record(dir.path(), |settings| {
        settings.backup_rate = Some(bytesize::ByteSize::kib(64));
    })
    .await;
    node.append(&stream("s"), &[&vec![7; 640 << 10]]).await.unwrap();
    let took = node.backups.create(&target.url).await.unwrap().took;
    assert!((10..15).contains(&took.as_secs()), "{took:?}");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_schedule_replaces_damaged_files_and_frees_a_full_target() {
    let (dir, target) = (tempfile::tempdir().unwrap(), Target::new());
    let (node, faults) = with_a_record(dir.path(), |settings| {
        no_flushes(settings);
        settings.backup = Some(target.url.clone());
        settings.backup_every = Some(Duration::from_secs(1));
        settings.backup_keep = Some(Duration::from_secs(10));
    })
    .await;
    let count = async || target.archive().list().await.unwrap().backups.len();
    eventually("several backups", async || count().await > 2).await;

    let store = open_url(&target.url, &Default::default()).unwrap();
    let key = store.list("objects/", None, 1).await.unwrap().remove(0);
    let object = Path::new(target.url.trim_start_matches("file://")).join(key);
    std::fs::write(&object, vec![0; object.metadata().unwrap().len() as usize]).unwrap();
    eventually("the damaged copy is replaced", async || !object.exists()).await;

    faults.add(
        Rule::new(Fault::Refuse(StoreError::Full("test".into())))
            .op(Op::Create)
            .key(|key| key.ends_with(".started")),
    );
    eventually("only the newest is left", async || count().await == 1).await;
    assert!(node.has_condition("backup_failing"));
    let basin = node.basin.clone();
    node.stop().await;
    let newest = target.archive().newest().await.unwrap().unwrap();
    assert_eq!(target.bodies(&newest, &basin, &stream("s")).await, ["one"]);
}
