//! Keys and bytes of the log's objects. All kinds share one envelope:
//!
//! ```text
//! magic      4   "MRML" log object, "MRMS" manifest, "MRMP" part
//! version    4   the cluster version that a reader must support, little-endian
//! writer    16   the random ID of the process that wrote it, big-endian
//! message        protobuf, see bucket.proto
//! checksum   4   CRC32C of all preceding bytes, little-endian
//! ```

use bytes::Bytes;
use millrace_metadata::codec::{DecodeError, Proto, from_proto, required, strictly};
use millrace_metadata::error::StoreError;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::Pair;
use millrace_metadata::state::txn::Changes;
use millrace_metadata::version::{Feature, Version};
use prost::Message;

use crate::pb;
use crate::types::Entry;

pub const LOG: &str = "meta/log/";
pub const STATES: &str = "meta/state/";
pub const PARTS: &str = "meta/parts/";
pub const WAITING: &str = "meta/waiting";

/// The cluster version that introduced these objects. None is written with a lower one.
pub const SINCE: Version = Feature::BucketMetadata.since();

/// Bytes before the message.
pub const HEAD_LEN: usize = 24;
const WRITER_AT: usize = 8;
const DIGITS: usize = 20;
const WHAT: &str = "metadata in the store";

pub const LOG_MAGIC: &[u8; 4] = b"MRML";
pub const MANIFEST_MAGIC: &[u8; 4] = b"MRMS";
pub const PART_MAGIC: &[u8; 4] = b"MRMP";

pub fn log_key(slot: u64) -> String {
    format!("{LOG}{slot:020}")
}

pub fn state_key(slot: u64) -> String {
    format!("{STATES}{slot:020}")
}

pub fn part_key(slot: u64, number: usize) -> String {
    format!("{PARTS}{slot:020}-{number}")
}

/// The slot in a key under `prefix`; `None` for a key that this module does not produce.
pub fn slot_of(prefix: &str, key: &str) -> Option<u64> {
    let (digits, rest) = key.strip_prefix(prefix)?.split_at_checked(DIGITS)?;
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let ends_well = if prefix == PARTS {
        rest.strip_prefix('-').is_some_and(is_number)
    } else {
        rest.is_empty()
    };
    digits.parse().ok().filter(|_| ends_well && is_number(digits))
}

/// The error for an object that is missing or cannot be used.
pub fn damaged(key: &str, why: impl std::fmt::Display) -> StoreError {
    StoreError::corrupt(WHAT, format_args!("object {key} {why}; restore it from a backup"))
}

/// The content of a slot.
#[derive(Debug, Clone, PartialEq)]
pub enum Body {
    /// The writer owns the log from here on.
    Takeover,
    Entries(Vec<Entry>),
    /// The owner has given up its lease and writes nothing more.
    Stopped,
}

/// A state, apart from its rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    pub slot: u64,
    /// The owner of the log at that slot.
    pub writer: u128,
    /// The checksum of each part.
    pub parts: Vec<u32>,
    /// Up to and including this slot, the log has already been cleaned.
    pub cleaned: u64,
    /// The later slots that hold a takeover.
    pub takeovers: Vec<u64>,
}

/// Rows of one family, in key order.
pub type Section = (Family, Vec<Pair>);

pub fn encode_takeover(slot: u64, writer: u128) -> Bytes {
    let body = pb::bucket_log_object::Body::Takeover(pb::Blank {});
    encode_log(slot, writer, SINCE, body)
}

pub fn encode_stopped(slot: u64, writer: u128) -> Bytes {
    let body = pb::bucket_log_object::Body::Stopped(pb::Blank {});
    encode_log(slot, writer, SINCE, body)
}

/// `version` is the cluster's after these entries.
pub fn encode_entries(slot: u64, writer: u128, version: Version, entries: &[Entry]) -> Bytes {
    let entries = entries.iter().map(Entry::to_proto).collect();
    let body = pb::bucket_log_object::Body::Entries(pb::bucket_log_object::Entries { entries });
    encode_log(slot, writer, version, body)
}

fn encode_log(slot: u64, writer: u128, version: Version, body: pb::bucket_log_object::Body) -> Bytes {
    let body = Some(body);
    seal(LOG_MAGIC, version, writer, &pb::BucketLogObject { slot, body })
}

/// The writer and the content of the object in `slot`.
pub fn decode_log(slot: u64, bytes: &[u8], knows: Version) -> Result<(u128, Body), StoreError> {
    use pb::bucket_log_object::Body as Stored;
    let key = log_key(slot);
    let convert = |object: pb::BucketLogObject| -> Result<(u64, Body), DecodeError> {
        let body = match required(object.body, "the object's content")? {
            Stored::Takeover(_) => Body::Takeover,
            Stored::Entries(list) => Body::Entries(from_proto(list.entries)?),
            Stored::Stopped(_) => Body::Stopped,
        };
        Ok((object.slot, body))
    };
    let (writer, (found, body)) = open(&key, LOG_MAGIC, bytes, knows, convert)?;
    must_be_for(&key, slot, found)?;
    Ok((writer, body))
}

