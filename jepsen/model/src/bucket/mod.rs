//! The metadata log of a standalone node in a bucket.
//!
//! Three processes start at any time, whatever the others are doing. Each loads the newest state, reads the log, creates
//! a takeover at its end, lists the states again, waits out the lease and serves: it stores commands, probes for its
//! lease, writes states and may be asked to stop.
//!
//! Requests are separate steps, and any step may be delayed for ever. So a process can be suspended or killed at every
//! request without a step for that. A create may land without an answer, and any number of times. A slot that
//! was cleaned up may be filled again by a late attempt, with its former object or with a takeover that had lost it.
//!
//! There is no clock. A lease runs for as long as it possibly can: until the end of a wait that began after its request
//! was sent. The parts of a state are written and deleted in one step.
//!
//! Two things are joined because keeping them apart adds no outcome. An answer arrives as its request takes effect, unless
//! it is lost: a process that hears later only does less. A starter finds a slot absent and creates it in one step: if the
//! slot is taken in between, it reads that object just the same.
//!
//! Left out: the checks by which a starter notices early that it has to begin again, and `meta/waiting`, which only
//! helps a starter to win a slot.

mod check;
mod rules;
mod show;
mod state;
mod step;
mod symmetry;

pub use rules::{Rule, Rules};
pub use state::{SNAPSHOTS_MAX, State};
pub use step::Step;

use crate::explore::{Model, Violation};

/// The largest number of commands that can be asked for.
pub const COMMANDS_MAX: u8 = 3;

/// How much happens.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Commands that are proposed, up to [`COMMANDS_MAX`].
    pub commands: u8,
    /// States that are written, up to [`SNAPSHOTS_MAX`].
    pub states: u8,
    /// Processes that are asked to stop.
    pub stops: u8,
}

impl Bounds {
    /// Enough to miss every rule.
    pub const DEFAULT: Self = Self {
        commands: 2,
        states: 1,
        stops: 1,
    };
}

/// The protocol with the rules that are kept.
#[derive(Debug, Clone, Copy)]
pub struct BucketModel {
    pub rules: Rules,
    pub bounds: Bounds,
}

impl Model for BucketModel {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        State::default()
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        self.enabled(state, steps);
    }

    fn take(&self, state: &State, step: Step) -> State {
        self.after(state, step)
    }

    fn representative(&self, state: &State) -> State {
        symmetry::representative(state)
    }

    fn check(&self, state: &State) -> Result<(), Violation> {
        check::bucket(state)?;
        check::answers(self.rules, state)
    }

    fn show(&self, state: &State) -> String {
        show::state(state)
    }
}
