//! A session at the tail of its stream, where most sessions are most of the time.
//!
//! One that wants all that comes, for ever, is there like every other: it is sent what was written down for all. Readers
//! of encrypted streams get it each for themselves, because each has a key of its own; so do those whose reads are limited.

use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use millrace_api::read::Seek;

use super::{Extent, FirstRecord, Phase, ReadSession, Source, is_after_loss};
use crate::operations::fan_out::Asked;
use crate::operations::fan_out::encoded::{Form, SharedBatch};
use crate::operations::types::RecordBatch;

impl ReadSession {
    /// Whether the session waits with all others for the next record.
    pub fn is_at_tail(&self) -> bool {
        self.extent == Extent::Endless
            && self.key.is_none()
            && self.renewal.is_none()
            && self.read_limits().is_none()
            && self.phase == Phase::Following
            && self.frames.is_empty()
            && !matches!(
                self.source,
                Source::Stored(_) | Source::Asked(Asked::Detached(_) | Asked::Refused(_))
            )
            && self.search.is_none()
            && self.confirming.is_none()
            && !self.uses_memory()
    }

    /// Passes the next records of a session [at the tail](Self::is_at_tail) to `deliver`. One session's `encode` serves all
    /// with the same `form`. Returns `false` if it declines, or if there is other work for [`next`](Self::next).
    pub fn poll_at_tail(
        &mut self,
        cx: &mut Context<'_>,
        form: Form,
        mut encode: impl FnMut(RecordBatch) -> Option<Vec<Bytes>>,
        mut deliver: impl FnMut(&SharedBatch),
    ) -> Poll<bool> {
        let (Seek::SeqNum(seq_num), None) = (self.seek, self.read_limits()) else {
            return Poll::Ready(false);
        };
        if let Source::Unknown = self.source {
            self.resolved.dormant = None;
            let (channel, stream) = (&self.resolved.channel, self.resolved.stream);
            self.source = Source::Asked(self.frontend.followed.wait(channel, stream, seq_num));
        }
        let Source::Asked(asked) = &mut self.source else {
            return Poll::Ready(false);
        };
        if let Poll::Ready(answered) = asked.poll_answered(cx) {
            if let Some(Err(refusal)) = answered.as_ref().map(|it| &it.reply) {
                // Asking the same owner again would wait again, if it is silent.
                self.source = Source::Asked(Asked::Refused(refusal.clone()));
                return Poll::Ready(false);
            }
            self.source = Source::Unknown;
            let frontend = &self.frontend;
            // Without memory for a shared reply, each session reads by itself, within its own share.
            let encode = |batch| {
                let mut chunks = encode(batch)?;
                frontend.hold_for_followers(&mut chunks).then_some(chunks)
            };
            let written = answered
                .as_ref()
                .and_then(|answered| answered.written(form, encode));
            let Some(written) = written.filter(|it| !is_after_loss(&it.view, self.record())) else {
                return Poll::Ready(false);
            };
            for batch in &written.batches {
                deliver(batch);
                self.meter.add(written.at, 1, batch.metered_bytes);
            }
            self.look_at(written.view);
            self.wanted = FirstRecord::at(written.end);
            self.seek = Seek::SeqNum(written.end);
            // Time is looked at once for all.
            self.timers.heartbeat_at = written.at + self.timers.heartbeat_after;
            return Poll::Ready(true);
        }
        // What is said then, the owner has to confirm.
        ready!(pin!(self.timers.sleep_until(self.timers.heartbeat_at)).poll(cx));
        Poll::Ready(false)
    }
}
