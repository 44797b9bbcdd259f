//! Reads request bodies within the client's share of memory, and cuts those that stall. Every protocol uses it.
//!
//! - **Memory is reserved as bytes arrive**, whatever length was announced, while the budget has some to spare.
//!   Otherwise a message waits until it can have all that it may need. So messages never wait for each other.
//! - **A message may stall for [`PATIENCE`].** Each byte earns back a millisecond of that, so that a slow link has all
//!   the time it needs, and a trickle has not. Time in which this node holds the client back does not count.
//! - **On HTTP/2 the connection's bytes earn patience too**, up to one window between two chunks: a request sees nothing
//!   of a DATA frame until all of it is there, nor while frames of other requests are ahead of it.

mod inflow;
mod messages;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::Extensions;
use http_body::Body as _;
use millrace_api::error::ErrorCode;
use tokio::time::{Sleep, sleep};

pub(crate) use self::inflow::{Backlog, Inflow};
pub(crate) use self::messages::{Framing, Messages};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Account, Client, Held, Lease, Memory};
use millrace_server_service::access::AppendGate;

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// Patience is used up in steps of this length.
const TICK: Duration = Duration::from_secs(1);
/// So many bytes of a request take no lease: they are less than the rest of its state.
const UNCOUNTED_BYTES: usize = 1024;
/// A buffer that is full grows to this multiple of what has arrived.
const GROWTH: usize = 4;

/// The memory for the body of one request.
#[derive(Clone)]
pub(crate) struct BodyBudget {
    account: Account,
    inflow: Option<Inflow>,
    pub gate: Option<AppendGate>,
}

impl BodyBudget {
    /// For a body of records.
    pub fn gated(self, gate: Option<AppendGate>) -> Self {
        Self { gate, ..self }
    }

    /// Charges a body of records with this length that could not be decoded.
    pub fn charge_malformed(&self, bytes: usize) {
        if let Some(gate) = &self.gate {
            gate.charge_malformed(bytes);
        }
    }

    /// From now on, the request's unread input counts for the client too.
    pub fn new(memory: &Memory, client: Client, request: &Extensions) -> Self {
        let inflow = request.get::<Inflow>().cloned();
        if let Some(inflow) = &inflow {
            inflow.charge_to(memory.unread.of(client));
        }
        Self {
            account: memory.requests.of(client),
            inflow,
            gate: None,
        }
    }
}

/// Why a body was not received.
#[derive(Debug)]
pub(crate) enum Unreceived {
    /// The client's side broke off.
    Broken(axum::Error),
    Refused(ServiceError),
}

/// A body, with the memory and the time of its current message.
pub(crate) struct Intake {
    body: Body,
    inflow: Option<Inflow>,
    lease: Lease,
    patience: Duration,
    tick: Option<Pin<Box<Sleep>>>,
    /// What the connection had received when it was last looked at.
    seen: usize,
    /// Bytes of the connection that have earned patience since the last chunk.
    credited: usize,
}

impl Intake {
    pub fn new(budget: &BodyBudget, body: Body) -> Self {
        Self {
            body,
            inflow: budget.inflow.clone(),
            lease: budget.account.lease(),
            patience: PATIENCE,
            tick: None,
            seen: budget.inflow.as_ref().map_or(0, Inflow::received),
            credited: 0,
        }
    }

    /// The next bytes; `None` at the end. Unless they are due, it waits for them without limit. Cancel safe.
    pub async fn chunk(&mut self, is_due: bool) -> Result<Option<Bytes>, Unreceived> {
        poll_fn(|cx| self.poll_chunk(cx, is_due)).await
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>, is_due: bool) -> Poll<Result<Option<Bytes>, Unreceived>> {
        loop {
            let frame = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Ready(Some(frame)) => frame.map_err(Unreceived::Broken)?,
                Poll::Ready(None) => return Poll::Ready(Ok(None)),
                Poll::Pending if is_due => return self.poll_stalled(cx).map(Unreceived::Refused).map(Err),
                Poll::Pending => return Poll::Pending,
            };
            // Trailers of a request have no agreed meaning.
            let chunk = frame.into_data().unwrap_or_default();
            if !chunk.is_empty() {
                self.earn(chunk.len());
                (self.seen, self.credited) = (self.inflow.as_ref().map_or(0, Inflow::received), 0);
                return Poll::Ready(Ok(Some(chunk)));
            }
        }
    }

    fn earn(&mut self, bytes: usize) {
        self.patience = PATIENCE.min(self.patience + Duration::from_millis(bytes as u64));
    }

    fn poll_stalled(&mut self, cx: &mut Context<'_>) -> Poll<ServiceError> {
        while !self.patience.is_zero() {
            let tick = self.tick.get_or_insert_with(|| Box::pin(sleep(TICK)));
            ready!(tick.as_mut().poll(cx));
            self.tick = None;
            if !self.inflow.as_ref().is_some_and(Inflow::is_held_back) {
                self.patience = self.patience.saturating_sub(TICK);
            }
            if let Some(inflow) = &self.inflow {
                let received = inflow.received();
                let bytes = received
                    .wrapping_sub(self.seen)
                    .min(inflow.window() - self.credited);
                (self.seen, self.credited) = (received, self.credited + bytes);
                self.earn(bytes);
            }
        }
        Poll::Ready(ServiceError::new(
            ErrorCode::RequestTimeout,
            format!(
                "timed out waiting for the request body: it stalled for {PATIENCE:?} or arrived at less than 1 kB/s"
            ),
        ))
    }

    /// Reserves `bytes` for the current message, which will never need more than `most`. Cancel safe.
    pub async fn reserve(&mut self, bytes: usize, most: usize) -> Result<(), Unreceived> {
        if bytes <= UNCOUNTED_BYTES || self.lease.try_grow_spare(bytes) {
            return Ok(());
        }
        if let Some(inflow) = &self.inflow {
            inflow.backlog().is_short.store(true, Relaxed);
        }
        if self.lease.try_grow(most) {
            return Ok(());
        }
        // Boxed, so that the many sessions that wait for an input have no room for it.
        let grown = Box::pin(self.lease.grow_in_time(most)).await;
        grown.map_err(Unreceived::Refused)
    }

    /// Appends to the buffer of a message that has at most `len_max` bytes, and needs `expansion` more to be
    /// decompressed. Cancel safe: it appends all or nothing.
    pub async fn extend(
        &mut self,
        buffer: &mut Vec<u8>,
        bytes: &[u8],
        len_max: usize,
        expansion: usize,
    ) -> Result<(), Unreceived> {
        let len = buffer.len() + bytes.len();
        if len > buffer.capacity() {
            let capacity = (GROWTH * len).min(len_max);
            self.reserve(capacity, len_max + expansion).await?;
            buffer.reserve_exact(capacity - buffer.len());
        }
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Takes the memory lease of the current message, for a caller that keeps its bytes.
    pub fn take_lease(&mut self) -> Lease {
        self.lease.take()
    }

    /// The same bytes, which keep the memory of the current message for as long as they live.
    fn attach_lease(&mut self, bytes: Bytes) -> Bytes {
        if self.lease.is_idle() {
            return bytes;
        }
        self.lease.shrink(bytes.len());
        Held::new(self.take_lease()).attach(bytes)
    }

    /// Begins the next message.
    fn reset(&mut self) {
        self.lease.shrink(0);
        (self.patience, self.tick) = (PATIENCE, None);
    }
}

#[cfg(test)]
mod tests;
