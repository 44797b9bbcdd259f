//! Zone stores: create-only key spaces, each with failures of its own.
//!
//! | store | for |
//! |---|---|
//! | [`ObjectStoreZone`] | S3 and stores that speak like it, Google Cloud Storage, Azure Blob Storage |
//! | [`LocalStore`] | a directory, with a file for each object |
//! | [`DiskStore`] | a disk of a node, with objects one behind the other in a log |
//! | [`LoggedStore`] | a directory that one node has to itself, with its chunks in such a log |
//! | [`MemoryStore`] | tests, the simulator, and trying things out |
//! | [`ShapedStore`] | another store, made as slow as one far away |

mod alone;
mod blocking;
mod cloud;
mod disk;
mod failure;
mod grouped;
mod handle;
mod key;
mod leftover;
mod local;
mod logged;
mod memory;
mod object;
mod open;
mod payload;
mod platform;
mod preflight;
mod salvage;
mod shaped;
mod upload;

use std::fmt::Debug;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

use crate::DeadKey;

pub use blocking::Blocking;
#[cfg(any(test, feature = "testing"))]
pub use cloud::documented;
pub use cloud::{UploadChecksum, is_exclusive, is_not_found_from_store};
pub use disk::{DISK_OBJECT_BYTES_MAX, DiskOptions, DiskStore, LogSettings};
pub use handle::{Pages, StoreHandle, with_timeout};
pub use key::{KEY_LEN_MAX, check_key, check_prefix};
pub use leftover::Leftover;
pub use local::{LocalStore, create_dir_durably};
pub use logged::{LOG_DIR, LoggedStore, Use, check_whole};
pub use memory::MemoryStore;
pub use object::{ObjectStoreClients, ObjectStoreOptions, ObjectStoreZone};
pub use open::{StoreEnvOptions, open_url};
pub use payload::Payload;
pub use preflight::{PreflightError, preflight};
pub use salvage::Salvage;
pub use shaped::{Latency, Shape, ShapedStore};
pub use upload::Uploads;

/// Where a forced recovery copies the objects whose records it could not place. No sweep looks there.
pub const UNRECOVERED_PREFIX: &str = "unrecovered/";

/// What became of a create.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CreateOutcome {
    /// The object is under the key, durably, and this call put it there.
    Created,
    /// Something is under the key, or the store reports a conflict with a create that may still fail. It may be an
    /// earlier attempt of the same caller: read it to know.
    Exists,
}

/// Which bytes of an object to read. A range or suffix that reaches beyond the object gives fewer bytes, perhaps none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadRange {
    Full,
    /// Half-open. A range whose end is before its start is empty.
    Range(Range<u64>),
    /// The last bytes, this many.
    Suffix(u64),
}

impl ReadRange {
    /// The range of bytes in an object of `len` bytes.
    pub fn within(&self, len: u64) -> Range<u64> {
        match self {
            Self::Full => 0..len,
            Self::Range(range) => {
                let end = range.end.min(len);
                range.start.min(end)..end
            }
            Self::Suffix(suffix) => len.saturating_sub(*suffix)..len,
        }
    }
}

/// Why a store did not do what it was asked, by remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Ask again. A create or delete that ended like this may have taken effect, or may yet.
    #[error("store unavailable: {0}")]
    Retry(String),
    /// Like `Retry`, but the store has no space left, or has reached a quota.
    #[error("the store is out of space: {0}")]
    Full(String),
    /// Like `Retry`, but requests fail until the setup changes, as with an untrusted certificate. A starting node gives up.
    /// A running node retries, because its store did work and may be fixed at any time.
    #[error("store unavailable: configuration error: {0}")]
    Misconfigured(String),
    /// The request can never work: a bad key, a missing bucket, a store that cannot do conditional creates.
    #[error("invalid request to the store: {0}")]
    Invalid(String),
    /// The store refuses our credentials, or what they allow.
    #[error("the store denied access: {0}")]
    Denied(String),
    /// The store lost or changed something, or can no longer promise durability. A person should look.
    #[error("the store is corrupt: {0}")]
    Corrupt(String),
}

