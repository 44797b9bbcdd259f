//! What may happen next.

use super::rules::{Rule, Rules};
use super::state::{
    Account, BEATS, Beat, LEADERS, Life, OVER, Release, STALE, StaleAnswer, Standing, State, TTL, VOTERS,
};

/// One step of somebody. Leaders are counted from 0 here, and from 1 wherever they are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The first step of all.
    Run(Release),
    /// The first owner makes an answer and holds it.
    Hold,
    Tick,
    /// A tick that the clock of the first owner's lease does not count, which another clock tells when it is over.
    Sleep,
    /// The first owner sends a heartbeat. What was under way in this place is lost.
    Send {
        beat: usize,
    },
    /// A heartbeat has arrived, and the leader proves that it leads: all voters but one answer it.
    Confirm {
        beat: usize,
        leader: usize,
        silent: usize,
    },
    Grant {
        beat: usize,
        leader: usize,
    },
    /// A grant arrives.
    Hear {
        beat: usize,
    },
    /// A leader gives the first owner up. It may suspect it at any time, for no reason.
    Condemn {
        leader: usize,
        suspects: bool,
    },
    /// The expiry that a leader proposes comes into the log.
    Propose {
        leader: usize,
    },
    /// The expiry is decided.
    Expire,
    Forget {
        leader: usize,
    },
    /// Another leads, whose log has an expiry that was not decided, or has not.
    Elect {
        has_expiry: bool,
    },
    /// A voter starts anew, and has forgotten when it answered whom.
    Restart {
        voter: usize,
    },
    /// Voters say when they last answered a leader, and do not follow another yet.
    Say,
    GiveBack,
    /// What was given back is free.
    Release,
    /// The first owner gets the channel again, in another epoch.
    Regain,
    End,
    /// The next life is registered, with a proof that the first has ended or without.
    Register {
        proven: bool,
    },
    /// What a process before the first owner had sent, with such a proof, is decided now.
    RegisterLate,
    /// Somebody gets the channel, and answers at once.
    TakeOver {
        by: Life,
    },
}

/// The age of its lease from which the first owner no longer answers at once. Nothing depends on higher counts.
pub fn answers_until(rules: Rules, state: &State) -> u8 {
    let needs_fresh = rules.kept(Rule::FreshToAnswer) && rules.kept(Rule::FirstReadIsFresh);
    if state.release == Some(Release::Current) && needs_fresh {
        STALE
    } else {
        OVER
    }
}

/// Appends what may happen in `state` under `rules`.
pub fn steps(rules: Rules, state: &State, steps: &mut Vec<Step>) {
    if state.release.is_none() {
        return steps.extend([Release::Previous, Release::Current].map(Step::Run));
    }
    steps.extend([Step::Tick, Step::Sleep]);
    if !state.ended {
        (0..BEATS).for_each(|beat| heartbeat(rules, state, beat, steps));
        owner(state, steps);
    }
    (0..=usize::from(state.leader)).for_each(|leader| judge(rules, state, leader, steps));
    group(rules, state, steps);
    others(rules, state, steps);
}

fn heartbeat(rules: Rules, state: &State, beat: usize, steps: &mut Vec<Step>) {
    steps.push(Step::Send { beat });
    match state.beats[beat] {
        Beat::None => {}
        Beat::Sent { .. } => {
            let leaders = (0..=usize::from(state.leader)).filter(|leader| confirms(rules, state, *leader));
            steps.extend(leaders.flat_map(|leader| {
                let confirm = move |silent| Step::Confirm { beat, leader, silent };
                (0..VOTERS).map(confirm)
            }));
        }
        Beat::Confirmed { leader, .. } => {
            let leader = usize::from(leader);
            if grants(rules, state.accounts[leader].standing) {
                steps.push(Step::Grant { beat, leader });
            }
        }
        Beat::Granted { .. } => steps.push(Step::Hear { beat }),
    }
}

/// Whether the state allows a grant, as the leader sees it.
fn confirms(rules: Rules, state: &State, leader: usize) -> bool {
    if leader != usize::from(state.leader) {
        // It hears nothing of what was decided since.
        return rules.dropped(Rule::GrantIsConfirmed);
    }
    let applied = state.logged.is_none_or(|by| usize::from(by) == leader);
    (applied || rules.dropped(Rule::LogIsApplied)) && (!state.over || rules.dropped(Rule::AliveInState))
}

/// Whether the leader's account allows it. Its state may be as old as the confirmation, but for what it has acted upon.
fn grants(rules: Rules, standing: Standing) -> bool {
    match standing {
        Standing::Granted => true,
        Standing::Condemned => rules.dropped(Rule::CondemnedIsFinal),
        Standing::Forgotten => rules.dropped(Rule::SeenAtOnce) || rules.dropped(Rule::AliveInState),
    }
}

