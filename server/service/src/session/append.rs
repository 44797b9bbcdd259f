//! An append session: inputs and acknowledgements travel at the same time, on one request.
//!
//! ```text
//!  client ─► Protocol::next ─► submit ─► channel
//!                                 │ PendingAck, in a queue of at most SESSION_WINDOW
//!  client ◄─ put_ack ◄─ deliver ◄─┘
//! ```
//!
//! - Each input gets one acknowledgement, in the order of the inputs.
//! - Inputs that arrive together are submitted as a group, with one lock, one permit and one reading of the clock.
//! - The first failure ends the session, after all earlier acknowledgements. Nothing that came later is applied.
//! - After the client has ended its side, the remaining acknowledgements are delivered, and the session ends.
//! - A node that stops takes no further input, delivers the remaining acknowledgements, and reports `server_draining`. The
//!   same happens when the caller's token is not valid any more, with `authn`, unless the acknowledgements take too long:
//!   see [`Revocation`](crate::auth::Revocation).

use std::pin::pin;
use std::task::Poll;

use bytes::BytesMut;
use futures::future::{OptionFuture, try_join};
use futures::{FutureExt, poll};
use millrace_relay::rare;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::{Broken, Output};
use millrace_server_base::rpc::queue::{Receiver, SendPermit, Sender, queue};
use millrace_server_channel::admission::Cost;
use millrace_server_channel::message::AppendAck;
use tokio::time::{Instant, timeout};

use crate::access::{Access, Work};
use crate::operations::{AppendSession, PendingAck, SESSION_WINDOW, SessionInput};
use crate::traffic::Appends;

/// Acknowledgements that are ready together leave in one piece of up to this many bytes.
const ACK_CHUNK_BYTES: usize = 16 * 1024;

/// How a protocol carries an append session.
pub trait Protocol: Send {
    /// Why a session ended early.
    type Failure: From<ServiceError> + Send;

    /// The next input; `None` when the client has ended its side. Cancel safe.
    fn next(&mut self) -> impl Future<Output = Result<Option<SessionInput>, Self::Failure>> + Send;

    /// The next input, if it has arrived together with the last one. Its bytes count for the client until the next `next`.
    fn next_received(&mut self) -> Result<Option<SessionInput>, Self::Failure>;

    /// Whether the client has sent something that is no valid input.
    fn is_malformed(failure: &Self::Failure) -> bool;

    /// Appends the encoded acknowledgement of the input with this number to `out`.
    fn put_ack(number: u64, ack: &AppendAck, out: &mut BytesMut);
}

/// What the input side passes to the output side, in order.
enum Owed<P: Protocol> {
    Ack(PendingAck),
    /// The last item.
    Failed(P::Failure),
}

/// Runs the session until either side ends it. Returns the failure that ended it, which the caller reports to the
/// client; `None` if every input was acknowledged.
///
/// Takes references, because a future that takes a value has room for it twice, and there are many waiting sessions.
pub async fn run<P: Protocol>(
    frontend: &Access,
    session: &AppendSession,
    protocol: &mut P,
    output: &Output,
) -> Result<Option<P::Failure>, Broken> {
    // The oldest input has left the queue while it is awaited.
    let (owed, to_deliver) = queue(SESSION_WINDOW as usize - 1);
    let mut deliver = pin!(deliver::<P>(frontend, to_deliver, output));
    frontend.revocation().submitting();
    let mut cutoff = OptionFuture::from(frontend.revocation().cutoff().map(rare));
    tokio::select! {
        // In the order that the queue asks for.
        biased;
        () = take_inputs(frontend, session, protocol, owed) => {}
        delivered = deliver.as_mut() => return delivered,
        Some(why) = &mut cutoff => return Ok(Some(why.into())),
    }
    tokio::select! {
        biased;
        delivered = deliver => delivered,
        Some(why) = cutoff => Ok(Some(why.into())),
    }
}

/// Ends when no more inputs are taken. That drops `owed`, which ends the output side.
async fn take_inputs<P: Protocol>(
    frontend: &Access,
    session: &AppendSession,
    protocol: &mut P,
    owed: Sender<Owed<P>>,
) {
    let ended = pin!(frontend.interrupted(Work::Session));
    let mut ended = rare(ended);
    // Boxed, so that the many sessions that wait for an input have no room for it.
    if let Err(refusal) = Box::pin(wait_for_rates(session, &mut ended)).await {
        if let Ok(room) = owed.room().await {
            room.send(Owed::Failed(refusal.into()));
        }
        return;
    }
    while let Ok(room) = owed.room().await {
        let submitted = match next_input(&mut ended, session, protocol).await {
            Ok(None) => return,
            // Boxed, so that the many sessions that wait for an input have no room for it.
            Ok(Some(first)) => Box::pin(submit_received(
                frontend, session, protocol, first, &room, &mut ended,
            )),
            Err(failure) => return room.send(Owed::Failed(failure)),
        };
        if let Err(failure) = submitted.await {
            return room.send(Owed::Failed(failure));
        }
    }
}

