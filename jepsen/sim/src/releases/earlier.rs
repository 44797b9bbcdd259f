//! What the previous release knows of messages and rows, by its `.proto` files: it loses the rest in silence.

use std::collections::BTreeSet;
use std::path::Path;

use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

use crate::known::Known;

/// Its directory in `dev/releases/`.
pub const RELEASE: &str = "d33562c";

const PACKAGE: &str = "millrace.raft.v1.";
/// The row of each family of the state.
const ROWS: [(&str, &str); 16] = [
    ("zones", "Zone"),
    ("nodes", "Node"),
    ("channels", "Channel"),
    ("epochs", "EpochState"),
    ("basins", "Basin"),
    ("basin_ids", "BasinId"),
    ("deleting_basins", "DeletingBasin"),
    ("stream_names", "StreamName"),
    ("streams", "Stream"),
    ("channel_streamlets", "ChannelStreamlet"),
    ("deleting_streams", "DeletingStream"),
    ("segments", "Segment"),
    ("segment_objects", "SegmentObject"),
    ("dead_objects", "DeadObject"),
    ("trimmed_streams", "TrimmedStream"),
    ("chain_indexes", "ChainIndex"),
];

/// The rows of the family `system`, by the start of their keys. A release knows those whose message it has.
const SYSTEM_ROWS: &[(&[u8], &str)] = &[
    (b"applied", "Applied"),
    (b"cell", "Cell"),
    (b"version", "Version"),
    (b"access_token/", "AccessToken"),
    (b"access_token_id/", "AccessTokenId"),
    (b"access_token_expiry/", "ExpiringToken"),
    (b"root_secret/", "RootSecret"),
    (b"usage/", "Usage"),
    (b"usage_stored/", "StoredUsage"),
    (b"usage_reports/", "UsageReports"),
    (b"erasure/m", "ErasureMark"),
    (b"erasure/q", "ErasureQueueEntry"),
    (b"erasure", "Erasure"),
    (b"audit_run/", "AuditRun"),
    (b"declared_settings/", "DeclaredSettings"),
    (b"security_set", "SecuritySet"),
    (b"security", "Security"),
    (b"issued_token/", "IssuedToken"),
    (b"holdings/", "Holdings"),
    (b"basin_holders/", "BasinHolders"),
    (b"stream_count/", "StreamCount"),
    (b"producers/", "Producers"),
    (b"replaced_stream/", "ReplacedStream"),
    (b"uptime", "Uptime"),
    (b"stream_index_progress", "StreamIndexProgress"),
    (b"stream_index/s", "StreamSummary"),
    (b"stream_index/b", "BasinBytes"),
    (b"stream_index/", "StreamIndexEntry"),
    (b"account/a", "Account"),
    (b"account/c", "AccountChange"),
    (b"account/d", "DirectoryEntry"),
    (b"account/r", "LocalRevocation"),
    (b"account/u", "Unreported"),
    (b"watch_totals", "WatchTotals"),
    (b"watch/l", "WatchPrefixLengths"),
    (b"watch/p", "WatchPrefix"),
    (b"watch/o", "Outbox"),
    (b"watch/r", "OutboxRow"),
    (b"watch/s", "OutboxShare"),
    (b"watch/v", "WatchRevision"),
    (b"watch/n", "PrefixNode"),
    (b"queue_totals", "QueueTotals"),
    (b"queue/s", "QueueState"),
    (b"queue/r", "QueueRow"),
    (b"queue/n", "QueueTicket"),
    (b"queue/t", "QueueTimer"),
];

pub struct Earlier {
    known: Known,
}

impl Earlier {
    pub fn read() -> Self {
        let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../dev/releases");
        let known = Known::read(&[releases.join(RELEASE).join("proto")]);
        Self { known }
    }

    /// What it finds in a message, and what it does not. A message that cannot be read is left as it is.
    pub fn read_message(&self, name: &str, bytes: &[u8]) -> (Vec<u8>, BTreeSet<String>) {
        let mut unknown = BTreeSet::new();
        let descriptor = self.known.message(&format!("{PACKAGE}{name}"));
        let left = match DynamicMessage::decode(descriptor, bytes) {
            Ok(mut message) => {
                lose(&mut message, &mut unknown);
                message.encode_to_vec()
            }
            Err(_) => bytes.to_vec(),
        };
        if unknown.is_empty() {
            (bytes.to_vec(), unknown)
        } else {
            (left, unknown)
        }
    }

