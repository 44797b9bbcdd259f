//! What can happen next, and what comes of it.

use super::BucketModel;
use super::rules::Rule;
use super::state::{
    Commands, Create, NOBODY, Now, Object, Phase, Probe, Process, SLOTS, Sent, Snapshot, State, Stored,
};

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// A step of the process with this number.
    Of(u8, Act),
    /// These have the index of a state.
    WriteParts(u8),
    WriteManifest(u8),
    DeleteParts(u8),
    DeleteManifest(u8),
    /// These have a slot of the log.
    Delete(u8),
    LateCopy(u8),
    LateTakeover(u8),
}

#[derive(Debug, Clone, Copy)]
pub enum Act {
    List,
    Load,
    Read,
    Check,
    EndWait,
    Propose,
    Stop,
    BeginState,
    /// An attempt at the create takes effect, and its answer is lost.
    Land,
    /// An attempt is answered.
    Create,
    Compare,
    /// Only without `one-create-at-a-time`.
    Skip,
    /// Only without `same-bytes`.
    Extend,
    Probe,
    ProbeNext,
    /// Only without `lease-from-sending`: otherwise the answer is best heard at once.
    Renew,
}

impl BucketModel {
    pub(super) fn enabled(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, process) in (0..).zip(&state.processes) {
            self.acts(state, process, |act| steps.push(Step::Of(number, act)));
        }
        // Clean-up requests, like all others, may take effect in any order and long after their sender has ended.
        let early = self.rules.dropped(Rule::StateBeforeCleanUp);
        let written = state.snapshots.iter();
        let written = written.filter(|it| early || it.manifest != Stored::NotYet);
        let clean_below = written.map(|it| it.slot).max().unwrap_or(0);
        for (index, snapshot) in (0..).zip(&state.snapshots).filter(|(_, it)| it.slot > 0) {
            let has_parts = snapshot.parts != Stored::NotYet;
            if !has_parts {
                steps.push(Step::WriteParts(index));
            }
            if snapshot.manifest == Stored::NotYet && (has_parts || self.rules.dropped(Rule::ManifestLast)) {
                steps.push(Step::WriteManifest(index));
            }
            if snapshot.slot < clean_below && snapshot.parts == Stored::Present {
                steps.push(Step::DeleteParts(index));
            }
            if snapshot.slot < clean_below && snapshot.manifest == Stored::Present {
                steps.push(Step::DeleteManifest(index));
            }
        }
        for slot in 1..clean_below {
            let is_takeover = matches!(state.history[usize::from(slot)], Some(Object::Takeover { .. }));
            if is_takeover && self.rules.kept(Rule::TakeoversStay) {
                continue;
            }
            match state.get(slot) {
                Some(_) => steps.push(Step::Delete(slot)),
                None => steps.extend([Step::LateCopy(slot), Step::LateTakeover(slot)]),
            }
        }
    }

    fn acts(&self, state: &State, process: &Process, mut add: impl FnMut(Act)) {
        // A probe looks one slot ahead.
        if usize::from(process.next) + 1 >= SLOTS {
            return;
        }
        let may_propose = state.proposed < self.bounds.commands;
        let may_stop = state.stops < self.bounds.stops;
        match process.create {
            Some(create) if create.exists => add(Act::Compare),
            Some(create) => {
                add(Act::Create);
                if state.get(process.next).is_none() {
                    add(Act::Land);
                }
                if matches!(create.object, Object::Entries { .. }) {
                    if self.rules.dropped(Rule::OneCreateAtATime) {
                        add(Act::Skip);
                    }
                    if self.rules.dropped(Rule::SameBytes) && may_propose {
                        add(Act::Extend);
                    }
                }
            }
            None => match process.phase {
                Phase::Listing => add(Act::List),
                Phase::Loading => add(Act::Load),
                Phase::Reading if state.get(process.next).is_some() => add(Act::Read),
                Phase::Reading => {
                    add(Act::Create);
                    add(Act::Land);
                }
                Phase::Checking => add(Act::Check),
                Phase::Waiting => {
                    add(Act::EndWait);
                    if self.rules.dropped(Rule::StoppedAfterWait) && may_stop {
                        add(Act::Stop);
                    }
                }
                Phase::Serving => {
                    if may_propose {
                        add(Act::Propose);
                    }
                    if may_stop {
                        add(Act::Stop);
                    }
                }
                Phase::Stopping | Phase::Ended => {}
            },
        }
        if process.phase != Phase::Serving {
            return;
        }
        match process.probe {
            Some(Probe { unread: Some(_), .. }) => add(Act::ProbeNext),
            Some(_) => add(Act::Renew),
            // No probe could grant a later lease than this one.
            None if process.lease == Some(0) => {}
            None => add(Act::Probe),
        }
        let begun = state.snapshots.iter().filter(|it| it.slot > 0);
        let is_new = begun.clone().all(|it| it.slot != process.next - 1);
        if is_new && begun.count() < usize::from(self.bounds.states) {
            add(Act::BeginState);
        }
    }

    pub(super) fn after(&self, state: &State, step: Step) -> State {
        let mut state = *state;
        let at = usize::from;
        match step {
            Step::Of(number, act) => self.act(&mut state, number, act),
            Step::WriteParts(index) => state.snapshots[at(index)].parts = Stored::Present,
            Step::WriteManifest(index) => state.snapshots[at(index)].manifest = Stored::Present,
            Step::DeleteParts(index) => state.snapshots[at(index)].parts = Stored::Deleted,
            Step::DeleteManifest(index) => state.snapshots[at(index)].manifest = Stored::Deleted,
            Step::Delete(slot) => state.now[at(slot)] = Now::Absent,
            Step::LateCopy(slot) => state.now[at(slot)] = Now::First,
            Step::LateTakeover(slot) => state.now[at(slot)] = Now::Stray(NOBODY),
        }
        state
    }

    fn act(&self, state: &mut State, by: u8, act: Act) {
        let mut me = state.processes[usize::from(by)];
        if me.phase == Phase::Reading && matches!(act, Act::Land | Act::Create) {
            me.create.get_or_insert(create(Object::Takeover { by }, None));
        }
        match act {
            Act::List => {
                let base = state.newest_slot();
                me = Process {
                    phase: if base == 0 { Phase::Reading } else { Phase::Loading },
                    base,
                    must_wait: base > 0,
                    next: base + 1,
                    ..Process::default()
                };
            }
            Act::Load => {
                let whole = |it: &&Snapshot| it.manifest == Stored::Present && it.parts == Stored::Present;
                match state.snapshots.iter().filter(whole).find(|it| it.slot == me.base) {
                    Some(snapshot) => (me.phase, me.rows) = (Phase::Reading, snapshot.rows),
                    None => me = only(Phase::Listing),
                }
            }
            Act::Read => {
                let object = state.get(me.next).expect("the slot is taken");
                read(&mut me, object);
            }
            Act::Check => self.check_states(state, &mut me, by),
            Act::EndWait => {
                me.phase = Phase::Serving;
                for other in &mut state.processes {
                    other.age(|sent| (sent & 1 << by == 0).then_some(sent));
                }
            }
            Act::Propose => {
                let commands = propose(state);
                me.create = Some(create(Object::Entries { by, commands }, Some(0)));
                if self.rules.dropped(Rule::StoredBeforeApplied) {
                    me.rows |= commands;
                    state.acknowledged |= commands;
                }
            }
            Act::Stop => {
                state.stops += 1;
                me = Process {
                    next: me.next,
                    create: Some(create(Object::Stopped { by }, None)),
                    ..only(Phase::Stopping)
                };
                if self.rules.dropped(Rule::StopEndsLease) {
                    let before = state.processes[usize::from(by)];
                    (me.lease, me.rows) = (before.lease, before.rows);
                }
            }
            Act::BeginState => {
                let free = state.snapshots.iter_mut().find(|it| it.slot == 0);
                let free = free.expect("the number of states is bounded");
                (free.slot, free.rows) = (me.next - 1, me.rows);
            }
            Act::Land => {
                state.create(me.next, pending(&mut me).object);
            }
            Act::Create => {
                let is_new = state.create(me.next, pending(&mut me).object);
                if is_new || self.rules.dropped(Rule::ExistsIsCompared) {
                    self.created(state, &mut me);
                } else {
                    pending(&mut me).exists = true;
                }
            }
            Act::Compare => match state.get(me.next) {
                Some(found) if found.writer() == by => self.created(state, &mut me),
                Some(found) if me.phase == Phase::Reading => read(&mut me, found),
                Some(_) => me = only(Phase::Ended),
                None => pending(&mut me).exists = false,
            },
            Act::Skip => (me.create, me.next) = (None, me.next + 1),
            Act::Extend => {
                let object = &mut pending(&mut me).object;
                let commands = object.commands() | propose(state);
                *object = Object::Entries { by, commands };
            }
            Act::Probe => {
                let both = me.create.is_some() && self.rules.kept(Rule::ProbeBothSlots);
                me.probe = Some(Probe {
                    unread: both.then_some(me.next + 1),
                    sent: Some(0),
                });
                if is_foreign(state.get(me.next), by) {
                    me = only(Phase::Ended);
                }
            }
            Act::ProbeNext => {
                let slot = me.probe.as_mut().and_then(|probe| probe.unread.take());
                if is_foreign(slot.and_then(|slot| state.get(slot)), by) {
                    me = only(Phase::Ended);
                }
            }
            Act::Renew => (me.probe, me.lease) = (None, Some(0)),
        }
        if self.rules.kept(Rule::LeaseFromSending)
            && let Some(probe) = me.probe.take_if(|probe| probe.unread.is_none())
        {
            me.renew(probe.sent);
        }
        state.processes[usize::from(by)] = me;
    }

    /// The listing after a takeover.
    fn check_states(&self, state: &mut State, me: &mut Process, by: u8) {
        let known = if self.rules.kept(Rule::AnyLaterState) {
            me.base
        } else {
            me.next - 2
        };
        if state.newest_slot() > known && self.rules.kept(Rule::StatesAreListed) {
            *me = only(Phase::Listing);
            for other in &mut state.processes {
                other.age(|sent| Some(sent & !(1 << by)));
            }
        } else {
            me.phase = if me.must_wait {
                Phase::Waiting
            } else {
                Phase::Serving
            };
            (me.base, me.must_wait) = (0, false);
        }
    }

    /// The process has learned that its next slot holds its own object.
    fn created(&self, state: &mut State, me: &mut Process) {
        let create = *pending(me);
        me.create = None;
        me.next += 1;
        match create.object {
            Object::Takeover { by } => {
                me.phase = Phase::Checking;
                me.must_wait &= self.rules.kept(Rule::SuccessorWaits);
                if me.must_wait {
                    for other in &mut state.processes {
                        other.age(|sent| Some(sent | 1 << by));
                    }
                }
            }
            Object::Entries { commands, .. } => {
                me.rows |= commands;
                state.acknowledged |= commands;
                let from_first = self.rules.kept(Rule::LeaseFromFirstAttempt);
                me.renew(if from_first { create.sent } else { Some(0) });
            }
            Object::Stopped { .. } => *me = only(Phase::Ended),
        }
    }
}

/// A process that remembers nothing.
fn only(phase: Phase) -> Process {
    Process {
        phase,
        ..Process::default()
    }
}

fn create(object: Object, sent: Option<Sent>) -> Create {
    Create {
        object,
        sent,
        exists: false,
    }
}

fn pending(me: &mut Process) -> &mut Create {
    me.create.as_mut().expect("this step needs a create")
}

/// A new command.
fn propose(state: &mut State) -> Commands {
    state.proposed += 1;
    1 << (state.proposed - 1)
}

/// A starter applies the object in its next slot.
fn read(me: &mut Process, object: Object) {
    me.create = None;
    me.rows |= object.commands();
    me.must_wait = !matches!(object, Object::Stopped { .. });
    me.next += 1;
}

fn is_foreign(object: Option<Object>, me: u8) -> bool {
    object.is_some_and(|object| object.writer() != me)
}
