//! What a forced recovery has found.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use millrace_api::id::{ChannelId, NodeId, StreamId};
use millrace_api::position::SeqNum;

#[derive(Debug, Clone, Default)]
pub struct Report {
    pub cluster: String,
    pub node: NodeId,
    /// Of the survivor's last log entry. Metadata changes after it are lost.
    pub last_term: u64,
    pub last_index: u64,
    /// Entries that are kept although the survivor does not know them to be committed.
    pub unconfirmed_entries: u64,
    /// The stores prove that there were later entries.
    pub is_behind: bool,
    pub lost_nodes: BTreeSet<NodeId>,
    /// Members that answer, but make no majority.
    pub running: BTreeSet<NodeId>,
    pub zones: Vec<ZoneReport>,
    /// The lost nodes cannot work without a store that gets their fences.
    pub has_shared_store: bool,
    /// Records that the stores hold beyond the tails in the metadata, and that are kept.
    pub records: u64,
    /// Empty if no acknowledged record is known to be lost.
    pub losses: Vec<Loss>,
    /// Once done: objects with records that were not recovered, now also under `unrecovered/`.
    pub kept_objects: u64,
    /// Once done: the original metadata directory.
    pub original: Option<PathBuf>,
}

#[derive(Debug, Clone)]
pub struct ZoneReport {
    pub zone: u32,
    /// Without secrets.
    pub store: String,
    /// Why it cannot be read; `None` if it can.
    pub unreadable: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamLabel {
    pub basin: String,
    pub stream: String,
}

/// A reason why acknowledged data may be lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// Chunks were written while the recovery looked.
    StillWriting,
    /// Too few replica stores can be read to see every acknowledged Express record.
    Zones,
    /// An open Express stream, while that is so.
    Uncertain {
        stream: StreamLabel,
        tail: SeqNum,
    },
    /// The stores hold records up to `found` behind a gap, and the stream ends before the gap.
    Cut {
        stream: StreamLabel,
        tail: SeqNum,
        found: SeqNum,
    },
    /// The stream continues behind records that are no longer in the store.
    Skipped {
        stream: StreamLabel,
        first: SeqNum,
    },
    /// The metadata names objects that are in no store.
    Unreadable {
        stream: StreamLabel,
        first: SeqNum,
        end: SeqNum,
    },
    /// An entry that may not have been committed deletes a stream, or its basin, that has recent records.
    Deleted {
        stream: StreamLabel,
    },
    /// Records of a stream that was created after the survivor's last entry. Only the metadata had its name.
    UnknownStream {
        id: StreamId,
    },
    /// Chunks are gone, and no flush is known to have taken their records.
    Chunks {
        channel: ChannelId,
    },
    Damaged {
        key: String,
    },
}

impl Loss {
    /// For programs.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::StillWriting => "still_writing",
            Self::Zones => "zones",
            Self::Uncertain { .. } => "uncertain",
            Self::Cut { .. } => "cut",
            Self::Skipped { .. } => "skipped",
            Self::Unreadable { .. } => "unreadable",
            Self::Deleted { .. } => "deleted",
            Self::UnknownStream { .. } => "unknown_stream",
            Self::Chunks { .. } => "chunks",
            Self::Damaged { .. } => "damaged",
        }
    }

    pub fn stream(&self) -> Option<&StreamLabel> {
        match self {
            Self::Uncertain { stream, .. }
            | Self::Cut { stream, .. }
            | Self::Skipped { stream, .. }
            | Self::Deleted { stream }
            | Self::Unreadable { stream, .. } => Some(stream),
            Self::StillWriting
            | Self::Zones
            | Self::UnknownStream { .. }
            | Self::Chunks { .. }
            | Self::Damaged { .. } => None,
        }
    }
}

impl fmt::Display for StreamLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stream {:?} of basin {}", self.stream, self.basin)
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StillWriting => f.write_str(
                "another node is writing to the store right now: the majority may only be cut off from \
                 this machine, and would be stopped",
            ),
            Self::Zones => f.write_str("Express records that only the unreadable zones held are lost"),
            Self::Uncertain { stream, tail } => {
                write!(f, "{stream} continues at {tail}; any later records are lost")
            }
            Self::Cut { stream, tail, found } => write!(
                f,
                "{stream} continues at {tail}, although it had reached {found}: records in between are missing"
            ),
            Self::Skipped { stream, first } => write!(
                f,
                "{stream} now begins at {first}: earlier records have left the store, as after a trim or \
                 expiry, and any fence command among them is lost"
            ),
            Self::Unreadable { stream, first, end } => write!(
                f,
                "{stream} lacks objects between {first} and {end}; reads there fail until they are restored, \
                 trimmed or expired"
            ),
            Self::Deleted { stream } => write!(
                f,
                "{stream} has recent records, and is deleted by a request that the others may never have applied"
            ),
            Self::UnknownStream { id } => {
                write!(
                    f,
                    "a stream that this node does not know (ID {id}) has records, which are not recovered"
                )
            }
            Self::Chunks { channel } => {
                write!(
                    f,
                    "channel {channel} lacks chunks; its streams may lose their last records"
                )
            }
            Self::Damaged { key } => write!(f, "object {key} is damaged; its records may be lost"),
        }
    }
}
