//! The inputs of a session that are not acknowledged, and which of them may be sent again. Plain state.

use std::collections::VecDeque;

use bytes::Bytes;
use millrace_api::error::ErrorCode;
use millrace_api::id::{StreamId, WriterId};
use millrace_api::position::SeqNum;
use millrace_server_base::error::ServiceError;
use millrace_server_base::traces::Span;
use millrace_server_channel::handle::ChannelHandle;
use millrace_server_channel::message::{Refusal, SessionGate, Source};
use millrace_server_channel::writers::WriterInput;
use tokio::time::Instant;

use super::attempts::{Attempts, NotApplied};

/// Who numbers the inputs of a session, from 1 and without gap. As long as the writer is known, an input that is
/// submitted again under its number is not applied again but answered as the first time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Writer {
    pub id: WriterId,
    /// The creation of the stream that the writer was opened on.
    pub stream: StreamId,
    /// The stream's durable tail then.
    pub opened_at: SeqNum,
}

impl Writer {
    /// Its input with this number. Acknowledgements up to `acked_through` are not asked for again.
    pub fn input(&self, number: u64, acked_through: u64) -> WriterInput {
        WriterInput {
            writer: self.id,
            opened_at: self.opened_at,
            number,
            acked_through,
        }
    }
}

/// Who numbers the inputs.
pub(super) enum Numbering {
    /// Nobody: there is no other owner to send them to.
    None,
    /// The session itself.
    Own { writer: Writer, opened: Instant },
    /// Whoever submits them.
    Callers {
        /// The writer had an earlier session, in which any input may have been applied.
        resumed: bool,
    },
}

/// What was submitted and is not acknowledged.
pub(super) struct UnderWay {
    pub channel: ChannelHandle,
    pub gate: SessionGate,
    pub numbering: Numbering,
    /// The number of the session's own next input.
    pub next: u64,
    pub acked_through: u64,
    pub inputs: VecDeque<Input>,
}

pub(super) struct Input {
    pub number: Option<WriterInput>,
    /// To be sent again, encrypted if the stream is; empty where inputs have no number.
    pub bytes: Bytes,
    pub attempts: Attempts,
    /// Of the whole append, if it is traced.
    pub span: Option<Box<Span>>,
}

/// The error that ends a session. Only [`UnderWay::failure`] makes one, so it says "not applied" only with proof.
pub(super) struct Failure(ServiceError);

impl From<Failure> for ServiceError {
    fn from(failure: Failure) -> Self {
        failure.0
    }
}

impl UnderWay {
    pub fn source(&self, number: Option<WriterInput>) -> Source {
        match number {
            Some(number) => Source::Writer(self.gate.clone(), number),
            None => Source::Session(self.gate.clone()),
        }
    }

    /// The number of the session's next input, if it numbers them.
    pub fn next_number(&mut self) -> Option<WriterInput> {
        let Numbering::Own { writer, .. } = &self.numbering else {
            return None;
        };
        let number = self.next;
        self.next += 1;
        Some(writer.input(number, self.acked_through))
    }

    /// Goes on under another writer, whose first inputs are those that are under way. If there are any, this needs proof
    /// that the oldest is never applied under its present number.
    pub fn number_anew(&mut self, writer: Writer, opened: Instant, oldest: Option<NotApplied>) {
        match oldest {
            Some(proof) => self
                .inputs
                .iter_mut()
                .for_each(|input| input.attempts.void(&proof)),
            None => assert!(self.inputs.is_empty(), "an input in doubt keeps its number"),
        }
        self.numbering = Numbering::Own { writer, opened };
        (self.next, self.acked_through) = (1, 0);
        for index in 0..self.inputs.len() {
            self.inputs[index].number = self.next_number();
        }
    }

    /// Makes room for so many more inputs.
    pub fn reserve(&mut self, inputs: usize) {
        if self.inputs.capacity() == 0 {
            // Most sessions have one at a time.
            self.inputs.reserve_exact(inputs);
        }
    }

    /// Turns to the stream's next channel. Returns the index of the input with this number: it and all later ones have to be
    /// sent again. Does nothing for the oldest input, whose refusal is about to be seen.
    pub fn redirect(&mut self, number: u64, channel: ChannelHandle) -> Option<usize> {
        let is_it = |input: &Input| input.number.is_some_and(|it| it.number == number);
        let first = self.inputs.iter().position(is_it).filter(|first| *first > 0)?;
        (self.channel, self.gate) = (channel, SessionGate::default());
        for input in self.inputs.range_mut(first..) {
            input.attempts.supersede();
        }
        Some(first)
    }

    pub fn acknowledged(&mut self) {
        let mut input = self.inputs.pop_front();
        if let Some(span) = input.as_mut().and_then(|input| input.span.take()) {
            span.answered(None);
        }
        if self.inputs.is_empty() {
            // Sessions that send one input at a time are many.
            self.inputs = VecDeque::new();
        }
        if let Some(number) = input.and_then(|input| input.number) {
            self.acked_through = number.number;
        }
    }

