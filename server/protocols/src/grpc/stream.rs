//! `millrace.v1.StreamService`: the calls that carry records, and the tail.
//!
//! They are served without generated code, which would copy each message into a buffer of its own, in both directions.
//! On the wire nothing differs.

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use millrace_api::batch::AppendBatch;
use millrace_api::grpc::*;
use millrace_api::limits::GRPC_APPEND_LEN_MAX;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::read;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::error::invalid;
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::reply::{self, Refusal};
use millrace_server_service::access::Access;
use millrace_server_service::operations::Rendering;
use prost::Message;
use tonic::Status;

use super::{SMALL_LEN_MAX, append_session, auto_create, compression, gate, names, read_session};
use crate::revocable::revocable;

/// The full name of the service, as declared in `api/proto`.
pub(super) const NAME: &str = "millrace.v1.StreamService";

type Reply = Result<Response, Refusal>;

pub(super) fn router() -> Router {
    routes(NAME).merge(routes(auto_create::SERVICE))
}

fn routes(service: &str) -> Router {
    let path = |rpc| format!("/{service}/{rpc}");
    Router::new()
        .route(&path("Append"), any(append))
        .route(&path("AppendSession"), any(append_session))
        .route(&path("Read"), any(read))
        .route(&path("ReadSession"), any(read_session))
        .route(&path("CheckTail"), any(check_tail))
}

/// The head of a call that carries records.
fn begin(request: &mut Request) -> Result<Access, Status> {
    let mut access = gate::access(request.extensions_mut())?;
    access.read_key(request.headers())?;
    access.set_stream_config(auto_create::config(request)?);
    Ok(access)
}

async fn append(mut request: Request) -> Reply {
    let access = begin(&mut request)?;
    let request: AppendRequest = Incoming::new(request, GRPC_APPEND_LEN_MAX)?.only().await?;
    let (basin, stream) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
    // The message counts for as long as a part of it lives.
    let batch = decode(request.input.clone()).inspect_err(|_| {
        if let Some(gate) = access.append_gate(&basin, &stream) {
            gate.charge_malformed(request.input.len());
        }
    })?;
    let ack = Some((&access.append(&basin, &stream, batch).await?).into());
    Ok(reply::message(&AppendResponse { ack }))
}

async fn append_session(mut request: Request) -> Reply {
    let access = begin(&mut request)?;
    let requests = Incoming::new(request, GRPC_APPEND_LEN_MAX)?;
    let reply = append_session::reply(&access, requests).await?;
    Ok(revocable(&access, reply))
}

async fn begin_read(
    mut request: Request,
) -> Result<(Access, BasinName, StreamName, read::ReadRequest), Status> {
    let access = begin(&mut request)?;
    let request: ReadRequest = small(request).await?;
    let (basin, stream) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
    let request = read::ReadRequest::try_from(&request).map_err(invalid)?;
    Ok((access, basin, stream, request))
}

async fn read(request: Request) -> Reply {
    let compression = compression::of_response(&request);
    let (access, basin, stream, request) = begin_read(request).await?;
    let mut memory = access.read_memory(Rendering::Protobuf);
    let batch = access.read(&basin, &stream, request, &mut memory).await?;
    let budgeted = access.compression_budget().limit(compression);
    let mut chunks = compression::records(&budgeted, ReadResponse::new(batch.parts, batch.tail));
    memory.until_sent(&mut chunks);
    Ok(compression::declared(compression, reply::chunks(chunks)))
}

async fn read_session(request: Request) -> Reply {
    let compression = compression::of_response(&request);
    let tag = read_session::history_tag(request.headers())?;
    let (access, basin, stream, request) = begin_read(request).await?;
    let session = access.read_session(&basin, &stream, request).await?;
    if let (Some(tag), read::ReadStart::SeqNum(start)) = (tag, request.start) {
        // A clamped start has moved back.
        read_session::check_history(&session.tags(), tag, start.min(session.position()))?;
    }
    let reply = read_session::reply(access.for_session(), session, compression);
    Ok(revocable(&access, reply))
}

async fn check_tail(mut request: Request) -> Reply {
    let mut access = gate::access(request.extensions_mut())?;
    access.set_stream_config(auto_create::config(&request)?);
    let request: CheckTailRequest = small(request).await?;
    let (basin, stream) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
    let tail = Some(access.check_tail(&basin, &stream).await?.into());
    Ok(reply::message(&CheckTailResponse { tail }))
}

/// The one message of a call without records.
pub(super) async fn small<M: Message + Default>(request: Request) -> Result<M, Status> {
    Incoming::new(request, SMALL_LEN_MAX)?.only().await
}

pub(super) fn decode(input: Bytes) -> Result<AppendBatch, ServiceError> {
    AppendBatch::decode(input).map_err(|error| ServiceError::new(error.code(), error.to_string()))
}
