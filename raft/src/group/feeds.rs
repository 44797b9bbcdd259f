//! The changes of this node's state that background tasks follow.

use millrace_api::id::StreamId;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::record::prefix_tree::Tree;
use millrace_metadata::record::queue::QUEUE_TREE;
use millrace_metadata::state::table::{PrefixNodes, QueueRows, SegmentObjects, Streams, Table};
use tokio::sync::watch;

use super::Meta;
use crate::store::changed::ChangeFeed;

impl Meta {
    /// Follows the objects whose rows are added, changed or removed.
    pub fn changed_objects(&self) -> ChangeFeed<SegmentObjectId> {
        self.shared.machine.feeds().follow::<SegmentObjects>(|_, _| true)
    }

    /// Follows the streams whose rows are written with at least `segments` segments, or without a count of them.
    pub fn changed_long_streams(&self, segments: u64) -> ChangeFeed<StreamId> {
        self.shared.machine.feeds().follow::<Streams>(move |id, row| {
            row.is_some_and(|row| {
                // Whoever reads a corrupt row reports it.
                let counted = Streams::decode(id, row).ok().and_then(|stream| stream.segments);
                counted.is_none_or(|counted| counted >= segments)
            })
        })
    }

    /// Follows the rows of queues, by queue and stream.
    pub fn changed_queue_rows(&self) -> ChangeFeed<(StreamId, StreamId)> {
        self.shared
            .machine
            .feeds()
            .follow_under::<QueueRows>(QueueRows::PREFIX, |_, _| true)
    }

    /// Follows the creation and deletion of queues. The trees name their basins.
    pub fn changed_queue_prefixes(&self) -> ChangeFeed<(Tree, Vec<u8>)> {
        self.shared
            .machine
            .feeds()
            .follow_under::<PrefixNodes>(PrefixNodes::PREFIX, |(tree, _), _| tree.number == QUEUE_TREE)
    }

    /// Signals that the rows of queues may have changed.
    pub fn queues_changed(&self) -> watch::Receiver<()> {
        self.shared.machine.queues.subscribe()
    }

    /// Signals that watches or queues may have been created or deleted.
    pub fn watches_changed(&self) -> watch::Receiver<()> {
        self.shared.machine.watches.subscribe()
    }

    /// Signals that the outboxes of watches may have changed.
    pub fn outboxes_changed(&self) -> watch::Receiver<()> {
        self.shared.machine.outboxes.subscribe()
    }

    /// Signals that the rows of the account may have changed.
    pub fn account_changed(&self) -> watch::Receiver<()> {
        self.shared.machine.account.subscribe()
    }
}
