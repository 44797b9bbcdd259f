//! The channel that a stream is offered to: accepts the cut, and finds out how the move ends.

use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{StreamId, StreamletId};
use millrace_metadata::command::WithdrawOffer;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{Offer, StreamRecord};
use millrace_metadata::refused::Refused;
use millrace_raft::group::Meta;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::cut::{Cut, Offered};
use super::decide;
use super::departures::CUT_MAX;
use crate::brought::Brought;
use crate::cut_mark::CutMark;
use crate::message::{Refusal, Request};
use crate::producers::ProducerState;
use crate::streamlet::StreamletStart;
use crate::task::{ChannelTask, Ended, JobDone};

/// How long the new owner waits for the decision before it withdraws the offer. The old owner gives up a little earlier.
const UNDECIDED_MAX: Duration = CUT_MAX.saturating_add(Duration::from_millis(250));
/// How long a channel that stops waits for decisions. After that, the outcome of held appends is unknown.
const STOP_MAX: Duration = Duration::from_secs(1);

/// How a move ended for its new owner.
pub enum Verdict {
    /// A state with this log index has the move, and all of the old owner's segments.
    Moved {
        log_index: u64,
    },
    Void,
    /// This owner's epoch is over, so nothing can tell it.
    Unknown(Refused),
}

impl ChannelTask {
    /// Answers the old owner of a stream that is not open here. This node's metadata are as new as the old owner's.
    pub(crate) fn take_offer(&mut self, offered: Offered, now: Instant) {
        let accepted = self.standing_offer(offered.stream, offered.offer);
        // Writers wait from the cut on, so it waits only if they would wait here too. The old owner soon gives up.
        let must_wait = match offered.cut {
            Some(_) => self.state.is_full(),
            None => self.state.must_flush_first(now),
        };
        if accepted.is_ok() && must_wait {
            return self.waiting.until_arrival(Request::Offer(offered));
        }
        let accepted = accepted.and_then(|(record, offer)| match offered.cut {
            Some(cut) => self.speculate(&record, offer, *cut, now),
            None => Ok(()),
        });
        drop(offered.reply.send(accepted));
    }

    /// The stream and its offer, if that is the one named and this owner can take it.
    fn standing_offer(&self, stream: StreamId, named: StreamletId) -> Result<(StreamRecord, Offer), Refusal> {
        let found = self.meta.state().at_once(|view| {
            let record = view.stream_by_id(stream)?;
            let offer = view.standing_offer(stream)?;
            Ok::<_, StoreError>((record.zip(offer), view.channel_phase(self.id)?))
        });
        let (found, phase) = found.map_err(|error| Refusal::Metadata(error.to_string()))?;
        let is_named = |offer: &Offer| offer.streamlet == named || planted(Bug::CutOfAnyOffer);
        let found =
            found.filter(|(_, offer)| is_named(offer) && (offer.to, offer.to_epoch) == (self.id, self.epoch));
        let found = found.ok_or_else(|| Refusal::Invalid("the offer is no longer valid".into()))?;
        if !phase.is_some_and(|phase| phase.is_open()) {
            return Err(Refusal::Invalid("the channel is closing".into()));
        }
        if self.state.is_disk_full() {
            return Err(Refusal::DiskFull);
        }
        Ok(found)
    }

    fn speculate(
        &mut self,
        record: &StreamRecord,
        offer: Offer,
        cut: Cut,
        now: Instant,
    ) -> Result<(), Refusal> {
        let (stream, open) = (record.id, record.open.ok_or(Refusal::NotHere { applied: 0 })?);
        let brought = if planted(Bug::CutWithoutWriters) {
            Brought::default()
        } else {
            Brought::of_metadata(cut.writers, cut.forgotten, now)
                .map_err(|error| Refusal::Invalid(error.to_string()))?
        };
        let start = StreamletStart {
            id: offer.streamlet,
            basin: record.basin,
            config: record.config,
            tail: cut.tail,
            flushed: cut.tail,
            fencing: cut.fencing,
            trim: cut.trim,
            forgotten: cut.forgotten,
            importing: record.is_importing(),
            has_first_append: record.has_first_append(),
            tag: record.own_tag(),
            producers: cut.producers.as_deref().map(ProducerState::flushed),
        };
        let mark = CutMark {
            streamlet: open.streamlet,
            epoch: offer.from_epoch,
        };
        self.state
            .speculate(stream, start, brought.writers, cut.spare, mark, now);
        let withdrawal = WithdrawOffer {
            stream,
            offer: offer.streamlet,
            channel: self.id,
            epoch: self.epoch,
        };
        let (meta, stop) = (self.meta.clone(), self.stop.clone());
        self.waiting
            .spawn(async move { JobDone::Arrival(stream, verdict(&meta, withdrawal, &stop).await) });
        Ok(())
    }

