//! The bytes of every file in a target, except segment objects.
//!
//! ```text
//! magic      8   "MRBACKUP"
//! format     2   1, little-endian
//! message        protobuf, see `pb::File`
//! checksum  32   SHA-256 of all preceding bytes
//! ```
//!
//! Later formats keep this envelope, so that a newer file can be told from a damaged one.

use bytes::Bytes;
use millrace_metadata::version::Version;
use prost::Message;
use sha2::{Digest, Sha256};

use super::{BackupId, FileKey, Manifest, Part, PartHash};

const MAGIC: &[u8; 8] = b"MRBACKUP";
const FORMAT: u16 = 1;

/// The content of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    Cell(u128),
    Started {
        began_ms: u64,
    },
    Manifest(Manifest),
    /// Occupies the key of a manifest, so that its backup can never complete.
    Tombstone,
    Part(Part),
    Condemned(Vec<FileKey>),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("{0}")]
    Damaged(&'static str),
    #[error("it has backup format {0}, but this release supports format {FORMAT}")]
    TooNew(u16),
}

impl Content {
    /// The bytes, and the checksum that they end with.
    pub fn encode(self) -> (Bytes, PartHash) {
        let content = match self {
            Self::Cell(cell) => pb::Content::Cell(cell.to_be_bytes().to_vec()),
            Self::Started { began_ms } => pb::Content::Started(began_ms),
            Self::Manifest(manifest) => pb::Content::Manifest(manifest_message(&manifest)),
            Self::Tombstone => pb::Content::Tombstone(true),
            Self::Part(Part { section, rows }) => {
                let rows = rows
                    .into_iter()
                    .map(|(key, value)| pb::Row { key, value })
                    .collect();
                pb::Content::Part(pb::Part { section, rows })
            }
            Self::Condemned(files) => {
                let keys = files.iter().map(ToString::to_string).collect();
                pb::Content::Condemned(pb::Condemned { keys })
            }
        };
        let content = Some(content);
        seal(FORMAT, &pb::File { content }.encode_to_vec())
    }

    /// The content, and the checksum of the bytes.
    pub fn decode(bytes: &[u8]) -> Result<(Self, PartHash), FormatError> {
        let truncated = || FormatError::Damaged("it is truncated");
        let rest = bytes.strip_prefix(MAGIC.as_slice());
        let rest = rest.ok_or(FormatError::Damaged("it is not a backup file"))?;
        let (format, rest) = rest.split_first_chunk::<2>().ok_or_else(truncated)?;
        let (message, checksum) = rest.split_last_chunk::<32>().ok_or_else(truncated)?;
        if hash(&bytes[..bytes.len() - checksum.len()]).0 != *checksum {
            return Err(FormatError::Damaged("its checksum is wrong"));
        }
        let format = u16::from_le_bytes(*format);
        if format != FORMAT {
            return Err(FormatError::TooNew(format));
        }
        let content = pb::File::decode(message)
            .ok()
            .and_then(|file| content_of(file.content?));
        let content = content.ok_or(FormatError::Damaged("it cannot be decoded"))?;
        Ok((content, PartHash(*checksum)))
    }
}

pub(super) fn seal(format: u16, message: &[u8]) -> (Bytes, PartHash) {
    let mut bytes = [MAGIC.as_slice(), format.to_le_bytes().as_slice(), message].concat();
    let checksum = hash(&bytes);
    bytes.extend_from_slice(&checksum.0);
    (bytes.into(), checksum)
}

pub(super) fn hash(bytes: &[u8]) -> PartHash {
    PartHash(Sha256::digest(bytes).into())
}

fn content_of(content: pb::Content) -> Option<Content> {
    Some(match content {
        pb::Content::Cell(cell) => Content::Cell(u128::from_be_bytes(cell.try_into().ok()?)),
        pb::Content::Started(began_ms) => Content::Started { began_ms },
        pb::Content::Manifest(message) => Content::Manifest(manifest_of(message)?),
        pb::Content::Tombstone(_) => Content::Tombstone,
        pb::Content::Part(pb::Part { section, rows }) => {
            let rows = rows.into_iter().map(|row| (row.key, row.value)).collect();
            Content::Part(Part { section, rows })
        }
        pb::Content::Condemned(pb::Condemned { keys }) => Content::Condemned(
            keys.iter()
                .map(|key| FileKey::parse(key))
                .collect::<Option<_>>()?,
        ),
    })
}

