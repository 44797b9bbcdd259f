//! A member whose state differs from that of the others stops, and says why.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::*;
use millrace_metadata::command::{Command, Response};
use millrace_metadata::record::{ChannelRow, Owner, Slot};
use millrace_metadata::refused::Refused;
use millrace_metadata::state::memory::MemoryState;
use millrace_metadata::state::table::Channels;
use millrace_metadata::state::txn::Txn;

use crate::error::MetaError;
use crate::group::{Blocking, Meta, MetaOptions};
use crate::knowledge::Knowledge;
use crate::store::dir::MetaDir;
use crate::store::state::StateDb;
use crate::testing::harness::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_state_stops_the_member() {
    for blocking in [Blocking::Pool, Blocking::Inline] {
        let temp = tempfile::tempdir().unwrap();
        // An owned channel whose epoch is nowhere.
        let row = ChannelRow {
            phase: millrace_metadata::record::ChannelPhase::Open,
            class: StorageClass::Standard,
            owner: Some(Owner {
                node: NodeId(1),
                incarnation: Incarnation(1),
            }),
            epoch: Epoch(5),
            sealed_through: Epoch(4),
            checkpoint: Slot {
                epoch: Epoch(5),
                slot: ChunkSeq(0),
            },
            flush_seq: FlushSeq(0),
            merge_seq: FlushSeq(0),
            pack_seq: FlushSeq(0),
        };
        let empty = MemoryState::default();
        let mut txn = Txn::new(&empty);
        txn.write::<Channels>(&CHANNEL, &row);
        let dir = MetaDir::open(temp.path(), NodeId(1)).unwrap();
        StateDb::open(&dir.current_state().unwrap())
            .unwrap()
            .commit(txn.into_changes())
            .unwrap();
        drop(dir);

        let options = MetaOptions {
            blocking,
            ..MetaOptions::new(temp.path(), NodeId(1))
        };
        let meta = Meta::open(options).await.unwrap();
        let failed = meta.failed();
        assert!(matches!(
            meta.propose(activate_channel(5)).await,
            Err(MetaError::Closed(_))
        ));
        let why = tokio::time::timeout(Duration::from_secs(60), failed)
            .await
            .expect("it says so");
        assert!(why.contains("no epoch 5"), "{why}");
        let again = tokio::time::timeout(Duration::from_secs(60), meta.failed()).await;
        assert!(again.is_ok(), "whoever asks later hears it too");
        assert!(matches!(
            meta.propose(activate_channel(5)).await,
            Err(MetaError::Closed(_))
        ));
        assert!(matches!(meta.linearize().await, Err(MetaError::Closed(_))));
        assert!(matches!(
            meta.wait_applied(u64::MAX).await,
            Err(MetaError::Closed(_))
        ));
        meta.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_command_stops_the_member() {
    #[derive(Debug)]
    struct Panics;

    impl Knowledge for Panics {
        fn request(&self, _: &str, bytes: &[u8]) -> Vec<u8> {
            bytes.to_vec()
        }

        fn row(&self, _: &str, _: &[u8], row: Vec<u8>) -> Option<Vec<u8>> {
            Some(row)
        }

        fn applied(&self, _: u64, _: &Command, _: &Result<Response, Refused>) {
            panic!("as intended");
        }
    }

    for blocking in [Blocking::Pool, Blocking::Inline] {
        let temp = tempfile::tempdir().unwrap();
        let options = MetaOptions {
            blocking,
            knowledge: Some(Arc::new(Panics)),
            ..MetaOptions::new(temp.path(), NodeId(1))
        };
        let meta = Meta::open(options).await.unwrap();
        meta.propose(activate_channel(5)).await.unwrap_err();
        let why = tokio::time::timeout(Duration::from_secs(60), meta.failed()).await;
        assert!(why.expect("it says so").contains("panicked"));
        meta.shutdown().await;
    }
}

#[test]
fn a_missing_state_pointer_deletes_no_state() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, state) = (
        MetaDir::open(temp.path(), NodeId(1)).unwrap(),
        temp.path().join("state-2"),
    );
    std::fs::create_dir(&state).unwrap();
    for _ in 0..2 {
        assert!(dir.current_state().unwrap_err().to_string().contains("state-2"));
    }
    assert!(state.exists());
}
