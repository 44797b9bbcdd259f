//! A read session as server-sent events, for browsers.
//!
//! A reader that began at the tail of an empty stream also resumes with a `reset`. A read with `count`, `bytes` or
//! `until` that matches no record of the new stream stops without one.

use axum::extract::Query;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use bytes::Bytes;
use futures::FutureExt;
use millrace_api::json::Format;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::read::{ReadRequest, ReadStart};
use millrace_api::sse::{self, LastEventId, Ping};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::{Broken, Output};
use millrace_server_service::access::{Access, Work};
use millrace_server_service::operations::types::{ReadEvent, RecordBatch};
use millrace_server_service::operations::{Form, ReadSession, Rendering, SharedBatch};
use millrace_server_service::session::read::{self, Encode};
use tokio::time::{Instant, timeout_at};

use super::read::{json_capacity, parts};
use super::{headers, links};
use crate::class::Framing;
use crate::web::failure::{Failure, error_event};

/// The ID of the last event that a returning client has seen. `EventSource` polyfills send it in the query.
pub(super) fn last_event_id(request: &Parts) -> Result<Option<LastEventId>, Failure> {
    if let Some(id) = headers::last_event_id(&request.headers)? {
        return Ok(Some(id));
    }
    let given = last_event_id_in_query(request)?;
    given
        .map(|(name, id)| {
            id.parse()
                .map_err(|error| Failure::bad_query(format!("invalid {name}: {error}")))
        })
        .transpose()
}

/// The parameter's name and value.
pub(super) fn last_event_id_in_query(request: &Parts) -> Result<Option<(String, String)>, Failure> {
    let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(&request.uri)
        .map_err(|rejection| Failure::bad_query(rejection.body_text()))?;
    Ok(pairs
        .into_iter()
        .rfind(|(name, id)| matches!(&**name, "lastEventId" | "evs_last_event_id") && !id.is_empty()))
}

/// Whether the request can be from a browser's `EventSource`, which treats event IDs as opaque. S2's clients may parse them.
pub(super) fn is_event_source(request: &Parts) -> bool {
    let has = |name| request.headers.contains_key(name);
    links::credential(&request.uri).is_some() || !(has(AUTHORIZATION) || has(headers::BASIN))
}

/// Opens the session after the event `seen`. If that was an event of an earlier stream of this name, or was lost by a restore,
/// the session starts at the first record instead, and the flag is set.
pub(super) async fn open(
    access: &Access,
    basin: &BasinName,
    stream: &StreamName,
    request: ReadRequest,
    seen: Option<LastEventId>,
) -> Result<(Box<ReadSession>, bool), ServiceError> {
    let resumed = access
        .read_session(basin, stream, seen.map_or(request, |seen| request.resume(seen)))
        .await;
    let Some((tag, next)) = seen.and_then(|seen| Some((seen.stream_tag?, seen.seq_num.saturating_add(1))))
    else {
        return Ok((resumed?, false));
    };
    let past_tail = match resumed {
        Ok(session) if session.tags().continues(tag, next) => return Ok((session, false)),
        Ok(session) => {
            // It counts against the caller's limit on sessions.
            drop(session);
            None
        }
        Err(error @ ServiceError::ReadPastTail { .. }) => Some(error),
        Err(error) => return Err(error),
    };
    let start = ReadStart::SeqNum(0);
    let session = access
        .read_session(basin, stream, ReadRequest { start, ..request })
        .await?;
    match past_tail {
        Some(error) if session.tags().continues(tag, next) => Err(error),
        _ => Ok((session, true)),
    }
}

/// Writes events. Counts what was sent since the client's first request, over its reconnections.
#[derive(Clone, Copy)]
pub(super) struct Events {
    format: Format,
    count: u64,
    bytes: u64,
    /// Part of every event ID, if set.
    pub stream_tag: Option<u64>,
    /// Whether the response starts with a `reset` event.
    pub is_reset: bool,
    /// Where a read relative to the tail has started, until an event has said so.
    pub start: Option<SeqNum>,
}

impl Events {
    pub fn new(format: Format, seen: Option<LastEventId>) -> Self {
        Self {
            format,
            count: seen.map_or(0, |seen| seen.count),
            bytes: seen.map_or(0, |seen| seen.bytes),
            stream_tag: None,
            is_reset: false,
            start: None,
        }
    }

    /// Returns the ID of the batch's event.
    fn count_batch(&mut self, seq_num: SeqNum, count: usize, metered_bytes: usize) -> LastEventId {
        self.count = self.count.saturating_add(count as u64);
        self.bytes = self.bytes.saturating_add(metered_bytes as u64);
        LastEventId {
            seq_num,
            count: self.count,
            bytes: self.bytes,
            stream_tag: self.stream_tag,
        }
    }

