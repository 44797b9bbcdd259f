//! Puts what this node has counted into the metadata, minute by minute.
//!
//! A report is proposed until its outcome is known, and counts once however often that takes. Reports that wait for a
//! leader keep the minute in which their counts were made.
//!
//! Readings of basins are the exception. A late one would lower byte-hours that were already shown, so each is dated when
//! it is proposed, and proposed only once. The leader's next round measures again.

use std::collections::VecDeque;
use std::time::Duration;

use millrace_api::id::{Incarnation, NodeId};
use millrace_api::name::BasinName;
use millrace_metadata::command::RecordUsage;
use millrace_metadata::query::{Counts, Holder};
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::Usage;
use crate::clock::CellClock;
use crate::env::Env;

/// Time between two reports at most. Clients wait for two minutes until they see what they did.
pub const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// No reading of a basin is committed this long after its date, because a proposal times out earlier.
pub const SETTLE_SECS: u64 = 15;
/// Basins in one report.
const BASINS_MAX: usize = 1000;
/// Streams and basins in one report whose storage has changed: each of them costs more than a count.
const STORED_MAX: usize = 250;
/// Reports that wait. Then counts stay where they are, and are reported under a later minute.
const WAITING_MAX: usize = 240;
/// How long a node that stops tries to report the rest.
const LAST_TIMEOUT: Duration = Duration::from_secs(2);

/// The reports of one start of a node.
pub struct Reports {
    node: NodeId,
    incarnation: Incarnation,
    meta: Meta,
    clock: CellClock,
    usage: Usage,
    waiting: Mutex<Waiting>,
    /// Held by the one task that proposes reports, so that they go in order.
    sending: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Waiting {
    /// The number of the last report that was made.
    last: u64,
    /// Oldest first.
    reports: VecDeque<RecordUsage>,
}

impl Reports {
    pub fn new(node: NodeId, env: &Env, meta: Meta, clock: CellClock, usage: Usage) -> Self {
        Self {
            node,
            incarnation: Incarnation(env.random_u128()),
            meta,
            clock,
            usage,
            waiting: Mutex::default(),
            sending: tokio::sync::Mutex::default(),
        }
    }

    /// The minute that it is, since the Unix epoch, by the clock of the cell.
    fn minute(&self) -> u32 {
        minute_of(self.clock.records_ms())
    }

    /// The minute by which storage is noted: no leap of a clock brings it forward. `None` until this node was told the time,
    /// and while a long stop is doubted, because a reading from the future would hide all true ones.
    pub fn settled_minute(&self) -> Option<u32> {
        let minute = self.clock.earlier_ms().map(minute_of)?;
        self.folding_minute().filter(|folding| *folding >= minute)
    }

    /// The minute by which old usage is folded and deleted. It is earlier while a long stop is doubted.
    pub fn folding_minute(&self) -> Option<u32> {
        self.clock.time_for_deadline(0).map(minute_of)
    }

    /// Waits until another `interval` of the clock is over, and queues a report of its counts.
    pub async fn gather_after(&self, interval: Duration) {
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(1);
        while self.clock.earlier_ms().is_none() {
            // Nobody has told this node the time yet.
            sleep(interval).await;
        }
        let left_ms = interval_ms - self.clock.records_ms() % interval_ms;
        sleep(Duration::from_millis(left_ms)).await;
        // Most of it was counted in the middle.
        self.gather(minute_of(self.clock.records_ms().saturating_sub(interval_ms / 2)));
    }

    /// The number of queued reports.
    pub fn backlog(&self) -> usize {
        self.waiting.lock().reports.len()
    }

