//! Sends the answers that tell of a stream's state, as the lease allows: at once, after the next grant, or not at all.
//!
//! A held answer stays as it was made. To its client, that is like a slow network.

use std::collections::VecDeque;

use millrace_api::position::StreamPosition;
use tokio::sync::oneshot::Sender;

use crate::lease::{Clearance, Heartbeat, Lease};
use crate::message::{AppendAck, ReadReply, Refusal};
use crate::stats::ChannelStats;

/// An answer that is true only if no later owner served when it was made.
pub(crate) enum Answer {
    Tail(Sender<Result<StreamPosition, Refusal>>, StreamPosition),
    Read(Sender<Result<ReadReply, Refusal>>, ReadReply),
    FailedCondition(Sender<Result<AppendAck, Refusal>>, Refusal),
}

impl Answer {
    /// A requester that went away has no use for it.
    fn send(self, stats: &ChannelStats) {
        match self {
            Self::Tail(to, tail) => drop(to.send(Ok(tail))),
            Self::Read(to, reply) => {
                stats.read_answered(&reply);
                drop(to.send(Ok(reply)));
            }
            Self::FailedCondition(to, refusal) => drop(to.send(Err(refusal))),
        }
    }

    fn refuse(self) {
        match self {
            Self::Tail(to, _) => drop(to.send(Err(Refusal::NoLease))),
            Self::Read(to, _) => drop(to.send(Err(Refusal::NoLease))),
            Self::FailedCondition(to, _) => drop(to.send(Err(Refusal::NoLease))),
        }
    }

    fn is_abandoned(&self) -> bool {
        match self {
            Self::Tail(to, _) => to.is_closed(),
            Self::Read(to, _) => to.is_closed(),
            Self::FailedCondition(to, _) => to.is_closed(),
        }
    }
}

/// Oldest first.
#[derive(Default)]
pub(crate) struct HeldAnswers(VecDeque<(Heartbeat, Answer)>);

impl HeldAnswers {
    pub fn send(&mut self, lease: &Lease, stats: &ChannelStats, answer: Answer) {
        match lease.clearance() {
            Clearance::Now => answer.send(stats),
            Clearance::Never => answer.refuse(),
            Clearance::After(heartbeat) => {
                // So that there are not many more answers than open requests.
                if self.0.len() == self.0.capacity() {
                    self.0.retain(|(_, held)| !held.is_abandoned());
                    self.0.reserve(self.0.len());
                }
                self.0.push_back((heartbeat, answer));
            }
        }
    }

    /// Resolves when [`Self::release`] has something to do. Cancel safe.
    pub async fn decided(&self, lease: &Lease) {
        match self.0.front() {
            // Boxed, so that the future of each turn stays small.
            Some((heartbeat, _)) => Box::pin(lease.decided(*heartbeat)).await,
            None => std::future::pending().await,
        }
    }

    /// Sends the answers that a grant has confirmed. Without a valid lease, it refuses the others.
    pub fn release(&mut self, lease: &Lease, stats: &ChannelStats) {
        while let Some((_, answer)) = self.0.pop_front_if(|(heartbeat, _)| lease.confirms(*heartbeat)) {
            answer.send(stats);
        }
        if !lease.is_valid() {
            self.refuse_all();
        }
    }

    pub fn refuse_all(&mut self) {
        for (_, answer) in std::mem::take(&mut self.0) {
            answer.refuse();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use tokio::sync::oneshot::{self, Receiver};

    use super::*;
    use crate::lease::tests::{TTL, lease};
    use crate::message::ReadView;

    const TAIL: StreamPosition = StreamPosition::new(7, 1);

    fn check_tail(held: &mut HeldAnswers, lease: &Lease) -> Receiver<Result<StreamPosition, Refusal>> {
        let (to, answer) = oneshot::channel();
        held.send(lease, &ChannelStats::default(), Answer::Tail(to, TAIL));
        answer
    }

    #[tokio::test]
    async fn an_answer_waits_for_the_grant_of_a_later_heartbeat_however_slow_that_is() {
        let ((clocks, lease), mut held) = (lease(), HeldAnswers::default());
        lease.grant(lease.ask(), TTL);
        assert_eq!(check_tail(&mut held, &lease).try_recv(), Ok(Ok(TAIL)));
        let earlier = lease.ask();
        clocks.advance(400);
        let mut answer = check_tail(&mut held, &lease);
        lease.grant(earlier, TTL);
        assert!(held.decided(&lease).now_or_never().is_none());
        held.release(&lease, &ChannelStats::default());
        assert!(answer.try_recv().is_err());
        let later = lease.ask();
        clocks.advance(2000);
        lease.grant(later, TTL);
        assert!(held.decided(&lease).now_or_never().is_some());
        held.release(&lease, &ChannelStats::default());
        assert_eq!(answer.try_recv(), Ok(Ok(TAIL)));
    }

    #[tokio::test(start_paused = true)]
    async fn held_answers_are_refused_when_the_lease_runs_out() {
        let ((clocks, lease), mut held) = (lease(), HeldAnswers::default());
        lease.grant(lease.ask(), TTL);
        clocks.advance(400);
        let (to, mut condition) = oneshot::channel();
        held.send(
            &lease,
            &ChannelStats::default(),
            Answer::FailedCondition(to, Refusal::WrongKey),
        );
        tokio::join!(biased; held.decided(&lease), async { clocks.advance(2600) });
        held.release(&lease, &ChannelStats::default());
        assert_eq!(condition.try_recv(), Ok(Err(Refusal::NoLease)));
    }

    #[test]
    fn only_reads_that_are_answered_are_counted() {
        let ((clocks, lease), mut held, stats) = (lease(), HeldAnswers::default(), ChannelStats::default());
        lease.grant(lease.ask(), TTL);
        for wait_ms in [0, 400, 2600] {
            clocks.advance(wait_ms);
            let view = ReadView {
                tail: TAIL,
                trim: 0,
                trim_point: 0,
                closed_at: None,
                unflushed: Default::default(),
                tag: 1,
            };
            let frames = Arc::from([]);
            let read = Answer::Read(oneshot::channel().0, ReadReply::Frames { frames, view });
            held.send(&lease, &stats, read);
        }
        held.release(&lease, &stats);
        assert_eq!(stats.reads_in_memory.get(), 1);
    }

    #[test]
    fn abandoned_answers_do_not_pile_up() {
        let ((clocks, lease), mut held) = (lease(), HeldAnswers::default());
        lease.grant(lease.ask(), TTL);
        clocks.advance(400);
        (0..1000).for_each(|_| drop(check_tail(&mut held, &lease)));
        assert!(held.0.len() < 10);
    }
}
