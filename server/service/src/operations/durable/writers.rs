//! Writers for appends without a producer, so that a cluster can resend one whose owner has failed and store it once.
//!
//! A writer has one append under way at a time. Opening one costs a request to the owner, so idle ones are kept.

use std::collections::HashMap;

use millrace_api::id::StreamId;
use millrace_server_channel::writers::WriterInput;
use parking_lot::Mutex;

/// At this many, all are dropped.
const IDLE_MAX: usize = 32_768;

#[derive(Default)]
pub struct IdleWriters(Mutex<Pool>);

#[derive(Default)]
struct Pool {
    /// The next input of each writer.
    by_stream: HashMap<StreamId, Vec<WriterInput>>,
    count: usize,
}

impl IdleWriters {
    pub fn take(&self, stream: StreamId) -> Option<WriterInput> {
        let pool = &mut *self.0.lock();
        let idle = pool.by_stream.get_mut(&stream)?;
        let next = idle.pop()?;
        if idle.is_empty() {
            pool.by_stream.remove(&stream);
        }
        pool.count -= 1;
        Some(next)
    }

    /// No attempt with the number of `next` may still be under way.
    pub fn put(&self, stream: StreamId, next: WriterInput) {
        let pool = &mut *self.0.lock();
        if pool.count == IDLE_MAX {
            *pool = Pool::default();
        }
        pool.by_stream.entry(stream).or_default().push(next);
        pool.count += 1;
    }

    /// The owner has forgotten the most recently used writer, and so probably all.
    pub fn clear(&self, stream: StreamId) {
        let pool = &mut *self.0.lock();
        pool.count -= pool.by_stream.remove(&stream).map_or(0, |idle| idle.len());
    }
}
