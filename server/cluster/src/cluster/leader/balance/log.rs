//! What was done about load, for operators: the last changes, in the memory of the node that ordered them.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::{ChannelId, StreamId};
use parking_lot::Mutex;

use crate::env::Env;

/// So many are remembered.
const ENTRIES_MAX: usize = 4000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub at_ms: u64,
    pub change: Change,
    pub why: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A stream was to go from one channel to another.
    Stream {
        stream: StreamId,
        from: ChannelId,
        to: ChannelId,
        outcome: Outcome,
    },
    /// All channels were full, and there is another one. `None` if that was only advised.
    Channel(Option<ChannelId>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It would have been moved if that were switched on.
    Advised,
    /// Appends waited for so long.
    Moved(Duration),
    NotMoved(String),
}

/// Clones are the same list.
#[derive(Clone)]
pub struct MoveLog {
    env: Env,
    entries: Arc<Mutex<VecDeque<Entry>>>,
}

impl MoveLog {
    pub fn new(env: Env) -> Self {
        Self {
            env,
            entries: Arc::default(),
        }
    }

    pub fn note(&self, change: Change, why: &str) {
        let mut entries = self.entries.lock();
        if entries.len() == ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back(Entry {
            at_ms: self.env.now_ms(),
            change,
            why: why.to_owned(),
        });
    }

    /// Streams that moved, or were to, in the time before.
    pub fn lately(&self, before: Duration) -> HashSet<StreamId> {
        let before_ms = u64::try_from(before.as_millis()).unwrap_or(u64::MAX);
        let since_ms = self.env.now_ms().saturating_sub(before_ms);
        let entries = self.entries.lock();
        let lately = entries.iter().rev().take_while(|entry| entry.at_ms >= since_ms);
        let streams = lately.filter_map(|entry| match entry.change {
            Change::Stream { stream, .. } => Some(stream),
            Change::Channel(_) => None,
        });
        streams.collect()
    }

    /// The oldest first.
    pub fn entries(&self) -> Vec<Entry> {
        self.entries.lock().iter().cloned().collect()
    }
}
