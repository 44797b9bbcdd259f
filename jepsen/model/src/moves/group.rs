//! What the metadata group decides about the stream.

use super::owner;
use super::rules::{Rule, Rules};
use super::state::{Attempt, Move, Phase, State, Streamlet};

/// Whether two ids are of one opening of the stream.
pub fn is_same(rules: Rules, id: u8, other: u8) -> bool {
    id == other || rules.dropped(Rule::OpeningsDiffer)
}

/// Whether the stream is open under this id.
pub fn is_open(rules: Rules, state: &State, id: u8) -> bool {
    state
        .record
        .open
        .is_some_and(|(_, open)| is_same(rules, id, open))
}

/// Decides a copy of a move. The answer comes to whoever has sent it, if that owner is still there.
pub fn decide(rules: Rules, state: &mut State, attempt: usize) {
    let Attempt::Sent { command, awaited } = state.attempts[attempt] else {
        return;
    };
    let (from, to) = (command.from, 1 - command.from);
    // A copy of what was done is answered like the first one.
    let mut moved = state.record.open == Some((to, command.id + 1));
    if !refuses_for_good(rules, state, &command) && takes(state, &command) {
        state.record.given += 1;
        state.record.open = Some((to, state.record.given));
        state.record.records = command.records;
        state.record.last = command.last;
        moved = true;
    }
    state.attempts[attempt] = if state.channels[from].has_ended(command.from_epoch) {
        Attempt::None
    } else {
        Attempt::Answered {
            to: from,
            awaited,
            moved,
            seen: false,
        }
    };
}

/// Whether the command is refused now and at any later time.
pub fn refuses_for_good(rules: Rules, state: &State, command: &Move) -> bool {
    let (source, target) = (&state.channels[command.from], &state.channels[1 - command.from]);
    !is_open(rules, state, command.id)
        || source.has_ended(command.from_epoch) && rules.kept(Rule::SourceIsNamed)
        || target.has_ended(command.to_epoch) && rules.kept(Rule::TargetIsNamed)
        || state.record.marked.is_some() && rules.kept(Rule::MarkedStays)
}

/// Whether it is taken now, for all that may change yet.
fn takes(state: &State, command: &Move) -> bool {
    state.is_open_at(command.from) && state.channels[1 - command.from].phase == Phase::Active
}

/// Whether the channel has something of the stream that is in no segment, and may say where it is now.
pub fn takes_flush(rules: Rules, state: &State, at: usize, streamlet: &Streamlet) -> bool {
    let segments = &state.record.segments;
    let durable = streamlet.durable();
    let is_open = state.is_open_at(at) && is_open(rules, state, streamlet.id);
    is_open && durable.tail() > segments.tail() && durable.continue_from(segments)
}

pub fn flush(rules: Rules, state: &mut State, at: usize) {
    let streamlet = owner::streamlet(state, at);
    streamlet.lost = false;
    let (id, durable) = (streamlet.id, streamlet.durable());
    state.record.segments = durable;
    state.record.records = durable;
    // Nothing came along with the first opening.
    if rules.kept(Rule::TableEndsWithFlush) || id == 1 {
        state.record.last = None;
    }
}

/// Marks the stream, which is open somewhere.
pub fn mark(state: &mut State) {
    let open = state.record.open;
    state.record.marked = open.map(|(at, _)| state.channels[at].epoch);
}

/// Whether nobody answers for a marked stream any more: it was closed, or the epoch that the mark names is over.
pub fn may_purge(state: &State) -> bool {
    let Some(epoch) = state.record.marked else {
        return false;
    };
    let open = state.record.open;
    open.is_none_or(|(at, _)| state.channels[at].has_ended(epoch))
}
