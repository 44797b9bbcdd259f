//! Backups beside the workload and the faults of a run.
//!
//! | file | what it does |
//! |---|---|
//! | `operator` | draws backups, moves, prunes and faults of the target (`trouble`) while the cluster is disturbed |
//! | `requests`, `pruner` | carry out backups on the nodes, and prunes on a machine of their own |
//! | `last` | checks that a backup, a prune and garbage collection succeed after the last fault |
//! | `history` | finds every manifest that the target has ever had, and what was there for all of its stay |
//! | `audit`, `restored` | verify and restore each of these after the run, start a node, read and append |
//! | `oracle` | judges what that node serves by the clients' histories |

mod audit;
mod history;
mod last;
mod operator;
mod oracle;
mod pruner;
mod requests;
mod restored;
mod trouble;

use std::time::Duration;

use millrace_server_base::env::Ambient;
use millrace_server_node::config::Settings;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use turmoil::Sim;

pub use self::audit::Audit;
use self::last::Last;
use self::operator::Operator;
pub use self::oracle::{Expiry, Oracle};
use self::pruner::Pruner;
pub use self::requests::Requests;
use crate::clients::Phase;
use crate::cluster::{SimNode, World};
use crate::store::Store;
use crate::trace::Trace;

/// Where nodes write backups.
pub const TARGET_URL: &str = "sim://backup";
/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x4241_434b_5550;
/// Between two looks at the nodes' clocks, and at the progress after the last fault.
const LOOKS_EVERY: Duration = Duration::from_millis(100);

/// How a run takes backups.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Decides everything else about them.
    seed: u64,
    /// `backup-every` and `backup-keep`, if the nodes also take backups by themselves.
    schedule: Option<(Duration, Duration)>,
}

impl Plan {
    /// The plan, if backups are `wanted`. Without a wish, every other run has them.
    pub fn draw(seed: u64, wanted: Option<bool>) -> Option<Self> {
        let mut rng = SmallRng::seed_from_u64(seed ^ SEED);
        let drawn = rng.random();
        let (every, keep) = (rng.random_range(5..12), rng.random_range(1..15));
        wanted.unwrap_or(drawn).then(|| Self {
            seed: rng.random(),
            schedule: rng
                .random_ratio(1, 4)
                .then_some((Duration::from_secs(every), Duration::from_secs(keep))),
        })
    }

    /// The empty target.
    pub fn target(self, trace: &Trace) -> Store {
        Store::new(!self.seed, trace.clone()).journaled()
    }

    /// A node's settings with the schedule.
    pub fn configure(self, settings: Settings) -> Settings {
        Settings {
            backup: self.schedule.map(|_| TARGET_URL.into()),
            backup_every: self.schedule.map(|(every, _)| every),
            backup_keep: self.schedule.map(|(_, keep)| keep),
            backup_verify_every: self.schedule.map(|(every, _)| 4 * every),
            ..settings
        }
    }
}

/// The backups of a run.
pub struct Backups {
    rng: SmallRng,
    may_isolate: bool,
    stage: Stage,
    target: Store,
    pruner: Pruner,
    /// At each look: the time, and the latest of the nodes' wall clocks.
    clocks: Vec<(Duration, u64)>,
}

enum Stage {
    /// There is no cluster yet.
    Starting,
    Disturbed(Box<Operator>),
    Healed(Box<Last>),
    Done,
}

impl Backups {
    /// With `may_isolate`, a node may be cut off from the others while it takes a backup.
    pub fn new(plan: Plan, may_isolate: bool, sim: &mut Sim<'_>, world: &World, target: Store) -> Self {
        let mut rng = SmallRng::seed_from_u64(plan.seed);
        Self {
            pruner: Pruner::new(sim, rng.random(), world, &target),
            rng,
            may_isolate,
            stage: Stage::Starting,
            target,
            clocks: Vec::new(),
        }
    }

    /// Does what is due.
    pub fn step(&mut self, now: Duration, phase: Phase, sim: &mut Sim<'_>, nodes: &[SimNode], world: &World) {
        let looks = self
            .clocks
            .last()
            .is_none_or(|(looked, _)| now >= *looked + LOOKS_EVERY);
        if looks {
            let latest = nodes.iter().map(|node| node.machine.now_ms()).max();
            self.clocks.push((now, latest.unwrap_or(0)));
        }
        match (&mut self.stage, phase) {
            (Stage::Starting, Phase::Working | Phase::Healed) => {
                let rng = SmallRng::seed_from_u64(self.rng.random());
                let (target, pruner) = (self.target.clone(), self.pruner.clone());
                let operator = Operator::new(rng, self.may_isolate, now, target, pruner, world.trace.clone());
                self.stage = Stage::Disturbed(Box::new(operator));
            }
            (Stage::Disturbed(operator), Phase::Working) => operator.step(now, sim, nodes),
            (Stage::Disturbed(operator), Phase::Healed) => {
                operator.end(now, sim, nodes);
                nodes.iter().for_each(|node| node.backups.withdraw());
                let turn = self.rng.random_range(0..nodes.len());
                let last = Last::new(now, turn, nodes, self.target.clone(), self.pruner.clone());
                self.stage = Stage::Healed(Box::new(last));
            }
            (Stage::Healed(last), _) if looks => match last.step(now, sim, nodes) {
                Ok(false) => {}
                Ok(true) => {
                    world.trace.line("backups have left nothing behind");
                    self.stage = Stage::Done;
                }
                Err(wrong) => {
                    world.findings.add(format!("backup: {wrong:#}"));
                    self.stage = Stage::Done;
                }
            },
            _ => {}
        }
    }

    /// Whether the run has to go on for their sake when its clients have ended.
    pub fn are_pending(&self) -> bool {
        matches!(self.stage, Stage::Healed(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_runs_have_backups_and_some_of_these_a_schedule() {
        let plans: Vec<_> = (0..200).filter_map(|seed| Plan::draw(seed, None)).collect();
        assert!((70..130).contains(&plans.len()), "{}", plans.len());
        assert!(plans.iter().any(|plan| plan.schedule.is_some()));
        assert!(Plan::draw(1, Some(true)).is_some() && Plan::draw(1, Some(false)).is_none());
    }
}
