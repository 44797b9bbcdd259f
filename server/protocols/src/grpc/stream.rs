//! `millrace.v1.StreamService`: the calls that carry records, and the tail.
//!
//! They are served without generated code, which would copy each message into a buffer of its own, in both directions.
//! On the wire nothing differs.

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use millrace_api::batch::AppendBatch;
use millrace_api::grpc::*;
use millrace_api::limits::GRPC_APPEND_LEN_MAX;
use millrace_api::read;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::error::{invalid, status};
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::reply::{self, Refusal};
use millrace_server_service::access::Entrance;
use millrace_server_service::cipher::RequestKey;
use millrace_server_service::operations::{Intent, Rendering};
use prost::Message;
use tonic::Status;

use super::auto_create::{self, AutoCreate};
use super::{SMALL_LEN_MAX, append_session, compression, names, read_session};
use crate::revocable::revocable;

/// The full name of the service, as declared in `api/proto`.
pub(super) const NAME: &str = "millrace.v1.StreamService";

type Reply = Result<Response, Refusal>;

pub(super) fn router(entrance: Entrance) -> Router {
    routes(NAME)
        .merge(routes(auto_create::SERVICE))
        .with_state(entrance)
}

fn routes(service: &str) -> Router<Entrance> {
    let path = |rpc| format!("/{service}/{rpc}");
    Router::new()
        .route(&path("Append"), any(append))
        .route(&path("AppendSession"), any(append_session))
        .route(&path("Read"), any(read))
        .route(&path("ReadSession"), any(read_session))
        .route(&path("CheckTail"), any(check_tail))
}

async fn append(State(entrance): State<Entrance>, request: Request) -> Reply {
    let frontend = entrance.admitted(request.extensions()).map_err(Status::from)?;
    let (caller, key) = (frontend.caller(request.headers()), key(&request)?);
    let create = AutoCreate::of(&request)?;
    let request: AppendRequest = Incoming::new(request, GRPC_APPEND_LEN_MAX)?.only().await?;
    let (basin, stream) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
    // The message counts for as long as a part of it lives.
    let batch = decode(request.input.clone()).map_err(|e| status(&e))?;
    create
        .apply(&frontend, &basin, &stream, Intent::Append, Some(&key))
        .await?;
    let ack = frontend.append_for(caller, &key, &basin, &stream, batch).await;
    Ok(reply::message(&AppendResponse {
        ack: Some((&ack.map_err(|e| status(&e))?).into()),
    }))
}

async fn append_session(State(entrance): State<Entrance>, request: Request) -> Reply {
    let frontend = entrance.admitted(request.extensions()).map_err(Status::from)?;
    let (caller, key) = (frontend.caller(request.headers()), key(&request)?);
    let create = AutoCreate::of(&request)?;
    let requests = Incoming::new(request, GRPC_APPEND_LEN_MAX)?;
    let reply = append_session::reply(frontend.clone(), requests, caller, key, create).await?;
    Ok(revocable(&frontend, reply))
}

async fn read(State(entrance): State<Entrance>, request: Request) -> Reply {
    let frontend = entrance.admitted(request.extensions()).map_err(Status::from)?;
    let (caller, key) = (frontend.caller(request.headers()), key(&request)?);
    let create = AutoCreate::of(&request)?;
    let compression = compression::of(&request);
    let request: ReadRequest = small(request).await?;
    let (basin, stream) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
    let request = read::ReadRequest::try_from(&request).map_err(invalid)?;
    create
        .apply(&frontend, &basin, &stream, Intent::Read, Some(&key))
        .await?;
    let mut memory = frontend.read_memory(Rendering::Protobuf);
    let batch = frontend
        .read_for(caller, &key, &basin, &stream, request, &mut memory)
        .await;
    let batch = batch.map_err(|e| status(&e))?;
    let mut chunks = compression::records(compression, ReadResponse::new(batch.parts, batch.tail));
    memory.until_sent(&mut chunks);
    Ok(compression::declared(compression, reply::chunks(chunks)))
}

async fn read_session(State(entrance): State<Entrance>, request: Request) -> Reply {
    let frontend = entrance.admitted(request.extensions()).map_err(Status::from)?;
    let (caller, key) = (frontend.caller(request.headers()), key(&request)?);
    let create = AutoCreate::of(&request)?;
    let compression = compression::of(&request);
    let request: ReadRequest = small(request).await?;
    let (basin, stream) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
    let request = read::ReadRequest::try_from(&request).map_err(invalid)?;
    create
        .apply(&frontend, &basin, &stream, Intent::Read, Some(&key))
        .await?;
    let session = frontend.read_session_for(caller, &key, &basin, &stream, request);
    let session = session.await.map(Box::new).map_err(|e| status(&e))?;
    Ok(revocable(
        &frontend,
        read_session::reply(frontend.clone(), session, compression),
    ))
}

async fn check_tail(State(entrance): State<Entrance>, request: Request) -> Reply {
    let frontend = entrance.admitted(request.extensions()).map_err(Status::from)?;
    let create = AutoCreate::of(&request)?;
    let request: CheckTailRequest = small(request).await?;
    let (basin, stream) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
    create.apply_for_check_tail(&frontend, &basin, &stream).await?;
    let tail = frontend.check_tail(&basin, &stream).await;
    Ok(reply::message(&CheckTailResponse {
        tail: Some(tail.map_err(|e| status(&e))?.into()),
    }))
}

/// The client's key, from the call's metadata.
fn key(request: &Request) -> Result<RequestKey, Status> {
    RequestKey::of(request.headers()).map_err(|error| status(&error))
}

/// The one message of a call without records.
async fn small<M: Message + Default>(request: Request) -> Result<M, Status> {
    Incoming::new(request, SMALL_LEN_MAX)?.only().await
}

pub(super) fn decode(input: Bytes) -> Result<AppendBatch, ServiceError> {
    AppendBatch::decode(input).map_err(|error| ServiceError::new(error.code(), error.to_string()))
}
