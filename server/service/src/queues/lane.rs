//! One queue's pending work on this node, and the decision what to propose for it next.
//!
//! A noted tail is checked when it is first noted and whenever its row changes, so an append that races with an
//! acknowledgement is not missed. After a check, the note is gone, its row has work, or a wake-up is proposed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_metadata::command::{QUEUE_ITEMS_MAX, QueueChange};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::View;
use millrace_metadata::record::queue::RowState;

use crate::queue_inbox::Request;

/// What one step has done. Each reads only a few rows.
pub enum Step {
    Propose(Request),
    Checked,
    Idle,
}

/// The moment at which an entry is filled.
#[derive(Clone, Copy)]
pub struct Round<'a> {
    pub number: u64,
    pub view: View<'a>,
    pub now_ms: u64,
}

struct Note {
    tail: SeqNum,
    is_unchecked: bool,
}

#[derive(Default)]
pub struct Lane {
    /// Requests with a lease come first, so that the lease does not expire behind the others.
    with_lease: VecDeque<Request>,
    others: VecDeque<Request>,
    waiting: VecDeque<Request>,
    /// A round's number, and how many more claims it may propose.
    claimable: (u64, usize),
    /// At the last check, a lease, delay or alarm could make work ready without any change.
    has_timers: bool,
    notes: BTreeMap<StreamId, Note>,
    unchecked: VecDeque<StreamId>,
    /// Where a pass over all notes continues. It finds those that a flush has reached.
    sweep: Option<Bound<StreamId>>,
}

impl Lane {
    pub fn push(&mut self, request: Request) {
        match request.change {
            _ if request.waits => self.waiting.push_back(request),
            QueueChange::Claim { .. } | QueueChange::Seek { .. } => self.others.push_back(request),
            _ => self.with_lease.push_back(request),
        }
    }

    /// For a waiting claim whose proposal got no lease.
    pub fn keep_waiting(&mut self, claim: Request) {
        self.waiting.push_front(claim);
    }

    pub fn note(&mut self, stream: StreamId, tail: SeqNum) {
        match self.notes.entry(stream) {
            Entry::Occupied(mut known) => known.get_mut().tail = tail.max(known.get().tail),
            Entry::Vacant(new) => {
                new.insert(Note {
                    tail,
                    is_unchecked: true,
                });
                self.unchecked.push_back(stream);
            }
        }
    }

    pub fn check_again(&mut self, stream: StreamId) {
        if self
            .notes
            .get_mut(&stream)
            .is_some_and(|note| !std::mem::replace(&mut note.is_unchecked, true))
        {
            self.unchecked.push_back(stream);
        }
    }

    pub fn forget(&mut self, stream: StreamId) {
        self.notes.remove(&stream);
    }

    pub fn begin_sweep(&mut self) {
        self.sweep.get_or_insert(Bound::Unbounded);
    }

    pub fn waits_for_timers(&self) -> bool {
        self.has_timers && !self.waiting.is_empty()
    }

    /// Drops the requests whose clients have left. Returns whether anything remains.
    pub fn prune(&mut self) -> bool {
        let mut remaining = self.notes.len();
        for requests in [&mut self.with_lease, &mut self.others, &mut self.waiting] {
            requests.retain(|request| !request.is_abandoned());
            remaining += requests.len();
        }
        remaining > 0
    }

    pub fn step(&mut self, queue: StreamId, round: Round<'_>) -> Result<Step, StoreError> {
        if let Some(request) = self.with_lease.pop_front().or_else(|| self.others.pop_front()) {
            return Ok(if request.is_abandoned() {
                Step::Checked
            } else {
                Step::Propose(request)
            });
        }
        if self.waiting.pop_front_if(|claim| claim.is_abandoned()).is_some() {
            return Ok(Step::Checked);
        }
        if !self.waiting.is_empty() && self.claimable.0 != round.number {
            self.claimable = (round.number, self.count_claimable(queue, round)?);
        }
        if let Some(claim) = self.waiting.pop_front_if(|_| self.claimable.1 > 0) {
            self.claimable.1 -= 1;
            return Ok(Step::Propose(claim));
        }
        match self.unchecked.pop_front().or_else(|| self.next_in_sweep()) {
            Some(stream) => self.check(queue, stream, round.view),
            None => Ok(Step::Idle),
        }
    }

    fn count_claimable(
        &mut self,
        queue: StreamId,
        Round { view, now_ms, .. }: Round<'_>,
    ) -> Result<usize, StoreError> {
        let most = self.waiting.len().min(QUEUE_ITEMS_MAX);
        let is_live = view.stream_by_id(queue)?.is_some_and(|it| it.deletion.is_none());
        // The claims of a deleted queue learn that from their outcomes.
        let Some(state) = view.queue_state(queue)?.filter(|_| is_live) else {
            return Ok(most);
        };
        self.has_timers = state.has_timers() || state.alarms > 0;
        view.claimable(queue, &state, now_ms, most)
    }

    fn next_in_sweep(&mut self) -> Option<StreamId> {
        let (stream, _) = self.notes.range((self.sweep.take()?, Bound::Unbounded)).next()?;
        self.sweep = Some(Bound::Excluded(*stream));
        Some(*stream)
    }

    fn check(&mut self, queue: StreamId, stream: StreamId, view: View<'_>) -> Result<Step, StoreError> {
        let Some(note) = self.notes.get_mut(&stream) else {
            return Ok(Step::Checked);
        };
        note.is_unchecked = false;
        let tail = note.tail;
        let is_unflushed = view
            .stream_by_id(stream)?
            .is_some_and(|it| it.deletion.is_none() && it.tail.seq_num < tail);
        match view.queue_row(queue, stream)? {
            _ if !is_unflushed => self.forget(stream),
            Some(row) if row.next >= tail => self.forget(stream),
            Some(row) if matches!(row.state, RowState::Leased { .. }) && planted(Bug::QueueWakeLost) => {
                self.forget(stream);
            }
            Some(row) if row.state != RowState::Ahead => {}
            _ => {
                // A claim that waits here can take the stream in the same entry.
                self.claimable.1 += 1;
                return Ok(Step::Propose(Request::own(QueueChange::Wake { stream, tail })));
            }
        }
        Ok(Step::Checked)
    }
}
