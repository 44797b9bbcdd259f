//! The disks of nodes as replica stores for each other: three machines make a quorum without an object store.
//!
//! ```text
//!  WAL of any node ─► remote ─► call ── gRPC ──► serve ─► local ─► the disk of that node
//! ```
//!
//! A node answers only for the generation of its own disk. A disk that was replaced refuses every request that was
//! meant for the former one. Objects are sent in pieces, and copied as little as possible.

mod call;
mod error;
pub mod local;
pub mod remote;
pub mod serve;
mod write_stream;

/// The longest object that is taken from another node. Nodes write far smaller ones to disks, but a restore can bring those
/// of a standard store, where a compaction adds a run of 64 MiB to an object of almost 64 MiB.
pub const OBJECT_BYTES_MAX: u64 = 144 << 20;
/// The longest piece of an object.
const PIECE_LEN_MAX: usize = 1 << 20;
/// The longest object that is sent in the `Write` call. A longer one has a call of its own.
const STREAMED_BYTES_MAX: u64 = 64 << 10;
/// Requests of a `Write` call that are unanswered at a time.
const STREAMED_AT_ONCE_MAX: usize = 64;
/// Keys in one answer.
pub const LIST_PAGE: usize = 1000;

/// The generated messages.
#[allow(clippy::all)]
pub mod pb {
    tonic::include_proto!("millrace.zone.v1");
}
