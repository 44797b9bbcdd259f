//! Limits how many HTTP/2 connections receive a header block of several frames at a time.
//!
//! h2 decodes such a block as it arrives and keeps the result until the last frame, before any token or budget for requests
//! applies. Compression lets a few bytes fill the whole header list, so the block needs a [`Slot`] whatever its size. Clients
//! split only blocks that do not fit into one frame.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use millrace_server_base::memory::Account;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::long_head::Slot;

// RFC 9113, sections 4.1 and 6.
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

/// The input of a connection after its preface.
pub(super) struct SplitHeadLimited<T> {
    io: T,
    frames: Frames,
    /// The rest of a read in which a split block began or ended.
    unread: Bytes,
    slots: Account,
    slot: Slot,
}

/// Follows the frame boundaries of the input.
#[derive(Default)]
struct Frames {
    header: [u8; FRAME_HEADER_BYTES],
    header_len: usize,
    payload_left: usize,
    /// A further frame of the header block must follow the current one.
    is_continued: bool,
    is_in_split_block: bool,
}

impl Frames {
    /// Consumes `bytes`, but only up to the point where a split block begins or ends. Returns how many.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        let (mut at, was_in_block) = (0, self.is_in_split_block);
        while at < bytes.len() && self.is_in_split_block == was_in_block {
            if self.payload_left > 0 {
                let skipped = self.payload_left.min(bytes.len() - at);
                (self.payload_left, at) = (self.payload_left - skipped, at + skipped);
            } else {
                self.header[self.header_len] = bytes[at];
                (self.header_len, at) = ((self.header_len + 1) % FRAME_HEADER_BYTES, at + 1);
                if self.header_len > 0 {
                    continue;
                }
                let [high, middle, low, kind, flags, ..] = self.header;
                self.payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.is_continued =
                    matches!(kind, HEADERS | PUSH_PROMISE | CONTINUATION) && flags & END_HEADERS == 0;
            }
            self.is_in_split_block = self.is_continued || (self.is_in_split_block && self.payload_left > 0);
        }
        at
    }
}

impl<T> SplitHeadLimited<T> {
    pub(super) fn new(io: T, slots: Account) -> Self {
        Self {
            io,
            frames: Frames::default(),
            unread: Bytes::new(),
            slots,
            slot: Slot::default(),
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for SplitHeadLimited<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.frames.is_in_split_block {
            ready!(this.slot.poll_held(cx, &this.slots))?;
        }
        if this.unread.is_empty() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
            let end = before + this.frames.advance(&buf.filled()[before..]);
            this.unread = Bytes::copy_from_slice(&buf.filled()[end..]);
            buf.set_filled(end);
        } else {
            let fitting = buf.remaining().min(this.unread.len());
            let passed = this.frames.advance(&this.unread[..fitting]);
            buf.put_slice(&this.unread[..passed]);
            this.unread.advance(passed);
        }
        if !this.frames.is_in_split_block {
            this.slot = Slot::default();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for SplitHeadLimited<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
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
    use std::time::Duration;

    use futures::FutureExt;
    use millrace_server_base::memory::{Budget, Client};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    fn frame(kind: u8, flags: u8, len: u8) -> Vec<u8> {
        [
            &[0, 0, len, kind, flags, 0, 0, 0, 1][..],
            &vec![HEADERS; len.into()],
        ]
        .concat()
    }

    fn read_ready(io: &mut (impl AsyncRead + Unpin), read: &mut Vec<u8>) {
        while let Some(Ok(1..)) = io.read_buf(read).now_or_never() {}
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_split_block_waits_for_a_slot_however_its_bytes_arrive() {
        let whole = [frame(HEADERS, END_HEADERS, 20), frame(0, 0, 30)].concat();
        let split = [
            frame(HEADERS, 0, 20),
            frame(CONTINUATION, 0, 0),
            frame(CONTINUATION, END_HEADERS, 5),
        ];
        let sent = [whole.clone(), split.concat(), split.concat(), whole.clone()].concat();
        for at in 0..sent.len() {
            let slots = Budget::new("long_heads", 1, Duration::ZERO);
            let taken = slots.of(Client::Local).lease_now(1).unwrap();
            let ((mut client, server), mut read) = (duplex(1024), Vec::new());
            let mut io = SplitHeadLimited::new(server, slots.of(Client::Local));
            for piece in [&sent[..at], &sent[at..]] {
                client.write_all(piece).await.unwrap();
                read_ready(&mut io, &mut read);
            }
            assert_eq!(read.len(), whole.len() + FRAME_HEADER_BYTES, "{at}");
            drop(taken);
            read_ready(&mut io, &mut read);
            assert_eq!((read, slots.used()), (sent.clone(), 0), "{at}");
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_incomplete_block_loses_its_slot_and_its_connection() {
        let (slots, (mut client, server)) = (Budget::new("long_heads", 1, Duration::ZERO), duplex(1024));
        let mut io = SplitHeadLimited::new(server, slots.of(Client::Local));
        client.write_all(&frame(HEADERS, 0, 20)).await.unwrap();
        read_ready(&mut io, &mut Vec::new());
        assert_eq!(slots.used(), 1);
        let error = io.read_u8().await.unwrap_err();
        assert_eq!((error.kind(), slots.used()), (io::ErrorKind::TimedOut, 0));
    }
}
