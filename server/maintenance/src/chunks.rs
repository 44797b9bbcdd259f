//! Runs the [garbage collector](GarbageCollector) for the flushed chunks of this node's channels.

use std::time::Duration;

use async_trait::async_trait;
use millrace_server_base::config::EXPRESS_ZONES;
use millrace_server_channel::gc::GarbageCollector;
use millrace_server_stores::express::ExpressZones;
use tokio::time::timeout;

use crate::runner::{BackgroundTask, Round, RoundResult};

/// An idle collector still has rounds, so that its last success stays current.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

pub struct FlushedChunks {
    pub collector: GarbageCollector,
    pub zones: Option<ExpressZones>,
}

#[async_trait]
impl BackgroundTask for FlushedChunks {
    const NAME: &'static str = "chunk-gc";

    async fn wait(&mut self) {
        let _ = timeout(IDLE_INTERVAL, self.collector.until_due()).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let failed = self.collector.collect_next().await;
        // A replica store that is down has a health condition of its own.
        let all_answer = self
            .zones
            .iter()
            .all(|zones| (0..EXPRESS_ZONES).all(|at| zones.is_ok(at)));
        round.postpone(self.collector.failures().count());
        let mut failures = failed.iter().chain(self.collector.failures());
        if let Some(failure) = failures.find(|it| all_answer || !it.in_replica_stores) {
            round.fail(0, &failure.error);
        }
        Ok(())
    }
}
