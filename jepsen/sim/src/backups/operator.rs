//! While the cluster is disturbed, an operator takes backups on any node, cancels some, moves streams under them and
//! prunes, and the target has faults of its own. All of it is drawn around the start of a backup, where it can do harm.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use turmoil::Sim;

use super::pruner::{Prune, Pruner};
use super::trouble::Trouble;
use crate::cluster::SimNode;
use crate::operator::move_a_stream;
use crate::schedule::Whom;
use crate::store::Store;
use crate::trace::Trace;

/// Backups that are asked for while faults last. Each one that finishes is restored, which takes real time.
const BACKUPS_MAX: u32 = 8;
/// From one backup to the next, in milliseconds.
const BETWEEN_MS: Range<u64> = 300..4_000;
/// A backup begins this long after what goes with it was drawn.
const LEAD: Duration = Duration::from_millis(300);
/// Longer than a backup waits for anything.
pub const PATIENT: Duration = Duration::from_secs(600);
/// Unfinished backups look abandoned to a prune whose clock is so far ahead.
const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

enum Act {
    /// Draws the next backup, and what goes with it.
    Draw,
    Backup {
        node: u64,
        patience: Duration,
    },
    Move {
        node: u64,
        draw: u64,
    },
    Prune(Prune),
    KillPrunes,
    Trouble {
        trouble: Trouble,
        lasts: Duration,
    },
}

pub struct Operator {
    rng: SmallRng,
    /// By time, and in the order in which they were drawn.
    coming: BTreeMap<(Duration, u64), Act>,
    drawn: u64,
    backups: u32,
    /// What is wrong with the target, and until when.
    trouble: Option<(Trouble, Duration)>,
    target: Store,
    pruner: Pruner,
    trace: Trace,
}

impl Operator {
    pub fn new(rng: SmallRng, now: Duration, target: Store, pruner: Pruner, trace: Trace) -> Self {
        let mut operator = Self {
            rng,
            coming: BTreeMap::new(),
            drawn: 0,
            backups: 0,
            trouble: None,
            target,
            pruner,
            trace,
        };
        operator.after(now, BETWEEN_MS, Act::Draw);
        operator
    }

    /// Does what is due.
    pub fn step(&mut self, now: Duration, sim: &mut Sim<'_>, nodes: &[SimNode]) {
        if self.trouble.is_some_and(|(_, until)| until <= now) {
            self.mend(now);
        }
        while let Some(due) = self.coming.first_entry().filter(|first| first.key().0 <= now) {
            match due.remove() {
                Act::Draw => self.draw(now, nodes),
                Act::Backup { node, patience } => {
                    let asked = nodes.iter().filter(|it| it.number == node);
                    asked.for_each(|it| it.backups.ask(patience));
                }
                Act::Move { node, draw } => move_a_stream(node, draw, false, nodes),
                Act::Prune(prune) => self.pruner.start(prune),
                Act::KillPrunes => {
                    self.trace.line("all prunes are killed");
                    self.pruner.kill(sim);
                }
                Act::Trouble { trouble, lasts } if self.trouble.is_none() => {
                    self.trace.line(&format!("the backup target is {trouble:?}"));
                    trouble.install(&self.target);
                    self.trouble = Some((trouble, now + lasts));
                }
                Act::Trouble { .. } => {}
            }
        }
    }

    /// Ends the target's fault, if it has one.
    pub fn mend(&mut self, now: Duration) {
        if let Some((trouble, _)) = self.trouble.take() {
            self.trace.line("the backup target is well again");
            trouble.remove(&self.target, now);
        }
    }

    fn draw(&mut self, now: Duration, nodes: &[SimNode]) {
        // Faults prefer these, too.
        let whom = [Whom::Owner, Whom::Follower, Whom::Leader, Whom::Bystander];
        let serving: Vec<u64> = nodes
            .iter()
            .filter(|it| it.meta().is_some())
            .map(|it| it.number)
            .collect();
        let node = whom[self.rng.random_range(0..whom.len())].number(nodes);
        let node = match serving.len() {
            count if count == 0 || serving.contains(&node) => node,
            count => serving[self.rng.random_range(0..count)],
        };
        let patience = if self.rng.random_ratio(1, 5) {
            self.ms(20..600)
        } else {
            PATIENT
        };
        self.at(now + LEAD, Act::Backup { node, patience });
        if self.rng.random() {
            for _ in 0..self.rng.random_range(1..=4) {
                let (node, draw) = (self.rng.random_range(1..=nodes.len() as u64), self.rng.random());
                self.after(now, 250..450, Act::Move { node, draw });
            }
        }
        for _ in 0..self.rng.random_range(0..=2) {
            let prune = Prune {
                keep: if self.rng.random_ratio(1, 4) {
                    self.ms(0..8_000)
                } else {
                    Duration::ZERO
                },
                ahead: if self.rng.random_ratio(1, 4) {
                    MONTH
                } else {
                    Duration::ZERO
                },
            };
            let begins = now + self.ms(100..1_000);
            self.at(begins, Act::Prune(prune));
            if self.rng.random_ratio(1, 4) {
                self.after(begins, 10..200, Act::KillPrunes);
            }
        }
        if self.rng.random_ratio(2, 3) {
            let (trouble, lasts) = (Trouble::draw(node, &mut self.rng), self.ms(200..6_000));
            self.after(now, 200..700, Act::Trouble { trouble, lasts });
        }
        self.backups += 1;
        if self.backups < BACKUPS_MAX {
            self.after(now, BETWEEN_MS, Act::Draw);
        }
    }

    fn after(&mut self, time: Duration, ms: Range<u64>, act: Act) {
        let time = time + self.ms(ms);
        self.at(time, act);
    }

    fn at(&mut self, time: Duration, act: Act) {
        self.drawn += 1;
        self.coming.insert((time, self.drawn), act);
    }

    fn ms(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }
}
