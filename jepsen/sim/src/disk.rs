//! What is on the machines' disks: everything that was synced, and of the rest as much as happened to get there.
//!
//! Syncs are caught where the C library is called, whoever calls it. What a file held then is durable, under whatever
//! name it has later. So whoever counts on what was written and not synced is found out. Two kinds of file lose data:
//!
//! - The write-ahead log of a database grows. A loss of power cuts it off somewhere behind its synced length, or leaves
//!   pages of zeros there.
//! - A file of a `disk://` store is preallocated, overwritten in place and recycled, so its length says nothing. Each
//!   sync keeps a copy of it, and a loss of power puts pages of that copy back.
//!
//! All else is written as a whole and synced before it is named, or true at any age. Names are always durable.

#![allow(unsafe_code)] // Takes the place of functions of the C library, nowhere else.

use std::collections::BTreeMap;
use std::ffi::{c_int, c_long};
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

/// What gets to a disk as a whole, or not.
const PAGE: u64 = 4096;
/// In a data directory: where a `disk://` store is.
const ZONE_DIR: &str = "zone";

/// By device and inode. These differ between runs of one seed, so the order of the entries must not decide anything.
static SYNCED: Mutex<BTreeMap<(u64, u64), Synced>> = Mutex::new(BTreeMap::new());

/// A file as of its last sync.
struct Synced {
    /// While it is open, no other file gets its inode.
    file: File,
    len: u64,
    /// Empty unless it is a [`Kind::Store`].
    bytes: Vec<u8>,
}

/// The files that can lose data.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Database,
    Store,
}

impl Kind {
    fn of(path: &Path) -> Option<Self> {
        // A store's files are named by 16 hexadecimal digits.
        match (path.file_stem()?.len(), path.extension()?.to_str()?) {
            (16, "log" | "spare" | "blank") => Some(Self::Store),
            (_, "log") => Some(Self::Database),
            _ => None,
        }
    }
}

fn inode(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Runs `end`, which ends the process on `disk`, while the directory of its `disk://` store is away. A store that is
/// dropped closes and syncs its log unless the directory is gone, and a machine without power does not get to do that.
///
/// # Errors
/// Of the file system that the disks are on.
pub fn without_store(disk: &Path, end: impl FnOnce()) -> io::Result<()> {
    let (store, away) = (disk.join(ZONE_DIR), disk.join("away"));
    let moved = store.is_dir().then(|| std::fs::rename(&store, &away));
    end();
    moved.map_or(Ok(()), |moved| {
        moved.and_then(|()| std::fs::rename(&away, &store))
    })
}

/// Takes away what was not synced below `disk`, or most of it. No process may have a file open there.
///
/// # Errors
/// Of the file system that the disks are on.
pub fn lose_power(disk: &Path, rng: &mut SmallRng) -> io::Result<u64> {
    let mut lost = 0;
    for (path, kind) in logs(disk)? {
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        lost += match kind {
            Kind::Database => cut_off(&file, rng)?,
            Kind::Store => put_back(&file, rng)?,
        };
    }
    Ok(lost)
}

/// Damages a file behind its synced length. Returns how many bytes are lost.
fn cut_off(file: &File, rng: &mut SmallRng) -> io::Result<u64> {
    let metadata = file.metadata()?;
    let len = metadata.len();
    let durable = SYNCED
        .lock()
        .get(&inode(&metadata))
        .map_or(0, |it| it.len.min(len));
    // Mostly nothing of it, now and then a torn part.
    let kept = if rng.random_ratio(2, 3) {
        durable
    } else {
        rng.random_range(durable..=len)
    };
    let mut lost = len - kept;
    if kept < len {
        file.set_len(kept)?;
    }
    for page in pages(durable..kept) {
        if rng.random_ratio(1, 3) {
            lost += page.end - page.start;
            file.write_all_at(&vec![0; (page.end - page.start) as usize], page.start)?;
        }
    }
    Ok(lost)
}

/// Gives pages of a file the contents of its last sync, or zeros if they had none. Returns the size of these pages.
fn put_back(file: &File, rng: &mut SmallRng) -> io::Result<u64> {
    let metadata = file.metadata()?;
    let mut written = vec![0; metadata.len() as usize];
    file.read_exact_at(&mut written, 0)?;
    let synced = SYNCED.lock().get(&inode(&metadata)).map(|it| it.bytes.clone());
    let mut durable = synced.unwrap_or_default();
    durable.resize(written.len(), 0);
    if written == durable {
        return Ok(0);
    }
    // Mostly all of them, now and then only some.
    let is_torn = rng.random_ratio(1, 3);
    let mut lost = 0;
    for page in pages(0..metadata.len()) {
        let bytes = page.start as usize..page.end as usize;
        let old = &durable[bytes.clone()];
        if *old != written[bytes] && (!is_torn || rng.random_ratio(1, 2)) {
            lost += page.end - page.start;
            file.write_all_at(old, page.start)?;
        }
    }
    // What is left has reached the disk.
    record(file.as_raw_fd())?;
    Ok(lost)
}

/// The parts of a range that are in different pages.
fn pages(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let numbers = range.start / PAGE..range.end.div_ceil(PAGE);
    numbers.map(move |page| range.start.max(page * PAGE)..range.end.min((page + 1) * PAGE))
}

/// The files below a directory that can lose data, in order of their names.
fn logs(dir: &Path) -> io::Result<BTreeMap<PathBuf, Kind>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.is_dir() {
                dirs.push(path);
            } else if let Some(kind) = Kind::of(&path) {
                found.insert(path, kind);
            }
        }
    }
    Ok(found)
}

