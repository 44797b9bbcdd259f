//! A read session over gRPC: batches and heartbeats, until the client leaves or the session ends.

use axum::response::Response;
use bytes::Bytes;
use millrace_api::grpc::ReadResponse;
use millrace_api::s2s::Compression;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::error::status;
use millrace_server_base::rpc::reply;
use millrace_server_service::access::Access;
use millrace_server_service::operations::types::ReadEvent;
use millrace_server_service::operations::{Form, ReadSession, Rendering};
use millrace_server_service::session::read::{self, Encode};

use super::compression;

/// The events of the session. Ends with `OK` if the session ended as requested.
pub(super) fn reply(frontend: Access, session: Box<ReadSession>, compression: Compression) -> Response {
    let reply = reply::stream(move |output| async move {
        let failed = read::run(&frontend, session, &output, Messages(compression)).await?;
        Ok(failed.map_or(Ok(()), |error| Err(status(&error))))
    });
    compression::declared(compression, reply)
}

#[derive(Clone, Copy)]
struct Messages(Compression);

impl Encode for Messages {
    const RENDERING: Rendering = Rendering::Protobuf;

    fn form(&self) -> Form {
        match self.0 {
            Compression::None => Form::Grpc,
            Compression::Zstd => Form::GrpcZstd,
            Compression::Gzip => Form::GrpcGzip,
        }
    }

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError> {
        Ok(compression::records(self.0, message(event)))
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
