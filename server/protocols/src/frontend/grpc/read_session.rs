//! A read session over gRPC: batches and heartbeats, until the client leaves or the session ends.

use axum::response::Response;
use bytes::Bytes;
use millrace_api::grpc::ReadResponse;

use crate::error::ServiceError;
use crate::frontend::access::Access;
use crate::frontend::service::types::ReadEvent;
use crate::frontend::service::{Form, ReadSession, Rendering};
use crate::frontend::session::read::{self, Encode};
use crate::rpc::error::status;
use crate::rpc::reply::{self, read_chunks};

/// The events of the session. Ends with `OK` if the session ended as requested.
pub(super) fn reply(frontend: Access, session: Box<ReadSession>) -> Response {
    reply::stream(|output| async move {
        let failed = read::run(&frontend, session, &output, Messages).await?;
        Ok(failed.map_or(Ok(()), |error| Err(status(&error))))
    })
}

struct Messages;

impl Encode for Messages {
    const RENDERING: Rendering = Rendering::Protobuf;

    fn form(&self) -> Option<Form> {
        Some(Form::Grpc)
    }

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError> {
        Ok(read_chunks(message(event)))
    }
}

fn message(event: ReadEvent) -> ReadResponse {
    match event {
        ReadEvent::Batch(batch) => ReadResponse::new(batch.parts, batch.tail),
        ReadEvent::Heartbeat { tail, .. } => ReadResponse::new(Vec::new(), Some(tail)),
        // An empty message: clients take a silent session for a broken one.
        ReadEvent::KeepAlive { .. } => ReadResponse::default(),
    }
}
