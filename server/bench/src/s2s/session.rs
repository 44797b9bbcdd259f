//! Sessions: frames out of a response, batches into a request.

use std::convert::Infallible;

use async_trait::async_trait;
use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use millrace_api::proto;
use millrace_api::s2s::{Frame, FrameDecoder};
use prost::Message;
use tokio::sync::mpsc;

use super::connection::broken;
use super::{read_whole, refused};
use crate::batch::EncodedBatch;
use crate::driver::{Ack, Acks, Batches, Delivery, DriveError, Inputs};

/// Batches that wait for the connection; more than one, so that it always has something to send.
const QUEUED_BATCHES_MAX: usize = 2;

/// The messages of one response.
pub(super) struct FrameReader {
    response: ResponseState,
    decoder: FrameDecoder,
    /// Received and not decoded yet.
    received: Bytes,
}

enum ResponseState {
    Waiting(BoxFuture<'static, Result<Response<Incoming>, DriveError>>),
    Open(Incoming),
    Ended,
}

impl FrameReader {
    pub(super) fn new(
        response: impl Future<Output = Result<Response<Incoming>, DriveError>> + Send + 'static,
    ) -> Self {
        Self {
            response: ResponseState::Waiting(Box::pin(response)),
            decoder: FrameDecoder::new(),
            received: Bytes::new(),
        }
    }

    /// `None` after the last. Cancel safe.
    async fn next(&mut self) -> Result<Option<Bytes>, DriveError> {
        loop {
            let frame = self.decoder.decode(&mut self.received);
            match frame.map_err(|error| DriveError::Protocol(error.to_string()))? {
                Some(Frame::Message(message)) => return Ok(Some(message)),
                Some(Frame::Terminal { status, body }) => return Err(refused(status, &body)),
                None => {}
            }
            let Some(received) = self.receive().await? else {
                let complete = self.decoder.finish();
                return complete
                    .map(|()| None)
                    .map_err(|error| DriveError::Protocol(error.to_string()));
            };
            self.received = received;
        }
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, DriveError> {
        loop {
            match &mut self.response {
                ResponseState::Waiting(response) => {
                    let response = response.await;
                    // The future is spent, whatever comes of the rest.
                    self.response = ResponseState::Ended;
                    let response = response?;
                    if response.status() != http::StatusCode::OK {
                        let status = response.status().as_u16();
                        let body = read_whole(response.into_body()).await?;
                        return Err(refused(status, &body));
                    }
                    self.response = ResponseState::Open(response.into_body());
                }
                ResponseState::Open(body) => match body.frame().await {
                    None => self.response = ResponseState::Ended,
                    Some(Err(error)) => return Err(broken(&error)),
                    Some(Ok(frame)) => {
                        if let Ok(data) = frame.into_data() {
                            return Ok(Some(data));
                        }
                    }
                },
                ResponseState::Ended => return Ok(None),
            }
        }
    }
}

pub(super) struct S2sInputs(mpsc::Sender<Bytes>);

impl S2sInputs {
    /// Also returns the request body, which ends when the inputs are dropped.
    pub(super) fn channel() -> (Self, Body) {
        let (sender, mut frames) = mpsc::channel(QUEUED_BATCHES_MAX);
        let frames = stream::poll_fn(move |cx| frames.poll_recv(cx));
        (Self(sender), Body::from_stream(frames.map(Ok::<_, Infallible>)))
    }
}

#[async_trait]
impl Inputs for S2sInputs {
    async fn send(&mut self, batch: &EncodedBatch) -> Result<(), DriveError> {
        // It fails when the request has ended, and then the response says why.
        drop(self.0.send(batch.frame.clone()).await);
        Ok(())
    }
}

pub(super) struct S2sAcks(FrameReader);

impl S2sAcks {
    pub(super) fn new(frames: FrameReader) -> Self {
        Self(frames)
    }
}

#[async_trait]
impl Acks for S2sAcks {
    async fn next(&mut self) -> Result<Option<Ack>, DriveError> {
        let Some(message) = self.0.next().await? else {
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

pub(super) struct S2sBatches(FrameReader);

impl S2sBatches {
    pub(super) fn new(frames: FrameReader) -> Self {
        Self(frames)
    }
}

#[async_trait]
impl Batches for S2sBatches {
    async fn next(&mut self) -> Result<Option<Delivery>, DriveError> {
        Ok(self.0.next().await?.map(Delivery::Encoded))
    }
}
