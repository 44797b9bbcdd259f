//! The inputs of a session that are not acknowledged, and which of them may be sent again. Plain state.

use std::collections::VecDeque;

use bytes::Bytes;
use millrace_api::id::{StreamId, WriterId};
use millrace_api::position::SeqNum;
use tokio::time::Instant;

use crate::channel::handle::{ChannelHandle, Pending};
use crate::channel::message::{AppendAck, Refusal, SessionGate, Source};
use crate::channel::writers::WriterInput;
use crate::error::ServiceError;
use crate::frontend::service::refusal_error;
use crate::traces::Span;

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

/// Who numbers the inputs.
pub(super) enum Numbering {
    /// Nobody: there is no other owner to send them to.
    None,
    /// The session itself.
    Own { writer: Writer, opened: Instant },
    /// Whoever submits them.
    Callers,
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
    /// How many of them, from the front, a former owner may have applied.
    pub maybe_applied: usize,
}

pub(super) struct Input {
    pub number: Option<WriterInput>,
    /// To be sent again, encrypted if the stream is; empty where inputs have no number.
    pub bytes: Bytes,
    /// Taken by whoever waits for it.
    pub reply: Option<Pending<AppendAck>>,
    /// It was sent again before an earlier sending was answered, which may be on its way for any time.
    pub may_still_arrive: bool,
    /// Of the whole append, if it is traced.
    pub span: Option<Box<Span>>,
}

impl Input {
    pub fn sent_again(&mut self, reply: Pending<AppendAck>) {
        self.may_still_arrive |= self.reply.replace(reply).is_some();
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
        Some(WriterInput {
            writer: writer.id,
            opened_at: writer.opened_at,
            number,
            acked_through: self.acked_through,
        })
    }

    /// Goes on under another writer, whose first inputs are those that are under way.
    pub fn number_anew(&mut self, writer: Writer, opened: Instant) {
        self.numbering = Numbering::Own { writer, opened };
        (self.next, self.acked_through) = (1, 0);
        for index in 0..self.inputs.len() {
            self.inputs[index].number = self.next_number();
        }
    }

    pub fn submitted(&mut self, input: Input) {
        if self.inputs.capacity() == 0 {
            // Of most sessions there is one at a time.
            self.inputs.reserve_exact(1);
        }
        self.inputs.push_back(input);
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
        self.maybe_applied = self.maybe_applied.saturating_sub(1);
        if let Some(number) = input.and_then(|input| input.number) {
            self.acked_through = number.number;
        }
    }

    /// The oldest input was refused. If it was refused for sure, nothing behind it was applied either: its number is
    /// missing.
    pub fn note(&mut self, refused: &Refusal) {
        if *refused == Refusal::Unknown {
            self.maybe_applied = self.inputs.len();
        }
    }

    /// Whether everything under way can be sent to the next owner after the oldest input was refused like that.
    pub fn can_be_sent_again(&self, refused: &Refusal) -> bool {
        let numbered = self.inputs.front().is_some_and(|input| input.number.is_some());
        numbered && (refused.is_elsewhere() || *refused == Refusal::Unknown)
    }

    /// Whether everything under way can be sent under another writer. An owner forgets writers when their stream rests or has
    /// very many, and cannot know what the session does: that each sending of the oldest input was refused. So neither that
    /// nor any behind it will ever be applied under this writer.
    pub fn can_be_numbered_anew(&self, refused: &Refusal) -> bool {
        *refused == Refusal::WriterUnknown
            && matches!(self.numbering, Numbering::Own { .. })
            && self.maybe_applied == 0
            && self.inputs.front().is_some_and(|input| !input.may_still_arrive)
    }