/// Records that what an open file holds now is durable.
fn record(fd: c_int) -> io::Result<()> {
    let link = format!("/proc/self/fd/{fd}");
    let Some(kind) = Kind::of(&std::fs::read_link(&link)?) else {
        return Ok(());
    };
    let metadata = std::fs::metadata(&link)?;
    let mut all = SYNCED.lock();
    let mut synced = match all.remove(&inode(&metadata)) {
        Some(synced) => synced,
        None => {
            // Forgets the files that were removed.
            all.retain(|_, it| it.file.metadata().is_ok_and(|it| it.nlink() > 0));
            Synced {
                // Not a duplicate of `fd`, which may be open for writing only.
                file: File::open(&link)?,
                len: 0,
                bytes: Vec::new(),
            }
        }
    };
    synced.len = metadata.len();
    if kind == Kind::Store {
        synced.bytes.resize(synced.len as usize, 0);
        synced.file.read_exact_at(&mut synced.bytes, 0)?;
    }
    all.insert(inode(&metadata), synced);
    Ok(())
}

/// A sync that cannot be recorded fails, with the `errno` of the call that failed.
fn note(fd: c_int) -> c_int {
    if record(fd).is_ok() { 0 } else { -1 }
}

/// In place of the C library's: the disks are in memory, and what they hold is written down.
#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    note(fd)
}

/// As [`fsync`].
#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    note(fd)
}

/// In place of the C library's: space is not set aside, which costs more here than all writing.
#[unsafe(no_mangle)]
extern "C" fn fallocate(_fd: c_int, _mode: c_int, _offset: c_long, _len: c_long) -> c_int {
    0
}

