//! What is done for small commits alone: callers make them, and files are filled with zeros for them.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use super::*;

#[cfg_attr(target_os = "macos", ignore = "needs /proc")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_callers_and_the_writer_commit_in_turns_is_one_log() {
    let root = directory();
    let with_threads = DiskOptions {
        blocking: Blocking::Pool,
        ..options()
    };
    let store = DiskStore::open(root.path(), with_threads).expect("a store");
    let own = store.clone().committing_in_callers();
    let creates = async move {
        let (mut created, mut by_caller) = (0, 0);
        while by_caller < 50 {
            // A timer begins a chain.
            tokio::time::sleep(Duration::from_millis(1)).await;
            let by = if created % 3 == 0 { &store } else { &own };
            let (key, body) = (format!("key-{created}"), body(created, 300));
            let mut creating = pin!(create(by, &key, &body));
            let before = writes_of_this_thread();
            let polled = futures::poll!(&mut creating);
            if writes_of_this_thread() >= before + BLOCK {
                assert!(by.commits_in_callers && polled.is_ready());
                by_caller += 1;
            }
            if polled == Poll::Pending {
                creating.await;
            }
            created += 1;
            assert!(created < 10_000, "{by_caller} were committed by their caller");
        }
        created
    };
    let created = millrace_relay::run(creates).await;
    let store = open(root.path());
    for number in 0..created {
        assert_eq!(
            full(&store, &format!("key-{number}")).await,
            Some(body(number, 300).to_bytes())
        );
    }
}

/// In bytes.
fn writes_of_this_thread() -> u64 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").expect("Linux counts them");
    let written = counts.lines().find_map(|line| line.strip_prefix("wchar: "));
    written
        .and_then(|written| written.parse().ok())
        .expect("a number")
}

#[tokio::test]
async fn the_next_file_is_filled_with_zeros_for_small_commits_only() {
    for (len, is_filled) in [(8 << 10, true), (256 << 10, false)] {
        let root = directory();
        let options = DiskOptions {
            file_bytes: 4 << 20,
            ..options()
        };
        let store = DiskStore::open(root.path(), options).expect("a store");
        for number in 0..(2 << 20) / len {
            create(&store, &format!("key-{number}"), &body(1, len)).await;
        }
        assert_eq!(store.shared().head_is_filling(), is_filled);
    }
}

#[cfg_attr(
    any(target_os = "macos", feature = "portable"),
    ignore = "needs a file system that writes in place"
)]
#[tokio::test]
async fn zeros_ahead_of_small_commits_overwrite_no_record() {
    let root = directory();
    // Not a multiple of what is zeroed at a time.
    let options = || DiskOptions {
        file_bytes: 41 * BLOCK,
        ..options()
    };
    let store = DiskStore::open(root.path(), options()).expect("a store");
    let object = |number| {
        (
            format!("key-{number}"),
            body(number, 300 + 3000 * (number as usize % 4)),
        )
    };
    let mut longest = 0;
    for (key, body) in (0..60).map(object) {
        let before = writes_of_this_thread();
        create(&store, &key, &body).await;
        longest = longest.max(writes_of_this_thread() - before);
    }
    assert!(longest >= 64 << 10, "nothing was zeroed: {longest}");
    for file in std::fs::read_dir(root.path()).unwrap() {
        assert!(file.unwrap().metadata().unwrap().len() <= 41 * BLOCK);
    }
    drop(store);
    let store = DiskStore::open(root.path(), options()).expect("a store");
    for (key, body) in (0..60).map(object) {
        assert_eq!(full(&store, &key).await, Some(body.to_bytes()));
    }
}
