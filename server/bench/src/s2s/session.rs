//! Sessions: frames out of a response, batches into a request.

use std::convert::Infallible;

use async_trait::async_trait;
use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use millrace_api::proto;
use millrace_api::s2s::FrameError;
use millrace_http_client::{Messages, Transport};
use prost::Message;
use tokio::sync::mpsc;

use super::connection::{Connection, broken};
use super::{read_whole, refused};
use crate::batch::EncodedBatch;
use crate::driver::{Ack, Acks, Batches, Delivery, DriveError, Inputs};

/// Batches that wait for the connection. Those in flight are limited by the workload.
const QUEUED_BATCHES_MAX: usize = 64;

/// Sends the request at once. A refusal is reported in place of the first message.
pub(super) fn open(connection: &Connection, mut request: Request<Body>) -> Messages<Connection> {
    let content_type = HeaderValue::from_static("s2s/proto");
    request.headers_mut().insert(CONTENT_TYPE, content_type);
    let response = connection.send(request);
    Messages::new(connection.clone(), async move {
        let (head, body) = response.await?.into_parts();
        match head.status.as_u16() {
            200 => Ok(body),
            status => Err(refused(status, &read_whole(body).await?)),
        }
    })
}

impl Transport for Connection {
    type Body = Incoming;
    type Error = DriveError;

    async fn chunk(&self, body: &mut Incoming) -> Result<Option<Bytes>, DriveError> {
        body.into_data_stream().try_next().await.map_err(broken)
    }

    fn refused(&self, status: u16, body: Bytes) -> DriveError {
        refused(status, &body)
    }

    fn malformed(&self, error: FrameError) -> DriveError {
        DriveError::Protocol(error.to_string())
    }
}

pub(super) struct S2sInputs(mpsc::Sender<Bytes>);

impl S2sInputs {
    /// Also returns the request body, which ends when the inputs are dropped.
    pub(super) fn channel() -> (Self, Body) {
        let (sender, mut frames) = mpsc::channel(QUEUED_BATCHES_MAX);
        // HTTP/2 makes a system call for each piece of a body, so batches that are ready together are joined.
        let frames = stream::poll_fn(move |cx| frames.poll_recv(cx))
            .ready_chunks(QUEUED_BATCHES_MAX)
            .flat_map(|ready| stream::iter(joined(ready)));
        (Self(sender), Body::from_stream(frames.map(Ok::<_, Infallible>)))
    }
}

/// Large batches are not worth a copy.
fn joined(frames: Vec<Bytes>) -> Vec<Bytes> {
    const COPIED_BELOW: usize = 4096;
    if frames.len() > 1 && frames.iter().all(|frame| frame.len() < COPIED_BELOW) {
        return vec![frames.concat().into()];
    }
    frames
}

#[async_trait]
impl Inputs for S2sInputs {
    async fn send(&mut self, batch: &EncodedBatch) -> Result<(), DriveError> {
        // It fails when the request has ended, and then the response says why.
        drop(self.0.send(batch.frame.clone()).await);
        Ok(())
    }
}

#[async_trait]
impl Acks for Messages<Connection> {
    async fn next(&mut self) -> Result<Option<Ack>, DriveError> {
        let Some(message) = self.next_strict().await? else {
            return Ok(None);
        };
        let ack =
            proto::AppendAck::decode(message).map_err(|error| DriveError::Protocol(error.to_string()))?;
        match (ack.start, ack.end) {
            (Some(start), Some(end)) => Ok(Some(Ack {
                start: start.seq_num,
                end: end.seq_num,
            })),
            _ => Err(DriveError::Protocol(
                "an acknowledgement is missing its positions".to_owned(),
            )),
        }
    }
}

#[async_trait]
impl Batches for Messages<Connection> {
    async fn next(&mut self) -> Result<Option<Delivery>, DriveError> {
        Ok(self.next_strict().await?.map(Delivery::Encoded))
    }
}
