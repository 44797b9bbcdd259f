//! Every attempt to append one input, and the proof that none of them was or will be applied.
//!
//! A session sends an input again when its stream's owner changes, often before the first attempt has been answered. A
//! refusal covers only the attempt that it answers. So the session keeps all of them, and reports "not applied" or gives
//! the input another number only with a [`NotApplied`].

use millrace_api::bug::{Bug, planted};
use millrace_server_channel::handle::Pending;
use millrace_server_channel::message::{AppendAck, Refusal};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

/// Proof that a channel has refused every attempt to append an input.
pub(super) struct NotApplied(());

pub(super) struct Attempts {
    latest: Latest,
    /// Attempts that were followed by another before they were answered. They may still be applied.
    unanswered: Vec<Pending<AppendAck>>,
    /// An attempt was applied, or its outcome will never be known.
    in_doubt: bool,
}

enum Latest {
    Sent(Pending<AppendAck>),
    /// The session waits for the answer, or has given up waiting.
    Awaited,
    /// It was answered, or it was never made.
    Settled,
}

/// What the session does next for an input.
pub(super) enum Next {
    Await(Pending<AppendAck>),
    /// No attempt is under way.
    Send,
    /// Its answer was taken before, so the session has failed.
    GiveUp,
}

impl Attempts {
    pub fn first(reply: Pending<AppendAck>) -> Self {
        Self {
            latest: Latest::Sent(reply),
            unanswered: Vec::new(),
            in_doubt: false,
        }
    }

    /// Hands out the latest attempt's answer. Report a refusal with [`refused`](Self::refused).
    pub fn next(&mut self) -> Next {
        match std::mem::replace(&mut self.latest, Latest::Awaited) {
            Latest::Sent(reply) => Next::Await(reply),
            Latest::Settled => Next::Send,
            Latest::Awaited => Next::GiveUp,
        }
    }

    /// The acknowledgement of the latest attempt, if it has arrived. Any other answer is left for [`next`](Self::next).
    pub fn take_ack(&mut self) -> Option<AppendAck> {
        let Latest::Sent(reply) = &mut self.latest else {
            return None;
        };
        let refusal = match reply.try_recv() {
            Ok(Ok(ack)) => {
                self.latest = Latest::Awaited;
                return Some(ack);
            }
            Err(TryRecvError::Empty) => return None,
            Ok(Err(refusal)) => refusal,
            Err(TryRecvError::Closed) => Refusal::Unknown,
        };
        let (put_back, answered) = oneshot::channel();
        *reply = answered;
        let _ = put_back.send(Err(refusal));
        None
    }

    /// The attempt from [`next`](Self::next) was refused.
    pub fn refused(&mut self, refusal: &Refusal) {
        self.in_doubt |= refusal.may_have_happened();
        self.latest = Latest::Settled;
    }

    /// The input has to be sent again: the answer to its latest attempt only counts as evidence from now on.
    pub fn supersede(&mut self) {
        match std::mem::replace(&mut self.latest, Latest::Settled) {
            Latest::Sent(reply) => self.unanswered.push(reply),
            Latest::Awaited => self.in_doubt = true,
            Latest::Settled => {}
        }
        self.collect_answers();
    }

    pub fn sent_again(&mut self, reply: Pending<AppendAck>) {
        self.supersede();
        self.latest = Latest::Sent(reply);
    }

    /// Forgets all attempts. They cannot be applied, because an earlier input of their writer never will be.
    pub fn void(&mut self, _earlier: &NotApplied) {
        (self.latest, self.unanswered, self.in_doubt) = (Latest::Settled, Vec::new(), false);
    }

    /// The session has failed, and its client may have been told "not applied". The input must not be sent again.
    pub fn give_up(&mut self) {
        self.latest = Latest::Awaited;
    }

    pub fn not_applied(&mut self) -> Option<NotApplied> {
        self.collect_answers();
        let settled = matches!(self.latest, Latest::Settled) || planted(Bug::ResentAsRefused);
        (settled && self.unanswered.is_empty() && !self.in_doubt).then_some(NotApplied(()))
    }

    fn collect_answers(&mut self) {
        let in_doubt = &mut self.in_doubt;
        self.unanswered.retain_mut(|reply| match reply.try_recv() {
            Err(TryRecvError::Empty) => true,
            Ok(Err(refusal)) if !refusal.may_have_happened() => false,
            Ok(_) | Err(TryRecvError::Closed) => {
                *in_doubt = true;
                false
            }
        });
        if self.in_doubt {
            // No later answer can change the verdict.
            self.unanswered = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::position::StreamPosition;
    use tokio::sync::oneshot;

    use super::*;

    type Reply = oneshot::Sender<Result<AppendAck, Refusal>>;

    /// An input whose second attempt was refused while the first is unanswered.
    fn overtaken() -> (Attempts, Reply) {
        let (first, pending) = oneshot::channel();
        let mut attempts = Attempts::first(pending);
        attempts.sent_again(oneshot::channel().1);
        assert!(matches!(attempts.next(), Next::Await(_)));
        attempts.refused(&Refusal::Stopped);
        (attempts, first)
    }

    #[test]
    fn an_attempt_that_is_under_way_or_timed_out_is_no_proof() {
        let (_reply, pending) = oneshot::channel();
        let mut attempts = Attempts::first(pending);
        assert!(attempts.not_applied().is_none());
        assert!(matches!(attempts.next(), Next::Await(_)));
        assert!(attempts.not_applied().is_none());
        attempts.refused(&Refusal::Full);
        assert!(attempts.not_applied().is_some());
    }

    #[test]
    fn a_refusal_proves_nothing_until_every_earlier_attempt_is_refused_too() {
        let (mut attempts, first) = overtaken();
        assert!(attempts.not_applied().is_none());
        first.send(Err(Refusal::NotHere { applied: 0 })).unwrap();
        assert!(attempts.not_applied().is_some());
    }

    #[test]
    fn an_earlier_attempt_that_was_applied_or_lost_leaves_doubt_for_good() {
        let at = StreamPosition::default();
        let ack = AppendAck {
            start: at,
            end: at,
            tail: at,
        };
        for answer in [Some(Ok(ack)), Some(Err(Refusal::Unknown)), None] {
            let (mut attempts, first) = overtaken();
            match answer {
                Some(answer) => first.send(answer).unwrap(),
                None => drop(first),
            }
            assert!(attempts.not_applied().is_none());
            assert!(attempts.not_applied().is_none());
        }
    }
}
