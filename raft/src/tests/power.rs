//! A machine loses power: of what was written and never synced, any pages may be missing, or all from some byte on.

use std::ops::Range;
use std::path::{Path, PathBuf};

use futures::executor::block_on;
use millrace_metadata::apply::advance;
use millrace_metadata::command::RegisterNode;
use millrace_metadata::record::LogPosition;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::txn::Txn;
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use proptest::prelude::*;
use rocksdb::DBRecoveryMode;

use crate::codec::log::log_id_at;
use crate::store::blocking::Blocking;
use crate::store::log::LogStore;
use crate::store::rocks;
use crate::store::state::StateDb;
use crate::testing::harness::register;
use crate::types::{Entry, LeaderId, Vote};

const PAGE: usize = 4096;
/// Pages that are written and not synced: more than RocksDB reads at a time.
const PAGES: usize = 20;
const SYNCED_ENTRIES: u64 = 300;
const VOTE: Vote = Vote {
    leader_id: LeaderId { term: 5, node_id: 1 },
    committed: true,
};

/// In memory where possible, so that syncs cost nothing.
pub fn directory() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        tempfile::tempdir_in(memory).unwrap()
    } else {
        tempfile::tempdir().unwrap()
    }
}

fn position(index: u64) -> LogPosition {
    LogPosition {
        term: 1,
        node: 1,
        index,
    }
}

fn entry(index: u64, len: usize) -> Entry {
    let command = RegisterNode {
        address: "x".repeat(len),
        ..register(1, 1)
    };
    Entry {
        log_id: log_id_at(position(index)),
        payload: EntryPayload::Normal(command.into()),
    }
}

fn logs(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    files
        .filter(|path| path.extension().is_some_and(|it| it == "log"))
        .collect()
}

fn log_len(dir: &Path) -> usize {
    std::fs::metadata(&logs(dir)[0]).unwrap().len() as usize
}

/// Lets `write` write records of so many bytes until each page has one of its own, because what begins with a page can
/// be missing without a trace.
fn fill_pages(dir: &Path, mut write: impl FnMut(usize)) {
    let mut grown_by = |len| {
        let before = log_len(dir);
        write(len);
        log_len(dir) - before
    };
    // One of them may be in two pieces, which takes some more.
    let around = (0..3).map(|_| grown_by(1000) - 1000).min().unwrap();
    for _ in 0..PAGES {
        let room = PAGE - log_len(dir) % PAGE;
        let room = if room < around + 300 { room + PAGE } else { room };
        grown_by(room - around);
    }
    assert_eq!(log_len(dir) % PAGE, 0);
}

/// The files of a database that is still open.
struct Left {
    dir: tempfile::TempDir,
    log: PathBuf,
    bytes: Vec<u8>,
    /// Bytes of the log that were synced.
    synced: usize,
}

impl Left {
    fn of(live: &Path, synced: usize) -> Self {
        let dir = directory();
        for file in std::fs::read_dir(live).unwrap() {
            let file = file.unwrap();
            std::fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
        }
        let log = logs(dir.path()).pop().unwrap();
        let bytes = std::fs::read(&log).unwrap();
        assert!(bytes.len() > synced + PAGES * PAGE - PAGE && synced > 2 * PAGE);
        Self {
            dir,
            log,
            bytes,
            synced,
        }
    }

    /// Pages with something that was not synced.
    fn tail(&self) -> Range<usize> {
        self.synced / PAGE..self.bytes.len().div_ceil(PAGE)
    }

    /// Without these pages, as far as they were not synced.
    fn without(&self, pages: impl IntoIterator<Item = usize>) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        for page in pages {
            let end = bytes.len().min((page + 1) * PAGE);
            bytes[self.synced.max(page * PAGE)..end].fill(0);
        }
        bytes
    }

    /// A directory with these bytes as its log.
    fn with(&self, bytes: &[u8]) -> tempfile::TempDir {
        let left = Self::copy(self.dir.path());
        std::fs::write(left.path().join(self.log.file_name().unwrap()), bytes).unwrap();
        left
    }

    fn copy(from: &Path) -> tempfile::TempDir {
        let to = directory();
        for file in std::fs::read_dir(from).unwrap() {
            let file = file.unwrap();
            std::fs::copy(file.path(), to.path().join(file.file_name())).unwrap();
        }
        to
    }

    /// Each page alone, all from each one on, and the log cut there.
    fn each_page(&self) -> impl Iterator<Item = Vec<u8>> {
        self.tail().flat_map(|page| {
            let cut = self.synced.max(page * PAGE);
            [
                self.without([page]),
                self.without(page..self.tail().end),
                self.bytes[..cut].to_vec(),
            ]
        })
    }
}

