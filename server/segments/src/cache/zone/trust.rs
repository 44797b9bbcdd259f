//! Dedicated caches that were found to read the wrong store. They are not asked for a while, so that they do not slow
//! every read.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::id::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

pub(super) const DISTRUSTED_FOR: Duration = Duration::from_secs(300);

/// By cache: since when, and why.
#[derive(Default)]
pub(super) struct Distrusted(Mutex<BTreeMap<NodeId, (Instant, String)>>);

impl Distrusted {
    /// Returns whether the cache was trusted until now.
    pub(super) fn add(&self, cache: NodeId, why: String) -> bool {
        self.current().insert(cache, (Instant::now(), why)).is_none()
    }

    /// Those of the nodes that may be asked.
    pub(super) fn others(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let distrusted = self.current();
        let trusted = nodes.iter().filter(|node| !distrusted.contains_key(*node));
        trusted.copied().collect()
    }

    /// Those of the caches that are not asked, each with the reason.
    pub(super) fn among(&self, caches: &[NodeId]) -> Vec<(NodeId, String)> {
        let distrusted = self.current();
        let why = |cache: &NodeId| distrusted.get(cache).map(|(_, why)| (*cache, why.clone()));
        caches.iter().filter_map(why).collect()
    }

    fn current(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Instant, String)>> {
        let mut distrusted = self.0.lock();
        distrusted.retain(|_, (since, _)| since.elapsed() < DISTRUSTED_FOR);
        distrusted
    }
}