    /// `Some` if the channel cannot go on.
    pub(crate) fn arrival_decided(
        &mut self,
        stream: StreamId,
        verdict: Verdict,
        now: Instant,
    ) -> Option<Ended> {
        let ended = self.apply_verdict(stream, verdict);
        if ended.is_none() {
            self.go_on_with_arrived(now);
        }
        ended
    }

    fn apply_verdict(&mut self, stream: StreamId, verdict: Verdict) -> Option<Ended> {
        match verdict {
            Verdict::Moved { log_index } => {
                self.state.opened(stream, log_index, Instant::now());
                // Changes before the move were announced to the old owner.
                match self.record(stream) {
                    Ok(Some(record)) if record.deletion.is_none() => {
                        self.state.refresh(stream, record.config, record.trim);
                    }
                    Ok(_) => self.state.close(stream),
                    Err(error) => return Some(Ended::Unflushable(error.to_string())),
                }
            }
            Verdict::Void => {
                self.state.voided(stream);
                for append in self.waiting.take_appends(stream) {
                    Request::Append(append).refuse(Refusal::NotHere { applied: 0 });
                }
            }
            Verdict::Unknown(refused) => return Some(self.disowned(&refused)),
        }
        None
    }

    /// For a channel that stops and whose chunks are all durable: gives the held appends a definite answer if it can.
    pub(crate) async fn settle_arrivals(&mut self) {
        let until = Instant::now() + STOP_MAX;
        while self.state.has_undecided()
            && let Ok(Some(done)) = timeout_at(until, self.waiting.next_job()).await
        {
            if let JobDone::Arrival(stream, verdict) = done
                && self.apply_verdict(stream, verdict).is_some()
            {
                break;
            }
        }
        self.carry_out();
    }
}

/// Waits until this node's metadata show the move. If they do not in time, or the channel stops, the withdrawal decides.
async fn verdict(meta: &Meta, withdrawal: WithdrawOffer, stop: &CancellationToken) -> Verdict {
    let (stream, offer) = (withdrawal.stream, withdrawal.offer);
    let seen = tokio::select! {
        biased;
        seen = moved_at(meta, stream, offer) => seen,
        () = stop.cancelled() => None,
        () = sleep(UNDECIDED_MAX) => None,
    };
    if let Some(log_index) = seen {
        return Verdict::Moved { log_index };
    }
    match decide(meta, withdrawal).await {
        Ok(answer) if answer.open == Some(offer) => Verdict::Moved {
            log_index: answer.log_index,
        },
        Ok(_) => Verdict::Void,
        Err(refused) => Verdict::Unknown(refused),
    }
}

/// The log index at which the offered streamlet is seen open. `None` once the offer does not seem to stand, which proves
/// nothing, or if the metadata cannot be read.
async fn moved_at(meta: &Meta, stream: StreamId, offer: StreamletId) -> Option<u64> {
    loop {
        let seen = meta.state().at_once(|view| {
            let open = view.stream_by_id(stream)?.and_then(|record| record.open);
            Ok::<_, StoreError>((open, view.standing_offer(stream)?, view.applied_index()?))
        });
        let (open, standing, applied) = seen.ok()?;
        if open?.streamlet == offer {
            return Some(applied);
        }
        if standing?.streamlet != offer {
            return None;
        }
        meta.wait_applied(applied + 1).await.ok()?;
    }
}
