//! Builds the stream index and checks it. The leader does both.
//!
//! The index tells the other tasks which streams need work, so that they read no others. `apply` keeps it current, but
//! a cell that reaches version 5, or was restored, has to build it first. The position of the build is in the metadata,
//! so any leader continues it.
//!
//! The check compares the index with all streams when the cell's clock passes midnight UTC, so that a start triggers
//! none. A difference is a bug: it is reported, and the index is built again.

use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::StreamId;
use millrace_metadata::command::{INDEX_LIMIT_MAX, IndexStreams, RebuildStreamIndex};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{IndexCheck, IndexPhase, IndexVerdict, View};
use millrace_raft::error::MetaError;
use millrace_raft::group::{Meta, Role};
use millrace_server_base::clock::CellClock;
use millrace_server_base::metrics::{Counter, Registry};
use millrace_server_base::space::Space;
use tokio::time::{Instant, sleep};

use crate::runner::{BackgroundTask, Round, RoundResult};

/// Time between two looks for work.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a step, as a multiple of the time that the step took.
const BUILD_PAUSE_FACTOR: u32 = 3;
const CHECK_PAUSE_FACTOR: u32 = 9;
/// Time between two log lines about a build in progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexPace {
    /// Streams in one step of a build.
    pub step_streams: u32,
    /// The shortest pause between two steps of a build or a check.
    pub step_pause: Duration,
    /// The index is checked when the cell's clock passes a multiple of this. `None`: never.
    pub check_every: Option<Duration>,
}

impl Default for IndexPace {
    fn default() -> Self {
        Self {
            step_streams: INDEX_LIMIT_MAX,
            step_pause: Duration::from_millis(5),
            check_every: Some(Duration::from_secs(24 * 3600)),
        }
    }
}

pub struct Indexing {
    meta: Meta,
    clock: CellClock,
    pace: IndexPace,
    /// Whether the disk has room for more metadata. A write that fails for lack of space would stop the node.
    has_room: Box<dyn Fn() -> bool + Send + Sync>,
    mismatches: Counter,
    /// The period of `check_every` in which this node last looked at the clock.
    period: Option<u128>,
    /// A mismatch was found in this build, and the command that discards it is not known to be applied.
    wrong_build: Option<u64>,
    has_started: bool,
}

#[async_trait]
impl BackgroundTask for Indexing {
    const NAME: &'static str = "index";

    async fn wait(&mut self) {
        if std::mem::replace(&mut self.has_started, true) {
            sleep(INTERVAL).await;
        }
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        match self.maintain().await {
            Err(error) if error.retryable() => {
                tracing::info!(%error, "work on the stream index was interrupted; will retry");
                round.fail(0, error);
            }
            done => done?,
        }
        if self.leads() && !self.meta.state().is_indexed()? {
            round.postpone(1);
        }
        Ok(())
    }
}

impl Indexing {
    pub fn new(meta: Meta, clock: CellClock, pace: IndexPace, space: Space) -> Self {
        Self {
            meta,
            clock,
            pace,
            has_room: Box::new(move || space.has_room_for_metadata()),
            mismatches: Counter::default(),
            period: None,
            wrong_build: None,
            has_started: false,
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Estimated part of the stream index that is built. Until it is 1, \
                    retention and usage read all streams";
        registry
            .computed(self.meta.clone())
            .gauge("stream_index_built_ratio", help, |meta| {
                built(meta).unwrap_or(f64::NAN)
            });
        let help = "Daily checks on this node that found the stream index wrong. Each starts a rebuild";
        registry.counter("stream_index_mismatches", help, &self.mismatches);
    }

    async fn maintain(&mut self) -> Result<(), MetaError> {
        // Followers keep track too, so that an election triggers no check.
        let is_check_due = self.has_period_ended(self.clock.earlier_ms());
        if !self.leads() {
            return Ok(());
        }
        if is_check_due {
            let verdict = self.check().await?;
            self.report(verdict);
        }
        if let Some(build) = self.wrong_build {
            self.meta.propose(RebuildStreamIndex { build }).await?;
            self.wrong_build = None;
        }
        self.build().await
    }

    fn leads(&self) -> bool {
        self.meta.metrics().role == Role::Leader
    }

    fn has_period_ended(&mut self, now_ms: Option<u64>) -> bool {
        let (Some(every), Some(now_ms)) = (self.pace.check_every, now_ms) else {
            return false;
        };
        let period = u128::from(now_ms) / every.as_millis().max(1);
        self.period.replace(period).is_some_and(|before| before < period)
    }

    /// Returns when the index is complete, this node no longer leads, or its disk is nearly full.
    async fn build(&self) -> Result<(), MetaError> {
        let begun = Instant::now();
        let mut logged = begun;
        if self.meta.state().is_indexed()? {
            return Ok(());
        }
        while self.leads() && (self.has_room)() {
            let step = Instant::now();
            let limit = self.pace.step_streams;
            self.meta.propose(IndexStreams { limit }).await?;
            if self.meta.state().is_indexed()? {
                tracing::info!(took = ?begun.elapsed(), "built the stream index");
                break;
            }
            if logged.elapsed() >= PROGRESS_INTERVAL {
                logged = Instant::now();
                let percent = (built(&self.meta)? * 100.0) as u8;
                tracing::info!(percent, "building the stream index");
            }
            sleep(self.pace.step_pause.max(step.elapsed() * BUILD_PAUSE_FACTOR)).await;
        }
        Ok(())
    }

    /// Compares the index with the streams. Only the last part holds a snapshot, which keeps RocksDB from dropping rows.
    async fn check(&self) -> Result<IndexVerdict, StoreError> {
        let mut check = IndexCheck::default();
        loop {
            let state = self.meta.state();
            let moment = state.moment();
            loop {
                let step = Instant::now();
                let verdict = check.step(View::new(&moment))?;
                if let Some(verdict) = verdict {
                    return Ok(verdict);
                }
                sleep(self.pace.step_pause.max(step.elapsed() * CHECK_PAUSE_FACTOR)).await;
                if !check.needs_one_moment() {
                    break;
                }
            }
        }
    }

    fn report(&mut self, verdict: IndexVerdict) {
        match verdict {
            IndexVerdict::Incomplete => {}
            IndexVerdict::Right => tracing::info!("checked the stream index"),
            IndexVerdict::Wrong { build, what } => {
                tracing::error!(
                    difference = what,
                    "the stream index differs from the streams; rebuilding it"
                );
                self.mismatches.inc();
                self.wrong_build = Some(build);
            }
        }
    }
}

/// From 0 to 1. The build goes through the streams in the order of their IDs, whose first byte is random.
fn built(meta: &Meta) -> Result<f64, StoreError> {
    let phase = meta.state().index_progress()?.map(|progress| progress.phase);
    Ok(match phase {
        Some(IndexPhase::Complete) => 1.0,
        Some(IndexPhase::Building {
            through: Some(StreamId(id)),
        }) => (id as f64 / u128::MAX as f64).min(0.99),
        _ => 0.0,
    })
}

#[cfg(test)]
mod tests {
    use millrace_server_base::env::Env;

