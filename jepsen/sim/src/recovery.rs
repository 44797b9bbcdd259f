//! A majority is lost for good, and one survivor is made the whole cluster by `millrace recover`.
//!
//! ```text
//!  other faults end ─► the survivor falls behind ─► the others die, or ─► recovery, perhaps ─► the others start,
//!                      (or not)                     stay cut off         killed and repeated   and must refuse
//! ```
//!
//! In an elastic cell the others move streams while the survivor is behind, and may be lost in the middle of a move.
//!
//! The machines of the fenced nodes then forward connections to the survivor, and the run is judged as any other. Only a
//! reported loss that no recovery could have avoided excuses the histories.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use millrace_jepsen::workload::Workload;
use millrace_server_base::env::Env;
use millrace_server_node::config::NodeConfig;
use millrace_server_node::node::recover::{Accepted, Loss, RecoverError, look};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use turmoil::Sim;

use crate::cluster::{SimNode, World, host};
use crate::events::{Event, Moment};
use crate::faults::{CLIENTS, Faults};
use crate::operator::restore_membership;
use crate::trace::Trace;

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x5245_434f_5645;
/// One in so many ordinary runs that can have a recovery has one.
const ONE_IN: u32 = 4;
/// The time for each stage.
const WITHIN: Duration = Duration::from_secs(90);
/// Between two requests to give every node its vote back.
const AGAIN_AFTER: Duration = Duration::from_secs(5);
/// The others may be lost this much earlier, if that is at a step of a move.
const EARLY_BY: Duration = Duration::from_secs(4);
/// After a source has crashed: the longest wait for its successor, and the time that clients then get to append.
const TAKEOVER_WITHIN: Duration = Duration::from_secs(10);
const APPENDS_FOR: Duration = Duration::from_millis(500);
/// In the error of a fenced node.
const FENCED: &str = "was removed by `millrace recover`";

/// Whether an ordinary run has a recovery, if it can have one.
pub fn draw(seed: u64) -> bool {
    SmallRng::seed_from_u64(seed ^ SEED).random_ratio(1, ONE_IN)
}

/// A recovery may undo creations and deletions that the survivor has not heard of, and bring back a tail that was trimmed.
pub fn suits(workload: Workload) -> bool {
    !matches!(
        workload,
        Workload::Recreate | Workload::Retention | Workload::Trims | Workload::Durable
    )
}

/// What the processes of a run know of its recovery. Clones share it.
#[derive(Clone, Default)]
pub struct Recovery(Rc<Inner>);

#[derive(Default)]
struct Inner {
    /// From the loss of the majority on.
    survivor: Cell<Option<u64>>,
    is_done: Cell<bool>,
    has_losses: Cell<bool>,
    has_lost_records: Cell<bool>,
}

impl Recovery {
    /// Runs `millrace recover --accept-loss` before the node starts, if it is the survivor and that is still to be done.
    ///
    /// # Errors
    /// Why it failed or was refused.
    pub async fn run(
        &self,
        node: u64,
        config: &NodeConfig,
        env: &Env,
        trace: &Trace,
    ) -> Result<(), RecoverError> {
        if self.0.survivor.get() != Some(node) || self.0.is_done.get() {
            return Ok(());
        }
        let lines = trace.clone();
        let progress = Arc::new(move |step: &str| lines.line(&format!("recover: {step}")));
        if let Some(recovery) = look(config, env, None, progress).await? {
            // Only the last report counts: before the fence, nodes that still write are a possible loss.
            for loss in recovery.carry_out(Accepted::ALL).await?.losses {
                trace.line(&format!("recover reports a loss: {loss}"));
                self.0.has_losses.set(true);
                if is_unavoidable(&loss) {
                    self.0.has_lost_records.set(true);
                }
            }
        }
        trace.line(&format!("node {node} is recovered"));
        self.0.is_done.set(true);
        Ok(())
    }

    /// Whether the process of this node has ended with `why` because it is fenced.
    pub fn has_fenced(&self, node: u64, why: &str) -> bool {
        self.0.survivor.get().is_some_and(|survivor| survivor != node) && why.contains(FENCED)
    }

    /// Whether the cluster has gone on without this node, whose process may still be stopping with the former metadata.
    pub fn has_left_behind(&self, node: u64) -> bool {
        self.0.is_done.get() && self.0.survivor.get() != Some(node)
    }

    /// Whether the majority is lost.
    pub fn has_begun(&self) -> bool {
        self.0.survivor.get().is_some()
    }

    /// Whether the operator was told of a loss that no recovery could have avoided.
    pub fn has_lost_records(&self) -> bool {
        self.0.has_lost_records.get()
    }
}

