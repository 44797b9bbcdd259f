//! Faults of the backup target, one at a time, beside those of the cluster.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use super::pruner::PRUNER;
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

    pub fn install(self, target: &Store) {
        match self {
            Self::Flaky(chance) => target.set_trouble(ExitReason {
                fails: chance,
                loses_answer: chance,
                ..ExitReason::default()
            }),
            Self::Late(kind, by) => target.delay(Some((kind, by))),
            Self::Held(party) => target.hold(party),
            Self::Cut(party) => target.cut_off(party, true),
        }
    }

    pub fn remove(self, target: &Store, now: Duration) {
        match self {
            Self::Flaky(_) => target.set_trouble(ExitReason::default()),
            Self::Late(..) => target.delay(None),
            Self::Held(party) => target.release(party, now),
            Self::Cut(party) => target.cut_off(party, false),
        }
    }
}
