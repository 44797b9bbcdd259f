//! What a backup target holds.
//!
//! | key | content |
//! |---|---|
//! | `cell` | the cell whose backups these are |
//! | `backups/ID.started` | a backup has begun, and may count on any file that is not condemned |
//! | `backups/ID.manifest` | a complete backup, or a tombstone in its place |
//! | `backups/NONCE.prune` | condemned files: a prune may delete them at any time |
//! | `backups/NODE.fenced` | a forced recovery has removed this node; a cluster that does not know that is refused |
//! | `parts/HASH.COPY` | metadata rows, or a piece of a backup's list of objects |
//! | `objects/CHANNEL/EPOCH/NAME.LENGTH.COMMITTED.COPY` | a segment object, unchanged |
//!
//! A manifest refers to a file by its [`Name`], and readers use the first intact copy with that name. `COPY` is
//! random, so no key is written twice and a late delete cannot hit a newer file. A new copy of a damaged file also
//! repairs older backups.

mod codec;
mod cut;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::RangeInclusive;

use millrace_api::id::NodeId;
use millrace_api::segment::{SEGMENT_PREFIX, SegmentObjectId};
use millrace_metadata::version::Version;

pub use self::codec::{Content, FormatError};
pub use self::cut::Cutter;

pub const CELL_KEY: &str = "cell";
pub const CONTROL_PREFIX: &str = "backups/";
pub const OBJECTS_PREFIX: &str = "objects/";
pub const PARTS_PREFIX: &str = "parts/";

/// The section of the parts that list a backup's objects. Other sections have the names of metadata families.
pub const OBJECTS_SECTION: &str = "backup_objects";

/// Identifies a backup. The order is that in which they began, whatever clocks say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackupId {
    pub number: u64,
    /// Tells apart backups that began at the same moment.
    pub nonce: u64,
}

/// A segment object. Its key is not enough: a cell that was recovered, or started from an old copy of its files, can use
/// a key again for other bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectRef {
    pub id: SegmentObjectId,
    pub len: u64,
    pub committed_at_ms: u64,
}

/// The SHA-256 checksum that a part ends with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartHash(pub [u8; 32]);

/// What a file contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Name {
    Object(ObjectRef),
    Part(PartHash),
}

/// The key of an object or a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileKey {
    pub name: Name,
    pub copy: u64,
}

/// A key under [`CONTROL_PREFIX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    Started(BackupId),
    Manifest(BackupId),
    Prune(u64),
    Fenced(NodeId),
}

/// A complete backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    pub id: BackupId,
    pub cell: u128,
    /// The cluster version of the rows.
    pub version: Version,
    /// The last log entry that the rows reflect.
    pub log_index: u64,
    pub began_ms: u64,
    pub finished_ms: u64,
    /// Without those that are being deleted, like `streams`.
    pub basins: u64,
    pub streams: u64,
    pub objects: u64,
    pub object_bytes: u64,
    pub row_bytes: u64,
    pub row_parts: Vec<PartHash>,
    /// Parts whose keys are the [`Name`]s of the backup's objects.
    pub object_parts: Vec<PartHash>,
}

/// Rows of one section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub section: String,
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
}

impl BackupId {
    pub fn parse(text: &str) -> Option<Self> {
        let (number, nonce) = text.split_once('-')?;
        Some(Self {
            number: number.parse().ok()?,
            nonce: u64::from_str_radix(nonce, 16).ok()?,
        })
    }
}

impl PartHash {
    fn parse(text: &str) -> Option<Self> {
        let mut hash = [0; 32];
        for (at, byte) in hash.iter_mut().enumerate() {
            *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
        }
        Some(Self(hash))
    }
}

impl Name {
    /// Accepts only what [`fmt::Display`] writes, like the other parsers here. So a name read from a backup cannot
    /// lead anywhere else.
    pub fn parse(text: &str) -> Option<Self> {
        let name = match text.strip_prefix(PARTS_PREFIX) {
            Some(hash) => Self::Part(PartHash::parse(hash)?),
            None => {
                let mut fields = text.strip_prefix(OBJECTS_PREFIX)?.split('.');
                Self::Object(ObjectRef {
                    id: format!("{SEGMENT_PREFIX}{}", fields.next()?).parse().ok()?,
                    len: fields.next()?.parse().ok()?,
                    committed_at_ms: fields.next()?.parse().ok()?,
                })
            }
        };
        (name.to_string() == text).then_some(name)
    }
}

impl FileKey {
    /// The keys that copies with this name can have.
    pub fn copies(name: Name) -> RangeInclusive<Self> {
        Self { name, copy: 0 }..=Self { name, copy: u64::MAX }
    }

    pub fn parse(key: &str) -> Option<Self> {
        let (name, copy) = key.rsplit_once('.')?;
        let file = Self {
            name: Name::parse(name)?,
            copy: u64::from_str_radix(copy, 16).ok()?,
        };
        (file.to_string() == key).then_some(file)
    }
}

impl Control {
    pub fn parse(key: &str) -> Option<Self> {
        let control = match key.strip_prefix(CONTROL_PREFIX)?.split_once('.')? {
            (id, "started") => Self::Started(BackupId::parse(id)?),
            (id, "manifest") => Self::Manifest(BackupId::parse(id)?),
            (node, "fenced") => Self::Fenced(NodeId(node.parse().ok()?)),
            (nonce, "prune") => Self::Prune(u64::from_str_radix(nonce, 16).ok()?),
            _ => return None,
        };
        (control.to_string() == key).then_some(control)
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06}-{:016x}", self.number, self.nonce)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Object(object) => {
                let key = object.id.to_string();
                let path = &key[SEGMENT_PREFIX.len()..];
                write!(
                    f,
                    "{OBJECTS_PREFIX}{path}.{}.{}",
                    object.len, object.committed_at_ms
                )
            }
            Self::Part(PartHash(hash)) => {
                f.write_str(PARTS_PREFIX)?;
                hash.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }
    }
}

impl fmt::Display for FileKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:016x}", self.name, self.copy)
    }
}

impl fmt::Display for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started(id) => write!(f, "{CONTROL_PREFIX}{id}.started"),
            Self::Manifest(id) => write!(f, "{CONTROL_PREFIX}{id}.manifest"),
            Self::Fenced(node) => write!(f, "{CONTROL_PREFIX}{}.fenced", node.0),
            Self::Prune(nonce) => write!(f, "{CONTROL_PREFIX}{nonce:016x}.prune"),
        }
    }
}
