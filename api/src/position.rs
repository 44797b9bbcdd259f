//! The position of a record in its stream.

use serde::{Deserialize, Serialize};

/// A record's sequence number. Each stream counts from 0 without gaps, and starts again if it is recreated.
pub type SeqNum = u64;
/// A record's timestamp, in milliseconds since the Unix epoch unless the writer supplies values in another unit.
pub type Timestamp = u64;

/// The position of a record, or the tail of a stream. Both fields are 0 in the tail of a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct StreamPosition {
    /// The record's sequence number. In a tail, the number that the next record will get.
    pub seq_num: SeqNum,
    /// The record's timestamp. In a tail, that of the last record.
    pub timestamp: Timestamp,
}

impl StreamPosition {
    /// Creates a position.
    pub const fn new(seq_num: SeqNum, timestamp: Timestamp) -> Self {
        Self { seq_num, timestamp }
    }
}