    /// Reports the rest. To be called when nothing more is counted or gathered.
    pub async fn finish(&self) {
        self.gather(self.minute());
        match timeout(LAST_TIMEOUT, self.send()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "failed to report usage; the last minute of usage is lost");
            }
            Err(_) => {
                tracing::warn!("timed out waiting for the metadata group; the last minute of usage is lost");
            }
        }
    }

    /// Queues readings for the next [`Reports::send`].
    pub fn note_stored(&self, minute: u32, stored: Vec<(Holder, u64)>) {
        let mut waiting = self.waiting.lock();
        for stored in stored.chunks(STORED_MAX) {
            if waiting.reports.len() < WAITING_MAX {
                self.add(&mut waiting, minute, Vec::new(), stored.to_vec());
            }
        }
    }

    fn gather(&self, minute: u32) {
        let mut waiting = self.waiting.lock();
        if waiting.reports.len() >= WAITING_MAX {
            return;
        }
        let counted: Vec<_> = self.usage.take().into_iter().collect();
        for counted in counted.chunks(BASINS_MAX) {
            self.add(&mut waiting, minute, counted.to_vec(), Vec::new());
        }
    }

    fn add(
        &self,
        waiting: &mut Waiting,
        minute: u32,
        counted: Vec<(Option<BasinName>, Counts)>,
        stored: Vec<(Holder, u64)>,
    ) {
        waiting.last += 1;
        waiting.reports.push_back(RecordUsage {
            node: self.node,
            incarnation: self.incarnation,
            number: waiting.last,
            minute,
            second: 0,
            counted,
            stored,
        });
    }

    /// Proposes the reports that wait. Cancel safe: a report whose outcome is not known is proposed again.
    pub async fn send(&self) -> Result<(), MetaError> {
        let _sending = self.sending.lock().await;
        loop {
            let Some(mut report) = self.waiting.lock().reports.front().cloned() else {
                return Ok(());
            };
            let is_repeated = !has_basins(&report);
            if !is_repeated {
                self.waiting.lock().reports.pop_front();
                self.date(&mut report)?;
            }
            match self.meta.propose(report).await {
                Ok(()) => {}
                Err(MetaError::Refused(why)) => {
                    tracing::error!(%why, "a usage report was rejected and is lost");
                }
                Err(error) => {
                    self.waiting.lock().reports.retain(|it| !has_basins(it));
                    return Err(error);
                }
            }
            if is_repeated {
                self.waiting.lock().reports.pop_front();
            }
        }
    }

    fn date(&self, report: &mut RecordUsage) -> Result<(), MetaError> {
        if let Some(now_ms) = self.clock.earlier_ms() {
            report.minute = minute_of(now_ms);
            if self.meta.version()?.has(Feature::AccruedStorage) {
                report.second = (now_ms / 1000 % 60) as u32;
            }
        }
        Ok(())
    }
}

fn has_basins(report: &RecordUsage) -> bool {
    report
        .stored
        .iter()
        .any(|(holder, _)| matches!(holder, Holder::Basin(_)))
}

