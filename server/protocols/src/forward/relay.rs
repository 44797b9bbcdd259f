//! Moves the bodies of one forwarded request, in a task of its own.
//!
//! - A response is taken out of its connection as it arrives, and counts for its client. Its window reopens only as
//!   the client reads.
//! - A failure between two messages becomes the session's error. Anywhere else it breaks the response off.
//! - When this node stops, an append session sends no further input, and ends once the rest is acknowledged.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures::{FutureExt, stream};
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use http_body::Frame;
use http_body_util::StreamBody;
use millrace_api::error::ErrorCode;
use millrace_api::name::LocationName;
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Held, Lease};
use millrace_server_base::rpc::error::status;
use millrace_server_service::access::Access;
use millrace_server_service::clusters::{OpenRequest, Pool};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::boundary::Boundary;
use super::{Framing, Kind, Shape, Target, UNRESPONSIVE, not_applied, outcome};
use crate::grpc::trailers;
use crate::http::frames;
use crate::intake::{Intake, Unreceived};

/// The other cluster has this long to end a request whose token is no longer valid here.
const REVOCATION_GRACE: Duration = Duration::from_secs(2);

type Output = mpsc::Sender<Result<Frame<Bytes>, ServiceError>>;
/// The response's head, and whether it has no body.
type Head = Result<(Response<()>, bool), ServiceError>;
/// The response's trailers.
type End = Result<Option<HeaderMap>, ServiceError>;

pub(super) struct Relay {
    pub access: Access,
    pub pool: Arc<Pool>,
    pub location: LocationName,
    pub shape: Shape,
    pub target: Target,
    pub _lease: Lease,
}

/// The part of a response that the client has not taken yet.
struct Unsent {
    bytes: BytesMut,
    lease: Lease,
    boundary: Option<Boundary>,
}

impl Unsent {
    fn take(&mut self) -> Frame<Bytes> {
        Frame::data(Held::new(self.lease.take()).attach(std::mem::take(&mut self.bytes).freeze()))
    }
}

impl Relay {
    /// Dropping this future or the response cancels the request.
    pub async fn start(self, request: OpenRequest, intake: Option<Intake>) -> Result<Response, ServiceError> {
        let ((head, answered), (output, mut frames)) = (oneshot::channel(), mpsc::channel(1));
        let task = AbortOnDropHandle::new(tokio::spawn(self.run(request, intake, head, output)));
        let (response, is_empty) = answered
            .await
            .map_err(|_| ServiceError::new(ErrorCode::Other, "this node is stopping"))??;
        let frames = stream::poll_fn(move |cx| {
            let _task = &task;
            frames.poll_recv(cx)
        });
        Ok(response.map(|()| {
            if is_empty {
                Body::empty()
            } else {
                Body::new(StreamBody::new(frames))
            }
        }))
    }

    async fn run(
        self,
        mut request: OpenRequest,
        intake: Option<Intake>,
        head: oneshot::Sender<Head>,
        output: Output,
    ) {
        let (mut head, mut cut) = (Some(head), None);
        let mut unsent = Unsent {
            bytes: BytesMut::new(),
            lease: self.access.responses().lease(),
            boundary: None,
        };
        let mut ended = tokio::select! {
            biased;
            Err(error) = self.upload(intake, &mut request.body, &mut cut) => Err(error),
            ended = self.download(&mut request.response, &mut head, &mut unsent, &output) => ended,
            error = self.revoked() => Err(error),
            () = self.pool.unresponsive() => Err(self.lost(UNRESPONSIVE)),
        };
        drop(request);
        if let Some(head) = head {
            let _ = head.send(Err(ended.expect_err("a response begins with its head")));
            return;
        }
        let has_succeeded = |trailers: &Option<HeaderMap>| {
            trailers
                .as_ref()
                .is_none_or(|it| it.get("grpc-status").is_some_and(|it| it == "0"))
        };
        match (&unsent.boundary, cut) {
            (Some(boundary), _) if boundary.is_terminal() && boundary.is_reached() => ended = Ok(None),
            (Some(_), Some(why)) if ended.as_ref().is_ok_and(has_succeeded) => ended = why,
            _ => {}
        }
        if !unsent.bytes.is_empty() {
            let _ = output.send(Ok(unsent.take())).await;
        }
        let last = match ended {
            Ok(None) => return,
            Ok(Some(trailers)) => Ok(Frame::trailers(trailers)),
            Err(error) => {
                self.access.session_failed((&error).into());
                error_frame(
                    error,
                    self.shape
                        .framing
                        .filter(|_| unsent.boundary.is_some_and(|it| it.is_reached())),
                )
            }
        };
        let _ = output.send(last).await;
    }

