//! Files that changed or disappeared: the log serves everything, or says what it cannot serve.

use std::collections::BTreeMap;

use millrace_testkit::seed::seeds;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::forged::forged_heads;
use super::*;

type Objects = BTreeMap<String, Bytes>;

fn key(n: u32) -> String {
    format!("k/{n:04}")
}

fn flip(file: &Path, at: usize, bit: u8) {
    let mut bytes = std::fs::read(file).expect("a read");
    bytes[at] ^= 1 << bit;
    std::fs::write(file, bytes).expect("a write");
}

/// Flips a bit in the body of an object.
fn flip_body(path: &Path, body: &Payload) {
    let (file, at) = find_bytes(path, &body.to_bytes()).expect("it is in a file");
    flip(&file, at, 0);
}

fn refusal(path: &Path) -> String {
    match DiskStore::open(path, options()) {
        Err(StoreError::Corrupt(why)) => why,
        other => panic!("not refused: {:?}", other.map(drop)),
    }
}

/// Several full files, and one in use.
async fn fill(path: &Path) -> DiskStore {
    let store = open(path);
    for n in 0..30 {
        create(&store, &key(n), &body(n, 5_000)).await;
    }
    assert!(files(path, "log").len() > 3);
    store
}

#[tokio::test]
async fn damage_in_the_last_commit_before_a_clean_stop_is_not_taken_for_torn() {
    for keeps_index in [true, false] {
        let root = directory();
        let store = open(root.path());
        create(&store, "last", &body(1, 100)).await;
        drop(store);
        flip_body(root.path(), &body(1, 100));
        if !keeps_index {
            std::fs::remove_file(&files(root.path(), "index")[0]).expect("it is there");
        }
        let read = open(root.path()).get("last", ReadRange::Full).await;
        assert!(matches!(read, Err(StoreError::Corrupt(_))), "{read:?}");
    }
}

#[tokio::test]
async fn damage_in_a_deleted_object_does_no_harm() {
    let root = directory();
    let store = open(root.path());
    create(&store, "deleted", &body(1, 100)).await;
    create(&store, "stays", &body(2, 100)).await;
    store.delete(&crate::unproven("deleted")).await.expect("a delete");
    let killed = copy_of(root.path());
    drop(store);
    for path in [killed.path(), root.path()] {
        flip_body(path, &body(1, 100));
        let store = open(path);
        assert_eq!(full(&store, "deleted").await, None);
        assert_eq!(full(&store, "stays").await, Some(body(2, 100).to_bytes()));
    }
}

#[tokio::test]
async fn any_missing_log_file_is_named_after_a_stop_and_after_a_kill() {
    let root = directory();
    let store = fill(root.path()).await;
    let killed = copy_of(root.path());
    drop(store);
    for path in [killed.path(), root.path()] {
        for log in files(path, "log") {
            let (copy, name) = (copy_of(path), log.file_name().expect("a name"));
            std::fs::remove_file(copy.path().join(name)).expect("it is there");
            let why = refusal(copy.path());
            assert!(why.contains(&format!("{} is missing", name.display())), "{why}");
            // Neither a refusal nor the loss of the lock file makes it forget.
            std::fs::remove_file(copy.path().join("lock")).expect("it is there");
            assert_eq!([refusal(copy.path()), refusal(copy.path())], [why.clone(), why]);
            std::fs::copy(&log, copy.path().join(name)).expect("a copy");
            assert_eq!(
                open(copy.path()).list("", None, 99).await.expect("keys").len(),
                30
            );
        }
        for log in files(path, "log") {
            std::fs::remove_file(log).expect("it is there");
        }
        assert!(refusal(path).contains("log files are missing"));
    }
}

#[tokio::test]
async fn a_crash_while_a_file_is_removed_or_begun_is_no_loss() {
    let root = directory();
    let store = fill(root.path()).await;
    let oldest = files(root.path(), "log").remove(0);
    let before = copy_of(root.path());
    let mut deleted = 0;
    while oldest.exists() {
        store
            .delete(&crate::unproven(&key(deleted)))
            .await
            .expect("a delete");
        deleted += 1;
    }
    // The manifest is written first, so the file may still be there.
    let name = oldest.file_name().expect("a name");
    let removing = copy_of(root.path());
    std::fs::copy(before.path().join(name), removing.path().join(name)).expect("a copy");
    // A file is named first, so the manifest may not have it yet.
    let manifest = std::fs::read(root.path().join("manifest")).expect("a read");
    store.shared().directory.new_log(0, 0).expect("a file");
    let begun = copy_of(root.path());
    std::fs::write(begun.path().join("manifest"), manifest).expect("a write");
    for path in [removing.path(), begun.path()] {
        for _ in 0..2 {
            let keys = open(path).list("", None, 99).await;
            assert_eq!(keys, Ok((deleted..30).map(key).collect()));
        }
    }
}