pub fn encode_manifest(manifest: &Manifest, version: Version) -> Bytes {
    let message = pb::BucketManifest {
        slot: manifest.slot,
        parts: manifest.parts.clone(),
        cleaned: manifest.cleaned,
        takeovers: manifest.takeovers.clone(),
    };
    seal(MANIFEST_MAGIC, version, manifest.writer, &message)
}

pub fn decode_manifest(slot: u64, bytes: &[u8], knows: Version) -> Result<Manifest, StoreError> {
    let key = state_key(slot);
    let (writer, message) = open(&key, MANIFEST_MAGIC, bytes, knows, Ok::<pb::BucketManifest, _>)?;
    must_be_for(&key, slot, message.slot)?;
    Ok(Manifest {
        slot,
        writer,
        parts: message.parts,
        cleaned: message.cleaned,
        takeovers: message.takeovers,
    })
}

pub fn encode_part(writer: u128, version: Version, sections: Vec<Section>) -> Bytes {
    let row = |(key, value): Pair| pb::bucket_part::Row { key, value };
    let section = |(family, rows): Section| pb::bucket_part::Section {
        family: family.name().to_owned(),
        rows: rows.into_iter().map(row).collect(),
    };
    let sections = sections.into_iter().map(section).collect();
    seal(PART_MAGIC, version, writer, &pb::BucketPart { sections })
}

/// The rows of a part. `checksum` is what the manifest says about it.
pub fn decode_part(key: &str, bytes: &[u8], checksum: u32, knows: Version) -> Result<Changes, StoreError> {
    let convert = |part: pb::BucketPart| -> Result<Changes, DecodeError> {
        let mut rows = Vec::new();
        for section in part.sections {
            let family = Family::ALL
                .into_iter()
                .find(|family| family.name() == section.family);
            let family =
                family.ok_or_else(|| DecodeError::unknown("family", section.family.escape_debug()))?;
            rows.extend(
                section
                    .rows
                    .into_iter()
                    .map(|row| ((family, row.key), Some(row.value))),
            );
        }
        Ok(rows.into_iter().collect())
    };
    let (_, rows) = open(key, PART_MAGIC, bytes, knows, convert)?;
    if checksum_of(bytes) != checksum {
        return Err(damaged(key, "is not the part that the state's manifest names"));
    }
    Ok(rows)
}

/// The checksum that an object ends with.
pub fn checksum_of(object: &[u8]) -> u32 {
    object.last_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

/// Whether an object that begins with these bytes is this writer's.
pub fn is_written_by(head: &[u8], writer: u128) -> bool {
    head.get(WRITER_AT..HEAD_LEN) == Some(writer.to_be_bytes().as_slice())
}

fn seal(magic: &[u8; 4], version: Version, writer: u128, message: &impl Message) -> Bytes {
    let mut bytes = [
        magic.as_slice(),
        version.max(SINCE).0.to_le_bytes().as_slice(),
        writer.to_be_bytes().as_slice(),
        message.encode_to_vec().as_slice(),
    ]
    .concat();
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes.into()
}

/// Checks the envelope, and returns the writer and the converted message.
pub fn open<M: Message + Default, T>(
    key: &str,
    magic: &[u8; 4],
    bytes: &[u8],
    knows: Version,
    convert: impl FnOnce(M) -> Result<T, DecodeError>,
) -> Result<(u128, T), StoreError> {
    let truncated = || damaged(key, format_args!("is truncated at byte {}", bytes.len()));
    let (checked, checksum) = bytes.split_last_chunk::<4>().ok_or_else(truncated)?;
    let (found, rest) = checked.split_first_chunk::<4>().ok_or_else(truncated)?;
    let (version, rest) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
    let (writer, message) = rest.split_first_chunk::<16>().ok_or_else(truncated)?;
    if crc32c::crc32c(checked) != u32::from_le_bytes(*checksum) {
        return Err(damaged(key, "has a wrong checksum"));
    }
    Version(u32::from_le_bytes(*version))
        .known_up_to(knows)
        .map_err(|why| StoreError::TooNew { what: WHAT, why })?;
    if found != magic {
        return Err(damaged(key, "is another kind of object"));
    }
    let converted = strictly("object", message, convert)
        .map_err(|error| damaged(key, format_args!("cannot be decoded ({error})")))?;
    Ok((u128::from_be_bytes(*writer), converted))
}

fn must_be_for(key: &str, slot: u64, found: u64) -> Result<(), StoreError> {
    if found == slot {
        Ok(())
    } else {
        Err(damaged(key, format_args!("was written for slot {found}")))
    }
}
