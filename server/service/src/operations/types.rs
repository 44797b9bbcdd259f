//! Arguments and results of the service, for every protocol.

use bytes::Bytes;
use millrace_api::config::{BasinConfig, Cipher, Named, StreamConfig};
use millrace_api::json::{DurableInfo, QueueSpec, WatchSpec};
use millrace_api::name::{AccessTokenId, BasinName, InvalidName, LocationName, RequestToken, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BasinInfo {
    pub name: BasinName,
    pub location: String,
    /// Milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// Set from the moment of deletion until the name is free again.
    pub deleted_at_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamInfo {
    pub name: StreamName,
    pub created_at_ms: u64,
    /// Set from the moment of deletion until the name is free again.
    pub deleted_at_ms: Option<u64>,
    pub cipher: Option<Cipher>,
    pub durable: DurableInfo,
    pub tag: String,
    pub watch: Option<WatchSpec>,
    pub queue: Option<QueueSpec>,
}

/// What creating or ensuring something did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProvisionOutcome {
    Created,
    Updated,
    /// Nothing: it was so already, or the request repeats the one that created it.
    Noop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Provisioned<T> {
    pub outcome: ProvisionOutcome,
    pub item: T,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CreateBasin {
    pub config: Named<BasinConfig>,
    pub location: Option<LocationName>,
    /// Makes the request repeatable: the same token and configuration again answers the first outcome.
    pub request_token: Option<RequestToken>,
    /// The basin is one that this cluster needs for itself, whatever the default location. It can be set while the node
    /// starts, when the account's home cannot call it.
    pub in_this_cluster: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CreateStream {
    pub config: Named<StreamConfig>,
    pub request_token: Option<RequestToken>,
}

/// Asks for the names with `prefix` after `start_after` (exclusive), in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListRequest {
    pub prefix: String,
    pub start_after: String,
    /// 1 to [`millrace_api::limits::LIST_PAGE_MAX`]; every other value means that maximum.
    pub limit: usize,
}

impl ListRequest {
    /// Refuses a `prefix` or `start_after` that no basin name can begin with.
    pub fn check_basins(&self) -> Result<(), InvalidName> {
        self.check(BasinName::check_prefix)
    }

    /// The same for stream names.
    pub fn check_streams(&self) -> Result<(), InvalidName> {
        self.check(StreamName::check_prefix)
    }

    /// The same for the ids of access tokens.
    pub fn check_access_tokens(&self) -> Result<(), InvalidName> {
        self.check(AccessTokenId::check_prefix)
    }

    fn check(&self, of_kind: fn(&str) -> Result<(), InvalidName>) -> Result<(), InvalidName> {
        of_kind(&self.prefix)?;
        of_kind(&self.start_after)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    pub has_more: bool,
}

/// Records without gap, as they are stored. The concatenated `parts` are the bytes of `ReadBatch.records`. No record is
/// split over two parts.
#[derive(Debug, Clone, Default)]
pub struct RecordBatch {
    pub parts: Vec<Bytes>,
    pub count: usize,
    pub metered_bytes: usize,
    /// Sequence number of the last record; 0 when there is none.
    pub last_seq_num: SeqNum,
    /// Set if the batch ends at the tail of the stream, according to the answer that its records came with.
    pub tail: Option<StreamPosition>,
}

impl RecordBatch {
    /// The number after that of the last record.
    pub fn end_seq(&self) -> SeqNum {
        self.last_seq_num + 1
    }

    /// Adds the tail from the answer that the records came with, if they reach it.
    pub fn up_to(self, tail: Option<StreamPosition>) -> Self {
        let tail = tail.filter(|tail| self.count > 0 && tail.seq_num == self.end_seq());
        Self { tail, ..self }
    }

    /// Adds records that follow directly; returns `false` if there is a gap.
    #[must_use]
    pub fn extend(&mut self, next: RecordBatch) -> bool {
        if self.count > 0 && next.end_seq() - next.count as u64 != self.end_seq() {
            return false;
        }
        self.parts.extend(next.parts);
        self.count += next.count;
        self.metered_bytes += next.metered_bytes;
        self.last_seq_num = next.last_seq_num;
        self.tail = next.tail;
        true
    }
}

/// The next event of a read session.
#[derive(Debug, Clone)]
pub enum ReadEvent {
    /// At least one record.
    Batch(RecordBatch),
    /// Nothing came for a while, and the reader may still lack records. It says that the server lives, and names no
    /// tail: a client that went on from there would miss those records.
    KeepAlive { now_ms: u64 },
    /// The reader has everything up to `tail`, as the owner of the stream has just confirmed.
    Heartbeat { tail: StreamPosition, now_ms: u64 },
}
