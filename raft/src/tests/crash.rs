//! What was promised to be on disk is on disk: the files of a running store are copied without closing or flushing it.

use std::path::Path;

use millrace_api::id::NodeId;
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_metadata::record::LogPosition;
use millrace_metadata::version::VERSION_MAX;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt};

use crate::codec::log::log_id_at;
use crate::error::MetaError;
use crate::store::blocking::Blocking;
use crate::store::dir::{MetaDir, Owner};
use crate::store::log::LogStore;
use crate::types::{Entry, LeaderId, LogId, Vote};

fn at(index: u64) -> LogId {
    log_id_at(LogPosition {
        term: 1,
        node: 1,
        index,
    })
}

fn blank(index: u64) -> Entry {
    Entry {
        log_id: at(index),
        payload: EntryPayload::Blank,
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name() != "LOCK" {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[tokio::test]
async fn a_saved_vote_and_flushed_entries_survive_a_crash() {
    for blocking in [Blocking::Pool, Blocking::Inline] {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogStore::open(&dir.path().join("live"), blocking).unwrap();
        let vote = Vote {
            leader_id: LeaderId { term: 5, node_id: 1 },
            committed: true,
        };
        log.save_vote(&vote).await.unwrap();
        log.blocking_append((0..10).map(blank)).await.unwrap();
        log.save_committed(Some(at(7))).await.unwrap();
        log.truncate_after(Some(at(8))).await.unwrap();
        log.purge(at(2)).await.unwrap();
        log.blocking_append([blank(9), blank(10)]).await.unwrap();

        copy(&dir.path().join("live"), &dir.path().join("after"));
        let mut after = LogStore::open(&dir.path().join("after"), blocking).unwrap();
        assert_eq!(after.read_vote().await.unwrap(), Some(vote));
        assert_eq!(after.read_committed().await.unwrap(), Some(at(7)));
        let state = after.get_log_state().await.unwrap();
        assert_eq!(
            (state.last_purged_log_id, state.last_log_id),
            (Some(at(2)), Some(at(10)))
        );
        let indexes: Vec<_> = after
            .try_get_log_entries(0..)
            .await
            .unwrap()
            .iter()
            .map(|e| e.log_id.index)
            .collect();
        assert_eq!(indexes, (3..=10).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn a_purged_log_knows_where_it_ended() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(dir.path(), Blocking::Inline).unwrap();
    log.append((1..=3).map(blank), IOFlushed::noop()).await.unwrap();
    log.purge(at(3)).await.unwrap();
    drop(log);
    let mut log = LogStore::open(dir.path(), Blocking::Inline).unwrap();
    let state = log.get_log_state().await.unwrap();
    assert_eq!(
        (state.last_purged_log_id, state.last_log_id),
        (Some(at(3)), Some(at(3)))
    );
}

#[tokio::test]
async fn a_bounded_read_returns_at_least_one_entry() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(dir.path(), Blocking::Inline).unwrap();
    let large = |index| Entry {
        log_id: at(index),
        payload: EntryPayload::Normal(
            millrace_metadata::command::RegisterNode {
                address: "x".repeat(600_000),
                ..crate::testing::harness::register(1, 1)
            }
            .into(),
        ),
    };
    log.append((1..=4).map(large), IOFlushed::noop()).await.unwrap();
    assert_eq!(log.limited_get_log_entries(1, 5).await.unwrap().len(), 1);
    assert_eq!(log.try_get_log_entries(1..5).await.unwrap().len(), 4);
}

#[test]
fn a_directory_belongs_to_one_process_and_one_node() {
    let dir = tempfile::tempdir().unwrap();
    let held = MetaDir::open(dir.path(), NodeId(1)).unwrap();
    let unusable = |node| match MetaDir::open(dir.path(), NodeId(node)) {
        Err(MetaError::Unusable(why)) => why,
        other => panic!("{other:?}"),
    };
    assert!(unusable(1).contains("another process"));
    drop(held);
    assert!(unusable(2).contains("belongs to node 1"));
    drop(MetaDir::open(dir.path(), NodeId(1)).unwrap());
    let later = VERSION_MAX.0 + 1;
    let text = format!("format {later}\nnode 1\n");
    std::fs::write(dir.path().join("identity"), &text).unwrap();
    assert!(unusable(1).contains(&format!("cluster version {later} is required")));
    let left = std::fs::read_to_string(dir.path().join("identity")).unwrap();
    assert_eq!(left, text, "it stays as it is");
    std::fs::write(dir.path().join("identity"), "what is this").unwrap();
    assert!(matches!(
        MetaDir::open(dir.path(), NodeId(1)),
        Err(MetaError::Store(_))
    ));
}

#[test]
fn a_directory_keeps_its_cluster_and_its_id() {
    let dir = tempfile::tempdir().unwrap();
    // As a release wrote it that knew neither.
    std::fs::create_dir_all(dir.path()).unwrap();
    std::fs::write(dir.path().join("identity"), "format 1\nnode 1\n").unwrap();
    let open = |cluster: Option<u128>, directory: Option<u128>| {
        let owner = Owner {
            cluster: cluster.map(ClusterId),
            directory: directory.map(DirectoryId),
            ..Owner::from(NodeId(1))
        };
        MetaDir::open(dir.path(), owner).map(|dir| dir.identity())
    };
    let identity = open(None, None).unwrap();
    assert_eq!((identity.cluster, identity.directory), (None, None));
    let first = open(Some(5), Some(6)).unwrap();
    assert_eq!(
        (first.cluster, first.directory),
        (Some(ClusterId(5)), Some(DirectoryId(6)))
    );
    assert_eq!(open(Some(5), Some(7)).unwrap(), first);
    assert_eq!(open(None, None).unwrap(), first);
    match open(Some(8), None) {
        Err(MetaError::Unusable(why)) => assert!(why.contains("cluster name mismatch"), "{why}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lost_identity_is_not_made_up() {
    let dir = tempfile::tempdir().unwrap();
    let meta = MetaDir::open(dir.path(), NodeId(1)).unwrap();
    drop(LogStore::open(&meta.log(), Blocking::Inline).unwrap());
    drop(meta);
    std::fs::remove_file(dir.path().join("identity")).unwrap();
    assert!(matches!(
        MetaDir::open(dir.path(), NodeId(1)),
        Err(MetaError::Unusable(_))
    ));
}
