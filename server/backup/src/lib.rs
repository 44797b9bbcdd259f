//! Backups of a running cell: the metadata of one moment, and the segment objects that they name.
//!
//! ```text
//!  operator ─► Backups ─┐             hold ─► flush ─► rows ─► objects ─► manifest
//!                       ├─► Runner ─►                   ▲         │
//!  schedule ────────────┘                               └─────────┘ an object was deleted meanwhile
//! ```
//!
//! A backup has everything that was acknowledged before it began, unless that was deleted before it ended. Of each
//! stream it has a prefix; streams are not cut at one instant.

pub mod archive;
mod copy;
mod create;
mod error;
mod flush;
pub mod format;
mod handle;
mod known_target;
mod label;
mod progress;
pub mod prune;
pub mod recover;
pub mod restore;
mod runner;
mod schedule;
mod target;
mod temporary;
pub mod verify;

pub use self::create::Created;
pub use self::error::BackupError;
pub use self::handle::{Backups, Orders, Running};
pub use self::progress::{Phase, Progress};
pub use self::runner::Runner;
pub use self::schedule::Schedule;
pub use self::target::OwnPlaces;