    /// The same of a row; `None` if it has none like this.
    pub fn read_row(&self, family: &str, key: &[u8], row: &[u8]) -> (Option<Vec<u8>>, BTreeSet<String>) {
        let name = match family {
            "system" => SYSTEM_ROWS
                .iter()
                .find(|(start, _)| key.starts_with(start))
                .map(|row| row.1),
            _ => ROWS.iter().find(|(known, _)| *known == family).map(|row| row.1),
        };
        let name = name.filter(|name| {
            self.known
                .pool
                .get_message_by_name(&format!("{PACKAGE}{name}"))
                .is_some()
        });
        let Some(name) = name else {
            let key = String::from_utf8_lossy(key);
            return (None, [format!("{family} {key}")].into());
        };
        let (left, unknown) = self.read_message(name, row);
        (Some(left), unknown)
    }
}

/// Takes out what its definition lacks, also of messages in it.
fn lose(message: &mut DynamicMessage, unknown: &mut BTreeSet<String>) {
    let name = message.descriptor().name().to_owned();
    let lost = message.take_unknown_fields();
    unknown.extend(lost.map(|field| format!("{name}.{}", field.number())));
    if is_probe(message) {
        message.clear_field_by_name("init_cell");
        unknown.insert("Probe".into());
    }
    for (_, value) in message.fields_mut() {
        match value {
            Value::Message(held) => lose(held, unknown),
            Value::List(values) => {
                let held = values.iter_mut().filter_map(Value::as_message_mut);
                held.for_each(|held| lose(held, unknown));
            }
            _ => {}
        }
    }
}

/// The command that tests alone have stands where the id of a cell is too short to be one. The earlier release refuses it
/// as a command that it does not know.
fn is_probe(message: &DynamicMessage) -> bool {
    let cell = message.get_field_by_name("init_cell");
    let id = cell.and_then(|cell| {
        cell.as_message()?
            .get_field_by_name("cell_id")
            .map(|id| id.into_owned())
    });
    let is_set = message.has_field_by_name("init_cell");
    is_set && id.is_some_and(|id| id.as_bytes().is_some_and(|id| id[..] == [1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A field that holds a message, or as many bytes.
    fn held(field: u8, bytes: &[u8]) -> Vec<u8> {
        [&[field << 3 | 2, bytes.len() as u8], bytes].concat()
    }

    #[test]
    fn what_it_knows_stays_as_it_is_and_the_rest_is_lost_in_silence() {
        let earlier = Earlier::read();
        let id = [7; 16];
        let known = held(1, &held(1, &held(1, &id)));
        assert_eq!(
            earlier.read_message("ProposeRequest", &known),
            (known.clone(), BTreeSet::new())
        );
        // A field 15 of the command's message.
        let more = [held(1, &id), held(15, b"new")].concat();
        let (left, unknown) = earlier.read_message("ProposeRequest", &held(1, &held(1, &more)));
        assert_eq!((left, unknown), (known, ["InitCell.15".to_owned()].into()));
    }

    #[test]
    fn a_command_that_it_does_not_know_has_no_kind_for_it() {
        let earlier = Earlier::read();
        let probe = held(1, &held(1, &[1]));
        let (left, unknown) = earlier.read_message("ProposeRequest", &held(1, &probe));
        assert_eq!((left, unknown), (held(1, &[]), ["Probe".to_owned()].into()));
    }

    #[test]
    fn it_knows_the_rows_of_its_version_and_no_others() {
        let earlier = Earlier::read();
        assert!(earlier.read_row("system", b"version", &[0x08, 2]).1.is_empty());
        assert!(earlier.read_row("system", b"root_secret/x", &[]).1.is_empty());
        assert_eq!(earlier.read_row("system", b"later/x", &[]).0, None);
    }
}
