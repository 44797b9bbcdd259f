//! While the cluster is disturbed, an operator takes backups on any node, cancels some, moves streams under them and
//! prunes, and the target has faults of its own. Most of it waits until a backup has reached a certain phase:
//! drawn by the clock, it would hardly ever meet the few milliseconds in which it can do harm.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use millrace_server_backup::Phase;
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

/// Backups that are drawn while faults last; a canceled one may be repeated besides. Each one that finishes is restored, which takes real time.
const BACKUPS_MAX: u32 = 8;
/// From one backup to the next, in milliseconds.
const BETWEEN_MS: Range<u64> = 300..4_000;
/// A backup begins this long after what goes with it was drawn.
const LEAD: Duration = Duration::from_millis(300);
/// Unfinished backups look abandoned to a prune whose clock is so far ahead.
const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

enum Act {
    /// Draws the next backup, and what goes with it.
    Draw,
    Backup(u64),
    Cancel(u64),
    Move {
        node: u64,
        draw: u64,
    },
    Prune(Prune),
    KillPrunes,
    /// For so long.
    Trouble(Trouble, Duration),
    Mend(Trouble),
}

/// What happens when a backup reaches a phase, and how long after that.
struct Ambush {
    phase: Phase,
    acts: Vec<(Duration, Act)>,
}

pub struct Operator {
    rng: SmallRng,
    /// By time, and in the order in which they were drawn.
    coming: BTreeMap<(Duration, u64), Act>,
    drawn: u64,
    backups: u32,
    /// By node.
    ambushes: BTreeMap<u64, Ambush>,
    /// Whether it may hold and release what nodes send each other.
    may_isolate: bool,
    target: Store,
    pruner: Pruner,
    trace: Trace,
}

impl Operator {
    pub fn new(
        rng: SmallRng,
        may_isolate: bool,
        now: Duration,
        target: Store,
        pruner: Pruner,
        trace: Trace,
    ) -> Self {
        let mut operator = Self {
            rng,
            coming: BTreeMap::new(),
            drawn: 0,
            backups: 0,
            ambushes: BTreeMap::new(),
            may_isolate,
            target,
            pruner,
            trace,
        };
        operator.after(now, 0..1_000, Act::Draw);
        operator
    }

    /// Does what is due.
    pub fn step(&mut self, now: Duration, sim: &mut Sim<'_>, nodes: &[SimNode]) {
        for node in nodes {
            let ambush = self.ambushes.get(&node.number);
            if ambush.is_some_and(|it| node.backups.has_reached(it.phase))
                && let Some(ambush) = self.ambushes.remove(&node.number)
            {
                for (after, act) in ambush.acts {
                    self.at(now + after, act);
                }
            }
        }
        while let Some(due) = self.coming.first_entry().filter(|first| first.key().0 <= now) {
            let act = due.remove();
            self.act(act, now, sim, nodes);
        }
    }

    /// Ends all faults of the target, and does nothing more.
    pub fn end(&mut self, now: Duration, sim: &mut Sim<'_>, nodes: &[SimNode]) {
        let coming = std::mem::take(&mut self.coming).into_values();
        for act in coming.filter(|act| matches!(act, Act::Mend(_))) {
            self.act(act, now, sim, nodes);
        }
    }

    fn act(&mut self, act: Act, now: Duration, sim: &mut Sim<'_>, nodes: &[SimNode]) {
        let of = |node: u64| &nodes[node as usize - 1].backups;
        match act {
            Act::Draw => self.draw(now, nodes),
            Act::Backup(node) => {
                of(node).ask();
                let ambush = self.draw_ambush(node);
                self.ambushes.insert(node, ambush);
            }
            Act::Cancel(node) => of(node).cancel(),
            Act::Move { node, draw } => move_a_stream(node, draw, false, nodes),
            Act::Prune(prune) => self.pruner.start(prune),
            Act::KillPrunes => {
                self.trace.line("all prunes are killed");
                self.pruner.kill(sim);
            }
            Act::Trouble(trouble, lasts) => {
                self.trace
                    .line(&format!("the backup target has a fault: {trouble:?}"));
                trouble.install(&self.target, sim, nodes);
                self.at(now + lasts, Act::Mend(trouble));
            }
            Act::Mend(trouble) => {
                self.trace
                    .line(&format!("the backup target no longer has the fault {trouble:?}"));
                trouble.remove(&self.target, sim, nodes);
            }
        }
    }

