//! Tells the HTTP versions apart by the first bytes of a connection, and puts these bytes back.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::http1::HEAD_BYTES_MAX;

/// What an HTTP/2 client sends before anything else (RFC 9113, 3.4). No HTTP/1.1 request begins like it.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(super) enum Sniffed<T> {
    Http1(Rewound<T>),
    Http2(Rewound<T>),
    /// The client left without sending anything.
    Closed,
}

/// Reads until the bytes either are the preface or cannot become it. Gives up after `idle_timeout` without enough
/// bytes: clients open connections in advance and keep them in pools.
pub(super) async fn sniff<T: AsyncRead + Unpin>(mut io: T, idle_timeout: Duration) -> io::Result<Sniffed<T>> {
    let mut head = [0; PREFACE.len()];
    let read = tokio::time::timeout(idle_timeout, read_while_preface(&mut io, &mut head));
    let len = read
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    if len == 0 {
        return Ok(Sniffed::Closed);
    }
    let rewound = Rewound {
        head: head[..len].to_vec(),
        io,
    };
    if head == *PREFACE {
        Ok(Sniffed::Http2(rewound))
    } else {
        Ok(Sniffed::Http1(rewound))
    }
}

async fn read_while_preface<T: AsyncRead + Unpin>(
    io: &mut T,
    head: &mut [u8; PREFACE.len()],
) -> io::Result<usize> {
    let mut len = 0;
    while len < head.len() {
        let read = io.read(&mut head[len..]).await?;
        len += read;
        if read == 0 || head[..len] != PREFACE[..len] {
            break;
        }
    }
    Ok(len)
}

/// A connection whose first bytes were read already, and are read again first.
pub(super) struct Rewound<T> {
    head: Vec<u8>,
    io: T,
}

impl<T> Sniffed<T> {
    /// Wraps the rest of the connection, with one function for each HTTP version.
    pub(super) fn map(self, http1: impl FnOnce(T) -> T, http2: impl FnOnce(T) -> T) -> Self {
        match self {
            Self::Http1(Rewound { head, io }) => Self::Http1(Rewound { head, io: http1(io) }),
            Self::Http2(Rewound { head, io }) => Self::Http2(Rewound { head, io: http2(io) }),
            Self::Closed => Self::Closed,
        }
    }
}

impl<T: AsyncRead + Unpin> Rewound<T> {
    /// Turns a first request in HTTP/1.0 into HTTP/1.1 if it has `Connection: close`, which only HTTP/1.1 defines.
    ///
    /// That is how nginx asks by default. Over TLS it takes even a reset for the end of a response, so only chunks can show
    /// it a cut. It decodes them, although RFC 9112 does not allow them in this answer.
    pub(super) async fn upgrade_proxy_request(&mut self) -> io::Result<()> {
        const VERSION: &[u8] = b" HTTP/1.0\r\n";
        let Some(first_end) = self
            .line_end(0)
            .await?
            .filter(|end| self.head[..*end].ends_with(VERSION))
        else {
            return Ok(());
        };
        let mut start = first_end;
        while let Some(end) = self.line_end(start).await? {
            let line = self.head[start..end].trim_ascii();
            if line.is_empty() {
                break;
            }
            if line.eq_ignore_ascii_case(b"connection: close") {
                self.head[first_end - b"0\r\n".len()] = b'1';
                break;
            }
            start = end;
        }
        Ok(())
    }

    /// `None` if the head ends early or is too long, which hyper reports.
    async fn line_end(&mut self, mut from: usize) -> io::Result<Option<usize>> {
        loop {
            if let Some(at) = self.head[from..].iter().position(|byte| *byte == b'\n') {
                return Ok(Some(from + at + 1));
            }
            from = self.head.len();
            if from >= HEAD_BYTES_MAX || self.io.read_buf(&mut self.head).await? == 0 {
                return Ok(None);
            }
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Rewound<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.head.is_empty() {
            let len = buf.remaining().min(self.head.len());
            buf.put_slice(&self.head[..len]);
            self.head = self.head[len..].to_vec();
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Rewound<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

    /// Sends each piece by itself and says what was recognised, with all bytes as they come out again.
    async fn sniff_pieces(pieces: &[&[u8]]) -> (&'static str, Vec<u8>) {
        let (mut client, server) = tokio::io::duplex(64);
        let send = async {
            for piece in pieces {
                client.write_all(piece).await.unwrap();
                tokio::task::yield_now().await;
            }
            drop(client);
        };
        let receive = async {
            let (kind, mut io) = match sniff(server, IDLE_TIMEOUT).await.unwrap() {
                Sniffed::Http1(io) => ("h1", io),
                Sniffed::Http2(io) => ("h2", io),
                Sniffed::Closed => return ("closed", Vec::new()),
            };
            let mut bytes = Vec::new();
            io.read_to_end(&mut bytes).await.unwrap();
            (kind, bytes)
        };
        tokio::join!(send, receive).1
    }

    #[tokio::test]
    async fn the_preface_is_known_however_it_is_split() {
        let mut sent = PREFACE.to_vec();
        sent.extend_from_slice(b"settings");
        for at in 0..sent.len() {
            let (kind, bytes) = sniff_pieces(&[&sent[..at], &sent[at..]]).await;
            assert_eq!(kind, "h2", "split at {at}");
            assert_eq!(bytes, sent);
        }
    }

    #[tokio::test]
    async fn anything_else_is_http_1_and_loses_no_byte() {
        for sent in [
            &b"GET / HTTP/1.1\r\n\r\n"[..],
            b"P",
            b"POST",
            b"PRI * HTTP/1.1",
            b"\0",
        ] {
            let (kind, bytes) = sniff_pieces(&[sent]).await;
            assert_eq!(kind, "h1");
            assert_eq!(bytes, sent);
        }
        assert_eq!(sniff_pieces(&[]).await.0, "closed");
    }

    #[tokio::test]
    async fn only_a_first_http_1_0_head_that_asks_to_close_is_upgraded() {
        for (sent, is_upgraded) in [
            (
                "GET / HTTP/1.0\r\nHost: x\r\nConnection: close\r\n\r\nHTTP/1.0",
                true,
            ),
            ("GET / HTTP/1.0\r\nHost: x\r\n\r\nConnection: close\r\n", false),
            (
                "GET / HTTP/1.1\r\nVia: HTTP/1.0\r\nConnection: close\r\n\r\n",
                false,
            ),
            ("GET / HTTP/1.0\r\nConnection: cl", false),
        ] {
            for at in 0..sent.len() {
                let (head, io) = sent.as_bytes().split_at(at);
                let (mut io, mut read) = (
                    Rewound {
                        head: head.to_vec(),
                        io,
                    },
                    String::new(),
                );
                io.upgrade_proxy_request().await.unwrap();
                io.read_to_string(&mut read).await.unwrap();
                assert_eq!(read, sent.replacen("1.0", "1.1", usize::from(is_upgraded)));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silence_is_given_up_when_a_connection_may_rest_no_longer() {
        let (_client, server) = tokio::io::duplex(64);
        let opened = tokio::time::Instant::now();
        let error = sniff(server, IDLE_TIMEOUT).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(opened.elapsed() >= IDLE_TIMEOUT);
    }
}
