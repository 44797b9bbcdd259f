//! Faults of the backup target, beside those of the cluster.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use turmoil::Sim;

use super::pruner::PRUNER;
use crate::cluster::{SimNode, host};
use crate::store::{ExitReason, Store};

/// What is wrong with the target. A party is a node's number, or the pruner's.
#[derive(Debug, Clone, Copy)]
pub enum Trouble {
    /// Requests fail, and answers are lost.
    Flaky(f64),
    /// Requests of one kind are late by up to so much, also after their sender has given up.
    Late(&'static str, Duration),
    /// All that this party sends or is sent is late.
    Held(u64),
    /// This party does not reach it.
    Cut(u64),
    /// The same as `Held` for a node, which the other nodes do not hear either. So they forget what its backup holds.
    Forgotten(u64),
}

impl Trouble {
    /// `node` is the one that was last asked for a backup.
    pub fn draw(node: u64, rng: &mut SmallRng) -> Self {
        let party = if rng.random() { node } else { PRUNER };
        let by = Duration::from_millis(rng.random_range(200..6_000));
        match rng.random_range(0..10) {
            0..2 => Self::Flaky(rng.random::<f64>() * 0.3),
            // Objects die in the cell while a backup still has to copy them.
            2..4 => Self::Late("create", by),
            4..6 => Self::Late("delete", by),
            6 => Self::Late("list", by),
            7..9 => Self::Held(party),
            _ => Self::Cut(party),
        }
    }

    pub fn install(self, target: &Store, sim: &Sim<'_>, nodes: &[SimNode]) {
        match self {
            Self::Flaky(chance) => target.set_trouble(ExitReason {
                fails: chance,
                loses_answer: chance,
                ..ExitReason::default()
            }),
            Self::Late(kind, by) => target.delay(Some((kind, by))),
            Self::Held(party) => target.hold(party),
            Self::Cut(party) => target.cut_off(party, true),
            Self::Forgotten(node) => {
                target.hold(node);
                others(node, nodes).for_each(|other| sim.hold(host(node), other));
            }
        }
    }

    pub fn remove(self, target: &Store, sim: &Sim<'_>, nodes: &[SimNode]) {
        let now = sim.elapsed();
        match self {
            Self::Flaky(_) => target.set_trouble(ExitReason::default()),
            Self::Late(..) => target.delay(None),
            Self::Held(party) => target.release(party, now),
            Self::Cut(party) => target.cut_off(party, false),
            Self::Forgotten(node) => {
                target.release(node, now);
                others(node, nodes).for_each(|other| sim.release(host(node), other));
            }
        }
    }
}

fn others(node: u64, nodes: &[SimNode]) -> impl Iterator<Item = String> {
    let numbers = nodes.iter().map(|it| it.number);
    numbers.filter(move |other| *other != node).map(host)
}
