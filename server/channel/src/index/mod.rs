//! Finds the chunk that holds a stream's record, in bounded memory.
//!
//! An entry for every chunk would take 32 bytes for each chunk of each stream, without a bound. Here the longer a
//! stream, the coarser its index: readers walk the chunks between two entries by their footers, which are cached.
//! Nothing of the index is stored; it is rebuilt from footers at a takeover.

use millrace_api::position::StreamPosition;
use millrace_api::read::Seek;

use super::log::LogPosition;

/// A chunk that holds frames of the stream, and the position of the first record in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    first: StreamPosition,
    chunk: LogPosition,
}

/// A sparse map from positions to chunks.
///
/// - The first chunk noted is always kept, so that every record has an entry at or before it.
/// - It has at most [`ENTRIES_MAX`] entries. When it is full, every second one is dropped, and from then on only every
///   `stride`-th chunk is noted.
#[derive(Debug, Default)]
pub struct SlotIndex {
    entries: Vec<Entry>,
    /// log2 of the number of chunks that one entry stands for.
    stride_log2: u8,
    /// Chunks noted since the last entry was kept.
    skipped: u32,
    /// The last chunk noted.
    last: Option<LogPosition>,
}

/// Entries of one stream's index.
pub const ENTRIES_MAX: usize = 256;

impl SlotIndex {
    /// A frame that starts with the record at `first` is in `chunk`. Calls come in order of the stream.
    pub fn note(&mut self, first: StreamPosition, chunk: LogPosition) {
        if self.last == Some(chunk) {
            return;
        }
        self.last = Some(chunk);
        if !self.entries.is_empty() {
            self.skipped += 1;
            if self.skipped < 1 << self.stride_log2 {
                return;
            }
        }
        self.skipped = 0;
        if self.entries.len() == ENTRIES_MAX {
            let mut index = 0;
            self.entries.retain(|_| {
                index += 1;
                index % 2 == 1
            });
            self.stride_log2 += 1;
        }
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(self.entries.len().max(1));
        }
        self.entries.push(Entry { first, chunk });
    }

    /// Chunks before `start` are gone. The stream's remaining records begin at or behind it.
    pub fn release(&mut self, start: LogPosition) {
        let before = self.entries.partition_point(|entry| entry.chunk < start);
        let Some(last) = before.checked_sub(1) else { return };
        self.entries.drain(..last);
        // Its later chunks have no entry of their own.
        self.entries[0].chunk = start;
        self.entries.shrink_to_fit();
        (self.stride_log2, self.skipped) = (0, 0);
    }

    /// Nothing of the stream is in a chunk any more.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// The next entry behind `chunk`: the position of its first record, and its chunk.
    pub fn after(&self, chunk: LogPosition) -> Option<(StreamPosition, LogPosition)> {
        let behind = self.entries.partition_point(|entry| entry.chunk <= chunk);
        self.entries.get(behind).map(|entry| (entry.first, entry.chunk))
    }

    /// The chunk to start at in order not to miss the record sought. `None` if no chunk was noted.
    pub fn seek(&self, seek: Seek) -> Option<LogPosition> {
        let behind = match seek {
            Seek::SeqNum(seq_num) => self.entries.partition_point(|e| e.first.seq_num <= seq_num),
            // A run of equal timestamps may begin in the chunk before.
            Seek::Timestamp(timestamp) => self.entries.partition_point(|e| e.first.timestamp < timestamp),
        };
        self.entries.get(behind.saturating_sub(1)).map(|e| e.chunk)
    }
}

#[cfg(test)]
mod tests;
