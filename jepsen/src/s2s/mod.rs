//! Read sessions over S2S, frame by frame, without a library that hides mistakes of the server.

pub mod append;
mod judge;

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use millrace_api::s2s::{Frame, FrameDecoder};
use millrace_client::{Io, SeqNum};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub use self::judge::Judge;

/// The head of an answer is shorter.
const HEAD_LEN_MAX: usize = 16 * 1024;
/// What is taken from a connection at once.
const CHUNK_LEN: usize = 64 * 1024;

type Connection = Pin<Box<dyn Io>>;

/// Makes connections to one node.
#[derive(Clone)]
pub struct Way {
    connect: Arc<dyn Fn() -> BoxFuture<'static, io::Result<Connection>> + Send + Sync>,
    access_token: Option<&'static str>,
}

impl Way {
    /// By what `connect` gives.
    pub fn new<F, T>(connect: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: Io,
    {
        Self {
            connect: Arc::new(move || {
                let connecting = connect();
                async move { connecting.await.map(|io| Box::pin(io) as Connection) }.boxed()
            }),
            access_token: None,
        }
    }

    /// For nodes that ask for one.
    #[must_use]
    pub fn with_access_token(self, token: Option<&'static str>) -> Self {
        Self {
            access_token: token,
            ..self
        }
    }

    pub(crate) async fn connect(&self) -> io::Result<Connection> {
        (self.connect)().await
    }

    /// A header line, or nothing.
    pub(crate) fn authorization(&self) -> String {
        let line = self
            .access_token
            .map(|token| format!("authorization: Bearer {token}\r\n"));
        line.unwrap_or_default()
    }
}

/// A session that follows a stream.
pub struct Session {
    connection: Connection,
    received: Bytes,
    decoder: FrameDecoder,
}

impl Session {
    /// Begins at the record `from`. The status of the answer where that is not 200. No name may need an escape.
    ///
    /// # Errors
    /// A connection that cannot be made, or that breaks.
    pub async fn open(way: &Way, basin: &str, stream: &str, from: SeqNum) -> io::Result<Result<Self, u16>> {
        let mut connection = way.connect().await?;
        // The end of the connection is that of the answer: nothing is around the frames.
        let request = format!(
            "GET /v1/streams/{stream}/records?seq_num={from} HTTP/1.0\r\nhost: node\r\ns2-basin: {basin}\r\n\
             {}content-type: s2s/proto\r\n\r\n",
            way.authorization()
        );
        connection.write_all(request.as_bytes()).await?;
        let mut answer = BytesMut::new();
        let head_len = loop {
            if let Some(at) = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break at + 4;
            }
            if answer.len() > HEAD_LEN_MAX || connection.read_buf(&mut answer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        };
        let head = answer.split_to(head_len);
        let status = std::str::from_utf8(&head).ok();
        let status = status.and_then(|head| head.split(' ').nth(1)?.parse().ok());
        match status {
            Some(200) => Ok(Ok(Self {
                connection,
                received: answer.freeze(),
                decoder: FrameDecoder::new(),
            })),
            Some(status) => Ok(Err(status)),
            None => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// The next frame; `None` at the end. Cancel safe.
    ///
    /// # Errors
    /// A connection that breaks; [`io::ErrorKind::InvalidData`] if what comes is no frame.
    pub async fn next(&mut self) -> io::Result<Option<Frame>> {
        loop {
            let frame = self.decoder.decode(&mut self.received);
            let frame = frame.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            if frame.is_some() {
                return Ok(frame);
            }
            let mut chunk = BytesMut::with_capacity(CHUNK_LEN);
            if self.connection.read_buf(&mut chunk).await? == 0 {
                return Ok(None);
            }
            self.received = chunk.freeze();
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::s2s::{Compression, Reconnect, encode_message};

    use super::*;

    /// A session with a node that says this.
    async fn session(says: Vec<u8>) -> io::Result<Result<Session, u16>> {
        let way = Way::new(move || {
            let says = says.clone();
            async move {
                let (here, mut there) = tokio::io::duplex(7);
                tokio::spawn(async move {
                    let mut request = [0; 4];
                    while !request.ends_with(b"\r\n\r\n") {
                        request.rotate_left(1);
                        request[3] = there.read_u8().await?;
                    }
                    there.write_all(&says).await
                });
                Ok(here)
            }
        });
        Session::open(&way, "basin", "stream", 3).await
    }

    #[tokio::test]
    async fn frames_come_however_the_connection_cuts_them() {
        let mut says = b"HTTP/1.0 200 OK\r\na: b\r\n\r\n".to_vec();
        for text in ["first", "second"] {
            let chunks = encode_message(&[Bytes::from(text)], Compression::None, Reconnect::NotAdvised);
            says.extend(chunks.unwrap().concat());
        }
        let mut session = session(says).await.unwrap().expect("a session");
        for text in ["first", "second"] {
            assert_eq!(session.next().await.unwrap(), Some(Frame::Message(text.into())));
        }
        assert_eq!(session.next().await.unwrap(), None);
    }

    #[tokio::test]
    async fn what_is_no_session_is_told_apart() {
        let refused = session(b"HTTP/1.0 502 Bad Gateway\r\n\r\n{}".to_vec()).await;
        assert_eq!(refused.unwrap().err(), Some(502));
        let broken = session(b"HTTP/1.0 200 OK\r\n".to_vec()).await;
        assert_eq!(broken.err().unwrap().kind(), io::ErrorKind::UnexpectedEof);
        let mut nonsense = session(b"HTTP/1.0 200 OK\r\n\r\n\0\0\0".to_vec())
            .await
            .unwrap()
            .expect("a session");
        assert_eq!(
            nonsense.next().await.unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
