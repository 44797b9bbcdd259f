//! How a stream moves from one channel to another while it is written, read and deleted.
//!
//! ```text
//!  A  serves ────► asks, in silence ──► does not have it
//!                       │ one command, with what is in no segment, durable or not
//!  B  does not have it ─┴─► its node knows of that ──► opens it at the next request, and serves
//! ```
//!
//! The stream is in channel A at first, goes to B, and from there back. Each channel's owner ends at any time, and the
//! next one finds what is in chunks. One writer sends every input again and again, to whoever may take it; others append
//! once. The command that moves the stream is sent again while nothing is heard. Each copy is decided at any later time or
//! never, and answers come as late. The state of an owner's node is as old as it may be.
//!
//! An owner acknowledges and shows a record as soon as it is durable, which promises the most. One that freezes the
//! stream before it asks is one that numbers nothing for a while: that is no step of its own. Nor is the proposal to close a
//! deleted stream, whose owner is silent before it is sent. What came along is durable: it is in metadata until a flush takes
//! it.
//!
//! What is not here: streams that rest, several writers, and flushes that fail. That a former owner answers nothing is
//! what [`lease`](crate::lease) shows, and that its last chunks are found or never acknowledged is what
//! [`seal`](crate::seal) shows.

mod check;
mod group;
mod owner;
mod records;
mod rules;
mod show;
mod state;
mod step;

pub use records::RECORDS_MAX;
pub use rules::{HELD_TWICE, Rule, Rules};
pub use state::State;
pub use step::Step;

use crate::explore::{Model, Violation};

/// How much may happen.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Records of the stream; at most [`RECORDS_MAX`].
    pub records: u8,
    pub moves: u8,
    /// Epochs of each channel that end.
    pub ends: u8,
    /// The stream may be deleted.
    pub deletion: bool,
}

impl Bounds {
    /// There and back, with a crash of each owner at any time.
    pub const DEFAULT: Self = Self {
        records: 2,
        moves: 2,
        ends: 1,
        deletion: true,
    };
}

/// The protocol with the rules that are kept.
#[derive(Debug, Clone, Copy)]
pub struct MovesModel {
    pub rules: Rules,
    pub bounds: Bounds,
    /// Also asks of every state whether somebody comes to answer for the stream.
    pub progress: bool,
}

impl Model for MovesModel {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        State::initial()
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        step::steps(self.rules, self.bounds, state, steps);
    }

    fn take(&self, state: &State, step: Step) -> State {
        step::take(self.rules, state, step)
    }

    fn representative(&self, state: &State) -> State {
        let mut sorted = *state;
        sorted.attempts.sort();
        sorted
    }

    fn check(&self, state: &State) -> Result<(), Violation> {
        check::safety(self.rules, state)?;
        if self.progress {
            check::progress(self.rules, self.bounds, state)
        } else {
            Ok(())
        }
    }

    fn show(&self, state: &State) -> String {
        show::state(state)
    }
}
