//! An append session over S2S: frames with inputs, and frames with acknowledgements. A failure ends it with a terminal
//! frame. A client that ends its side properly gets none.

use bytes::{Bytes, BytesMut};
use millrace_api::batch::AppendBatch;
use millrace_api::error::ErrorCode;
use millrace_api::s2s::{Frame, FrameDecoder};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::{Broken, Output};
use millrace_server_channel::message::AppendAck;
use millrace_server_service::access::Access;
use millrace_server_service::operations::{AppendSession, SessionInput};
use millrace_server_service::session::append::{self, Protocol};
use millrace_server_service::traffic::Code;

use super::frames::put_ack;
use crate::intake::{Framing, Intake, Messages, Unreceived};
use crate::web::failure::terminal_frame;

/// Runs the session over the body of `intake` until either side ends it.
pub(super) fn run(
    frontend: Access,
    session: AppendSession,
    intake: Intake,
    output: Output,
) -> impl Future<Output = Result<(), Broken>> {
    let mut inputs = Inputs::new(intake);
    async move {
        match append::run(&frontend, &session, &mut inputs, &output).await? {
            None => Ok(()),
            Some(Failure::Terminal(error)) => {
                frontend.session_failed((&error).into());
                output.send(terminal_frame(&error)).await
            }
            Some(Failure::Broken) => {
                frontend.session_failed(Code::HANGUP);
                Err(Broken)
            }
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
    frames: Messages,
    decoder: FrameDecoder,
    /// Received, and not decoded yet.
    received: Bytes,
}

impl Inputs {
    fn new(intake: Intake) -> Self {
        Self {
            frames: Messages::new(intake, Framing::S2s),
            decoder: FrameDecoder::new(),
            received: Bytes::new(),
        }
    }
}

impl Protocol for Inputs {
    type Failure = Failure;

    /// The client may end its side only after a whole frame.
    async fn next(&mut self) -> Result<Option<SessionInput>, Failure> {
        loop {
            if let Some(input) = self.next_received()? {
                return Ok(Some(input));
            }
            match self.frames.next().await {
                Ok(None) => {
                    let complete = self.decoder.finish();
                    return complete
                        .map(|()| None)
                        .map_err(|error| bad_frame(error.to_string()));
                }
                Ok(Some(frames)) => self.received = frames,
                Err(Unreceived::Refused(error)) => return Err(error.into()),
                Err(Unreceived::Broken(_)) => return Err(Failure::Broken),
            }
        }
    }

    fn next_received(&mut self) -> Result<Option<SessionInput>, Failure> {
        match self.decoder.decode(&mut self.received) {
            Ok(Some(Frame::Message(message))) => {
                decode(message).map(|batch| Some(SessionInput { batch, number: None }))
            }
            Ok(Some(Frame::Terminal { .. })) => Err(bad_frame("a client must not send terminal frames")),
            Ok(None) => Ok(None),
            Err(error) => Err(bad_frame(error.to_string())),
        }
    }

    fn is_malformed(failure: &Failure) -> bool {
        matches!(failure, Failure::Terminal(error) if error.is_callers_fault())
    }

    fn put_ack(_number: u64, ack: &AppendAck, out: &mut BytesMut) {
        put_ack(ack, out);
    }
}

fn decode(message: Bytes) -> Result<AppendBatch, Failure> {
    AppendBatch::decode(message).map_err(|error| ServiceError::new(error.code(), error.to_string()).into())
}

fn bad_frame(message: impl Into<String>) -> Failure {
    ServiceError::new(ErrorCode::BadFrame, message).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_or_a_busy_node_is_no_malformed_input() {
        assert!(Inputs::is_malformed(&bad_frame("too long")));
        assert!(!Inputs::is_malformed(&Failure::Broken));
        let busy = ServiceError::new(ErrorCode::RateLimited, "no memory");
        assert!(!Inputs::is_malformed(&Failure::Terminal(busy)));
    }
}
