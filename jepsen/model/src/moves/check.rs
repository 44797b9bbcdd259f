//! What must be true in every state.

use super::rules::{Rule, Rules};
use super::show::name;
use super::state::{Doing, State};
use super::step::{Step, steps, take};
use super::{Bounds, owner};
use crate::explore::Violation;

/// Steps within which somebody answers for the stream again when nothing fails any more.
const STEPS_MAX: usize = 64;

pub fn safety(rules: Rules, state: &State) -> Result<(), Violation> {
    answers_agree(rules, state)?;
    inputs_are_there_once(state)?;
    records_are_somewhere(rules, state)
}

fn broken(promise: &'static str, what: String) -> Result<(), Violation> {
    Err(Violation { promise, what })
}

/// P2 and P3: whoever answers for the stream shows all that anybody has shown, in its order; and nobody does once the
/// name is free.
fn answers_agree(rules: Rules, state: &State) -> Result<(), Violation> {
    for (at, channel) in state.channels.iter().enumerate() {
        let answers = |doing| match doing {
            Doing::Serves => true,
            Doing::Asks { .. } => rules.dropped(Rule::AskedInSilence),
        };
        let Some(streamlet) = channel.active().filter(|it| answers(it.doing)) else {
            continue;
        };
        let (here, shown) = (streamlet.durable(), &state.shown);
        if state.record.purged {
            return broken("P2", format!("{} answers for a stream that is gone", name(at)));
        }
        if here.tail() < shown.tail() {
            let what = format!(
                "{} answers tail {} after tail {}",
                name(at),
                here.tail(),
                shown.tail()
            );
            return broken("P2", what);
        }
        if !here.continue_from(shown) {
            return broken(
                "P3",
                format!("{} shows {here}, where {shown} was shown", name(at)),
            );
        }
    }
    Ok(())
}

/// P3: an input is in the stream once.
fn inputs_are_there_once(state: &State) -> Result<(), Violation> {
    match state.shown.twice() {
        Some(input) => broken("P3", format!("input {input} is there twice")),
        None => Ok(()),
    }
}

/// I4: what was shown is where metadata lead to, or in chunks of the channel that has the stream, where the next owner finds it.
fn records_are_somewhere(rules: Rules, state: &State) -> Result<(), Violation> {
    let Some((at, _)) = state.record.open.filter(|_| state.record.marked.is_none()) else {
        return Ok(());
    };
    let durable = state.channels[at].streamlet.map_or(0, |it| it.durable);
    let found = owner::in_chunks(rules, state, at, durable);
    if found.continue_from(&state.shown) {
        Ok(())
    } else {
        broken(
            "I4",
            format!("{} was shown, and {} has {found}", state.shown, name(at)),
        )
    }
}

/// P4: if nothing more fails, somebody comes to answer for the stream, or its name becomes free.
pub fn progress(rules: Rules, bounds: Bounds, state: &State) -> Result<(), Violation> {
    let mut state = *state;
    let mut possible = Vec::new();
    for _ in 0..STEPS_MAX {
        if is_settled(&state) {
            return Ok(());
        }
        steps(rules, bounds, &state, &mut possible);
        let useful = |step: &Step| match step {
            Step::Decide { .. } => Some(0),
            Step::CatchUp { .. } => Some(1),
            Step::Hear { .. } => Some(2),
            Step::Recover { .. } | Step::Activate { .. } => Some(3),
            Step::Open { .. } | Step::Close { .. } | Step::Purge => Some(4),
            Step::AskAgain { .. } | Step::GoOn { .. } => Some(5),
            _ => None,
        };
        let best = possible
            .drain(..)
            .filter_map(|step| useful(&step).map(|rank| (rank, step)));
        let Some((_, step)) = best.min_by_key(|(rank, _)| *rank) else {
            break;
        };
        state = take(rules, &state, step);
    }
    broken("P4", "nobody will ever answer for the stream again".into())
}

fn is_settled(state: &State) -> bool {
    let serves = |at: usize| {
        state.channels[at]
            .active()
            .is_some_and(|it| it.doing == Doing::Serves)
    };
    match (state.record.marked, state.record.open) {
        (None, Some((at, _))) => serves(at),
        _ => state.record.purged,
    }
}
