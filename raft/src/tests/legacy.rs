//! Commands of earlier cluster versions in the log.

use millrace_api::id::*;
use millrace_metadata::command::*;
use millrace_metadata::version::Version;

use crate::group::{Meta, MetaOptions};
use crate::store::blocking::Blocking;
use crate::store::dir::MetaDir;
use crate::store::log::LogStore;
use crate::testing::moves::flushed;

#[tokio::test(flavor = "multi_thread")]
async fn after_the_upgrade_the_records_of_a_move_do_not_enter_the_log() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("meta");
    let meta = Meta::open(MetaOptions::new(dir.clone(), NodeId(1)))
        .await
        .unwrap();
    let (_, old) = flushed();
    for version in [Version(2), Version(3)] {
        meta.propose(SetVersion { version }).await.unwrap();
        meta.propose(old.clone()).await.unwrap_err();
    }
    meta.shutdown().await;
    drop(meta);
    let opened = MetaDir::open(&dir, NodeId(1)).unwrap();
    let log = LogStore::open(&opened.log(), Blocking::Inline).unwrap();
    let mut logged = Vec::new();
    for entry in log.entries_after(0).unwrap() {
        if let openraft::EntryPayload::Normal(Command::MoveStream(c)) = entry.payload {
            logged.push(c.frames);
        }
    }
    assert_eq!(logged, [old.frames, Vec::new()]);
}