fn owner(state: &State, steps: &mut Vec<Step>) {
    steps.push(Step::End);
    let may_hold = state.release == Some(Release::Current) && state.answer == StaleAnswer::None;
    if may_hold && state.serves && state.began.contains(&true) {
        steps.push(Step::Hold);
    }
    if state.again {
        return;
    }
    if state.serves && !state.releasing {
        steps.push(Step::GiveBack);
    }
    if !state.serves && !state.over && matches!(state.owner, None | Some(Life::First)) {
        steps.push(Step::Regain);
    }
}

fn judge(rules: Rules, state: &State, leader: usize, steps: &mut Vec<Step>) {
    let Account { silence, standing } = state.accounts[leader];
    let wait = match () {
        () if rules.dropped(Rule::ExpiryWaits) => 0,
        () if rules.dropped(Rule::ClocksDiffer) => TTL,
        () => OVER,
    };
    let may_hurry = state.release == Some(Release::Current) || rules.dropped(Rule::ShortWaitNeedsRelease);
    let is_stale = silence >= STALE || rules.dropped(Rule::SuspectWaits);
    if standing == Standing::Granted && (silence >= wait || (may_hurry && is_stale)) {
        let suspects = silence < wait;
        steps.push(Step::Condemn { leader, suspects });
    }
    if standing == Standing::Condemned {
        // What a former leader proposes is passed on to the one who leads.
        let counts = leader == usize::from(state.leader) || rules.dropped(Rule::ExpiryNamesItsLeader);
        if counts && state.logged.is_none() {
            steps.push(Step::Propose { leader });
        }
        if state.over && state.owner != Some(Life::First) {
            steps.push(Step::Forget { leader });
        }
    }
}

/// Decisions, and changes of who leads.
fn group(rules: Rules, state: &State, steps: &mut Vec<Step>) {
    let is_logged = state.logged.is_some();
    if is_logged {
        steps.push(Step::Expire);
    }
    if usize::from(state.leader) + 1 < LEADERS {
        steps.extend((0..VOTERS).map(|voter| Step::Restart { voter }));
        if rules.dropped(Rule::AskedAfterwards) {
            steps.push(Step::Say);
        }
        steps.push(Step::Elect { has_expiry: false });
        if is_logged {
            steps.push(Step::Elect { has_expiry: true });
        }
    }
    let is_meant = !state.again || rules.dropped(Rule::ReleaseNamesTheEpoch);
    if state.releasing && state.owner == Some(Life::First) && is_meant {
        steps.push(Step::Release);
    }
}

fn others(rules: Rules, state: &State, steps: &mut Vec<Step>) {
    if !state.registered {
        steps.push(Step::Register { proven: false });
        if state.ended || rules.dropped(Rule::EndIsProven) {
            steps.push(Step::Register { proven: true });
        }
    }
    if !state.over && rules.dropped(Rule::LivesInOrder) {
        steps.push(Step::RegisterLate);
    }
    if state.owner.is_none() || rules.dropped(Rule::OwnerStays) {
        if state.registered && !state.began[0] {
            steps.push(Step::TakeOver { by: Life::Next });
        }
        if !state.began[1] {
            steps.push(Step::TakeOver { by: Life::Other });
        }
    }
}

