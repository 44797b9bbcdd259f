use std::path::Path;
use std::sync::Arc;

use millrace_api::config::BasinConfig;
use millrace_api::id::{NodeId, StreamId};
use millrace_metadata::id::DirectoryId;
use millrace_metadata::record::LogPosition;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::Read;
use millrace_wal::MemoryStore;
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::draft::copy_rows;
use super::*;
use crate::bucket::{Clock, StoreLog, Thresholds};
use crate::codec::log::log_id_at;
use crate::group::{Blocking, Log, Meta, MetaOptions, StandaloneOptions};
use crate::store::dir::{MetaDir, replacement};
use crate::store::log::LogStore;
use crate::store::machine::Machine;
use crate::testing::harness::{create_basin, create_stream};
use crate::types::{Entry, Vote};

const NODE: NodeId = NodeId(3);

fn founder() -> Founder {
    Founder {
        node: NODE,
        cluster: None,
        directory: Some(DirectoryId(7)),
        address: "here:1".into(),
    }
}

async fn open(dir: &Path) -> Meta {
    Meta::open(MetaOptions::new(dir, NODE)).await.unwrap()
}

/// A group of one with stream 1.
async fn used(dir: &Path) -> Meta {
    let meta = open(dir).await;
    meta.propose(create_basin(BasinConfig::default())).await.unwrap();
    meta.propose(create_stream("one", 1)).await.unwrap();
    meta
}

async fn stop(meta: Meta) {
    meta.shutdown().await;
}

fn has(meta: &Meta, stream: u128) -> bool {
    meta.state().stream_by_id(StreamId(stream)).unwrap().is_some()
}

/// The rows with stream 1, of a moment after which stream 2 was created.
async fn draft(dir: &Path) -> Draft {
    let meta = used(dir).await;
    let draft = Draft::in_memory().unwrap();
    {
        let reader = meta.state();
        let moment = reader.moment();
        meta.propose(create_stream("two", 2)).await.unwrap();
        copy_rows(&moment, &draft.state).unwrap();
    }
    stop(meta).await;
    draft
}

#[tokio::test]
async fn the_rows_of_a_moment_become_a_group_of_one_whose_log_continues() {
    let root = tempfile::tempdir().unwrap();
    let (draft, dir) = (draft(&root.path().join("old")).await, root.path().join("new"));
    draft.write_directory(&dir, &founder()).unwrap();
    let refused = draft.write_directory(&dir, &founder()).unwrap_err();
    assert!(refused.to_string().contains("not empty"), "{refused}");

    let meta = open(&dir).await;
    assert!(has(&meta, 1) && !has(&meta, 2));
    assert!(meta.applied_index() > draft.reader().applied_index().unwrap());
    assert_eq!(meta.members()[0].directory, Some(DirectoryId(7)));
    meta.propose(create_stream("three", 3)).await.unwrap();
    stop(meta).await;
    let meta = open(&dir).await;
    assert!(has(&meta, 1) && has(&meta, 3));
    stop(meta).await;
}

struct Still;

impl Clock for Still {
    fn boot(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    fn now_ms(&self) -> u64 {
        0
    }
}

#[tokio::test]
async fn rows_become_the_log_of_a_store_that_has_none() {
    let root = tempfile::tempdir().unwrap();
    let (draft, store) = (
        draft(&root.path().join("old")).await,
        Arc::new(MemoryStore::new()),
    );
    // Enough for a state of several parts.
    let large = vec![0; Thresholds::default().part_bytes];
    let rows = [1, 2].map(|key| ((Family::Segments, vec![key]), Some(large.clone())));
    draft.commit(rows.into()).unwrap();
    draft.write_to_store(store.clone(), 1).await.unwrap();
    let refused = draft.write_to_store(store.clone(), 2).await.unwrap_err();
    assert!(
        refused.to_string().contains("already holds metadata"),
        "{refused}"
    );

    let log = Log::Store(StoreLog {
        store: store.clone(),
        clock: Arc::new(Still),
        process: 3,
        thresholds: Thresholds::default(),
    });
    let meta = Meta::open_standalone(StandaloneOptions::new(NODE, log))
        .await
        .unwrap();
    meta.propose(create_stream("three", 3)).await.unwrap();
    stop(meta).await;
    let options = StandaloneOptions::new(NODE, Log::ReadOnly(store));
    let meta = Meta::open_standalone(options).await.unwrap();
    assert!(has(&meta, 1) && !has(&meta, 2) && has(&meta, 3));
    assert!(meta.state().moment().get(Family::Segments, &[2]).unwrap() == Some(large));
    stop(meta).await;
}

#[tokio::test]
async fn a_survivor_keeps_entries_that_it_does_not_know_to_be_committed() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("meta");
    stop(used(&dir).await).await;
    let last = Survivor::open(&dir, NODE).unwrap().last;
    let entry = Entry {
        log_id: log_id_at(LogPosition {
            index: last.index + 1,
            ..last
        }),
        payload: EntryPayload::Normal(create_stream("two", 2).into()),
    };
    let log = LogStore::open(&dir.join("log"), Blocking::Inline).unwrap();
    log.append_unsynced([entry]).unwrap();
    drop(log);

    let survivor = Survivor::open(&dir, NODE).unwrap();
    assert_eq!(
        (survivor.committed, survivor.last.index),
        (last.index, last.index + 1)
    );
    let original = survivor.replace(&founder(), 1000, "-before", b"").unwrap();
    let meta = open(&dir).await;
    assert!(has(&meta, 1) && has(&meta, 2));
    assert!(meta.applied_index() > 1000);
    stop(meta).await;
    assert_eq!(Survivor::open(&original, NODE).unwrap().committed, last.index);
}

