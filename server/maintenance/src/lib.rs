//! Background tasks: work that no request waits for.
//!
//! Every step is a command that may be repeated, and the metadata say what is left to do. So a node that stops in the
//! middle leaves nothing undone. Nodes share the work (`share`), and one `runner` runs every task.
//!
//! | module | does |
//! |---|---|
//! | `retention` | drops segments that are too old, deletes empty streams and expired tokens |
//! | `trims` | drops segments below a trim point |
//! | `index` | builds the stream index, and checks it once a day |
//! | `deletion` | purges deleted streams and basins |
//! | `compaction` | joins small segment objects, and rewrites mostly dead ones |
//! | `erasure` | rewrites objects that still hold removed records, by a deadline |
//! | `pack` | moves the oldest segments of a long stream into manifests |
//! | `chunks` | deletes flushed chunks |
//! | `objects` | deletes segment objects that nothing names any more |
//! | `sweeps`, with `sweep` | deletes orphans: objects that nothing ever named |
//! | `repair`, `segment_repair` | give a replica store what it missed |
//! | `replace_alone` | replaces a replica store of a node without a cluster |
//! | `usage` | reads off what streams store, folds what was counted |
//! | `upgrade` | finalises an upgrade that nobody has finalised |
//! | `verify` | compares all stored objects with the metadata, when an operator asks for it |

mod candidates;
pub mod chunks;
pub mod compaction;
pub mod deletion;
mod drops;
pub mod erasure;
pub mod index;
mod long_streams;
mod merges;
pub mod objects;
pub mod pack;
pub mod repair;
pub mod replace_alone;
pub mod retention;
pub mod rewriting;
pub mod segment_repair;
pub mod share;
pub mod sweep;
pub mod sweeps;
pub mod trims;
mod unreadable;
pub mod upgrade;
pub mod usage;
pub mod verify;
mod young_trims;

pub use millrace_server_base::runner;

use millrace_raft::error::MetaError;

/// Whether the time came from a clock that was far ahead. Waiting for it would keep deleted records for as long.
fn is_in_the_future(at_ms: u64, now_ms: u64) -> bool {
    at_ms.saturating_sub(now_ms) > 60_000
}

/// A refusal means "not now", or that another node was quicker. Neither is an error for a task.
fn tolerate_refusal<T>(result: Result<T, MetaError>) -> Result<Option<T>, MetaError> {
    match result {
        Ok(done) => Ok(Some(done)),
        Err(MetaError::Refused(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
