//! What may happen next.

use super::rules::{Rule, Rules};
use super::state::{Attempt, CHANNELS, Doing, FIRST_EPOCHS, Phase, State, Streamlet};
use super::{Bounds, group, owner};

/// One step of somebody. `at` is the channel whose owner takes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// A record gets its number: that of the writer's next input, or one of somebody else.
    Number {
        at: usize,
        is_input: bool,
    },
    /// One more record is durable, and acknowledged at once.
    Persist {
        at: usize,
    },
    /// What is durable comes into segments, and its chunks go.
    Flush {
        at: usize,
    },
    /// The owner wants to give the stream to an epoch of the other channel.
    Ask {
        at: usize,
        to_epoch: u8,
    },
    AskAgain {
        at: usize,
    },
    /// The owner goes on as if it had not wanted to give the stream away.
    GoOn {
        at: usize,
    },
    /// A command, or an answer, is lost. Nobody hears of that.
    Miss {
        attempt: usize,
    },
    /// A command has reached nobody, and its sender hears of that.
    Return {
        attempt: usize,
    },
    Decide {
        attempt: usize,
    },
    Hear {
        attempt: usize,
    },
    /// The state of the owner's node has all that was decided.
    CatchUp {
        at: usize,
    },
    /// The owner is asked for the stream, which is not in its memory.
    Open {
        at: usize,
    },
    /// The epoch is over, and its owner answers no more.
    End {
        at: usize,
    },
    /// The next owner finds the records before `found` in chunks, and what the last flush wrote there of the writers, or
    /// not.
    Recover {
        at: usize,
        found: u8,
        table: bool,
    },
    Activate {
        at: usize,
    },
    /// Somebody deletes the stream.
    Mark,
    /// The owner hears of that, answers no more, and says so.
    Close {
        at: usize,
    },
    Purge,
    /// The channel flushes other streams, and its chunks go.
    Pass {
        at: usize,
    },
}

/// Appends what may happen in `state` under `rules`.
pub fn steps(rules: Rules, bounds: Bounds, state: &State, steps: &mut Vec<Step>) {
    for (at, channel) in state.channels.iter().enumerate() {
        match channel.phase {
            Phase::Free => recover(state, at, steps),
            Phase::Recovers => steps.push(Step::Activate { at }),
            Phase::Active => {
                look(rules, state, at, steps);
                if let Some(streamlet) = channel.streamlet {
                    serve(rules, bounds, state, at, &streamlet, steps);
                }
            }
        }
        if channel.phase != Phase::Free && channel.epoch < FIRST_EPOCHS[at] + bounds.ends {
            steps.push(Step::End { at });
        }
    }
    (0..state.attempts.len()).for_each(|attempt| travel(rules, state, attempt, steps));
    if bounds.deletion && state.record.marked.is_none() {
        steps.push(Step::Mark);
    }
    if !state.record.purged && group::may_purge(state) {
        steps.push(Step::Purge);
    }
}

fn recover(state: &State, at: usize, steps: &mut Vec<Step>) {
    let (durable, tail) = match state.channels[at].streamlet {
        Some(left) => (left.durable, left.records.tail()),
        None => (0, 0),
    };
    for found in durable..=tail {
        steps.extend([false, true].map(|table| Step::Recover { at, found, table }));
    }
}

/// What an owner does by the state of its node.
fn look(rules: Rules, state: &State, at: usize, steps: &mut Vec<Step>) {
    let channel = &state.channels[at];
    let is_news =
        |attempt: &Attempt| matches!(attempt, Attempt::Answered { to, seen: false, .. } if *to == at);
    let serves = channel.streamlet.is_some_and(|streamlet| !streamlet.asks());
    let knows_all = channel.seen == owner::start(rules, state, at) && !state.attempts.iter().any(is_news);
    if !serves && !knows_all {
        steps.push(Step::CatchUp { at });
    }
    if channel.streamlet.is_none() && channel.seen.is_some() {
        steps.push(Step::Open { at });
    }
    let asks = channel.streamlet.is_some_and(|streamlet| streamlet.asks());
    if state.record.marked.is_some() && state.is_open_at(at) && !asks {
        steps.push(Step::Close { at });
    }
}

