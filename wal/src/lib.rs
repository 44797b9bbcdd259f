//! The write-ahead log (WAL) and its stores: where an append becomes durable, and how the next owner of a channel finds
//! out what was written.
//!
//! ```text
//!  frames ─► format: chunk ─► quorum: Wal ─┬─► zone ─┐
//!                                          ├─► zone ─┴─► durable at a quorum ─► acknowledgeable in order
//!                                          └─► zone
//! ```
//!
//! A *zone* in this crate is one store of the WAL: the only one, or one of several replica stores. It is no
//! availability zone.
//!
//! - [`mod@format`]: the bytes of a chunk. They are checked in full before anything is believed.
//! - [`zone`]: a create-only key space and its backends. [`conformance`] holds each of them to the same promises.
//! - [`quorum`]: [`Wal`] over several zones. A chunk is *durable* when `quorum` zones answered `Created`, and
//!   *acknowledgeable* when every slot before it in the epoch is durable too ([`AckPrefix`]).
//! - [`recovery`]: [`recover`] replays a channel from its checkpoint and ends the epochs before the current one. A slot
//!   at which `Z - quorum + 1` of `Z` zones have a seal can never become durable: that is what ends an epoch.
//! - [`segment`]: the objects that records move to from chunks, in runs of one stream each.
//! - [`probe`]: whether a copy is intact, and its repair. [`deletion`]: the proof that a deletion needs.
//! - [`marker`], [`claim`]: whose store it is, and which data directory used it last. `fault`: a store that fails on
//!   demand, for tests.
//!
//! Left out: who owns a channel, what frames mean, and when an outcome may be shown. Time is tokio's clock, and
//! randomness comes from the seed in [`WalOptions`].

pub mod claim;
#[cfg(any(test, feature = "testing"))]
pub mod conformance;
pub mod deletion;
#[cfg(any(test, feature = "testing"))]
pub mod fault;
pub mod format;
mod joined;
pub mod marker;
pub mod probe;
pub mod quorum;
pub mod recovery;
pub mod segment;
pub mod zone;

pub use claim::Claim;
#[cfg(any(test, feature = "testing"))]
pub use deletion::unproven;
pub use deletion::{Claimed, DeadKey, Proof};
pub use format::{
    Chunk, ChunkBuilder, ChunkHeader, ChunkId, ChunkKind, ChunkMeta, DecodedChunk, FRAME_HEADER_LEN, Footer,
    FooterEntry, FormatError, Frame, FrameFlags, FrameHeader, FrameKind, FrameWriter,
};
pub use joined::joined;
pub use marker::{Marker, create_marker, read_marker};
pub use quorum::{
    AckPrefix, EpochGens, EpochProgress, EpochWriter, FencedBy, LatencySnapshot, Put, PutWatch, ReadError,
    Repaired, Unlisted, Wal, WalError, WalMetrics, WalOptions, WriteEvent, Zone, ZoneMetrics,
};
pub use recovery::{
    ChannelHistory, Judge, JudgeError, Recovered, RecoveryError, SealedEpoch, UnsealedEpoch, recover,
};
pub use segment::{
    Run, RunIndex, RunIndexEntry, SegmentFooter, SegmentObject, SegmentObjectBuilder, SegmentSuffix,
    verify_object,
};
pub use zone::{
    Blocking, CreateOutcome, DiskOptions, DiskStore, Leftover, LocalStore, LogSettings, MemoryStore,
    ObjectStoreZone, Payload, ReadRange, Salvage, StoreEnvOptions, StoreError, StoreHandle, Use, ZoneStore,
    check_whole, open_url, preflight, with_timeout,
};
