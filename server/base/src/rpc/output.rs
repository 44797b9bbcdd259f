//! A response body that is written by code which runs while the body is read, in the reader's own task.
//!
//! ```text
//!  code ─► Output ─► queue of a few chunks ─► connection
//! ```
//!
//! Nothing runs ahead of the reader by more than a few chunks. Dropping the body, as happens when the client goes away,
//! drops the code with everything that it holds.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::Frame;
use tokio::sync::oneshot;

use crate::rpc::queue::{self, Receiver, Sender, queue};

/// Chunks that may wait for the connection: enough for the parts of a batch, which then leave together.
const CHUNKS_WAITING_MAX: usize = 16;

/// The reader is gone, or the body cannot be completed. The connection breaks off, which tells the client.
#[derive(Debug, thiserror::Error)]
#[error("the body was aborted")]
pub struct Broken;

/// The end to which the code writes.
pub struct Output(Sender<Item>);

/// What the code gives to the connection, in order.
enum Item {
    Chunk(Bytes),
    Source(Box<dyn Source>),
}

/// Writes chunks in place of the code.
pub trait Source: Send {
    /// The next chunk; `None` once the code has to go on.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>>;
}

/// Room for one chunk.
pub struct SendPermit<'a>(queue::SendPermit<'a, Item>);

impl SendPermit<'_> {
    pub fn send(self, chunk: Bytes) {
        self.0.send(Item::Chunk(chunk));
    }
}

impl Output {
    /// Waits until the connection has room for a chunk.
    pub async fn room(&self) -> Result<SendPermit<'_>, Broken> {
        self.0.room().await.map(SendPermit).map_err(|_| Broken)
    }

    /// Sends a chunk once the connection has room. Empty chunks are skipped.
    pub async fn send(&self, chunk: Bytes) -> Result<(), Broken> {
        if !chunk.is_empty() {
            self.room().await?.send(chunk);
        }
        Ok(())
    }

    /// Waits until the connection has taken all chunks and asks for more.
    pub async fn taken(&self) {
        // No waker is needed: the body polls the code whenever it finds the queue empty.
        poll_fn(|_| {
            if self.0.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Lets `source` write until it has no more, and returns it. Meanwhile the waiting code does not run, and its
    /// memory is not touched. If a thousand bodies have something to write at once, this makes each a little faster.
    pub async fn write_from<S: Source + 'static>(&self, source: S) -> Result<S, Broken> {
        let (back, returned) = oneshot::channel();
        let lent = Lent(Some((source, back)));
        let room = self.0.room().await.map_err(|_| Broken)?;
        room.send(Item::Source(Box::new(lent)));
        returned.await.map_err(|_| Broken)
    }
}

/// A source that returns to its owner.
struct Lent<S>(Option<(S, oneshot::Sender<S>)>);

impl<S: Source> Source for Lent<S> {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Some((source, _)) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let chunk = ready!(source.poll_chunk(cx));
        if chunk.is_none()
            && let Some((source, back)) = self.0.take()
        {
            // If nobody waits for it any more, the body is at its end.
            drop(back.send(source));
        }
        Poll::Ready(chunk)
    }
}

/// The end of a body, after all chunks.
pub trait End: Send + 'static {
    /// A last frame, or the error that breaks the body off. `None` is a proper end without a frame.
    fn into_frame(self) -> Option<Result<Frame<Bytes>, Broken>>;
}

impl End for Result<(), Broken> {
    fn into_frame(self) -> Option<Result<Frame<Bytes>, Broken>> {
        self.err().map(Err)
    }
}

/// The body that `write` writes. It ends when `write` ends, as its result says.
pub fn written_by<F, W>(write: F) -> Body
where
    F: FnOnce(Output) -> W,
    W: Future<Output: End> + Send + 'static,
{
    let (sender, items) = queue(CHUNKS_WAITING_MAX);
    let write = write(Output(sender));
    // An async block that awaits it would have room for it twice, for as long as the session lives.
    let writer: BoxFuture<'static, _> = Box::pin(write.map(End::into_frame));
    Body::new(Written {
        source: None,
        writer: Some(writer),
        items,
        last: None,
    })
}

type LastFrame = Option<Result<Frame<Bytes>, Broken>>;

