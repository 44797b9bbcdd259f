//! The queue of requests that wait for the next commit.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::format::{Kind, record_len};
use crate::zone::{CreateOutcome, Payload, StoreError};

pub(super) type Reply<T> = oneshot::Sender<Result<T, StoreError>>;

/// A request to the log. Requests take effect in the order in which they were handed over.
#[derive(Debug)]
pub(super) enum Request {
    Create {
        key: Box<str>,
        payload: Payload,
        body_crc: u32,
        reply: Reply<CreateOutcome>,
        permit: OwnedSemaphorePermit,
    },
    Delete {
        key: Box<str>,
        reply: Reply<()>,
        permit: OwnedSemaphorePermit,
    },
    /// Writes records of a file again, those that are still needed.
    Copy { records: Vec<Copied>, reply: Reply<()> },
    /// Ends this file if it is the one that is appended to.
    Rotate { file: u64, reply: Reply<()> },
}

/// A record to be written again, unchanged.
#[derive(Debug)]
pub(super) struct Copied {
    pub kind: Kind,
    pub key: Box<str>,
    pub seq: u64,
    pub target: u64,
    /// The file in which it is now.
    pub file: u64,
    pub offset: u64,
    pub body: Bytes,
    pub body_crc: u32,
}

impl Request {
    /// The most bytes that it takes in the log.
    pub(super) fn len(&self) -> u64 {
        match self {
            Self::Create { key, payload, .. } => record_len(key, payload.len()),
            Self::Delete { key, .. } => record_len(key, 0),
            Self::Copy { records, .. } => {
                let len = |copied: &Copied| record_len(&copied.key, copied.body.len() as u64);
                records.iter().map(len).sum()
            }
            Self::Rotate { .. } => 0,
        }
    }

    /// Answers that nothing was done.
    pub(super) fn refuse(self, error: StoreError) {
        match self {
            Self::Create { reply, .. } => drop(reply.send(Err(error))),
            Self::Delete { reply, .. } | Self::Copy { reply, .. } | Self::Rotate { reply, .. } => {
                drop(reply.send(Err(error)));
            }
        }
    }
}

/// Requests of any number of callers, for one writer. Permits bound their bytes.
#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    requests: VecDeque<Request>,
    /// The writer has served all that it took.
    writer_waits: bool,
    closed: bool,
}

impl Queue {
    /// Gives the request back if the queue is closed.
    pub(super) fn push(&self, request: Request) -> Result<(), Request> {
        let mut state = self.state();
        if state.closed {
            return Err(request);
        }
        state.requests.push_back(request);
        drop(state);
        self.changed.notify_one();
        Ok(())
    }

    /// All requests that wait, perhaps none.
    pub(super) fn take(&self) -> VecDeque<Request> {
        std::mem::take(&mut self.state().requests)
    }

    /// Waits for requests and takes them all; `None` when the queue is closed and empty.
    pub(super) fn wait(&self) -> Option<VecDeque<Request>> {
        let idle = |state: &mut State| state.requests.is_empty() && !state.closed;
        let mut state = self.state();
        state.writer_waits = true;
        self.changed.wait_while(&mut state, idle);
        state.writer_waits = false;
        if state.requests.is_empty() {
            None
        } else {
            Some(std::mem::take(&mut state.requests))
        }
    }

    /// Whether a request that does not go through the queue overtakes none.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state();
        state.writer_waits && state.requests.is_empty() && !state.closed
    }

    /// Accepts no more requests. Those that wait are still served.
    pub(super) fn close(&self) {
        self.state().closed = true;
        self.changed.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