#[tokio::test]
async fn a_manifest_that_an_earlier_release_left_behind_is_replaced() {
    // Such a release truncates the lock file, which somebody may have removed since.
    for lock_is_removed in [false, true] {
        let root = directory();
        drop(fill(root.path()).await);
        let stale = std::fs::read(root.path().join("manifest")).expect("a read");
        let store = open(root.path());
        for n in 0..20 {
            store.delete(&crate::unproven(&key(n))).await.expect("a delete");
        }
        drop(store);
        std::fs::write(root.path().join("manifest"), stale).expect("a write");
        std::fs::write(root.path().join("lock"), []).expect("a write");
        if lock_is_removed {
            std::fs::remove_file(root.path().join("lock")).expect("it is there");
        }
        assert_eq!(
            open(root.path()).list("", None, 99).await,
            Ok((20..30).map(key).collect())
        );
        std::fs::remove_file(&files(root.path(), "log")[0]).expect("it is there");
        assert!(refusal(root.path()).contains("is missing"));
    }
}

#[tokio::test]
async fn files_that_are_restored_after_the_first_manifest_was_written_without_them_are_accepted() {
    let (root, away) = (directory(), directory());
    let store = fill(root.path()).await;
    let keys = store.list("", None, 1000).await.expect("keys");
    drop(store);
    let logs = files(root.path(), "log");
    let moved = |log: &Path| away.path().join(log.file_name().expect("a name"));
    for log in &logs {
        std::fs::rename(log, moved(log)).expect("a move");
    }
    // As a release without a manifest leaves it.
    std::fs::write(root.path().join("lock"), "").expect("a write");
    drop(DiskStore::open(root.path(), options()).expect("it cannot know"));
    for log in &logs {
        std::fs::rename(moved(log), log).expect("a move");
    }
    let store = DiskStore::open(root.path(), options()).expect("the files are back");
    assert_eq!(store.list("", None, 1000).await, Ok(keys));
}

#[tokio::test]
async fn a_truncated_file_is_refused_although_it_has_an_index() {
    let root = directory();
    drop(fill(root.path()).await);
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(&files(root.path(), "log")[0]);
    file.expect("it opens").set_len(FILE_BYTES / 2).expect("a cut");
    assert!(refusal(root.path()).contains("truncated"));
}

#[tokio::test]
async fn reading_and_refusing_change_nothing() {
    let contents = |path: &Path| -> BTreeMap<_, _> {
        let read = |file: PathBuf| (file.clone(), std::fs::read(file).expect("a read"));
        all_files(path).into_iter().map(read).collect()
    };
    let root = directory();
    let store = fill(root.path()).await;
    let killed = copy_of(root.path());
    drop(store);
    let before = contents(killed.path());
    let store = DiskStore::open_read_only(killed.path(), Blocking::Inline).expect("a store");
    assert_eq!(full(&store, &key(29)).await, Some(body(29, 5_000).to_bytes()));
    assert!(matches!(
        store.delete(&crate::unproven(&key(0))).await,
        Err(StoreError::Denied(_))
    ));
    drop(store);
    assert!(contents(killed.path()) == before);
    std::fs::remove_file(&files(killed.path(), "log")[0]).expect("it is there");
    let before = contents(killed.path());
    refusal(killed.path());
    assert!(contents(killed.path()) == before);
}

#[tokio::test]
async fn commits_behind_a_damaged_record_head_are_salvaged() {
    let root = directory();
    let store = open(root.path());
    for n in 0..3 {
        create(&store, &key(n), &body(n, 100)).await;
    }
    let killed = copy_of(root.path());
    flip(&files(killed.path(), "log")[0], 2 * BLOCK as usize + 9, 0);
    assert!(refusal(killed.path()).contains("from byte 8192 to 12288"));
    let (salvaged, faults) = DiskStore::salvage(killed.path(), Blocking::Inline).expect("a store");
    assert_eq!(faults.len(), 1, "{faults:?}");
    assert_eq!(salvaged.list("", None, 9).await, Ok(vec![key(0), key(2)]));
}

/// After a failed sync, the page cache has bytes that the disk lacks.
#[tokio::test]
#[ignore = "needs a temporary directory on a disk"]
async fn replay_reads_the_disk_and_not_the_page_cache() {
    let read_from_disk = || {
        let counts = std::fs::read_to_string("/proc/thread-self/io").expect("Linux counts them");
        let read = counts.lines().find_map(|line| line.strip_prefix("read_bytes: "));
        read.and_then(|read| read.parse::<u64>().ok()).expect("a number")
    };
    let (root, killed) = (directory(), tempfile::tempdir().expect("a directory"));
    let store = open(root.path());
    create(&store, "a", &body(1, 40_000)).await;
    copy_files(root.path(), killed.path());
    let log = files(killed.path(), "log").remove(0);
    let file = std::fs::File::open(&log).expect("it opens");
    LogFile::read_only(0, file).sync_and_drop_cache().expect("a sync");
    let before = read_from_disk();
    // Fills the cache.
    std::fs::read(&log).expect("a read");
    let cached = read_from_disk();
    assert!(
        cached - before >= 40_000,
        "this test needs a temporary directory on a disk: set TMPDIR"
    );
    drop(open(killed.path()));
    assert!(read_from_disk() - cached >= 40_000);
}