    use super::*;
    use millrace_server_stores::fixture::Fixture;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    fn indexing(fixture: &Fixture) -> Indexing {
        let clock = CellClock::alone(Env::system().ambient);
        Indexing::new(
            fixture.cell.meta.clone(),
            clock,
            IndexPace::default(),
            Space::default(),
        )
    }

    #[tokio::test]
    async fn the_build_continues_where_another_stopped() {
        let fixture = Fixture::new().await;
        let meta = &fixture.cell.meta;
        let half = u128::MAX / 2;
        fixture.create_streams(half..half + 20, Default::default()).await;
        let mut indexing = indexing(&fixture);
        fixture.finalize().await;
        meta.propose(IndexStreams { limit: 5 }).await.unwrap();
        indexing.pace.step_streams = 5;
        assert!((0.49..0.51).contains(&built(meta).unwrap()));
        indexing.run(&Round::default()).await.unwrap();
        assert_eq!(built(meta).unwrap(), 1.0);
        assert_eq!(indexing.check().await.unwrap(), IndexVerdict::Right);
        let before = meta.applied_index();
        indexing.run(&Round::default()).await.unwrap();
        assert_eq!(meta.applied_index(), before, "a complete index needs no command");
    }

    #[tokio::test]
    async fn the_build_waits_for_room_on_the_disk() {
        let fixture = Fixture::new().await;
        fixture.create_streams(1..20, Default::default()).await;
        fixture.finalize().await;
        let mut indexing = indexing(&fixture);
        for has_room in [false, true] {
            indexing.has_room = Box::new(move || has_room);
            indexing.run(&Round::default()).await.unwrap();
            assert_eq!(fixture.cell.meta.state().is_indexed().unwrap(), has_room);
        }
    }

    #[tokio::test]
    async fn the_check_is_due_at_midnight_and_not_at_the_start() {
        let fixture = Fixture::new().await;
        let mut indexing = indexing(&fixture);
        let times = [
            None,
            Some(DAY_MS),
            Some(2 * DAY_MS - 1),
            Some(2 * DAY_MS),
            Some(2 * DAY_MS + 1),
        ];
        let due = times.map(|now_ms| indexing.has_period_ended(now_ms));
        assert_eq!(due, [false, false, false, true, false]);
        indexing.pace.check_every = None;
        assert!(!indexing.has_period_ended(Some(9 * DAY_MS)));
    }

    #[tokio::test]
    async fn a_difference_is_counted_and_the_index_is_built_again() {
        let fixture = Fixture::new().await;
        fixture.flush(1, 1).await;
        fixture.index().await;
        let current = || fixture.cell.meta.state().index_progress().unwrap().unwrap().build;
        let (build, what) = (current(), "an entry is missing".to_owned());
        let mut indexing = indexing(&fixture);
        indexing.report(IndexVerdict::Wrong { build, what });
        indexing.run(&Round::default()).await.unwrap();
        assert_ne!(current(), build);
        assert_eq!(indexing.mismatches.get(), 1);
        assert_eq!(indexing.check().await.unwrap(), IndexVerdict::Right);
    }
}
