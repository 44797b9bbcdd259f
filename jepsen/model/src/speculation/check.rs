//! What must be true in every state.

use super::records::{Record, Records};
use super::rules::Rules;
use super::show::{list, name};
use super::state::{Neighbor, State};
use crate::explore::Violation;

pub fn safety(rules: Rules, state: &State) -> Result<(), Violation> {
    let stored = stored(rules, state)?;
    answers_are_current(rules, state)?;
    appends_apply_once(state, &stored)
}

fn broken<T>(promise: &'static str, what: String) -> Result<T, Violation> {
    Err(Violation { promise, what })
}

/// I4: a takeover finds everything that was acknowledged or read. Returns what it finds.
fn stored(rules: Rules, state: &State) -> Result<Records, Violation> {
    if state.neighbor == Neighbor::Lost {
        return broken("I4", "the record of the other stream is lost".into());
    }
    let stored = match state.group.open.map(|id| state.replay(rules, id)) {
        None => state.group.segments,
        Some(Some(found)) => found.records,
        Some(None) => {
            return broken(
                "I4",
                "a takeover finds frames that do not continue the stream".into(),
            );
        }
    };
    if stored.all().starts_with(state.shown.all()) {
        return Ok(stored);
    }
    let (stored, shown) = (list(&stored), list(&state.shown));
    broken("I4", format!("a takeover finds {stored}, but {shown} was shown"))
}

/// P2: an owner that answers shows everything that was shown before.
fn answers_are_current(rules: Rules, state: &State) -> Result<(), Violation> {
    for (at, channel) in state.channels.iter().enumerate() {
        let Some(stream) = channel.stream.filter(|it| it.answers(rules)) else {
            continue;
        };
        let durable = stream.durable_records();
        if !durable.all().starts_with(state.shown.all()) {
            let (durable, shown) = (list(&durable), list(&state.shown));
            return broken(
                "P2",
                format!("{} shows {durable} after {shown} was shown", name(at)),
            );
        }
    }
    Ok(())
}

/// P3: nothing is in the stream twice, and an append that was answered "not applied" is not in it.
fn appends_apply_once(state: &State, stored: &Records) -> Result<(), Violation> {
    let records = stored.all();
    if (1..records.len()).any(|at| records[..at].contains(&records[at])) {
        return broken("P3", format!("a record is doubled in {}", list(stored)));
    }
    if !state.unary_sent && records.contains(&Record::Unary) {
        return broken(
            "P3",
            format!("u was answered \"not applied\", but is in {}", list(stored)),
        );
    }
    Ok(())
}
