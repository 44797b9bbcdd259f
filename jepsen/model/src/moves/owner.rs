//! What owners do with the stream.

use std::ops::RangeInclusive;

use super::group::{is_open, is_same};
use super::records::{Records, Said};
use super::rules::{Rule, Rules};
use super::state::{Attempt, Doing, Move, Phase, Start, State, Streamlet};

/// The stream in the memory of an owner that has it.
pub fn streamlet(state: &mut State, at: usize) -> &mut Streamlet {
    let streamlet = state.channels[at].streamlet.as_mut();
    streamlet.expect("whoever takes such a step has the stream")
}

pub fn number(state: &mut State, at: usize, is_input: bool) {
    let epoch = state.channels[at].epoch;
    let streamlet = streamlet(state, at);
    let next = streamlet.last.map(|last| last + 1).filter(|_| is_input);
    let said = next.map_or(Said::by_others(at, epoch), Said::input);
    streamlet.records.push(said);
    streamlet.last = next.or(streamlet.last);
}

/// Epochs of the other channel that the owner may want to give the stream to: those that it may take for the current one,
/// because its node's state is as old as it may be.
pub fn targets(rules: Rules, state: &State, at: usize) -> RangeInclusive<u8> {
    let target = &state.channels[1 - at];
    let was_active = target.phase != Phase::Recovers || rules.dropped(Rule::TargetWasActive);
    let newest = target.epoch - u8::from(!was_active);
    target.epoch - 1..=newest
}

pub fn ask(rules: Rules, state: &mut State, at: usize, to_epoch: u8) {
    state.channels[at].seen = start(rules, state, at);
    streamlet(state, at).doing = Doing::Asks {
        to_epoch,
        again: false,
    };
    send(rules, state, at, to_epoch);
}

pub fn ask_again(rules: Rules, state: &mut State, at: usize) {
    let newest = state.channels[1 - at].epoch;
    if let Doing::Asks { to_epoch, .. } = streamlet(state, at).doing {
        let to_epoch = if rules.kept(Rule::AskedAgainAlike) {
            to_epoch
        } else {
            newest
        };
        streamlet(state, at).doing = Doing::Asks {
            to_epoch,
            again: true,
        };
        send(rules, state, at, to_epoch);
    }
}

fn send(rules: Rules, state: &mut State, at: usize, to_epoch: u8) {
    let from_epoch = state.channels[at].epoch;
    let segments = state.record.segments;
    let streamlet = streamlet(state, at);
    let command = Move {
        from: at,
        from_epoch,
        to_epoch,
        id: streamlet.id,
        records: match rules.kept(Rule::UnflushedGoesAlong) {
            true if rules.kept(Rule::InFlightGoesAlong) => streamlet.records,
            true => streamlet.durable(),
            false => segments,
        },
        last: if rules.kept(Rule::WritersGoAlong) {
            streamlet.last
        } else {
            Some(0)
        },
    };
    let mut attempts = state.attempts.iter_mut();
    let free = attempts.find(|attempt| **attempt == Attempt::None);
    *free.expect("whoever sends has looked for room") = Attempt::Sent {
        command,
        awaited: true,
    };
}

/// The owner answers for the stream again.
pub fn go_on(state: &mut State, at: usize) {
    await_nothing(state, at);
    streamlet(state, at).doing = Doing::Serves;
}

/// Whatever is on its way is of no interest to the owner any more.
fn await_nothing(state: &mut State, at: usize) {
    for attempt in &mut state.attempts {
        match attempt {
            Attempt::Sent { command, awaited } if command.from == at => *awaited = false,
            Attempt::Answered { to, awaited, .. } if *to == at => *awaited = false,
            _ => {}
        }
    }
}

/// A command comes back that nobody has taken up.
pub fn returned(rules: Rules, state: &mut State, attempt: usize) {
    let Attempt::Sent { command, .. } = state.attempts[attempt] else {
        return;
    };
    state.attempts[attempt] = Attempt::None;
    let is_first = matches!(
        streamlet(state, command.from).doing,
        Doing::Asks { again: false, .. }
    );
    if is_first || rules.dropped(Rule::UnsentIsNoRefusal) {
        go_on(state, command.from);
    }
}

