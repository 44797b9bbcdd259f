//! The oldest pending erasure and its obstacle, for the metric, the health condition and `millrace storage erase`.

use std::time::Duration;

use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::heir;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::clock::CellClock;
use millrace_server_base::metrics::{Counter, Registry};
use millrace_server_base::shared_settings::{Setting, SharedSettings, millis};
use millrace_server_channel::flusher::Flusher;
use millrace_server_stores::holds::Holds;

use super::Deadline;
use crate::runner::TaskRunner;

#[derive(Clone)]
pub struct ErasureStatus {
    pub meta: Meta,
    pub clock: CellClock,
    pub settings: SharedSettings,
    /// By this node's settings.
    pub own: Deadline,
    pub holds: Holds,
    pub flusher: Flusher,
    pub tasks: TaskRunner,
    /// The names of the tasks on which erasure depends.
    pub needed_tasks: &'static [&'static str],
    pub rewritten: Counter,
}

impl ErasureStatus {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Age of the oldest deletion, trim or expiry whose records may still be in a reachable store, rounded up by \
                    at most an hour; 0 if there is none, and absent until the cluster supports erasure";
        registry
            .computed(self.clone())
            .gauge_if_known("erasure_pending_seconds", help, |status| {
                status
                    .meta
                    .state()
                    .erasure()
                    .ok()?
                    .zip(status.clock.earlier_ms())?;
                Some(status.oldest().ok()?.map_or(0, |(age, _)| age.as_secs()))
            });
        let help = "Bytes of live records that this node has copied in order to erase others";
        registry.counter("erasure_rewritten_bytes", help, &self.rewritten);
    }

    /// The shortest of the voters, because each of them promises its own.
    pub(super) fn deadline(&self) -> Result<Deadline, MetaError> {
        let within = self
            .settings
            .shortest(Setting::EraseWithin)?
            .unwrap_or(self.own.within);
        Ok(Deadline { within, ..self.own })
    }

    /// Explains a missed deadline.
    pub fn overdue(&self) -> Result<Option<String>, MetaError> {
        let Some((age, what)) = self.oldest()? else {
            return Ok(None);
        };
        let why = || {
            format!(
                "deleted records are still stored after erase-within: {}",
                self.with_failures(what)
            )
        };
        Ok((age > self.deadline()?.within).then(why))
    }

    fn oldest(&self) -> Result<Option<(Duration, String)>, StoreError> {
        let state = self.meta.state();
        let Some((erasure, now_ms)) = state.erasure()?.zip(self.clock.earlier_ms()) else {
            return Ok(None);
        };
        let mut pending = Vec::new();
        pending.extend(
            erasure
                .scan
                .map(|scan| (scan.since_ms, "the leader has not finished its scan".to_owned())),
        );
        if let Some(mark) = state.erasure_marks(u64::MAX, None, 1)?.pop() {
            pending.push((mark.at_ms, self.describe(mark.object)?));
        }
        if let Some(first) = state.deleting_streams(None, 1)?.pop()
            && let Some(stream) = state.stream_by_id(first.stream)?
            && let Some(deletion) = stream.deletion
            && !state.chain(stream.id, 0, 1)?.is_empty()
        {
            pending.push((
                deletion.at_ms,
                format!("the deleted stream {} is not purged", stream.id),
            ));
        }
        // A trim reaches the metadata with a flush.
        if let Some((age, channel)) = self.flusher.oldest_stuck(self.own.delays) {
            let what = format!("channel {channel} is not flushed; see the node's log for the cause");
            pending.push((now_ms.saturating_sub(millis(age)), what));
        }
        // Chunks and orphans have no marks.
        for task in ["chunk-gc", "sweep"] {
            let since_ms = self
                .tasks
                .failing_for(task)
                .map(|time| now_ms.saturating_sub(millis(time)));
            pending.extend(since_ms.map(|ms| (ms, "unreferenced objects are not deleted".to_owned())));
        }
        let oldest = pending.into_iter().min();
        Ok(oldest.map(|(at_ms, what)| (Duration::from_millis(now_ms.saturating_sub(at_ms)), what)))
    }

    /// Says what a marked object waits for.
    pub(super) fn describe(&self, object: SegmentObjectId) -> Result<String, StoreError> {
        let state = self.meta.state();
        if state
            .segment_object(object)?
            .is_none_or(|it| it.dead_at_ms.is_some())
        {
            return Ok(match self.holds.keep_after() {
                Some(_) => format!("a running backup delays the deletion of {object}"),
                None => format!("{object} is not deleted from the store"),
            });
        }
        let channel = heir(&state.cached_channels()?, object.channel).unwrap_or(object.channel);
        Ok(match state.channel_owner(channel)? {
            Some(owner) => format!("node {} has not rewritten {object}", owner.node),
            None => format!("{object} is not rewritten, because channel {channel} has no owner"),
        })
    }

    /// Adds the errors of this node's tasks. Other nodes report theirs as `task_failing`.
    pub(super) fn with_failures(&self, what: String) -> String {
        self.failures()
            .fold(what, |text, (task, error)| format!("{text}; {task}: {error}"))
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = (&'static str, String)> {
        let failing = self.tasks.failing().into_iter();
        failing.filter_map(|(_, task, error)| self.needed_tasks.contains(&task).then_some((task, error)))
    }
}
