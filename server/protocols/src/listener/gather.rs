//! Gathers the small writes of one connection into one system call.
//!
//! HTTP/2 writes each frame by itself, and often many frames are ready together: a record that a hundred sessions of a
//! connection wait for would be a hundred system calls. So small writes are collected, the tasks that are ready get
//! turns for as long as they add to them, and then everything goes out in one call. A connection without other work
//! writes at once. Large writes are not copied.

use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use millrace_relay::wake_after_others;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// Writes of this size or more are not collected. Most clients take frames of at most 16 KiB; gathering these saves a
/// tenth of a processor while such a client catches up.
pub(super) const LARGE: usize = 32 * 1024;
/// Most bytes that are collected.
const COLLECTED_MAX: usize = 128 * 1024;
/// Size of the buffer that a connection keeps while nothing is collected.
const KEPT_MAX: usize = 4 * 1024;
/// What was collected waits for no further turn after this.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// The half that HTTP reads from and writes to.
pub(super) struct Gathered<T>(Arc<Mutex<State<T>>>);

/// The half that sends what was collected.
pub(super) struct Gathering<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    io: T,
    collected: Vec<u8>,
    /// Bytes of `collected` that were sent already.
    written: usize,
    /// `None` until others get their first turn.
    wait: Option<Wait>,
    unflushed: bool,
    /// The error of a write for which nobody waited.
    failed: Option<io::Error>,
}

/// For others to add to what is collected.
struct Wait {
    since: Instant,
    /// Bytes that were collected before this turn.
    len: usize,
    /// The turn before added to them.
    grew: bool,
}

pub(super) fn gather<T>(io: T) -> (Gathered<T>, Gathering<T>) {
    let state = Arc::new(Mutex::new(State {
        io,
        collected: Vec::new(),
        written: 0,
        wait: None,
        unflushed: false,
        failed: None,
    }));
    (Gathered(state.clone()), Gathering(state))
}

impl<T: AsyncRead + AsyncWrite + Unpin> Gathering<T> {
    /// Runs `connection`, which writes to the other half. Sends what it has written whenever it waits.
    pub(super) async fn drive<C: Future>(&self, connection: C) -> C::Output {
        let mut connection = std::pin::pin!(connection);
        poll_fn(|cx| {
            let polled = connection.as_mut().poll(cx);
            if polled.is_pending() {
                let mut state = locked(&self.0);
                state.let_out(cx);
                if state.collected.is_empty() {
                    state.collected.shrink_to(KEPT_MAX);
                }
            }
            polled
        })
        .await
    }
}

impl<T: AsyncWrite + Unpin> State<T> {
    fn let_out(&mut self, cx: &mut Context<'_>) {
        if self.collected.is_empty() && !self.unflushed {
            return;
        }
        if !self.collected.is_empty() && self.expects_more() && wake_after_others(cx) {
            return;
        }
        let done = match self.drain(cx) {
            Poll::Ready(Ok(())) => Pin::new(&mut self.io).poll_flush(cx),
            other => other,
        };
        self.unflushed = done.is_pending();
        if let Poll::Ready(Err(error)) = done {
            // The next write or flush reports it.
            self.failed = Some(error);
            cx.waker().wake_by_ref();
        }
    }

    /// Asked once in each turn. Whoever adds something ends a turn early, so it takes two empty ones to know that nobody
    /// follows.
    fn expects_more(&mut self) -> bool {
        let len = self.collected.len();
        let Some(wait) = &mut self.wait else {
            let (since, grew) = (Instant::now(), false);
            self.wait = Some(Wait { since, len, grew });
            return true;
        };
        let grows = std::mem::replace(&mut wait.len, len) < len;
        let grew = std::mem::replace(&mut wait.grew, grows);
        (grows || grew) && wait.since.elapsed() < WAIT_MAX
    }

    fn drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.collected.len() {
            let rest = &self.collected[self.written..];
            match ready!(Pin::new(&mut self.io).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }
        self.collected.clear();
        (self.written, self.wait) = (0, None);
        Poll::Ready(Ok(()))
    }

