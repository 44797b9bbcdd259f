//! The database of vote and log, and how far it was synced.
//!
//! What was written and never synced may be torn by a loss of power. Nobody was told of it, so the log opens without
//! it. Damage to anything else would hide a vote or entries that other members count on, and must stop this one. The
//! bytes do not tell the two apart, and so the file `synced` says where the write-ahead log ended at its last sync:
//!
//! ```text
//! MANIFEST-000005 8 48213 9f1c2b3a      manifest, number of the log, its bytes; CRC32C of these
//! ```
//!
//! - It is written after each sync, before anybody hears of that. Any older one is true as well, so that only a vote
//!   waits until it is on disk: the kernel sees to the others within a minute. Before that, a disk that loses what it
//!   has synced is not found out.
//! - It holds for the opening of the database that the manifest belongs to. If a release that does not know the file
//!   has used the directory since, only a last record that breaks off is taken for torn, as that release does it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use millrace_metadata::error::StoreError;
use parking_lot::Mutex;
use rocksdb::{DB, DBRecoveryMode, WriteBatch};

use crate::store::dir::{sync_dir, write_durably};
use crate::store::{rocks, tail};

const NAME: &str = "synced";
/// Bytes of the file. It is written in place, and no disk tears so few.
const LEN: usize = 128;

pub struct LogDb {
    db: DB,
    path: PathBuf,
    /// Held during each write, so that no log is measured in the middle of a record.
    writes: Mutex<()>,
    mark: Mutex<Mark>,
}

impl LogDb {
    /// Opens or creates the database. Changes nothing in one that has lost what was synced.
    pub fn open(path: &Path, families: &[&'static str]) -> Result<Self, StoreError> {
        let recovery = match Synced::read(path)? {
            Some(synced) => {
                let logs = tail::logs(path)?;
                synced.must_stand(&logs)?;
                logs.iter().try_for_each(tail::Log::cut)?;
                DBRecoveryMode::PointInTime
            }
            None => DBRecoveryMode::TolerateCorruptedTailRecords,
        };
        let db = rocks::open(path, families, recovery)?;
        // The logs until now are gone for good before the mark speaks of the next one.
        sync_dir(path)?;
        Ok(Self {
            db,
            path: path.to_owned(),
            writes: Mutex::default(),
            mark: Mutex::new(Mark::create(path).map_err(cannot_mark)?),
        })
    }

    /// For reads.
    pub fn db(&self) -> &DB {
        &self.db
    }

    /// Writes a batch, which is not durable before the next sync.
    pub fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        let _alone = self.writes.lock();
        self.db
            .write(batch)
            .map_err(|error| StoreError::io("write log", error))
    }

    /// Returns when everything written so far is on disk.
    pub fn sync(&self) -> Result<(), StoreError> {
        let end = {
            let _alone = self.writes.lock();
            tail::newest(&self.path).map_err(cannot_mark)?
        };
        self.db
            .flush_wal(true)
            .map_err(|error| StoreError::io("sync log", error))?;
        self.mark.lock().move_to(end).map_err(cannot_mark)
    }

    /// As [`LogDb::sync`], with the proof of it.
    pub fn sync_with_proof(&self) -> Result<(), StoreError> {
        self.sync()?;
        self.mark.lock().file.sync_data().map_err(cannot_mark)
    }
}

fn cannot_mark(error: io::Error) -> StoreError {
    StoreError::io("record the log's synced position", error)
}

/// The open file.
struct Mark {
    file: File,
    at: Synced,
}

impl Mark {
    fn create(database: &Path) -> io::Result<Self> {
        let (log, bytes) = tail::newest(database)?.unwrap_or_default();
        let at = Synced {
            manifest: manifest(database)?,
            log,
            bytes,
        };
        let path = database.join(NAME);
        write_durably(&path, &at.encode())?;
        let file = OpenOptions::new().write(true).open(&path)?;
        Ok(Self { file, at })
    }

    /// Never goes back: syncs may overtake each other.
    fn move_to(&mut self, end: Option<(u64, u64)>) -> io::Result<()> {
        match end {
            Some((log, bytes)) if (log, bytes) > (self.at.log, self.at.bytes) => {
                (self.at.log, self.at.bytes) = (log, bytes);
                self.file.write_all_at(&self.at.encode(), 0)
            }
            _ => Ok(()),
        }
    }
}

/// How far the logs of a database were synced: all before this one, and so many bytes of it.
#[derive(Debug, PartialEq, Eq)]
struct Synced {
    manifest: String,
    log: u64,
    bytes: u64,
}

impl Synced {
    /// `None` if nothing is known about the last opening of the database.
    fn read(database: &Path) -> Result<Option<Self>, StoreError> {
        let text = match std::fs::read(database.join(NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| StoreError::io("read the log's synced position", error))?,
        };
        let manifest =
            manifest(database).map_err(|error| StoreError::io("read the log's manifest", error))?;
        let Some(synced) = Self::decode(&text) else {
            tracing::warn!(
                "the file `synced` of the metadata log is damaged; the log will open only if it is intact"
            );
            return Ok(None);
        };
        Ok(Some(synced).filter(|synced| synced.manifest == manifest))
    }

    fn encode(&self) -> Vec<u8> {
        let text = format!("{} {} {}", self.manifest, self.log, self.bytes);
        let crc = crc32c::crc32c(text.as_bytes());
        let mut line = format!("{text} {crc:08x}").into_bytes();
        line.resize(LEN - 1, b' ');
        line.push(b'\n');
        line
    }

    fn decode(line: &[u8]) -> Option<Self> {
        let (text, crc) = std::str::from_utf8(line).ok()?.trim_end().rsplit_once(' ')?;
        if format!("{:08x}", crc32c::crc32c(text.as_bytes())) != crc {
            return None;
        }
        let mut fields = text.split(' ');
        Some(Self {
            manifest: fields.next()?.to_owned(),
            log: fields.next()?.parse().ok()?,
            bytes: fields.next()?.parse().ok()?,
        })
    }

    fn must_stand(&self, logs: &[tail::Log]) -> Result<(), StoreError> {
        let lost = |what: String| {
            let why = "votes or entries that other members rely on are lost";
            Err(StoreError::corrupt("log", format_args!("{what}: {why}")))
        };
        if logs.last().is_none_or(|newest| newest.number < self.log) {
            return lost(format!("the file {:06}.log is missing", self.log));
        }
        for log in logs.iter().filter(|log| log.number <= self.log) {
            let synced = if log.number == self.log {
                self.bytes
            } else {
                log.len
            };
            if log.sound < synced {
                let (path, sound) = (log.path.display(), log.sound);
                return lost(format!(
                    "{path} was synced up to byte {synced} and is damaged at byte {sound}"
                ));
            }
        }
        Ok(())
    }
}

/// The name of the file that RocksDB writes anew at each opening.
fn manifest(database: &Path) -> io::Result<String> {
    Ok(std::fs::read_to_string(database.join("CURRENT"))?
        .trim()
        .to_owned())
}