fn manifest_message(manifest: &Manifest) -> pb::Manifest {
    let joined = |parts: &[PartHash]| -> Vec<u8> { parts.iter().flat_map(|part| part.0).collect() };
    pb::Manifest {
        number: manifest.id.number,
        nonce: manifest.id.nonce,
        cell: manifest.cell.to_be_bytes().to_vec(),
        version: manifest.version.0,
        log_index: manifest.log_index,
        began_ms: manifest.began_ms,
        finished_ms: manifest.finished_ms,
        basins: manifest.basins,
        streams: manifest.streams,
        objects: manifest.objects,
        object_bytes: manifest.object_bytes,
        row_bytes: manifest.row_bytes,
        row_parts: joined(&manifest.row_parts),
        object_parts: joined(&manifest.object_parts),
    }
}

fn manifest_of(message: pb::Manifest) -> Option<Manifest> {
    let split = |joined: &[u8]| -> Option<Vec<PartHash>> {
        let (parts, rest) = joined.as_chunks::<32>();
        rest.is_empty()
            .then(|| parts.iter().copied().map(PartHash).collect())
    };
    Some(Manifest {
        id: BackupId {
            number: message.number,
            nonce: message.nonce,
        },
        cell: u128::from_be_bytes(message.cell.try_into().ok()?),
        version: Version(message.version),
        log_index: message.log_index,
        began_ms: message.began_ms,
        finished_ms: message.finished_ms,
        basins: message.basins,
        streams: message.streams,
        objects: message.objects,
        object_bytes: message.object_bytes,
        row_bytes: message.row_bytes,
        row_parts: split(&message.row_parts)?,
        object_parts: split(&message.object_parts)?,
    })
}

/// The stored messages. A field that a reader must understand needs a new format.
mod pb {
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct File {
        #[prost(oneof = "Content", tags = "1, 2, 3, 4, 5, 6")]
        pub content: Option<Content>,
    }

    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Content {
        #[prost(bytes = "vec", tag = "1")]
        Cell(Vec<u8>),
        #[prost(uint64, tag = "2")]
        Started(u64),
        #[prost(message, tag = "3")]
        Manifest(Manifest),
        #[prost(bool, tag = "4")]
        Tombstone(bool),
        #[prost(message, tag = "5")]
        Part(Part),
        #[prost(message, tag = "6")]
        Condemned(Condemned),
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Manifest {
        #[prost(uint64, tag = "1")]
        pub number: u64,
        #[prost(uint64, tag = "2")]
        pub nonce: u64,
        #[prost(bytes = "vec", tag = "3")]
        pub cell: Vec<u8>,
        #[prost(uint32, tag = "4")]
        pub version: u32,
        #[prost(uint64, tag = "5")]
        pub log_index: u64,
        #[prost(uint64, tag = "6")]
        pub began_ms: u64,
        #[prost(uint64, tag = "7")]
        pub finished_ms: u64,
        #[prost(uint64, tag = "8")]
        pub basins: u64,
        #[prost(uint64, tag = "9")]
        pub streams: u64,
        #[prost(uint64, tag = "10")]
        pub objects: u64,
        #[prost(uint64, tag = "11")]
        pub object_bytes: u64,
        #[prost(uint64, tag = "12")]
        pub row_bytes: u64,
        /// Hashes, one after the other, like `object_parts`.
        #[prost(bytes = "vec", tag = "13")]
        pub row_parts: Vec<u8>,
        #[prost(bytes = "vec", tag = "14")]
        pub object_parts: Vec<u8>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Part {
        #[prost(string, tag = "1")]
        pub section: String,
        #[prost(message, repeated, tag = "2")]
        pub rows: Vec<Row>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Row {
        #[prost(bytes = "vec", tag = "1")]
        pub key: Vec<u8>,
        #[prost(bytes = "vec", tag = "2")]
        pub value: Vec<u8>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Condemned {
        #[prost(string, repeated, tag = "1")]
        pub keys: Vec<String>,
    }
}
