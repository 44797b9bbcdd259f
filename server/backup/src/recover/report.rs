//! What a forced recovery has found.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use millrace_api::id::{ChannelId, NodeId, StreamId};
use millrace_api::position::SeqNum;

use crate::label::StreamLabel;

#[derive(Debug, Clone, Default)]
pub struct Report {
    pub cluster: String,
    pub node: NodeId,
    /// Of the survivor's last log entry. Metadata changes after it are lost.
    pub last_term: u64,
    pub last_index: u64,
    /// The newest time that the metadata records: of a flush, a new stream or the start of a node.
    pub last_change_ms: u64,
    /// Entries that are kept although the survivor does not know them to be committed.
    pub unconfirmed_entries: u64,
    /// The stores prove that there were later entries.
    pub is_behind: bool,
    pub lost_nodes: BTreeSet<NodeId>,
    /// Members that answer, but make no majority.
    pub running: BTreeSet<NodeId>,
    /// Voters that do not answer, with the reason.
    pub silent: BTreeMap<NodeId, String>,
    pub zones: Vec<ZoneReport>,
    /// The lost nodes cannot work without a store that gets their fences.
    pub has_shared_store: bool,
    /// The operator has to keep or revoke them.
    pub has_tokens: bool,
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

/// A reason why acknowledged data may be lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// Chunks were written while the recovery looked.
    StillWriting,
    /// A voter's address accepts connections, but the voter does not answer there.
    Listening {
        node: NodeId,
        why: String,
    },
    /// Only the store knows this node, so the survivor has no address to ask it at.
    Unasked {
        node: NodeId,
    },
    /// Chunks or objects that were written after the survivor's last entry have been deleted again.
    Flushes {
        channel: ChannelId,
    },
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
        /// Readable records before `first` that are deleted with this.
        dropped: u64,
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
    /// An entry that the survivor lacks may have finished this fork.
    UnfinishedFork {
        stream: StreamLabel,
    },
    /// The stream has a `close` command, which the survivor's cluster version cannot keep.
    Reopened {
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
    /// Whether it shows that the other nodes may be running, and not that records are lost.
    pub fn is_sign_of_life(&self) -> bool {
        matches!(
            self,
            Self::StillWriting | Self::Listening { .. } | Self::Unasked { .. }
        )
    }

    /// For programs.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::StillWriting => "still_writing",
            Self::Listening { .. } => "listening",
            Self::Unasked { .. } => "unasked",
            Self::Flushes { .. } => "flushes",
            Self::Zones => "zones",
            Self::Uncertain { .. } => "uncertain",
            Self::Cut { .. } => "cut",
            Self::Skipped { .. } => "skipped",
            Self::Unreadable { .. } => "unreadable",
            Self::Deleted { .. } => "deleted",
            Self::UnfinishedFork { .. } => "unfinished_fork",
            Self::Reopened { .. } => "reopened",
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
            | Self::UnfinishedFork { stream }
            | Self::Reopened { stream }
            | Self::Unreadable { stream, .. } => Some(stream),
            Self::StillWriting
            | Self::Listening { .. }
            | Self::Unasked { .. }
            | Self::Flushes { .. }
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
            Self::Skipped {
                stream,
                first,
                dropped,
            } => write!(
                f,
                "{stream} now begins at {first}: the records just before that have left the store, as after a \
                 trim or expiry, and any fence command among them is lost. Older records that are still \
                 readable and will be deleted: {dropped}"
            ),
            Self::Listening { node, why } => write!(
                f,
                "the address of node {node} accepts connections ({why}): the node may be healthy, and would be \
                 stopped. Check this node's certificates and cluster-plain"
            ),
            Self::Unasked { node } => write!(
                f,
                "node {node} joined after this node's last entry and could not be asked: the cluster may be \
                 running elsewhere, and would be stopped"
            ),
            Self::Flushes { channel } => write!(
                f,
                "channel {channel} may have flushed and deleted data since this node's last entry: a stream whose new \
                 records were all trimmed or expired, or that moved and then stayed idle, may return to an \
                 earlier tail and fencing token"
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
            Self::UnfinishedFork { stream } => write!(
                f,
                "{stream} is an unfinished fork and will be deleted, although the others may have finished it"
            ),
            Self::Reopened { stream } => write!(
                f,
                "{stream} was closed after an upgrade that this node has missed, and is open again"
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
