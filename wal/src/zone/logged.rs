//! A directory in which chunks are in a log, for a node that has it to itself.
//!
//! ```text
//!  wal/… ─────────► wal+log/: one write and one sync for all that wait
//!  all other keys ─► a file each
//! ```
//!
//! A chunk that is a file costs a create, a link and two syncs. In a log it costs a part of one sync. But processes that
//! share a directory meet by creating the same files, and nobody else sees what is in a log. So whoever uses a log has the
//! directory locked for itself, and whoever uses files has it locked together with others. Where a lock may not hold, chunks
//! stay files.
//!
//! Chunks that are files already stay so until they are deleted. [`ZoneStore::share`] makes files of the others.
//!
//! Whoever copies the store's objects elsewhere, to a bucket for example, leaves the log behind. The object [`SIGN`] comes
//! along, and [`check_whole`] finds it without its log. No new log is begun where the sign says that there is one.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::local::explain;
use super::platform::FileSystem;
use super::{
    Blocking, CreateOutcome, DiskOptions, DiskStore, Leftover, LocalStore, LogSettings, Payload, ReadRange,
    StoreError, ZoneStore, check_prefix,
};
use crate::{DeadKey, Proof};

/// Beside the files of the store. No key is like it, so no store lists it.
pub const LOG_DIR: &str = "wal+log";
/// An object that is there as long as the log is.
pub(super) const SIGN: &str = "wal-in-log";
/// What the directory is called while it is removed.
const GONE_DIR: &str = "wal+gone";
/// Keys of chunks begin with it.
const CHUNKS: &str = "wal/";
/// Two of them are there when nothing is: one in use, and one in reserve.
const FILE_BYTES: u64 = 32 << 20;
/// Keys that are looked through at a time.
const PAGE: usize = if cfg!(test) { 1 } else { 1000 };
/// Chunks that are made files at a time.
const MOVED_AT_ONCE: usize = 16;

/// What a process does with a store that is a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Use {
    /// It only reads, and leaves the log as it is.
    ReadOnly,
    /// It looks at it, or writes to it as to a bucket.
    #[default]
    Any,
    /// It writes chunks, as others may.
    Together,
    /// It writes chunks, and nobody else has to see them.
    Alone,
}

/// See the module.
#[derive(Debug)]
pub struct LoggedStore {
    root: PathBuf,
    files: LocalStore,
    log: Mutex<Log>,
    /// Chunks that are files.
    kept: Mutex<BTreeSet<String>>,
    blocking: Blocking,
    /// What is in the log begins with it.
    logged: &'static str,
    /// Of the directory, as long as the store is open.
    _lock: Option<File>,
}

#[derive(Debug, Clone)]
enum Log {
    Open(DiskStore),
    /// Why it cannot be read.
    Closed(StoreError),
    /// There is none any more.
    Gone,
}

/// Opens the directory of `files` with its log, if it has one or is to get one. Blocks.
pub(super) fn open(
    root: &Path,
    files: LocalStore,
    how: Use,
    blocking: Blocking,
    settings: &LogSettings,
) -> Result<Arc<dyn ZoneStore>, StoreError> {
    if how != Use::ReadOnly {
        // What is left of one that is not needed any more.
        let _ = fs::remove_dir_all(root.join(GONE_DIR));
    }
    let dir = root.join(LOG_DIR);
    let is_there = dir.is_dir();
    let (locked, alone) = match how {
        Use::ReadOnly | Use::Any => (Locked::Not, false),
        Use::Together => (lock(root, false)?, false),
        Use::Alone => match lock(root, true)? {
            // Whoever writes files there is met by files.
            Locked::ByOthers if !is_there => (lock(root, false)?, false),
            locked => (locked, true),
        },
    };
    let (lock, begins) = match locked {
        Locked::ByOthers => return Err(in_use(root)),
        Locked::Yes(lock) => (Some(lock), alone && is_alone(root, is_there)?),
        Locked::Not => (None, false),
    };
    // In this order: the sign is made after the log, and removed before it.
    let is_there = dir.is_dir();
    let is_lost = (!is_there || DiskStore::is_blank(&dir)?) && root.join(SIGN).exists();
    if !is_there && (!begins || is_lost) {
        return Ok(Arc::new(files.locked(lock)));
    }
    let opened = match how {
        _ if is_lost => Err(log_is_missing()),
        Use::ReadOnly => DiskStore::open_read_only(&dir, blocking),
        _ => open_log(&dir, blocking, settings),
    };
    let writes_chunks = matches!(how, Use::Together | Use::Alone);
    let log = match opened {
        // It is the only store of its chunks.
        Ok(log) if alone => Log::Open(log.committing_in_callers()),
        Ok(log) => Log::Open(log),
        // Whoever only looks can still look at all else.
        Err(why) if !writes_chunks => Log::Closed(why),
        Err(error) => return Err(error),
    };
    if writes_chunks && !root.join(SIGN).exists() {
        files.create_now(SIGN, &Payload::new(Vec::new()))?;
    }
    LoggedStore::new(root, files, log, lock, blocking, CHUNKS)
        .map(|store| Arc::new(store) as Arc<dyn ZoneStore>)
}