/// A log with votes and entries that were synced, and others that were not.
fn log_left() -> Left {
    let live = directory();
    let mut log = LogStore::open(live.path(), Blocking::Inline).unwrap();
    block_on(log.blocking_append((0..SYNCED_ENTRIES).map(|index| entry(index, 40)))).unwrap();
    block_on(log.save_vote(&VOTE)).unwrap();
    let synced = log_len(live.path());
    let mut next = SYNCED_ENTRIES..;
    fill_pages(live.path(), |len| {
        log.append_unsynced(next.next().map(|index| entry(index, len)))
            .unwrap();
    });
    Left::of(live.path(), synced)
}

fn log_holds_what_was_synced(dir: &Path) {
    // The second start finds what the first one has left.
    for _ in 0..2 {
        let mut log = LogStore::open(dir, Blocking::Inline).expect("a torn tail is no damage");
        assert_eq!(logs(dir).len(), 1, "what was recovered is gone");
        assert_eq!(block_on(log.read_vote()).unwrap(), Some(VOTE));
        let entries = block_on(log.try_get_log_entries(0..)).expect("no hole");
        assert_eq!(entries.first().map(|entry| entry.log_id.index), Some(0));
        assert!(
            entries.len() as u64 >= SYNCED_ENTRIES,
            "{} entries",
            entries.len()
        );
    }
}

#[test]
fn a_log_opens_without_any_page_that_was_not_synced_and_holds_the_rest() {
    let left = log_left();
    for bytes in left.each_page() {
        log_holds_what_was_synced(left.with(&bytes).path());
    }
}

#[test]
fn a_log_that_has_lost_what_was_synced_is_refused_and_left_as_it_is() {
    let left = log_left();
    let refused = |bytes: &[u8]| {
        let dir = left.with(bytes);
        for _ in 0..2 {
            let opened = LogStore::open(dir.path(), Blocking::Inline);
            let why = opened
                .map(drop)
                .expect_err("a vote or an entry is lost")
                .to_string();
            assert!(
                why.contains(&format!("was synced up to byte {}", left.synced)),
                "{why}"
            );
        }
        assert!(
            std::fs::read(&logs(dir.path())[0]).unwrap() == bytes,
            "it was changed"
        );
    };
    for page in 0..left.synced.div_ceil(PAGE) {
        let mut bytes = left.bytes.clone();
        bytes[page * PAGE..left.synced.min((page + 1) * PAGE)].fill(0);
        refused(&bytes);
        refused(&left.bytes[..page * PAGE]);
    }
    refused(&left.bytes[..left.synced - 1]);
    let mut flipped = left.bytes.clone();
    flipped[left.synced - 1] ^= 1;
    refused(&flipped);
}

#[test]
fn a_log_in_several_files_opens_and_the_earlier_ones_have_to_be_whole() {
    let dir = directory();
    let mut log = LogStore::open(dir.path(), Blocking::Inline).unwrap();
    // Another file is begun when the votes or the entries go into a table. The first one has the others.
    block_on(log.save_vote(&VOTE)).unwrap();
    let mut appended = 0;
    while logs(dir.path()).len() == 1 {
        assert!(appended < 100, "no other file is begun");
        block_on(log.blocking_append([entry(appended, 1 << 20)])).unwrap();
        appended += 1;
    }
    drop(log);
    let first = logs(dir.path()).into_iter().min().unwrap();
    assert!(logs(dir.path()).len() > 1, "the first file is needed");

    let damaged = Left::copy(dir.path());
    let copy = damaged.path().join(first.file_name().unwrap());
    let mut bytes = std::fs::read(&copy).unwrap();
    let at = bytes.len() / 2;
    bytes[at] ^= 1;
    std::fs::write(&copy, bytes).unwrap();
    let refused = LogStore::open(damaged.path(), Blocking::Inline).map(drop);
    assert!(refused.unwrap_err().to_string().contains("was synced up to byte"));

    let mut log = LogStore::open(dir.path(), Blocking::Inline).unwrap();
    assert_eq!(block_on(log.read_vote()).unwrap(), Some(VOTE));
    let entries = block_on(log.try_get_log_entries(0..)).unwrap();
    assert_eq!(entries.len() as u64, appended);
}