/// Creates, deletions and restarts, ended by a clean stop. Some bodies imitate records.
async fn history(path: &Path, options: &DiskOptions, rng: &mut SmallRng) -> Objects {
    let mut objects = Objects::new();
    let mut store = DiskStore::open(path, options.clone()).expect("a store");
    for step in 0..rng.random_range(1..80) {
        let key = key(rng.random_range(0..16));
        if rng.random_ratio(1, 20) {
            drop(store);
            store = DiskStore::open(path, options.clone()).expect("the same store");
        } else if objects.remove(&key).is_some() {
            store.delete(&crate::unproven(&key)).await.expect("a delete");
        } else {
            let len = rng.random_range(0..15_000);
            let body = if rng.random_ratio(1, 3) {
                forged_heads(&store, &key, len, rng.random_range(0..3))
            } else {
                body(step, len)
            };
            create(&store, &key, &body).await;
            objects.insert(key, body.to_bytes());
        }
    }
    objects
}

/// Whether all is served. Panics if anything is missing, back or changed without an error that says so.
async fn serves_all(path: &Path, options: &DiskOptions, objects: &Objects, what: &str) -> bool {
    let mut store = match DiskStore::open(path, options.clone()) {
        Ok(store) => store,
        Err(StoreError::Corrupt(why)) if why.contains(".log") || why.contains("manifest") => return false,
        Err(error) => panic!("{what}: {error}"),
    };
    let mut damaged = 0;
    for _ in 0..2 {
        let keys = store.list("k/", None, usize::MAX).await.expect("keys");
        assert!(keys.iter().eq(objects.keys()), "{what}: {keys:?}");
        for (key, bytes) in objects {
            match store.get(key, ReadRange::Full).await {
                Err(StoreError::Corrupt(why)) if why.contains(key) => damaged += 1,
                read => assert!(read == Ok(Some(bytes.clone())), "{what}: {key}"),
            }
        }
        // Makes it reclaim files.
        create(&store, "other", &body(0, 10)).await;
        store.delete(&crate::unproven("other")).await.expect("a delete");
        drop(store);
        store = DiskStore::open(path, options.clone()).unwrap_or_else(|error| panic!("{what}: {error}"));
    }
    assert!(damaged <= 2, "{what}: more than one object is damaged");
    damaged == 0
}

#[tokio::test]
async fn after_a_clean_stop_no_flipped_bit_removed_file_or_hostile_body_loses_anything_silently() {
    let seeds = seeds(12);
    let count = seeds.end - seeds.start;
    let (mut served, mut reported) = (0, 0);
    for seed in seeds {
        let (root, mut rng) = (directory(), SmallRng::seed_from_u64(seed));
        let options = if seed % 2 == 0 { unsalted() } else { options() };
        let objects = history(root.path(), &options, &mut rng).await;
        let what = format!("seed {seed}");
        assert!(serves_all(copy_of(root.path()).path(), &options, &objects, &what).await);
        for file in all_files(root.path()) {
            let name = file.file_name().expect("a name");
            let bytes = std::fs::read(&file).expect("a read");
            // Most bytes are bodies and padding, so aim at the heads too.
            let heads: Vec<_> = memchr::memmem::find_iter(&bytes, b"MRD").collect();
            let mut flips = vec![None, Some(rng.random_range(0..bytes.len()))];
            for _ in 0..heads.len().min(6) {
                let head = heads[rng.random_range(0..heads.len())];
                flips.push(Some((head + rng.random_range(0..80)).min(bytes.len() - 1)));
            }
            for at in flips {
                let (copy, bit) = (copy_of(root.path()), rng.random_range(0..8));
                match at {
                    Some(at) => flip(&copy.path().join(name), at, bit),
                    None => std::fs::remove_file(copy.path().join(name)).expect("it is there"),
                }
                let what = format!("{what}, {name:?}, byte {at:?}, bit {bit}");
                if serves_all(copy.path(), &options, &objects, &what).await {
                    served += 1;
                } else {
                    let is_needed = name == "manifest" || file.extension().is_some_and(|kind| kind == "log");
                    assert!(is_needed, "{what}: refused without need");
                    reported += 1;
                }
            }
        }
    }
    assert!(
        served > count && reported > count,
        "{served} served, {reported} reported"
    );
}