/// Whether the loss has a cause that a recovery cannot overcome: a store, an entry that the survivor lacks, or nodes that
/// still run.
///
/// The other losses are gaps among chunks and objects. These runs neither trim nor expire records, so each acknowledged
/// one is in a store, and such a report may concern only records that were never acknowledged.
fn is_unavoidable(loss: &Loss) -> bool {
    match loss {
        Loss::Zones | Loss::Uncertain { .. } | Loss::Damaged { .. } => true,
        Loss::UnknownStream { .. }
        | Loss::Deleted { .. }
        | Loss::UnfinishedFork { .. }
        | Loss::Reopened { .. } => true,
        Loss::StillWriting | Loss::Listening { .. } | Loss::Unasked { .. } => true,
        Loss::Flushes { .. }
        | Loss::Chunks { .. }
        | Loss::Cut { .. }
        | Loss::Skipped { .. }
        | Loss::Unreadable { .. } => false,
    }
}

/// The loss of the majority, and what follows.
pub struct Disaster {
    survivor: u64,
    /// For how long the survivor hears nothing before the others are lost.
    lag: Option<Duration>,
    /// The others are not dead, but only out of the survivor's reach.
    others_live: bool,
    /// The others live, and no client reaches them either. So they delete nothing, which would show them their fence.
    others_idle: bool,
    /// When the first attempt at a recovery is killed.
    killed_after: Option<Duration>,
    /// Draws the moves that the others make while the survivor is behind; `None` if they make none.
    of_moves: Option<SmallRng>,
    moves: Option<Faults>,
    /// The step of a move at which the others are lost, if there is one near the end of the lag, and how long after it.
    lost_at: (Moment, Duration),
    /// Whether the last offer has come as far as its cut. Before that, nothing is written for a move.
    is_cut: bool,
    /// The only moves are those of an owner that crashes with a tentative flush.
    source_crashes: bool,
    /// Since when, in the lag, that owner's successor has served.
    succeeded_at: Option<Duration>,
    stage: Stage,
    /// When the stage began.
    since: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Until the survivor is a voter that knows all that the others know.
    Settling {
        asked: Duration,
    },
    Lagging,
    Recovering,
    /// The others are started again.
    Fencing,
    Over,
}

