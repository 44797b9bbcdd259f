//! Reading: the options of a read, its batches, and the session that goes on over breaks.

mod batch;
mod session;

use std::time::Duration;

use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};

pub use self::batch::ReadBatch;
pub use self::session::ReadSession;

/// The start and limits of a read.
///
/// By default, a read session follows the stream until the stream is closed. With a limit ([`count`](Self::count),
/// [`bytes`](Self::bytes) or [`until`](Self::until)), it ends at the limit or at the tail, whichever comes first, and
/// fails with [`Error::PastTail`](crate::Error::PastTail) if it starts at the tail. Add [`wait`](Self::wait) to wait
/// there for new records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadOptions {
    request: ReadRequest,
    skips_commands: bool,
    checks_history: bool,
}

impl ReadOptions {
    /// Starts at this sequence number, or at the oldest remaining record if that one was trimmed or has expired.
    pub fn from_seq_num(seq_num: SeqNum) -> Self {
        Self::from(ReadStart::SeqNum(seq_num))
    }

    /// Starts at the first record at or after this timestamp, normally in milliseconds since the Unix epoch.
    pub fn from_timestamp(timestamp: Timestamp) -> Self {
        Self::from(ReadStart::Timestamp(timestamp))
    }

    /// Starts this many records before the tail, or at the oldest record if there are fewer.
    pub fn from_tail_offset(records: u64) -> Self {
        Self::from(ReadStart::TailOffset(records))
    }

    /// Starts at the tail, to read only new records. A session looks up the tail when it is first polled.
    pub fn from_tail() -> Self {
        Self::from_tail_offset(0)
    }

    /// Starts at the tail, instead of failing, if the requested start is beyond it.
    #[must_use]
    pub fn clamp(mut self) -> Self {
        self.request.clamp = true;
        self
    }

    /// Reads at most this many records; 0 reads nothing.
    #[must_use]
    pub fn count(mut self, records: usize) -> Self {
        self.request.limits.count = Some(records);
        self
    }

    /// Reads at most this many [metered bytes](crate::Record::metered_bytes), in whole records.
    #[must_use]
    pub fn bytes(mut self, metered_bytes: usize) -> Self {
        self.request.limits.bytes = Some(metered_bytes);
        self
    }

    /// Stops before the first record at or after this timestamp.
    #[must_use]
    pub fn until(mut self, timestamp: Timestamp) -> Self {
        self.request.limits.until = Some(timestamp);
        self
    }

    /// Waits this long at the tail, and ends the read if no new record arrives.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.request.wait = Some(wait);
        self
    }

    /// Leaves out command records: fences, trims and the close.
    ///
    /// They still count toward [`count`](Self::count) and [`bytes`](Self::bytes), so a single read can be empty although
    /// more records follow. Continue at [`ReadBatch::end_seq_num`].
    #[must_use]
    pub fn skip_commands(mut self) -> Self {
        self.skips_commands = true;
        self
    }

    /// For a reader that detects a restored or recreated stream by itself.
    pub(crate) fn across_histories(mut self) -> Self {
        self.checks_history = false;
        self
    }

    pub(crate) fn filter(&self, batch: ReadBatch) -> ReadBatch {
        if self.skips_commands {
            batch.without_commands()
        } else {
            batch
        }
    }

    pub(crate) fn request(self) -> ReadRequest {
        self.request
    }
}

impl From<ReadStart> for ReadOptions {
    fn from(start: ReadStart) -> Self {
        let request = ReadRequest {
            start,
            clamp: false,
            limits: ReadLimits::default(),
            wait: None,
        };
        Self {
            request,
            skips_commands: false,
            checks_history: true,
        }
    }
}
