//! Reads a log file from its beginning.

use std::io;

use super::file::{LogFile, Reader};
use super::format::{BLOCK, Kind, RECORD_HEAD_LEN, RECORD_MAGIC, RecordHead, block_end, record_len};

/// Bytes that are searched at a time.
const SEARCH_LEN: usize = 1 << 20;

/// The place and kind of a record, as the index needs them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordMeta {
    pub kind: Kind,
    pub key: Box<str>,
    pub seq: u64,
    pub offset: u64,
    pub body_len: u64,
    pub target: u64,
}

impl RecordMeta {
    pub(super) fn new(head: &RecordHead, key: &str) -> Self {
        Self {
            kind: head.kind,
            key: key.into(),
            seq: head.seq,
            offset: head.offset,
            body_len: head.body_len,
            target: head.target,
        }
    }

    pub(super) fn len(&self) -> u64 {
        record_len(&self.key, self.body_len)
    }
}

/// The contents of a log file.
#[derive(Debug)]
pub(super) struct Scanned {
    pub records: Vec<RecordMeta>,
    /// Where the next record would begin.
    pub end: u64,
    /// The number of the next commit.
    pub commit: u64,
    /// Whether the file says that nothing follows. Otherwise it was in use when its process ended.
    pub ended: bool,
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScanError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the record at byte {0} is damaged, though later ones were committed")]
    Damaged(u64),
}

/// Reads every record up to the file's end, or to the first one that is torn. A bad record before a later commit is not
/// torn but damaged: its own commit had been synced.
pub(super) fn scan(log: &LogFile) -> Result<Scanned, ScanError> {
    let file_len = log.len()?;
    let mut scanned = Scanned {
        records: Vec::new(),
        end: BLOCK,
        commit: 1,
        ended: false,
    };
    let mut reader = Reader::new(log);
    while let Some((head, key)) = reader.record_at(scanned.end)? {
        if !reader.body_is_whole(&head, &key, file_len)? {
            break;
        }
        let end = head.offset + record_len(&key, head.body_len);
        (scanned.end, scanned.commit) = if head.last {
            (block_end(end), head.commit + 1)
        } else {
            (end, head.commit)
        };
        if head.kind == Kind::End {
            scanned.ended = true;
            return Ok(scanned);
        }
        scanned.records.push(RecordMeta::new(&head, &key));
    }
    if later_commit(log, &scanned)? {
        Err(ScanError::Damaged(scanned.end))
    } else {
        Ok(scanned)
    }
}

/// Whether a record of a later commit follows the first bad one.
fn later_commit(log: &LogFile, scanned: &Scanned) -> io::Result<bool> {
    let (mut at, mut reader) = (scanned.end, Reader::new(log));
    loop {
        let bytes = log.read_up_to(at, SEARCH_LEN + RECORD_HEAD_LEN)?;
        for found in memchr::memmem::find_iter(&bytes, &RECORD_MAGIC) {
            let record = reader.record_at(at + found as u64)?;
            if record.is_some_and(|(head, _)| head.commit > scanned.commit) {
                return Ok(true);
            }
        }
        if bytes.len() < SEARCH_LEN {
            return Ok(false);
        }
        at += SEARCH_LEN as u64;
    }
}
