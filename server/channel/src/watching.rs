//! Turns a channel's acknowledgements into [prompt events](crate::prompt).
//!
//! Each active stream remembers its watches until any watch is created or deleted, so most appends read no metadata.

use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_metadata::error::StoreError;
use millrace_metadata::record::watch::Identity;
use millrace_raft::group::Meta;
use tokio::sync::watch;

use crate::prompt::PromptEvents;
use crate::state::ChannelState;
use crate::streamlet::Streamlet;

/// What a streamlet knows of its watches.
#[derive(Default)]
pub struct Watchers {
    generation: u64,
    watched: Option<Box<(Identity, Vec<StreamId>)>>,
}

pub struct Watching {
    meta: Meta,
    events: Arc<PromptEvents>,
    changed: watch::Receiver<()>,
    /// Counts the changes of the cluster's watches, from 1.
    generation: u64,
    has_watches: bool,
}

impl Watching {
    pub fn new(meta: Meta, events: Arc<PromptEvents>) -> Self {
        let mut changed = meta.watches_changed();
        changed.mark_changed();
        Self {
            meta,
            events,
            changed,
            generation: 0,
            has_watches: false,
        }
    }

    /// Whether the cluster has any watch.
    pub(crate) fn has_watches(&mut self) -> bool {
        if self.changed.has_changed().unwrap_or(false) {
            self.changed.mark_unchanged();
            self.generation += 1;
            // After an error, `look_up` reports it.
            self.has_watches = !self.meta.state().watch_totals().is_ok_and(|it| it.watches == 0);
        }
        self.has_watches
    }

    /// Queues events for the streams that were acknowledged or deleted since the last call.
    pub(crate) fn report(&mut self, state: &mut ChannelState) {
        let (acknowledged, deleted, streams) = state.take_changed();
        if (acknowledged.len() == 0 && deleted.len() == 0) || !self.has_watches() {
            return;
        }
        for stream in acknowledged {
            let Some(streamlet) = streams.get_mut(&stream) else {
                continue;
            };
            // An answer may be for a stream that has left and is coming back, with records that can still be discarded.
            if streamlet.is_undecided && !planted(Bug::EventWhileUndecided) {
                continue;
            }
            if streamlet.watchers.generation != self.generation {
                match self.look_up(stream) {
                    Ok(watchers) => streamlet.watchers = watchers,
                    Err(error) => tracing::error!(%stream, %error, "failed to read the watches of a stream"),
                }
            }
            self.push(stream, streamlet);
        }
        // This replaces a waiting event, which would otherwise follow the outbox's report of the deletion.
        for (stream, streamlet) in deleted {
            self.push(stream, &streamlet);
        }
    }

    fn look_up(&self, stream: StreamId) -> Result<Watchers, StoreError> {
        let (state, mut watched) = (self.meta.state(), None);
        if let Some(record) = state.stream_by_id(stream)?.filter(|it| it.is_watchable()) {
            let watches = state.watches_of(record.basin, &record.name)?;
            watched = (!watches.is_empty()).then(|| Box::new((record.identity(), watches)));
        }
        Ok(Watchers {
            generation: self.generation,
            watched,
        })
    }

    fn push(&self, stream: StreamId, streamlet: &Streamlet) {
        let Some((identity, watches)) = streamlet.watchers.watched.as_deref() else {
            return;
        };
        let mut queues = self.events.queues.lock();
        if queues.is_empty() {
            self.events.arrived.notify_one();
        }
        for watch in watches {
            let event = identity.event(streamlet.tail().seq_num, streamlet.closed_at(), streamlet.closing);
            queues.push(*watch, stream, event);
        }
    }
}
