//! The rows of the stream index.

use millrace_api::id::{BasinId, StreamId};

use super::common::{id, id_bytes};
use super::{DecodeError, required};
use crate::pb;
use crate::pb::stream_index_progress::{Building, Complete, Phase};
use crate::record::index::{FirstLink, IndexPhase, IndexProgress, Summary};

pub fn progress_message(progress: &IndexProgress) -> pb::StreamIndexProgress {
    let phase = match &progress.phase {
        IndexPhase::Clearing { after } => Phase::ClearingAfter(after.clone()),
        IndexPhase::Building { through } => Phase::Building(Building {
            through: through.map(|stream| id_bytes(stream.0)),
        }),
        IndexPhase::Complete => Phase::Complete(Complete {}),
    };
    pb::StreamIndexProgress {
        build: progress.build,
        phase: Some(phase),
    }
}

pub fn progress(message: pb::StreamIndexProgress) -> Result<IndexProgress, DecodeError> {
    let phase = match required(message.phase, "phase")? {
        Phase::ClearingAfter(after) => IndexPhase::Clearing { after },
        Phase::Building(building) => {
            let through = building.through.map(|bytes| id(&bytes, "stream id"));
            IndexPhase::Building {
                through: through.transpose()?.map(StreamId),
            }
        }
        Phase::Complete(_) => IndexPhase::Complete,
    };
    Ok(IndexProgress {
        build: message.build,
        phase,
    })
}

pub fn summary_message(summary: &Summary) -> pb::StreamSummary {
    pb::StreamSummary {
        basin: id_bytes(summary.basin.0),
        trim: summary.trim,
        tail: summary.tail,
        stored_bytes: summary.bytes,
        noted_bytes: summary.noted_bytes,
        first: summary.first.map(|first| pb::stream_summary::FirstLink {
            last: first.last,
            appended_before_ms: first.appended_before_ms,
            mostly_trimmed_len: first.mostly_trimmed_len,
        }),
        due_ms: summary.due_ms,
    }
}

pub fn summary(stream: StreamId, message: &pb::StreamSummary) -> Result<Summary, DecodeError> {
    Ok(Summary {
        stream,
        basin: BasinId(id(&message.basin, "basin id")?),
        trim: message.trim,
        tail: message.tail,
        bytes: message.stored_bytes,
        noted_bytes: message.noted_bytes,
        first: message.first.as_ref().map(|first| FirstLink {
            last: first.last,
            appended_before_ms: first.appended_before_ms,
            mostly_trimmed_len: first.mostly_trimmed_len,
        }),
        due_ms: message.due_ms,
    })
}
