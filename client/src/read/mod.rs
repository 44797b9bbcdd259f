//! Reading: the options of a read, its batches, and the session that goes on over breaks.

mod batch;
mod session;

use std::time::Duration;

use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};

pub use self::batch::ReadBatch;
pub use self::session::ReadSession;

/// Where a read starts and where it ends.
///
/// Without a limit a read session follows the stream until it is closed. With one, it ends at the limit, or when
/// [`wait`](Self::wait) has passed without a record; without a wait, at the tail. If such a read starts at the
/// tail, it fails with [`Error::PastTail`](crate::Error::PastTail).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadOptions {
    request: ReadRequest,
    skips_commands: bool,
}

impl ReadOptions {
    /// From this sequence number, or the first one after it that is still there.
    pub fn from_seq_num(seq_num: SeqNum) -> Self {
        Self::from(ReadStart::SeqNum(seq_num))
    }

    /// From the first record with this timestamp or a later one.
    pub fn from_timestamp(timestamp: Timestamp) -> Self {
        Self::from(ReadStart::Timestamp(timestamp))
    }

    /// From so many records before the tail; from the first one if there are fewer.
    pub fn from_tail_offset(records: u64) -> Self {
        Self::from(ReadStart::TailOffset(records))
    }

    /// Only what is appended from now on.
    pub fn from_tail() -> Self {
        Self::from_tail_offset(0)
    }

    /// A start beyond the tail becomes the tail, instead of an error.
    #[must_use]
    pub fn clamp(mut self) -> Self {
        self.request.clamp = true;
        self
    }

    /// Ends after so many records; 0 reads nothing.
    #[must_use]
    pub fn count(mut self, records: usize) -> Self {
        self.request.limits.count = Some(records);
        self
    }

    /// Ends before the record that would exceed so many metered bytes.
    #[must_use]
    pub fn bytes(mut self, metered_bytes: usize) -> Self {
        self.request.limits.bytes = Some(metered_bytes);
        self
    }

    /// Ends before the first record with this timestamp or a later one.
    #[must_use]
    pub fn until(mut self, timestamp: Timestamp) -> Self {
        self.request.limits.until = Some(timestamp);
        self
    }

    /// How long to wait at the tail for the next record.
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
        }
    }
}
