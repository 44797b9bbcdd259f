//! Reads a program's standard output or standard error, and passes it to [`Lines`].
//!
//! The end of the pipe does not mark the end of the job, because a process that the program leaves behind may keep the
//! pipe open. Reading continues for that process, which a write to a closed pipe would kill.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::ioctl_fionread;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

use super::lines::{HELD_BYTES_MAX, Lines};

const READ_BYTES: usize = 16 << 10;
/// After the program's exit, how long to wait for more than the pipe holds, such as the rest from a `tee`.
const DRAIN: Duration = Duration::from_millis(200);
/// The most that is read in that time.
const DRAIN_BYTES: usize = 128 << 10;
/// The most that a program adds to the log's backlog, with the largest pipe that Linux allows by default.
pub const LOG_BYTES_MAX: usize = HELD_BYTES_MAX + (1 << 20) + 2 * DRAIN_BYTES;
/// Of the end of the output, for its last line.
const TAIL_BYTES: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    Failed,
}

/// The state of a pipe after all that its program wrote has been passed on.
pub struct Drained {
    pub last_line: Option<String>,
    /// Why not all of it was written intact.
    pub loss: Option<String>,
}

pub struct Pipe(Arc<Shared>);

#[derive(Default)]
struct Shared {
    outcome: SetOnce<Outcome>,
    drained: SetOnce<Drained>,
}

impl Pipe {
    /// Also returns the program's end.
    pub fn open(lines: Lines, tasks: &TaskTracker) -> io::Result<(Self, OwnedFd)> {
        let (sender, receiver) = pipe::pipe()?;
        let pipe = Self(Arc::default());
        let reader = Reader {
            receiver: Some(receiver),
            lines,
            buffer: Vec::with_capacity(READ_BYTES),
            tail: Vec::new(),
        };
        tasks.spawn(reader.run(pipe.0.clone()));
        Ok((pipe, sender.into_blocking_fd()?))
    }

    /// Call it when the program has ended. Waits for the reader of standard output, but not for that of the log.
    ///
    /// Cancel safe. The first call's `outcome` counts.
    pub async fn drain(&self, outcome: Outcome) -> &Drained {
        let _ = self.0.outcome.set(outcome);
        self.0.drained.wait().await
    }
}

impl Drop for Pipe {
    /// Lets the reader's task end if the program was never started.
    fn drop(&mut self) {
        let _ = self.0.outcome.set(Outcome::Failed);
    }
}

struct Reader {
    /// `None` after the end.
    receiver: Option<pipe::Receiver>,
    lines: Lines,
    buffer: Vec<u8>,
    tail: Vec<u8>,
}

impl Reader {
    async fn run(mut self, pipe: Arc<Shared>) {
        self.copy_until(pipe.outcome.wait()).await;
        self.drain().await;
        // A failed program may have been cut off in the middle of a line.
        if *pipe.outcome.wait().await == Outcome::Failed {
            self.lines.end_line().await;
        }
        self.lines.flush().await;
        let tail = String::from_utf8_lossy(&self.tail);
        let _ = pipe.drained.set(Drained {
            last_line: tail
                .trim_end()
                .lines()
                .next_back()
                .map(|line| line.trim().to_owned()),
            loss: self.lines.loss().map(str::to_owned),
        });
        self.copy_until(std::future::pending::<()>()).await;
    }

    async fn copy_until(&mut self, stop: impl Future) {
        let mut stop = std::pin::pin!(stop);
        while self.receiver.is_some() {
            let room = self.lines.room();
            tokio::select! {
                biased;
                _ = &mut stop => break,
                () = self.read(room) => {}
            }
            self.pass_on().await;
        }
    }

    async fn drain(&mut self) {
        let (mut owed, mut extra, mut waited) = (self.unread_bytes(), 0, Duration::ZERO);
        while self.receiver.is_some() && owed > 0 {
            self.read(async {}).await;
            owed = owed.saturating_sub(self.pass_on().await);
        }
        while self.receiver.is_some() && extra < DRAIN_BYTES && waited < DRAIN {
            // In steps, so that a pause of this process does not use the time up.
            let (step, began) = (DRAIN / 10, Instant::now());
            let read = timeout(step, self.read(async {})).await;
            waited += began.elapsed().min(step);
            if read.is_ok() {
                extra += self.pass_on().await;
            }
        }
    }

    /// Fills the buffer once `room` is ready. It stays empty at the end of the pipe. Cancel safe.
    async fn read(&mut self, room: impl Future<Output = ()>) {
        let read = async {
            room.await;
            if let Some(receiver) = &mut self.receiver {
                let _ = receiver.read_buf(&mut self.buffer).await;
            }
        };
        self.lines.wait_for(read).await;
    }

    /// Empties the buffer, and returns its length.
    async fn pass_on(&mut self) -> usize {
        let (len, has_more) = (self.buffer.len(), self.unread_bytes() > 0);
        if len > 0 {
            self.tail
                .extend_from_slice(&self.buffer[len.saturating_sub(TAIL_BYTES)..]);
            self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
            self.lines.push(&self.buffer, has_more).await;
            self.buffer.clear();
        }
        // Closing the pipe passes a broken output on to the program, as SIGPIPE.
        if len == 0 || self.lines.is_broken() {
            self.receiver = None;
            self.lines.close().await;
        }
        len
    }

    fn unread_bytes(&self) -> usize {
        let unread = self.receiver.as_ref().and_then(|pipe| ioctl_fionread(pipe).ok());
        unread.unwrap_or(0) as usize
    }
}