impl StoreError {
    pub fn is_misconfigured(&self) -> bool {
        matches!(self, Self::Misconfigured(_))
    }

    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full(_))
    }

    /// Whether asking again without changing anything may help.
    pub fn retryable(&self) -> bool {
        matches!(self, Self::Retry(_) | Self::Full(_) | Self::Misconfigured(_))
    }

    /// Whether a create or delete that failed like this may still have taken effect.
    pub fn may_have_happened(&self) -> bool {
        self.retryable() || matches!(self, Self::Corrupt(_))
    }
}

/// A create-only key space.
///
/// - Of any number of racing creates of one key exactly one is ever `Created`. The object is whole from the first
///   moment that anyone can see it.
/// - After `Created` or `Exists`, a `get` sees the object until it is deleted. Whatever a `get` returned is durable.
/// - `list` is complete for objects that were created before it began.
/// - [`check_key`] says which keys are valid. No key may be another's directory (`a` and `a/b`).
///
/// Dropping a future leaves the outcome unknown: the request may still take effect later.
#[async_trait]
pub trait ZoneStore: Debug + Send + Sync + 'static {
    /// Creates an object of the payload's bytes. An `Err` that [may have happened](StoreError::may_have_happened) says
    /// nothing of the outcome: try the same key and bytes again.
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError>;

    /// Puts an object under a key that only one writer ever uses, always with the same bytes. So it
    /// may be repeated after any error, also by the client library. `Ok` means that the object is there, whole and
    /// durable, whichever attempt put it there. A call that failed or was dropped may still take effect later, even
    /// after a delete.
    async fn upload(&self, key: &str, payload: &Payload) -> Result<(), StoreError> {
        match self.create(key, payload).await? {
            CreateOutcome::Created => Ok(()),
            // A conflict with a create that came to nothing leaves nothing behind.
            CreateOutcome::Exists => match self.get(key, ReadRange::Suffix(0)).await? {
                Some(_) => Ok(()),
                None => Err(StoreError::Retry("conflict with a concurrent upload".into())),
            },
        }
    }

    /// Reads an object or a part of it; `None` if there is none under the key.
    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError>;

    /// Reads a range in pieces of `piece_len` bytes, of which the last may be shorter. Each piece has memory of its
    /// own, so that one can be kept and others dropped.
    ///
    /// # Panics
    ///
    /// If `piece_len` is 0.
    async fn get_pieces(
        &self,
        key: &str,
        range: Range<u64>,
        piece_len: usize,
    ) -> Result<Option<Vec<Bytes>>, StoreError> {
        let found = self.get(key, ReadRange::Range(range)).await?;
        Ok(found.map(|bytes| match bytes.len() {
            0 => Vec::new(),
            len if len <= piece_len => vec![bytes],
            _ => bytes.chunks(piece_len).map(Bytes::copy_from_slice).collect(),
        }))
    }

    /// The first `limit` keys under `prefix` that come after `after`, in byte order. `prefix` is empty, or a directory
    /// with its closing slash.
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError>;

    /// Like [`list`](Self::list), with the size of each object, or 0 if it was deleted meanwhile. The default reads
    /// every object; directories and buckets do not.
    async fn list_sizes(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, u64)>, StoreError> {
        let mut sizes = Vec::new();
        for key in self.list(prefix, after, limit).await? {
            let size = self
                .get(&key, ReadRange::Full)
                .await?
                .map_or(0, |bytes| bytes.len());
            sizes.push((key, size as u64));
        }
        Ok(sizes)
    }

    /// Deletes an object; `Ok` also if there was none. A power loss may undo it.
    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError>;

    /// Returns when no file of the store still has the bytes of an object that was deleted before the call, or of an
    /// abandoned write. Only stores on local disks have something to do. The caller limits the time.
    async fn erase_deleted(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Lists what may hold the records of deleted objects, and that only an operator can remove. In a bucket, this takes
    /// a few listings of all objects.
    async fn leftovers(&self) -> Result<Vec<Leftover>, StoreError> {
        Ok(Vec::new())
    }

    /// Other processes use the store from now on, too: what this one has kept apart is moved to where they look. Nothing
    /// else may be under way meanwhile. May be repeated after an error.
    async fn share(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Whether its chunks are in a log on this machine, where one of them cannot be restored on its own.
    fn has_log(&self) -> bool {
        false
    }

    /// A hint that what was read of the object is not what was written. A store with several copies reads another one
    /// from now on; others ignore it.
    fn mark_corrupt(&self, _key: &str) {}
}
