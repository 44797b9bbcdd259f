//! The local copy: in memory, in a cache directory, and without a log.

use std::fs;
use std::path::Path;

use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::txn::Changes;
use millrace_metadata::version::VERSION_MAX;

use super::*;
use crate::group::{MetaOptions, Role};
use crate::store::dir::names_in;
use crate::store::state::StateDb;

async fn open_cached(world: &World, dir: &Path) -> Result<Meta, MetaError> {
    let options = StandaloneOptions {
        cache: Some(dir.to_owned()),
        ..world.options(&world.link(), OFTEN)
    };
    Meta::open_standalone(options).await
}

#[tokio::test(start_paused = true)]
async fn a_cache_is_never_read_and_is_used_by_one_process() {
    let (world, dir) = (World::new(), tempfile::tempdir().unwrap());
    let (source, _) = world.found(OFTEN).await;
    let mut stale = Changes::new();
    stale.insert((Family::Streams, vec![1]), Some(vec![2]));
    StateDb::open(&dir.path().join("cache.db"))
        .unwrap()
        .commit(stale)
        .unwrap();

    let meta = open_cached(&world, dir.path()).await.unwrap();
    assert_eq!(checksum(&meta), checksum(&source));
    let second = open_cached(&world, dir.path()).await;
    assert!(matches!(second, Err(MetaError::Unusable(why)) if why.contains("another process")));
    create_all(&meta, 0..5).await;
    meta.shutdown().await;
    drop(meta);
    assert_eq!(names_in(dir.path()).unwrap(), ["cache.lock"]);
    assert!(has(&open_cached(&world, dir.path()).await.unwrap(), 4));
}

#[tokio::test]
async fn a_directory_with_metadata_is_not_taken_for_a_cache() {
    let (world, dir) = (World::new(), tempfile::tempdir().unwrap());
    let on_disk = Meta::open(MetaOptions::new(dir.path(), NodeId(1))).await.unwrap();
    on_disk.shutdown().await;
    drop(on_disk);
    let before = names_in(dir.path()).unwrap();
    let opened = open_cached(&world, dir.path()).await;
    assert!(matches!(opened, Err(MetaError::Unusable(why)) if why.contains("use an empty directory")));
    assert_eq!(names_in(dir.path()).unwrap(), before);
    assert!(world.keys("").await.is_empty());
}

#[test]
fn states_in_memory_are_separate_and_outgrow_their_write_buffer() {
    let (state, other) = (StateDb::in_memory().unwrap(), StateDb::in_memory().unwrap());
    for number in 0..200u8 {
        let row = ((Family::Streams, vec![number]), Some(vec![number; 256 << 10]));
        state.commit([row].into()).unwrap();
    }
    for number in 0..200u8 {
        let row = state.get(Family::Streams, &[number]).unwrap().unwrap();
        assert_eq!((row.len(), row[0]), (256 << 10, number));
    }
    assert_eq!(other.get(Family::Streams, &[0]).unwrap(), None);
    assert!(fs::metadata("/CURRENT").is_err());
}

#[tokio::test]
async fn metadata_without_a_log_act_as_a_group_of_one() {
    let options = StandaloneOptions::new(NodeId(1), Log::Memory);
    let meta = Meta::open_standalone(options).await.unwrap();
    meta.propose(create_basin(BasinConfig::default())).await.unwrap();
    create(&meta, 1).await.unwrap();
    assert_eq!(meta.confirm_leadership().await.unwrap(), 2);
    assert!(has(&meta, 1) && meta.store_lease().is_none());
    assert!(meta.leadership().borrow().leads);
    assert_eq!((meta.metrics().role, meta.members().len()), (Role::Leader, 1));
    assert_eq!(meta.finalize().await.unwrap(), VERSION_MAX);
    meta.compare_snapshots().await.unwrap();
    meta.hand_over().await.unwrap();
    meta.turn().await;
    assert!(matches!(
        meta.add_learner(NodeId(2), "b:1").await,
        Err(MetaError::Refused(_))
    ));
    meta.shutdown().await;
    assert_eq!(meta.metrics().role, Role::Stopped);
    assert!(matches!(create(&meta, 2).await, Err(MetaError::Closed(_))));
}

#[tokio::test]
async fn a_log_works_on_threads_of_its_own() {
    let world = World::new();
    let options = || StandaloneOptions {
        blocking: Blocking::Pool,
        ..world.options(&world.link(), OFTEN)
    };
    let first = Meta::open_standalone(options()).await.unwrap();
    first.propose(create_basin(BasinConfig::default())).await.unwrap();
    create_all(&first, 0..20).await;
    first.shutdown().await;
    let second = Meta::open_standalone(options()).await.unwrap();
    assert_eq!(checksum(&second), checksum(&first));
}

#[tokio::test(start_paused = true)]
async fn reading_the_log_changes_nothing() {
    let world = World::new();
    assert!(matches!(world.read_only().await, Err(MetaError::Unusable(_))));
    let (owner, _) = world.found(OFTEN).await;
    create_all(&owner, 0..5).await;
    let before = world.keys("").await;
    let reader = world.read_only().await.unwrap();
    assert_eq!(reader.linearize().await.unwrap(), owner.applied_index());
    assert!(matches!(create(&reader, 9).await, Err(MetaError::Refused(_))));
    reader.shutdown().await;
    assert_eq!(
        (checksum(&reader), world.keys("").await),
        (checksum(&owner), before)
    );
    create(&owner, 9).await.unwrap();
}