impl Disaster {
    pub fn draw(seed: u64, nodes: u64, is_elastic: bool) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ !SEED);
        let (lag, killed_after) = (rng.random_range(100..9_000), rng.random_range(0..15_000));
        // Streams can move only when the others have taken over the survivor's channels.
        let lag = if is_elastic { lag + 4_000 } else { lag };
        let after = |rng: &mut SmallRng| Duration::from_millis(1 << rng.random_range(2..8));
        let others_live = rng.random_ratio(1, 3);
        Self {
            survivor: rng.random_range(1..=nodes),
            lag: (others_live || rng.random_ratio(2, 3)).then_some(Duration::from_millis(lag)),
            others_live,
            killed_after: rng
                .random_ratio(1, 3)
                .then_some(Duration::from_millis(killed_after)),
            others_idle: others_live && rng.random(),
            of_moves: is_elastic.then(|| SmallRng::seed_from_u64(rng.random())),
            moves: None,
            lost_at: match rng.random_range(0..4) {
                0 => (Moment::Flushed, after(&mut rng)),
                // The old owner needs time to acknowledge other records under the void ones' numbers.
                1 => (Moment::Withdrawn, after(&mut rng) + Duration::from_millis(100)),
                _ => (Moment::Moved, after(&mut rng)),
            },
            is_cut: false,
            // The others first need time to take over the survivor's channels.
            source_crashes: lag >= 7_000 && rng.random_ratio(1, 3),
            succeeded_at: None,
            stage: Stage::Settling {
                asked: Duration::ZERO,
            },
            since: None,
        }
    }

    /// Whether the survivor serves, and the others have given up.
    pub fn is_over(&self) -> bool {
        self.stage == Stage::Over
    }

    /// Does what is due. Returns `true` once: when the survivor serves with metadata that do not continue all that was seen.
    pub fn step(
        &mut self,
        events: &[Event],
        sim: &mut Sim<'_>,
        nodes: &mut [SimNode],
        world: &World,
    ) -> bool {
        let now = sim.elapsed();
        let elapsed = now - *self.since.get_or_insert(now);
        if let Some(moves) = &mut self.moves {
            moves.step(events, sim, nodes, world);
            let is_due = !self.source_crashes && self.lag.is_some_and(|lag| elapsed + EARLY_BY >= lag);
            for event in events {
                match event.moment {
                    Moment::Offered => self.is_cut = false,
                    Moment::Cut => self.is_cut = true,
                    moment if moment == self.lost_at.0 && is_due && self.is_cut => {
                        self.lag = self.lag.min(Some(elapsed + self.lost_at.1));
                    }
                    _ => {}
                }
            }
        }
        let next = self.next(elapsed, sim, nodes, world).unwrap_or_else(|wrong| {
            world.findings.add(format!("recover: {wrong}"));
            Some(Stage::Over)
        });
        let Some(next) = next else { return false };
        let was_recovering = self.stage == Stage::Recovering;
        (self.stage, self.since) = (next, Some(now));
        was_recovering
    }

    /// The next stage, if this one is over after `elapsed`.
    fn next(
        &mut self,
        elapsed: Duration,
        sim: &mut Sim<'_>,
        nodes: &mut [SimNode],
        world: &World,
    ) -> anyhow::Result<Option<Stage>> {
        let (survivor, at) = (self.survivor, self.survivor as usize - 1);
        let others: Vec<u64> = nodes
            .iter()
            .map(|it| it.number)
            .filter(|it| *it != survivor)
            .collect();
        let is_serving = |node: &SimNode| node.number != survivor && node.takes_requests();
        match self.stage {
            Stage::Over => return Ok(None),
            Stage::Settling { .. } if is_settled(nodes) => {
                if let Some(lag) = self.lag {
                    world
                        .trace
                        .line(&format!("node {survivor} falls behind for {lag:?}"));
                    others
                        .iter()
                        .for_each(|other| sim.partition(host(survivor), host(*other)));
                    let (count, now) = (nodes.len() as u64, sim.elapsed());
                    let are_void = self.lost_at.0 == Moment::Withdrawn;
                    let draw = |rng| {
                        if self.source_crashes {
                            Faults::crash_before_a_loss(count, now + lag, rng)
                        } else {
                            Faults::before_a_loss(count, now..now + lag, are_void, rng)
                        }
                    };
                    self.moves = self.of_moves.as_mut().map(draw);
                }
                for other in others.iter().filter(|_| self.others_idle) {
                    sim.hold(host(*other), CLIENTS);
                }
                return Ok(Some(Stage::Lagging));
            }
            Stage::Settling { asked } if elapsed >= asked + AGAIN_AFTER => {
                restore_membership(nodes);
                self.stage = Stage::Settling { asked: elapsed };
            }
            Stage::Lagging if self.lag.is_none_or(|lag| elapsed >= lag) => {
                if self.source_crashes && self.lag.is_some_and(|lag| elapsed < lag + TAKEOVER_WITHIN) {
                    if others_serve_all_channels(nodes, survivor) {
                        self.succeeded_at.get_or_insert(elapsed);
                    }
                    if self.succeeded_at.is_none_or(|at| elapsed < at + APPENDS_FOR) {
                        return Ok(None);
                    }
                }
                if let Some(moves) = self.moves.take() {
                    moves.end(sim, nodes, world);
                }
                let fate = if self.others_live { "cut off" } else { "dead" };
                world.trace.line(&format!("nodes {others:?} are {fate} for good"));
                let ended = nodes
                    .iter_mut()
                    .filter(|it| it.number == survivor || !self.others_live);
                ended.for_each(|node| node.crash(sim));
                world.recovery.0.survivor.set(Some(survivor));
                nodes[at].start(sim);
                return Ok(Some(Stage::Recovering));
            }
            Stage::Recovering if nodes[at].meta().is_some() => {
                if self.lag.is_none() && world.recovery.0.has_losses.get() {
                    let wrong = "recover: it reports a loss, although the survivor was not behind";
                    world.findings.add(wrong.into());
                }
                for other in &others {
                    sim.release(host(*other), CLIENTS);
                    sim.repair(host(survivor), host(*other));
                    world
                        .wires
                        .reset((sim.lookup(host(survivor)), sim.lookup(host(*other))));
                }
                nodes
                    .iter_mut()
                    .filter(|it| !it.is_on())
                    .for_each(|node| node.start(sim));
                return Ok(Some(Stage::Fencing));
            }
            Stage::Recovering if self.killed_after.is_some_and(|after| elapsed >= after) => {
                world.trace.line("the recovery is killed");
                self.killed_after = None;
                nodes[at].start_anew(sim);
            }
            Stage::Fencing if nodes.iter().any(is_serving) => bail!("a lost node serves beside the survivor"),
            Stage::Fencing if nodes.iter().all(|it| it.number == survivor || it.is_idle()) => {
                return Ok(Some(Stage::Over));
            }
            Stage::Settling { .. } | Stage::Lagging | Stage::Recovering | Stage::Fencing => {}
        }
        ensure!(elapsed < WITHIN, "it is still {:?} after {WITHIN:?}", self.stage);
        Ok(None)
    }
}

fn others_serve_all_channels(nodes: &[SimNode], survivor: u64) -> bool {
    let others = || nodes.iter().filter(|it| it.number != survivor);
    let channels = others().find_map(|it| it.meta()?.state().channels().ok());
    channels.is_some_and(|channels| {
        let mut open = channels.iter().filter(|it| !it.phase.is_retired());
        open.all(|it| others().any(|node| node.serves(it.channel)))
    })
}

/// Whether all nodes serve, vote and have applied the same.
fn is_settled(nodes: &[SimNode]) -> bool {
    let Some(all) = nodes.iter().map(SimNode::meta).collect::<Option<Vec<_>>>() else {
        return false;
    };
    all.iter().all(|meta| {
        meta.metrics().voters.len() == nodes.len() && meta.applied_index() == all[0].applied_index()
    })
}
