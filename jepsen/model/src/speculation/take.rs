//! What each step does.

use super::records::{Frame, Record, Records};
use super::rules::{Rule, Rules};
use super::state::{A, Attempt, B, Cut, Flush, Neighbor, Phase, State, Streamlet, channel_of};
use super::step::Step;

pub fn take(rules: Rules, state: &State, step: Step) -> State {
    let mut next = *state;
    match step {
        Step::Number { at, record } => {
            stream(&mut next, at).number(record);
            next.unary_sent |= record == Record::Unary;
        }
        Step::Persist { at } => persist(&mut next, at),
        Step::BeginFlush { at, is_own } => {
            let decided = next.channels[at].stream.filter(|it| !it.speculates());
            let snapshot = decided.map(|it| (it.id, it.durable_records()));
            begin_flush(&mut next, at, snapshot, is_own);
        }
        Step::Commit { at, flush } => commit(rules, &mut next, at, flush),
        Step::Offer => offer(rules, &mut next),
        Step::Void => next.group.offer = None,
        Step::Cut { attempt } => cut(&mut next, attempt),
        Step::Speculate { attempt } => speculate(rules, &mut next, attempt),
        Step::Ask { attempt } => {
            stream(&mut next, A).phase = Phase::Asks { attempt };
            attempt_mut(&mut next, attempt).is_asked = true;
        }
        Step::Complete { attempt } => complete(rules, &mut next, attempt),
        Step::Withdraw { at } => withdraw(&mut next, at),
        Step::TimeOut { at: A } => stream(&mut next, A).phase = Phase::Serves,
        Step::TimeOut { at } => drop_stream(&mut next, at),
        Step::FormerTargetWithdraws => {
            next.unary_sent = next.former_target.take() == next.group.open;
        }
        Step::Open => {
            next.channels[B].stream = next.group.open.map(|id| Streamlet::open(id, &next.group));
        }
        Step::Rest => {
            next.group.open = None;
            next.channels[B].stream = None;
        }
        Step::End { at } => end(rules, &mut next, at),
    }
    show(rules, &mut next);
    next
}

fn stream(state: &mut State, at: usize) -> &mut Streamlet {
    let stream = state.channels[at].stream.as_mut();
    stream.expect("the step is possible only for an owner that has the stream")
}

fn attempt_mut(state: &mut State, attempt: u8) -> &mut Attempt {
    let attempt = state.attempts[usize::from(attempt)].as_mut();
    attempt.expect("steps name attempts that exist")
}

/// Every owner that may answer shows its durable records. One that contradicts an earlier answer is left to the check.
fn show(rules: Rules, state: &mut State) {
    for stream in state.channels.iter().filter_map(|channel| channel.stream) {
        let durable = stream.durable_records();
        if stream.answers(rules) && durable.all().starts_with(state.shown.all()) {
            state.shown = durable;
        }
    }
}

fn persist(state: &mut State, at: usize) {
    let stream = stream(state, at);
    let frame = Frame {
        streamlet: stream.id,
        seq_num: stream.durable,
        record: stream.records.all()[usize::from(stream.durable)],
    };
    stream.durable += 1;
    state.channels[at].chunks.push(frame);
}

fn begin_flush(state: &mut State, at: usize, stream: Option<(u8, Records)>, is_own: bool) {
    let channel = &mut state.channels[at];
    let is_second = channel.flushes[0].is_some();
    channel.flushes[usize::from(is_second)] = Some(Flush {
        stream,
        is_own,
        through: channel.chunks.count(),
        is_foreign: is_second,
    });
}

fn commit(rules: Rules, state: &mut State, at: usize, flush: usize) {
    let (group, channel) = (&mut state.group, &mut state.channels[at]);
    // A second flush has the same number, so its commit is refused from now on.
    let flush = std::mem::take(&mut channel.flushes)[flush].expect("steps name flushes that exist");
    if let Some((_, records)) = flush.stream.filter(|(id, _)| group.open == Some(*id)) {
        for record in records.all().iter().skip(group.segments.all().len()) {
            let stored = if flush.is_foreign {
                Record::Foreign
            } else {
                *record
            };
            group.segments.push(stored);
        }
    }
    if flush.is_own && rules.kept(Rule::OwnFlushKeepsCheckpoint) {
        return;
    }
    // The table of writers survives the deletion of chunks.
    for frame in channel.chunks.first(flush.through).all() {
        if group.open == Some(frame.streamlet) {
            group.last_input = group.last_input.max(frame.record.input());
        }
    }
    channel.chunks = channel.chunks.without_first(flush.through);
    if at == A && state.neighbor == Neighbor::InChunk {
        state.neighbor = if flush.is_own {
            Neighbor::Lost
        } else {
            Neighbor::InSegment
        };
    }
}

