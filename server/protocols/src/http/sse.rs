//! A read session as server-sent events, for browsers.

use bytes::Bytes;
use millrace_api::json::Format;
use millrace_api::position::StreamPosition;
use millrace_api::sse::{self, LastEventId, Ping};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::{Broken, Output};
use millrace_server_service::access::Access;
use millrace_server_service::operations::types::ReadEvent;
use millrace_server_service::operations::{Form, ReadSession, Rendering};
use millrace_server_service::session::read::{self, Encode};

use super::read::{json_capacity, parts};
use crate::web::failure::error_body;

/// Writes events. Counts what was sent since the client's first request, over its reconnections.
pub(super) struct Events {
    format: Format,
    count: u64,
    bytes: u64,
}

impl Events {
    pub fn new(format: Format, seen: Option<LastEventId>) -> Self {
        Self {
            format,
            count: seen.map_or(0, |seen| seen.count),
            bytes: seen.map_or(0, |seen| seen.bytes),
        }
    }

    fn write(&mut self, event: ReadEvent) -> Result<Bytes, ServiceError> {
        let mut out = Vec::new();
        match event {
            ReadEvent::Batch(batch) => {
                self.count = self.count.saturating_add(batch.count as u64);
                self.bytes = self.bytes.saturating_add(batch.metered_bytes as u64);
                let id = LastEventId {
                    seq_num: batch.last_seq_num,
                    count: self.count,
                    bytes: self.bytes,
                };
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

    /// None: every event contains how much its client has received before.
    fn form(&self) -> Option<Form> {
        None
    }

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError> {
        Ok(vec![self.write(event)?])
    }
}

/// Writes `first`, then the events of the session, then the mark of a clean end. A failure is an event of its own,
/// without that mark.
pub(super) async fn run(
    frontend: Access,
    mut session: Box<ReadSession>,
    first: Option<ReadEvent>,
    mut events: Events,
    output: Output,
) -> Result<(), Broken> {
    if let Some(event) = first {
        match read::encode(&mut session, &mut events, event) {
            Ok(chunks) => {
                for chunk in chunks {
                    output.send(chunk).await?;
                }
            }
            Err(error) => {
                frontend.session_failed((&error).into());
                return output.send(failed(&error)).await;
            }
        }
    }
    match read::run(&frontend, session, &output, events).await? {
        None => output.send(done()).await,
        Some(error) => {
            frontend.session_failed((&error).into());
            output.send(failed(&error)).await
        }
    }
}

fn done() -> Bytes {
    let mut out = Vec::new();
    sse::write_done(&mut out);
    out.into()
}

fn failed(error: &ServiceError) -> Bytes {
    let mut out = Vec::new();
    sse::write_error(&mut out, &error_body(error));
    out.into()
}
