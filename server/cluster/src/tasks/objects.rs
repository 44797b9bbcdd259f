//! Deletes segment objects that no segment names any more.
//!
//! The metadata list them as dead. After `grace` their bytes are deleted, then their rows. Before that the node renews
//! its claim: a copy of the data directory from before their death would still need them. A running backup
//! postpones all this for the objects that it [holds](crate::holds).

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use millrace_api::id::NodeId;
use millrace_api::segment::SegmentObjectId;
use millrace_raft::command::ForgetObjects;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_wal::ZoneStore;
use tokio_util::sync::CancellationToken;

use super::share::Share;
use super::{rounds, tolerate_refusal};
use crate::channel::claims::Claims;
use crate::config::Task;
use crate::env::Env;
use crate::holds::Holds;

/// Time between two looks for dead objects.
const INTERVAL: Duration = Duration::from_secs(2);
/// Objects that are read at a time.
const PAGE: usize = 256;
/// Objects that are deleted at a time.
const DELETES: usize = 8;

pub struct DeadObjects {
    pub node: NodeId,
    pub env: Env,
    pub meta: Meta,
    pub store: Arc<dyn ZoneStore>,
    pub claims: Claims,
    pub holds: Holds,
    /// Time for readers that have begun with an object to finish.
    pub grace: Duration,
}

impl DeadObjects {
    /// Runs until cancelled; a failed round is logged and the next one tries again.
    pub async fn run(self, stop: CancellationToken) {
        let held_up = "failed to delete unreferenced segment objects; will retry";
        stop.run_until_cancelled(rounds(INTERVAL, held_up, || self.round()))
            .await;
    }

    async fn round(&self) -> Result<(), MetaError> {
        let state = self.meta.state();
        let Some(share) = Share::of_task(Task::Gc, self.node, &state)? else {
            return Ok(());
        };
        let grace_ms = u64::try_from(self.grace.as_millis()).unwrap_or(u64::MAX);
        let mut after = None;
        loop {
            let mut page = state.dead_objects(after, PAGE)?;
            if let Some(held_after) = self.holds.keep_after() {
                page.retain(|dead| dead.cursor.log_index() <= held_after);
            }
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.cursor);
            let now_ms = self.env.now_ms();
            let mut due = Vec::new();
            for dead in page {
                if dead.dead_at_ms.saturating_add(grace_ms) <= now_ms && share.has_object(dead.object) {
                    due.push(dead.object);
                }
            }
            if due.is_empty() {
                continue;
            }
            // An older copy of the metadata still needs these objects.
            if let Err(error) = self.claims.renew(self.grace).await {
                tracing::info!(%error, "failed to renew the store claim; postponing deletion of unreferenced segment objects");
                return Ok(());
            }
            let deleted: Vec<_> = stream::iter(due)
                .map(|object| self.delete(object))
                .buffer_unordered(DELETES)
                .filter_map(std::future::ready)
                .collect()
                .await;
            if !deleted.is_empty() {
                tolerate_refusal(self.meta.propose(ForgetObjects { objects: deleted }).await)?;
            }
        }
    }

    /// Returns the object if it is deleted now.
    async fn delete(&self, object: SegmentObjectId) -> Option<SegmentObjectId> {
        match self.store.delete(&object.to_string()).await {
            Ok(()) => Some(object),
            Err(error) => {
                tracing::info!(%object, %error, "failed to delete an unreferenced segment object; will retry");
                None
            }
        }
    }
}
