//! What was done about load, for operators: the last changes, in the memory of the node that ordered them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::{ChannelId, StreamId};
use millrace_server_base::env::Env;
use parking_lot::Mutex;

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
    /// A channel began to close, or that was advised.
    Closing { channel: ChannelId, is_advice: bool },
    /// A closing or retired channel is open again.
    Reopened(ChannelId),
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

    /// Streams that moved within the given time, or were to, and how long ago that last was.
    pub fn moved_within(&self, time: Duration) -> HashMap<StreamId, Duration> {
        let now_ms = self.env.now_ms();
        let mut moved = HashMap::new();
        for entry in self.entries.lock().iter().rev() {
            let ago = Duration::from_millis(now_ms.saturating_sub(entry.at_ms));
            if ago >= time {
                break;
            }
            if let Change::Stream { stream, .. } = entry.change {
                moved.entry(stream).or_insert(ago);
            }
        }
        moved
    }

    /// The oldest first.
    pub fn entries(&self) -> Vec<Entry> {
        self.entries.lock().iter().cloned().collect()
    }
}
