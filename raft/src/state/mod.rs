//! The state: ordered keys and values in families, the typed rows in them, and the changes of one batch.
//!
//! ```text
//!  apply ─► txn (changes of a batch) ─► store::state (RocksDB), or memory in tests
//!  query ─► table (typed rows) ─► kv::Read ─► one of these three
//! ```

pub mod checksum;
pub mod keys;
pub mod kv;
pub(crate) mod memo;
pub mod memory;
pub(crate) mod summary;
pub mod table;
pub mod txn;
