//! A read session: events are written as they come, until the client leaves or the session ends.
//!
//! At the tail the session passes on replies that are encoded once for all followers: see
//! `crate::operations::fan_out`.
//!
//! No budget counts an answer of the stream's owner until the session takes it. A client may stop reading after any event,
//! so the session asks the owner only while the connection waits for the next one.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::{Broken, Output, Source};

use crate::access::{Access, Work};
use crate::auth::Ending;
use crate::operations::types::{ReadEvent, RecordBatch};
use crate::operations::{Form, ReadSession, Rendering, SharedBatch};

/// How a protocol writes events.
pub trait Encode: Clone + Send {
    const RENDERING: Rendering;

    fn form(&self) -> Form;

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError>;

    /// The part of a batch's event that is the same for all sessions with this form.
    fn encode_shared(&mut self, batch: RecordBatch) -> Result<Vec<Bytes>, ServiceError> {
        self.encode(ReadEvent::Batch(batch))
    }

    /// The part before it, which belongs to this session.
    fn prefix(&mut self, _batch: &SharedBatch) -> Option<Bytes> {
        None
    }
}

/// Writes the events of the session. Returns the failure that ended it, which the caller reports to the client; `None`
/// if it ended as requested.
pub async fn run<E: Encode + 'static>(
    frontend: &Access,
    mut session: Box<ReadSession>,
    output: &Output,
    encoder: E,
) -> Result<Option<ServiceError>, Broken> {
    session.reserve_in(frontend.read_memory(E::RENDERING));
    let mut reading = Box::new(Reading {
        session,
        encoder,
        chunks: VecDeque::new(),
        ending: frontend.follower_ending(),
    });
    let mut drained = pin!(frontend.stopping(Work::Session));
    loop {
        output.taken().await;
        let is_resumable = reading.session.is_resumable();
        // Boxed, so that the many sessions that wait at the tail have no room for it.
        let next = Box::pin(async {
            tokio::select! {
                biased;
                () = frontend.stopping(Work::Request), if !is_resumable => Some(Err(ServiceError::draining())),
                event = reading.session.next() => event,
            }
        });
        let event = tokio::select! {
            biased;
            () = drained.as_mut(), if is_resumable => Some(Err(ServiceError::draining())),
            why = &mut reading.ending => Some(Err(why)),
            event = next => event.map(|event| event.map_err(|error| frontend.redact_error(error))),
        };
        let Some(event) = event else {
            return Ok(None);
        };
        match event.and_then(|event| encode(&mut reading.session, &mut reading.encoder, event)) {
            Ok(chunks) => {
                for chunk in chunks {
                    output.send(chunk).await?;
                }
            }
            Err(error) => return Ok(Some(error)),
        }
        if reading.session.is_at_tail() {
            reading = output.write_from(reading).await?;
        }
    }
}

/// Encodes the session's latest event. A batch keeps its memory until it is sent.
pub fn encode(
    session: &mut ReadSession,
    encoder: &mut impl Encode,
    event: ReadEvent,
) -> Result<Vec<Bytes>, ServiceError> {
    let is_batch = matches!(event, ReadEvent::Batch(_));
    let mut chunks = encoder.encode(event)?;
    if is_batch {
        session.until_sent(&mut chunks);
    }
    Ok(chunks)
}

struct Reading<E> {
    session: Box<ReadSession>,
    encoder: E,
    /// Encoded records from the tail that were not sent yet.
    chunks: VecDeque<Bytes>,
    /// Of the caller's token.
    ending: Ending,
}

impl<E: Encode> Source for Box<Reading<E>> {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            if let Some(chunk) = self.chunks.pop_front() {
                return Poll::Ready(Some(chunk));
            }
            if self.ending.poll_unpin(cx).is_ready() {
                return Poll::Ready(None);
            }
            let (form, mut for_all) = (self.encoder.form(), self.encoder.clone());
            let Reading {
                session,
                encoder,
                chunks,
                ..
            } = &mut **self;
            let encode = |batch| for_all.encode_shared(batch).ok();
            let deliver = |batch: &SharedBatch| {
                chunks.extend(encoder.prefix(batch));
                chunks.extend(batch.chunks.iter().cloned());
            };
            if !ready!(session.poll_at_tail(cx, form, encode, deliver)) {
                return Poll::Ready(None);
            }
        }
    }
}
