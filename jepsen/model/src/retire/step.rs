//! What can happen next.

use super::rules::{Rule, Rules};
use super::state::{CHANNELS, HOSTS, Move, Owner, Phase, State, Streamlet, Suspended};

/// The number in a step is that of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Activate(u8),
    Append(u8),
    Flush(u8),
    Deactivate(u8),
    AskToMove(u8),
    /// A copy of the move is decided, and its sender hears of that or not.
    DecideMove {
        heard: bool,
    },
    /// B's owner uploads an object and never commits it.
    Upload,
    Close(u8),
    SeeEmpty(u8),
    /// The owner stops for good and proposes the retirement.
    Stop(u8),
    DecideRetirement(u8),
    Release(u8),
    Reopen(u8),
    Create,
    Assign(u8),
    /// The owner is suspended, and another one takes over.
    Suspend(u8),
    Sweep(u8),
    Resume,
}

/// The channel that can be created.
const THIRD: u8 = CHANNELS as u8 - 1;

pub(super) fn steps(rules: Rules, state: &State, steps: &mut Vec<Step>) {
    let mut may = |step, is_possible: bool| steps.extend(is_possible.then_some(step));
    let left = state.left;
    for (at, channel) in (0..).zip(&state.channels[..HOSTS]) {
        let (runs, serves) = (channel.owner != Owner::Stopped, state.serves_stream(at));
        let takes = channel.phase.is_open() && channel.is_owned;
        may(
            Step::Activate(at),
            takes && state.open.is_none() && left.activations > 0,
        );
        may(Step::Append(at), serves && left.records > 0);
        may(Step::Flush(at), serves && channel.logged > 0);
        may(Step::Deactivate(at), serves && channel.logged == 0);
        // The sender may not know yet that its target is closing.
        may(
            Step::AskToMove(at),
            serves && channel.logged == 0 && left.moves > 0,
        );

        let is_last = state.with(Phase::is_open).all(|open| open == at);
        let may_close = channel.phase.is_open() && (!is_last || rules.dropped(Rule::LastStaysOpen));
        may(Step::Close(at), may_close && left.closings > 0);
        let is_empty = channel.phase == Phase::Closing && !state.has_stream(at);
        may(Step::SeeEmpty(at), is_empty && channel.owner == Owner::Serves);
        may(Step::Stop(at), channel.owner == Owner::SawEmpty && left.stops > 0);
        may(Step::DecideRetirement(at), channel.retiring.is_some());
        may(Step::Release(at), channel.is_owned && !runs);
        let is_out = channel.phase == Phase::Closing || channel.phase.is_retired();
        may(Step::Reopen(at), is_out && left.additions > 0);
        may(
            Step::Assign(at),
            channel.phase.is_in_service() && !channel.is_owned,
        );
        may(Step::Suspend(at), serves && left.suspensions > 0);
        may(Step::Sweep(at), channel.phase.is_retired());
    }
    for heard in [false, true] {
        may(
            Step::DecideMove { heard },
            state.moving.is_some_and(|it| it.copies > 0),
        );
    }
    may(
        Step::Upload,
        state.at(1).owner != Owner::Stopped && state.orphan.is_none(),
    );
    let must_reopen = state.with(Phase::is_retired).next().is_some() && rules.kept(Rule::ReopenFirst);
    let is_absent = state.at(THIRD).phase == Phase::Absent;
    may(Step::Create, is_absent && !must_reopen && left.additions > 0);
    may(Step::Resume, state.suspended.is_some());
}

