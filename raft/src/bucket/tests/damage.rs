//! A store that has lost or changed objects, or was written by a newer release.

use millrace_metadata::error::StoreError;
use millrace_metadata::version::{VERSION_MAX, Version};
use millrace_wal::ReadRange;

use super::*;

/// Starts a process, which must fail without writing anything.
async fn refusal(world: &World) -> MetaError {
    let before = world.keys("").await;
    let opened = Meta::open_standalone(world.options(&world.link(), OFTEN)).await;
    assert_eq!(world.keys("").await, before);
    assert!(world.read_only().await.is_err());
    opened.map(drop).unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_missing_object_is_named_and_the_owner_keeps_running() {
    let world = World::new();
    let (owner, _) = world.found(OFTEN).await;
    create_all(&owner, 0..5).await;
    assert_eq!(world.slots(format::LOG).await, [1, 4, 5, 6, 7]);
    let mut needed = world.keys(format::PARTS).await;
    needed.extend([format::state_key(4), format::log_key(5), format::log_key(6)]);
    for key in needed {
        let intact = world.store.get(&key, ReadRange::Full).await.unwrap().unwrap();
        let mut flipped = intact.to_vec();
        flipped[format::HEAD_LEN] ^= 1;
        world.store.overwrite(&key, flipped.into());
        let said = refusal(&world).await.to_string();
        assert!(said.contains(&format!("{key} has a wrong checksum")), "{said}");

        world.store.delete(&millrace_wal::unproven(&key)).await.unwrap();
        // Without the manifest, the log is read from its beginning.
        let missing = if key == format::state_key(4) {
            format::log_key(2)
        } else {
            key.clone()
        };
        let said = refusal(&world).await.to_string();
        assert!(said.contains(&format!("{missing} is missing")), "{said}");
        world.store.overwrite(&key, intact);
    }
    create(&owner, 5).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lost_manifest_is_noticed_even_without_later_entries() {
    let world = World::new();
    let (owner, _) = world.found(OFTEN).await;
    create_all(&owner, 0..2).await;
    world
        .store
        .delete(&millrace_wal::unproven(&format::state_key(4)))
        .await
        .unwrap();
    assert!(refusal(&world).await.to_string().contains("is missing"));
}

#[tokio::test(start_paused = true)]
async fn objects_that_do_not_continue_the_log_are_refused() {
    let world = World::new();
    drop(world.found(NEVER).await);
    let second = world.store.get(&format::log_key(2), ReadRange::Full).await;
    let Ok((writer, format::Body::Entries(entries))) =
        format::decode_log(2, &second.unwrap().unwrap(), VERSION_MAX)
    else {
        panic!("slot 2 holds the first command");
    };
    let misfits = [
        (format::encode_stopped(3, writer + 1), "did not own the log"),
        (
            format::encode_entries(3, writer, VERSION_MAX, &entries),
            "entry 1 instead of entry 2",
        ),
    ];
    for (bytes, why) in misfits {
        world.store.overwrite(&format::log_key(3), bytes);
        let said = refusal(&world).await.to_string();
        assert!(said.contains(&format::log_key(3)) && said.contains(why), "{said}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_that_is_too_old_does_not_fence_the_owner() {
    let newer = Version(VERSION_MAX.0 + 1);
    for streams in [0, 1] {
        let world = World::new();
        let mut options = world.options(&world.link(), OFTEN);
        options.release.version_max = newer;
        let owner = Meta::open_standalone(options).await.unwrap();
        owner.propose(create_basin(BasinConfig::default())).await.unwrap();
        assert_eq!(owner.finalize().await.unwrap(), newer);
        // One more object makes a state, which must then carry the version.
        create_all(&owner, 0..streams).await;
        let error = refusal(&world).await;
        assert!(
            matches!(error, MetaError::Store(StoreError::TooNew { .. })),
            "{error}"
        );
    }
}
