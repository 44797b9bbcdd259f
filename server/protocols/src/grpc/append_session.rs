//! An append session over gRPC: numbered inputs and acknowledgements at the same time, on one call.
//!
//! ```text
//!  client   Open ─────► Input 1 ─► Input 2 ─► …      ─► end
//!  server        Opened (writer) ─► Ack 1 ─► Ack 2 ─► OK, or the status of the first failure
//! ```
//!
//! With the writer from `Opened`, a client can resume the session on another connection and send inputs again: each is
//! applied once.

use std::time::Duration;

use axum::response::Response;
use bytes::BytesMut;
use millrace_api::error::ErrorCode;
use millrace_api::grpc::append_session_request::Message as Request;
use millrace_api::grpc::append_session_response::Message as Reply;
use millrace_api::grpc::{
    self, AppendSessionAck, AppendSessionOpened, AppendSessionRequest, AppendSessionResponse,
    OpenAppendSession,
};
use millrace_api::id::{StreamId, WriterId};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::error::status;
use millrace_server_base::rpc::framing::put_message;
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::reply;
use millrace_server_channel::message::AppendAck;
use millrace_server_service::access::{Access, Work};
use millrace_server_service::operations::{SESSION_WINDOW, SessionInput, Writer};
use millrace_server_service::session::append::{self, Protocol};
use tonic::Status;

use super::names;
use super::stream::decode;

/// Time for the first message of a call.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for the first message, opens or resumes the session, and answers with the acknowledgements.
pub(super) async fn reply(
    access: &Access,
    mut requests: Incoming<AppendSessionRequest>,
) -> Result<Response, Status> {
    let open = first(access, &mut requests).await?;
    let (basin, stream) = (names::basin(&open.basin)?, names::stream(&open.stream)?);
    let resumed = open.writer.as_ref().map(writer).transpose()?;
    let (session, writer) = access.open_writer(&basin, &stream, resumed).await?;
    let access = access.for_session();
    Ok(reply::stream(move |output| async move {
        let mut opened = BytesMut::new();
        put(self::opened(&writer), &mut opened);
        output.send(opened.freeze()).await?;
        let mut inputs = Inputs { requests, writer };
        let failed = append::run(&access, &session, &mut inputs, &output).await?;
        Ok(failed.map_or(Ok(()), Err))
    }))
}

async fn first(
    access: &Access,
    requests: &mut Incoming<AppendSessionRequest>,
) -> Result<OpenAppendSession, Status> {
    let first = tokio::select! {
        biased;
        why = access.interrupted(Work::Session) => return Err(status(&why)),
        first = tokio::time::timeout(OPEN_TIMEOUT, requests.next()) => first,
    };
    let first = first.map_err(|_| {
        let message = "timed out waiting for the first message of the append session";
        status(&ServiceError::new(ErrorCode::RequestTimeout, message))
    })?;
    match first?.and_then(|first| first.message) {
        Some(Request::Open(open)) => Ok(open),
        Some(Request::Input(_)) | None => Err(status(&ServiceError::invalid(
            "the first message of an append session must be `open`",
        ))),
    }
}

struct Inputs {
    requests: Incoming<AppendSessionRequest>,
    writer: Writer,
}

impl Inputs {
    fn input(&self, request: AppendSessionRequest) -> Result<SessionInput, Status> {
        let Some(Request::Input(input)) = request.message else {
            return Err(status(&ServiceError::invalid(
                "every message of an append session after the first must be an input",
            )));
        };
        Ok(SessionInput {
            batch: decode(input.input)?,
            number: Some(self.writer.input(input.number, input.acked_through)),
        })
    }
}

impl Protocol for Inputs {
    type Failure = Status;

    async fn next(&mut self) -> Result<Option<SessionInput>, Status> {
        self.requests.next().await?.map(|it| self.input(it)).transpose()
    }

    fn next_received(&mut self) -> Result<Option<SessionInput>, Status> {
        self.requests.decode()?.map(|it| self.input(it)).transpose()
    }

    fn is_malformed(failure: &Status) -> bool {
        failure.code() == tonic::Code::InvalidArgument
    }

    fn put_ack(number: u64, ack: &AppendAck, out: &mut BytesMut) {
        let ack = Some(ack.into());
        put(Reply::Ack(AppendSessionAck { number, ack }), out);
    }
}

fn put(message: Reply, out: &mut BytesMut) {
    let message = Some(message);
    put_message(&AppendSessionResponse { message }, out);
}

fn opened(writer: &Writer) -> Reply {
    Reply::Opened(AppendSessionOpened {
        writer: Some(grpc::Writer {
            id: writer.id.0,
            opened_at: writer.opened_at,
            stream_id: writer.stream.0.to_be_bytes().to_vec().into(),
        }),
        window: SESSION_WINDOW,
    })
}

fn writer(message: &grpc::Writer) -> Result<Writer, Status> {
    let stream_id = <[u8; 16]>::try_from(&message.stream_id[..]);
    match stream_id {
        Ok(stream_id) if message.id != 0 => Ok(Writer {
            id: WriterId(message.id),
            stream: StreamId(u128::from_be_bytes(stream_id)),
            opened_at: message.opened_at,
        }),
        _ => Err(status(&ServiceError::invalid(
            "invalid writer: pass it exactly as the server returned it (id must be nonzero and stream_id \
             must be 16 bytes)",
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_or_a_busy_node_is_no_malformed_input() {
        assert!(Inputs::is_malformed(&status(&ServiceError::invalid(
            "no records"
        ))));
        assert!(!Inputs::is_malformed(&Status::cancelled("reset")));
        let busy = ServiceError::new(ErrorCode::RateLimited, "no memory");
        assert!(!Inputs::is_malformed(&status(&busy)));
    }
}
