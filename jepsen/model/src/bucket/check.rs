//! The promises.

use super::rules::{Rule, Rules};
use super::show::commands;
use super::state::{Phase, Process, SLOTS, State, Stored};
use crate::explore::Violation;

fn broken(promise: &'static str, what: String) -> Result<(), Violation> {
    Err(Violation { promise, what })
}

/// P1 and P5: a process that starts now comes through, and finds every acknowledged command.
pub fn bucket(state: &State) -> Result<(), Violation> {
    let newest = state.newest();
    if let Some(snapshot) = newest.filter(|it| it.parts != Stored::Present) {
        return broken("P5", format!("state {} has no parts", snapshot.slot));
    }
    let mut rows = newest.map_or(0, |it| it.rows);
    let mut slots = state.newest_slot() + 1..SLOTS as u8;
    for object in slots.by_ref().map_while(|slot| state.get(slot)) {
        rows |= object.commands();
    }
    let lost = state.acknowledged & !rows;
    if lost != 0 {
        return broken("P1", format!("a start would not find {}", commands(lost)));
    }
    Ok(())
}

/// P2: at most one process answers reads, and it knows every acknowledged command.
pub fn answers(rules: Rules, state: &State) -> Result<(), Violation> {
    let unleased = rules.dropped(Rule::ReadsNeedLease);
    let answers = |it: &&Process| it.lease.is_some() || (unleased && it.phase == Phase::Serving);
    let mut answering = state.processes.iter().filter(answers);
    let missing = answering.next().map_or(0, |it| state.acknowledged & !it.rows);
    if answering.next().is_some() {
        return broken("P2", "two processes answer".to_owned());
    }
    if missing != 0 {
        return broken("P2", format!("a process answers without {}", commands(missing)));
    }
    Ok(())
}