    /// The latest attempt with the oldest input was refused.
    pub fn note(&mut self, refused: &Refusal) {
        if let Some(oldest) = self.inputs.front_mut() {
            oldest.attempts.refused(refused);
        }
    }

    /// Proof for the oldest input. It covers all later ones: none of them is applied before the oldest.
    fn not_applied(&mut self) -> Option<NotApplied> {
        self.inputs.front_mut()?.attempts.not_applied()
    }

    /// Whether everything under way can be sent to the next owner after the oldest input was refused like that.
    pub fn can_be_sent_again(&self, refused: &Refusal) -> bool {
        let numbered = self.inputs.front().is_some_and(|input| input.number.is_some());
        numbered && (refused.is_elsewhere() || *refused == Refusal::Unknown)
    }

    /// Whether everything under way can be sent under another writer. An owner forgets writers when their stream rests or has
    /// very many, and cannot know what the session does: that each sending of the oldest input was refused. So neither that
    /// nor any behind it will ever be applied under this writer.
    pub fn can_be_numbered_anew(&mut self, refused: &Refusal) -> Option<NotApplied> {
        let is_own = matches!(self.numbering, Numbering::Own { .. });
        self.not_applied()
            .filter(|_| is_own && *refused == Refusal::WriterUnknown)
    }