    /// Fails only because of the client. If the other cluster takes no more, its response says why.
    /// If it ends a session's input early, `cut` is what follows the last acknowledgement.
    async fn upload(
        &self,
        intake: Option<Intake>,
        to: &mut SendStream<Bytes>,
        cut: &mut Option<End>,
    ) -> Result<(), ServiceError> {
        let Some(mut intake) = intake else { return Ok(()) };
        let mut boundary = self
            .shape
            .framing
            .filter(|_| self.shape.kind == Kind::AppendSession)
            .map(Boundary::new);
        let (mut drained, mut stops) = (pin!(self.access.drained()), false);
        let mut has_sent = false;
        loop {
            if stops && !has_sent {
                return Err(ServiceError::draining());
            }
            if stops && boundary.as_ref().is_some_and(Boundary::is_reached) {
                *cut = Some(Err(ServiceError::draining()));
                break;
            }
            let chunk = tokio::select! {
                biased;
                () = &mut drained, if !stops && boundary.is_some() => {
                    stops = true;
                    continue;
                }
                chunk = intake.chunk(false) => chunk,
            };
            let mut chunk = match chunk {
                Ok(Some(chunk)) => chunk,
                Ok(None) => break,
                // This node has refused a message. Only whole ones get here.
                Err(Unreceived::Broken(error))
                    if boundary.is_some() && self.shape.framing == Some(Framing::Grpc) =>
                {
                    *cut = Some(Ok(Some(trailers(&Status::from_error(error.into())))));
                    break;
                }
                Err(Unreceived::Broken(error)) => {
                    return Err(self.failed(format!("failed to receive the request: {error}")));
                }
                Err(Unreceived::Refused(error)) => return Err(self.failed(error.to_string())),
            };
            if let Some(boundary) = &mut boundary {
                chunk.truncate(boundary.advance(&chunk, stops));
            }
            has_sent = true;
            if self.send_chunk(chunk, to).await.is_none() {
                return Ok(());
            }
        }
        let _ = to.send_data(Bytes::new(), true);
        Ok(())
    }

    /// Queues the bytes at once while the cluster's budget has room to spare. Bytes that waited in the client's
    /// connection instead would hold up its requests for other basins.
    async fn send_chunk(&self, mut chunk: Bytes, to: &mut SendStream<Bytes>) -> Option<()> {
        let mut lease = self.pool.budget.of(self.access.payer()).lease();
        if lease.try_grow_spare(Held::size_of(std::slice::from_ref(&chunk))) {
            return to
                .send_data(Held::new(lease).attach(Bytes::copy_from_slice(&chunk)), false)
                .ok();
        }
        while !chunk.is_empty() {
            to.reserve_capacity(chunk.len());
            while to.capacity() == 0 {
                poll_fn(|cx| to.poll_capacity(cx)).await?.ok()?;
            }
            let part = chunk.split_to(to.capacity().min(chunk.len()));
            to.send_data(Bytes::copy_from_slice(&part), false).ok()?;
        }
        Some(())
    }

