//! Column families of the state database, and the layout of their keys.
//!
//! Numbers are big-endian, so that byte order is number order. A name stands last in a key, as it is, so that names
//! are in byte order and need no escape. Family names are stored: one that was used once is never given to anything
//! else.

/// One kind of key.
///
/// | family | key | value |
/// |---|---|---|
/// | `system` | text | `applied`: `Applied`; `cell`: `Cell`; `version`: `Version` |
/// | | `access_token/`, first half of the secret's hash | `AccessToken` |
/// | | `access_token_id/`, id | `AccessTokenId` |
/// | | `access_token_expiry/`, time in ms u64, first half of the hash | `ExpiringToken` |
/// | | `root_secret/`, hash | `RootSecret` |
/// | | `issued_token/`, length u8 and id of an issuer, first halves of its hash and of the token's | `IssuedToken` |
/// | | `holdings/`, token id | `Holdings` |
/// | | `basin_holders/`, basin id u128 | `BasinHolders` |
/// | | `stream_count/`, basin id u128 | `StreamCount` |
/// | | `producers/` or `producer_changes/`, stream id u128 | `Producers` |
/// | | `usage/`, basin name or nothing for the account, `/`, minute u32 | `Usage`: from that minute on |
/// | | `usage_stored/`, `b` and basin name, or `s` and stream id u128 | `StoredUsage` |
/// | | `usage_reports/`, node u64 | `UsageReports` |
/// | | `audit_run/`, node u64 | `AuditRun` |
/// | | `declared_settings/`, node u64 | `DeclaredSettings` |
/// | | `erasure` | `Erasure` |
/// | | `erasure/m`, object | `ErasureMark` |
/// | | `erasure/q`, time in ms u64, object | `ErasureQueueEntry` |
/// | | `stream_index_progress` | `StreamIndexProgress` |
/// | | `stream_index/s`, stream id u128 | `StreamSummary` |
/// | | `stream_index/d`, time in ms u64, stream id u128 | `StreamIndexEntry`: retention or delete-on-empty is due then |
/// | | `stream_index/u`, stream id u128 | `StreamIndexEntry`: its stored bytes are not its latest usage reading |
/// | | `stream_index/t`, inverted length u64, stream id u128 | `StreamIndexEntry`: its first segment is mostly trimmed |
/// | | `stream_index/l`, stream id u128 | `StreamIndexEntry`: it has many segments |
/// | | `stream_index/b`, basin id u128 | `BasinBytes` |
/// | | `account/a` | `Account` |
/// | | `account/c`, revision modulo the number kept u64 | `AccountChange` |
/// | | `account/d`, basin name | `DirectoryEntry` |
/// | | `account/r`, first half of a token's hash | `LocalRevocation` |
/// | | `account/u`, basin name | `Unreported` |
/// | | `watch_totals` | `WatchTotals` |
/// | | `watch/l`, basin id u128 | `WatchPrefixLengths` |
/// | | `watch/p`, basin id u128, is scoped u8, prefix | `WatchPrefix`: the watches with this prefix |
/// | | `watch/o`, stream id u128 | `Outbox` |
/// | | `watch/r`, stream id u128, log index u64, part u32 | `OutboxRow` |
/// | | `watch/s`, share u64 | `OutboxShare` |
/// | | `watch/v`, basin id u128 | `WatchRevision` |
/// | | `watch/n`, tree u64, basin id u128, prefix | `PrefixNode` |
/// | | `queue_totals` | `QueueTotals` |
/// | | `queue/s`, queue id u128 | `QueueState` |
/// | | `queue/r`, queue id u128, stream id u128 | `QueueRow` |
/// | | `queue/n`, queue id u128, ticket u64 | `QueueTicket` |
/// | | `queue/t`, queue id u128, time in ms u64, stream id u128 | `QueueTimer` |
/// | `zones` | zone u32 | `Zone` |
/// | `nodes` | node u64 | `Node` |
/// | `channels` | channel u32 | `Channel` |
/// | `epochs` | channel u32, epoch u64 | `EpochState`: every epoch from the checkpoint's on |
/// | `basins` | basin name | `Basin` |
/// | `basin_ids` | basin id u128 | `BasinId`: the name |
/// | `deleting_basins` | basin id u128 | `DeletingBasin` |
/// | `stream_names` | basin id u128, stream name | `StreamName`: what a listing shows |
/// | `streams` | stream id u128 | `Stream` |
/// | `channel_streamlets` | channel u32, stream id u128 | `ChannelStreamlet`: open there |
/// | `deleting_streams` | log index of the mark u64, stream id u128 | `DeletingStream` |
/// | `segments` | stream id u128, last seq_num u64 | `Segment`: the first key from a seq_num on is the segment with it, or the manifest that has it |
/// | `segment_objects` | object | `SegmentObject` |
/// | `dead_objects` | log index of the death u64, object | `DeadObject`: its bytes are to be deleted |
/// | `trimmed_streams` | stream id u128 | `TrimmedStream`: its first segment is wholly below its trim point |
/// | `chain_indexes` | object | `ChainIndex`: the objects that lost their rows to a manifest |
///
/// An object is: channel u32, epoch u64, origin u8 (1 flush, 2 merge, 3 manifest), seq u64, part u32.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    System,
    Zones,
    Nodes,
    Channels,
    Epochs,
    Basins,
    BasinIds,
    DeletingBasins,
    StreamNames,
    Streams,
    ChannelStreamlets,
    DeletingStreams,
    Segments,
    SegmentObjects,
    DeadObjects,
    TrimmedStreams,
    Manifests,
}