/// What an owner does with a stream that it has.
fn serve(
    rules: Rules,
    bounds: Bounds,
    state: &State,
    at: usize,
    streamlet: &Streamlet,
    steps: &mut Vec<Step>,
) {
    if streamlet.durable < streamlet.records.tail() {
        steps.push(Step::Persist { at });
    }
    let flushes = !streamlet.asks() || rules.dropped(Rule::FlushWaits);
    if flushes && group::takes_flush(rules, state, at, streamlet) {
        steps.push(Step::Flush { at });
    }
    if streamlet.records.tail() < bounds.records && !streamlet.asks() {
        steps.push(Step::Number { at, is_input: false });
        if streamlet.last.is_some() {
            steps.push(Step::Number { at, is_input: true });
        }
    }
    let may_send = state.attempts.contains(&Attempt::None);
    match streamlet.doing {
        Doing::Serves if may_send && state.record.given <= bounds.moves => {
            steps.extend(owner::targets(rules, state, at).map(|to_epoch| Step::Ask { at, to_epoch }));
        }
        Doing::Serves => {}
        Doing::Asks { .. } => {
            if may_send && rules.kept(Rule::AskedUntilKnown) {
                steps.push(Step::AskAgain { at });
            }
            if rules.dropped(Rule::UnknownIsNoRefusal) {
                steps.push(Step::GoOn { at });
            }
            if rules.dropped(Rule::FlushWaits) && !streamlet.lost {
                steps.push(Step::Pass { at });
            }
        }
    }
}

/// What may become of a command or an answer.
fn travel(rules: Rules, state: &State, attempt: usize, steps: &mut Vec<Step>) {
    match state.attempts[attempt] {
        Attempt::None => return,
        Attempt::Sent { awaited, .. } => {
            steps.push(Step::Decide { attempt });
            if awaited {
                steps.push(Step::Return { attempt });
            }
        }
        Attempt::Answered {
            to,
            awaited,
            moved,
            seen,
        } => {
            let rule = if moved {
                Rule::MoveIsSeen
            } else {
                Rule::RefusalIsSeen
            };
            let waits = state.channels[to].active().is_some_and(Streamlet::asks);
            let is_meant = awaited || rules.dropped(Rule::AnswerNamesItsMove);
            if waits && is_meant && (seen || rules.dropped(rule)) {
                steps.push(Step::Hear { attempt });
            }
        }
    }
    steps.push(Step::Miss { attempt });
}

/// The state after a step that may be taken.
pub fn take(rules: Rules, state: &State, step: Step) -> State {
    let mut next = *state;
    match step {
        Step::Number { at, is_input } => owner::number(&mut next, at, is_input),
        Step::Persist { at } => owner::streamlet(&mut next, at).durable += 1,
        Step::Flush { at } => group::flush(rules, &mut next, at),
        Step::Ask { at, to_epoch } => owner::ask(rules, &mut next, at, to_epoch),
        Step::AskAgain { at } => owner::ask_again(rules, &mut next, at),
        Step::GoOn { at } => owner::go_on(&mut next, at),
        Step::Miss { attempt } => next.attempts[attempt] = Attempt::None,
        Step::Return { attempt } => owner::returned(rules, &mut next, attempt),
        Step::Decide { attempt } => group::decide(rules, &mut next, attempt),
        Step::Hear { attempt } => owner::hear(rules, &mut next, attempt),
        Step::CatchUp { at } => owner::catch_up(rules, &mut next, at),
        Step::Open { at } => owner::open(&mut next, at),
        Step::End { at } => owner::end(&mut next, at),
        Step::Recover { at, found, table } => owner::recover(rules, &mut next, at, found, table),
        Step::Activate { at } => next.channels[at].phase = Phase::Active,
        Step::Mark => group::mark(&mut next),
        Step::Close { at } => owner::close(&mut next, at),
        Step::Purge => {
            next.record.open = None;
            next.record.purged = true;
        }
        Step::Pass { at } => owner::streamlet(&mut next, at).lost = true,
    }
    show(&mut next);
    tidy(rules, &mut next);
    next
}

/// Whoever has the stream acknowledges and shows at once what is durable.
fn show(state: &mut State) {
    for channel in &state.channels {
        if let Some(streamlet) = channel.active()
            && streamlet.durable().continue_from(&state.shown)
        {
            state.shown = streamlet.durable();
        }
    }
}

/// Forgets what can make no difference any more, so that states that differ in it are one.
fn tidy(rules: Rules, state: &mut State) {
    for at in 0..CHANNELS {
        let is_open = state.is_open_at(at);
        let channel = &mut state.channels[at];
        // It looks again before it needs to know.
        if channel.active().is_some_and(|streamlet| !streamlet.asks()) {
            channel.seen = None;
        }
        // It is not in memory, and no recovery opens it.
        if channel.phase != Phase::Active && !is_open {
            channel.streamlet = None;
        }
    }
    for attempt in 0..state.attempts.len() {
        let is_void = match state.attempts[attempt] {
            Attempt::None => false,
            Attempt::Sent { command, awaited } => !awaited && group::refuses_for_good(rules, state, &command),
            Attempt::Answered { awaited, .. } => !awaited && rules.kept(Rule::AnswerNamesItsMove),
        };
        if is_void {
            state.attempts[attempt] = Attempt::None;
        }
    }
}