    async fn download(
        &self,
        response: &mut ResponseFuture,
        head: &mut Option<oneshot::Sender<Head>>,
        unsent: &mut Unsent,
        output: &Output,
    ) -> End {
        let response = tokio::select! {
            biased;
            response = response => response,
            () = self.access.drained(), if self.shape.kind == Kind::Read => return Err(ServiceError::draining()),
        };
        let (parts, body) = match response {
            Err(error) if outcome::proves_not_applied(&error) => {
                return Err(not_applied(format!(
                    "location {} is closing the connection",
                    self.location
                )));
            }
            Ok(response) if outcome::is_overloaded(&response) => {
                return Err(not_applied(format!("location {} is busy", self.location)));
            }
            Ok(response) if !self.pool.note_response(&response) => {
                return Err(self.lost(format!("its proxy returned HTTP {}", response.status())));
            }
            response => response.map_err(|error| self.lost(error))?.into_parts(),
        };
        unsent.boundary = self
            .shape
            .framing
            .filter(|_| parts.status == StatusCode::OK)
            .map(Boundary::new);
        let is_endless = self.shape.kind == Kind::Read && !parts.headers.contains_key(header::CONTENT_LENGTH);
        if let Some(head) = head.take() {
            let _ = head.send(Ok((Response::from_parts(parts, ()), body.is_end_stream())));
        }
        self.download_body(body, is_endless, unsent, output).await
    }

    async fn download_body(
        &self,
        mut body: RecvStream,
        is_endless: bool,
        unsent: &mut Unsent,
        output: &Output,
    ) -> End {
        let (mut drained, mut stops) = (pin!(self.access.drained().fuse()), false);
        // A complete response may be followed by a reset, which only stops the upload.
        while !body.is_end_stream() {
            if stops && unsent.boundary.as_ref().is_none_or(Boundary::is_reached) {
                return Err(ServiceError::draining());
            }
            tokio::select! {
                biased;
                () = &mut drained, if is_endless => stops = true,
                data = body.data() => {
                    let Some(data) = data.transpose().map_err(|error| self.lost(error))? else {
                        return body.trailers().await.map_err(|error| self.lost(error));
                    };
                    if !unsent.lease.try_grow(unsent.bytes.len() + data.len()) {
                        return Err(self.failed("this client's share of the memory for responses is full".into()));
                    }
                    let len = unsent.boundary.as_mut().map_or(data.len(), |it| it.advance(&data, stops));
                    unsent.bytes.extend_from_slice(&data[..len]);
                }
                Ok(room) = output.reserve(), if !unsent.bytes.is_empty() => {
                    // It fails only on a closed stream, which the next read reports.
                    let _ = body.flow_control().release_capacity(unsent.bytes.len());
                    room.send(Ok(unsent.take()));
                }
            }
        }
        Ok(None)
    }

    /// Covers a revocation that has not reached the other cluster.
    async fn revoked(&self) -> ServiceError {
        // Most requests end before this, and so take none of the locks that watching a token needs.
        sleep(Duration::from_millis(200)).await;
        let why = self.access.ending().await;
        if why.code() != Some(ErrorCode::Authn) {
            return pending().await;
        }
        sleep(REVOCATION_GRACE).await;
        if self.shape.kind == Kind::Read {
            why
        } else {
            self.failed(why.to_string())
        }
    }

    fn lost(&self, error: impl std::fmt::Display) -> ServiceError {
        self.pool.failures.inc();
        self.failed(format!(
            "lost the connection to location {}: {error}",
            self.location
        ))
    }

    fn failed(&self, why: String) -> ServiceError {
        outcome::interrupted(self.shape.kind, &self.target, &why)
    }
}

fn error_frame(error: ServiceError, framing: Option<Framing>) -> Result<Frame<Bytes>, ServiceError> {
    match framing {
        None => Err(error),
        Some(Framing::S2s) => Ok(Frame::data(frames::terminal(&error))),
        Some(Framing::Grpc) => Ok(Frame::trailers(trailers(&status(&error)))),
    }
}