#[test]
fn after_a_release_that_does_not_say_what_it_synced_a_log_has_to_be_whole() {
    let dir = directory();
    drop(LogStore::open(dir.path(), Blocking::Inline).unwrap());
    let earlier = rocks::open(
        dir.path(),
        &["system", "log"],
        DBRecoveryMode::TolerateCorruptedTailRecords,
    )
    .unwrap();
    for n in 0..9u8 {
        earlier.put([n], [n; 1000]).unwrap();
    }
    let copy = Left::copy(dir.path());
    drop(earlier);
    let log = logs(copy.path()).pop().unwrap();
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[5000] ^= 1;
    std::fs::write(&log, &bytes).unwrap();
    let opened = LogStore::open(copy.path(), Blocking::Inline);
    assert!(opened.is_err(), "nobody knows that it was not synced");
    bytes[5000] ^= 1;
    std::fs::write(&log, &bytes[..8500]).unwrap();
    LogStore::open(copy.path(), Blocking::Inline).expect("its last record breaks off");
}

/// A state to which batches with one row each were written, and the first ones synced.
fn state_left() -> Left {
    let live = directory();
    let state = StateDb::open(live.path()).unwrap();
    let mut next = 1..;
    let mut write = |len: usize| {
        let index: u64 = next.next().unwrap();
        let mut txn = Txn::new(&state);
        txn.put(Family::Streams, index.to_be_bytes().to_vec(), vec![7; len]);
        advance(&mut txn, position(index), None).unwrap();
        let changes = txn.into_changes();
        state.commit(changes).unwrap();
    };
    (0..200).for_each(|_| write(50));
    state.sync().unwrap();
    let synced = log_len(live.path());
    fill_pages(live.path(), write);
    Left::of(live.path(), synced)
}

fn state_is_that_after_some_batch(dir: &Path) {
    let state = StateDb::open(dir).expect("a torn tail is no damage");
    let applied = state.applied().unwrap().last.unwrap().index;
    assert!(applied >= 200, "{applied}");
    let rows = state.scan(Family::Streams, &[], None, usize::MAX).unwrap();
    let there: Vec<u64> = rows
        .iter()
        .filter_map(|(key, _)| Some(u64::from_be_bytes(key[..].try_into().ok()?)))
        .collect();
    assert_eq!(there, (1..=applied).collect::<Vec<_>>());
}

#[test]
fn a_state_without_any_page_that_was_not_synced_is_one_that_it_was_in() {
    let left = state_left();
    for bytes in left.each_page() {
        state_is_that_after_some_batch(left.with(&bytes).path());
    }
}

#[test]
fn whatever_a_loss_of_power_takes_databases_open() {
    let databases = [
        (log_left(), log_holds_what_was_synced as fn(&Path)),
        (state_left(), state_is_that_after_some_batch),
    ];
    let lost = (prop::collection::vec(any::<bool>(), PAGES + 3), 0.0..1.5f64);
    proptest!(ProptestConfig::with_cases(24), |((pages, kept) in lost)| {
        for (left, check) in &databases {
            let missing = left.tail().zip(&pages).filter(|(_, missing)| **missing);
            let mut bytes = left.without(missing.map(|(page, _)| page));
            let tail = (left.bytes.len() - left.synced) as f64;
            bytes.truncate(left.synced + (tail * kept) as usize);
            check(left.with(&bytes).path());
        }
    });
}
