//! Summarizes an object of the log for an operator, without its rows or commands.

use millrace_metadata::version::VERSION_MAX;
use prost::Message;

use super::format::{self, LOG_MAGIC, MANIFEST_MAGIC, PART_MAGIC};
use crate::pb;
use crate::pb::bucket_log_object::Body;

type Fields = Vec<(&'static str, String)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Described {
    pub kind: &'static str,
    /// Names and values; empty if there is a fault.
    pub fields: Vec<(&'static str, String)>,
    /// Why the object cannot be read.
    pub fault: Option<String>,
}

/// `None` if the bytes do not begin like an object of the log.
pub fn describe(bytes: &[u8]) -> Option<Described> {
    let magic = bytes.first_chunk::<4>()?;
    if magic == LOG_MAGIC {
        Some(summarize(bytes, magic, "metadata log object", log_object))
    } else if magic == MANIFEST_MAGIC {
        Some(summarize(bytes, magic, "metadata state", manifest))
    } else if magic == PART_MAGIC {
        Some(summarize(bytes, magic, "metadata state part", part))
    } else {
        None
    }
}

/// `fields` may also name a more specific kind.
fn summarize<M: Message + Default>(
    bytes: &[u8],
    magic: &[u8; 4],
    kind: &'static str,
    fields: fn(M) -> (Option<&'static str>, Fields),
) -> Described {
    let opened = format::open("file", magic, bytes, VERSION_MAX, |message| Ok(fields(message)));
    match opened {
        Ok((writer, (specific, mut fields))) => {
            fields.push(("writer", format!("{writer:032x}")));
            Described {
                kind: specific.unwrap_or(kind),
                fields,
                fault: None,
            }
        }
        Err(error) => Described {
            kind,
            fields: Vec::new(),
            fault: Some(error.to_string()),
        },
    }
}

fn log_object(object: pb::BucketLogObject) -> (Option<&'static str>, Fields) {
    let mut fields = vec![("slot", object.slot.to_string())];
    let kind = object.body.map(|body| match body {
        Body::Takeover(_) => "metadata takeover",
        Body::Stopped(_) => "metadata stop",
        Body::Entries(list) => {
            fields.push(("entries", list.entries.len().to_string()));
            "metadata entries"
        }
    });
    (kind, fields)
}

fn manifest(manifest: pb::BucketManifest) -> (Option<&'static str>, Fields) {
    let (slot, parts) = (manifest.slot.to_string(), manifest.parts.len().to_string());
    (None, vec![("slot", slot), ("parts", parts)])
}

fn part(part: pb::BucketPart) -> (Option<&'static str>, Fields) {
    let rows: usize = part.sections.iter().map(|section| section.rows.len()).sum();
    (None, vec![("rows", rows.to_string())])
}
