//! Commands that cluster version 3 has replaced. Older clusters still propose them, and their logs contain them.

mod moves;

pub use self::moves::*;

/// Every replica computes the checksum of its state at this entry, and remembers it for a while. Changes nothing. Every
/// replica reads its whole state for this.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompareState {}
