//! An append session over S2S: frames with inputs, and frames with acknowledgements. A failure ends it with a terminal
//! frame. A client that ends its side properly gets none.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::TryFutureExt;
use http_body_util::BodyExt;
use millrace_api::batch::AppendBatch;
use millrace_api::error::ErrorCode;
use millrace_api::s2s::{Frame, FrameDecoder};

use super::frames::{put_ack, terminal};
use crate::channel::message::AppendAck;
use crate::error::ServiceError;
use crate::frontend::access::Access;
use crate::frontend::service::{AppendSession, PendingAck};
use crate::frontend::session::append::{self, Protocol};
use crate::rpc::output::{Broken, Output};

/// Runs the session over `body` until either side ends it.
pub(super) fn run(
    frontend: Access,
    session: AppendSession,
    body: Body,
    output: Output,
) -> impl Future<Output = Result<(), Broken>> {
    let mut inputs = Inputs::new(body);
    async move {
        match append::run(&frontend, &session, &mut inputs, &output).await? {
            None => Ok(()),
            Some(Failure::Terminal(error)) => output.send(terminal(&error)).await,
            Some(Failure::Broken) => Err(Broken),
        }
    }
}

enum Failure {
    Terminal(ServiceError),
    /// The client's side broke off. It may still read the remaining acknowledgements.
    Broken,
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        Self::Terminal(error)
    }
}

struct Inputs {
    body: Body,
    decoder: FrameDecoder,
    /// Received, and not decoded yet.
    received: Bytes,
}

impl Inputs {
    fn new(body: Body) -> Self {
        Self {
            body,
            decoder: FrameDecoder::new(),
            received: Bytes::new(),
        }
    }
}

impl Protocol for Inputs {
    type Input = AppendBatch;
    type Note = ();
    type Failure = Failure;

    /// The client may end its side only after a whole frame.
    async fn next(&mut self) -> Result<Option<AppendBatch>, Failure> {
        loop {
            match self.decoder.decode(&mut self.received) {
                Ok(Some(Frame::Message(message))) => return decode(message).map(Some),
                Ok(Some(Frame::Terminal { .. })) => {
                    return Err(bad_frame("a client must not send terminal frames"));
                }
                Ok(None) => {}
                Err(error) => return Err(bad_frame(error.to_string())),
            }
            match self.body.frame().await {
                None => {
                    let complete = self.decoder.finish();
                    return complete
                        .map(|()| None)
                        .map_err(|error| bad_frame(error.to_string()));
                }
                Some(Ok(frame)) => self.received = frame.into_data().unwrap_or_default(),
                Some(Err(_)) => return Err(Failure::Broken),
            }
        }
    }

    fn submit(
        &mut self,
        session: &AppendSession,
        batch: AppendBatch,
    ) -> impl Future<Output = Result<((), PendingAck), ServiceError>> + Send {
        session.submit(batch).map_ok(|pending| ((), pending))
    }

    fn put_ack((): (), ack: &AppendAck, out: &mut BytesMut) {
        put_ack(ack, out);
    }
}

fn decode(message: Bytes) -> Result<AppendBatch, Failure> {
    AppendBatch::decode(message).map_err(|error| ServiceError::new(error.code(), error.to_string()).into())
}

fn bad_frame(message: impl Into<String>) -> Failure {
    ServiceError::new(ErrorCode::BadFrame, message).into()
}
