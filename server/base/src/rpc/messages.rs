//! Reads messages between nodes without copying what they carry.

use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use prost::Message;

use crate::rpc::framing::{HEAD_LEN, checked_len};
use crate::rpc::pieces::Pieces;

/// The most pieces of a message that is not complete. Well-meant senders cut only where a window or a frame ends, which
/// gives the longest message far fewer pieces.
pub const PIECES_MAX: usize = 1024;

/// The messages that the other node sends.
pub struct Messages<B, M> {
    body: B,
    received: Pieces,
    messages: PhantomData<fn() -> M>,
}

impl<B, M> Messages<B, M>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    M: Message + Default,
{
    pub fn new(body: B) -> Self {
        Self {
            body,
            received: Pieces::default(),
            messages: PhantomData,
        }
    }

    /// The next message; `None` if the other node has ended after a whole one. Cancel safe.
    ///
    /// # Errors
    ///
    /// What came is no message, or nobody is left to send the rest of it. Nothing can be read after an error.
    pub async fn next(&mut self) -> Result<Option<M>, Malformed> {
        loop {
            if let Some(message) = self.decode()? {
                return Ok(Some(message));
            }
            match self.body.frame().await {
                None if self.received.has_remaining() => {
                    return Err(Malformed("truncated in the middle of a message"));
                }
                None => return Ok(None),
                // Trailers have a status, which only says that this is the end.
                Some(Ok(frame)) => self.received.push(frame.into_data().unwrap_or_default()),
                Some(Err(_)) => return Err(Malformed("the stream was aborted")),
            }
        }
    }

    /// The next message, if all of it has arrived.
    pub fn decode(&mut self) -> Result<Option<M>, Malformed> {
        let Some(head) = self.received.peek() else {
            return Ok(None);
        };
        let len =
            checked_len(&head, MESSAGE_MAX).map_err(|_| Malformed("message is too large or compressed"))?;
        if self.received.remaining() < HEAD_LEN + len {
            return if self.received.count() > PIECES_MAX {
                Err(Malformed("message has too many fragments"))
            } else {
                Ok(None)
            };
        }
        self.received.advance(HEAD_LEN);
        let decoded = M::decode((&mut self.received).take(len));
        decoded
            .map(Some)
            .map_err(|_| Malformed("failed to decode the message"))
    }
}

/// A message does not decode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed inter-node message: {0}")]
pub struct Malformed(pub &'static str);

/// The longest message: room for two batches of the largest size, with their headers.
pub const MESSAGE_MAX: usize = 8 * 1024 * 1024;