fn offer(rules: Rules, state: &mut State) {
    let earlier = state.attempts.iter().flatten().count();
    let streamlet = if rules.kept(Rule::OffersDiffer) {
        earlier as u8 + 1
    } else {
        1
    };
    state.group.offer = Some(streamlet);
    state.attempts[earlier] = Some(Attempt {
        streamlet,
        epochs: state.channels.map(|channel| channel.epoch),
        cut: None,
        is_taken: false,
        is_asked: false,
    });
}

fn cut(state: &mut State, attempt: u8) {
    stream(state, A).phase = Phase::Cut { attempt };
    let Streamlet {
        id,
        records,
        last_input,
        ..
    } = *stream(state, A);
    attempt_mut(state, attempt).cut = Some(Cut { records, last_input });
    if records.count() > state.group.segments.count() {
        begin_flush(state, A, Some((id, records)), true);
    }
}

fn speculate(rules: Rules, state: &mut State, attempt: u8) {
    let Attempt { streamlet, cut, .. } = state.attempt(attempt);
    let cut = cut.expect("the cut was sent");
    attempt_mut(state, attempt).is_taken = true;
    let newest = state.group.offer.filter(|_| rules.dropped(Rule::CutNamesOffer));
    state.channels[B].stream = Some(Streamlet {
        id: newest.unwrap_or(streamlet),
        records: cut.records,
        durable: cut.records.count(),
        last_input: if rules.kept(Rule::CutHasWriters) {
            cut.last_input
        } else {
            0
        },
        phase: Phase::Speculates { holds_unary: false },
    });
}

fn complete(rules: Rules, state: &mut State, attempt: u8) {
    let Attempt { streamlet, cut, .. } = state.attempt(attempt);
    let writers = cut.filter(|_| rules.kept(Rule::MoveHasWriters));
    state.group.open = Some(streamlet);
    state.group.offer = None;
    state.group.last_input = writers.map_or(0, |cut| cut.last_input);
}

fn withdraw(state: &mut State, at: usize) {
    let Streamlet { id, phase, .. } = *stream(state, at);
    let offer = match phase {
        Phase::Cut { attempt } | Phase::Asks { attempt } => state.attempt(attempt).streamlet,
        Phase::Serves | Phase::Speculates { .. } => id,
    };
    state.group.offer.take_if(|standing| *standing == offer);
    if state.group.open == Some(id) {
        stream(state, at).phase = Phase::Serves;
    } else {
        drop_stream(state, at);
    }
}

/// The owner forgets the stream. What it holds of a speculation is answered "not applied".
fn drop_stream(state: &mut State, at: usize) {
    let dropped = state.channels[at].stream.take();
    if dropped.is_some_and(|it| it.phase == Phase::Speculates { holds_unary: true }) {
        state.unary_sent = false;
    }
}

fn end(rules: Rules, state: &mut State, at: usize) {
    let holds_unary = |it: &Streamlet| it.phase == Phase::Speculates { holds_unary: true };
    if rules.dropped(Rule::UndecidedIsUnknown) {
        drop_stream(state, at);
    } else if rules.dropped(Rule::WithdrawalNamesEpoch) {
        let held = state.channels[at].stream.filter(holds_unary);
        state.former_target = held.map(|it| it.id).or(state.former_target);
    }
    let open_here = state.group.open.filter(|id| channel_of(*id) == at);
    let found = open_here.and_then(|id| state.replay(rules, id));
    let channel = &mut state.channels[at];
    channel.epoch += 1;
    channel.flushes = [None; 2];
    channel.stream = found;
}
