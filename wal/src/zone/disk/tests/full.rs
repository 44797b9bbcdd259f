//! A file system that is full, a real one: in memory, mounted in a name space of the test's own.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::statvfs;

use millrace_testkit::wait::eventually;

use super::*;

/// Set for the process that has the file system; it is mounted there.
const MOUNTED: &str = "MILLRACE_TEST_FULL_DISK";
/// Bytes of the file system.
const DISK_BYTES: u64 = 8 << 20;
const LEN: usize = 40_000;

fn key(n: u32) -> String {
    format!("k/{n:05}")
}

fn options() -> DiskOptions {
    DiskOptions {
        file_bytes: 1 << 20,
        ..DiskOptions::default()
    }
}

#[test]
#[ignore = "needs permission to mount a tmpfs in a user namespace"]
fn a_full_disk_refuses_new_objects_harms_no_old_ones_and_goes_on_when_there_is_room() {
    on_a_small_disk(
        "a_full_disk_refuses_new_objects_harms_no_old_ones_and_goes_on_when_there_is_room",
        async |mounted| fill(&mounted).await,
    );
}

/// Otherwise a node that wrote until then could not start again, and nobody could delete anything.
#[test]
#[ignore = "needs permission to mount a tmpfs in a user namespace"]
fn a_store_that_took_objects_on_a_nearly_full_disk_does_so_after_a_restart() {
    on_a_small_disk(
        "a_store_that_took_objects_on_a_nearly_full_disk_does_so_after_a_restart",
        async |mounted| restart_when_nearly_full(&mounted).await,
    );
}

/// Runs a test, which names itself, with a file system of its own.
fn on_a_small_disk(name: &str, test: impl AsyncFnOnce(PathBuf)) {
    if let Some(mounted) = std::env::var_os(MOUNTED) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_time()
            .build();
        return runtime.expect("a runtime").block_on(test(mounted.into()));
    }
    let directory = tempfile::tempdir().expect("a directory");
    let program = std::env::current_exe().expect("this program");
    let script = format!(
        "mount -t tmpfs -o size={DISK_BYTES} none \"$1\" || exit 77; exec \"$2\" --exact --ignored --nocapture \"$3\""
    );
    let name = format!("zone::disk::tests::full::{name}");
    let run = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", &script, "sh"])
        .arg(directory.path())
        .arg(program)
        .arg(name)
        .env(MOUNTED, directory.path())
        .output();
    let output = match run {
        Ok(output) if output.status.code() != Some(77) && !refused(&output.stderr) => output,
        Ok(output) => {
            let why = String::from_utf8_lossy(&output.stderr);
            panic!("failed to mount a tmpfs in a user namespace: {}", why.trim());
        }
        Err(error) => panic!("failed to run unshare: {error}"),
    };
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{said}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        said.contains("1 passed"),
        "the test is not known by its name: {said}"
    );
}

fn refused(stderr: &[u8]) -> bool {
    stderr.starts_with(b"unshare:")
}

/// Creates until the disk takes no more; how many it took. A file that is made ready in the background may still be used.
async fn until_refused(store: &DiskStore, from: u32) -> u32 {
    let (mut next, mut refused) = (from, 0);
    loop {
        match store.create(&key(next), &body(next, LEN)).await {
            Ok(outcome) => assert_eq!(outcome, CreateOutcome::Created),
            Err(error) => {
                assert!(error.retryable(), "{error}");
                refused += 1;
                if refused == 20 {
                    return next;
                }
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                continue;
            }
        }
        (next, refused) = (next + 1, 0);
        assert!(
            u64::from(next - from) * LEN as u64 <= DISK_BYTES,
            "the disk is never full"
        );
    }
}

async fn assert_holds(store: &DiskStore, objects: std::ops::Range<u32>) {
    for n in objects {
        assert_eq!(full(store, &key(n)).await, Some(body(n, LEN).to_bytes()), "{n}");
    }
}

async fn fill(mounted: &Path) {
    let path = mounted.join("zone");
    let store = DiskStore::open(&path, options()).expect("a store");
    let end = until_refused(&store, 0).await;
    assert!(end > 50, "{end} objects");
    assert_holds(&store, 0..end).await;
    // Nothing is copied to and fro, however short the last files are.
    let logs = files(&path, "log");
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert_eq!(files(&path, "log"), logs);
    // Refused again and again, and nothing of it is there.
    for _ in 0..20 {
        let refused = store.create(&key(end), &body(end, LEN)).await;
        assert!(matches!(&refused, Err(error) if error.retryable()), "{refused:?}");
    }
    assert_eq!(full(&store, &key(end)).await, None);
    // The process ends and starts again while the disk is full.
    drop(store);
    let store = DiskStore::open(&path, options()).expect("a store on a full disk");
    assert_holds(&store, 0..end).await;
    for n in 0..end / 2 {
        assert_eq!(
            store.delete(&crate::unproven(&key(n))).await,
            Ok(()),
            "deletes need no room"
        );
    }
    // What was deleted is given back beside other work.
    eventually("room is given back", async || {
        store.create(&key(end), &body(end, LEN)).await
    })
    .await;
    assert_holds(&store, end / 2..end + 1).await;
    drop(store);
    let store = DiskStore::open(&path, options()).expect("a store");
    assert_holds(&store, end / 2..end + 1).await;
    assert_eq!(full(&store, &key(0)).await, None);
}

async fn restart_when_nearly_full(mounted: &Path) {
    let path = mounted.join("zone");
    let store = DiskStore::open(&path, options()).expect("a store");
    let objects = 20;
    for n in 0..objects {
        let created = store.create(&key(n), &body(n, LEN)).await;
        assert_eq!(created, Ok(CreateOutcome::Created));
    }
    // Something else takes all but a part of what one file has.
    let left = 300 << 10;
    let free = statvfs(mounted).expect("the file system");
    let ballast = usize::try_from(free.f_bfree * free.f_frsize - left).expect("its room");
    std::fs::write(mounted.join("ballast"), vec![1; ballast]).expect("a large file");
    let created = store.create(&key(objects), &body(objects, LEN)).await;
    assert_eq!(created, Ok(CreateOutcome::Created));
    drop(store);
    let store = DiskStore::open(&path, options()).expect("a store");
    assert_holds(&store, 0..objects + 1).await;
    let created = store.create(&key(99), &body(99, LEN)).await;
    assert_eq!(created, Ok(CreateOutcome::Created), "as before the restart");
}