pub(super) fn take(rules: Rules, state: &State, step: Step) -> State {
    let mut next = *state;
    match step {
        Step::Activate(at) => {
            next.left.activations -= 1;
            open_on(&mut next, at);
        }
        Step::Append(at) => {
            next.left.records -= 1;
            next.at_mut(at).logged += 1;
            next.acknowledged += 1;
        }
        Step::Flush(at) => flush(&mut next, at),
        Step::Deactivate(_) => next.open = None,
        Step::AskToMove(_) => {
            next.left.moves -= 1;
            next.moving = state.open.map(|from| Move {
                from,
                epochs: [state.at(0).epoch, state.at(1).epoch],
                tail: state.flushed,
                copies: 2,
                is_awaited: true,
            });
        }
        Step::DecideMove { heard } => decide_move(rules, &mut next, heard),
        Step::Upload => next.orphan = Some(state.at(1).epoch),
        Step::Close(at) => {
            next.left.closings -= 1;
            next.at_mut(at).phase = Phase::Closing;
        }
        Step::SeeEmpty(at) => next.at_mut(at).owner = Owner::SawEmpty,
        Step::Stop(at) => {
            next.left.stops -= 1;
            let channel = next.at_mut(at);
            (channel.owner, channel.retiring) = (Owner::Stopped, Some(channel.epoch));
        }
        Step::DecideRetirement(at) => decide_retirement(rules, &mut next, at),
        Step::Release(at) => next.at_mut(at).is_owned = false,
        Step::Reopen(at) => {
            let channel = next.at_mut(at);
            if channel.phase.is_retired() && rules.dropped(Rule::CountersStay) {
                (channel.epoch, channel.flushes) = (0, 0);
            }
            add(&mut next, at);
        }
        Step::Create => add(&mut next, THIRD),
        Step::Assign(at) => assign(&mut next, at),
        Step::Suspend(at) => {
            next.left.suspensions -= 1;
            next.suspended = Some(Suspended {
                channel: at,
                is_sealed: true,
            });
            assign(&mut next, at);
        }
        Step::Sweep(at) => {
            if let Some(suspended) = next.suspended.as_mut().filter(|it| it.channel == at) {
                suspended.is_sealed = rules.kept(Rule::SealsStay);
            }
        }
        Step::Resume => {
            // No replay reads the slot that it creates.
            let suspended = next.suspended.take();
            next.acknowledged += u8::from(suspended.is_some_and(|it| !it.is_sealed));
        }
    }
    next
}

fn open_on(state: &mut State, channel: u8) {
    // Chunks of the streamlet that ends are never replayed.
    if let Some(open) = state.open {
        state.at_mut(open.channel).logged = 0;
    }
    state.streamlets += 1;
    let id = state.streamlets;
    state.open = Some(Streamlet { channel, id });
}

fn flush(state: &mut State, at: u8) {
    let channel = state.at_mut(at);
    channel.flushes += 1;
    let name = (channel.epoch, channel.flushes);
    let is_taken = channel.live == Some(name);
    channel.live.get_or_insert(name);
    let records = std::mem::take(&mut channel.logged);
    state.flushed += records;
    state.is_overwritten |= is_taken;
}

fn decide_move(rules: Rules, state: &mut State, heard: bool) {
    let Some(mut asked) = state.moving else { return };
    let to = 1 - asked.from.channel;
    let mut epochs = state.channels.iter().zip(asked.epochs);
    let are_current = epochs.all(|(channel, epoch)| channel.is_owned && channel.epoch == epoch);
    let is_welcome = state.at(to).phase.is_open() || rules.kept(Rule::RefusalIsFinal);
    if state.open == Some(asked.from) && are_current && is_welcome && asked.tail == state.flushed {
        open_on(state, to);
    }
    asked.copies -= 1;
    // It asks until it hears an outcome.
    asked.is_awaited &= !heard && asked.copies > 0;
    state.moving = (asked.copies > 0).then_some(asked);
}

fn decide_retirement(rules: Rules, state: &mut State, at: u8) {
    let is_empty = !state.has_stream(at) || rules.dropped(Rule::RetiresEmpty);
    let heir = state.with(Phase::is_open).next();
    let channel = state.at_mut(at);
    let is_current = channel.retiring.take() == Some(channel.epoch) && channel.is_owned;
    if is_current && is_empty && channel.phase == Phase::Closing {
        channel.phase = Phase::Retired(heir.filter(|_| rules.dropped(Rule::HeirsFollow)));
        channel.epoch += u8::from(rules.kept(Rule::EpochIsPassed));
        (channel.is_owned, channel.logged) = (false, 0);
    }
}

fn add(state: &mut State, at: u8) {
    state.left.additions -= 1;
    state.at_mut(at).phase = Phase::Open;
    let in_service = state.with(Phase::is_in_service).count() as u8;
    state.peak = state.peak.max(in_service);
}

fn assign(state: &mut State, at: u8) {
    let channel = state.at_mut(at);
    channel.epoch += 1;
    (channel.is_owned, channel.owner) = (true, Owner::Serves);
    if let Some(asked) = state.moving.as_mut().filter(|it| it.from.channel == at) {
        asked.is_awaited = false;
    }
}
