//! Moves the bodies of one forwarded request, in a task of its own.
//!
//! - A response is taken out of its connection as it arrives, and counts for its client. Its window reopens only as
//!   the client reads.
//! - A stop or failure between two messages or events ends the session as its owner would. Anywhere else a failure breaks
//!   the response off.
//! - When this node stops, an append session sends no further input, and ends once the rest is acknowledged.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use futures::{FutureExt, TryFutureExt, stream};
use h2::{RecvStream, SendStream};
use http_body::Frame;
use http_body_util::StreamBody;
use millrace_api::error::ErrorCode;
use millrace_api::name::LocationName;
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Budget, Held};
use millrace_server_base::rpc::error::status;
use millrace_server_service::access::{Access, Entrance, Permission, Work};
use millrace_server_service::clusters::{OpenRequest, Pool, ResponseBuffer, SEND_BUFFER_BYTES, Stream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::boundary::Boundary;
use super::upload::Upload;
use super::{HAS_END_MARK, IS_GZIP, Target, UNRESPONSIVE, claim, not_applied, outcome, take_announcement};
use crate::class::{Framing, Kind, RequestClass};
use crate::intake::Unreceived;
use crate::web::failure::{error_event, grpc_trailers, terminal_frame};
use crate::web::media;

/// The other cluster has this long to end a request whose token is no longer valid here.
const REVOCATION_GRACE: Duration = Duration::from_secs(2);
/// The same for a read, which has no outcome to learn.
const READ_REVOCATION_GRACE: Duration = Duration::from_millis(500);
/// A response of at most this length is part of its request's state.
const UNCOUNTED_BYTES_MAX: usize = 2048;
/// The window reopens in steps of at most this, so that the other cluster and its proxies see a slow reader's progress.
const FRAME_BYTES_MAX: usize = 64 << 10;

type Output = mpsc::Sender<Result<Frame<Bytes>, ServiceError>>;
/// The response's head, and whether it has no body.
type Head = Result<(Response<()>, bool), ServiceError>;
/// The response's trailers.
type End = Result<Option<HeaderMap>, ServiceError>;

pub(super) struct Relay {
    pub entrance: Entrance,
    pub access: Access,
    pub pool: Arc<Pool>,
    pub location: LocationName,
    pub class: RequestClass,
    pub target: Target,
}

/// The part of a response that the client has not taken yet.
#[derive(Default)]
struct Unsent {
    bytes: BytesMut,
    buffer: Option<Arc<ResponseBuffer>>,
    boundary: Option<Boundary>,
}

impl Unsent {
    /// Bytes that can be passed on.
    fn ready(&self) -> usize {
        self.bytes
            .len()
            .saturating_sub(self.boundary.as_ref().map_or(0, Boundary::withheld))
    }

    fn take(&mut self, len: usize) -> Frame<Bytes> {
        // Copies the smaller part, so that neither keeps the other's memory.
        let bytes = if 2 * len < self.bytes.len() {
            let part = Bytes::copy_from_slice(&self.bytes[..len]);
            self.bytes.advance(len);
            part
        } else {
            let rest = BytesMut::from(&self.bytes[len..]);
            self.bytes.truncate(len);
            std::mem::replace(&mut self.bytes, rest).freeze()
        };
        Frame::data(match &self.buffer {
            Some(buffer) => buffer.until_sent(bytes),
            None => bytes,
        })
    }
}

impl Relay {
    /// Dropping this future or the response cancels the request.
    pub async fn start(self, request: OpenRequest, upload: Upload) -> Result<Response, ServiceError> {
        let ((head, answered), (output, mut frames)) = (oneshot::channel(), mpsc::channel(1));
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            // The end of the channel alone would look like the end of the response.
            if AssertUnwindSafe(self.run(request, upload, head, &output))
                .catch_unwind()
                .await
                .is_err()
            {
                let _ = output
                    .send(Err(ServiceError::new(ErrorCode::Other, "forwarding failed")))
                    .await;
            }
        }));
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
        mut upload: Upload,
        head: oneshot::Sender<Head>,
        output: &Output,
    ) {
        let (mut head, mut cut) = (Some(head), None);
        let mut unsent = Unsent::default();
        let mut ended = loop {
            let (stream, mut is_excluded) = (&request.stream, false);
            let response =
                (&mut request.response).inspect_err(|it| is_excluded = outcome::proves_not_applied(it));
            let ended = tokio::select! {
                biased;
                Err(error) = self.upload(&mut upload, &mut request.body, &mut cut) => Err(error),
                ended = self.download(response, stream, &mut head, &mut unsent, output) => ended,
                error = self.revoked() => Err(error),
                () = self.pool.unresponsive(stream) => Err(self.lost(UNRESPONSIVE)),
            };
            if ended.is_ok() {
                request.stream.finish();
            }
            drop(request);
            let Some((lane, again)) = upload.begin_retry().filter(|_| is_excluded) else {
                break ended;
            };
            match Box::pin(self.pool.open(lane, again, !upload.has_body)).await {
                Ok(opened) => request = opened,
                Err(_) => break ended,
            }
        };
        drop(upload);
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
        if unsent.ready() > 0 {
            let _ = output.send(Ok(unsent.take(unsent.ready()))).await;
        }
        let last = match ended {
            Ok(None) => return,
            Ok(Some(trailers)) => Ok(Frame::trailers(trailers)),
            Err(error) => {
                self.access.session_failed((&error).into());
                match self
                    .class
                    .framing
                    .filter(|_| unsent.boundary.is_some_and(|it| it.is_reached()))
                {
                    None | Some(Framing::Content) => Err(error),
                    Some(Framing::S2s) => Ok(Frame::data(terminal_frame(&error))),
                    Some(Framing::Grpc) => Ok(Frame::trailers(grpc_trailers(&status(&error)))),
                    Some(Framing::Events) => Ok(Frame::data(error_event(&error))),
                    // The protocol has no event for errors. Its clients reconnect after a normal end.
                    Some(Framing::DurableEvents) => return,
                }
            }
        };
        let _ = output.send(last).await;
    }

    /// Fails only because of the client. If the other cluster takes no more, its response says why.
    /// If it ends a session's input early, `cut` is what follows the last acknowledgement.
    async fn upload(
        &self,
        upload: &mut Upload,
        to: &mut SendStream<Bytes>,
        cut: &mut Option<End>,
    ) -> Result<(), ServiceError> {
        if !upload.has_body {
            return Ok(());
        }
        let mut boundary = self
            .class
            .framing
            .filter(|_| self.class.kind == Kind::AppendSession)
            .map(Boundary::new);
        let (mut drained, mut stops) = (pin!(self.access.stopping(Work::Session)), false);
        let mut has_sent = false;
        while let Some(chunk) = upload.next_resent() {
            has_sent = true;
            if to.send_data(chunk, false).is_err() {
                return Ok(());
            }
        }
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
                chunk = upload.chunk() => chunk,
            };
            let mut chunk = match chunk {
                Ok(Some(chunk)) => chunk,
                Ok(None) => break,
                // This node has refused a message. Only whole ones get here.
                Err(Unreceived::Broken(error))
                    if boundary.is_some() && self.class.framing == Some(Framing::Grpc) =>
                {
                    *cut = Some(Ok(Some(grpc_trailers(&Status::from_error(error.into())))));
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
            let is_first = !std::mem::replace(&mut has_sent, true);
            if self.send_chunk(chunk, is_first, upload, to).await.is_none() {
                return Ok(());
            }
        }
        let _ = to.send_data(Bytes::new(), true);
        Ok(())
    }

    /// Queues the bytes at once while the budgets have room to spare. Bytes that waited in the client's connection
    /// instead would hold up its requests for other basins.
    async fn send_chunk(
        &self,
        mut chunk: Bytes,
        is_first: bool,
        upload: &mut Upload,
        to: &mut SendStream<Bytes>,
    ) -> Option<()> {
        if is_first && chunk.len() <= SEND_BUFFER_BYTES {
            return to
                .send_data(upload.keep(Bytes::copy_from_slice(&chunk)), false)
                .ok();
        }
        let size = Held::size_of(std::slice::from_ref(&chunk));
        let spare = |budget: &Budget| {
            let mut lease = budget.of(self.access.payer()).lease();
            lease.try_grow_spare(size).then(|| Held::new(lease))
        };
        if let Some((of_cluster, of_node)) =
            spare(&self.pool.budget).zip(spare(&self.access.memory().requests))
        {
            let counted = of_cluster.attach(of_node.attach(Bytes::copy_from_slice(&chunk)));
            return to.send_data(upload.keep(counted), false).ok();
        }
        upload.give_up_retry();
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
        response: impl Future<Output = Result<Response<RecvStream>, h2::Error>>,
        stream: &Stream,
        head: &mut Option<oneshot::Sender<Head>>,
        unsent: &mut Unsent,
        output: &Output,
    ) -> End {
        let response = tokio::select! {
            biased;
            response = response => response,
            () = self.access.stopping(Work::Request) => return Err(if self.class.kind.is_repeatable() {
                ServiceError::draining()
            } else {
                self.failed("this node is stopping".into())
            }),
        };
        let (mut parts, body) = match response {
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
                self.pool.retire_if_misrouted(stream).await;
                return Err(self.lost(format!("its proxy returned HTTP {}", response.status())));
            }
            response => response.map_err(|error| self.lost(error))?.into_parts(),
        };
        stream.heard();
        if parts.headers.remove(outcome::MISDIRECTED).is_some() {
            self.pool.retire(stream);
        }
        let has_end_mark = take_announcement(HAS_END_MARK, &mut parts.headers);
        if take_announcement(IS_GZIP, &mut parts.headers) {
            parts
                .headers
                .insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        if has_end_mark {
            // A buffering proxy may have added it, with the mark's bytes.
            parts.headers.remove(header::CONTENT_LENGTH);
        }
        let length = parts.headers.get(header::CONTENT_LENGTH);
        let is_event_stream = length.is_none()
            && parts
                .headers
                .get(header::CONTENT_TYPE)
                .is_some_and(|it| it == media::EVENT_STREAM);
        let is_framed = |framing: &Framing| {
            parts.status == StatusCode::OK
                && !parts.headers.contains_key("grpc-status")
                && (is_event_stream || !framing.has_events())
                && (has_end_mark || *framing != Framing::Content)
        };
        unsent.boundary = self
            .class
            .framing
            .filter(is_framed)
            .map(|it| Boundary::new(it).expecting_end_mark(has_end_mark));
        // Any other response is finished, as its owner would.
        let is_endless = self.class.kind == Kind::Follow && unsent.boundary.is_some() && length.is_none();
        let length = length.and_then(|it| it.to_str().ok()?.parse::<usize>().ok());
        // A job is counted where it is received.
        if length.is_none_or(|it| it > UNCOUNTED_BYTES_MAX) && !parts.headers.contains_key(claim::LEASE) {
            let buffer = self
                .entrance
                .clusters()
                .response_buffer(self.access.memory(), self.access.payer());
            parts.extensions.insert(buffer.clone());
            unsent.buffer = Some(buffer);
        }
        if let Some(head) = head.take() {
            let is_empty = body.is_end_stream() && unsent.boundary.is_none();
            let _ = head.send(Ok((Response::from_parts(parts, ()), is_empty)));
        }
        match self
            .download_body(body, stream, is_endless, unsent, output)
            .await?
        {
            None if unsent.boundary.as_ref().is_some_and(|it| !it.is_complete()) => {
                Err(self.lost("its response ended early"))
            }
            trailers => Ok(trailers),
        }
    }

    async fn download_body(
        &self,
        mut body: RecvStream,
        stream: &Stream,
        is_endless: bool,
        unsent: &mut Unsent,
        output: &Output,
    ) -> End {
        let began = Instant::now();
        let drained = async {
            self.access.stopping(Work::Session).await;
            if let Some(framing) = self.class.framing.filter(|it| it.has_events()) {
                let _ = timeout_at(
                    began + framing.lifetime_min(),
                    self.access.stopping(Work::Request),
                )
                .await;
            }
        };
        let (mut drained, mut stops) = (pin!(drained.fuse()), false);
        // A complete response may be followed by a reset, which only stops the upload.
        while !body.is_end_stream() {
            if stops && unsent.boundary.as_ref().is_none_or(Boundary::is_reached) {
                return Err(ServiceError::draining());
            }
            // A reader of the tail needs a position to resume from, and TanStack's reader fails without an event.
            let has_position = unsent.boundary.as_ref().is_some_and(Boundary::has_position);
            tokio::select! {
                biased;
                () = &mut drained, if is_endless && has_position => stops = true,
                () = self.access.stopping(Work::Request), if is_endless && !has_position && !stops => stops = true,
                data = body.data() => {
                    let Some(data) = data.transpose().map_err(|error| self.lost(error))? else {
                        return body.trailers().await.map_err(|error| self.lost(error));
                    };
                    stream.heard();
                    let len = unsent.boundary.as_mut().map_or(data.len(), |it| it.advance(&data, stops));
                    if unsent.buffer.as_ref().is_some_and(|it| !it.add(len)) {
                        // The listener breaks the response off.
                        (unsent.bytes, unsent.boundary) = (BytesMut::new(), None);
                        return Err(self.failed("this client's share of the memory for responses is full".into()));
                    }
                    unsent.bytes.extend_from_slice(&data[..len]);
                }
                Ok(room) = output.reserve(), if unsent.ready() > 0 => {
                    let len = unsent.ready().min(FRAME_BYTES_MAX);
                    // It fails only on a closed stream, which the next read reports.
                    let _ = body.flow_control().release_capacity(len);
                    room.send(Ok(unsent.take(len)));
                }
            }
        }
        Ok(None)
    }

    /// Covers a revocation that has not reached the other cluster, and the end of this one's membership.
    async fn revoked(&self) -> ServiceError {
        // Most requests end before this, and so take none of the locks that watching a token needs.
        sleep(Duration::from_millis(200)).await;
        let revoked = self
            .access
            .ending(Permission::Token)
            .map(|why| (why.code() == Some(ErrorCode::Authn)).then_some(why));
        let why = tokio::select! {
            biased;
            Some(why) = revoked => why,
            why = self.access.ending(Permission::Membership) => why,
        };
        if self.class.kind.is_repeatable() {
            sleep(READ_REVOCATION_GRACE).await;
            why
        } else {
            sleep(REVOCATION_GRACE).await;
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
        outcome::interrupted(self.class.kind, &self.target, &why)
    }
}
