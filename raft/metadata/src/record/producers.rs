//! The idempotent producers of a stream, its last `Stream-Seq`, and the check value of its encryption key.
//!
//! The same type holds a whole table and a change to one. [`Producers::merge`] gives the same result in any order and
//! with repeats, so a replay may meet changes that the metadata already has.

use millrace_api::position::SeqNum;

/// Producers that a stream remembers.
pub const PRODUCERS_MAX: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Producers {
    /// Sorted by key.
    pub entries: Vec<ProducerEntry>,
    /// Producers whose latest append ends at or before this are forgotten. `None` if none ever was.
    pub forgotten: Option<SeqNum>,
    pub stream_seq: Option<Vec<u8>>,
    /// Identifies the key of the stream's first encrypted records, if it [checks keys](super::StreamRecord::checks_key).
    /// It never changes.
    pub key_check: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerEntry {
    pub key: u128,
    pub epoch: u64,
    /// The requests from `first_seq` through `last_seq` are stored. It is above 0 if the producer was forgotten before.
    pub first_seq: u64,
    pub last_seq: u64,
    /// The end of its latest append in the stream.
    pub end: SeqNum,
}

impl Producers {
    /// A change that only sets the check value.
    pub fn of_key_check(key_check: u64) -> Self {
        Self {
            key_check: Some(key_check),
            ..Self::default()
        }
    }

    pub fn get(&self, key: u128) -> Option<&ProducerEntry> {
        self.position(key).ok().map(|at| &self.entries[at])
    }

    fn position(&self, key: u128) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&key, |entry| entry.key)
    }

    /// Takes whatever is newer in `other`, and then forgets the producers with the oldest appends if there are too many.
    pub fn merge(&mut self, other: &Self) {
        if other.stream_seq > self.stream_seq {
            self.stream_seq.clone_from(&other.stream_seq);
        }
        self.key_check = self.key_check.or(other.key_check);
        if let Some(end) = other.forgotten {
            self.forget_through(end);
        }
        for entry in &other.entries {
            match self.position(entry.key) {
                Ok(at) if self.entries[at].end < entry.end => self.entries[at] = *entry,
                Err(at) if Some(entry.end) > self.forgotten => self.entries.insert(at, *entry),
                _ => {}
            }
        }
        if let Some(last_dropped) = self.entries.len().checked_sub(PRODUCERS_MAX + 1) {
            let mut ends: Vec<SeqNum> = self.entries.iter().map(|entry| entry.end).collect();
            self.forget_through(*ends.select_nth_unstable(last_dropped).1);
        }
    }

    pub fn forget_through(&mut self, end: SeqNum) {
        if Some(end) > self.forgotten {
            self.forgotten = Some(end);
            self.entries.retain(|entry| entry.end > end);
        }
    }
}
