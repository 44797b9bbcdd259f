//! What stands between a call's head and its service: authentication, authorization, and the memory of its messages.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use axum::BoxError;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::Extensions;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::Frame;
use millrace_api::s2s::Compression;
use millrace_server_base::memory::{Account, Client, Held, Memory};
use millrace_server_base::rpc::error::status;
use millrace_server_base::rpc::reply::Refusal;
use millrace_server_service::access::{Access, Entrance};
use millrace_server_service::auth;
use millrace_server_service::context::RequestContext;
use tonic::Status;

use super::methods::Method;
use super::{compression, gateway};
use crate::class::Kind;
use crate::forward;
use crate::intake::{BodyBudget, Intake, Messages, Unreceived};
use crate::web::cutoff::{self, Cutoff};
use crate::web::failure::grpc_trailers;

/// For `millrace.v1`. Names are in the messages, so only the operation can be refused before those are read.
pub(super) async fn authorized(
    State((entrance, forwards)): State<(Entrance, bool)>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let (mut parts, body) = request.into_parts();
    if let Err(why) = forward::open_envelope(&entrance, &mut parts).await {
        return Ok(forward::outcome::misdirected(Refusal::from(why).into_response()));
    }
    let method = Method::of(parts.uri.path());
    let operation = method.class.operation;
    let access = entrance.authenticate(&parts, operation).await?;
    // An unknown method is refused without reading a message.
    if let Some(operation) = operation {
        access.authorize(operation, None, None)?;
    }
    let mut request = Request::from_parts(parts, body);
    compression::take(&mut request);
    if method.class.kind == Kind::Append && compression::of(&request) != Compression::None {
        access.check_token_rates()?;
    }
    let (payer, revocation) = (access.payer(), cutoff::revocation(&request));
    let routed = (forwards && entrance.clusters().account()?.is_some()).then(|| Box::new(access.clone()));
    request.extensions_mut().insert(access);
    let next = async |request| match routed {
        Some(access) => Box::pin(gateway::route(&entrance, *access, method.class, request, next))
            .await
            .unwrap_or_else(|why| Refusal::from(why).into_response()),
        None => next.run(request).await,
    };
    let handler = pin!(bounded(entrance.memory(), payer, method, request, next));
    Ok(Cutoff::new(revocation, handler, |why| Refusal::from(why).into_response()).await)
}

/// The caller's access to the service. A handler that is not behind [`authorized`] gets none.
pub(super) fn access(extensions: &mut Extensions) -> Result<Access, Status> {
    extensions.remove().ok_or_else(|| auth::missing().into())
}

/// The same with the message, for generated services.
pub(super) fn unpack<M>(mut request: tonic::Request<M>) -> Result<(Access, M), Status> {
    Ok((access(request.extensions_mut())?, request.into_inner()))
}

/// For the services that need no token.
pub(super) async fn open(State(memory): State<Memory>, request: Request, next: Next) -> Response {
    let client = RequestContext::of(request.extensions()).client();
    let method = Method::of(request.uri().path());
    bounded(&memory, client, method, request, |request| next.run(request)).await
}

async fn bounded<F: Future<Output = Response>>(
    memory: &Memory,
    client: Client,
    method: Method,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let (framing, is_counted) = (method.request_framing(), method.has_long_replies());
    let budget = BodyBudget::new(memory, client, request.extensions());
    let compression = compression::of(&request);
    let messages = |body| Messages::new(Intake::new(&budget, body), framing).decompressing(compression);
    let request = request.map(|body| in_whole_messages(messages(body)));
    let response = next(request).await;
    if !is_counted {
        return response;
    }
    let account = memory.responses.of(client);
    response.map(|body| Body::new(Counted { body, account }))
}

fn in_whole_messages(messages: Messages) -> Body {
    Body::from_stream(futures::stream::try_unfold(messages, |mut messages| async move {
        let next = messages.next().await;
        match next {
            Ok(whole) => Ok(whole.map(|whole| (whole, messages))),
            Err(Unreceived::Broken(error)) => Err(error.into_inner()),
            Err(Unreceived::Refused(error)) => Err(BoxError::from(status(&error))),
        }
    }))
}

/// A reply whose messages count until they are sent. It ends with an error if there is no memory for one.
struct Counted {
    body: Body,
    account: Account,
}

impl http_body::Body for Counted {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            other => return Poll::Ready(other),
        };
        if let Some(Err(error)) = frame.data_mut().map(|data| Held::now(&self.account, data)) {
            self.body = Body::empty();
            frame = Frame::trailers(grpc_trailers(&status(&error)));
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use millrace_server_base::memory::Sizes;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn a_long_reply_counts_until_it_is_dropped_and_is_refused_beyond_the_share() {
        let memory = Memory::new(Sizes {
            responses: 100_000,
            ..Sizes::default()
        });
        let reply = || Counted {
            body: Body::from(vec![7; 40_000]),
            account: memory.responses.of(Client::Local),
        };
        let unread = reply().frame().await.unwrap().unwrap();
        assert!(unread.is_data() && memory.responses.used() >= 40_000);
        let refused = reply().frame().await.unwrap().unwrap();
        let status = Status::from_header_map(refused.trailers_ref().unwrap()).unwrap();
        assert_eq!(status.code(), Code::Unavailable);
        drop(unread);
        assert_eq!(memory.responses.used(), 0);
    }
}
