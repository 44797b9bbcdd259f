//! The steps, and when each is possible.

use super::Bounds;
use super::records::Record;
use super::rules::{Rule, Rules};
use super::state::{A, B, FIRST_STREAMLET, Phase, State, Streamlet, channel_of};

/// `at` is a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Number {
        at: usize,
        record: Record,
    },
    /// The next record becomes durable in a chunk.
    Persist {
        at: usize,
    },
    /// A flush takes its snapshot and writes its object.
    BeginFlush {
        at: usize,
        is_own: bool,
    },
    Commit {
        at: usize,
        flush: usize,
    },
    /// `OfferStream` is applied.
    Offer,
    /// A late `WithdrawOffer` or a deletion ends the offer, unnoticed by the owners.
    Void,
    /// A stops numbering, sends the cut and begins its last own flush.
    Cut {
        attempt: u8,
    },
    /// The cut reaches B.
    Speculate {
        attempt: u8,
    },
    /// A proposes `CompleteMove`.
    Ask {
        attempt: u8,
    },
    /// `CompleteMove` is applied.
    Complete {
        attempt: u8,
    },
    /// An owner proposes `WithdrawOffer` and acts on the answer. After the move was applied this is how it learns of it.
    Withdraw {
        at: usize,
    },
    /// An owner takes the offer for void without that answer.
    TimeOut {
        at: usize,
    },
    /// An owner of B whose epoch is over proposes `WithdrawOffer`.
    FormerTargetWithdraws,
    /// B opens the stream from the metadata.
    Open,
    /// B deactivates the flushed stream.
    Rest,
    /// The epoch ends, and a successor replays the chunks.
    End {
        at: usize,
    },
}

pub fn steps(rules: Rules, bounds: Bounds, state: &State, steps: &mut Vec<Step>) {
    for at in [A, B] {
        if let Some(stream) = &state.channels[at].stream {
            of_stream(rules, bounds, state, at, stream, steps);
        }
        of_flushes(rules, state, at, steps);
        if state.channels[at].epoch < bounds.ends {
            steps.push(Step::End { at });
        }
    }
    for attempt in (0..bounds.offers).filter(|it| state.attempts[usize::from(*it)].is_some()) {
        of_attempt(rules, state, attempt, steps);
    }
    let group = &state.group;
    let offers = state.attempts.iter().flatten().count();
    if group.open == Some(FIRST_STREAMLET) && offers < usize::from(bounds.offers) {
        steps.push(Step::Offer);
    }
    if group.offer.is_some() {
        steps.push(Step::Void);
    }
    if group.open.map(channel_of) == Some(B) && state.channels[B].stream.is_none() {
        steps.push(Step::Open);
    }
    if state.former_target.is_some() {
        steps.push(Step::FormerTargetWithdraws);
    }
}

fn of_stream(
    rules: Rules,
    bounds: Bounds,
    state: &State,
    at: usize,
    stream: &Streamlet,
    steps: &mut Vec<Step>,
) {
    let tail = stream.records.count();
    if (stream.phase == Phase::Serves || stream.speculates()) && tail < bounds.records {
        let record = Record::Input(stream.last_input + 1);
        steps.push(Step::Number { at, record });
        if !state.unary_sent {
            let record = Record::Unary;
            steps.push(Step::Number { at, record });
        }
    }
    if stream.durable < tail && !state.channels[at].chunks.is_full() {
        steps.push(Step::Persist { at });
    }
    let is_flushed = state.group.segments.count() == tail;
    match stream.phase {
        Phase::Serves if at == B && is_flushed => steps.push(Step::Rest),
        Phase::Cut { attempt } if is_flushed || rules.dropped(Rule::MoveWaitsForCommit) => {
            steps.push(Step::Ask { attempt });
        }
        _ => {}
    }
    if stream.phase != Phase::Serves {
        steps.push(Step::Withdraw { at });
        if rules.dropped([Rule::SourceWaitsForVoid, Rule::TargetWaitsForVoid][at]) {
            steps.push(Step::TimeOut { at });
        }
    }
}

fn of_flushes(rules: Rules, state: &State, at: usize, steps: &mut Vec<Step>) {
    let channel = &state.channels[at];
    for (flush, under_way) in channel.flushes.iter().enumerate() {
        let Some(under_way) = under_way else { continue };
        let needs = under_way.stream.map_or(0, |(_, records)| records.count());
        let is_durable = channel.stream.is_none_or(|stream| stream.durable >= needs);
        if is_durable || rules.dropped(Rule::CommitWaitsForChunks) {
            steps.push(Step::Commit { at, flush });
        }
    }
    if !may_begin_flush(rules, state, at) {
        return;
    }
    let is_undecided = channel.stream.is_some_and(|stream| stream.speculates());
    if channel.chunks.count() > 0 && (!is_undecided || rules.dropped(Rule::CheckpointWaits)) {
        steps.push(Step::BeginFlush { at, is_own: false });
    }
    let has_unflushed =
        |it: Streamlet| it.phase == Phase::Serves && it.durable > state.group.segments.count();
    if at == A && channel.stream.is_some_and(has_unflushed) {
        steps.push(Step::BeginFlush { at, is_own: true });
    }
}

fn may_begin_flush(rules: Rules, state: &State, at: usize) -> bool {
    let under_way = state.channels[at].flushes.iter().flatten().count();
    under_way == 0 || under_way == 1 && rules.dropped(Rule::OneFlushAtATime)
}

fn of_attempt(rules: Rules, state: &State, attempt: u8, steps: &mut Vec<Step>) {
    let offer = state.attempt(attempt);
    let is_current = |at: usize| offer.epochs[at] == state.channels[at].epoch;
    let serves = state.channels[A]
        .stream
        .is_some_and(|it| it.phase == Phase::Serves);
    if offer.cut.is_none() && serves && is_current(A) && may_begin_flush(rules, state, A) {
        steps.push(Step::Cut { attempt });
    }
    // B's replica may be behind, so the offer need not stand.
    if offer.cut.is_some() && !offer.is_taken && is_current(B) && state.channels[B].stream.is_none() {
        steps.push(Step::Speculate { attempt });
    }
    let applies = offer.is_asked
        && state.group.open == Some(FIRST_STREAMLET)
        && (state.group.offer == Some(offer.streamlet) || rules.dropped(Rule::MoveNamesOffer))
        && (is_current(A) || rules.dropped(Rule::MoveNamesSource))
        && (is_current(B) || rules.dropped(Rule::MoveNamesTarget));
    if applies {
        steps.push(Step::Complete { attempt });
    }
}
