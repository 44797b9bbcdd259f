//! Has the stream index built while clients work, and interrupts that.
//!
//! Few upgrades get as far as the newest version by their drawn faults, so here an operator completes the upgrade once
//! the faults are over. The operator also has the index discarded, as a repair would: always then, otherwise in half the runs.
//! Once in a run a stream is created as by a node that dies before it passes the first append on.

use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_metadata::query::{IndexPhase, IndexProgress};
use millrace_metadata::version::VERSION_MAX;
use rand::Rng;
use rand::rngs::SmallRng;
use turmoil::Sim;

use super::Lifetimes;
use crate::cluster::{SimNode, World};
use crate::schedule::Whom;

/// Between two looks at the build.
const LOOKS_EVERY: Duration = Duration::from_millis(20);
/// Between two steps of the operator.
const ACTS_EVERY: Duration = Duration::from_secs(2);
/// From the end of the other faults until the upgrade is finalized and the index is built.
const WITHIN: Duration = Duration::from_secs(120);

pub struct Builds {
    rng: SmallRng,
    /// Whether the upgrade is to be completed.
    upgrades: bool,
    /// When the index is discarded.
    discards_at: Option<Duration>,
    /// When that stream is created.
    abandons_at: Option<Duration>,
    crashes_left: u32,
    /// The newest that was seen.
    progress: Option<IndexProgress>,
    is_built: bool,
    is_finalized: bool,
    looked: Duration,
    acted: Duration,
    /// When the other faults were over.
    calm_since: Option<Duration>,
}

impl Builds {
    /// `may_crash`: whether a node may be killed at any time without spoiling what the run is meant to show.
    pub fn new(lifetimes: Lifetimes, upgrades: bool, may_crash: bool) -> Self {
        let mut rng = lifetimes.rng(3);
        let discards_at = Duration::from_millis(rng.random_range(4_000..10_000));
        let crashes = rng.random_range(1..=3);
        Self {
            upgrades,
            discards_at: (upgrades || rng.random()).then_some(discards_at),
            crashes_left: if may_crash { crashes } else { 0 },
            abandons_at: Some(Duration::from_millis(rng.random_range(3_000..8_000))),
            rng,
            progress: None,
            is_built: false,
            is_finalized: false,
            looked: Duration::ZERO,
            acted: Duration::ZERO,
            calm_since: None,
        }
    }

    /// Whether the run may go on to its end.
    pub fn is_over(&self) -> bool {
        !self.upgrades || (self.is_built && self.is_finalized)
    }

    /// Does what is due. `is_calm`: the other faults are over.
    pub fn step(&mut self, is_calm: bool, sim: &mut Sim<'_>, members: &mut [SimNode], world: &World) {
        let now = sim.elapsed();
        if now < self.looked + LOOKS_EVERY {
            return;
        }
        self.looked = now;
        if self.discards_at.take_if(|at| *at <= now).is_some()
            && let Some(leader) = leader(members)
        {
            leader.orders.discard_index();
        }
        if self.abandons_at.take_if(|at| *at <= now).is_some()
            && let Some(leader) = leader(members)
        {
            leader.orders.create_unused(StreamId(self.rng.random()));
        }
        if self.has_advanced(members, world) && self.crashes_left > 0 && self.rng.random_ratio(1, 3) {
            self.crashes_left -= 1;
            self.crash(sim, members, world);
        }
        if is_calm && !self.is_over() && now >= self.acted + ACTS_EVERY {
            self.acted = now;
            if now >= *self.calm_since.get_or_insert(now) + WITHIN {
                let wrong = format!("upgrade: the stream index is not built {WITHIN:?} after the last fault");
                world.findings.add(wrong);
                self.upgrades = false;
            }
            upgrade(sim, members, world);
        }
    }

    /// Whether a build has made a step since the last look, and has more to make.
    fn has_advanced(&mut self, members: &[SimNode], world: &World) -> bool {
        let metas = members.iter().filter_map(SimNode::meta);
        let newest = metas.max_by_key(|meta| meta.applied_index());
        self.is_finalized |= newest.as_ref().and_then(|meta| meta.version().ok()) == Some(VERSION_MAX);
        // The invariants report metadata that cannot be read.
        let Some(Ok(Some(progress))) = newest.map(|meta| meta.state().index_progress()) else {
            return false;
        };
        if self.progress.as_ref() == Some(&progress) {
            return false;
        }
        self.is_built = matches!(progress.phase, IndexPhase::Complete);
        let stage = if self.is_built { "is complete" } else { "goes on" };
        let line = format!("build {} of the stream index {stage}", progress.build);
        world.trace.line(&line);
        self.progress = Some(progress);
        !self.is_built
    }

    /// Kills the leader, which builds the index, or another node, or all of them. They start again at once.
    fn crash(&mut self, sim: &mut Sim<'_>, members: &mut [SimNode], world: &World) {
        let whom = match self.rng.random_range(0..4) {
            0 => None,
            1 => Some(self.rng.random_range(1..=members.len() as u64)),
            _ => Some(Whom::Leader.number(members)),
        };
        for node in members {
            if whom.is_none_or(|number| number == node.number) {
                let line = format!(
                    "node {} is killed during a build of the stream index",
                    node.number
                );
                world.trace.line(&line);
                node.start_anew(sim);
            }
        }
    }
}

/// Gives one more node the later release, or else finalizes.
fn upgrade(sim: &mut Sim<'_>, members: &mut [SimNode], world: &World) {
    let Some(releases) = &world.releases else { return };
    if let Some(node) = members
        .iter_mut()
        .find(|node| releases.install_later(node.number))
    {
        let line = format!("node {} has the Later release now", node.number);
        world.trace.line(&line);
        return node.start_anew(sim);
    }
    let is_behind = |node: &&SimNode| {
        let version = node.meta().and_then(|meta| meta.version().ok());
        version.is_some_and(|version| version < VERSION_MAX)
    };
    if let Some(leader) = leader(members).filter(is_behind) {
        leader.orders.finalize();
    }
}

fn leader(members: &[SimNode]) -> Option<&SimNode> {
    let number = Whom::Leader.number(members);
    members.iter().find(|node| node.number == number)
}
