//! Vote and log.
//!
//! Column families: `system` holds `vote`, `committed` and `purged`; `log` holds the entries by their big-endian index.
//! Both share one write-ahead log, so that a later write is never on disk without an earlier one.
//!
//! - The vote is on disk when `save_vote` returns.
//! - An entry can be read when `append` returns, and is on disk when its callback is called.
//! - `committed` and truncations are not synced by themselves. Losing them loses nothing that was promised.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use millrace_metadata::error::StoreError;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use rocksdb::{ColumnFamily, DB, Direction, IteratorMode, WriteBatch};

use crate::codec::log::{
    decode_entry, decode_log_id, decode_vote, encode_entry, encode_log_id, encode_vote, log_id_at,
};
use crate::store::blocking::Blocking;
use crate::store::flusher::Flusher;
use crate::store::log_db::LogDb;
use crate::store::machine::Machine;
use crate::store::rocks;
use crate::types::{Entry, LogId, TypeConfig, Vote};

const SYSTEM: &str = "system";
const LOG: &str = "log";

const VOTE: &[u8] = b"vote";
const COMMITTED: &[u8] = b"committed";
const PURGED: &[u8] = b"purged";

/// Encoded bytes of entries that one bounded read returns. A single larger entry is returned alone.
const READ_BYTES_MAX: usize = 1 << 20;

#[derive(Clone)]
pub struct LogStore {
    inner: Arc<Inner>,
}

struct Inner {
    // Declared before the database, so that the flusher's thread ends first.
    flusher: Flusher,
    db: Arc<LogDb>,
    blocking: Blocking,
    /// Bytes of the entries that were appended since the log was opened.
    appended: AtomicU64,
}

/// Tells whether a store is still open, without keeping it open.
pub struct Held(Weak<Inner>);

impl Held {
    pub fn is_held(&self) -> bool {
        self.0.strong_count() > 0
    }
}

impl LogStore {
    /// Opens or creates the database in `path`.
    pub fn open(path: &std::path::Path, blocking: Blocking) -> Result<Self, StoreError> {
        let db = Arc::new(LogDb::open(path, &[SYSTEM, LOG])?);
        let flusher = Flusher::start(db.clone(), blocking)?;
        Ok(Self {
            inner: Arc::new(Inner {
                flusher,
                db,
                blocking,
                appended: AtomicU64::new(0),
            }),
        })
    }

    /// Tells when the last handle is gone, and another process may open the store.
    pub fn held(&self) -> Held {
        Held(Arc::downgrade(&self.inner))
    }

    fn db(&self) -> &DB {
        self.inner.db.db()
    }

    fn family(&self, name: &'static str) -> Result<&ColumnFamily, StoreError> {
        rocks::family(self.db(), name)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let family = self.family(SYSTEM)?;
        self.db()
            .get_cf(family, key)
            .map_err(|error| StoreError::io("read log", error))
    }

    fn log_id(&self, key: &[u8], what: &'static str) -> Result<Option<LogId>, StoreError> {
        self.get(key)?
            .map(|bytes| decode_log_id(&bytes).map_err(|error| error.in_store(what)))
            .transpose()
    }

