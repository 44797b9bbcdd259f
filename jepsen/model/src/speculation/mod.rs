//! The speculative move: the new owner numbers and writes records before the move is decided.
//!
//! ```text
//!  A      serves ── cut ──► flushes the rest ── asks, in silence ──► does not have it
//!                    │                               │
//!  group  offer ─────┼──────────────────────────► complete, or withdraw
//!                    ▼                               │
//!  B              speculates, answers nothing ───────┴──► serves, or drops everything
//! ```
//!
//! The stream starts on channel A, next to one acknowledged record of another stream. An offer can be applied, replaced or
//! withdrawn at any time. A cut or a `CompleteMove` that was sent can arrive at any later time or
//! never. The owner of each channel can end at any time; its successor replays the chunks. One writer sends its numbered
//! inputs to every owner that takes appends. One unary append is sent again only after the answer "not applied".
//!
//! An owner that may answer shows each record as soon as it is durable, which promises the most. Waiting for the answer to
//! `WithdrawOffer` is not a separate step, because an owner that waits does nothing that it could not have done before.
//!
//! Leases and seals are in [`lease`](crate::lease) and [`seal`](crate::seal).

mod check;
mod records;
mod reduce;
mod rules;
mod show;
mod state;
mod step;
mod take;

pub use records::RECORDS_MAX;
pub use rules::{Rule, Rules};
pub use state::{OFFERS_MAX, State};
pub use step::Step;

use crate::explore::{Model, Violation};

/// How much may happen.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Records of the stream; at most [`RECORDS_MAX`].
    pub records: u8,
    /// Offers that are applied; at most [`OFFERS_MAX`].
    pub offers: u8,
    /// Epochs of each channel that end.
    pub ends: u8,
}

impl Bounds {
    /// A second attempt after a failed one, with a crash of each owner at any time.
    pub const DEFAULT: Self = Self {
        records: 3,
        offers: 2,
        ends: 1,
    };
}

/// The protocol with the rules that are kept.
#[derive(Debug, Clone, Copy)]
pub struct SpeculationModel {
    pub rules: Rules,
    pub bounds: Bounds,
}

impl Model for SpeculationModel {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        State::initial()
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        step::steps(self.rules, self.bounds, state, steps);
    }

    fn take(&self, state: &State, step: Step) -> State {
        take::take(self.rules, state, step)
    }

    fn representative(&self, state: &State) -> State {
        if self.rules == Rules::ALL {
            reduce::without_leftovers(state)
        } else {
            *state
        }
    }

    fn check(&self, state: &State) -> Result<(), Violation> {
        check::safety(self.rules, state)
    }

    fn show(&self, state: &State) -> String {
        show::state(state)
    }
}