/// Fails if the newest chunks are in a log that is not there.
pub async fn check_whole(store: &dyn ZoneStore) -> Result<(), StoreError> {
    match store.get(SIGN, ReadRange::Full).await? {
        None => Ok(()),
        Some(_) => Err(log_is_missing()),
    }
}

fn log_is_missing() -> StoreError {
    StoreError::Corrupt(format!(
        "its directory {LOG_DIR}, which holds the newest records, is missing or empty. If the store was \
         copied or restored, include {LOG_DIR}. To copy it to a bucket, first start a node once on the \
         original with cluster-addr"
    ))
}

fn open_log(dir: &Path, blocking: Blocking, settings: &LogSettings) -> Result<DiskStore, StoreError> {
    let options = DiskOptions {
        file_bytes: FILE_BYTES,
        blocking,
        log: settings.clone(),
        ..DiskOptions::default()
    };
    DiskStore::open(dir, options)
}

pub(super) enum Locked {
    Yes(File),
    ByOthers,
    /// The file system has no locks, or nobody asked for one.
    Not,
}

pub(super) fn lock(root: &Path, alone: bool) -> Result<Locked, StoreError> {
    let directory = File::open(root).map_err(|error| explain(&root.display(), error))?;
    let locked = if alone {
        directory.try_lock()
    } else {
        directory.try_lock_shared()
    };
    Ok(match locked {
        Ok(()) => Locked::Yes(directory),
        Err(TryLockError::WouldBlock) => Locked::ByOthers,
        Err(TryLockError::Error(_)) => Locked::Not,
    })
}

/// Whether a lock on the directory keeps all others out, wherever they run. Fails if there is a log all the same.
fn is_alone(root: &Path, has_log: bool) -> Result<bool, StoreError> {
    let FileSystem { is_local, .. } =
        FileSystem::of(root).map_err(|error| explain(&root.display(), error))?;
    if has_log && !is_local {
        Err(StoreError::Invalid(format!(
            "{}: its log was written on another file system, and locks on this one may not exclude other \
             machines. Move the store back to a local disk, or start this node with cluster-addr, which \
             needs no log",
            root.display()
        )))
    } else {
        Ok(is_local)
    }
}

pub(super) fn in_use(root: &Path) -> StoreError {
    StoreError::Retry(format!(
        "{} is in use by another process: stop it first, or use another directory",
        root.display()
    ))
}

impl LoggedStore {
    fn new(
        root: &Path,
        files: LocalStore,
        log: Log,
        lock: Option<File>,
        blocking: Blocking,
        logged: &'static str,
    ) -> Result<Self, StoreError> {
        let kept = files.keys_under(logged)?;
        Ok(Self {
            root: root.to_owned(),
            files,
            log: Mutex::new(log),
            kept: Mutex::new(kept.into_iter().collect()),
            blocking,
            logged,
            _lock: lock,
        })
    }