/// A member that is killed after it has stored a snapshot, and before it has saved the sender's vote.
#[tokio::test]
async fn a_snapshot_from_a_later_term_than_the_vote_does_not_count_as_a_lost_log() {
    for dry_run in [true, false] {
        let root = tempfile::tempdir().unwrap();
        let (dir, sender) = (root.path().join("meta"), root.path().join("sender"));
        stop(used(&dir).await).await;
        stop(used(&sender).await).await;
        for stream in 2..5 {
            let meta = open(&sender).await;
            let create = create_stream(&format!("s{stream}"), stream);
            meta.propose(create).await.unwrap();
            stop(meta).await;
        }
        let machine = Machine::open(MetaDir::open(&sender, NODE).unwrap(), Blocking::Inline, None).unwrap();
        machine.build().unwrap();
        drop(machine);
        std::fs::rename(sender.join("snapshots"), dir.join("snapshots")).unwrap();

        if dry_run {
            Survivor::open(&dir, NODE).unwrap();
        }
        for _ in 0..2 {
            let meta = open(&dir).await;
            assert!(has(&meta, 4));
            stop(meta).await;
        }
    }
}

#[tokio::test]
async fn a_snapshot_only_raises_the_vote_to_that_of_its_leader() {
    let root = tempfile::tempdir().unwrap();
    let (dir, sender, leader) = (root.path().join("meta"), root.path().join("sender"), NodeId(2));
    for _ in 0..3 {
        stop(Meta::open(MetaOptions::new(&sender, leader)).await.unwrap()).await;
    }
    let machine_of = |dir, node| Machine::open(MetaDir::open(dir, node).unwrap(), Blocking::Inline, None);
    machine_of(&sender, leader).unwrap().build().unwrap();
    stop(open(&dir).await).await;
    std::fs::rename(sender.join("snapshots"), dir.join("snapshots")).unwrap();
    let machine = machine_of(&dir, NODE).unwrap();
    let mut log = LogStore::open(&dir.join("log"), Blocking::Inline).unwrap();
    let snapshot = machine.newest().unwrap();
    let last = snapshot.last().unwrap();
    let (old, raised) = (Vote::new(last.term - 1, NODE.0), Vote::new(last.term, leader.0));
    let vote_after = async |mut log: LogStore, vote| {
        log.save_vote(&vote).await.unwrap();
        let is_accepted = log.reconcile_vote(&machine).unwrap();
        log.read_vote().await.unwrap().filter(|_| is_accepted)
    };

    assert_eq!(vote_after(log.clone(), old).await, Some(raised));
    let later = Vote::new_committed(last.term, NODE.0);
    assert_eq!(vote_after(log.clone(), later).await, Some(later));

    machine.install(&snapshot.meta().unwrap(), &snapshot).unwrap();
    assert_eq!(vote_after(log.clone(), old).await, None, "an old copy of the log");
    // As a start of a2e026f leaves it.
    log.purge(log_id_at(last)).await.unwrap();
    assert_eq!(vote_after(log.clone(), old).await, Some(raised));

    let log_id = log_id_at(LogPosition {
        index: last.index + 1,
        ..last
    });
    let payload = EntryPayload::Blank;
    machine.apply_all(&[Entry { log_id, payload }]).unwrap();
    assert_eq!(vote_after(log.clone(), old).await, None, "a copy from that time");
}

#[tokio::test]
async fn a_lost_log_is_refused_despite_a_snapshot_but_can_be_recovered() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("meta");
    stop(used(&dir).await).await;
    let machine = Machine::open(MetaDir::open(&dir, NODE).unwrap(), Blocking::Inline, None).unwrap();
    machine.build().unwrap();
    drop(machine);
    std::fs::remove_dir_all(dir.join("log")).unwrap();

    Survivor::open(&dir, NODE).unwrap();
    let refused = Meta::open(MetaOptions::new(&dir, NODE)).await.err().unwrap();
    assert!(refused.to_string().contains("is missing or older"), "{refused}");

    let survivor = Survivor::open(&dir, NODE).unwrap();
    survivor.replace(&founder(), 1000, "-before", b"").unwrap();
    let meta = open(&dir).await;
    assert!(has(&meta, 1));
    stop(meta).await;
}

#[tokio::test]
async fn an_interrupted_replacement_leaves_the_original_or_the_new_directory() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("meta");
    let draft = draft(&dir).await;
    draft.write_directory(&replacement(&dir), &founder()).unwrap();
    let meta = open(&dir).await;
    assert!(has(&meta, 2) && !replacement(&dir).exists());
    stop(meta).await;

    draft.write_directory(&replacement(&dir), &founder()).unwrap();
    std::fs::rename(&dir, root.path().join("aside")).unwrap();
    let meta = open(&dir).await;
    assert!(has(&meta, 1) && !has(&meta, 2));
    stop(meta).await;
}

#[test]
fn a_directory_that_cannot_be_replaced_is_refused_at_once() {
    let root = tempfile::tempdir().unwrap();
    let link = root.path().join("meta");
    std::fs::create_dir(root.path().join("elsewhere")).unwrap();
    std::os::unix::fs::symlink("elsewhere", &link).unwrap();
    let refused = Survivor::open(&link, NODE).err().unwrap();
    assert!(refused.to_string().contains("symbolic link"), "{refused}");
}

#[test]
fn a_fenced_directory_never_opens_again() {
    let root = tempfile::tempdir().unwrap();
    MetaDir::open(root.path(), NODE).unwrap().fence().unwrap();
    let refused = MetaDir::open(root.path(), NODE).unwrap_err();
    assert!(
        refused.to_string().contains("was removed by `millrace recover`"),
        "{refused}"
    );
}
