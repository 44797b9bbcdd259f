//! Carries out orders to move a stream below cluster version 3.
//!
//! ```text
//!  prepare ─────────────► freeze ───────────► ask ──┬─ moved ───► whoever waits is sent to the new owner
//!  all is served. What    appends wait if     all   └─ refused ─► serve
//!  is too much to go      there still is      waits
//!  along is flushed       too much
//! ```
//!
//! - The command has all that the new owner needs: the stream's newest records, which are in no segment or not even durable
//!   yet, and what is known of its writers. See `brought`. Writers wait for no chunk, and for a flush only if more came
//!   during the last one than may go along.
//! - Nothing of the stream is answered from the question until its outcome is known: the new owner may serve by then. Only
//!   appends are acknowledged that were numbered before, when their chunk is durable: they are there wherever the stream is.
//! - One stream of a channel moves at a time. If a step takes too long before the question, the stream stays.
//!
//! The rules and what happens without each: `millrace-model moves`.

use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{StreamId, StreamletId};
use millrace_api::position::SeqNum;
use millrace_metadata::command::MoveStream;
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use tokio::time::Instant;

use crate::message::{Append, Refusal, Request};
use crate::moving::{Moved, NO_TARGET, Order, PREPARE_MAX, not_moved};
use crate::task::{ChannelTask, Ended, JobDone, RETRY_PAUSE};

/// How long appends may wait before the group is asked. Writers with a window of a second hardly notice.
const FREEZE_MAX: Duration = Duration::from_secs(1);

/// The move under way, if there is one.
#[derive(Default)]
pub struct Moving(Option<UnderWay>);

struct UnderWay {
    order: Order,
    step: Step,
}

enum Step {
    Prepare {
        until: Instant,
        /// The stream's last trim is not in force for everybody until then. The new owner would not know that.
        spares: Option<Instant>,
        /// If the stream is too much to go along, what is below has to be in segments before appends wait.
        flushed: SeqNum,
    },
    Freeze {
        since: Instant,
        held: Vec<Append>,
    },
    Ask {
        since: Instant,
        /// As the stream is open here.
        streamlet: StreamletId,
    },
}

/// What the group has said about a move.
pub type Decided = Result<(), Refused>;

impl Moving {
    /// Begins to move a stream that ends at `tail`.
    pub(crate) fn begin(&mut self, order: Order, tail: SeqNum, now: Instant) {
        let step = Step::Prepare {
            until: now + PREPARE_MAX,
            spares: None,
            flushed: tail,
        };
        self.0 = Some(UnderWay { order, step });
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.0.is_some()
    }

    pub fn is_of(&self, stream: StreamId) -> bool {
        self.0.as_ref().is_some_and(|it| it.order.stream == stream)
    }

    /// Keeps an append that has to wait for the outcome; gives back all others.
    pub fn hold(&mut self, append: Append) -> Option<Append> {
        match &mut self.0 {
            Some(UnderWay {
                order,
                step: Step::Freeze { held, .. },
            }) if order.stream == append.stream => held.push(append),
            _ => return Some(append),
        }
        None
    }

    fn holds(&self) -> bool {
        let step = self.0.as_ref().map(|it| &it.step);
        matches!(step, Some(Step::Freeze { .. }))
    }

    /// When the step has taken too long.
    pub fn deadline(&self) -> Option<Instant> {
        match &self.0.as_ref()?.step {
            Step::Prepare { until, spares, .. } => Some(spares.map_or(*until, |spares| spares.min(*until))),
            Step::Freeze { since, .. } => Some(*since + FREEZE_MAX),
            // Only the group's answer ends it.
            Step::Ask { .. } => None,
        }
    }

    /// Ends with the channel. Returns the appends that waited.
    pub fn end(&mut self) -> Vec<Append> {
        match self.0.take() {
            Some(UnderWay {
                step: Step::Freeze { held, .. },
                ..
            }) => held,
            _ => Vec::new(),
        }
    }
}

impl ChannelTask {
    /// Takes the next step of a move, if its time has come.
    pub(crate) fn move_on(&mut self, now: Instant) {
        let Some(UnderWay { order, step }) = &mut self.moving.0 else {
            return;
        };
        if matches!(step, Step::Ask { .. }) {
            return;
        }
        let stream = order.stream;
        let Some(streamlet) = self.state.streamlet(stream).filter(|it| !it.closing) else {
            return self.stay(Refusal::Deleting, now);
        };
        let is_durable = streamlet.is_durable();
        let may_leave = self.state.may_leave(stream);
        let spared = self.state.spares_until(stream, now);
        if let Step::Prepare { until, spares, .. } = step {
            *spares = spared;
            if spared.is_some() && now < *until {
                return;
            }
        }
        match step {
            _ if (is_durable || may_leave) && spared.is_some() => {
                return self.stay(
                    not_moved("its newest records were just trimmed; retry later"),
                    now,
                );
            }
            Step::Prepare { flushed, .. } if may_leave || streamlet.flushed().seq_num >= *flushed => {
                order.trace.freeze();
                *step = Step::Freeze {
                    since: now,
                    held: self.waiting.take_appends(stream),
                };
                return self.move_on(now);
            }
            Step::Freeze { .. } if may_leave => return self.ask_to_move(now),
            _ => {}
        }
        if self.moving.deadline().is_some_and(|until| until <= now) {
            return self.stay(
                not_moved("timed out waiting for its records to be stored; retry later"),
                now,
            );
        }
        if self.moving.holds() && !is_durable {
            self.write_all();
        } else {
            self.state.flush_soon(stream);
        }
    }