    fn draw(&mut self, now: Duration, nodes: &[SimNode]) {
        // Faults prefer these, too.
        let whom = [Whom::Owner, Whom::Follower, Whom::Leader, Whom::Bystander];
        let serving = nodes.iter().filter(|it| it.meta().is_some());
        let serving: Vec<u64> = serving.map(|it| it.number).collect();
        let node = whom[self.rng.random_range(0..whom.len())].number(nodes);
        let node = match serving.len() {
            count if count == 0 || serving.contains(&node) => node,
            count => serving[self.rng.random_range(0..count)],
        };
        self.at(now + LEAD, Act::Backup(node));
        if self.rng.random() {
            for _ in 0..self.rng.random_range(1..=6) {
                let (node, draw) = (self.rng.random_range(1..=nodes.len() as u64), self.rng.random());
                self.after(now, 300..450, Act::Move { node, draw });
            }
        }
        if self.rng.random_ratio(1, 3) {
            let prune = self.draw_prune();
            self.after(now, 100..500, Act::Prune(prune));
        }
        self.backups += 1;
        if self.backups < BACKUPS_MAX {
            self.after(now, BETWEEN_MS, Act::Draw);
        }
    }

    fn draw_ambush(&mut self, node: u64) -> Ambush {
        use Phase::{Copying, Finishing, Flushing, Metadata, Preparing};
        let at_once = Duration::ZERO;
        let giving_up = Act::Prune(Prune {
            keep: Duration::ZERO,
            ahead: MONTH,
        });
        let (phase, acts) = match self.rng.random_range(0..12) {
            // It is given up while it stands still, and then goes on.
            0..2 => {
                let stall = Act::Trouble(Trouble::Held(node), self.ms(500..6_000));
                (Finishing, vec![(at_once, stall), (self.ms(10..200), giving_up)])
            }
            // The next one finds its objects while a prune's deletions of them are on their way.
            2..4 => {
                let late = Act::Trouble(
                    Trouble::Late("delete objects/", self.ms(1_000..6_000)),
                    self.ms(400..800),
                );
                let acts = vec![
                    (at_once, Act::Cancel(node)),
                    (at_once, late),
                    (self.ms(10..50), giving_up),
                    (self.ms(100..600), Act::Backup(node)),
                ];
                (Finishing, acts)
            }
            // The cell deletes objects that it has yet to copy.
            4 if self.may_isolate => {
                let forgotten = Act::Trouble(Trouble::Forgotten(node), self.ms(8_000..14_000));
                (Metadata, vec![(at_once, forgotten)])
            }
            _ => {
                let phases = [Preparing, Flushing, Metadata, Copying, Finishing];
                (
                    phases[self.rng.random_range(0..phases.len())],
                    self.draw_acts(node),
                )
            }
        };
        Ambush { phase, acts }
    }

    /// Any of a cancellation, a fault of the target, and prunes that may be killed.
    fn draw_acts(&mut self, node: u64) -> Vec<(Duration, Act)> {
        let mut acts = Vec::new();
        if self.rng.random_ratio(1, 8) {
            acts.push((self.ms(0..30), Act::Cancel(node)));
        }
        if self.rng.random() {
            let trouble = Trouble::draw(node, &mut self.rng);
            acts.push((Duration::ZERO, Act::Trouble(trouble, self.ms(200..4_000))));
        }
        for _ in 0..self.rng.random_range(0..=2) {
            let begins = self.ms(0..500);
            acts.push((begins, Act::Prune(self.draw_prune())));
            if self.rng.random_ratio(1, 4) {
                acts.push((begins + self.ms(10..200), Act::KillPrunes));
            }
        }
        acts
    }

    fn draw_prune(&mut self) -> Prune {
        let (keeps_more, is_ahead) = (self.rng.random_ratio(1, 4), self.rng.random_ratio(1, 6));
        Prune {
            keep: if keeps_more {
                self.ms(0..8_000)
            } else {
                Duration::ZERO
            },
            ahead: if is_ahead { MONTH } else { Duration::ZERO },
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
