//! Writes the rest of an HTTP/1 read session without hyper, whose buffers are several times the size of a waiting session.
//!
//! hyper sends the head, and the body until that first has to wait. Once it has flushed all of this, it is dropped. A new
//! hyper connection serves the requests that follow the response.

use std::future::poll_fn;
use std::io::{self, Cursor, Write};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use http_body::Body;
use millrace_server_base::rpc::pieces::Pieces;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Pieces of the body that are ready together share a chunk, up to these limits.
const CHUNK_PIECES_MAX: usize = 32;
const CHUNK_BYTES_MAX: usize = 128 * 1024;

/// How the client finds the end of the response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    Chunked,
    /// HTTP/1.0: the connection ends.
    UntilClose,
}

/// Writes the body to its end. While the client is behind, it calls `while_blocked` instead of polling the body. After an
/// error, the end is not marked.
pub(super) async fn write_body<B: Body<Data = Bytes, Error = axum::Error> + Unpin>(
    io: &mut (impl AsyncWrite + Unpin),
    body: &mut B,
    framing: Framing,
    while_blocked: impl Fn(&mut B, &mut Context<'_>),
) -> io::Result<()> {
    let mut end = None;
    loop {
        let data = poll_fn(|cx| poll_ready_data(cx, body, &mut end)).await;
        let mut head = Cursor::new([0; 18]);
        let tail: &[u8] = match (framing, data.has_remaining(), &end) {
            (Framing::Chunked, true, Some(Ok(()))) => b"\r\n0\r\n\r\n",
            (Framing::Chunked, false, Some(Ok(()))) => b"0\r\n\r\n",
            (Framing::Chunked, true, _) => b"\r\n",
            _ => b"",
        };
        if framing == Framing::Chunked && data.has_remaining() {
            write!(head, "{:X}\r\n", data.remaining())?;
        }
        let head = &head.get_ref()[..head.position() as usize];
        let mut chunk = head.chain(data).chain(tail);
        let mut written = pin!(async {
            io.write_all_buf(&mut chunk).await?;
            io.flush().await
        });
        poll_fn(|cx| {
            let written = written.as_mut().poll(cx);
            if written.is_pending() {
                while_blocked(body, cx);
            }
            written
        })
        .await?;
        if let Some(end) = end {
            return end;
        }
    }
}

/// Takes what the body has ready. Sets `end` if nothing follows.
fn poll_ready_data(
    cx: &mut Context<'_>,
    body: &mut (impl Body<Data = Bytes, Error = axum::Error> + Unpin),
    end: &mut Option<io::Result<()>>,
) -> Poll<Pieces> {
    let mut data = Pieces::default();
    while end.is_none() && data.count() < CHUNK_PIECES_MAX && data.remaining() < CHUNK_BYTES_MAX {
        match Pin::new(&mut *body).poll_frame(cx) {
            // Read sessions have no trailers.
            Poll::Ready(Some(Ok(frame))) => data.push(frame.into_data().unwrap_or_default()),
            Poll::Ready(Some(Err(error))) => *end = Some(Err(io::Error::other(error))),
            Poll::Ready(None) => *end = Some(Ok(())),
            Poll::Pending if data.has_remaining() => break,
            Poll::Pending => return Poll::Pending,
        }
    }
    Poll::Ready(data)
}
