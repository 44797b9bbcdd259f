//! The old owner's decisions about the streams that leave its channel. Plain state: every method takes an event and the
//! time, and leaves what is to be done in [`Departures::take_actions`].
//!
//! ```text
//!  Offer ─► Wait ─► Prepare ─► Cut ─► Ask ─► moved
//!    └────────┴────────┤        └──────┴───► Withdraw ─► stays, or has moved after all
//!                      └─► stays
//! ```
//!
//! The streams that wait when the channel can begin a flush form a batch. They share their own flushes and are cut together.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, Epoch, StreamId, StreamletId};
use millrace_metadata::command::{CompleteMove, WithdrawOffer};
use millrace_metadata::refused::Refused;
use tokio::time::Instant;

use super::cut::Cut;
use crate::flush::{OWN_OBJECT_BYTES, Reach};
use crate::message::{Refusal, Request};
use crate::moving::{Moved, Order, PREPARE_MAX, not_moved};
use crate::state::ChannelState;

/// How long after the cut the old owner gives a move up that it has not proposed yet.
pub const CUT_MAX: Duration = Duration::from_secs(2);
/// How long after the cut requests wait for the decision. From then on they are refused, and their senders try again or give up.
pub const HOLD_MAX: Duration = Duration::from_secs(4);
/// Own flushes before the one at the cut. Together they fit into what may go before an ordinary flush.
const ROUNDS_MAX: u32 = 3;

/// Names one attempt to move a stream, so that a late answer does not count for the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    pub stream: StreamId,
    serial: u64,
}

/// Whether an own flush can begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    Free,
    Busy,
    /// A flush of another kind is about to begin.
    Yielded,
}

/// The result of a job.
pub enum Progress {
    /// The offer is in the metadata and the new owner is ready, or why not.
    Offered(Result<StreamletId, String>),
    /// The new owner has the cut, or why not.
    Confirmed(Result<(), String>),
    Completed(Result<(), Refused>),
    /// The stream's open streamlet after the withdrawal.
    Withdrawn(Result<Option<StreamletId>, Refused>),
}

/// What the task has to do, in this order.
pub enum Action {
    Flush(Vec<StreamId>, Reach),
    /// Also pass the stream's queued appends to [`Departures::route`].
    SendCut {
        ticket: Ticket,
        to: ChannelId,
        offer: StreamletId,
        cut: Box<Cut>,
    },
    /// Send the answers that are ready first.
    Complete(Ticket, Box<CompleteMove>),
    Withdraw(Ticket, WithdrawOffer),
    /// Take these requests as if they had just arrived.
    Resume(Vec<Request>),
}

/// The moves out of one channel.
pub struct Departures {
    channel: ChannelId,
    epoch: Epoch,
    all: BTreeMap<StreamId, Departure>,
    last_serial: u64,
    rounds: Rounds,
    actions: Vec<Action>,
}

struct Departure {
    order: Order,
    ticket: Ticket,
    /// As the stream is open here.
    streamlet: StreamletId,
    /// Known after [`Step::Offer`].
    offer: StreamletId,
    step: Step,
    /// When the order came, and later when the stream was cut.
    since: Instant,
    /// Since when reads and tails wait, too.
    silent_since: Option<Instant>,
    /// [`HOLD_MAX`] has passed.
    is_overdue: bool,
    /// Requests that wait for the decision, in their order.
    held: Vec<Request>,
}

enum Step {
    Offer,
    /// For the next batch.
    Wait,
    Prepare,
    Cut {
        cut: Box<Cut>,
        is_confirmed: bool,
    },
    Ask,
    Withdraw {
        why: String,
        /// The answer to `CompleteMove`, if that was proposed.
        refused: Option<Refused>,
    },
}

/// The own flushes of the current batch.
#[derive(Default)]
struct Rounds {
    done: u32,
    last_bytes: u64,
}

impl Rounds {
    /// Whether another flush before the cut would shorten the pause, with so many bytes left. Counts it if so.
    fn take_another(&mut self, bytes: u64) -> bool {
        let is_shrinking = self.done == 0 || bytes <= self.last_bytes / 2;
        let another = bytes > OWN_OBJECT_BYTES && is_shrinking && self.done < ROUNDS_MAX;
        if another {
            (self.done, self.last_bytes) = (self.done + 1, bytes);
        }
        another
    }
}

