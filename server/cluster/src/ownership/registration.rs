//! The state that a node's heartbeat shares with its ownership of channels.

use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_api::id::{ChannelId, Incarnation, NodeId};
use millrace_server_channel::recovery::Owner;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// One registration: what its heartbeat and its ownership of channels tell each other. Clones share it.
#[derive(Clone)]
pub struct Registration {
    pub owner: Owner,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    assigned: watch::Sender<BTreeSet<ChannelId>>,
    excluded: Mutex<BTreeSet<ChannelId>>,
    unwritable: Mutex<BTreeSet<ChannelId>>,
    departure_known: CancellationToken,
}

impl Registration {
    /// Without any channel.
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            owner: Owner { node, incarnation },
            shared: Arc::default(),
        }
    }

    /// The channels that the node is to own are these from now on.
    pub fn assign(&self, channels: BTreeSet<ChannelId>) {
        let assigned = &self.shared.assigned;
        assigned.send_if_modified(|now| {
            *now != channels && {
                *now = channels;
                true
            }
        });
    }

    /// The node is to own these channels too.
    pub fn assign_more(&self, channels: BTreeSet<ChannelId>) {
        let all = self.shared.assigned.borrow().union(&channels).copied().collect();
        self.assign(all);
    }

    pub fn assigned(&self) -> watch::Receiver<BTreeSet<ChannelId>> {
        self.shared.assigned.subscribe()
    }

    /// Channels that cannot be written from this node, for the leader to know.
    pub fn exclude(&self, channels: BTreeSet<ChannelId>) {
        *self.shared.excluded.lock() = channels;
    }

    /// The same for as long as their stores refuse this node's writes.
    pub fn set_unwritable(&self, channels: BTreeSet<ChannelId>) {
        *self.shared.unwritable.lock() = channels;
    }

    pub fn excluded(&self) -> BTreeSet<ChannelId> {
        &*self.shared.excluded.lock() | &*self.shared.unwritable.lock()
    }

    /// A leader knows that the node is about to stop.
    pub fn departure_is_known(&self) {
        self.shared.departure_known.cancel();
    }

    pub(crate) async fn departure_known(&self) {
        self.shared.departure_known.cancelled().await;
    }
}
