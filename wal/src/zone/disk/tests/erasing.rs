//! The bytes of deleted objects leave the files.

use std::time::Duration;

use millrace_testkit::wait::eventually;

use super::*;

const WITHIN: Duration = Duration::from_secs(100);

fn erasing(within: Duration) -> DiskOptions {
    DiskOptions {
        log: LogSettings::erasing_within(within),
        ..options()
    }
}

/// Lets time pass, and does the background work that a thread would do then.
async fn after(time: Duration, store: &DiskStore) {
    tokio::time::advance(time).await;
    store.shared().wake_reclaim();
    store.shared().reclaim_inline();
}

fn holds(path: &Path, body: &Payload) -> bool {
    find_bytes(path, &body.to_bytes()).is_some()
}

#[tokio::test(start_paused = true)]
async fn deleted_objects_are_erased_in_time_from_complete_files_and_the_one_in_use() {
    let root = directory();
    let store = DiskStore::open(root.path(), erasing(WITHIN)).expect("a store");
    for n in 0..20 {
        create(&store, &format!("k/{n}"), &body(n, 3_000)).await;
    }
    let (logs, deleted) = (files(root.path(), "log"), [1, 18]);
    assert_eq!(logs.len(), 2);
    for n in deleted {
        store
            .delete(&crate::unproven(&format!("k/{n}")))
            .await
            .expect("a delete");
    }
    after(WITHIN / 5, &store).await;
    assert_eq!(files(root.path(), "log"), logs, "nothing is rewritten early");
    after(WITHIN / 5 * 4, &store).await;
    assert!(deleted.iter().all(|n| !holds(root.path(), &body(*n, 3_000))));
    let logs = files(root.path(), "log");
    after(WITHIN * 10, &store).await;
    assert_eq!(files(root.path(), "log"), logs, "an idle log is left alone");
    let killed = copy_of(root.path());
    let store = open(killed.path());
    for n in 0..20 {
        let expected = (!deleted.contains(&n)).then(|| body(n, 3_000).to_bytes());
        assert_eq!(full(&store, &format!("k/{n}")).await, expected, "{n}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_put_the_erasure_off() {
    let root = directory();
    let store = DiskStore::open(root.path(), erasing(WITHIN)).expect("a store");
    for n in 0..20 {
        create(&store, &format!("k/{n}"), &body(n, 3_000)).await;
    }
    store.delete(&crate::unproven("k/1")).await.expect("a delete");
    drop(store);
    let store = DiskStore::open(root.path(), erasing(WITHIN)).expect("a store");
    assert!(holds(root.path(), &body(1, 3_000)));
    after(Duration::ZERO, &store).await;
    assert!(!holds(root.path(), &body(1, 3_000)));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_object_holds_its_file_up_only_until_it_is_deleted() {
    let root = directory();
    let store = DiskStore::open(root.path(), erasing(WITHIN)).expect("a store");
    for n in 0..3 {
        create(&store, &format!("k/{n}"), &body(n, 3_000)).await;
    }
    let (place, log) = store.shared().find("k/0").expect("it stands");
    let damage = &mut [std::io::IoSlice::new(b"damage")];
    log.write(damage, place.offset + 100).expect("a write");
    drop(log);
    store.delete(&crate::unproven("k/1")).await.expect("a delete");
    after(WITHIN, &store).await;
    assert!(holds(root.path(), &body(1, 3_000)));
    store.delete(&crate::unproven("k/0")).await.expect("a delete");
    assert!(!holds(root.path(), &body(1, 3_000)));
    assert_eq!(full(&store, "k/2").await, Some(body(2, 3_000).to_bytes()));
}

#[tokio::test(start_paused = true)]
async fn a_log_without_room_for_another_file_erases_and_goes_on_taking_objects() {
    let root = directory();
    let options = DiskOptions {
        file_bytes: 1 << 20,
        bytes_max: 5 << 19,
        ..erasing(WITHIN)
    };
    let store = DiskStore::open(root.path(), options).expect("a store");
    for n in 0..40 {
        create(&store, &format!("k/{n}"), &body(n, 3_000)).await;
        if n % 4 == 3 {
            store
                .delete(&crate::unproven(&format!("k/{n}")))
                .await
                .expect("a delete");
        }
        after(WITHIN / 10, &store).await;
    }
    after(WITHIN, &store).await;
    assert!((0..40).all(|n| holds(root.path(), &body(n, 3_000)) == (n % 4 != 3)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_store_erases_without_being_called() {
    let root = directory();
    let options = DiskOptions {
        blocking: Blocking::Pool,
        ..erasing(Duration::from_millis(200))
    };
    let store = DiskStore::open(root.path(), options).expect("a store");
    create(&store, "stays", &body(0, 9_000)).await;
    create(&store, "goes", &body(1, 100)).await;
    store.delete(&crate::unproven("goes")).await.expect("a delete");
    eventually("it is erased", async || !holds(root.path(), &body(1, 100))).await;
    assert_eq!(full(&store, "stays").await, Some(body(0, 9_000).to_bytes()));
}

#[tokio::test(start_paused = true)]
async fn a_caller_need_not_wait_for_the_time_of_the_erasure() {
    let root = directory();
    let store = DiskStore::open(root.path(), erasing(WITHIN)).expect("a store");
    for n in 0..20 {
        create(&store, &format!("k/{n}"), &body(n, 3_000)).await;
    }
    for key in ["k/1", "k/18"] {
        store.delete(&crate::unproven(key)).await.expect("a delete");
    }
    crate::with_timeout(WITHIN / 10, store.erase_deleted())
        .await
        .unwrap();
    let gone = (0..20).filter(|n| !holds(root.path(), &body(*n, 3_000)));
    assert_eq!(Vec::from_iter(gone), [1, 18]);
}