impl Family {
    pub const ALL: [Family; 17] = [
        Family::System,
        Family::Zones,
        Family::Nodes,
        Family::Channels,
        Family::Epochs,
        Family::Basins,
        Family::BasinIds,
        Family::DeletingBasins,
        Family::StreamNames,
        Family::Streams,
        Family::ChannelStreamlets,
        Family::DeletingStreams,
        Family::Segments,
        Family::SegmentObjects,
        Family::DeadObjects,
        Family::TrimmedStreams,
        Family::Manifests,
    ];

    /// The name under which the family is stored.
    pub const fn name(self) -> &'static str {
        match self {
            Family::System => "system",
            Family::Zones => "zones",
            Family::Nodes => "nodes",
            Family::Channels => "channels",
            Family::Epochs => "epochs",
            Family::Basins => "basins",
            Family::BasinIds => "basin_ids",
            Family::DeletingBasins => "deleting_basins",
            Family::StreamNames => "stream_names",
            Family::Streams => "streams",
            Family::ChannelStreamlets => "channel_streamlets",
            Family::DeletingStreams => "deleting_streams",
            Family::Segments => "segments",
            Family::SegmentObjects => "segment_objects",
            Family::DeadObjects => "dead_objects",
            Family::TrimmedStreams => "trimmed_streams",
            Family::Manifests => "chain_indexes",
        }
    }
}

/// The least key that is greater than every key with this prefix; `None` if there is none.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let keep = prefix.iter().rposition(|b| *b != u8::MAX)?;
    let mut end = prefix[..=keep].to_vec();
    end[keep] += 1;
    Some(end)
}

/// The least key that is greater than this one.
pub fn key_after(key: &[u8]) -> Vec<u8> {
    let mut after = Vec::with_capacity(key.len() + 1);
    after.extend_from_slice(key);
    after.push(0);
    after
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_the_first_key_outside() {
        assert_eq!(prefix_end(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(prefix_end(&[1, 255]), Some(vec![2]));
        assert_eq!(prefix_end(&[255, 255]), None);
        assert_eq!(prefix_end(b""), None);
    }

    #[test]
    fn family_names_are_distinct() {
        let names: std::collections::BTreeSet<_> = Family::ALL.iter().map(|f| f.name()).collect();
        assert_eq!(names.len(), Family::ALL.len());
    }
}
