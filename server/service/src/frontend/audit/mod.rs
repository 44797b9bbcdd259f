//! The audit: who created, changed or deleted what, and what was refused, as records of a stream.
//!
//! ```text
//!  access, service ─► Audit ─► queue ─► writer ─► stream `events` of a basin that nobody else writes to
//!                       └─ what does not fit is counted, and told with the next
//! ```
//!
//! - No request waits for it, and none fails because of it.
//! - Every change is noted. Refusals are samples, so that strangers cannot fill the store.
//! - What a node has noted and not written yet when it ends is lost.

mod writer;

use std::sync::Arc;
use std::time::Duration;

use millrace_api::access::Operation;
use millrace_api::batch::AppendBatch;
use millrace_api::id::NodeId;
use millrace_api::json::Rfc3339;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_raft::command::{Outcome, Proposal};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::Instant;

pub use self::writer::{AuditError, Writer};
use crate::auth::Commands;
use crate::env::Env;
use crate::error::ServiceError;

/// Events that wait to be written.
const QUEUE_MAX: usize = 4096;
/// Refusals that are noted in a minute.
const REFUSALS_MAX: u32 = 60;
const MINUTE: Duration = Duration::from_secs(60);
const DONE: &str = "done";

tokio::task_local! {
    /// Whose request this task carries out.
    static BY: Option<AccessTokenId>;
}

/// What an operation was about. Names of streams are whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Subject {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basin: Option<BasinName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_token: Option<AccessTokenId>,
}

impl Subject {
    pub fn basin(name: &BasinName) -> Self {
        Self {
            basin: Some(name.clone()),
            ..Self::default()
        }
    }

    pub fn stream(basin: &BasinName, name: &StreamName) -> Self {
        Self {
            stream: Some(name.clone()),
            ..Self::basin(basin)
        }
    }

    pub fn access_token(id: &AccessTokenId) -> Self {
        Self {
            access_token: Some(id.clone()),
            ..Self::default()
        }
    }

    /// What came of a request to create this basin or stream, or to configure it.
    pub fn provisioned(self, outcome: Outcome) -> Option<(Operation, Self)> {
        let operation = match (outcome, &self.stream) {
            (Outcome::Noop, _) => return None,
            (Outcome::Created, None) => Operation::CreateBasin,
            (Outcome::Created, Some(_)) => Operation::CreateStream,
            (Outcome::Updated, None) => Operation::ReconfigureBasin,
            (Outcome::Updated, Some(_)) => Operation::ReconfigureStream,
        };
        Some((operation, self))
    }
}

/// The body of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Event {
    at: Rfc3339,
    node: u64,
    /// The id of the caller's token; absent where nobody showed a valid one, or for what nobody asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<AccessTokenId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    operation: Option<Operation>,
    #[serde(flatten)]
    subject: Subject,
    /// `done`, or the code of the error.
    outcome: &'static str,
    /// Events before this one that were not noted.
    #[serde(skip_serializing_if = "is_zero")]
    left_out: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Notes events, if there is an audit. Clones share it.
#[derive(Clone, Default)]
pub struct Audit(Option<Arc<Shared>>);

struct Shared {
    basin: BasinName,
    node: NodeId,
    env: Env,
    queue: mpsc::Sender<Event>,
    state: Mutex<State>,
}

struct State {
    left_out: u64,
    /// When the minute began, and the refusals that were noted in it.
    refusals: (Instant, u32),
}

impl Audit {
    /// An audit in this basin, and who writes it.
    pub fn new(basin: BasinName, node: NodeId, env: Env) -> (Self, Writer) {
        let (queue, events) = mpsc::channel(QUEUE_MAX);
        let audit = Self(Some(Arc::new(Shared {
            basin: basin.clone(),
            node,
            env,
            queue,
            state: Mutex::new(State {
                left_out: 0,
                refusals: (Instant::now(), 0),
            }),
        })));
        (audit, Writer::new(basin, events))
    }

    /// Whether the audit is in this basin.
    pub fn is_in(&self, basin: &str) -> bool {
        self.0.as_ref().is_some_and(|shared| *shared.basin == *basin)
    }