    fn write(&mut self, event: ReadEvent) -> Result<Bytes, ServiceError> {
        let mut out = Vec::new();
        if let Some((start, tag)) = self.start.take().zip(self.stream_tag)
            && !matches!(event, ReadEvent::Batch(_))
        {
            // Without an ID, a reconnection would start at a later tail. No stream has the tag 0, so that resumes at 0.
            let (seq_num, tag) = start.checked_sub(1).map_or((0, 0), |last| (last, tag));
            let id = LastEventId {
                seq_num,
                count: 0,
                bytes: 0,
                stream_tag: Some(tag),
            };
            out.extend_from_slice(format!("id: {id}\n").as_bytes());
        }
        match event {
            ReadEvent::Batch(batch) => {
                let id = self.count_batch(batch.last_seq_num, batch.count, batch.metered_bytes);
                out.reserve(json_capacity(&batch));
                sse::write_batch(&mut out, id, parts(&batch), batch.tail, self.format)?;
                out.shrink_to_fit();
            }
            ReadEvent::KeepAlive { now_ms } => ping(now_ms, None, &mut out),
            ReadEvent::Heartbeat { tail, now_ms } => ping(now_ms, Some(tail), &mut out),
        }
        Ok(out.into())
    }
}

fn ping(timestamp: u64, tail: Option<StreamPosition>, out: &mut Vec<u8>) {
    sse::write_ping(out, &Ping { timestamp, tail });
}

impl Encode for Events {
    const RENDERING: Rendering = Rendering::Json;

    fn form(&self) -> Form {
        match self.format {
            Format::Raw => Form::EventsRaw,
            Format::Base64 => Form::EventsBase64,
        }
    }

    fn encode_shared(&mut self, batch: RecordBatch) -> Result<Vec<Bytes>, ServiceError> {
        let mut out = Vec::with_capacity(json_capacity(&batch));
        sse::write_batch_data(&mut out, parts(&batch), batch.tail, self.format)?;
        out.shrink_to_fit();
        Ok(vec![out.into()])
    }

    fn prefix(&mut self, batch: &SharedBatch) -> Option<Bytes> {
        let id = self.count_batch(batch.last_seq_num, batch.count, batch.metered_bytes);
        Some(sse::batch_head(id).into())
    }

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError> {
        Ok(vec![self.write(event)?])
    }
}

/// Writes `first`, then the events of the session, then the mark of a clean end. A failure is an event of its own,
/// without that mark.
pub(super) async fn run(
    frontend: Box<Access>,
    mut session: Box<ReadSession>,
    first: Option<Box<ReadEvent>>,
    mut events: Events,
    output: Output,
) -> Result<(), Broken> {
    let began = Instant::now();
    if events.is_reset {
        output.send(sse::RESET_EVENT.into()).await?;
    }
    if let Some(event) = first {
        match read::encode(&mut session, &mut events, *event) {
            Ok(chunks) => {
                for chunk in chunks {
                    output.send(chunk).await?;
                }
            }
            Err(error) => {
                frontend.session_failed((&error).into());
                return output.send(error_event(&error)).await;
            }
        }
    }
    match read::run(&frontend, session, &output, events).await? {
        None => output.send(done()).await,
        Some(error) => {
            if frontend.stopping(Work::Session).now_or_never().is_some() {
                let _ = Box::pin(timeout_at(
                    began + Framing::Events.lifetime_min(),
                    frontend.interrupted(Work::Request),
                ))
                .await;
            }
            frontend.session_failed((&error).into());
            output.send(error_event(&error)).await
        }
    }
}

fn done() -> Bytes {
    let mut out = Vec::new();
    sse::write_done(&mut out);
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_event_has_the_id_that_the_session_would_write_itself() {
        let mut alone = Events::new(Format::Raw, Some("9,4,70".parse().unwrap()));
        alone.stream_tag = Some(77);
        let mut follower = alone;
        for (last_seq_num, count, metered_bytes, id) in
            [(12, 3, 30, "12,7,100,s77"), (14, 2, 21, "14,9,121,s77")]
        {
            let batch = || RecordBatch {
                count,
                metered_bytes,
                last_seq_num,
                tail: Some(StreamPosition::new(last_seq_num + 1, 5)),
                ..RecordBatch::default()
            };
            let shared = SharedBatch {
                chunks: Events::new(Format::Raw, None).encode_shared(batch()).unwrap(),
                count,
                metered_bytes,
                last_seq_num,
            };
            let head = follower.prefix(&shared).unwrap();
            assert_eq!(head, format!("event: batch\nid: {id}\ndata: "));
            let own = alone.encode(ReadEvent::Batch(batch())).unwrap();
            assert_eq!([head, shared.chunks.concat().into()].concat(), own.concat());
        }
    }
}
