//! A channel closes, retires and is reopened while a stream is written.
//!
//! One stream is activated, flushed, moved and deactivated on channels A and B. A third channel can be created, and
//! matters only as an heir. A and B close and reopen at any time, which covers late copies of those commands. An
//! owner's view of the metadata may be out of date, and its moves and its retirement are decided at any later time or
//! never. An owner may be suspended and replaced, and then resumes at any time.
//!
//! A move is one command here, whose sender relies on a refusal being final. A speculative move asks less of a
//! closing channel, because a withdrawal decides it.

mod check;
mod rules;
mod show;
mod state;
mod step;

pub use rules::{Rule, Rules};
pub use state::State;
pub use step::Step;

use crate::explore::{Model, Violation};

/// The protocol with the rules that are kept.
#[derive(Debug, Clone, Copy)]
pub struct RetireModel {
    pub rules: Rules,
}

impl Model for RetireModel {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        State::initial()
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        step::steps(self.rules, state, steps);
    }

    fn take(&self, state: &State, step: Step) -> State {
        step::take(self.rules, state, step)
    }

    fn representative(&self, state: &State) -> State {
        let mut same = *state;
        // What belongs to an epoch that is over has no effect, unless epochs can begin twice.
        if self.rules.kept(Rule::CountersStay) {
            same.orphan = same.orphan.filter(|epoch| *epoch == state.at(1).epoch);
            for channel in &mut same.channels {
                channel.retiring = channel
                    .retiring
                    .filter(|epoch| *epoch == channel.epoch && channel.is_owned);
                channel.live = channel.live.map(|_| (0, 0));
                channel.flushes = 0;
            }
        }
        same
    }

    fn check(&self, state: &State) -> Result<(), Violation> {
        check::check(self.rules, state)
    }

    fn show(&self, state: &State) -> String {
        show::state(state)
    }
}