    /// Whether a stream may leave in a moment with what chunks have of it: once it is durable, it is known whether a flush is
    /// needed.
    pub(crate) fn is_about_to_ask(&self) -> bool {
        let stream = self.moving.0.as_ref().map(|it| it.order.stream);
        let streamlet = stream.and_then(|stream| self.state.streamlet(stream));
        self.moving.holds() && streamlet.is_some_and(|streamlet| !streamlet.is_durable())
    }

    /// The stream can go as it is: proposes the move.
    fn ask_to_move(&mut self, now: Instant) {
        // Before anybody else can answer for the stream.
        self.carry_out();
        let Some(UnderWay { mut order, step }) = self.moving.0.take() else {
            return;
        };
        let Some(to_epoch) = self.active_epoch(order.to) else {
            self.moving.0 = Some(UnderWay { order, step });
            return self.stay(not_moved(NO_TARGET), now);
        };
        let (Step::Freeze { since, held }, Some(leaving)) = (step, self.state.leaves(order.stream)) else {
            return;
        };
        let left = leaving.start;
        let command = MoveStream {
            stream: order.stream,
            streamlet: left.id,
            from: self.id,
            from_epoch: self.epoch,
            to: order.to,
            to_epoch,
            tail: left.tail,
            fencing: left.fencing,
            trim: left.trim,
            forgotten: left.forgotten,
            frames: leaving.frames,
        };
        let waiting = held.into_iter().map(Request::Append);
        let waiting = waiting
            .chain(leaving.waiting.into_iter().map(Request::Read))
            .collect();
        self.waiting
            .park(order.stream, waiting, propose(self.meta.clone(), command));
        order.trace.commit();
        let step = Step::Ask {
            since,
            streamlet: left.id,
        };
        self.moving.0 = Some(UnderWay { order, step });
    }

    /// The group has decided. `Some` if the channel cannot go on.
    pub(crate) fn move_decided(&mut self, decided: Decided, now: Instant) -> Option<Ended> {
        let Some(UnderWay {
            order,
            step: Step::Ask { since, streamlet },
        }) = self.moving.0.take()
        else {
            return None;
        };
        let stream = order.stream;
        // An earlier copy of the command may have been taken. This node's state has the refusal, and what was before it.
        let record = match self.record(stream) {
            Ok(record) => record,
            Err(error) => return Some(Ended::Unflushable(error.to_string())),
        };
        let open = record.and_then(|record| record.open);
        let stays = open.is_some_and(|open| open.channel == self.id && open.streamlet == streamlet);
        let answer = match decided {
            // The group knows another end of the stream than this owner.
            Err(refused @ (Refused::NotFlushed | Refused::Invalid(_))) if stays => {
                return Some(Ended::Unflushable(refused.to_string()));
            }
            Err(refused) if stays => {
                self.state.stays(stream, now);
                Err(not_moved(&refused.to_string()))
            }
            // An earlier copy may have moved it, and others have moved it on.
            Err(_) if open.is_none_or(|open| open.channel != order.to) => {
                self.state.has_left(stream);
                Err(Refusal::Unknown)
            }
            _ => {
                if planted(Bug::AnsweredAfterMove) {
                    self.state.stays(stream, now);
                } else {
                    self.state.has_left(stream);
                }
                Ok(Moved {
                    stood_still: now - since,
                })
            }
        };
        order.answer(answer);
        self.go_on_with(stream, now);
        None
    }

    /// Gives the move up. The appends that waited come before all later ones.
    fn stay(&mut self, why: Refusal, now: Instant) {
        let Some(UnderWay { order, step }) = self.moving.0.take() else {
            return;
        };
        if let Step::Freeze { held, .. } = step {
            for append in held {
                self.waiting.queue(append, now);
            }
            self.go_on(now);
        }
        order.answer(Err(why));
    }
}

/// Proposes the same command until the group has decided it: only that says who answers for the stream. A group that
/// never answers has stopped, and the node with it.
async fn propose(meta: Meta, command: MoveStream) -> JobDone {
    loop {
        let decided = match meta.propose(command.clone()).await {
            Ok(_) => Ok(()),
            Err(MetaError::Refused(refused)) => Err(refused),
            Err(_) if planted(Bug::MoveForgotten) => Err(Refused::StreamletNotOpen(command.streamlet)),
            Err(_) => {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        return JobDone::Moved(decided);
    }
}
