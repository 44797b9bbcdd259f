//! Going on while nobody serves the stream.
//!
//! A reader that lags is mostly owed records that were flushed long ago, though their owner would have answered them from
//! memory. Metadata name their segments, whoever owns the stream, or nobody.

use millrace_api::read::Seek;
use millrace_server_channel::message::ReadView;

use super::{ReadSession, Source, is_after_loss};

impl ReadSession {
    /// Reads on in the segments that this node's metadata name, if they have more for the session than the last time.
    ///
    /// What is last in them is left for the next owner, who alone can say whether it reaches the tail.
    pub(super) fn read_on_without_owner(&mut self) -> bool {
        let (basin, name) = &self.names;
        let Ok(Some(record)) = self.frontend.look_up(basin, name) else {
            return false;
        };
        let (stream, flushed) = (self.resolved.stream, record.tail);
        let has_more = flushed.seq_num > self.wanted.seq_num.max(self.read_without_owner);
        let is_there = record.id == stream && record.deletion.is_none();
        if self.extent.is_one_reply() || !matches!(self.seek, Seek::SeqNum(_)) || !is_there || !has_more {
            return false;
        }
        // The session is owed what is left out, too, and what was trimmed since it began.
        let trim = self.view.map_or(record.trim, |view| view.trim);
        let view = ReadView {
            tail: flushed,
            trim,
            trim_point: record.trim.max(trim),
            closed_at: record.fencing.closed_at,
            unflushed: Default::default(),
            tag: record.own_tag(),
        };
        if is_after_loss(&view, self.record()) {
            return false;
        }
        self.read_without_owner = flushed.seq_num;
        self.look_at(view);
        let wanted = (self.seek, self.remaining.limits());
        let stored = self.frontend.in_segments(
            stream,
            wanted,
            view,
            flushed.seq_num,
            0,
            (self.ctx.client(), self.trace.clone()),
        );
        self.source = Source::Stored(stored.without_last());
        self.search = None;
        true
    }
}
