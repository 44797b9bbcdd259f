//! Rows of the state database, except those of segments, tokens and usage.

use millrace_api::id::{BasinId, NodeId, StreamId, ZoneGen};
use millrace_api::name::{AccessTokenId, BasinName, StreamName};

use super::{DecodeError, Proto, Row, from_proto};
use crate::pb;
use crate::pb::stream_index_progress::{Building, Complete, Phase};
use crate::record::index::{FirstLink, IndexPhase, IndexProgress, Summary};
use crate::record::*;
use crate::version::Version;

keyed_rows! {
    NodeRecord = pb::Node {
        incarnation, zone, address, registered_at_ms, expired, former, frontend, worker, duties,
    } with node = |key: &NodeId| *key;

    BasinRecord = pb::Basin {
        id, config, class_name, location, created_at_ms, deleted_at_ms, request_key, import_revision,
    } with name = |key: &BasinName| key.clone();

    StreamEntry = pb::StreamName {
        id, created_at_ms, deleted_at_ms, cipher,
    } with name = |key: &(BasinId, StreamName)| key.1.clone();

    StreamRecord = pb::Stream {
        basin, name, config, class_name, cipher, created_at_ms, request_key, tail, fencing, trim, forgotten,
        open, last_closed, deletion, empty_since_ms, segments, unpacked_through, import, durable, deadline_ms, fork_of, forks,
        tags, counts_while_deleted, watch, checks_key,
    } with id = |key: &StreamId| *key;

    Summary = pb::StreamSummary {
        basin, trim, tail, bytes as stored_bytes, noted_bytes, first, due_ms, is_long,
    } with stream = |key: &StreamId| *key;
}

messages! {
    Applied = pb::Applied { last as log_id, membership_at as membership_log_id, membership };
    DeletingBasin = pb::DeletingBasin { cursor, marked };
    Deletion = pb::Deletion { at_ms, log_index, channel_epoch };
    EpochState = pb::EpochState { owner, gens, activated, adopted, seal };
    FirstLink = pb::stream_summary::FirstLink { last, appended_before_ms, mostly_trimmed_len };
    Holdings = pb::Holdings { tokens, basins };
    Import = pb::Import { origin, verified, ended_at, json };
    IndexProgress = pb::StreamIndexProgress { build, phase };
    Offer = pb::Offer { streamlet, from_epoch, to, to_epoch };
    OpenStreamlet = pb::OpenStreamlet { channel, streamlet, start, offer };
    Seal = pb::Seal { end, by, adopted, log_index };
    StreamCount = pb::StreamCount { streams, through };
    StreamletRow = pb::ChannelStreamlet { streamlet, frames };
    ZoneRow = pb::Zone { gen_id as r#gen, location };
}

tuples! {
    BasinName = pb::BasinId { name };
    Vec<AccessTokenId> = pb::BasinHolders { tokens };
    Version = pb::Version { version };
    [u8; 32] = pb::AccessTokenId { secret_hash };
    u128 = pb::Cell { cell_id };
    u64 = pb::BasinBytes { stored_bytes };
    () = pb::DeadObject {};
    () = pb::DeletingStream {};
    () = pb::ExpiringToken {};
    () = pb::IssuedToken {};
    () = pb::ReplacedStream {};
    () = pb::RootSecret {};
    () = pb::SecuritySet {};
    () = pb::StreamIndexEntry {};
    () = pb::TrimmedStream {};
}

required! {
    IndexPhase = Phase, "phase";
}

/// A zone's row without its location.
impl Proto<pb::Zone> for ZoneGen {
    fn to_proto(&self) -> pb::Zone {
        pb::Zone {
            r#gen: self.to_proto(),
            location: None,
        }
    }

    fn from_proto(m: pb::Zone) -> Result<Self, DecodeError> {
        from_proto(m.r#gen)
    }
}

/// The phase is stored as three flags.
impl Proto<pb::Channel> for ChannelRow {
    fn to_proto(&self) -> pb::Channel {
        pb::Channel {
            class: self.class.to_proto(),
            owner: self.owner.to_proto(),
            epoch: self.epoch.to_proto(),
            sealed_through: self.sealed_through.to_proto(),
            checkpoint: self.checkpoint.to_proto(),
            flush_seq: self.flush_seq.to_proto(),
            merge_seq: self.merge_seq.to_proto(),
            pack_seq: self.pack_seq.to_proto(),
            closing: self.phase.is_closing(),
            retired: self.phase.is_retired(),
            pinned: self.phase.is_pinned(),
        }
    }

    fn from_proto(m: pb::Channel) -> Result<Self, DecodeError> {
        let phase = match (m.closing, m.retired, m.pinned) {
            (false, false, false) => ChannelPhase::Open,
            (true, false, pinned) => ChannelPhase::Closing { pinned },
            (false, true, pinned) => ChannelPhase::Retired { pinned },
            flags => return Err(DecodeError::unknown("channel phase", format!("{flags:?}"))),
        };
        Ok(Self {
            phase,
            class: from_proto(m.class)?,
            owner: from_proto(m.owner)?,
            epoch: from_proto(m.epoch)?,
            sealed_through: from_proto(m.sealed_through)?,
            checkpoint: from_proto(m.checkpoint)?,
            flush_seq: from_proto(m.flush_seq)?,
            merge_seq: from_proto(m.merge_seq)?,
            pack_seq: from_proto(m.pack_seq)?,
        })
    }
}

impl Proto<Phase> for IndexPhase {
    fn to_proto(&self) -> Phase {
        match self {
            Self::Clearing { after } => Phase::ClearingAfter(after.clone()),
            Self::Building { through } => Phase::Building(Building {
                through: through.to_proto(),
            }),
            Self::Complete => Phase::Complete(Complete {}),
        }
    }

    fn from_proto(phase: Phase) -> Result<Self, DecodeError> {
        Ok(match phase {
            Phase::ClearingAfter(after) => Self::Clearing { after },
            Phase::Building(m) => Self::Building {
                through: from_proto(m.through)?,
            },
            Phase::Complete(_) => Self::Complete,
        })
    }
}