    /// What the client is told when the oldest input fails with `error`.
    pub fn failure(&mut self, error: ServiceError) -> Failure {
        // The client of a resumed session knows which inputs it has sent before. But once one of those is applied, new
        // ones can follow it. That is ruled out only if an owner has judged the oldest input to be the writer's next.
        let is_judged = matches!(
            error,
            ServiceError::FencingTokenMismatch { .. }
                | ServiceError::SeqNumMismatch { .. }
                | ServiceError::StreamClosed
                | ServiceError::Code {
                    code: ErrorCode::Invalid,
                    ..
                }
        );
        let is_resumed = matches!(self.numbering, Numbering::Callers { resumed: true });
        let proof = self.not_applied().filter(|_| is_judged || !is_resumed);
        if let Some(oldest) = self.inputs.front_mut() {
            oldest.attempts.give_up();
        }
        if proof.is_some() || error.may_have_happened() {
            return Failure(error);
        }
        let message = format!(
            "an earlier attempt of this append may have been applied; the latest attempt failed with: {error}"
        );
        Failure(ServiceError::new(ErrorCode::Other, message))
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::durable::{Declined, Reason};
    use millrace_api::id::ChannelId;
    use millrace_server_channel::message::AppendAck;
    use tokio::sync::oneshot;

    use super::super::attempts::Next;
    use super::*;
    use crate::operations::refusal_error;

    type Reply = oneshot::Sender<Result<AppendAck, Refusal>>;

    /// Inputs 1 to `count` of a writer, and the ways to answer their first attempts.
    fn sent(count: u64) -> (UnderWay, Vec<Reply>) {
        let mut under_way = UnderWay {
            channel: ChannelHandle::new(ChannelId(1)).0,
            gate: SessionGate::default(),
            numbering: Numbering::Own {
                writer: writer(7),
                opened: Instant::now(),
            },
            next: 1,
            acked_through: 0,
            inputs: VecDeque::new(),
        };
        let submit = |_| {
            let (reply, pending) = oneshot::channel();
            let number = under_way.next_number();
            under_way.inputs.push_back(Input {
                number,
                bytes: Bytes::new(),
                attempts: Attempts::first(pending),
                span: None,
            });
            reply
        };
        let replies = (0..count).map(submit).collect();
        (under_way, replies)
    }

    #[test]
    fn a_redirect_leaves_the_earlier_inputs_with_the_old_owner() {
        let (mut under_way, _replies) = sent(3);
        let to = || ChannelHandle::new(ChannelId(2)).0;
        assert_eq!(under_way.redirect(1, to()), None, "the oldest");
        assert_eq!(under_way.channel.id(), ChannelId(1));
        under_way.gate.close();
        assert_eq!(under_way.redirect(2, to()), Some(1));
        assert!(under_way.channel.id() == ChannelId(2) && !under_way.gate.is_closed());
        assert!(
            under_way.inputs[2].attempts.not_applied().is_none(),
            "the old owner has not answered it"
        );
        let awaited = under_way.inputs.iter_mut();
        let awaited = awaited.map(|input| matches!(input.attempts.next(), Next::Await(_)));
        assert!(awaited.eq([true, false, false]));
    }

    fn writer(id: u64) -> Writer {
        Writer {
            id: WriterId(id),
            stream: StreamId(1),
            opened_at: 10 * id,
        }
    }

    fn send_again(under_way: &mut UnderWay) -> Vec<Reply> {
        let again = |input: &mut Input| {
            let (reply, pending) = oneshot::channel();
            input.attempts.sent_again(pending);
            reply
        };
        under_way.inputs.iter_mut().map(again).collect()
    }

    /// What the client hears if the session ends because the oldest input is refused like this.
    fn told(under_way: &mut UnderWay, refused: Refusal) -> ServiceError {
        under_way.note(&refused);
        under_way.failure(refusal_error(refused)).into()
    }

    fn refusals() -> [Refusal; 7] {
        [
            Refusal::Stopped,
            Refusal::Full,
            Refusal::NotFound,
            Refusal::Deleting,
            Refusal::SeqNumMismatch { next: 3 },
            Refusal::Invalid("no".into()),
            Refusal::Declined(Declined {
                reason: Reason::Closed,
                end: 0,
                is_closed: true,
            }),
        ]
    }

    #[test]
    fn a_refusal_of_every_attempt_is_passed_on() {
        for refused in refusals() {
            let (mut under_way, _first) = sent(3);
            under_way.note(&Refusal::NotHere { applied: 0 });
            let _second = send_again(&mut under_way);
            assert_eq!(told(&mut under_way, refused.clone()), refusal_error(refused));
        }
    }

    #[test]
    fn what_a_former_owner_may_have_applied_is_never_said_not_to_have_happened() {
        for refused in refusals() {
            let (mut under_way, mut first) = sent(2);
            first.pop().unwrap().send(Err(Refusal::Unknown)).unwrap();
            under_way.note(&Refusal::Unknown);
            assert!(under_way.can_be_sent_again(&Refusal::Unknown));
            let _second = send_again(&mut under_way);
            for _ in 0..2 {
                let told = told(&mut under_way, refused.clone());
                assert!(told.may_have_happened(), "{told}");
                under_way.acknowledged();
            }
        }
    }

    #[test]
    fn an_input_that_was_sent_again_is_in_doubt_until_it_is_answered() {
        let (mut under_way, _first) = sent(2);
        under_way.note(&Refusal::NotHere { applied: 0 });
        let _second = send_again(&mut under_way);
        let no_room = ServiceError::new(ErrorCode::HotServer, "no room");
        assert!(ServiceError::from(under_way.failure(no_room)).may_have_happened());
    }

    /// Its first attempt follows the second attempt of the input before it, and is applied.
    #[test]
    fn an_input_whose_first_attempt_is_unanswered_is_in_doubt() {
        let (mut under_way, _first) = sent(2);
        under_way.note(&Refusal::Unreachable);
        let _second = send_again(&mut under_way);
        under_way.acknowledged();
        assert!(told(&mut under_way, Refusal::Full).may_have_happened());
        assert!(under_way.can_be_numbered_anew(&Refusal::WriterUnknown).is_none());
    }

    #[test]
    fn a_resumed_session_passes_on_only_what_an_owner_has_judged() {
        for refused in refusals() {
            let (mut under_way, _first) = sent(2);
            under_way.numbering = Numbering::Callers { resumed: true };
            let is_judged =
                refused.is_condition() || matches!(refused, Refusal::Invalid(_) | Refusal::Declined(_));
            assert_eq!(told(&mut under_way, refused).may_have_happened(), !is_judged);
        }
    }

    #[test]
    fn what_a_forgotten_writer_has_under_way_are_the_first_inputs_of_the_next() {
        let (mut under_way, _first) = sent(3);
        under_way.acknowledged();
        under_way.note(&Refusal::WriterUnknown);
        assert!(under_way.can_be_numbered_anew(&Refusal::Stopped).is_none());
        let proof = under_way.can_be_numbered_anew(&Refusal::WriterUnknown);
        assert!(proof.is_some());
        under_way.number_anew(writer(8), Instant::now(), proof);
        let mut numbers: Vec<_> = under_way.inputs.iter().map(|input| input.number).collect();
        numbers.push(under_way.next_number());
        let expected = [1, 2, 3].map(|number| {
            Some(WriterInput {
                writer: WriterId(8),
                opened_at: 80,
                number,
                acked_through: 0,
            })
        });
        assert_eq!(numbers, expected);
    }

    #[test]
    fn nothing_gets_another_number_that_may_be_applied_under_the_one_it_has() {
        let forgotten = Refusal::WriterUnknown;
        let (mut callers, _first) = sent(1);
        callers.numbering = Numbering::Callers { resumed: false };
        callers.note(&forgotten);
        assert!(callers.can_be_numbered_anew(&forgotten).is_none());

        let (mut unknown, _first) = sent(1);
        unknown.note(&Refusal::Unknown);
        let _second = send_again(&mut unknown);
        unknown.note(&forgotten);
        assert!(unknown.can_be_numbered_anew(&forgotten).is_none());
    }
}