    /// The failure of the first input, which must not promise that nothing was applied when a former owner may have
    /// applied it. An owner that judged the input knows better: it has the former one's frames.
    pub fn honest(&self, error: ServiceError) -> ServiceError {
        let unjudged = matches!(&error, ServiceError::Code { code, .. } if code.retryable());
        if self.maybe_applied > 0 && unjudged {
            refusal_error(Refusal::Unknown)
        } else {
            error
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::error::ErrorCode;
    use millrace_api::id::ChannelId;

    use super::*;

    /// Inputs 1 to `count` of a writer, sent to somebody who does not answer.
    fn sent(count: u64) -> UnderWay {
        let number = |number| WriterInput {
            writer: WriterId(7),
            opened_at: 0,
            number,
            acked_through: 0,
        };
        let input = |at| Input {
            number: Some(number(at)),
            bytes: Bytes::new(),
            reply: None,
            may_still_arrive: false,
            span: None,
        };
        UnderWay {
            channel: ChannelHandle::new(ChannelId(1)).0,
            gate: SessionGate::default(),
            numbering: Numbering::Callers,
            next: 1,
            acked_through: 0,
            inputs: (1..=count).map(input).collect(),
            maybe_applied: 0,
        }
    }

    fn goes_on(under_way: &mut UnderWay, refused: &Refusal) -> bool {
        under_way.note(refused);
        under_way.can_be_sent_again(refused)
    }

    fn code(error: &ServiceError) -> ErrorCode {
        match error {
            ServiceError::Code { code, .. } => *code,
            other => panic!("{other}"),
        }
    }

    #[test]
    fn what_a_former_owner_may_have_applied_is_never_said_not_to_have_happened() {
        let mut under_way = sent(2);
        assert!(goes_on(&mut under_way, &Refusal::Unknown));
        for _ in 0..2 {
            // The next owner refuses without having looked.
            assert!(goes_on(&mut under_way, &Refusal::Stopped));
            let told = under_way.honest(refusal_error(Refusal::Stopped));
            assert!(code(&told).may_have_happened(), "{told}");
            under_way.acknowledged();
        }
        under_way.inputs = sent(1).inputs;
        let told = under_way.honest(refusal_error(Refusal::Stopped));
        assert_eq!(code(&told), ErrorCode::HotServer, "sent to one owner alone");
    }

    #[test]
    fn an_owner_that_judged_an_input_is_believed() {
        let mut under_way = sent(1);
        assert!(goes_on(&mut under_way, &Refusal::Unknown));
        let refused = Refusal::SeqNumMismatch { next: 3 };
        assert!(!goes_on(&mut under_way, &refused));
        let told = under_way.honest(refusal_error(refused));
        assert_eq!(told, ServiceError::SeqNumMismatch { next: 3 });
    }

    fn writer(id: u64) -> Writer {
        Writer {
            id: WriterId(id),
            stream: StreamId(1),
            opened_at: 10 * id,
        }
    }

    /// As `sent`, by a session that numbers its inputs itself.
    fn own(count: u64) -> UnderWay {
        let mut under_way = sent(count);
        under_way.number_anew(writer(7), Instant::now());
        under_way
    }

    #[test]
    fn what_a_forgotten_writer_has_under_way_are_the_first_inputs_of_the_next() {
        let mut under_way = own(3);
        under_way.acknowledged();
        assert!(under_way.can_be_numbered_anew(&Refusal::WriterUnknown));
        assert!(!under_way.can_be_numbered_anew(&Refusal::Stopped));
        under_way.number_anew(writer(8), Instant::now());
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
        assert!(
            !sent(1).can_be_numbered_anew(&forgotten),
            "the numbers are the caller's"
        );

        let mut unknown = own(1);
        assert!(goes_on(&mut unknown, &Refusal::Unknown));
        assert!(!unknown.can_be_numbered_anew(&forgotten));

        // The first is refused, and both are sent again before the second is answered.
        let reply = || tokio::sync::oneshot::channel().1;
        let mut overtaken = own(2);
        overtaken.inputs[1].reply = Some(reply());
        assert!(goes_on(&mut overtaken, &Refusal::Stopped));
        for input in &mut overtaken.inputs {
            input.sent_again(reply());
        }
        assert!(overtaken.can_be_numbered_anew(&forgotten));
        overtaken.acknowledged();
        assert!(!overtaken.can_be_numbered_anew(&forgotten));
    }

    #[test]
    fn nothing_may_be_applied_after_a_refusal() {
        let mut under_way = sent(3);
        assert!(goes_on(&mut under_way, &Refusal::NotHere { applied: 0 }));
        let told = under_way.honest(refusal_error(Refusal::Stopped));
        assert!(!code(&told).may_have_happened());
    }
}
