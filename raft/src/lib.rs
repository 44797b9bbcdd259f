//! Replicates and stores the metadata, whose commands and invariants are in [`millrace_metadata`].
//!
//! ```text
//!  any node                    leader                  every member
//!  group::Meta::propose ─────► log, on a majority ───► apply ─► state ─► reader::StateReader
//! ```
//!
//! The modules say more: [`group`] about proposals, reads and members, [`store`] about what is on disk, [`grpc`] about
//! how members reach each other, [`bucket`] about a standalone node that keeps its log in the object store. RocksDB is
//! used in [`store`] and nowhere else.

pub mod bucket;
mod change;
mod codec;
pub mod error;
pub mod group;
pub mod grpc;
pub mod identity;
pub mod knowledge;
pub mod network;
pub mod offline;
mod outcome;
mod pb;
pub mod reader;
pub mod store;
mod types;

// Shared as source, because a feature would add proptest to the build of `make run`.
#[allow(dead_code)]
#[path = "../metadata/src/testing/mod.rs"]
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
