//! The audit: who created, changed, trimmed or deleted what, and what was refused, as records of a stream.
//!
//! ```text
//!  access, service, admin ─► Audit ─► queue ─► writer ─► stream `events` of a basin that nobody else changes
//!                              └─ what does not fit is counted, and told with the next
//! ```
//!
//! - A change waits for a place in the queue before it is made, so a flood of changes is slowed down and hides none. Only
//!   while the audit cannot be written are changes left out. No request fails because of it.
//! - Refusals are samples with places of their own, so that strangers cannot fill the store or hold anybody up.
//! - Events that a crash or a timeout may have lost are reported as an `audit-gap`: see [`Run`].

mod entry;
mod event;
mod room;
mod run;
mod sampling;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use millrace_api::access::Operation;
use millrace_api::batch::AppendBatch;
use millrace_api::command::Command;
use millrace_api::error::ErrorCode;
use millrace_api::id::NodeId;
use millrace_api::json::Rfc3339;
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::command::Proposal;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

pub use self::entry::Entry;
use self::event::Action;
pub(crate) use self::event::Event;
pub use self::event::{Detail, Subject};
use self::room::{Place, Room};
pub use self::run::Run;
use self::sampling::Sampling;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;

use crate::auth::Commands;
pub use crate::context::Actor;
use crate::context::RequestContext;

/// Changes that wait to be written, and those other than trims that are under way.
const CHANGES_MAX: usize = 4096;
/// Refusals that wait to be written.
const REFUSALS_MAX: usize = 1024;
const DONE: &str = "done";
const GAP: &str = "audit-gap";

/// Notes events, if there is an audit. Clones share it.
#[derive(Clone, Default)]
pub struct Audit(Arc<ArcSwapOption<Shared>>);

struct Shared {
    basin: BasinName,
    node: NodeId,
    env: Env,
    /// Bounded by the places. Only the node's own tasks queue without one, and wait until that is written.
    queue: mpsc::UnboundedSender<Queued>,
    /// Counts the changes that are under way and the events that are not written yet.
    pending: TaskTracker,
    changes: Room,
    refusals: Room,
    sampling: Mutex<Sampling>,
    left_out: Mutex<u64>,
}

pub(crate) type Queue = mpsc::UnboundedReceiver<Queued>;

pub(crate) struct Queued {
    /// `None` only waits for the events before it.
    pub event: Option<Event>,
    pub written: Option<oneshot::Sender<()>>,
    _place: Option<Place>,
    _pending: TaskTrackerToken,
}

impl Audit {
    /// An audit in this basin, and the events that are to be written there.
    pub(crate) fn new(basin: BasinName, node: NodeId, env: Env) -> (Self, Queue) {
        let (queue, events) = mpsc::unbounded_channel();
        let audit = Self(Arc::new(ArcSwapOption::from_pointee(Shared {
            basin,
            node,
            env,
            queue,
            pending: TaskTracker::new(),
            changes: Room::new(CHANGES_MAX),
            refusals: Room::new(REFUSALS_MAX),
            sampling: Mutex::new(Sampling::new(Instant::now())),
            left_out: Mutex::new(0),
        })));
        (audit, events)
    }

    /// From now on, this and its clones note events where `other` does, or nowhere. The former writer ends when it has
    /// written what it has.
    pub fn switch_to(&self, other: &Self) {
        let next = other.0.load_full();
        if let (Some(former), Some(next)) = (self.0.swap(next.clone()), next) {
            let left_out = std::mem::take(&mut *former.left_out.lock());
            *next.left_out.lock() += left_out;
            let pending = former.pending.clone();
            pending.close();
            next.pending.spawn(async move { pending.wait().await });
        }
    }

    pub fn is_on(&self) -> bool {
        self.0.load().is_some()
    }

    /// Waits for the events that are noted now, but not for later ones.
    pub async fn flush(&self) {
        if let Some(shared) = self.0.load_full() {
            shared.write(None).await;
        }
    }

    /// Waits until no change is under way and every event is written or counted in the log. `false` if the writer is
    /// gone. Call it when the sources of changes have ended.
    pub async fn finish(&self) -> bool {
        let Some(shared) = self.0.load_full() else {
            return true;
        };
        shared.pending.close();
        shared.pending.wait().await;
        let left_out = std::mem::take(&mut *shared.left_out.lock());
        let last = (left_out > 0).then(|| shared.event(gap(Actor::default(), None), other(), left_out));
        shared.write(last).await
    }

    pub(crate) fn basin(&self) -> Option<BasinName> {
        self.0.load().as_ref().map(|shared| shared.basin.clone())
    }

    /// Whether the audit is in this basin.
    pub fn is_in(&self, basin: &str) -> bool {
        self.0
            .load()
            .as_ref()
            .is_some_and(|shared| *shared.basin == *basin)
    }

