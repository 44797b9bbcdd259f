//! The promises.

use super::rules::{Rule, Rules};
use super::show::name;
use super::state::{Phase, State};
use crate::explore::Violation;

pub(super) fn check(rules: Rules, state: &State) -> Result<(), Violation> {
    let broken = |promise, what: String| Err(Violation { promise, what });
    let kept = state.flushed + state.open.map_or(0, |open| state.at(open.channel).logged);
    if kept < state.acknowledged {
        let acknowledged = state.acknowledged;
        return broken(
            "I4",
            format!("{acknowledged} records were acknowledged, and {kept} are left"),
        );
    }
    if state.is_overwritten {
        return broken("I8", "an object has the name of a live one".into());
    }
    let Some(open) = state.with(Phase::is_open).next() else {
        return broken("P4", "no channel is open".into());
    };
    for (at, channel) in (0..).zip(state.channels) {
        let Phase::Retired(first_heir) = channel.phase else {
            continue;
        };
        let heir = first_heir.filter(|_| rules.dropped(Rule::HeirsFollow));
        if channel.live.is_some() && state.at(heir.unwrap_or(open)).phase.is_retired() {
            return broken("I9", format!("nobody compacts the objects of {}", name(at)));
        }
        if at == 1 && state.orphan == Some(channel.epoch) {
            return broken(
                "I9",
                "the sweep cannot prove that an object of B is an orphan".into(),
            );
        }
    }
    let rows = state.with(|phase| phase != Phase::Absent).count();
    if rows > usize::from(state.peak) {
        return broken(
            "I10",
            format!("{rows} channels exist, and at most {} were needed", state.peak),
        );
    }
    Ok(())
}
