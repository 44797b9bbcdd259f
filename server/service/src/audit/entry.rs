//! A change that is about to be made, and is noted when its outcome is known.

use std::sync::Arc;

use millrace_api::error::ErrorCode;
use millrace_server_channel::handle::Pending;
use millrace_server_channel::message::{AppendAck, Refusal};
use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::event::Action;
use super::room::Place;
use super::{DONE, Shared};

/// Has had its turn in the audit. Nothing is noted if it is dropped before the change begins.
#[must_use]
#[derive(Default)]
pub struct Entry(Option<Box<Begun>>);

struct Begun {
    shared: Arc<Shared>,
    place: Option<Place>,
    action: Action,
    /// What is noted when this is dropped.
    outcome: Option<&'static str>,
    _pending: TaskTrackerToken,
}

impl Drop for Begun {
    fn drop(&mut self) {
        if let Some(outcome) = self.outcome {
            let action = std::mem::take(&mut self.action);
            self.shared.note(self.place.take(), action, outcome);
        }
    }
}

impl Entry {
    pub(super) async fn begin(shared: Arc<Shared>, action: Action) -> Self {
        let place = shared.changes.place().await;
        Self(Some(Box::new(Begun {
            _pending: shared.pending.token(),
            shared,
            place,
            action,
            outcome: None,
        })))
    }

    /// Makes the change, and notes it unless it has failed without effect. If it is cancelled, its outcome is unknown.
    pub async fn around<T, E>(
        self,
        change: impl Future<Output = Result<T, E>>,
        may_have_happened: fn(&E) -> bool,
    ) -> Result<T, E> {
        let Some(mut begun) = self.0 else {
            return change.await;
        };
        begun.outcome = Some(ErrorCode::Other.as_str());
        let result = change.await;
        match &result {
            Ok(_) => begun.outcome = Some(DONE),
            Err(error) if may_have_happened(error) => {}
            Err(_) => begun.outcome = None,
        }
        result
    }

    /// For an append, which may wait for its own channel without end: it gives its place back, and takes one again in
    /// [`watch`](Self::watch). The memory for appends bounds how many do that.
    pub(super) fn without_place(mut self) -> Self {
        if let Some(begun) = &mut self.0 {
            begun.place = None;
        }
        self
    }

    /// Passes a channel's answer on, and notes it also if the client is gone or reads no acknowledgements.
    pub fn watch(self, reply: Pending<AppendAck>) -> Pending<AppendAck> {
        let Some(mut begun) = self.0 else {
            return reply;
        };
        let (pass_on, passed) = oneshot::channel();
        tokio::spawn(async move {
            let answer = reply.await.unwrap_or(Err(Refusal::Unknown));
            begun.outcome = match &answer {
                Ok(_) => Some(DONE),
                Err(refusal) => refusal.may_have_happened().then_some(ErrorCode::Other.as_str()),
            };
            let _ = pass_on.send(answer);
            if begun.outcome.is_some() {
                let place = begun.shared.changes.place().await;
                begun.place = place;
            }
        });
        passed
    }
}