impl Departure {
    fn deadline(&self) -> Option<Instant> {
        match self.step {
            Step::Offer | Step::Wait | Step::Prepare => Some(self.since + PREPARE_MAX),
            Step::Cut { .. } => Some(self.since + CUT_MAX),
            Step::Ask if planted(Bug::ResumedUndecided) => Some(self.since + CUT_MAX),
            // Only the group's answer ends these steps. The deadline is for what they hold.
            Step::Ask | Step::Withdraw { .. } => (!self.is_overdue).then(|| self.since + HOLD_MAX),
        }
    }

    fn is_cut(&self) -> bool {
        !matches!(self.step, Step::Offer | Step::Wait | Step::Prepare)
    }

    /// Holds or redirects a request after the cut. Gives it back if it can be served.
    fn route(&mut self, request: Request) -> Option<Request> {
        let redirects = match self.step {
            Step::Cut { is_confirmed, .. } => is_confirmed,
            Step::Ask => true,
            _ => false,
        };
        match request {
            Request::Append(_) if redirects => request.refuse(Refusal::Moving { to: self.order.to }),
            Request::Read(_) | Request::CheckTail { .. } if self.silent_since.is_none() => {
                return Some(request);
            }
            Request::Move(_) => return Some(request),
            _ if self.is_overdue => request.refuse(Refusal::NoLease),
            // A refresh waits as well: the new owner numbers with the configuration that it had at the cut.
            _ => self.held.push(request),
        }
        None
    }

    /// Refuses what has waited for the decision. None of it was applied, wherever the stream is.
    fn stop_holding(&mut self) {
        self.is_overdue = true;
        for request in self.held.drain(..) {
            request.refuse(Refusal::NoLease);
        }
    }

    fn fall_silent(&mut self, state: &mut ChannelState, now: Instant) {
        self.silent_since.get_or_insert(now);
        let reads = state.take_waiting_reads(self.ticket.stream);
        self.held.extend(reads.into_iter().map(Request::Read));
    }
}

