//! What an operator is told of streams that move.

use millrace_api::id::{ChannelId, StreamId};
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::error::StoreError;
use millrace_raft::reader::StateReader;
use millrace_server_channel::message::Refusal;
use millrace_server_cluster::leader::balance::{Change, Entry, Outcome};
use tonic::Status;

use crate::admin::pb::{self, MoveStreamRequest};

/// The stream, and the channel that it is on.
pub fn find(state: &StateReader, request: &MoveStreamRequest) -> Result<(StreamId, ChannelId), Status> {
    let invalid = |error: &dyn std::fmt::Display| Status::invalid_argument(error.to_string());
    let basin = BasinName::new(request.basin.clone()).map_err(|error| invalid(&error))?;
    let name = StreamName::new(request.stream.clone()).map_err(|error| invalid(&error))?;
    let found = state.at_once(|state| {
        let found = state.basin(&basin)?.map(|basin| state.stream(basin.id, &name));
        let target = state.channel(ChannelId(request.channel))?;
        Ok((found.transpose()?.flatten(), target))
    });
    let (stream, target) = found.map_err(|error: StoreError| Status::internal(error.to_string()))?;
    let stream = stream.ok_or_else(|| Status::not_found("stream not found"))?;
    if target.is_none() {
        let why = format!(
            "channel {} not found; list the channels with `millrace cluster channels`",
            request.channel
        );
        return Err(Status::failed_precondition(why));
    }
    if let Some(target) = target.filter(|target| !target.phase.is_open()) {
        let (channel, phase) = (target.channel, target.phase.name());
        return Err(Status::failed_precondition(format!(
            "channel {channel} is {phase}; choose another, or run `millrace cluster reopen {channel}`"
        )));
    }
    let open = stream.open.ok_or_else(|| {
        Status::failed_precondition(
            "the stream is dormant: it is not assigned to a channel until it is next used",
        )
    })?;
    Ok((stream.id, open.channel))
}

/// What was done, with the names of the stream if it is still there.
pub fn named(state: &StateReader, entry: Entry) -> Result<pb::MovedStream, StoreError> {
    let told = pb::MovedStream {
        at_ms: entry.at_ms,
        why: entry.why,
        ..pb::MovedStream::default()
    };
    let (id, from, to, outcome) = match entry.change {
        Change::Stream {
            stream,
            from,
            to,
            outcome,
        } => (stream, from, to, outcome),
        Change::Closing { channel, is_advice } => {
            return Ok(pb::MovedStream {
                from: channel.0,
                outcome: Some(if is_advice {
                    pb::moved_stream::Outcome::Advised(true)
                } else {
                    pb::moved_stream::Outcome::Closing(true)
                }),
                ..told
            });
        }
        Change::Reopened(channel) => {
            return Ok(pb::MovedStream {
                to: channel.0,
                outcome: Some(pb::moved_stream::Outcome::Reopened(true)),
                ..told
            });
        }
        Change::Channel(created) => {
            return Ok(pb::MovedStream {
                to: created.map_or(0, |channel| channel.0),
                outcome: Some(match created {
                    Some(_) => pb::moved_stream::Outcome::Created(true),
                    None => pb::moved_stream::Outcome::Advised(true),
                }),
                ..told
            });
        }
    };
    let stream = state.stream_by_id(id)?;
    let basin = match &stream {
        Some(stream) => state.at_once(|state| state.basin_by_id(stream.basin))?,
        None => None,
    };
    Ok(pb::MovedStream {
        id: id.to_string(),
        basin: basin.map(|basin| basin.name.to_string()).unwrap_or_default(),
        stream: stream.map(|stream| stream.name.to_string()).unwrap_or_default(),
        from: from.0,
        to: to.0,
        outcome: Some(match outcome {
            Outcome::Advised => pb::moved_stream::Outcome::Advised(true),
            Outcome::Moved(stood_still) => {
                let micros = u64::try_from(stood_still.as_micros());
                pb::moved_stream::Outcome::StoodStillUs(micros.unwrap_or(u64::MAX))
            }
            Outcome::NotMoved(why) => pb::moved_stream::Outcome::NotMoved(why),
        }),
        ..told
    })
}

pub fn refused(refusal: Refusal) -> Status {
    match refusal {
        refused if refused.is_elsewhere() => Status::unavailable(refused.to_string()),
        Refusal::Unknown => Status::unknown(
            "the channel stopped during the move, so the outcome is unknown; check with `millrace cluster \
             streams`",
        ),
        refused => Status::failed_precondition(refused.to_string()),
    }
}