struct Written {
    /// Set while it writes in place of the writer.
    source: Option<Box<dyn Source>>,
    /// `None` once it has ended.
    writer: Option<BoxFuture<'static, LastFrame>>,
    items: Receiver<Item>,
    /// To be sent after all chunks that were written before.
    last: LastFrame,
}

impl http_body::Body for Written {
    type Data = Bytes;
    type Error = Broken;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<LastFrame> {
        loop {
            if let Some(source) = &mut self.source {
                if let Some(chunk) = ready!(source.poll_chunk(cx)) {
                    return Poll::Ready(Some(Ok(Frame::data(chunk))));
                }
                self.source = None;
            }
            match ready!(self.poll_item(cx)) {
                Some(Item::Chunk(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
                Some(Item::Source(source)) => self.source = Some(source),
                None => return Poll::Ready(self.last.take()),
            }
        }
    }
}

impl Written {
    /// The next item of the writer; `None` at its end.
    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        if let Some(item) = self.items.try_recv() {
            return Poll::Ready(Some(item));
        }
        if let Some(writer) = &mut self.writer
            && let Poll::Ready(last) = writer.as_mut().poll(cx)
        {
            self.writer = None;
            self.last = last;
        }
        match (ready!(self.items.poll_recv()), &self.writer) {
            // The writer has given the sender away, and ends in its own time.
            (None, Some(_)) => Poll::Pending,
            (item, _) => Poll::Ready(item),
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    type Ended = Result<(), Broken>;

    #[tokio::test]
    async fn chunks_come_in_order_and_the_end_follows_them() {
        let body = written_by(|output| async move {
            for n in 0..100u8 {
                output.send(Bytes::from(vec![n])).await?;
                if n % 7 == 0 {
                    tokio::task::yield_now().await;
                }
            }
            Ended::Ok(())
        });
        let bytes = body.collect().await.unwrap().to_bytes();
        assert_eq!(bytes, (0..100u8).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_broken_body_gives_what_was_written_and_then_an_error() {
        let mut body = written_by(|output| async move {
            output.send(Bytes::from_static(b"x")).await?;
            Ended::Err(Broken)
        });
        let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(first, &b"x"[..]);
        assert!(body.frame().await.unwrap().is_err());
        assert!(body.frame().await.is_none());
    }

    struct Numbers(std::ops::Range<u8>);

    impl Source for Numbers {
        fn poll_chunk(&mut self, _: &mut Context<'_>) -> Poll<Option<Bytes>> {
            Poll::Ready(self.0.next().map(|n| Bytes::from(vec![n])))
        }
    }

    #[tokio::test]
    async fn a_source_writes_in_its_turn_and_comes_back() {
        let body = written_by(|output| async move {
            output.send(Bytes::from_static(&[0])).await?;
            let mut numbers = output.write_from(Numbers(1..5)).await?;
            assert!(numbers.0.is_empty());
            numbers.0 = 5..7;
            output.write_from(numbers).await?;
            output.send(Bytes::from_static(&[7])).await
        });
        let bytes = body.collect().await.unwrap().to_bytes();
        assert_eq!(bytes, (0..8).collect::<Vec<u8>>());
    }

    #[tokio::test]
    async fn dropping_the_body_drops_the_writer() {
        let held = std::sync::Arc::new(());
        let in_writer = held.clone();
        let mut body = written_by(|output| async move {
            output.send(Bytes::from_static(b"x")).await?;
            std::future::pending::<()>().await;
            drop(in_writer);
            Ended::Ok(())
        });
        body.frame().await.unwrap().unwrap();
        assert_eq!(std::sync::Arc::strong_count(&held), 2);
        drop(body);
        assert_eq!(std::sync::Arc::strong_count(&held), 1);
    }

    #[tokio::test]
    async fn a_writer_that_nobody_reads_waits() {
        let written = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let count = written.clone();
        let mut body = written_by(|output| async move {
            while output.send(Bytes::from_static(b"x")).await.is_ok() {
                count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            }
            Ended::Ok(())
        });
        body.frame().await.unwrap().unwrap();
        assert!(written.load(std::sync::atomic::Ordering::Relaxed) <= CHUNKS_WAITING_MAX + 1);
    }
}
