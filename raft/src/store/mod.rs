//! What a member keeps on disk: the log, the state, snapshots.
//!
//! ```text
//!  append ─► log/ (unsynced) ─► flusher: one sync for all that wait ─► reported as stored
//!  commit ─► machine: apply a batch ─► state-N/ (unsynced) ─► answers
//!            20,000 entries or more ─► snapshots/ (checkpoint of the state) ─► older entries may go
//! ```
//!
//! - `log` holds vote and log in one database, so that their writes keep their order. A vote is synced before it
//!   counts. `log_db` tells what a loss of power may take from it from what it may not.
//! - `state` is a database of its own, so that a checkpoint has the state alone, and an installed snapshot can replace
//!   it. What a crash takes from it is applied again from the log.
//! - `snapshot` is a checkpoint of the state, as a directory of files that can travel.
//! - `dir` says where all of this is, `identity_file` whose it is and which releases can use it; `incarnations` tells an
//!   old copy of a directory from the directory in use.
//! - `cache` is a state without any of this, for a standalone node whose log is in the object store.

pub mod blocking;
pub(crate) mod cache;
pub mod changed;
pub(crate) mod costs;
pub(crate) mod dir;
mod flusher;
mod footprint;
mod heads;
mod identity_file;
pub mod incarnations;
pub(crate) mod log;
mod log_db;
mod lookups;
pub(crate) mod machine;
pub(crate) mod openings;
pub(crate) mod rocks;
pub mod snapshot;
pub(crate) mod state;
pub mod sums;
mod tail;

pub(crate) use self::footprint::Footprint;
pub use self::footprint::{STATE_BUFFER_BYTES_MAX, USUAL_BUFFER_BYTES, limit_memory, total_memory};

pub use self::dir::write_durably;