/// The state after a step that may be taken.
pub fn take(rules: Rules, state: &State, step: Step) -> State {
    let mut next = *state;
    match step {
        Step::Run(release) => next.release = Some(release),
        Step::Hold => next.answer = StaleAnswer::Held,
        Step::Tick => {
            leaders_wait(&mut next);
            leases_run(&mut next, 1);
        }
        Step::Sleep => {
            leaders_wait(&mut next);
            if rules.kept(Rule::SleepEndsLeases) {
                next.lease = OVER;
                if rules.kept(Rule::SleepEndsRequests) {
                    leases_run(&mut next, OVER);
                }
            }
        }
        Step::Send { beat } => {
            next.beats[beat] = Beat::Sent { age: 0 };
            next.after_answer[beat] = state.answer == StaleAnswer::Held;
        }
        Step::Confirm { beat, leader, silent } => {
            if let Beat::Sent { age } = state.beats[beat] {
                let leader = leader as u8;
                next.beats[beat] = Beat::Confirmed { age, leader };
                // A former leader who does without a proof asks nobody.
                if leader == state.leader {
                    next.voters = [0; VOTERS];
                    next.voters[silent] = state.voters[silent];
                }
            }
        }
        Step::Grant { beat, leader } => {
            if let Beat::Confirmed { age, .. } = state.beats[beat] {
                next.beats[beat] = Beat::Granted { age };
                next.accounts[leader].silence = 0;
            }
        }
        Step::Hear { beat } => {
            if let Beat::Granted { age } = state.beats[beat] {
                let age = if rules.kept(Rule::RunsFromSending) { age } else { 0 };
                next.lease = next.lease.min(age);
                next.beats[beat] = Beat::None;
                let confirms = state.after_answer[beat] || rules.dropped(Rule::HeldForLaterGrant);
                if state.answer == StaleAnswer::Held && confirms {
                    next.answer = StaleAnswer::Sent;
                }
            }
        }
        Step::Condemn { leader, .. } => next.accounts[leader].standing = Standing::Condemned,
        Step::Propose { .. } => next.logged = Some(state.leader),
        Step::Expire => {
            next.logged = None;
            next.over = true;
            let is_next = next.owner == Some(Life::Next) && rules.dropped(Rule::ExpiryNamesTheLife);
            if is_next || next.owner == Some(Life::First) {
                next.owner = None;
            }
        }
        Step::Forget { leader } => next.accounts[leader].standing = Standing::Forgotten,
        Step::Restart { voter } => {
            next.voters[voter] = if rules.kept(Rule::UnknownIsNow) { 0 } else { OVER };
        }
        Step::Say => next.said = Some(silence_of_voters(rules, state)),
        Step::Elect { has_expiry } => {
            next.leader += 1;
            let silence = match state.said {
                _ if rules.dropped(Rule::NewLeaderWaits) => OVER,
                Some(said) => said,
                None => silence_of_voters(rules, state),
            };
            next.accounts[usize::from(next.leader)].silence = silence;
            next.said = None;
            if !has_expiry {
                next.logged = None;
            }
        }
        Step::GiveBack => {
            next.releasing = true;
            next.serves = rules.dropped(Rule::ReleaseStops);
        }
        Step::Release => {
            next.releasing = false;
            next.owner = None;
        }
        Step::Regain => {
            next.owner = Some(Life::First);
            next.again = true;
            next.serves = true;
        }
        Step::End => {
            next.ended = true;
            next.serves = false;
            next.lease = OVER;
            next.beats = [Beat::None; BEATS];
        }
        Step::Register { proven } => {
            next.registered = true;
            next.over = true;
            if proven && next.owner == Some(Life::First) {
                next.owner = None;
            }
        }
        Step::RegisterLate => {
            next.over = true;
            next.owner = None;
        }
        Step::TakeOver { by } => {
            next.owner = Some(by);
            next.began[usize::from(by == Life::Other)] = true;
        }
    }
    forget_what_is_irrelevant(rules, &mut next);
    next
}

/// Keeps the number of states small.
fn forget_what_is_irrelevant(rules: Rules, state: &mut State) {
    let limit = answers_until(rules, state);
    let silences = state.accounts.iter_mut().map(|account| &mut account.silence);
    for count in silences
        .chain(&mut state.voters)
        .chain(&mut state.said)
        .chain([&mut state.lease])
    {
        *count = limit.min(*count);
    }
    // A grant releases held answers however late it comes, but the previous release holds none.
    let is_useless_when_old = state.release == Some(Release::Previous) && rules.kept(Rule::RunsFromSending);
    for (beat, after_answer) in state.beats.iter_mut().zip(&mut state.after_answer) {
        if let Beat::Sent { age } | Beat::Confirmed { age, .. } | Beat::Granted { age } = beat {
            *age = limit.min(*age);
            if *age == limit && is_useless_when_old {
                *beat = Beat::None;
            }
        }
        *after_answer &= *beat != Beat::None;
    }
}

/// For how long no earlier leader can have granted, as the majority knows that has answered nobody for longest.
fn silence_of_voters(rules: Rules, state: &State) -> u8 {
    let mut voters = state.voters;
    voters.sort();
    if rules.kept(Rule::LastAnswerCounts) {
        voters[VOTERS / 2]
    } else {
        voters[VOTERS - 1]
    }
}

fn leaders_wait(state: &mut State) {
    let leaders = state.accounts[..=usize::from(state.leader)].iter_mut();
    let silences = leaders.map(|account| &mut account.silence);
    for silence in silences.chain(&mut state.voters).chain(&mut state.said) {
        *silence += 1;
    }
}

fn leases_run(state: &mut State, ticks: u8) {
    state.lease += ticks;
    for beat in &mut state.beats {
        if let Beat::Sent { age } | Beat::Confirmed { age, .. } | Beat::Granted { age } = beat {
            *age += ticks;
        }
    }
}
