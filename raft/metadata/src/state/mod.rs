//! The state: ordered keys and values in families, the typed rows in them, and the changes of one batch.
//!
//! ```text
//!  apply ─► txn (changes of a batch) ─► RocksDB in `millrace-raft`, or memory in tests
//!  query ─► table (typed rows) ─► kv::Read ─► one of these three
//! ```

pub mod checksum;
pub mod keys;
pub mod kv;
pub mod memo;
pub mod memory;
pub mod prefix_tree;
pub(crate) mod producers;
pub(crate) mod summary;
pub mod table;
pub mod txn;
