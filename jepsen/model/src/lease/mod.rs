//! Who may answer for a channel while its owner changes.
//!
//! A first owner has the channel and hears nothing of what the metadata group decides, but for the grants that it gets.
//! It sends heartbeats; they, the grants, expiries, releases and registrations take effect at any later time or never.
//! Three leaders of the group follow each other at any time, and no former one knows that it is over. Whoever gets the
//! channel next, the next life of the same node or another node, answers from that moment on and for good, which is more
//! than the product does: it recovers first, and needs a lease as well.
//!
//! An owner of the current release answers at once only while its lease is fresh, and a leader that suspects it waits only
//! for that time. Otherwise it holds its answers, here even without a valid lease. Records for followers are not checked,
//! because durable records are true under any owner.
//!
//! Time goes by in ticks, and in each of them everything else may happen. The first owner's clock is as slow as it may be.
//!
//! Two of three voters prove that a leader leads, and two elect the next one. Of all majorities, those elect it who have
//! answered nobody for longest: with any other, it waits longer.
//!
//! What is not here: who stands for election, and wrong clocks of voters. One who leads knows what was decided before.

mod rules;
mod show;
mod state;
mod step;

pub use rules::{Rule, Rules};
pub use state::State;
pub use step::Step;

use crate::explore::{Model, Violation};
use state::{LEADERS, Life, StaleAnswer, VOTERS};

/// The protocol with the rules that are kept.
#[derive(Debug, Clone, Copy)]
pub struct LeaseModel {
    pub rules: Rules,
}

impl Model for LeaseModel {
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
        let mut sorted = *state;
        if (state.beats[0], state.after_answer[0]) > (state.beats[1], state.after_answer[1]) {
            sorted.beats.reverse();
            sorted.after_answer.reverse();
        }
        sorted.voters.sort();
        // Nobody asks the voters after the last election.
        if usize::from(sorted.leader) + 1 == LEADERS {
            sorted.voters = [0; VOTERS];
            sorted.said = None;
        }
        sorted
    }

    /// P2, as far as it is about owners: one answers at a time.
    fn check(&self, state: &State) -> Result<(), Violation> {
        let has_lease =
            state.lease < step::answers_until(self.rules, state) || self.rules.dropped(Rule::LeaseIsAsked);
        let answering = [
            (
                Life::First,
                (state.serves && has_lease) || state.answer == StaleAnswer::Sent,
            ),
            (Life::Next, state.began[0]),
            (Life::Other, state.began[1]),
        ];
        let mut answering = answering.iter().filter(|(_, answers)| *answers);
        match (answering.next(), answering.next()) {
            (Some((one, _)), Some((other, _))) => Err(Violation {
                promise: "P2",
                what: format!("{one} answers, and so does {other}"),
            }),
            _ => Ok(()),
        }
    }

    fn show(&self, state: &State) -> String {
        show::state(state)
    }
}
