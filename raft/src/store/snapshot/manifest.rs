//! The manifest of a snapshot: the last entry that it contains, and its files.

use std::path::Path;

use millrace_metadata::codec::{DecodeError, Proto, from_proto, strictly};
use millrace_metadata::error::StoreError;
use millrace_metadata::record::Applied;
use millrace_metadata::version::Version;
use prost::Message;

use crate::pb;
use crate::store::dir::names_in;

/// Most files of one snapshot.
const FILES_MAX: usize = 100_000;

/// The file name of the manifest. RocksDB uses no such name.
pub const MANIFEST: &str = "snapshot.manifest";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileEntry {
    pub name: String,
    pub length: u64,
}

/// The content of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// That of the cluster, in the snapshot's state. It is the format of the manifest, too, so that releases that do not
    /// know it leave both alone.
    pub version: Version,
    pub applied: Applied,
    /// In the order of their transfer.
    pub files: Vec<FileEntry>,
}

/// The manifest as it is sent.
pub fn encode(manifest: &Manifest) -> Vec<u8> {
    pb::SnapshotManifest {
        format: manifest.version.0,
        last_log_id: manifest.applied.last.to_proto(),
        membership_log_id: manifest.applied.membership_at.to_proto(),
        membership: manifest.applied.membership.to_proto(),
        files: manifest
            .files
            .iter()
            .map(|file| pb::snapshot_manifest::File {
                name: file.name.clone(),
                length: file.length,
            })
            .collect(),
    }
    .encode_to_vec()
}

/// Refuses versions that this program does not know, what no release wrote, and file names that lead out of the directory.
pub fn decode(bytes: &[u8], knows: Version) -> Result<Manifest, DecodeError> {
    strictly("snapshot manifest", bytes, |message| manifest_of(message, knows))
}

fn manifest_of(message: pb::SnapshotManifest, knows: Version) -> Result<Manifest, DecodeError> {
    let version = Version(message.format).known_up_to(knows)?;
    if version < Version::FIRST {
        return Err(DecodeError::unknown("snapshot format", version));
    }
    if message.files.len() > FILES_MAX {
        return Err(DecodeError::unknown("file count", message.files.len()));
    }
    let mut files: Vec<FileEntry> = Vec::with_capacity(message.files.len());
    let mut names = std::collections::BTreeSet::new();
    for file in message.files {
        if !is_file_name(&file.name) || !names.insert(file.name.clone()) {
            return Err(DecodeError::unknown("file name", file.name));
        }
        files.push(FileEntry {
            name: file.name,
            length: file.length,
        });
    }
    Ok(Manifest {
        version,
        applied: Applied {
            last: from_proto(message.last_log_id)?,
            membership_at: from_proto(message.membership_log_id)?,
            membership: from_proto(message.membership.unwrap_or_default())?,
        },
        files,
    })
}

/// Whether RocksDB gives this name to a file with data. No such name leads out of the directory.
fn is_file_name(name: &str) -> bool {
    let data = name == "CURRENT"
        || name.starts_with("MANIFEST-")
        || name.starts_with("OPTIONS-")
        || name.ends_with(".sst")
        || name.ends_with(".log")
        || name.ends_with(".blob");
    data && name.len() <= 64
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.')
}

/// The files of a database, in order of their names.
pub fn list_files(path: &Path) -> Result<Vec<FileEntry>, StoreError> {
    let mut files = Vec::new();
    for name in names_in(path)?.into_iter().filter(|name| is_file_name(name)) {
        let metadata =
            std::fs::metadata(path.join(&name)).map_err(|error| StoreError::io("list snapshot", error))?;
        files.push(FileEntry {
            name,
            length: metadata.len(),
        });
    }
    Ok(files)
}

/// The manifest as it is stored: its CRC32C, little-endian, then the message.
pub fn sealed(manifest: &[u8]) -> Vec<u8> {
    [&crc32c::crc32c(manifest).to_le_bytes()[..], manifest].concat()
}

/// The manifest in a directory; `None` for an unfinished snapshot.
pub fn read_manifest(path: &Path, knows: Version) -> Result<Option<Manifest>, StoreError> {
    let bytes = match std::fs::read(path.join(MANIFEST)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(StoreError::io("read snapshot manifest", error)),
    };
    let (crc, message) = match bytes.split_first_chunk::<4>() {
        Some((crc, message)) => (u32::from_le_bytes(*crc), message),
        None => return Err(StoreError::corrupt("snapshot manifest", "truncated")),
    };
    if crc32c::crc32c(message) != crc {
        return Err(StoreError::corrupt("snapshot manifest", "checksum mismatch"));
    }
    decode(message, knows)
        .map(Some)
        .map_err(|error| error.in_store("snapshot manifest"))
}