fn minute_of(ms: u64) -> u32 {
    u32::try_from(ms / 60_000).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use millrace_api::config::{BasinConfig, StorageClass};
    use millrace_api::id::BasinId;
    use millrace_metadata::command::{CreateBasin, CreateMode, SetVersion};
    use millrace_raft::group::MetaOptions;

    use super::*;
    use crate::env::Ambient;
    use crate::usage::counter::Counter;
    use crate::usage::{Appended, OfBasin};

    const BASIN: BasinId = BasinId(7);

    fn name() -> BasinName {
        BasinName::new("basin-one").unwrap()
    }

    /// A wall clock that somebody sets.
    #[derive(Default)]
    struct Wall(AtomicU64);

    impl Ambient for Wall {
        fn now_ms(&self) -> u64 {
            self.0.load(Relaxed)
        }

        fn boot(&self) -> Duration {
            Duration::ZERO
        }

        fn random_u128(&self) -> u128 {
            0
        }
    }

    async fn reports(dir: &tempfile::TempDir) -> Reports {
        reports_by(dir, CellClock::alone(Env::system().ambient)).await
    }

    async fn reports_by(dir: &tempfile::TempDir, clock: CellClock) -> Reports {
        let env = Env::system();
        let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId(1))).await;
        let meta = meta.unwrap();
        let create = CreateBasin {
            name: name(),
            id: BASIN,
            config: BasinConfig::default(),
            class_name: None,
            location: None,
            mode: CreateMode::Ensure,
            now_ms: 1,
        };
        meta.propose(create).await.unwrap();
        Reports::new(NodeId(1), &env, meta.clone(), clock, Usage::new(meta))
    }

    fn kept(reports: &Reports, counter: Counter) -> u64 {
        let rows = reports.meta.state().usage(Some(&name()), 0..u32::MAX).unwrap();
        rows.iter().map(|(_, row)| row.counts.get(counter.number())).sum()
    }

    #[tokio::test]
    async fn a_clock_that_leaps_takes_no_history() {
        let dir = tempfile::tempdir().unwrap();
        let wall = Arc::new(Wall::default());
        let minutes = |minutes: u64| wall.0.store(minutes * 60_000, Relaxed);
        minutes(30_000_000);
        let reports = reports_by(&dir, CellClock::alone(wall.clone())).await;
        minutes(31_000_000);
        assert_eq!(
            (reports.minute(), reports.settled_minute()),
            (31_000_000, Some(30_000_000))
        );
        reports.meta.shutdown().await;
    }

    #[tokio::test]
    async fn everything_is_reported_once_and_for_basins_that_are_there() {
        let dir = tempfile::tempdir().unwrap();
        let reports = reports(&dir).await;
        let held = reports.usage.of_basin(&name());
        for round in 1..=4 {
            let mut appended = Appended::default();
            for bytes in [10, 20] {
                appended.note(BASIN, StorageClass::Express, 1, bytes);
            }
            appended.note(BasinId(8), StorageClass::Express, 1, 5);
            reports.usage.appended(&mut appended);
            held.read(5);
            reports.usage.basin_did(&name(), Counter::CheckTail);
            reports
                .usage
                .basin_did(&BasinName::new("no-such-basin").unwrap(), Counter::CheckTail);
            reports.finish().await;
            // Nothing is counted for a while, so that the counters are removed.
            reports.finish().await;
            let counted = [
                (Counter::AppendsExpress, 2),
                (Counter::AppendsStandard, 0),
                (Counter::AppendedBytes, 30),
                (Counter::ReadsUnary, 1),
                (Counter::ReadBytes, 5),
                (Counter::CheckTail, 1),
            ];
            for (counter, each) in counted {
                assert_eq!(kept(&reports, counter), each * round, "{counter:?}");
            }
        }
        assert_eq!(reports.meta.state().used_basins().unwrap(), [name()]);
        reports.meta.shutdown().await;
    }

    #[tokio::test]
    async fn counters_that_are_not_used_go_and_lose_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let reports = reports(&dir).await;
        let held = reports.usage.of_basin(&name());
        reports.usage.basin_did(&name(), Counter::CheckTail);
        reports.finish().await;
        drop(held);
        let late = reports.usage.of_basin(&name());
        let OfBasin(Some(counters)) = &late else {
            panic!("the basin is there")
        };
        // As if it had been on its way to the counters when they were removed.
        reports.usage.0.basins.retain(|_, _| false);
        let former = (name(), counters.clone());
        reports.usage.0.former.lock().push(former);
        late.add(Counter::CheckTail, 1);
        reports.finish().await;
        late.add(Counter::CheckTail, 1);
        reports.finish().await;
        assert_eq!(kept(&reports, Counter::CheckTail), 3);
        drop(late);
        reports.finish().await;
        reports.finish().await;
        assert!(reports.usage.0.former.lock().is_empty() && reports.usage.0.basins.entries().is_empty());
        reports.meta.shutdown().await;
    }

    #[tokio::test]
    async fn a_basin_reading_is_dated_when_it_is_proposed_and_never_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let wall = Arc::new(Wall(AtomicU64::new(30_000_000 * 60_000 + 42_000)));
        let reports = reports_by(&dir, CellClock::alone(wall)).await;
        let version = Feature::AccruedStorage.since();
        reports.meta.propose(SetVersion { version }).await.unwrap();
        let basin = Holder::Basin(name());
        reports.note_stored(1, vec![(basin.clone(), 5)]);
        reports.send().await.unwrap();
        let reading = reports.meta.state().stored(&basin).unwrap().latest().unwrap();
        assert_eq!(
            (reading.minute, reading.accrual.unwrap().second),
            (30_000_000, 42)
        );

        reports.usage.basin_did(&name(), Counter::CheckTail);
        reports.gather(1);
        reports.note_stored(1, vec![(basin, 0)]);
        reports.meta.shutdown().await;
        reports.send().await.unwrap_err();
        assert_eq!(reports.backlog(), 1, "only the counts");
    }
}
