//! Carries out the decisions of [`Departures`](super::departures::Departures).

use std::time::Duration;

use millrace_api::id::{ChannelId, StreamId, StreamletId};
use millrace_metadata::command::{OfferStream, WithdrawOffer};
use millrace_raft::group::Meta;
use tokio::time::{Instant, timeout};

use super::cut::Cut;
use super::decide;
use super::departures::{Action, Lane, Progress, Ticket};
use crate::handle::ChannelHandle;
use crate::message::Request;
use crate::moving::{NO_TARGET, Order, PREPARE_MAX, not_moved};
use crate::task::{ChannelTask, Ended, JobDone};

/// How long appends wait for the new owner to confirm the cut.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// How often a move that waits for the lease looks at it. Its renewal is no event of the channel.
const LEASE_LOOKS: Duration = Duration::from_millis(100);

impl ChannelTask {
    /// Begins the move of a stream that is open here as `streamlet`.
    pub(crate) fn depart(&mut self, order: Order, streamlet: StreamletId, now: Instant) {
        let (Some(to_epoch), Some(target)) = (self.active_epoch(order.to), (self.router)(order.to)) else {
            return order.answer(Err(not_moved(NO_TARGET)));
        };
        let command = OfferStream {
            stream: order.stream,
            streamlet,
            from: self.id,
            from_epoch: self.epoch,
            to: order.to,
            to_epoch,
        };
        let ticket = self.departures.begin(order, streamlet, now);
        let meta = self.meta.clone();
        self.report(ticket, async move {
            Progress::Offered(offer(&meta, command, target).await)
        });
    }

    /// When the moves out of this channel need a turn without any event.
    pub(crate) fn departures_deadline(&self, now: Instant) -> Option<Instant> {
        let deadline = self.departures.deadline()?;
        Some(if self.lease.is_valid() {
            deadline
        } else {
            deadline.min(now + LEASE_LOOKS)
        })
    }

    /// Takes the next steps of the moves out of this channel. Call it before a flush of another kind can begin.
    pub(crate) fn advance_departures(&mut self, now: Instant) {
        if self.departures.is_empty() {
            return;
        }
        // Without a lease, the epoch may end before the move does.
        let lane = if self.may_flush_own(now) && self.lease.is_valid() {
            Lane::Free
        } else if self.state.is_flush_due(now) {
            Lane::Yielded
        } else {
            Lane::Busy
        };
        self.departures.advance(&mut self.state, lane, now);
        self.act(now);
    }

    /// `Some` if the channel cannot go on.
    pub(crate) fn departure_progressed(
        &mut self,
        ticket: Ticket,
        progress: Progress,
        now: Instant,
    ) -> Option<Ended> {
        let outcome = self.departures.progress(ticket, progress, &mut self.state, now);
        self.act(now);
        outcome.err().map(|refused| self.disowned(&refused))
    }

    fn act(&mut self, now: Instant) {
        for action in self.departures.take_actions() {
            match action {
                Action::Flush(streams, reach) => {
                    self.flush_own(&streams, reach, now);
                    self.write_chunks(now);
                }
                Action::SendCut {
                    ticket,
                    to,
                    offer,
                    cut,
                } => self.send_cut(ticket, to, offer, cut),
                Action::Complete(ticket, command) => {
                    self.carry_out();
                    let meta = self.meta.clone();
                    self.report(ticket, async move {
                        Progress::Completed(decide(&meta, *command).await.map(drop))
                    });
                }
                Action::Withdraw(ticket, command) => {
                    let meta = self.meta.clone();
                    self.report(ticket, async move {
                        Progress::Withdrawn(decide(&meta, command).await.map(|answer| answer.open))
                    });
                }
                Action::Resume(requests) => self.resume(requests, now),
            }
        }
    }

    fn send_cut(&mut self, ticket: Ticket, to: ChannelId, offer: StreamletId, cut: Box<Cut>) {
        for append in self.waiting.take_appends(ticket.stream) {
            let served = self.departures.route(Request::Append(append));
            assert!(served.is_none(), "nothing is numbered after the cut");
        }
        let target = (self.router)(to).map(|target| target.known_at(self.meta.applied_index()));
        self.report(ticket, async move {
            Progress::Confirmed(match target {
                Some(target) => ask(&target, ticket.stream, offer, Some(cut), CONFIRM_MAX).await,
                None => Err(NO_TARGET.into()),
            })
        });
    }

    fn report(&mut self, ticket: Ticket, job: impl Future<Output = Progress> + Send + 'static) {
        self.waiting
            .spawn(async move { JobDone::Departure(ticket, job.await) });
    }
}

/// Makes the offer, and waits until the new owner is ready for the cut. The command is not repeated: each copy would void
/// the offer before it.
async fn offer(meta: &Meta, command: OfferStream, target: ChannelHandle) -> Result<StreamletId, String> {
    let (stream, channel, epoch) = (command.stream, command.from, command.from_epoch);
    let offer = meta.propose(command).await.map_err(|error| error.to_string())?;
    let ready = ask(&target.known_at(offer.0), stream, offer, None, PREPARE_MAX).await;
    if ready.is_err() {
        let withdrawal = WithdrawOffer {
            stream,
            offer,
            channel,
            epoch,
        };
        // If this fails, an offer without a cut remains, which is harmless.
        drop(meta.propose(withdrawal).await);
    }
    ready.map(|()| offer)
}

async fn ask(
    target: &ChannelHandle,
    stream: StreamId,
    offer: StreamletId,
    cut: Option<Box<Cut>>,
    patience: Duration,
) -> Result<(), String> {
    let to = target.id();
    match timeout(patience, target.offer(stream, offer, cut)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(refusal)) => Err(format!("channel {to} did not accept it: {refusal}")),
        Err(_) => Err(format!(
            "channel {to} did not answer within {patience:?}; retry later"
        )),
    }
}
