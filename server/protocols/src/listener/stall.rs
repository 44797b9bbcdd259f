//! The deadline for clients that do not take their responses.
//!
//! In each period of 30 seconds, a client must take 16 KiB, or all that waited when the period began. So it is cut 30 to
//! 60 seconds after it stops. Time in which nothing waits for the client does not count.
//!
//! A full TCP socket shows progress only in steps of several hundred KiB, and some clients read in bursts. So a connection
//! also earns credit for what it took, which pays for up to four periods without progress.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

pub(super) const PERIOD: Duration = Duration::from_secs(30);
pub(super) const PROGRESS_BYTES_MIN: u64 = 16 * 1024;
/// Bytes of credit that pay for one period of a connection.
const PERIOD_PRICE: u64 = 128 * 1024;
const CREDIT_MAX: u64 = 4 * PERIOD_PRICE;

/// Watches one flow of bytes. It sets at most one timer per period, however often bytes wait.
#[derive(Default)]
pub(super) struct Stall(Option<Period>);

struct Period {
    end: Pin<Box<Sleep>>,
    /// Bytes that must have been taken in all by the end.
    goal: u64,
    excused_before: Duration,
}

impl Stall {
    /// Ready if the client has stalled. It has `taken` so many bytes in all, and so many are `waiting` for it.
    ///
    /// `excused` is the total time in which the flow had to wait for others. A period with mostly such time is repeated.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        taken: u64,
        waiting: u64,
        excused: impl Fn() -> Duration,
    ) -> Poll<()> {
        loop {
            if let Some(period) = &mut self.0 {
                ready!(period.end.as_mut().poll(cx));
                if taken < period.goal && excused().saturating_sub(period.excused_before) < PERIOD / 2 {
                    return Poll::Ready(());
                }
            }
            if waiting == 0 {
                self.0 = None;
                return Poll::Pending;
            }
            self.0 = Some(Period {
                end: Box::pin(sleep(PERIOD)),
                goal: taken + waiting.min(PROGRESS_BYTES_MIN),
                excused_before: excused(),
            });
        }
    }
}

/// How long the writes of a connection have waited for its socket. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Congestion(Arc<Mutex<Waits>>);

#[derive(Default)]
struct Waits {
    past: Duration,
    /// Set while a write waits.
    since: Option<Instant>,
    /// A write has failed because the client stalled.
    has_stalled: bool,
}

impl Congestion {
    pub(super) fn total(&self) -> Duration {
        let waits = self.0.lock();
        waits.past + waits.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) fn has_stalled(&self) -> bool {
        self.0.lock().has_stalled
    }

    fn set(&self, is_waiting: bool) {
        let mut waits = self.0.lock();
        if let Some(since) = waits.since {
            waits.past += since.elapsed();
        }
        waits.since = is_waiting.then(Instant::now);
    }
}

/// A connection whose writes fail once its client has stalled.
pub(super) struct Impatient<T> {
    io: T,
    written: u64,
    credit: u64,
    is_waiting: bool,
    stall: Stall,
    congestion: Congestion,
}

impl<T> Impatient<T> {
    pub(super) fn new(io: T, congestion: Congestion) -> Self {
        Self {
            io,
            written: 0,
            credit: 0,
            is_waiting: false,
            stall: Stall::default(),
            congestion,
        }
    }

    /// Takes the result of a write of `len` bytes.
    fn judge(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<usize>>,
        len: usize,
    ) -> Poll<io::Result<usize>> {
        if self.is_waiting != polled.is_pending() {
            self.is_waiting = polled.is_pending();
            self.congestion.set(self.is_waiting);
        }
        if let Poll::Ready(written) = polled? {
            self.written += written as u64;
            self.credit = (self.credit + written as u64).min(CREDIT_MAX);
            return Poll::Ready(Ok(written));
        }
        loop {
            ready!(self.stall.poll(cx, self.written, len as u64, || Duration::ZERO));
            if self.credit < PERIOD_PRICE {
                break;
            }
            self.credit -= PERIOD_PRICE;
            self.stall = Stall::default();
        }
        self.congestion.0.lock().has_stalled = true;
        let why = "the client has stopped reading its responses";
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Impatient<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Impatient<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.judge(cx, polled, bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.judge(cx, polled, slices.iter().map(|slice| slice.len()).sum())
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
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Writes 1 MiB to a client that reads so many bytes per second.
    async fn write_to_reader_of(bytes: usize) -> io::Result<()> {
        let (mut client, server) = duplex(4096);
        tokio::spawn(async move {
            while client.read_exact(&mut vec![0; bytes]).await.is_ok() {
                sleep(Duration::from_secs(1)).await;
            }
        });
        let mut server = Impatient::new(server, Congestion::default());
        server.write_all(&vec![0; 1 << 20]).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_link_is_kept_and_a_trickle_is_cut() {
        write_to_reader_of(1024).await.unwrap();
        let start = Instant::now();
        let error = write_to_reader_of(1).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!((PERIOD..=2 * PERIOD).contains(&start.elapsed()));
    }

    #[tokio::test(start_paused = true)]
    async fn bursts_pay_for_pauses_but_not_for_more_than_three_minutes() {
        let (mut client, server) = duplex(4096);
        let congestion = Congestion::default();
        let mut server = Impatient::new(server, congestion.clone());
        let bytes = vec![0; 4 << 20];
        let write = async {
            server.write_all(&bytes).await.unwrap_err();
            Instant::now()
        };
        let read = async {
            let mut burst = vec![0; 1 << 20];
            for _ in 0..2 {
                client.read_exact(&mut burst).await.unwrap();
                sleep(Duration::from_secs(140)).await;
                assert!(!congestion.has_stalled());
            }
            client.read_exact(&mut burst).await.unwrap();
            Instant::now()
        };
        let (cut, last_read) = tokio::join!(write, read);
        assert!((150..=180).contains(&(cut - last_read).as_secs()));
        assert!(congestion.has_stalled());
    }

    #[tokio::test(start_paused = true)]
    async fn quiet_times_do_not_count() {
        let (mut client, server) = duplex(1);
        let mut server = Impatient::new(server, Congestion::default());
        for _ in 0..3 {
            let read = async {
                sleep(PERIOD / 2).await;
                client.read_exact(&mut [0; 4]).await
            };
            tokio::try_join!(server.write_all(b"ping"), read).unwrap();
            sleep(10 * PERIOD).await;
        }
    }
}
