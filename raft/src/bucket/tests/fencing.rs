//! Two or three processes at once.

use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn an_idle_owner_learns_that_it_was_superseded() {
    let world = World::new();
    let (old, _) = world.found(NEVER).await;
    let (new, _) = world.start(NEVER).await;
    assert!(old.failed().await.contains("a newer process"));
    assert!(old.is_superseded() && !has_lease(&old) && !new.is_superseded());
    assert!(matches!(old.linearize().await, Err(MetaError::Closed(_))));
    assert!(matches!(create(&old, 1).await, Err(MetaError::Closed(_))));
    old.shutdown().await;
    assert_eq!(world.slots(format::LOG).await, [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_successor_starts_only_after_the_lease_of_an_owner_that_is_cut_off() {
    let world = World::new();
    let (old, link) = world.found(NEVER).await;
    link.cut();
    assert!(has_lease(&old));
    let _new = world.start(NEVER).await;
    assert!(!has_lease(&old) && !old.is_superseded());
}

#[tokio::test(start_paused = true)]
async fn a_start_that_is_given_up_during_its_wait_does_not_shorten_the_next_one() {
    let world = World::new();
    let (first, link) = world.found(NEVER).await;
    link.cut();
    assert!(timeout(LEASE / 10, world.start(NEVER)).await.is_err());
    assert_eq!(world.slots(format::LOG).await, [1, 2, 3]);
    let _third = world.start(NEVER).await;
    assert!(!has_lease(&first));
}

#[tokio::test(start_paused = true)]
async fn of_two_starting_processes_the_last_wins() {
    let world = World::new();
    drop(world.found(NEVER).await);
    let earlier = Meta::open_standalone(world.options(&world.link(), NEVER));
    let (earlier, (later, _)) = tokio::join!(earlier, async {
        sleep(LEASE / 2).await;
        world.start(NEVER).await
    });
    assert!(matches!(earlier, Err(MetaError::Unusable(why)) if why.contains("a newer process")));
    create(&later, 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_resumes_after_many_states_commits_nothing() {
    let world = World::new();
    let (old, link) = world.found(OFTEN).await;
    link.cut();
    let (new, _) = world.start(OFTEN).await;
    create_all(&new, 0..20).await;
    link.allow(Op::Create);
    let (created, ()) = tokio::join!(create(&old, 99), async {
        sleep(LEASE).await;
        link.heal();
    });
    assert!(matches!(created, Err(MetaError::Closed(_))));
    assert!(old.is_superseded() && !has(&old, 99));
    assert_eq!(checksum(&world.read_only().await.unwrap()), checksum(&new));
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_was_stored_unanswered_and_then_deleted_grants_no_lease() {
    for resumed in [Op::Get, Op::Create] {
        let world = World::new();
        let (old, link) = world.found(NEVER).await;
        link.set(Op::Create, "", Fault::LoseAnswer);
        assert!(timeout(LEASE / 10, create(&old, 99)).await.is_err());
        link.cut();
        let (new, _) = world.start(OFTEN).await;
        assert!(has(&new, 99));
        create_all(&new, 0..8).await;
        assert!(!world.slots(format::LOG).await.contains(&3));
        link.allow(resumed);
        let lease = old.store_lease().unwrap();
        assert!(timeout(LEASE * 3, lease.valid()).await.is_err(), "{resumed:?}");
        assert_eq!(has(&old, 99), resumed == Op::Create);
        assert_eq!(checksum(&world.read_only().await.unwrap()), checksum(&new));
    }
}

#[tokio::test(start_paused = true)]
async fn a_takeover_in_a_deleted_slot_does_not_count() {
    let world = World::new();
    let (old, _) = world.found(OFTEN).await;
    let link = world.link();
    link.set(Op::Create, format::LOG, Fault::Hold);
    let (new, ()) = tokio::join!(Meta::open_standalone(world.options(&link, OFTEN)), async {
        settle().await;
        create_all(&old, 0..9).await;
        assert!(!world.slots(format::LOG).await.contains(&3));
        link.heal();
    });
    assert_eq!(checksum(&new.unwrap()), checksum(&old));
    assert!(old.is_superseded());
}

#[tokio::test(start_paused = true)]
async fn another_process_s_takeover_in_a_deleted_slot_is_not_taken_for_history() {
    let world = World::new();
    let (old, _) = world.found(OFTEN).await;
    let link = world.link();
    link.set(Op::List, format::LOG, Fault::Hold);
    let (new, ()) = tokio::join!(Meta::open_standalone(world.options(&link, OFTEN)), async {
        settle().await;
        create_all(&old, 0..2).await;
        assert_eq!(world.slots(format::LOG).await, [1, 4]);
        for slot in 2..=4 {
            let stray = format::encode_takeover(slot, u128::from(slot));
            world.store.overwrite(&format::log_key(slot), stray);
        }
        link.heal();
    });
    assert_eq!(checksum(&new.unwrap()), checksum(&old));
}

#[tokio::test(start_paused = true)]
async fn a_start_begins_again_if_what_it_loads_is_deleted() {
    for prefix in [format::STATES, format::PARTS, format::LOG] {
        let world = World::new();
        let (old, _) = world.found(OFTEN).await;
        create_all(&old, 0..3).await;
        let (link, dir) = (world.link(), tempfile::tempdir().unwrap());
        link.set(Op::Get, prefix, Fault::Hold);
        let options = StandaloneOptions {
            cache: Some(dir.path().to_owned()),
            ..world.options(&link, OFTEN)
        };
        let (new, ()) = tokio::join!(Meta::open_standalone(options), async {
            settle().await;
            create_all(&old, 3..12).await;
            link.heal();
        });
        assert_eq!(checksum(&new.unwrap()), checksum(&old), "{prefix}");
        assert!(!world.keys("").await.contains(&format::WAITING.to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_superseded_process_may_finish_its_state_and_its_deletions() {
    for (op, prefix) in [
        (Op::Create, format::PARTS),
        (Op::Create, format::STATES),
        (Op::Delete, ""),
    ] {
        for successor in [NEVER, OFTEN] {
            let world = World::new();
            let (old, link) = world.found(OFTEN).await;
            link.set(op, prefix, Fault::Hold);
            link.set(Op::Get, format::LOG, Fault::Fail);
            create_all(&old, 0..7).await;
            let (new, _) = world.start(successor).await;
            create_all(&new, 7..16).await;
            link.allow(op);
            sleep(LEASE).await;
            assert!(world.slots(format::LOG).await.contains(&10), "the takeover");
            assert_eq!(checksum(&world.read_only().await.unwrap()), checksum(&new));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_starter_gets_a_slot_from_an_owner_that_never_rests() {
    let world = World::new();
    let (old, fast) = world.found(NEVER).await;
    fast.slow_down(Duration::from_millis(10));
    let slow = world.link();
    slow.slow_down(Duration::from_millis(50));
    let writing = async {
        let mut count = 0;
        while create(&old, count).await.is_ok() {
            count += 1;
            assert!(count < 1_000, "the starter got no slot");
        }
        count
    };
    let (count, new) = tokio::join!(writing, Meta::open_standalone(world.options(&slow, NEVER)));
    let new = new.unwrap();
    assert!(count > 0 && (0..count).all(|number| has(&new, number)));
}
