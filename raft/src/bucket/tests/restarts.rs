//! One process at a time: what a restart finds, what stays in the store, and outages.

use futures::future::try_join_all;

use super::*;
use crate::bucket::holds_log;

#[tokio::test(start_paused = true)]
async fn a_restart_finds_everything_and_waits_only_after_a_crash() {
    for thresholds in [NEVER, OFTEN] {
        let world = World::new();
        assert!(!holds_log(<dyn ZoneStore>::once(&*world.store)).await.unwrap());
        let began = Instant::now();
        let (mut meta, _) = world.found(thresholds).await;
        assert!(began.elapsed() < LEASE, "an empty store has no lease to wait for");
        assert!(holds_log(<dyn ZoneStore>::once(&*world.store)).await.unwrap());
        for round in 0..6u64 {
            create_all(&meta, round * 10..round * 11 + 1).await;
            let before = (checksum(&meta), meta.applied_index());
            let (term, is_clean) = (meta.metrics().term, round.is_multiple_of(2));
            if is_clean {
                meta.shutdown().await;
                assert!(!has_lease(&meta) && meta.linearize().await.is_err());
            }
            drop(meta);
            let began = Instant::now();
            meta = world.start(thresholds).await.0;
            assert_eq!(began.elapsed() < LEASE, is_clean);
            assert_eq!((checksum(&meta), meta.applied_index()), before);
            assert!(meta.metrics().term > term && has_lease(&meta));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_replaces_everything_before_it_except_takeovers() {
    let world = World::new();
    let (first, _) = world.found(OFTEN).await;
    create_all(&first, 0..3).await;
    drop(first);
    let (second, _) = world.start(OFTEN).await;
    create_all(&second, 3..14).await;
    assert_eq!(world.slots(format::LOG).await, [1, 6, 16, 17]);
    assert_eq!(world.slots(format::STATES).await, [16]);
    let parts = world.slots(format::PARTS).await;
    assert!(
        parts.len() > 1 && parts.iter().all(|slot| *slot == 16),
        "{parts:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_size_of_the_log_also_makes_a_state_due() {
    let world = World::new();
    let thresholds = Thresholds {
        state_bytes: 1_000,
        ..NEVER
    };
    let (meta, _) = world.found(thresholds).await;
    settle().await;
    assert!(world.keys(format::STATES).await.is_empty());
    create_all(&meta, 0..30).await;
    assert_eq!(world.keys(format::STATES).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn commands_go_on_while_a_state_is_stuck_and_a_successor_cleans_up() {
    for (op, prefix) in [
        (Op::Create, format::PARTS),
        (Op::Create, format::STATES),
        (Op::Delete, ""),
    ] {
        let world = World::new();
        let (first, link) = world.found(OFTEN).await;
        link.set(op, prefix, Fault::Hold);
        create_all(&first, 0..8).await;
        assert_eq!(world.slots(format::LOG).await.len(), 10);
        let before = checksum(&first);
        drop(first);
        let (second, _) = world.start(OFTEN).await;
        assert_eq!(checksum(&second), before);
        settle().await;
        assert_eq!(world.slots(format::LOG).await, [1, 11]);
        assert_eq!(world.slots(format::STATES).await, [11]);
        assert!(world.slots(format::PARTS).await.iter().all(|slot| *slot == 11));
        assert_eq!(checksum(&world.read_only().await.unwrap()), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_longer_than_one_listing_is_read_whole() {
    let world = World::new();
    let (meta, _) = world.found(NEVER).await;
    create_all(&meta, 0..1_010).await;
    assert_eq!(checksum(&world.read_only().await.unwrap()), checksum(&meta));
}

#[tokio::test(start_paused = true)]
async fn waiting_commands_share_an_object() {
    let world = World::new();
    let (meta, link) = world.found(NEVER).await;
    link.slow_down(Duration::from_millis(20));
    try_join_all((0..600).map(|number| create(&meta, number)))
        .await
        .unwrap();
    assert!(world.slots(format::LOG).await.len() <= 5);
    assert_eq!(checksum(&world.read_only().await.unwrap()), checksum(&meta));
}

#[tokio::test(start_paused = true)]
async fn an_outage_applies_nothing_and_ends_nothing() {
    for fault in [Fault::Fail, Fault::Deny, Fault::Hold] {
        let world = World::new();
        let (meta, link) = world.found(NEVER).await;
        link.set(Op::Create, "", fault);
        link.set(Op::Get, "", fault);
        assert!(matches!(create(&meta, 1).await, Err(MetaError::Unknown(_))));
        assert!(matches!(create(&meta, 2).await, Err(MetaError::Retry(_))));
        assert!(matches!(meta.linearize().await, Err(MetaError::Retry(_))));
        assert!(!has(&meta, 1) && !has_lease(&meta));
        link.heal();
        create(&meta, 3).await.unwrap();
        meta.linearize().await.unwrap();
        assert_eq!([1, 2, 3].map(|number| has(&meta, number)), [true, false, true]);
        assert_eq!(checksum(&world.read_only().await.unwrap()), checksum(&meta));
    }
}

#[tokio::test(start_paused = true)]
async fn a_create_in_doubt_keeps_the_lease_and_is_applied_once() {
    let world = World::new();
    let (meta, link) = world.found(NEVER).await;
    link.set(Op::Create, "", Fault::LoseAnswer);
    let (created, ()) = tokio::join!(create(&meta, 1), async {
        sleep(LEASE * 2).await;
        assert!(has_lease(&meta) && !has(&meta, 1));
        link.heal();
    });
    created.unwrap();
    let again = meta.propose(create_stream("s1", 77)).await;
    assert!(matches!(again, Err(MetaError::Refused(_))));
    assert_eq!(world.slots(format::LOG).await, [1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_start_waits_for_an_unavailable_store_but_not_for_one_that_denies_access() {
    let world = World::new();
    let link = world.link();
    link.set(Op::List, "", Fault::Deny);
    let denied = Meta::open_standalone(world.options(&link, NEVER)).await;
    assert!(matches!(denied, Err(MetaError::Unusable(why)) if why.contains("denied")));
    link.cut();
    let (opened, ()) = tokio::join!(Meta::open_standalone(world.options(&link, NEVER)), async {
        sleep(Duration::from_secs(600)).await;
        link.heal();
    });
    assert!(has_lease(&opened.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn a_stop_does_not_wait_for_a_store_that_is_away() {
    let world = World::new();
    let (meta, link) = world.found(NEVER).await;
    link.cut();
    meta.shutdown().await;
    link.heal();
    sleep(LEASE).await;
    assert_eq!(world.slots(format::LOG).await, [1, 2]);
    assert!(!has_lease(&meta));
}

#[tokio::test(start_paused = true)]
async fn the_lease_ends_when_only_the_wall_clock_has_advanced() {
    let world = World::new();
    let (meta, _) = world.found(NEVER).await;
    world.clock.stepped_ms.store(60_000, Ordering::Relaxed);
    assert!(!has_lease(&meta));
    meta.linearize().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn other_files_under_the_prefix_are_no_log() {
    let world = World::new();
    for key in [
        "meta/identity",
        "meta/log/0",
        "meta/log/000004.log",
        "meta/state/x",
    ] {
        world.store.overwrite(key, bytes::Bytes::new());
    }
    assert!(!holds_log(<dyn ZoneStore>::once(&*world.store)).await.unwrap());
    let (meta, _) = world.found(OFTEN).await;
    create_all(&meta, 0..5).await;
    assert!(holds_log(<dyn ZoneStore>::once(&*world.store)).await.unwrap());
    assert_eq!(checksum(&world.read_only().await.unwrap()), checksum(&meta));
}

#[tokio::test(start_paused = true)]
async fn a_large_state_is_written_less_often() {
    let world = World::new();
    let thresholds = Thresholds {
        state_bytes: 1_000,
        ..OFTEN
    };
    let (mut meta, _) = world.found(thresholds).await;
    create_all(&meta, 0..150).await;
    for first in [150, 170] {
        let mut states = Vec::new();
        for number in first..first + 20 {
            create_all(&meta, number..number + 1).await;
            states.extend(world.slots(format::STATES).await);
        }
        states.dedup();
        // Five more would be due after every four objects.
        assert!(states.len() <= 3, "{states:?}");
        meta.shutdown().await;
        meta = world.start(thresholds).await.0;
    }
}