    /// Entries with `from <= index < end`, up to about `bytes_max` encoded bytes. A hole between them is corruption.
    fn entries(&self, from: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, StoreError> {
        let mut entries: Vec<Entry> = Vec::new();
        if from >= end {
            return Ok(entries);
        }
        let options = rocks::ordered(Some(&end.to_be_bytes()));
        let start = from.to_be_bytes();
        let mode = IteratorMode::From(&start, Direction::Forward);
        let mut bytes = 0;
        for pair in self.db().iterator_cf_opt(self.family(LOG)?, options, mode) {
            let (key, value) = pair.map_err(|error| StoreError::io("read log", error))?;
            if bytes > 0 && bytes + value.len() > bytes_max {
                break;
            }
            bytes += value.len();
            let entry = decode_entry(&value).map_err(|error| error.in_store("log entry"))?;
            let expected = entries
                .last()
                .map_or(entry.log_id.index, |last| last.log_id.index + 1);
            if key[..] != expected.to_be_bytes() || entry.log_id.index != expected {
                let why = format_args!("expected entry {expected}, found {}", entry.log_id.index);
                return Err(StoreError::corrupt("log", why));
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn last_log_id(&self) -> Result<Option<LogId>, StoreError> {
        let (log, options) = (self.family(LOG)?, rocks::ordered(None));
        let mut entries = self.db().iterator_cf_opt(log, options, IteratorMode::End);
        match entries.next() {
            None => Ok(None),
            Some(Err(error)) => Err(StoreError::io("read log", error)),
            Some(Ok((_, value))) => {
                let entry = decode_entry(&value).map_err(|error| error.in_store("log entry"))?;
                Ok(Some(entry.log_id))
            }
        }
    }

    /// The entries can be read, and are on disk with the next sync.
    pub(crate) fn append_unsynced(&self, entries: impl IntoIterator<Item = Entry>) -> Result<(), StoreError> {
        let log = self.family(LOG)?;
        let mut batch = WriteBatch::default();
        for entry in entries {
            batch.put_cf(log, entry.log_id.index.to_be_bytes(), encode_entry(&entry));
        }
        self.inner
            .appended
            .fetch_add(batch.size_in_bytes() as u64, Relaxed);
        self.inner.db.write(batch)
    }

    /// Bytes of the entries that were appended since the log was opened.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.inner.appended.load(Relaxed)
    }

    /// Drops the bytes of purged entries from all files. See [`rocks::rewrite`].
    pub(crate) fn erase_through(&self, purged: u64, free_bytes: u64) -> Result<bool, StoreError> {
        let end = purged.to_be_bytes();
        // A write-ahead log is deleted only when both families are flushed.
        Ok(rocks::rewrite(self.db(), LOG, Some(&end), free_bytes)?
            && rocks::rewrite(self.db(), SYSTEM, None, free_bytes)?)
    }

    /// All entries after this index.
    pub(crate) fn entries_after(&self, index: u64) -> Result<Vec<Entry>, StoreError> {
        self.entries(index + 1, u64::MAX, usize::MAX)
    }

    /// Index of the last entry that is known to be committed. After a crash it may be an earlier one.
    pub(crate) fn committed_index(&self) -> Result<u64, StoreError> {
        Ok(self.log_id(COMMITTED, "committed")?.map_or(0, |last| last.index))
    }

    /// Makes a new log begin after an entry of this node that the state already has. Durable on `Ok`.
    pub(crate) fn begin_after(&self, last: LogId) -> Result<(), StoreError> {
        let vote = Vote::new(last.leader_id.term, last.leader_id.node_id);
        let system = self.family(SYSTEM)?;
        let mut batch = WriteBatch::default();
        batch.put_cf(system, VOTE, encode_vote(&vote));
        batch.put_cf(system, COMMITTED, encode_log_id(&last));
        batch.put_cf(system, PURGED, encode_log_id(&last));
        self.inner.db.write(batch)?;
        self.inner.db.sync_with_proof()
    }

    /// Returns whether the vote is as new as the state of `machine`. If not, the log is missing or an old copy.
    ///
    /// A received snapshot is stored before its sender's vote, so a crash can leave one from a later term. The vote is
    /// then raised to that term. Call this before the snapshot is installed. Blocks.
    pub(crate) fn reconcile_vote(&self, machine: &Machine) -> Result<bool, StoreError> {
        let term = self.vote()?.map(|vote| vote.leader_id.term);
        let applied = machine.state().applied()?.last;
        let received = machine.newest().and_then(|snapshot| snapshot.last());
        // Releases up to a2e026f installed it under the old vote, and then purged the log through it.
        let was_installed = applied == received && self.log_id(PURGED, "purged")? == received.map(log_id_at);
        if term < applied.map(|last| last.term) && !was_installed {
            return Ok(false);
        }
        if let Some(last) = received.filter(|last| term < Some(last.term)) {
            // A quorum has already granted this vote, so it cannot elect anyone else.
            self.write_vote(&Vote::new(last.term, last.node))?;
        }
        Ok(true)
    }

    fn vote(&self) -> Result<Option<Vote>, StoreError> {
        self.get(VOTE)?
            .map(|bytes| decode_vote(&bytes).map_err(|error| error.in_store("vote")))
            .transpose()
    }

    fn write_vote(&self, vote: &Vote) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        batch.put_cf(self.family(SYSTEM)?, VOTE, encode_vote(vote));
        self.inner.db.write(batch)?;
        self.inner.db.sync_with_proof()
    }

    fn delete_after(&self, last: Option<LogId>) -> Result<(), StoreError> {
        let from = last.map_or(0, |last| last.index + 1);
        let mut batch = WriteBatch::default();
        let log = self.family(LOG)?;
        batch.delete_range_cf(log, from.to_be_bytes(), u64::MAX.to_be_bytes());
        self.inner.db.write(batch)
    }

    fn delete_through(&self, through: LogId) -> Result<(), StoreError> {
        let purged = self.log_id(PURGED, "purged")?;
        let from = purged.map_or(0, |purged| purged.index);
        let mut batch = WriteBatch::default();
        batch.put_cf(self.family(SYSTEM)?, PURGED, encode_log_id(&through));
        let end = (through.index + 1).to_be_bytes();
        batch.delete_range_cf(self.family(LOG)?, from.to_be_bytes(), end);
        self.inner.db.write(batch)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        Ok(self.entries(from, end, usize::MAX)?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        Ok(self.entries(start, end, READ_BYTES_MAX)?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.vote()?)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let last_purged_log_id = self.log_id(PURGED, "purged")?;
        let last_log_id = self.last_log_id()?.or(last_purged_log_id);
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (store, vote) = (self.clone(), *vote);
        Ok(self.inner.blocking.run(move || store.write_vote(&vote)).await?)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut batch = WriteBatch::default();
        match committed {
            Some(committed) => batch.put_cf(self.family(SYSTEM)?, COMMITTED, encode_log_id(&committed)),
            None => batch.delete_cf(self.family(SYSTEM)?, COMMITTED),
        }
        Ok(self.inner.db.write(batch)?)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.log_id(COMMITTED, "committed")?)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.append_unsynced(entries)?;
        self.inner.flusher.flush(callback);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        Ok(self.delete_after(last_log_id)?)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        Ok(self.delete_through(log_id)?)
    }
}
