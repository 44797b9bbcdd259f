//! Splits the response of a read or append session into messages.

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_api::s2s::{Frame, FrameDecoder, FrameError};

use crate::Shared;

/// The source of a response's bytes, with its own timeouts and error type.
pub trait Transport {
    type Body;
    type Error;

    /// `None` at the end of the body. Must be cancel safe.
    fn chunk(&self, body: &mut Self::Body)
    -> impl Future<Output = Result<Option<Bytes>, Self::Error>> + Send;
    /// The error for a session that the server ends with this status.
    fn refused(&self, status: u16, body: Bytes) -> Self::Error;
    fn malformed(&self, error: FrameError) -> Self::Error;
}

type Opening<Body, Error> = BoxFuture<'static, Result<Body, Error>>;

pub struct Messages<T: Transport = Shared> {
    pub(crate) transport: T,
    opening: Option<Opening<T::Body, T::Error>>,
    body: Option<T::Body>,
    decoder: FrameDecoder,
    received: Bytes,
}

impl<T: Transport> Messages<T> {
    /// `opening` yields the body of an accepted session. It is first polled by `open` or `next`.
    pub fn new(
        transport: T,
        opening: impl Future<Output = Result<T::Body, T::Error>> + Send + 'static,
    ) -> Self {
        Self {
            transport,
            opening: Some(Box::pin(opening)),
            body: None,
            decoder: FrameDecoder::new(),
            received: Bytes::new(),
        }
    }

    /// Waits until the server has accepted the session. Cancel safe.
    pub async fn open(&mut self) -> Result<(), T::Error> {
        if let Some(opening) = &mut self.opening {
            let body = opening.await;
            self.opening = None;
            self.body = Some(body?);
        }
        Ok(())
    }

    /// `None` once the response has ended, which can be early and inside a frame. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, T::Error> {
        self.open().await?;
        while let Some(body) = &mut self.body {
            let frame = self.decoder.decode(&mut self.received);
            match frame.map_err(|error| self.transport.malformed(error))? {
                Some(Frame::Message(message)) => return Ok(Some(message)),
                Some(Frame::Terminal { status, body }) => return Err(self.transport.refused(status, body)),
                None => {}
            }
            let chunk = self.transport.chunk(body).await?;
            match chunk {
                Some(chunk) => self.received = chunk,
                None => self.body = None,
            }
        }
        Ok(None)
    }

    /// Like `next`, but an end inside a frame is an error. For a caller that does not resume.
    pub async fn next_strict(&mut self) -> Result<Option<Bytes>, T::Error> {
        let message = self.next().await?;
        if message.is_none()
            && let Err(error) = self.decoder.finish()
        {
            return Err(self.transport.malformed(error));
        }
        Ok(message)
    }
}