/// As [`fallocate`].
#[unsafe(no_mangle)]
extern "C" fn fallocate64(_fd: c_int, _mode: c_int, _offset: c_long, _len: c_long) -> c_int {
    0
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use bytes::Bytes;
    use millrace_wal::{Blocking, DiskOptions, DiskStore, Payload, ZoneStore};
    use rand::SeedableRng;

    use super::*;

    #[tokio::test]
    async fn a_disk_store_keeps_its_creates_and_may_lose_a_delete() {
        let options = DiskOptions {
            file_bytes: 16 * PAGE,
            blocking: Blocking::Inline,
            ..DiskOptions::default()
        };
        let payload = Payload::from(Bytes::from_static(b"body"));
        let mut undone = 0;
        for seed in 0..10 {
            let disk = tempfile::tempdir().unwrap();
            let open = || DiskStore::open(disk.path().join(ZONE_DIR), options.clone()).unwrap();
            let store = open();
            for key in ["a", "b", "c"] {
                store.create(key, &payload).await.unwrap();
            }
            store.delete(&millrace_wal::unproven("a")).await.unwrap();
            without_store(disk.path(), || drop(store)).unwrap();
            lose_power(disk.path(), &mut SmallRng::seed_from_u64(seed)).unwrap();
            let store = open();
            let has = |key: &str| store.object_len(key).unwrap().is_some();
            assert!(has("b") && has("c"));
            undone += usize::from(has("a"));
        }
        assert!(undone > 0, "the store synced after the power was lost");
    }

    #[test]
    fn a_recycled_file_goes_back_to_its_last_sync() {
        let disk = tempfile::tempdir().unwrap();
        let spare = disk.path().join("0000000000000001.spare");
        let log = disk.path().join("0000000000000002.log");
        let synced = vec![1; 4 * PAGE as usize];
        let (mut whole, mut torn) = (0, 0);
        for seed in 0..50 {
            let file = File::create(&spare).unwrap();
            file.write_all_at(&synced, 0).unwrap();
            file.sync_data().unwrap();
            std::fs::rename(&spare, &log).unwrap();
            file.write_all_at(&[2; 2 * PAGE as usize], PAGE).unwrap();
            let mut rng = SmallRng::seed_from_u64(seed);
            let lost = lose_power(disk.path(), &mut rng).unwrap();
            let left = std::fs::read(&log).unwrap();
            assert!(left.len() == synced.len() && !left.contains(&0));
            whole += usize::from(left == synced);
            torn += usize::from(lost == PAGE);
            assert_eq!(lose_power(disk.path(), &mut rng).unwrap(), 0);
        }
        assert!(whole > 0 && torn > 0);
    }

    #[test]
    fn a_new_file_inherits_no_sync_from_a_removed_one() {
        let disk = tempfile::tempdir().unwrap();
        let path = disk.path().join("000004.log");
        std::fs::write(&path, b"synced").unwrap();
        File::open(&path).unwrap().sync_data().unwrap();
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, b"is not").unwrap();
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..20 {
            lose_power(disk.path(), &mut rng).unwrap();
        }
        assert!(std::fs::read(&path).unwrap().is_empty());
    }

    #[test]
    fn what_was_synced_outlives_a_loss_of_power_and_the_rest_may_not() {
        let disk = tempfile::tempdir().unwrap();
        let dir = disk.path().join("db");
        std::fs::create_dir(&dir).unwrap();
        let mut log = std::fs::File::create(dir.join("000004.log")).unwrap();
        log.write_all(b"synced").unwrap();
        log.sync_data().unwrap();
        log.write_all(b", and not").unwrap();
        drop(log);
        let mut rng = SmallRng::seed_from_u64(1);
        let mut left = Vec::new();
        for _ in 0..20 {
            lose_power(disk.path(), &mut rng).unwrap();
            left = std::fs::read(dir.join("000004.log")).unwrap();
            assert!(left.starts_with(b"synced"));
        }
        assert_eq!(left, b"synced");
    }

    #[test]
    fn a_page_that_was_not_synced_may_be_missing_before_another() {
        let disk = tempfile::tempdir().unwrap();
        let path = disk.path().join("000004.log");
        let whole = vec![7; 5 * PAGE as usize];
        let holes = (0..300).filter(|seed| {
            let mut log = std::fs::File::create(&path).unwrap();
            log.write_all(&whole[..5000]).unwrap();
            log.sync_data().unwrap();
            log.write_all(&whole[5000..]).unwrap();
            drop(log);
            lose_power(disk.path(), &mut SmallRng::seed_from_u64(*seed)).unwrap();
            let left = std::fs::read(&path).unwrap();
            assert_eq!(left[..5000], whole[..5000]);
            let missing = left.iter().position(|byte| *byte == 0);
            missing.is_some_and(|at| left[at..].contains(&7))
        });
        assert!(holes.count() > 10);
    }
}