/// After a refusal the state of the owner's node says whose the stream is.
pub fn hear(rules: Rules, state: &mut State, attempt: usize) {
    let Attempt::Answered { to: at, moved, .. } = state.attempts[attempt] else {
        return;
    };
    state.attempts[attempt] = Attempt::None;
    let id = streamlet(state, at).id;
    let seen = state.channels[at].seen;
    if !moved && seen.is_some_and(|seen| is_same(rules, seen.id, id)) {
        return go_on(state, at);
    }
    await_nothing(state, at);
    state.channels[at].streamlet = None;
}

/// Where an owner of the channel begins with the stream, by all that was decided; `None` if it may not.
pub fn start(rules: Rules, state: &State, at: usize) -> Option<Start> {
    let record = &state.record;
    let (_, id) = record.open.filter(|(channel, _)| *channel == at)?;
    let opens = record.marked.is_none() || rules.dropped(Rule::MarkedIsNotOpened);
    opens.then_some(Start {
        id,
        records: record.records,
        last: record.last,
    })
}

pub fn catch_up(rules: Rules, state: &mut State, at: usize) {
    state.channels[at].seen = start(rules, state, at);
    for attempt in &mut state.attempts {
        if let Attempt::Answered { to, seen, .. } = attempt
            && *to == at
        {
            *seen = true;
        }
    }
}

pub fn open(state: &mut State, at: usize) {
    let channel = &mut state.channels[at];
    channel.streamlet = channel.seen.map(Start::open);
}

pub fn close(state: &mut State, at: usize) {
    state.channels[at].streamlet = None;
    state.channels[at].seen = None;
    state.record.open = None;
}

/// The owner is gone. What it has sent may still be decided.
pub fn end(state: &mut State, at: usize) {
    await_nothing(state, at);
    let channel = &mut state.channels[at];
    channel.phase = Phase::Free;
    channel.seen = None;
    if let Some(left) = &mut channel.streamlet {
        left.doing = Doing::Serves;
    }
    for attempt in &mut state.attempts {
        if matches!(attempt, Attempt::Answered { to, .. } if *to == at) {
            *attempt = Attempt::None;
        }
    }
}

pub fn recover(rules: Rules, state: &mut State, at: usize, found: u8, table: bool) {
    let streamlet = recovered(rules, state, at, found, table);
    let seen = start(rules, state, at);
    let channel = &mut state.channels[at];
    channel.epoch += 1;
    channel.phase = Phase::Recovers;
    channel.streamlet = streamlet;
    channel.seen = seen;
}

/// The stream as metadata and chunks have it; `None` if it is in no chunk, and opened when somebody asks for it.
///
/// Each flush writes anew into chunks what is known of the writers. Without this table, that is what metadata say, and
/// the inputs in chunks, if they follow.
fn recovered(rules: Rules, state: &State, at: usize, found: u8, table: bool) -> Option<Streamlet> {
    let start = start(rules, state, at).filter(|_| state.record.marked.is_none())?;
    let left = state.channels[at].streamlet;
    let left = left.filter(|left| is_same(rules, left.id, start.id))?;
    let records = in_chunks(rules, state, at, found);
    let mut streamlet = Streamlet {
        records,
        durable: records.tail(),
        ..start.open()
    };
    for input in records.inputs_since(start.records.tail()) {
        streamlet.last = streamlet.last.filter(|last| last + 1 == input).map(|_| input);
    }
    if table {
        let lost = left.records.inputs_since(found).count() as u8;
        streamlet.last = left.last.map(|last| last - lost);
    }
    Some(streamlet)
}

/// The records of the open stream that the channel's next owner finds, if chunks have those before `end`.
pub fn in_chunks(rules: Rules, state: &State, at: usize, end: u8) -> Records {
    let left = state.channels[at].streamlet;
    let left = left.filter(|left| is_open(rules, state, left.id) && !left.lost);
    let mut records = state.record.records;
    if let Some(left) = left {
        records.go_on_with(&left.records.before(end));
    }
    records
}
