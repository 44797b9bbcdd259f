//! Joins the pieces of a response body that are ready together into one frame.
//!
//! HTTP/2 makes a frame of each piece of a body, and writes it by itself. Stored records come in as many pieces as they
//! were appended in, so that reading them would take a system call for each.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use http_body::{Body, Frame, SizeHint};
use millrace_server_base::rpc::pieces::Pieces;

use super::gather::LARGE;
use super::lookahead::Lookahead;

/// HTTP/2 hands frames to the connection through `bytes::buf::Take`, which passes on no more slices at once.
const PIECES_MAX: usize = 16;
/// A frame of this length gets no further piece.
const BYTES_MAX: usize = 1024 * 1024;

/// A body with fewer and longer frames.
pub(super) struct Joined<B: Body> {
    body: Lookahead<B>,
    /// The body has server-sent events. The pieces of one share a frame, since simple clients parse each frame by itself.
    pub(super) has_events: bool,
}

impl<B: Body + Unpin> Joined<B> {
    pub(super) fn new(body: B) -> Self {
        Self {
            body: Lookahead::new(body),
            has_events: false,
        }
    }

    /// See [`Lookahead::poll_while_blocked`].
    pub(super) fn poll_while_blocked(&mut self, cx: &mut Context<'_>) {
        self.body.poll_while_blocked(cx);
    }
}

impl<B> Body for Joined<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Unpin,
{
    type Data = Pieces;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Pieces>, B::Error>>> {
        let mut pieces = Pieces::default();
        let mut is_within_event = false;
        while takes_more(&pieces, is_within_event) {
            let next = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Ready(next) => next,
                Poll::Pending if !pieces.has_remaining() => return Poll::Pending,
                Poll::Pending => break,
            };
            match next {
                Some(Ok(frame)) if frame.is_data() => {
                    let piece = frame.into_data().unwrap_or_default();
                    is_within_event = self.has_events && !piece.ends_with(b"\n\n");
                    pieces.push(piece);
                }
                other if !pieces.has_remaining() => {
                    return Poll::Ready(other.map(|next| next.map(|frame| frame.map_data(Pieces::from))));
                }
                other => {
                    self.body.put_back(other);
                    break;
                }
            }
        }
        Poll::Ready(Some(Ok(Frame::data(pieces))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Only frames with large pieces or half an event take more. Short frames are gathered when they are written, and asking for
/// more pieces would cost a follower more than it saves.
fn takes_more(pieces: &Pieces, is_within_event: bool) -> bool {
    let is_full = pieces.remaining() >= BYTES_MAX || pieces.count() >= PIECES_MAX;
    !pieces.has_remaining() || ((is_within_event || pieces.remaining() >= LARGE) && !is_full)
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use futures::stream::{self, StreamExt};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    type Piece = Result<Frame<Bytes>, &'static str>;

    static LONG: [u8; LARGE] = [b'x'; LARGE];

    fn piece(bytes: &'static [u8]) -> Piece {
        Ok(Frame::data(Bytes::from_static(bytes)))
    }

    fn data(frame: Option<Result<Frame<Pieces>, &'static str>>) -> Pieces {
        frame.unwrap().unwrap().into_data().unwrap()
    }

    #[tokio::test]
    async fn what_is_ready_goes_out_together() {
        let ready = stream::iter([piece(&LONG), piece(b""), piece(b"two")]);
        let later = stream::once(async {
            tokio::task::yield_now().await;
            piece(&LONG)
        });
        let last = stream::iter([Err("broken")]);
        let mut joined = Joined::new(StreamBody::new(Box::pin(ready.chain(later).chain(last))));

        let mut first = data(joined.frame().await);
        let mut slices = [IoSlice::new(&[]); 4];
        assert_eq!(first.chunks_vectored(&mut slices), 2);
        assert_eq!([&*slices[0], &*slices[1]], [&LONG[..], b"two"]);
        first.advance(LARGE + 1);
        assert_eq!((first.remaining(), first.chunk()), (2, &b"wo"[..]));
        first.advance(2);
        assert!(!first.has_remaining());

        assert_eq!(data(joined.frame().await).chunk(), LONG);
        assert!(!joined.is_end_stream());
        assert_eq!(joined.frame().await.unwrap().unwrap_err(), "broken");
        assert!(joined.frame().await.is_none());
    }

    #[tokio::test]
    async fn a_frame_has_an_end() {
        let long = (0..=PIECES_MAX).map(|_| piece(&LONG));
        let short = [piece(b"a"), piece(b"b")];
        let mut joined = Joined::new(StreamBody::new(stream::iter(short.into_iter().chain(long))));
        let mut sizes = Vec::new();
        while let Some(frame) = joined.frame().await {
            sizes.push(data(Some(frame)).remaining());
        }
        assert_eq!(sizes, [1, 1, PIECES_MAX * LARGE, LARGE]);
    }
}
