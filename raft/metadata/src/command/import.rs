//! Imports: streams that are copied from another server, and are closed to everybody else until that ends.

use millrace_api::config::{Cipher, StreamConfig};
use millrace_api::id::{BasinId, StreamId};
use millrace_api::name::{BasinName, ClassName, FencingToken};
use millrace_api::position::{SeqNum, StreamPosition};

use super::CreateStream;
use crate::record::DurableSettings;

/// The highest sequence number at which an import may begin or continue, so that the stream has room for records.
pub const IMPORT_START_MAX: SeqNum = 1 << 63;

/// Creates an importing stream with its tail and trim point at `start`. If an import with the same origin and cipher
/// created the stream, answers it as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginImport {
    /// Its mode is ignored, and of its configuration only the storage class is used.
    pub create: CreateStream,
    pub origin: String,
    pub start: StreamPosition,
    pub cipher: Option<Cipher>,
    /// The basin's limit on streams, as in [`CreateStreamWithin`](super::CreateStreamWithin).
    pub most: Option<u64>,
    /// See [`Import::json`](crate::record::Import::json).
    pub json: bool,
}

/// Trims a dormant importing stream up to `to`, and moves its tail there if that is further.
///
/// Segments have no gaps, so the tail moves only once all of them are dropped. One command drops a bounded number:
/// propose it again until the trim point has reached `to`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkipImport {
    pub stream: StreamId,
    pub to: StreamPosition,
    pub now_ms: u64,
}

/// Raises [`Import::verified`](crate::record::Import::verified).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteImportVerified {
    pub stream: StreamId,
    pub verified: SeqNum,
}

/// Opens an importing stream to everybody. Refused unless it is dormant with exactly this tail: only then is no append
/// in flight, and the tail in the metadata the true one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndImport {
    pub stream: StreamId,
    pub tail: StreamPosition,
    pub fencing_token: FencingToken,
    /// Every `None` takes the server's default, not the basin's.
    pub config: StreamConfig,
    pub class_name: Option<ClassName>,
    pub now_ms: u64,
    pub durable: Option<Box<ImportedState>>,
}

/// The source's state in the Durable Streams protocol. Its producers are not imported, and count as forgotten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedState {
    pub settings: DurableSettings,
    pub closed_at: Option<SeqNum>,
    pub stream_seq: Option<Vec<u8>>,
}

/// Marks a stream as deleting, unless its import has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbandonImport {
    pub stream: StreamId,
    pub now_ms: u64,
}

/// Begins or ends the time in which only imports create streams in a basin. Changes nothing unless the basin's
/// `import_revision` is `revision`, so a late duplicate cannot undo a later change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetBasinImport {
    pub name: BasinName,
    pub id: BasinId,
    pub importing: bool,
    pub revision: u64,
}
