//! The handle of an append session.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tracing::Instrument;

use super::outbox::Pending;
use super::task::{Submitted, Task};
use super::ticket::{Ticket, Waiter, runtime_gone};
use crate::error::Error;
use crate::record::Batch;
use crate::stream::Stream;

/// What an input costs besides its bytes.
const OVERHEAD_BYTES: usize = 256;

/// Memory limits for an [`AppendSession`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendSessionOptions {
    /// The maximum size of all unacknowledged batches, each counted as its encoded size plus 256 bytes. A larger batch
    /// waits until no other is in flight. Default: 16 MiB.
    pub bytes_inflight_max: usize,
    /// The maximum number of unacknowledged batches; 0 is treated as 1. If the server accepts fewer at once, the rest
    /// are queued in the session. Default: 1,024.
    pub batches_inflight_max: usize,
}

impl Default for AppendSessionOptions {
    fn default() -> Self {
        Self {
            bytes_inflight_max: 16 << 20,
            batches_inflight_max: 1024,
        }
    }
}

/// Appends batches in order, without waiting for each acknowledgement. Created by [`Stream::append_session`].
///
/// # Exactly-once delivery
///
/// The session gets a writer ID from the server and numbers its batches. If the connection or the node fails, it
/// reconnects to any endpoint and resends the unacknowledged batches, and the server discards duplicates. A [`Ticket`]
/// that resolves to `Ok` means that its batch was appended exactly once, after all batches submitted before it.
///
/// Rarely, the server no longer recognizes the writer after a failover. If any unacknowledged batch may have been
/// appended, the session then fails with [`Error::Unknown`] instead of risking a duplicate.
///
/// # Failures
///
/// The session also fails on the first error that is not retryable, such as a failed condition, or after making no
/// progress for [`RetryPolicy::patience`](crate::RetryPolicy::patience). All pending tickets and later submissions then
/// fail. Check [`Error::may_have_happened`] on each ticket before you resubmit its batch in a new session.
///
/// Batches that follow a failed condition are not appended. The exception is a batch that was also sent on an earlier
/// connection: that copy may still arrive, so its ticket fails with [`Error::Unknown`].
///
/// # Closing
///
/// Call [`close`](Self::close) to wait for all acknowledgements. If you drop the session instead, it still sends the
/// submitted batches and resolves their tickets, as long as the runtime is running.
///
/// # Example
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
/// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
/// # use millrace_client::*;
/// # let stream = basin.stream("s")?;
/// let session = stream.append_session(AppendSessionOptions::default())?;
/// let first = session.submit(Batch::new(["a", "b"])?).await?;
/// let second = session.submit(Batch::new(["c"])?).await?;
/// session.close().await?;
/// assert_eq!(first.await?.start.seq_num, 0);
/// assert_eq!(second.await?.start.seq_num, 2);
/// # drop((client, basin)); Ok(()) }).await }
/// ```
#[derive(Debug)]
pub struct AppendSession {
    inbox: Mutex<Inbox>,
    bytes: Arc<Semaphore>,
    batches: Arc<Semaphore>,
    bytes_max: u32,
    progress: watch::Receiver<Progress>,
}

#[derive(Debug)]
struct Inbox {
    /// Bounded by the permits that every message holds.
    sender: mpsc::UnboundedSender<Submitted>,
    submitted: u64,
}

/// How far the session's task is.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Batches that were acknowledged.
    pub(crate) acked: u64,
    pub(crate) ended: Option<Result<(), Error>>,
}

/// A batch for which [`AppendSession::reserve`] has reserved capacity. Dropping it releases the capacity and sends
/// nothing.
#[derive(Debug)]
#[must_use = "a permit reserves capacity in the session until it is used or dropped"]
pub struct Permit<'a> {
    session: &'a AppendSession,
    batch: Batch,
    held: Held,
}

/// Given back when it is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    _bytes: OwnedSemaphorePermit,
    _batch: Option<OwnedSemaphorePermit>,
}

impl Held {
    pub(crate) fn bytes(bytes: OwnedSemaphorePermit) -> Self {
        Self {
            _bytes: bytes,
            _batch: None,
        }
    }
}