    fn log(&self) -> Result<Option<DiskStore>, StoreError> {
        match &*self.log.lock() {
            Log::Open(log) => Ok(Some(log.clone())),
            Log::Closed(why) => Err(why.clone()),
            Log::Gone => Ok(None),
        }
    }

    /// The log, if the object is there or would be; `None` if it is a file.
    fn log_of(&self, key: &str) -> Result<Option<DiskStore>, StoreError> {
        if key.starts_with(self.logged) && !self.kept.lock().contains(key) {
            self.log()
        } else {
            Ok(None)
        }
    }
}

#[async_trait]
impl ZoneStore for LoggedStore {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        match self.log_of(key)? {
            Some(log) => log.create(key, payload).await,
            None => self.files.create(key, payload).await,
        }
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        if key == SIGN {
            return Ok(None);
        }
        match self.log_of(key)? {
            Some(log) => log.get(key, range).await,
            None => self.files.get(key, range).await,
        }
    }

    async fn get_pieces(
        &self,
        key: &str,
        range: std::ops::Range<u64>,
        piece_len: usize,
    ) -> Result<Option<Vec<Bytes>>, StoreError> {
        match self.log_of(key)? {
            Some(log) => log.get_pieces(key, range, piece_len).await,
            None => self.files.get_pieces(key, range, piece_len).await,
        }
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        check_prefix(prefix)?;
        let mut keys = self.files.list(prefix, after, limit.saturating_add(1)).await?;
        keys.retain(|key| key != SIGN);
        let is_near = prefix.starts_with(self.logged) || self.logged.starts_with(prefix);
        if let Some(log) = if is_near { self.log()? } else { None } {
            keys.extend(log.list(prefix, after, limit).await?);
            keys.sort_unstable();
            // A move into files that was not ended leaves both.
            keys.dedup();
        }
        keys.truncate(limit);
        Ok(keys)
    }

    async fn leftovers(&self) -> Result<Vec<Leftover>, StoreError> {
        self.files.leftovers().await
    }

    async fn erase_deleted(&self) -> Result<(), StoreError> {
        if let Some(log) = self.log()? {
            log.erase_deleted().await?;
        }
        self.files.erase_deleted().await
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        if !key.starts_with(self.logged) {
            return self.files.delete(key).await;
        }
        let log = self.log()?;
        if log.is_none() || self.kept.lock().contains(&**key) {
            self.files.delete(key).await?;
        }
        // A move into files that was not ended leaves both.
        if let Some(log) = log {
            log.delete(key).await?;
        }
        self.kept.lock().remove(&**key);
        Ok(())
    }

    fn has_log(&self) -> bool {
        !matches!(*self.log.lock(), Log::Gone)
    }

    async fn share(&self) -> Result<(), StoreError> {
        let Some(log) = self.log()? else { return Ok(()) };
        let mut last: Option<String> = None;
        loop {
            let keys = log.list(self.logged, last.as_deref(), PAGE).await?;
            last = keys.last().cloned();
            let is_last = keys.len() < PAGE;
            let moved = keys.into_iter().map(|key| self.make_file(&log, key));
            stream::iter(moved)
                .buffer_unordered(MOVED_AT_ONCE)
                .try_collect::<()>()
                .await?;
            if is_last {
                break;
            }
        }
        self.files.delete(&DeadKey::new(SIGN, Proof::Temporary)?).await?;
        let root = self.root.clone();
        let renamed = self.blocking.run(move || {
            let gone = root.join(GONE_DIR);
            let _ = fs::remove_dir_all(&gone);
            fs::rename(root.join(LOG_DIR), gone)?;
            File::open(&root)?.sync_all()
        });
        let renamed = renamed
            .await
            .unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()));
        renamed.map_err(|error: io::Error| explain(&self.root.display(), error))?;
        *self.log.lock() = Log::Gone;
        let gone = self.root.join(GONE_DIR);
        // If it does not go now, it does with the next open.
        let removed = self.blocking.run(move || {
            // Its threads end first.
            drop(log);
            fs::remove_dir_all(gone)
        });
        drop(removed.await);
        Ok(())
    }
}

