//! Once faults are over, nothing that interrupted backups and prunes have left may be in the way: a backup succeeds, a
//! prune leaves only its objects, and the cell deletes the objects that backups have held.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{bail, ensure};
use millrace_api::segment::SegmentObjectId;
use millrace_raft::group::Meta;
use millrace_server_backup::format::OBJECTS_PREFIX;
use turmoil::Sim;

use super::pruner::{Prune, Pruner, Remains};
use crate::cluster::SimNode;
use crate::store::Store;

/// The time for all of it, from the end of the last fault.
const WITHIN: Duration = Duration::from_secs(90);
/// The time for one backup or prune before another one is tried.
const AGAIN_AFTER: Duration = Duration::from_secs(5);
/// Dead objects that are waited for.
const DEAD_MAX: usize = 1000;

enum Step {
    /// So many backups were confirmed before the end of the faults, or before the last prune.
    Backup {
        confirmed: usize,
    },
    Prune,
    /// These objects were dead after the last backup.
    Collect(BTreeSet<SegmentObjectId>),
}

pub struct Last {
    step: Step,
    /// When to try again.
    again: Duration,
    deadline: Duration,
    /// Nodes take turns.
    turn: usize,
    target: Store,
    pruner: Pruner,
}

impl Last {
    pub fn new(now: Duration, turn: usize, nodes: &[SimNode], target: Store, pruner: Pruner) -> Self {
        Self {
            step: Step::Backup {
                confirmed: confirmed(nodes),
            },
            again: now,
            deadline: now + WITHIN,
            turn,
            target,
            pruner,
        }
    }

    /// Does what is due; `true` when all is done.
    ///
    /// # Errors
    /// What did not happen in time.
    pub fn step(&mut self, now: Duration, sim: &mut Sim<'_>, nodes: &[SimNode]) -> anyhow::Result<bool> {
        match &self.step {
            Step::Backup { confirmed: before } if confirmed(nodes) > *before => {
                self.pruner.kill(sim);
                self.pruner.start(Prune {
                    keep: Duration::ZERO,
                    ahead: WITHIN,
                });
                (self.step, self.again) = (Step::Prune, now + AGAIN_AFTER);
            }
            Step::Backup { .. } => self.ask(now, nodes),
            Step::Prune if self.pruner.take_remains().is_some_and(|it| self.is_clean(it)) => {
                self.step = Step::Collect(dead(nodes)?.unwrap_or_default());
            }
            // A backup that died can be given up only after a later one.
            Step::Prune if now >= self.again && now + AGAIN_AFTER < self.deadline => {
                self.step = Step::Backup {
                    confirmed: confirmed(nodes),
                };
            }
            Step::Prune => {}
            Step::Collect(held) => {
                let dead = dead(nodes)?;
                let mut left = held
                    .iter()
                    .filter(|it| dead.as_ref().is_none_or(|dead| dead.contains(*it)));
                let Some(left) = left.next() else { return Ok(true) };
                ensure!(
                    now < self.deadline,
                    "{left} is dead, and still not deleted {WITHIN:?} after the last fault"
                );
            }
        }
        match self.step {
            Step::Backup { .. } if now >= self.deadline => {
                let failures: Vec<_> = nodes.iter().filter_map(|it| it.backups.last_failure()).collect();
                bail!("no node finished one within {WITHIN:?} after the last fault: {failures:?}")
            }
            Step::Prune if now >= self.deadline => {
                bail!("{WITHIN:?} after the last fault, prunes still leave objects that no backup names")
            }
            _ => Ok(false),
        }
    }

    fn ask(&mut self, now: Duration, nodes: &[SimNode]) {
        let serving: Vec<_> = nodes.iter().filter(|node| node.meta().is_some()).collect();
        if now >= self.again && !serving.is_empty() {
            self.turn += 1;
            self.again = now + AGAIN_AFTER;
            serving[self.turn % serving.len()].backups.ask();
        }
    }

    /// A clock that was set back can make a prune keep more than the newest backup.
    fn is_clean(&self, remains: Remains) -> bool {
        let objects = self.target.look(|objects| {
            let copies = objects.keys().filter(|key| key.starts_with(OBJECTS_PREFIX));
            // The last part of a key tells copies of one object apart.
            let names: BTreeSet<_> = copies.map(|key| key.rsplit_once('.').map(|it| it.0)).collect();
            names.len() as u64
        });
        remains.backups > 1 || objects == remains.objects
    }
}

fn confirmed(nodes: &[SimNode]) -> usize {
    nodes.iter().map(|node| node.backups.confirmed().len()).sum()
}

/// The oldest dead objects, according to the node that has applied most; `None` if no node serves.
fn dead(nodes: &[SimNode]) -> anyhow::Result<Option<BTreeSet<SegmentObjectId>>> {
    let Some(newest) = nodes
        .iter()
        .filter_map(SimNode::meta)
        .max_by_key(Meta::applied_index)
    else {
        return Ok(None);
    };
    let dead = newest.state().dead_objects(None, DEAD_MAX)?;
    Ok(Some(dead.into_iter().map(|it| it.object).collect()))
}
