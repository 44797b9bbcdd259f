//! The memory of a read's response. It is reserved when records are at hand, and before they are encoded.
//!
//! A read that waits for records holds none. A read that has to wait for memory drops its records, and asks for them
//! again when it has enough for the largest batch that its limits allow.
//!
//! On a node with a memory limit, a read also reserves before it fetches from a store. Otherwise every reader that catches
//! up would hold a few pages that no budget counts.

use std::mem::replace;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use millrace_api::position::SeqNum;
use millrace_api::read::{ReadLimits, ReadStart};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Client, Held, Lease};
use tokio::time::timeout_at;

use super::{ReadSession, Source};
use crate::auth::Caller;
use crate::operations::Frontend;
use crate::operations::types::ReadEvent;

/// The most that a record takes in a response, beside its headers and body.
const RECORD_OVERHEAD_BYTES: usize = 128;
/// The same for what surrounds the records.
const BATCH_OVERHEAD_BYTES: usize = 1024;

/// How records are written in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rendering {
    /// A short header takes twice its metered size.
    Protobuf,
    /// A byte takes up to six, as in `\u0001`.
    Json,
}

impl Rendering {
    /// The most that a batch of these records can take.
    fn size_max(self, count: usize, metered_bytes: usize) -> usize {
        let factor = match self {
            Self::Protobuf => 2,
            Self::Json => 6,
        };
        factor * metered_bytes.min(BATCH_METERED_BYTES_MAX)
            + RECORD_OVERHEAD_BYTES * count.min(BATCH_RECORDS_MAX)
            + BATCH_OVERHEAD_BYTES
    }
}

/// Where a unary read starts again after it has dropped its records, of which `first` was the first.
///
/// Only a start that depends on the tail is replaced. The stream may have been recreated meanwhile, and a read of the new
/// one must not skip the records below the old one's trim point.
pub(super) fn start_again(start: ReadStart, clamp: bool, first: SeqNum) -> ReadStart {
    match start {
        ReadStart::SeqNum(asked) => ReadStart::SeqNum(asked.min(first)),
        ReadStart::Timestamp(_) if !clamp => start,
        ReadStart::Timestamp(_) | ReadStart::TailOffset(_) => ReadStart::SeqNum(first),
    }
}

/// The memory for the next response of one read.
pub struct ReadMemory {
    lease: Lease,
    rendering: Rendering,
    /// What is reserved before a fetch.
    fetch: usize,
    /// What a session that lacks memory waits for.
    lacking: usize,
    /// The longest that a unary read waits for it at a time, if the budget allows as much.
    patience: Duration,
}

impl ReadMemory {
    pub fn waiting_at_most(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Moves the reservation to the encoded records.
    pub fn until_sent(&mut self, chunks: &mut [Bytes]) -> Held {
        Held::until_sent(self.lease.take(), chunks)
    }

    /// Reserves for these records, if that needs no waiting.
    pub(super) fn try_reserve(&mut self, count: usize, metered_bytes: usize) -> bool {
        if count == 0 {
            return true;
        }
        let bytes = self.rendering.size_max(count, metered_bytes);
        // What was fetched is not dropped for a worst case that lasts only until it is encoded.
        let has_fetched = self.fetch > 0 && self.lease.bytes() >= self.fetch;
        self.lease.try_grow(bytes) || (has_fetched && self.lease.try_grow_briefly(bytes))
    }

    /// Whether a read has to reserve before it fetches.
    pub(super) fn counts_fetches(&self) -> bool {
        self.fetch > 0
    }

    /// Enough to fetch and encode any batch within these limits.
    fn batch_max(&self, count: usize, metered_bytes: usize) -> usize {
        self.rendering.size_max(count, metered_bytes).max(self.fetch)
    }
}

impl Frontend {
    pub fn read_memory(&self, client: Client, rendering: Rendering) -> ReadMemory {
        ReadMemory {
            lease: self.memory.responses.of(client).lease(),
            rendering,
            fetch: self.memory.fetch,
            lacking: 0,
            patience: Duration::MAX,
        }
    }

    /// Waits until a unary read has memory for any batch within its limits.
    pub(super) async fn wait_for_memory(
        &self,
        who: &Caller,
        memory: &mut ReadMemory,
        limits: ReadLimits,
    ) -> Result<(), ServiceError> {
        // Reads that kept what they reserved for their fetches would wait for each other.
        memory.lease.shrink(0);
        let bytes = memory.batch_max(
            limits.count.unwrap_or(usize::MAX),
            limits.bytes.unwrap_or(usize::MAX),
        );
        self.grow(who, memory, bytes).await
    }

    /// Waits until a unary read has the memory to fetch from a store.
    pub(super) async fn reserve_fetch(
        &self,
        who: &Caller,
        memory: &mut ReadMemory,
    ) -> Result<(), ServiceError> {
        let bytes = memory.fetch;
        if memory.lease.try_grow(bytes) {
            return Ok(());
        }
        // Boxed, since it is rare.
        Box::pin(self.grow(who, memory, bytes)).await
    }

    /// The token may be revoked or expire during the wait.
    async fn grow(&self, who: &Caller, memory: &mut ReadMemory, bytes: usize) -> Result<(), ServiceError> {
        tokio::select! {
            biased;
            grown = memory.lease.grow_within(bytes, memory.patience) => grown?,
            () = self.lifecycle.refusing() => return Err(ServiceError::draining()),
        }
        who.check()
    }

