//! The metadata of a cluster as a state machine: commands, records, queries and their encoding.
//!
//! ```text
//!  command ─► apply ─► state ─► query::View
//! ```
//!
//! This crate does no I/O. `millrace-raft` replicates the commands and stores the state.
//!
//! A [`command::Command`] carries everything that depends on time, on chance or on the caller, so that every replica
//! reaches the same state. The rules that hold for it:
//!
//! - **Ownership.** A channel has one owner at a time, `(node, incarnation)`. Each assignment begins an epoch, one
//!   higher than the last. An epoch is activated, and numbers records, only after every earlier one is sealed.
//! - **Sealing.** The current epoch seals the earlier ones, oldest first, each once. What the log says about the end of
//!   an epoch is the only truth about it.
//! - **Flushing.** One entry moves a channel's checkpoint and names the segments. So every record is either in segments
//!   or in the chunks that a replay reads. The segments of a stream have no gap and no overlap.
//! - **Placing.** A stream is open on one channel at a time, and each opening is a streamlet. It is deactivated or moves only
//!   when all of it is in segments, so whoever opens it next needs nothing of earlier chunks.
//! - **Deletion.** A segment goes when nobody may read it, an object when no segment names it. The state lists the
//!   bytes to delete until somebody reports that they are deleted.
//! - **Names.** A name leads to one id at a time. It is free again when its stream is purged, and a stream is purged
//!   only when nobody can still answer for it.
//! - **Versions.** Members of several releases reach the same state, because all keep to the cluster's [`version`]. What
//!   a command does at one version it does at that version for ever.

pub mod apply;
pub mod codec;
pub mod command;
pub mod error;
pub mod id;
pub mod pb;
pub mod query;
pub mod record;
pub mod refused;
pub mod state;
pub mod version;

// `testing` is also compiled into the tests of `millrace-raft`, so it uses this name instead of `crate`.
#[cfg(test)]
extern crate self as millrace_metadata;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