    /// Proposes a command, and notes each thing that was changed by it. That happens also if the client is gone by then.
    pub async fn propose<P, C>(
        &self,
        ctx: &RequestContext,
        meta: &Meta,
        command: P,
        changed: impl FnOnce(&P::Reply) -> C + Send + 'static,
    ) -> Result<P::Reply, MetaError>
    where
        P: Proposal + Send + 'static,
        P::Reply: Send + 'static,
        C: IntoIterator<Item = (Operation, Subject)> + 'static,
    {
        let Some(shared) = self.0.load_full() else {
            return meta.propose(command).await;
        };
        let mut place = shared.changes.free_place();
        if place.is_none() {
            place = shared.changes.place().await;
            // Nothing was proposed, and a retry is told `authn`.
            ctx.caller.check().map_err(|error| {
                MetaError::Retry(format!("after waiting for the audit log: {error}").into())
            })?;
        }
        let mut first = Some(place);
        let (by, meta) = (ctx.actor(), meta.clone());
        let command: millrace_metadata::command::Command = command.into();
        let name = command.name();
        let proposed = shared.pending.clone().spawn(async move {
            let reply = meta.propose(command).await.and_then(|response| {
                let wrong = || {
                    MetaError::Unknown(format!("{name} received the response to a different command").into())
                };
                P::reply(response).ok_or_else(wrong)
            });
            if reply.as_ref().is_err_and(MetaError::may_have_happened) {
                *shared.left_out.lock() += 1;
                let action = gap(by.clone(), Some(Detail::UnknownOutcome { command: name }));
                shared.note(first.take().flatten(), action, other());
            }
            let reply = reply?;
            let changes = Vec::from_iter(changed(&reply));
            for (operation, subject) in changes {
                let place = match first.take() {
                    Some(place) => place,
                    None => shared.changes.place().await,
                };
                let action = Action {
                    by: by.clone(),
                    operation: Some(operation.as_str()),
                    subject,
                };
                shared.note(place, action, DONE);
            }
            Ok(reply)
        });
        proposed
            .await
            .unwrap_or_else(|_| Err(MetaError::Unknown("this node is stopping".into())))
    }

    /// Waits for a place for a change that is no command of the metadata. Cancel safe.
    pub async fn begin(&self, by: Actor, operation: &'static str, subject: Subject) -> Entry {
        let Some(shared) = self.0.load_full() else {
            return Entry::default();
        };
        let action = Action {
            by,
            operation: Some(operation),
            subject,
        };
        Entry::begin(shared, action).await
    }

    /// The same for one attempt to append a batch. The entry is empty unless the batch trims.
    pub async fn begin_append(
        &self,
        ctx: &RequestContext,
        batch: &AppendBatch,
        (basin, stream): (&BasinName, &StreamName),
    ) -> Entry {
        let trim_point = |(_, command): &(usize, Command)| match command {
            Command::Trim(point) => Some(*point),
            Command::Fence(_) => None,
        };
        let highest = batch.commands().iter().filter_map(trim_point).max();
        let Some(trim_point) = highest.filter(|_| self.0.load().is_some()) else {
            return Entry::default();
        };
        let subject = Subject::stream(basin, stream).with(Detail::Trim { trim_point });
        // In memory of its own: few appends trim.
        Box::pin(self.begin(ctx.actor(), Operation::Trim.as_str(), subject))
            .await
            .without_place()
    }

    /// Refuses a batch with commands that this caller may not append there.
    pub fn allow(
        &self,
        ctx: &RequestContext,
        commands: Commands,
        batch: &AppendBatch,
        (basin, stream): (&BasinName, &StreamName),
    ) -> Result<(), ServiceError> {
        let allowed = commands.allow(batch);
        if let Err(error) = &allowed {
            let subject = || Subject::stream(basin, stream);
            self.refused(&ctx.actor(), commands.denied(batch), subject, error);
        }
        allowed
    }

    /// Somebody was refused, for want of a valid token or of a right.
    pub fn refused(
        &self,
        by: &Actor,
        operation: Option<Operation>,
        subject: impl FnOnce() -> Subject,
        error: &ServiceError,
    ) {
        let Some(shared) = self.0.load_full() else { return };
        if !shared.sampling.lock().takes(by, Instant::now()) {
            *shared.left_out.lock() += 1;
            return;
        }
        let action = Action {
            by: by.clone(),
            operation: operation.map(Operation::as_str),
            subject: subject(),
        };
        shared.note(shared.refusals.free_place(), action, error.kind());
    }
}

impl Shared {
    /// Without a place the event is only counted.
    fn note(&self, place: Option<Place>, action: Action, outcome: &'static str) {
        let mut left_out = self.left_out.lock();
        let Some(place) = place else {
            *left_out += 1;
            return;
        };
        let event = self.event(action, outcome, std::mem::take(&mut *left_out));
        // An error: the node stops.
        let _ = self.queue.send(Queued {
            event: Some(event),
            written: None,
            _place: Some(place),
            _pending: self.pending.token(),
        });
    }

    /// Waits until the event and all before it are durable. `false` if the writer is gone.
    async fn write(&self, event: Option<Event>) -> bool {
        let (written, done) = oneshot::channel();
        // On an error the sender is dropped.
        let _ = self.queue.send(Queued {
            event,
            written: Some(written),
            _place: None,
            _pending: self.pending.token(),
        });
        done.await.is_ok()
    }

    fn event(&self, action: Action, outcome: &'static str, left_out: u64) -> Event {
        Event {
            at: Rfc3339(self.env.now_ms()),
            node: self.node.0,
            action,
            outcome,
            left_out,
        }
    }
}

fn gap(by: Actor, detail: Option<Detail>) -> Action {
    let subject = Subject {
        detail: detail.map(Box::new),
        ..Subject::default()
    };
    Action {
        by,
        operation: Some(GAP),
        subject,
    }
}

/// The outcome that says that it is unknown.
fn other() -> &'static str {
    ErrorCode::Other.as_str()
}
