//! Orders the commands of a standalone node: it numbers a batch, stores it, applies it and answers. Commands that arrive
//! meanwhile form the next batch.

use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_metadata::record::LogPosition;
use millrace_metadata::refused::Refused;
use openraft::EntryPayload;
use tokio::sync::{mpsc, oneshot, watch};

use super::batcher::{Proposed, parts};
use crate::bucket::owner::Owner;
use crate::codec::log::log_id_at;
use crate::error::MetaError;
use crate::outcome::{Decided, Undone};
use crate::store::machine::Machine;
use crate::types::{Entry, EntryOutcome};

/// Most commands of one batch.
const BATCH_MAX: usize = 1_024;

type Caller = oneshot::Sender<Result<Decided, Undone>>;

/// Where entries go before they are applied.
pub enum Destination {
    Memory,
    Store(Arc<Owner>),
    ReadOnly,
}

pub struct Sequencer {
    pub node: NodeId,
    pub term: u64,
    pub machine: Arc<Machine>,
    pub destination: Destination,
}

impl Sequencer {
    /// Runs until `stop` changes to `true`, and then records the stop.
    pub async fn run(
        self,
        mut proposed: mpsc::Receiver<Proposed>,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), MetaError> {
        loop {
            let mut batch = Vec::new();
            let received = async {
                let count = proposed.recv_many(&mut batch, BATCH_MAX).await;
                if let Destination::Store(owner) = &self.destination {
                    owner.after_pause().await;
                }
                count
            };
            let count = tokio::select! {
                biased;
                Ok(()) = stop.changed() => break,
                count = received => count,
            };
            if count == 0 {
                // The handle was dropped without a stop, which must look like a crash.
                return Ok(());
            }
            for part in parts(batch) {
                self.decide(part).await?;
            }
        }
        if let Destination::Store(owner) = &self.destination
            && let Err(error) = owner.stop().await
        {
            tracing::info!(%error, "the stop was not recorded in the store");
        }
        Ok(())
    }

    async fn decide(&self, batch: Vec<Proposed>) -> Result<(), MetaError> {
        let (entries, mut callers) = self.number(batch);
        if entries.is_empty() {
            return Ok(());
        }
        let outcomes = match &self.destination {
            Destination::Memory => self.machine.apply_all(&entries).map_err(MetaError::from),
            Destination::Store(owner) if planted(Bug::BucketAppliedBeforeStored) => {
                answer(
                    &entries,
                    self.machine.apply_all(&entries)?,
                    std::mem::take(&mut callers),
                );
                let stored = owner.store(&entries).await?;
                owner.apply(&stored, &[]).map_err(MetaError::from)
            }
            Destination::Store(owner) => match owner.store(&entries).await {
                Ok(stored) => owner.apply(&stored, &entries).map_err(MetaError::from),
                Err(error) => Err(error),
            },
            Destination::ReadOnly => {
                let refused = Refused::Invalid("the metadata were opened read-only".into());
                reject(callers, &Undone::Error(refused.into()));
                return Ok(());
            }
        };
        match outcomes {
            Ok(outcomes) => {
                answer(&entries, outcomes, callers);
                Ok(())
            }
            Err(error) => {
                // Not "nothing was applied", even if another process holds the slot: an earlier attempt may have been
                // stored there, read by a successor and deleted.
                reject(callers, &Undone::closed(&error));
                Err(error)
            }
        }
    }

    /// Makes entries of the commands whose callers still wait.
    fn number(&self, batch: Vec<Proposed>) -> (Vec<Entry>, Vec<Caller>) {
        let applied = *self.machine.applied().borrow();
        let taken = batch
            .into_iter()
            .filter(|one| !one.answer.is_closed() && one.fate.take_up());
        let numbered = taken.zip(applied + 1..).map(|(one, index)| {
            let log_id = log_id_at(LogPosition {
                term: self.term,
                node: self.node.0,
                index,
            });
            let payload = EntryPayload::Normal(one.command);
            (Entry { log_id, payload }, one.answer)
        });
        numbered.unzip()
    }
}

fn answer(entries: &[Entry], outcomes: Vec<EntryOutcome>, callers: Vec<Caller>) {
    for ((entry, outcome), caller) in entries.iter().zip(outcomes).zip(callers) {
        let index = entry.log_id.index;
        let decided = outcome.map(|answer| Decided { answer, index });
        // The caller may have gone.
        let _ = caller.send(decided.ok_or_else(|| Undone::unknown("the log entry contained no command")));
    }
}

fn reject(callers: Vec<Caller>, why: &Undone) {
    for caller in callers {
        let _ = caller.send(Err(why.clone()));
    }
}
