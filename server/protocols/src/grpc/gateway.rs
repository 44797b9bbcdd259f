//! Sends gRPC calls to the cluster that they belong to. The basin is in their first message.

use axum::body::{Body, BodyDataStream};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use futures::stream::Fuse;
use futures::{StreamExt, stream};
use millrace_api::name::BasinName;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::framing::{HEAD_LEN, message_len};
use millrace_server_service::access::{Access, Entrance, Work};
use prost::Message;

use super::compression;
use crate::class::{Kind, RequestClass, Scope};
use crate::forward::place::{self, Place};
use crate::forward::{self, Route, Target};

/// Every request has its basin in this field, or the message that opens an append session.
#[derive(Message)]
struct FirstField {
    #[prost(bytes = "bytes", tag = "1")]
    value: Bytes,
}

/// The request's body yields whole messages.
pub(super) async fn route(
    entrance: &Entrance,
    access: Access,
    class: RequestClass,
    request: Request,
    handler: Next,
) -> Result<Response, ServiceError> {
    let (kind, encoding) = (class.kind, compression::of(&request));
    let (mut parts, mut body) = request.into_parts();
    let target = match class.scope {
        Scope::Home => Target::Home,
        Scope::BasinInMessage => {
            let (first, rest) = first_message(&access, kind, body).await?;
            let basin = first.as_ref().and_then(|it| basin(it.as_ref().ok()?, kind));
            body = Body::from_stream(stream::iter(first).chain(rest));
            basin.map_or(Target::Anywhere, Target::Basin)
        }
        _ => Target::Anywhere,
    };
    let place = match place::local(entrance, || Some(target.clone()))? {
        Some(local) => Place::Local(local),
        None => Box::pin(place::find(entrance, &access, &target, &parts)).await?,
    };
    let peer = match place {
        Place::Local(local) => {
            let response = handler.run(Request::from_parts(parts, body)).await;
            return local.confirm(entrance, response).await;
        }
        Place::Remote(peer) => peer,
    };
    // It also selects the encoding of the replies.
    parts.headers.extend(
        compression::declared(encoding, Response::default())
            .into_parts()
            .0
            .headers,
    );
    let route = Route {
        peer,
        target,
        class,
        origin: None,
        default_basin: None,
    };
    if kind.is_repeatable() {
        let (first, rest) = first_message(&access, kind, body).await?;
        body = match (
            first,
            first_message(&access, kind, Body::from_stream(rest)).await?.0,
        ) {
            (Some(Ok(only)), None) => {
                return Box::pin(forward::read(entrance, access, route, parts, only)).await;
            }
            // The other cluster refuses it.
            (first, second) => Body::from_stream(stream::iter(first.into_iter().chain(second))),
        };
    }
    Box::pin(forward::send(
        entrance,
        access,
        route,
        Request::from_parts(parts, body),
    ))
    .await
}

/// Also returns the rest of the body.
async fn first_message(
    access: &Access,
    kind: Kind,
    body: Body,
) -> Result<(Option<Result<Bytes, axum::Error>>, Fuse<BodyDataStream>), ServiceError> {
    let mut rest = body.into_data_stream().fuse();
    tokio::select! {
        biased;
        first = rest.next() => Ok((first, rest)),
        () = access.stopping(Work::Session), if kind == Kind::AppendSession => Err(ServiceError::draining()),
        () = access.stopping(Work::Request) => Err(ServiceError::draining()),
    }
}

fn basin(messages: &Bytes, kind: Kind) -> Option<BasinName> {
    let message = messages.get(HEAD_LEN..HEAD_LEN + message_len(messages.first_chunk()?))?;
    let mut field = FirstField::decode(messages.slice_ref(message)).ok()?.value;
    if kind == Kind::AppendSession {
        field = FirstField::decode(field).ok()?.value;
    }
    BasinName::new(str::from_utf8(&field).ok()?).ok()
}