    /// Counts a reply that followers share, once for all of them. `false` if there is no memory for it.
    pub(super) fn hold_for_followers(&self, chunks: &mut [Bytes]) -> bool {
        let mut lease = self.memory.responses.of(Client::Followers).lease();
        let is_held = lease.try_grow(Held::size_of(chunks));
        if is_held {
            Held::until_sent(lease, chunks);
        }
        is_held
    }
}

impl ReadSession {
    /// From now on, every batch has a reservation in `memory`, to be passed on with [`until_sent`](Self::until_sent).
    /// Only the first call counts.
    pub fn reserve_in(&mut self, memory: ReadMemory) {
        self.memory.get_or_insert(memory);
    }

    /// Moves the reservation of the last batch to its encoded form. It also covers the rest of the owner's answer, which
    /// waits as long as these chunks do.
    pub fn until_sent(&mut self, chunks: &mut [Bytes]) {
        if self.remaining.is_exhausted() {
            self.frames.clear();
        }
        let rest = if self.source.is_stored() {
            0
        } else {
            self.frames.iter().map(|frame| frame.bytes.len()).sum()
        };
        if let Some(memory) = &mut self.memory {
            Held::until_sent_with(memory.lease.take(), chunks, rest);
        }
    }

    /// Whether the session holds memory or waits for it.
    pub(super) fn uses_memory(&self) -> bool {
        self.memory.as_ref().is_some_and(|memory| !memory.lease.is_idle())
    }

    pub(super) fn release_memory(&mut self) {
        if let Some(memory) = &mut self.memory {
            memory.lease.shrink(0);
        }
    }

    /// Gives back what was reserved for a fetch that found nothing more: the session may wait at the tail next.
    pub(super) fn release_fetch(&mut self) {
        if let Some(memory) = self.memory.as_mut().filter(|memory| memory.fetch > 0) {
            memory.lease.shrink(0);
        }
    }

    /// Whether the session may go on: it has memory for a batch of what is buffered. If not, it drops that, and has to
    /// [wait](Self::wait_for_memory_or_speak).
    pub(super) fn reserve(&mut self) -> bool {
        let Some(memory) = &mut self.memory else {
            return true;
        };
        if matches!(self.source, Source::NoMemory(_)) {
            return false;
        }
        let (mut count, mut metered_bytes) = (0, 0);
        for frame in &self.frames {
            count += frame.header.record_count as usize;
            metered_bytes += frame.header.metered_bytes as usize;
            if count >= BATCH_RECORDS_MAX && metered_bytes >= BATCH_METERED_BYTES_MAX {
                break;
            }
        }
        let has_more = matches!(&self.source, Source::Stored(stored) if self.wanted.seq_num < stored.end);
        let (count_max, bytes_max) = (self.remaining.records(), self.remaining.metered_bytes());
        let is_reserved = if count == 0 && has_more {
            memory.lacking = memory.fetch;
            memory.lease.try_grow(memory.fetch)
        } else {
            memory.lacking = memory.batch_max(count_max, bytes_max);
            memory.try_reserve(count.min(count_max), metered_bytes.min(bytes_max))
        };
        if is_reserved {
            return true;
        }
        memory.lease.shrink(0);
        self.frames = Default::default();
        // Readers take turns after every small run. Each would otherwise fetch all that follow it again.
        let kept = match replace(&mut self.source, Source::Unknown) {
            Source::Stored(stored) if count == 0 && stored.is_between_runs => Some(stored),
            _ => None,
        };
        (self.source, self.read_without_owner) = (Source::NoMemory(kept), 0);
        false
    }

    /// Waits for memory for as long as the client may hear nothing; then returns what it is to hear. Cancel safe.
    pub(super) async fn wait_for_memory_or_speak(&mut self) -> Option<ReadEvent> {
        let memory = self.memory.as_mut()?;
        let bytes = memory.lacking;
        let grown = timeout_at(self.timers.heartbeat_at, memory.lease.grow_or_make_way(bytes)).await;
        if grown.is_err() {
            return Some(self.keep_alive());
        }
        if let Source::NoMemory(Some(kept)) = replace(&mut self.source, Source::Unknown) {
            self.source = Source::Stored(kept);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use millrace_api::batch::AppendBatch;
    use millrace_api::json::{self, Format};
    use millrace_api::position::StreamPosition;
    use millrace_api::proto::{AppendInput, AppendRecord, Header};

    use super::*;

    #[test]
    fn a_read_starts_again_no_later_than_it_asked_for() {
        use ReadStart::{SeqNum, TailOffset, Timestamp};
        for (start, clamp, again) in [
            (SeqNum(0), false, SeqNum(0)),
            (SeqNum(500), true, SeqNum(100)),
            (Timestamp(7), false, Timestamp(7)),
            (Timestamp(7), true, SeqNum(100)),
            (TailOffset(0), false, SeqNum(100)),
        ] {
            assert_eq!(start_again(start, clamp, 100), again);
        }
    }

    #[test]
    fn the_reservation_covers_the_records_that_grow_most() {
        let header = Header {
            name: Bytes::from_static(&[1]),
            value: Bytes::from_static(&[1]),
        };
        for (headers, body) in [(0, 0), (0, 100_000), (10_000, 0)] {
            let record = AppendRecord {
                headers: vec![header.clone(); headers],
                body: vec![1; body].into(),
                ..Default::default()
            };
            let input = AppendInput {
                records: vec![record],
                ..Default::default()
            };
            let (batch, mut stored) = (AppendBatch::from_proto(input).unwrap(), BytesMut::new());
            batch.encode_record(0, u64::MAX - 1, u64::MAX, &mut stored);
            let (tail, mut text) = (Some(StreamPosition::new(u64::MAX, u64::MAX)), Vec::new());
            json::write_read_batch(&mut text, [&stored[..]], tail, Format::Raw).unwrap();
            let metered_bytes = 8 + 4 * headers + body;
            assert!(stored.len() <= Rendering::Protobuf.size_max(1, metered_bytes));
            assert!(text.len() <= Rendering::Json.size_max(1, metered_bytes));
        }
    }
}
