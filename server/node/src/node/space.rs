//! Connects the accounting of disk space to the channels.

use std::sync::atomic::Ordering::Relaxed;

use millrace_raft::group::Meta;
use millrace_server_base::space::{Load, Monitor};
use millrace_server_channel::peer::channels::Channels;

pub(super) async fn monitor(monitor: Monitor, channels: Channels, meta: Meta) {
    monitor.run(|| load(&channels, &meta)).await;
}

/// What this node has yet to flush, and how many nodes write.
fn load(channels: &Channels, meta: &Meta) -> Load {
    let owned = channels.owned();
    let unflushed = owned
        .values()
        .map(|owned| owned.stats.unflushed_bytes.load(Relaxed));
    // Metadata that cannot be read end the node.
    let nodes = meta.state().nodes().unwrap_or_default();
    let writers = nodes.iter().filter(|node| !node.expired && !node.frontend);
    Load {
        unflushed_bytes: unflushed.sum(),
        writers: writers.count().max(1) as u64,
    }
}
