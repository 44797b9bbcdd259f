//! Reads a log file from its beginning.

use std::io;
use std::ops::Range;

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
    /// Includes committed records with a damaged body. Reading one of those fails.
    pub records: Vec<RecordMeta>,
    /// Where the next record would begin.
    pub end: u64,
    /// The number of the next commit.
    pub commit: u64,
    /// Whether the file says that nothing follows. Otherwise it was in use when its process ended.
    pub ended: bool,
    /// Committed records with a damaged body.
    pub damaged: Vec<RecordMeta>,
    /// Committed bytes that cannot be parsed, because a record head is damaged.
    pub unreadable: Vec<Range<u64>>,
    /// Bytes from `end` to the last one that is not zero, if the file is not ended: a commit that was not completed.
    pub torn_bytes: u64,
    /// The file is not ended, and has no room for the record that would end it. A crash never leaves that: files are
    /// allocated before they are used, and their last block stays free.
    pub truncated: bool,
}

/// Reads every record up to the file's end, or to a torn commit.
///
/// A commit is written only after the one before it was synced. So a bad record is damaged if a later commit or the end
/// of the file follows, and torn otherwise.
pub(super) fn scan(log: &LogFile) -> io::Result<Scanned> {
    let file_len = log.len()?;
    let mut scanned = Scanned {
        records: Vec::new(),
        end: BLOCK,
        commit: 1,
        ended: false,
        damaged: Vec::new(),
        unreadable: Vec::new(),
        torn_bytes: 0,
        truncated: false,
    };
    // Records with a bad body in the newest commit seen so far, and that commit.
    let (mut suspects, mut suspect_commit) = (Vec::<RecordMeta>::new(), 0);
    let mut reader = Reader::new(log);
    loop {
        let Some((head, key)) = reader.record_at(scanned.end)? else {
            match search(log, scanned.end, scanned.commit)? {
                Rest::LaterCommit(offset) => {
                    scanned.unreadable.push(scanned.end..offset);
                    scanned.end = offset;
                    continue;
                }
                Rest::Torn { data_end } => {
                    scanned.truncated = scanned.end + BLOCK > file_len;
                    if let Some(first) = suspects.first() {
                        scanned.records.retain(|record| record.offset < first.offset);
                        (scanned.end, scanned.commit) = (first.offset, suspect_commit);
                    }
                    scanned.torn_bytes = data_end.min(file_len).saturating_sub(scanned.end);
                    return Ok(scanned);
                }
            }
        };
        if head.commit > suspect_commit || head.kind == Kind::End {
            scanned.damaged.append(&mut suspects);
        }
        let end = (head.offset + record_len(&key, 0)).saturating_add(head.body_len);
        let end = end.min(file_len);
        (scanned.end, scanned.commit) = if head.last {
            (block_end(end), head.commit.saturating_add(1))
        } else {
            (end, head.commit)
        };
        if head.kind == Kind::End {
            scanned.ended = true;
            return Ok(scanned);
        }
        let record = RecordMeta::new(&head, &key);
        if !reader.body_is_whole(&head, &key, file_len)? {
            suspects.push(record.clone());
            suspect_commit = head.commit;
        }
        scanned.records.push(record);
    }
}

/// What follows the last record that could be parsed.
enum Rest {
    /// The offset of a record of a later commit.
    LaterCommit(u64),
    /// Nothing that was committed. There are only zeros from `data_end` on.
    Torn { data_end: u64 },
}

/// Looks for a commit after `commit`, from an offset at which no record can be parsed.
///
/// This searches bytes that clients may have chosen. They cannot imitate a record of a salted file. In another file only
/// a record at the start of a block counts, where commits begin, and only with a commit number that is possible there.
fn search(log: &LogFile, from: u64, commit: u64) -> io::Result<Rest> {
    let (mut at, mut data_end, mut reader) = (from, from, Reader::new(log));
    loop {
        let bytes = log.read_up_to(at, SEARCH_LEN + RECORD_HEAD_LEN)?;
        for found in memchr::memmem::find_iter(&bytes, &RECORD_MAGIC) {
            let offset = at + found as u64;
            if !log.is_salted() && !offset.is_multiple_of(BLOCK) {
                continue;
            }
            // A commit takes at least one block.
            let latest = commit.saturating_add(offset / BLOCK - from / BLOCK);
            let record = reader.record_at(offset)?;
            if record.is_some_and(|(head, _)| commit < head.commit && head.commit <= latest) {
                return Ok(Rest::LaterCommit(offset));
            }
        }
        if let Some(last) = last_nonzero(&bytes) {
            data_end = at + last as u64 + 1;
        }
        if bytes.len() < SEARCH_LEN {
            return Ok(Rest::Torn { data_end });
        }
        at += SEARCH_LEN as u64;
    }
}

fn last_nonzero(bytes: &[u8]) -> Option<usize> {
    const ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];
    let mut blocks = bytes.chunks(ZEROS.len()).enumerate();
    let (number, block) = blocks.rfind(|(_, block)| **block != ZEROS[..block.len()])?;
    Some(number * ZEROS.len() + block.iter().rposition(|byte| *byte != 0)?)
}
