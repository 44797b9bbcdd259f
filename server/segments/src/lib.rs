//! Segment objects of the Millrace server: reading, the page cache and compaction.
//!
//! Records that have left the WAL.
//!
//! ```text
//!  flush ──► segment objects ──► page cache ──► reader ──► frontends
//!              ▲    │     │
//!              │    │     └─ manifest: lists the oldest segments of a long stream, in place of their metadata
//!              └────┴─ compactor: many small segments become one, interleaved objects are sorted by stream
//! ```
//!
//! A *segment object* holds a *run* of records for each of many streams. The metadata name every run as a segment of
//! its stream. Objects never change: what takes their place has a new name.

pub mod cache;
pub mod checked;
pub mod compactor;
pub mod manifest;
pub mod reader;

use std::sync::Arc;

use millrace_server_base::space::Space;
use millrace_wal::ZoneStore;

/// Where segments are written.
#[derive(Clone)]
pub struct SegmentTarget {
    pub store: Arc<dyn ZoneStore>,
    /// An object is closed when it has this many bytes.
    pub object_bytes: u64,
    /// The room that the store has.
    pub space: Space,
}

impl SegmentTarget {
    /// The same store, within the free space of its disks.
    pub fn within(self, space: &Space) -> Self {
        Self {
            object_bytes: space.object_bytes(self.object_bytes),
            space: space.clone(),
            ..self
        }
    }
}
