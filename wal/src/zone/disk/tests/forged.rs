//! Bodies that imitate records.

use super::super::format::{Kind, RECORD_HEAD_LEN, block_end};
use super::*;

/// A body for the next create that has a record head at the start of each block, made by somebody who knows everything but
/// the salt. The heads are of a second commit in the file that is `files_ahead` of the one in use.
pub(super) fn forged_heads(store: &DiskStore, key: &str, len: usize, files_ahead: u64) -> Payload {
    let index = store.shared().index();
    let (file, state) = match index.files.last_key_value() {
        Some((file, state)) => (*file, state),
        None => return body(0, len),
    };
    let records = super::super::scan::scan(&state.log).expect("a scan");
    let body_at = records.end + record_len(key, 0);
    let mut bytes = vec![b'.'; len];
    let offsets =
        (block_end(body_at)..body_at + len.saturating_sub(RECORD_HEAD_LEN) as u64).step_by(BLOCK as usize);
    for offset in offsets {
        let head = RecordHead {
            kind: Kind::Object,
            last: true,
            file: file + files_ahead,
            offset,
            seq: 1,
            body_len: 0,
            target: 0,
            commit: if files_ahead == 0 { records.commit + 1 } else { 3 },
            body_crc: 0,
        };
        bytes[(offset - body_at) as usize..][..RECORD_HEAD_LEN].copy_from_slice(&head.encode(""));
    }
    Bytes::from(bytes).into()
}

#[cfg_attr(
    any(target_os = "macos", feature = "portable"),
    ignore = "needs a file system that writes in place"
)]
#[tokio::test]
async fn a_file_is_all_zeros_before_it_is_used_again() {
    // One of the guesses is the number that the file gets next.
    for files_ahead in 1..6 {
        let root = directory();
        let store = open(root.path());
        create(&store, "first", &body(0, 10)).await;
        create(
            &store,
            "forged",
            &forged_heads(&store, "forged", 45_000, files_ahead),
        )
        .await;
        create(&store, "next", &body(1, 20_000)).await;
        for key in ["first", "forged"] {
            store.delete(&crate::unproven(key)).await.expect("a delete");
        }
        let spare = std::fs::read(&files(root.path(), "spare")[0]).expect("a read");
        assert!(spare.iter().all(|byte| *byte == 0));
        drop(store);
        let store = open(root.path());
        create(&store, "small", &body(2, 10)).await;
        let killed = copy_of(root.path());
        assert_eq!(
            open(killed.path()).list("", None, 9).await.expect("keys"),
            ["next", "small"]
        );
    }
}

/// As an earlier release leaves it, or a crash while it is overwritten.
#[cfg_attr(
    any(target_os = "macos", feature = "portable"),
    ignore = "needs a file system that writes in place"
)]
#[tokio::test]
async fn a_spare_file_with_old_contents_is_overwritten_at_the_open() {
    let root = directory();
    let store = open(root.path());
    create(&store, "a", &body(0, 50_000)).await;
    let other = directory();
    let spare = other.path().join("0000000000000007.spare");
    std::fs::copy(&files(root.path(), "log")[0], &spare).expect("a copy");
    drop(open(other.path()));
    assert!(std::fs::read(spare).expect("a read") == vec![0; FILE_BYTES as usize]);
}

/// Loses one block of a last commit whose body imitates later commits, and opens what is left.
async fn torn_with_forged_heads(options: DiskOptions, lost_block: usize) {
    let root = directory();
    let store = DiskStore::open(root.path(), options.clone()).expect("a store");
    create(&store, "first", &body(0, 10)).await;
    create(&store, "forged", &forged_heads(&store, "forged", 30_000, 0)).await;
    let killed = copy_of(root.path());
    let log = files(killed.path(), "log").remove(0);
    let mut bytes = std::fs::read(&log).expect("a read");
    bytes[(2 + lost_block) * BLOCK as usize..][..BLOCK as usize].fill(0);
    std::fs::write(log, bytes).expect("a write");
    let store = DiskStore::open(killed.path(), options).expect("it is torn, not damaged");
    assert_eq!(store.list("", None, 9).await.expect("keys"), ["first"]);
}

#[tokio::test]
async fn the_body_of_a_torn_record_is_not_searched() {
    torn_with_forged_heads(unsalted(), 1).await;
}

#[tokio::test]
async fn nothing_passes_for_a_record_of_a_salted_file() {
    torn_with_forged_heads(options(), 0).await;
}

#[tokio::test]
async fn files_after_an_unsalted_one_are_salted_each_differently() {
    let root = directory();
    for (n, options) in (0..).zip([unsalted(), options(), options()]) {
        let store = DiskStore::open(root.path(), options).expect("a store");
        create(&store, &format!("k/{n}"), &body(n, 50_000)).await;
    }
    let version = |log: PathBuf| std::fs::read(log).expect("a read")[8];
    assert_eq!(
        files(root.path(), "log")
            .into_iter()
            .map(version)
            .collect::<Vec<_>>(),
        [1, 2, 2]
    );
    let store = open(root.path());
    let salts: Vec<u64> = store
        .shared()
        .index()
        .files
        .values()
        .map(|state| state.log.salt)
        .collect();
    assert_ne!(salts[1], salts[2]);
    for n in 0..3 {
        assert_eq!(
            full(&store, &format!("k/{n}")).await,
            Some(body(n, 50_000).to_bytes())
        );
    }
}
