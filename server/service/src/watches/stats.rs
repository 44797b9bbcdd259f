//! The metrics and the health condition of watches.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::name::{BasinName, StreamName};
use millrace_raft::group::Meta;
use millrace_server_base::metrics::{Counter, Registry};
use millrace_server_channel::peer::channels::Channels;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long an overflow stays a health condition.
const OVERFLOW_SHOWN: Duration = Duration::from_secs(300);

/// Clones share their values.
#[derive(Clone, Default)]
pub struct WatchStats {
    /// Events by path.
    pub(super) written: [Counter; 2],
    overflow: Arc<Mutex<Option<(Instant, String)>>>,
}

impl WatchStats {
    pub(super) fn overflowed(&self, basin: &BasinName, watch: &StreamName) {
        let why = format!(
            "the outbox of watch {watch:?} in basin {basin} overflowed, so its consumers must list their streams again"
        );
        *self.overflow.lock() = Some((Instant::now(), why));
    }

    /// Describes the latest overflow, if it is recent.
    pub fn recent_overflow(&self) -> Option<String> {
        let (at, why) = self.overflow.lock().clone()?;
        (at.elapsed() < OVERFLOW_SHOWN).then_some(why)
    }

    pub fn register(&self, meta: &Meta, channels: &Channels, registry: &mut Registry) {
        let help = "Events that this node has written into watches, by path: prompt or outbox";
        registry
            .computed(self.clone())
            .counters("watch_events", help, |stats| {
                let paths = ["prompt", "outbox"].into_iter().zip(&stats.written);
                paths
                    .map(|(path, count)| (vec![("path", path.to_owned())], count.get()))
                    .collect()
            });
        let help = "Prompt events that this node has dropped; the next flush reports their streams";
        registry
            .computed(channels.prompt_events().clone())
            .counter("watch_events_dropped", help, |it| it.queues.lock().dropped);
        let mut totals = registry.computed(meta.clone());
        totals.gauge_if_known("watches", "Watches in the cluster", |meta| {
            Some(meta.state().watch_totals().ok()?.watches)
        });
        let help = "Size of the events that wait in the outboxes of the cluster's watches";
        totals.gauge_if_known("watch_outbox_bytes", help, |meta| {
            Some(meta.state().watch_totals().ok()?.outbox_bytes)
        });
        let help = "Times that an outbox in the cluster has overflowed and changed its watch's epoch";
        totals.counters("watch_overflows", help, |meta| {
            Vec::from_iter(meta.state().watch_totals().map(|it| (Vec::new(), it.overflows)))
        });
    }
}