    fn check(&mut self) -> io::Result<()> {
        self.failed.take().map_or(Ok(()), Err)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gathered<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = locked(&self.0);
        state.check()?;
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        if len >= LARGE || state.collected.len() + len > COLLECTED_MAX {
            ready!(state.drain(cx))?;
        }
        if len >= LARGE {
            let io = Pin::new(&mut state.io);
            return if io.is_write_vectored() {
                io.poll_write_vectored(cx, slices)
            } else {
                // The longest of them alone, with what comes before it in turn.
                io.poll_write(
                    cx,
                    slices.iter().find(|slice| !slice.is_empty()).map_or(&[], |it| it),
                )
            };
        }
        let collected = state.collected.len();
        if collected + len > state.collected.capacity().max(KEPT_MAX) {
            // So many bytes come from many sessions at once, and more will follow.
            state.collected.reserve_exact(COLLECTED_MAX - collected);
        }
        for slice in slices {
            state.collected.extend_from_slice(slice);
        }
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does not wait for collected bytes.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = locked(&self.0);
        state.check()?;
        if state.collected.is_empty() {
            Pin::new(&mut state.io).poll_flush(cx)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = locked(&self.0);
        state.check()?;
        ready!(state.drain(cx))?;
        Pin::new(&mut state.io).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gathered<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut locked(&self.0).io).poll_read(cx, buf)
    }
}

/// Never blocks, because one task uses both halves.
fn locked<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::task::yield_now;

    use super::*;

    /// Notes each write, or fails it.
    #[derive(Default)]
    struct Recorder {
        writes: Vec<Vec<u8>>,
        broken: bool,
    }

    impl AsyncWrite for Recorder {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            if self.broken {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            self.writes.push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncRead for Recorder {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// The system calls of a connection that writes one of `turns` in each turn, which takes so long.
    async fn calls_for(turns: &[&str], takes: Duration) -> Vec<String> {
        let (mut gathered, gathering) = gather(Recorder::default());
        let writes = async {
            for text in turns {
                gathered.write_all(text.as_bytes()).await.unwrap();
                gathered.flush().await.unwrap();
                tokio::time::advance(takes).await;
            }
            gathered.shutdown().await.unwrap();
        };
        gathering.drive(writes).await;
        let calls = std::mem::take(&mut locked(&gathering.0).io.writes);
        calls
            .into_iter()
            .map(|call| String::from_utf8(call).unwrap())
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn small_writes_go_out_together_when_no_more_follow() {
        let turns = ["a", "b", "c", "", "d", "", "", "alone", "", "last"];
        assert_eq!(calls_for(&turns, Duration::ZERO).await, ["abcd", "alone", "last"]);
    }

    #[tokio::test(start_paused = true)]
    async fn writes_that_keep_coming_hold_none_back_for_long() {
        assert_eq!(
            calls_for(&["a", "b", "c", "d", "e"], WAIT_MAX / 2).await,
            ["abc", "de"]
        );
    }

    #[tokio::test]
    async fn a_connection_that_waits_keeps_little_room() {
        let (mut gathered, gathering) = gather(Recorder::default());
        let state = gathering.0.clone();
        let writes = async {
            for _ in 0..4 {
                gathered.write_all(&[1; LARGE - 1]).await.unwrap();
            }
            // Lets out what was collected before.
            gathered.write_all(&[2; LARGE]).await.unwrap();
            yield_now().await;
            locked(&state).collected.capacity()
        };
        assert!(gathering.drive(writes).await <= KEPT_MAX);
    }

    #[tokio::test]
    async fn everything_arrives_in_its_order() {
        const WRITES: usize = 400;
        let (near, mut far): (DuplexStream, DuplexStream) = duplex(1000);
        let (mut gathered, gathering) = gather(near);
        let mut expected = Vec::new();
        for number in 0..WRITES {
            let len = if number % 7 == 0 {
                LARGE + number
            } else {
                1 + number % 900
            };
            expected.extend(std::iter::repeat_n(number as u8, len));
        }
        let bytes = expected.clone();
        let writes = async move {
            let mut rest = &bytes[..];
            for number in 0..WRITES {
                let len = if number % 7 == 0 {
                    LARGE + number
                } else {
                    1 + number % 900
                };
                let (now, later) = rest.split_at(len);
                gathered.write_all(now).await.unwrap();
                rest = later;
            }
            gathered.shutdown().await.unwrap();
        };
        let mut arrived = Vec::new();
        let (_, read) = tokio::join!(gathering.drive(writes), far.read_to_end(&mut arrived));
        read.unwrap();
        assert!(arrived == expected);
    }

    #[tokio::test]
    async fn a_write_that_failed_is_told_to_the_next() {
        let (mut gathered, gathering) = gather(Recorder {
            broken: true,
            ..Recorder::default()
        });
        let writes = async {
            gathered.write_all(b"lost").await.unwrap();
            loop {
                yield_now().await;
                if let Err(error) = gathered.flush().await {
                    return error;
                }
            }
        };
        assert_eq!(gathering.drive(writes).await.kind(), io::ErrorKind::BrokenPipe);
    }
}