    /// Carries out a request of this caller, whose name is on whatever it changes.
    pub async fn asked_by<T>(&self, by: Option<&AccessTokenId>, request: impl Future<Output = T>) -> T {
        let by = by.filter(|_| self.0.is_some()).cloned();
        BY.scope(by, request).await
    }

    /// Proposes a command, and notes what was changed by it. That happens also if the client is gone by then.
    pub async fn propose<P>(
        &self,
        meta: &Meta,
        command: P,
        changed: impl FnOnce(&P::Reply) -> Option<(Operation, Subject)> + Send + 'static,
    ) -> Result<P::Reply, MetaError>
    where
        P: Proposal + Send + 'static,
        P::Reply: Send + 'static,
    {
        let Some(shared) = self.0.clone() else {
            return meta.propose(command).await;
        };
        let by = BY.try_with(Clone::clone).unwrap_or_default();
        let meta = meta.clone();
        let proposed = tokio::spawn(async move {
            let reply = meta.propose(command).await?;
            if let Some((operation, subject)) = changed(&reply) {
                shared.note(by.as_ref(), Some(operation), subject, DONE);
            }
            Ok(reply)
        });
        proposed
            .await
            .unwrap_or_else(|_| Err(MetaError::Unknown("this node is stopping".into())))
    }

    /// Refuses a batch with commands that this caller may not append there.
    pub fn allow(
        &self,
        by: Option<&AccessTokenId>,
        commands: Commands,
        batch: &AppendBatch,
        (basin, stream): (&BasinName, &StreamName),
    ) -> Result<(), ServiceError> {
        let allowed = commands.allow(batch);
        if let Err(error) = &allowed {
            let subject = || Subject::stream(basin, stream);
            self.refused(by, commands.denied(batch), subject, error);
        }
        allowed
    }

    /// Somebody was refused, for want of a right. Without an operation nobody knows who it was.
    pub fn refused(
        &self,
        by: Option<&AccessTokenId>,
        operation: Option<Operation>,
        subject: impl FnOnce() -> Subject,
        error: &ServiceError,
    ) {
        let Some(shared) = &self.0 else { return };
        if shared.samples_refusal() {
            shared.note(by, operation, subject(), error.kind());
        }
    }
}

impl Shared {
    fn note(
        &self,
        by: Option<&AccessTokenId>,
        operation: Option<Operation>,
        subject: Subject,
        outcome: &'static str,
    ) {
        let mut state = self.state.lock();
        let event = Event {
            at: Rfc3339(self.env.now_ms()),
            node: self.node.0,
            by: by.cloned(),
            operation,
            subject,
            outcome,
            left_out: state.left_out,
        };
        match self.queue.try_send(event) {
            Ok(()) => state.left_out = 0,
            Err(_) => state.left_out += 1,
        }
    }

    fn samples_refusal(&self) -> bool {
        let mut state = self.state.lock();
        if state.refusals.0.elapsed() >= MINUTE {
            state.refusals = (Instant::now(), 0);
        }
        let sampled = state.refusals.1 < REFUSALS_MAX;
        if sampled {
            state.refusals.1 += 1;
        } else {
            state.left_out += 1;
        }
        sampled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audit() -> (Audit, Writer) {
        Audit::new(BasinName::new("the-audit").unwrap(), NodeId(7), Env::system())
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_are_samples_and_what_is_left_out_is_told() {
        let (audit, mut writer) = audit();
        let error = ServiceError::new(millrace_api::error::ErrorCode::Authn, "who are you?");
        let refuse = |times| (0..times).for_each(|_| audit.refused(None, None, Subject::default, &error));
        refuse(1000);
        tokio::time::advance(MINUTE).await;
        refuse(1);
        let events = writer.waiting();
        assert_eq!(events.len(), 61);
        assert_eq!(events[60].left_out, 940);
        let text = serde_json::to_value(&events[0]).unwrap();
        assert_eq!(text["outcome"], "authn");
        assert!(text.get("by").is_none() && text.get("left_out").is_none());
    }
}