impl LoggedStore {
    async fn make_file(&self, log: &DiskStore, key: String) -> Result<(), StoreError> {
        // An earlier call may have done it.
        if self.files.get(&key, ReadRange::Suffix(0)).await?.is_none()
            && let Some(bytes) = log.get(&key, ReadRange::Full).await?
        {
            self.files.create(&key, &Payload::from(bytes)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: &str = "wal/00000001/0000000000000001/0000000000000000";
    const OTHER: &str = "wal/00000001/0000000000000001/0000000000000001";

    fn files(root: &Path) -> LocalStore {
        LocalStore::open(root, Blocking::Inline).expect("a directory")
    }

    fn open(
        root: &Path,
        files: LocalStore,
        how: Use,
        blocking: Blocking,
    ) -> Result<Arc<dyn ZoneStore>, StoreError> {
        super::open(root, files, how, blocking, &LogSettings::default())
    }

    fn logged(root: &Path) -> Arc<dyn ZoneStore> {
        open(root, files(root), Use::Alone, Blocking::Inline).expect("a store")
    }

    fn payload(text: &'static str) -> Payload {
        Payload::from(Bytes::from_static(text.as_bytes()))
    }

    async fn text(store: &dyn ZoneStore, key: &str) -> Option<Vec<u8>> {
        let bytes = store.get(key, ReadRange::Full).await.expect("a read");
        bytes.map(|bytes| bytes.to_vec())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn it_keeps_every_promise_of_a_zone_whatever_is_in_the_log() {
        for prefix in ["", "race/", "list/"] {
            let root = tempfile::tempdir().expect("a directory");
            let log = open_log(
                &root.path().join(LOG_DIR),
                Blocking::Pool,
                &LogSettings::default(),
            )
            .expect("a log");
            let files = LocalStore::open(root.path(), Blocking::Pool).expect("a directory");
            let store = LoggedStore::new(root.path(), files, Log::Open(log), None, Blocking::Pool, prefix);
            crate::conformance::suite(Arc::new(store.expect("a store"))).await;
        }
    }

    #[tokio::test]
    async fn chunks_are_in_the_log_and_files_of_before_stay_until_they_are_deleted() {
        let root = tempfile::tempdir().expect("a directory");
        let before = files(root.path());
        before.create(OTHER, &payload("old")).await.expect("a create");
        let store = logged(root.path());
        assert_eq!(
            store.create(OTHER, &payload("new")).await,
            Ok(CreateOutcome::Exists)
        );
        for key in [CHUNK, "segments/a"] {
            assert_eq!(
                store.create(key, &payload("new")).await,
                Ok(CreateOutcome::Created)
            );
        }
        assert_eq!(
            before.list("", None, 9).await.expect("keys"),
            ["segments/a", SIGN, OTHER].map(str::to_owned)
        );
        let mut all = vec!["segments/a".to_owned(), CHUNK.to_owned(), OTHER.to_owned()];
        all.sort();
        assert_eq!(store.list("", None, 9).await, Ok(all));
        drop(store);
        // Without being told to begin one.
        let store = open(root.path(), files(root.path()), Use::Any, Blocking::Inline).expect("a store");
        assert_eq!(text(&*store, CHUNK).await.as_deref(), Some(&b"new"[..]));
        assert_eq!(text(&*store, OTHER).await.as_deref(), Some(&b"old"[..]));
        store.delete(&crate::unproven(OTHER)).await.expect("a delete");
        store.delete(&crate::unproven(CHUNK)).await.expect("a delete");
        assert_eq!(store.list("", None, 9).await, Ok(vec!["segments/a".to_owned()]));
        assert_eq!(
            store.create(OTHER, &payload("x")).await,
            Ok(CreateOutcome::Created)
        );
    }

    #[tokio::test]
    async fn a_copy_without_the_log_is_not_taken_for_the_store() {
        let (root, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let store = logged(root.path());
        store.create(CHUNK, &payload("x")).await.expect("a create");
        assert_eq!(check_whole(&*store).await, Ok(()));
        drop(store);
        for entry in fs::read_dir(root.path()).expect("files") {
            let entry = entry.expect("a file");
            if entry.file_type().expect("its type").is_file() {
                fs::copy(entry.path(), copy.path().join(entry.file_name())).expect("a copy");
            }
        }
        let refused = check_whole(&files(copy.path()))
            .await
            .expect_err("chunks are missing");
        assert!(refused.to_string().contains(LOG_DIR), "{refused}");
        let store = logged(root.path());
        store.share().await.expect("files");
        assert_eq!(check_whole(&files(root.path())).await, Ok(()));
    }

    #[tokio::test]
    async fn no_new_log_is_begun_in_place_of_a_lost_one() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join(LOG_DIR);
        logged(root.path())
            .create(CHUNK, &payload("x"))
            .await
            .expect("a create");
        fs::remove_dir_all(&dir).expect("it is there");
        assert_eq!(check_whole(&*logged(root.path())).await, Err(log_is_missing()));
        assert!(!dir.exists());
        fs::create_dir(&dir).expect("a directory");
        for how in [Use::Alone, Use::Together, Use::Alone] {
            let refused = open(root.path(), files(root.path()), how, Blocking::Inline);
            assert_eq!(refused.err(), Some(log_is_missing()));
        }
    }

    #[tokio::test]
    async fn a_second_process_neither_writes_nor_takes_chunks_for_absent() {
        let root = tempfile::tempdir().expect("a directory");
        let store = logged(root.path());
        store.create(CHUNK, &payload("x")).await.expect("a create");
        store.create("segments/a", &payload("x")).await.expect("a create");
        for how in [Use::Alone, Use::Together] {
            let refused =
                open(root.path(), files(root.path()), how, Blocking::Inline).expect_err("it is in use");
            assert!(refused.to_string().contains("another process"), "{refused}");
        }
        let looks = open(root.path(), files(root.path()), Use::Any, Blocking::Inline).expect("a store");
        assert!(text(&*looks, "segments/a").await.is_some());
        assert!(looks.get(CHUNK, ReadRange::Full).await.is_err());
        assert!(looks.list("wal/", None, 9).await.is_err());
        assert!(looks.create(CHUNK, &payload("y")).await.is_err());
    }

    #[tokio::test]
    async fn what_is_shared_is_in_files_however_often_that_was_begun() {
        let root = tempfile::tempdir().expect("a directory");
        let store = logged(root.path());
        for key in [CHUNK, OTHER] {
            store.create(key, &payload("x")).await.expect("a create");
        }
        // As if the process had ended in the middle.
        files(root.path())
            .create(CHUNK, &payload("x"))
            .await
            .expect("a create");
        drop(store);
        let store = logged(root.path());
        assert_eq!(store.list("wal/", None, 9).await.expect("keys").len(), 2);
        store.share().await.expect("files");
        assert!(!root.path().join(LOG_DIR).exists());
        assert_eq!(
            store.create(OTHER, &payload("y")).await,
            Ok(CreateOutcome::Exists)
        );
        let others = files(root.path());
        assert_eq!(text(&others, OTHER).await.as_deref(), Some(&b"x"[..]));
        store.delete(&crate::unproven(CHUNK)).await.expect("a delete");
        assert_eq!(others.list("", None, 9).await, Ok(vec![OTHER.to_owned()]));
    }

    /// Otherwise neither would see what the other creates.
    #[tokio::test]
    async fn nobody_begins_a_log_where_others_write_files() {
        let root = tempfile::tempdir().expect("a directory");
        let open = |how| open(root.path(), files(root.path()), how, Blocking::Inline).expect("a store");
        let (first, second) = (open(Use::Together), open(Use::Alone));
        first.create(CHUNK, &payload("x")).await.expect("a create");
        assert_eq!(
            second.create(CHUNK, &payload("y")).await,
            Ok(CreateOutcome::Exists)
        );
        drop((first, second));
        let alone = open(Use::Alone);
        assert_eq!(
            alone.create(CHUNK, &payload("y")).await,
            Ok(CreateOutcome::Exists)
        );
        assert!(root.path().join(LOG_DIR).exists());
    }
}