/// Waits until the appends before the session are paid for, so that opening sessions is no fast way to have batches decoded.
/// It does not ask again, because busy sessions could then keep a new one out.
async fn wait_for_rates(
    session: &AppendSession,
    ended: impl Future<Output = ServiceError>,
) -> Result<(), ServiceError> {
    match session.first_delay()? {
        Some(delay) => timeout(delay, ended).await.map_or(Ok(()), Err),
        None => Ok(()),
    }
}

/// Submits `first` and the inputs that have arrived with it. A failure comes after the inputs before it.
async fn submit_received<P: Protocol>(
    frontend: &Access,
    session: &AppendSession,
    protocol: &mut P,
    first: SessionInput,
    room: &SendPermit<'_, Owed<P>>,
    ended: &mut (impl Future<Output = ServiceError> + Unpin),
) -> Result<(), P::Failure> {
    let (mut cost, capacity) = (Cost::from(&first.batch), room.capacity());
    let (mut inputs, mut decoded) = (vec![first], Ok(()));
    while decoded.is_ok() && inputs.len() < capacity && cost.fits_a_group() {
        match protocol.next_received() {
            Ok(Some(input)) => {
                cost = cost.plus(&input.batch);
                inputs.push(input);
            }
            Ok(None) => break,
            Err(failure) => {
                session.charge_malformed();
                decoded = Err(failure);
            }
        }
    }
    loop {
        let pending = session
            .submit_group(&mut inputs)
            .await
            .map_err(|error| frontend.redact_error(error))?;
        room.send_all(pending.into_iter().map(Owed::Ack));
        if inputs.is_empty() {
            return decoded;
        }
        if let Poll::Ready(why) = poll!(&mut *ended) {
            return Err(why.into());
        }
    }
}

/// The next input, or the failure that ends the session, which may come from outside.
async fn next_input<P: Protocol>(
    ended: impl Future<Output = ServiceError>,
    session: &AppendSession,
    protocol: &mut P,
) -> Result<Option<SessionInput>, P::Failure> {
    tokio::select! {
        biased;
        why = ended => Err(why.into()),
        input = protocol.next() => input.inspect_err(|failure| {
            if P::is_malformed(failure) {
                session.charge_malformed();
            }
        }),
    }
}

/// Writes each acknowledgement as soon as it and all before it are known.
async fn deliver<P: Protocol>(
    frontend: &Access,
    mut owed: Receiver<Owed<P>>,
    output: &Output,
) -> Result<Option<P::Failure>, Broken> {
    let mut chunk = Chunk {
        bytes: BytesMut::new(),
        output,
        known_at: None,
    };
    let mut counted = Appends::new(frontend.exchange().clone());
    let failure = loop {
        let next = match owed.try_recv() {
            Some(next) => Some(next),
            None => {
                chunk.send().await?;
                owed.recv().await
            }
        };
        let pending = match next {
            None => break None,
            Some(Owed::Failed(failure)) => break Some(failure),
            Some(Owed::Ack(pending)) => pending,
        };
        counted.awaits(pending.submitted);
        let number = pending.number;
        let outcome = match pending.try_ack() {
            Some(ack) => Ok(ack),
            None => chunk.until_known(pending).await?,
        };
        match outcome {
            Ok(ack) => {
                counted.settled(*chunk.known_at.get_or_insert_with(Instant::now), true);
                P::put_ack(number, &ack, &mut chunk.bytes);
            }
            Err(error) => {
                counted.settled(Instant::now(), false);
                break Some(frontend.redact_error(error).into());
            }
        }
        if chunk.bytes.len() >= ACK_CHUNK_BYTES {
            chunk.send().await?;
        }
    };
    chunk.send().await?;
    Ok(failure)
}

/// Acknowledgements that leave in one piece.
struct Chunk<'a> {
    bytes: BytesMut,
    output: &'a Output,
    /// When they were known. One look at the clock serves all of them.
    known_at: Option<Instant>,
}

impl Chunk<'_> {
    async fn send(&mut self) -> Result<(), Broken> {
        self.known_at = None;
        if !self.bytes.is_empty() {
            let room = self.output.room().await?;
            // Gives the buffer away with its spare capacity, so that a waiting session keeps none.
            room.send(std::mem::take(&mut self.bytes).freeze());
        }
        Ok(())
    }

    /// Waits for one acknowledgement. Sends what is ready if it has to wait.
    async fn until_known(&mut self, pending: PendingAck) -> Result<Result<AppendAck, ServiceError>, Broken> {
        let mut outcome = Box::pin(pending.wait());
        if let Poll::Ready(outcome) = poll!(outcome.as_mut()) {
            return Ok(outcome);
        }
        // Side by side: a resend holds room for appends, which must not wait for a client that does not read.
        let ((), outcome) = try_join(self.send(), outcome.map(Ok)).await?;
        Ok(outcome)
    }
}
