//! Channels of the Millrace server: sequencing, flushes, recovery and forwarding between nodes.
//!
//! A channel: one writer of the write-ahead log (WAL), which numbers the records of many streams.
//!
//! ```text
//!  others ── handle ──► task ──► state           decides: streamlet, writers, sequence, pipeline, recent, index, flush
//!                        │
//!                        ├─ chunks ───► EpochWriter ──► WAL
//!                        ├─ flushes ──► flusher ──► segments, then gc deletes the chunks
//!                        └─ answers ──► whoever asked
//! ```
//!
//! - [`recovery`] ends the epochs of earlier owners and rebuilds the state when this node becomes the owner.
//! - [`chunk_reader`] reads older records for readers that [`state`] sends to chunks.
//! - [`admission`] bounds the bytes of appends that a node holds and shares them among streams, [`wals`] knows which store has a channel's chunks,
//!   and [`claims`] finds out whether the data directory is an old copy.
//!
//! Left out: which node owns a channel (`server/cluster`), and the requests of clients (`server/service`).

pub mod acked_tails;
pub mod admission;
pub(crate) mod append_queue;
pub mod brought;
pub mod chunk_reader;
pub mod claims;
mod closing;
pub mod cut_mark;
mod deleted;
pub mod fair_budget;
#[cfg(any(test, feature = "testing"))]
pub mod fixture;
pub mod flush;
pub mod flusher;
pub mod flushing;
pub mod gate;
pub mod gc;
mod grouping;
pub mod handle;
mod held_answers;
mod importing;
pub mod index;
pub mod lease;
pub mod loads;
pub mod log;
pub mod losses;
mod lost_records;
pub mod message;
pub mod move_trace;
pub mod moving;
pub mod peer;
mod pipeline;
mod producers;
pub mod prompt;
mod recent;
pub mod recovery;
pub mod redirect;
mod resting;
mod sequence;
pub mod speculation;
pub mod state;
pub mod stats;
pub mod streamlet;
pub mod task;
mod traced;
pub mod trims;
mod unknown_producers;
mod unsent;
mod wal_metrics;
pub mod wals;
pub mod watching;
pub mod writer_table;
pub mod writers;