impl Departures {
    pub fn new(channel: ChannelId, epoch: Epoch) -> Self {
        Self {
            channel,
            epoch,
            all: BTreeMap::new(),
            last_serial: 0,
            rounds: Rounds::default(),
            actions: Vec::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn contains(&self, stream: StreamId) -> bool {
        self.all.contains_key(&stream)
    }

    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// When a step will have taken too long.
    pub fn deadline(&self) -> Option<Instant> {
        self.all.values().filter_map(Departure::deadline).min()
    }

    /// Takes an order for a stream that is open as `streamlet` and not leaving yet. The caller makes the offer.
    pub fn begin(&mut self, order: Order, streamlet: StreamletId, now: Instant) -> Ticket {
        self.last_serial += 1;
        let ticket = Ticket {
            stream: order.stream,
            serial: self.last_serial,
        };
        let departure = Departure {
            order,
            ticket,
            streamlet,
            offer: StreamletId(0),
            step: Step::Offer,
            since: now,
            silent_since: None,
            is_overdue: false,
            held: Vec::new(),
        };
        self.all.insert(ticket.stream, departure);
        ticket
    }

    /// Holds or redirects a request for a stream that has been cut. Gives back what can be served.
    pub fn route(&mut self, request: Request) -> Option<Request> {
        match self.all.get_mut(&request.stream()) {
            Some(departure) if departure.is_cut() => departure.route(request),
            _ => Some(request),
        }
    }

    /// Takes the steps that the state of the channel and the time allow.
    pub fn advance(&mut self, state: &mut ChannelState, lane: Lane, now: Instant) {
        for stream in self.streams(|_| true) {
            self.advance_one(stream, state, now);
        }
        match lane {
            Lane::Free => self.flush_batch(state, now),
            Lane::Busy => {}
            // Much may be left when that flush ends.
            Lane::Yielded => self.rounds = Rounds::default(),
        }
    }

    fn streams(&self, is_wanted: impl Fn(&Step) -> bool) -> Vec<StreamId> {
        let wanted = self.all.iter().filter(|(_, it)| is_wanted(&it.step));
        wanted.map(|(stream, _)| *stream).collect()
    }

    fn advance_one(&mut self, stream: StreamId, state: &mut ChannelState, now: Instant) {
        const TIMED_OUT: &str = "timed out waiting for its records to be stored; retry later";
        let Some(departure) = self.all.get_mut(&stream) else {
            return;
        };
        let streamlet = state.streamlet(stream).filter(|it| !it.closing);
        let is_late = departure.deadline().is_some_and(|until| until <= now);
        match &departure.step {
            Step::Cut {
                cut,
                is_confirmed: true,
            } if streamlet.is_some_and(|it| it.flushed() == cut.tail) => self.ask(stream, state, now),
            Step::Cut { .. } if is_late => self.withdraw(stream, TIMED_OUT.into(), None),
            Step::Ask if is_late && planted(Bug::ResumedUndecided) => {
                self.finish(stream, Err(not_moved(TIMED_OUT)));
            }
            Step::Ask | Step::Withdraw { .. } if is_late => departure.stop_holding(),
            _ if departure.is_cut() => {}
            _ if streamlet.is_none() => self.abandon(stream, Refusal::Deleting),
            Step::Offer if is_late => self.abandon(stream, not_moved("the offer timed out; retry later")),
            _ if is_late => self.abandon(stream, not_moved(TIMED_OUT)),
            _ => {}
        }
    }

    /// Begins the next own flush of the batch. The last one begins with the cut, so that the pause contains no other.
    fn flush_batch(&mut self, state: &mut ChannelState, now: Instant) {
        let mut batch = self.streams(|step| matches!(step, Step::Prepare));
        if batch.is_empty() {
            self.rounds = Rounds::default();
            for (stream, departure) in &mut self.all {
                if matches!(departure.step, Step::Wait) {
                    departure.step = Step::Prepare;
                    batch.push(*stream);
                }
            }
        }
        if batch.is_empty() {
            return;
        }
        let bytes = batch.iter().map(|stream| {
            if state.is_in_memory(*stream) {
                state.unflushed_bytes_of(*stream)
            } else {
                u64::MAX
            }
        });
        if self.rounds.take_another(bytes.fold(0, u64::saturating_add)) {
            return self.actions.push(Action::Flush(batch, Reach::Durable));
        }
        for stream in &batch {
            self.cut(*stream, state, now);
        }
        self.actions.push(Action::Flush(batch, Reach::Assigned));
    }

    fn cut(&mut self, stream: StreamId, state: &mut ChannelState, now: Instant) {
        let (Some(departure), Some(cut)) = (self.all.get_mut(&stream), state.cut(stream, now)) else {
            return;
        };
        if cut.spare.is_some() {
            // The two owners would not stop showing the trimmed records at the same moment, so these could reappear.
            departure.fall_silent(state, now);
        }
        let cut = Box::new(cut);
        self.actions.push(Action::SendCut {
            ticket: departure.ticket,
            to: departure.order.to,
            offer: departure.offer,
            cut: cut.clone(),
        });
        departure.order.trace.freeze();
        departure.since = now;
        departure.step = Step::Cut {
            cut,
            is_confirmed: false,
        };
    }

    /// Segments end at the cut: proposes the move.
    fn ask(&mut self, stream: StreamId, state: &mut ChannelState, now: Instant) {
        let Some(departure) = self.all.get_mut(&stream) else {
            return;
        };
        let Step::Cut { cut, .. } = std::mem::replace(&mut departure.step, Step::Ask) else {
            unreachable!("only a stream that was cut is proposed")
        };
        if !planted(Bug::AnsweredAfterAsking) {
            departure.fall_silent(state, now);
        }
        departure.order.trace.commit();
        let command = CompleteMove {
            stream,
            streamlet: departure.streamlet,
            offer: departure.offer,
            from: self.channel,
            from_epoch: self.epoch,
            tail: cut.tail,
            fencing: cut.fencing,
            trim: cut.trim,
            forgotten: cut.forgotten,
            writers: cut.writers,
        };
        self.actions
            .push(Action::Complete(departure.ticket, Box::new(command)));
    }

    /// A job has ended.
    ///
    /// # Errors
    ///
    /// The channel cannot go on: its epoch is over, or the metadata disagree with it about the stream.
    pub fn progress(
        &mut self,
        ticket: Ticket,
        progress: Progress,
        state: &mut ChannelState,
        now: Instant,
    ) -> Result<(), Refused> {
        let stream = ticket.stream;
        let Some(departure) = self.all.get_mut(&stream).filter(|it| it.ticket == ticket) else {
            return Ok(());
        };
        match (progress, &mut departure.step) {
            (Progress::Offered(Ok(offer)), step @ Step::Offer) => {
                *step = Step::Wait;
                departure.offer = offer;
            }
            (Progress::Offered(Err(why)), Step::Offer) => self.finish(stream, Err(not_moved(&why))),
            (Progress::Confirmed(Ok(())), Step::Cut { is_confirmed, .. }) => {
                *is_confirmed = true;
                let held = std::mem::take(&mut departure.held).into_iter();
                let served: Vec<_> = held.filter_map(|request| departure.route(request)).collect();
                debug_assert!(served.is_empty(), "what waited is redirected, or waits on");
            }
            (Progress::Confirmed(Err(why)), Step::Cut { .. }) => self.withdraw(stream, why, None),
            (Progress::Completed(Ok(())), Step::Ask) => self.leave(stream, true, state, now),
            // An earlier copy may have moved it.
            (Progress::Completed(Err(refused)), Step::Ask) => {
                self.withdraw(stream, refused.to_string(), Some(refused));
            }
            (Progress::Withdrawn(open), Step::Withdraw { why, refused }) => {
                let open = open?;
                if open != Some(departure.streamlet) {
                    let is_there = open == Some(departure.offer);
                    self.leave(stream, is_there, state, now);
                } else if let Some(refused @ (Refused::NotFlushed | Refused::Invalid(_))) = refused {
                    return Err(refused.clone());
                } else {
                    let why = not_moved(why);
                    state.stays(stream, now);
                    if let Some(since) = departure.silent_since {
                        state.was_unreadable(stream, since, now);
                    }
                    self.finish(stream, Err(why));
                }
            }
            // An answer to the cut after the move was given up.
            _ => {}
        }
        Ok(())
    }

    /// Gives a move up after the cut. The stream goes on here when the group has answered.
    fn withdraw(&mut self, stream: StreamId, why: String, refused: Option<Refused>) {
        let Some(departure) = self.all.get_mut(&stream) else {
            return;
        };
        departure.step = Step::Withdraw { why, refused };
        let command = WithdrawOffer {
            stream,
            offer: departure.offer,
            channel: self.channel,
            epoch: self.epoch,
        };
        self.actions.push(Action::Withdraw(departure.ticket, command));
    }

    /// Gives a move up before the cut, which needs nobody's answer.
    fn abandon(&mut self, stream: StreamId, why: Refusal) {
        if self
            .all
            .get(&stream)
            .is_some_and(|it| !matches!(it.step, Step::Offer))
        {
            self.withdraw(stream, String::new(), None);
        }
        self.finish(stream, Err(why));
    }

    /// The stream is no longer open here. Unless it `is_there`, it has moved on again, or is dormant or deleted.
    fn leave(&mut self, stream: StreamId, is_there: bool, state: &mut ChannelState, now: Instant) {
        let Some(departure) = self.all.get_mut(&stream) else {
            return;
        };
        departure.fall_silent(state, now);
        if !planted(Bug::AnsweredAfterMove) {
            state.has_left(stream);
        }
        let moved = Moved {
            stood_still: now - departure.since,
        };
        self.finish(stream, is_there.then_some(moved).ok_or(Refusal::Unknown));
    }

    fn finish(&mut self, stream: StreamId, outcome: Result<Moved, Refusal>) {
        if let Some(departure) = self.all.remove(&stream) {
            departure.order.answer(outcome);
            self.actions.push(Action::Resume(departure.held));
        }
    }

    /// Ends with the channel, and answers everything that waits.
    pub fn end(&mut self) {
        for departure in std::mem::take(&mut self.all).into_values() {
            for request in departure.held {
                request.refuse(Refusal::Stopped);
            }
            let outcome = match departure.step {
                Step::Ask | Step::Withdraw { refused: Some(_), .. } => Refusal::Unknown,
                _ => Refusal::Stopped,
            };
            departure.order.answer(Err(outcome));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(left: &[u64]) -> usize {
        let mut rounds = Rounds::default();
        left.iter()
            .take_while(|mib| rounds.take_another(mib.saturating_mul(1 << 20)))
            .count()
    }

    #[test]
    fn own_flushes_repeat_while_the_rest_halves_and_exceeds_one_object() {
        assert_eq!(rounds(&[2]), 0);
        assert_eq!(rounds(&[64, 6, 2]), 2);
        assert_eq!(
            rounds(&[64, 33, 3]),
            1,
            "the writer is nearly as fast as the store"
        );
        assert_eq!(rounds(&[512, 128, 32, 8]), 3);
        assert_eq!(rounds(&[u64::MAX, u64::MAX]), 1, "memory never has it all");
    }
}