impl AppendSession {
    pub(crate) fn new(stream: Stream, options: AppendSessionOptions) -> Result<Self, Error> {
        let runtime = Handle::try_current()
            .map_err(|_| Error::invalid("an append session must be created inside a Tokio runtime"))?;
        let (sender, receiver) = mpsc::unbounded_channel();
        let (progress_sender, progress) = watch::channel(Progress::default());
        let task = Task::new(stream, receiver, progress_sender).run();
        runtime.spawn(task.in_current_span());
        let bytes_max = u32::try_from(options.bytes_inflight_max)
            .unwrap_or(u32::MAX)
            .max(1);
        let bytes_max = bytes_max.min(u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX));
        Ok(Self {
            inbox: Mutex::new(Inbox { sender, submitted: 0 }),
            bytes: Arc::new(Semaphore::new(bytes_max as usize)),
            batches: Arc::new(Semaphore::new(
                options.batches_inflight_max.clamp(1, Semaphore::MAX_PERMITS),
            )),
            bytes_max,
            progress,
        })
    }

    /// Queues a batch and returns a ticket for its acknowledgement. Waits while the session is at its
    /// [memory limits](AppendSessionOptions).
    ///
    /// Batches are appended in the order in which these calls return. A canceled call queues nothing.
    ///
    /// # Errors
    /// [`Error::NotApplied`] if the session has failed.
    pub async fn submit(&self, batch: Batch) -> Result<Ticket, Error> {
        self.reserve(batch).await?.submit()
    }

    /// Waits for capacity for a batch, so that [`Permit::submit`] can queue it later without waiting. Cancel safe.
    ///
    /// # Errors
    /// [`Error::NotApplied`] if the session has failed.
    pub async fn reserve(&self, batch: Batch) -> Result<Permit<'_>, Error> {
        let weight = u32::try_from(batch.encoded_len() + OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let weight = weight.min(self.bytes_max);
        let place = async {
            let one = self.batches.clone().acquire_owned().await;
            let bytes = self.bytes.clone().acquire_many_owned(weight).await;
            one.ok().zip(bytes.ok())
        };
        let held = tokio::select! {
            biased;
            error = self.ended() => return Err(error),
            place = place => place.ok_or(Error::Closed)?,
        };
        Ok(Permit {
            session: self,
            batch,
            held: Held {
                _bytes: held.1,
                _batch: Some(held.0),
            },
        })
    }

    /// Waits until all batches submitted so far are durable. Cancel safe.
    ///
    /// # Errors
    /// The session's error, if it fails first. [`Error::may_have_happened`] is true if any unacknowledged batch may
    /// have been appended. The tickets report the individual outcomes.
    pub async fn flush(&self) -> Result<(), Error> {
        let target = self.inbox.lock().submitted;
        let mut progress = self.progress.clone();
        let settled = |progress: &Progress| progress.ended.is_some() || progress.acked >= target;
        match progress.wait_for(settled).await {
            Err(_) => Err(runtime_gone()),
            Ok(progress) => match &progress.ended {
                Some(Err(error)) if progress.acked < target => Err(error.clone()),
                _ => Ok(()),
            },
        }
    }

    /// Waits until the session has ended, and says what that means for an input that was not submitted.
    pub(crate) async fn ended(&self) -> Error {
        let mut progress = self.progress.clone();
        match progress.wait_for(|progress| progress.ended.is_some()).await {
            Ok(progress) => not_applied(&progress),
            Err(_) => Error::Closed,
        }
    }

    /// Waits until all batches are durable, and ends the session. The stream stays open.
    ///
    /// The submitted batches are still sent if this call is canceled.
    ///
    /// # Errors
    /// The same as for [`flush`](Self::flush).
    pub async fn close(self) -> Result<(), Error> {
        let Self {
            inbox, mut progress, ..
        } = self;
        drop(inbox);
        match progress.wait_for(|progress| progress.ended.is_some()).await {
            Err(_) => Err(runtime_gone()),
            Ok(progress) => progress.ended.clone().unwrap_or(Ok(())),
        }
    }

    /// Hands an input over, with the permits that bound it.
    pub(crate) fn send(&self, batch: &Batch, waiter: Waiter, held: Held) -> Result<(), Error> {
        let submitted = Submitted {
            pending: Pending {
                input: batch.encode(),
                records: batch.records(),
                waiter: (waiter, held),
            },
        };
        let mut inbox = self.inbox.lock();
        inbox.submitted += 1;
        match inbox.sender.send(submitted) {
            Ok(()) => Ok(()),
            Err(refused) => {
                // It stays counted, so that a flush fails too.
                drop(inbox);
                let error = not_applied(&self.progress.borrow());
                let (waiter, _) = refused.0.pending.waiter;
                waiter.resolve(Err(error.clone()));
                Err(error)
            }
        }
    }
}

impl Permit<'_> {
    /// Queues the batch without waiting, and returns a ticket for its acknowledgement.
    ///
    /// # Errors
    /// [`Error::NotApplied`] if the session has failed.
    pub fn submit(self) -> Result<Ticket, Error> {
        let (waiter, ticket) = Waiter::batch();
        self.session.send(&self.batch, waiter, self.held)?;
        Ok(ticket)
    }
}

fn not_applied(progress: &Progress) -> Error {
    match &progress.ended {
        Some(Err(Error::Unknown(cause))) => Error::NotApplied(cause.clone()),
        Some(Err(cause)) => Error::NotApplied(Arc::new(cause.clone())),
        _ => Error::Closed,
    }
}
