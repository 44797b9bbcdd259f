//! Reads off how much every stream and basin stores, and folds what was counted long ago. The leader does it.
//!
//! The metadata name all segments, so that nobody has to be asked. What waits for a flush is not in them yet. Streams that
//! are being deleted, and segments that are wholly trimmed, store nothing any more for whoever pays.
//!
//! The stream index has the sum of each basin and lists the streams that changed since their last reading. A round notes
//! all basins and one page of these streams; the other pages follow before the next round, one entry at a time like the
//! flushes that cause them. Until the index is complete, a round walks over all streams and notes at most a page of them.
//!
//! Each reading makes its stream's row longer. So on average a round adds at most a page of readings to streams that
//! already have several: after a pass over the list that added more, passes skip such streams until that holds again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::{BasinId, StreamId};
use millrace_api::name::BasinName;
use millrace_metadata::command::FoldUsage;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::Holder;
use millrace_raft::error::MetaError;
use millrace_raft::group::{Meta, Role};
use millrace_server_base::metrics::Registry;
use millrace_server_base::usage::reports::Reports;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::runner::{BackgroundTask, Round, RoundResult};

/// Streams that are read at a time, and basins that are folded with one command.
const PAGE: usize = if cfg!(test) { 2 } else { 512 };
const FOLDED_MAX: usize = 8;
/// Pause between two pages, so as not to disturb other work.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// A walk may take this part of the time. Then streams are read off less often.
const SHARE: u32 = 20;
/// A stream with fewer readings always gets another.
const FEW_READINGS: usize = if cfg!(test) { 1 } else { 8 };
/// Streams whose change is noted at a time.
const STREAMS_MAX: usize = if cfg!(test) { 4 } else { 1000 };
/// Minutes between two looks for what can be folded.
const FOLD_EVERY: u32 = 60;

/// Streams whose bytes differ from their last reading, and the bytes of each basin.
type Measured = (Vec<(Holder, u64)>, BTreeMap<BasinId, u64>);

/// What all streams stored at the last measurement in this node's term as leader. Clones share it.
#[derive(Clone)]
pub struct StoredBytes {
    meta: Meta,
    /// The term and the bytes.
    measured: Arc<Mutex<Option<(u64, u64)>>>,
}

impl StoredBytes {
    pub fn new(meta: Meta) -> Self {
        Self {
            meta,
            measured: Arc::default(),
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Metered bytes of flushed, untrimmed records in all streams. Only the leader reports it";
        registry
            .computed(self.clone())
            .gauge_if_known("stored_bytes", help, Self::get);
    }

    fn get(&self) -> Option<u64> {
        let (term, bytes) = (*self.measured.lock())?;
        let now = self.meta.metrics();
        (now.role == Role::Leader && now.term == term).then_some(bytes)
    }

    fn set(&self, bytes: u64) {
        *self.measured.lock() = Some((self.meta.metrics().term, bytes));
    }
}

/// Commits this node's usage counts.
pub struct UsageReports {
    pub reports: Arc<Reports>,
    pub interval: Duration,
}

#[async_trait]
impl BackgroundTask for UsageReports {
    const NAME: &'static str = "usage";

    async fn wait(&mut self) {
        self.reports.gather_after(self.interval).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        if let Err(error) = self.reports.send().await {
            tracing::info!(%error, "failed to report usage; will retry");
            round.fail(self.reports.backlog(), error);
        }
        Ok(())
    }
}

pub struct StorageUsage {
    meta: Meta,
    total: StoredBytes,
    reports: Arc<Reports>,
    interval: Duration,
    /// Streams before this one had their turn.
    turn: StreamId,
    /// The last changed stream that was taken from the index; `None` at the end of its list.
    noted: Option<StreamId>,
    /// Readings that the last pass added to streams that had several, less a page for each pass since.
    repeated: usize,
    /// Whether the current pass skips those streams.
    is_sparing: bool,
    fold_at: u32,
    next_round: Instant,
}

#[async_trait]
impl BackgroundTask for StorageUsage {
    const NAME: &'static str = "storage-usage";

    async fn wait(&mut self) {
        if let Err(error) = self.note_further_streams(self.next_round).await {
            tracing::info!(%error, "failed to report the storage usage of streams; will retry");
        }
        sleep_until(self.next_round).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let was_behind = self.noted.is_some();
        let mut worked = Duration::ZERO;
        let measured = self.measure(&mut worked).await;
        self.next_round = Instant::now() + self.interval.max(worked * SHARE);
        if was_behind && self.noted.is_some() && self.meta.metrics().role == Role::Leader {
            round.postpone(self.meta.state().unnoted_streams(self.noted, STREAMS_MAX)?.len());
        }
        Ok(measured?)
    }
}

impl StorageUsage {
    pub fn new(meta: Meta, reports: Arc<Reports>, total: StoredBytes, interval: Duration) -> Self {
        Self {
            meta,
            total,
            reports,
            interval,
            turn: StreamId(0),
            noted: None,
            repeated: 0,
            is_sparing: false,
            fold_at: 0,
            next_round: Instant::now() + interval,
        }
    }

    /// Sets `worked` to the time that it took to read the sizes. A slow commit must not postpone the next round.
    async fn measure(&mut self, worked: &mut Duration) -> Result<(), MetaError> {
        let begun = Instant::now();
        if self.meta.metrics().role != Role::Leader {
            return Ok(());
        }
        let Some(minute) = self.reports.settled_minute() else {
            return Ok(());
        };
        let (mut changed, basins) = match self.indexed_basins()? {
            Some(basins) => (self.page_of_round()?, basins),
            None => self.walk().await?,
        };
        self.total
            .set(basins.values().copied().fold(0, u64::saturating_add));
        let mut named: BTreeMap<BasinName, u64> = BTreeMap::new();
        for (basin, bytes) in basins {
            if let Some(basin) = self.meta.state().basin_by_id(basin)? {
                named.insert(basin.name, bytes);
            }
        }
        // Those that have no streams any more, too.
        let used = self.meta.state().used_basins()?;
        for name in &used {
            named.entry(name.clone()).or_default();
        }
        for (name, bytes) in named {
            let holder = Holder::Basin(name);
            if self.has_changed(&holder, bytes)? {
                changed.push((holder, bytes));
            }
        }
        *worked = begun.elapsed();
        self.reports.note_stored(minute, changed);
        self.reports.send().await?;
        if let Some(minute) = self
            .reports
            .folding_minute()
            .filter(|minute| *minute >= self.fold_at)
        {
            self.fold(used, minute).await?;
            self.fold_at = minute + FOLD_EVERY;
        }
        Ok(())
    }

    /// `None` unless the index is complete. Read at one moment, because a rebuild clears the sums.
    fn indexed_basins(&self) -> Result<Option<BTreeMap<BasinId, u64>>, StoreError> {
        self.meta.state().at_once(|view| {
            if !view.is_indexed()? {
                return Ok(None);
            }
            Ok(Some(view.basin_bytes()?.into_iter().collect()))
        })
    }

    /// Continues the pass over the changed streams, or begins one.
    fn page_of_round(&mut self) -> Result<Vec<(Holder, u64)>, StoreError> {
        if self.noted.is_none() {
            self.repeated = self.repeated.saturating_sub(STREAMS_MAX);
            self.is_sparing = self.repeated > 0;
        }
        self.next_changed()
    }

    /// The next page of the index's list of changed streams.
    fn next_changed(&mut self) -> Result<Vec<(Holder, u64)>, StoreError> {
        let page = self.meta.state().unnoted_streams(self.noted, STREAMS_MAX)?;
        self.noted = page.last().map(|(stream, _)| *stream);
        let mut changed = Vec::with_capacity(page.len());
        for (stream, bytes) in page {
            let holder = Holder::Stream(stream);
            let has_several = self.meta.state().stored(&holder)?.iter().len() >= FEW_READINGS;
            if !(has_several && self.is_sparing) {
                self.repeated += usize::from(has_several);
                changed.push((holder, bytes));
            }
        }
        Ok(changed)
    }

    /// Goes on to the end of that list, or until the next round is due.
    async fn note_further_streams(&mut self, until: Instant) -> Result<(), MetaError> {
        while self.noted.is_some() && Instant::now() < until {
            let may_note = self.meta.metrics().role == Role::Leader && self.meta.state().is_indexed()?;
            let Some(minute) = self.reports.settled_minute().filter(|_| may_note) else {
                break;
            };
            let changed = self.next_changed()?;
            self.reports.note_stored(minute, changed);
            self.reports.send().await?;
            sleep(STEP_PAUSE).await;
        }
        Ok(())
    }

    async fn walk(&mut self) -> Result<Measured, MetaError> {
        let mut changed = Vec::new();
        let mut basins: BTreeMap<BasinId, u64> = BTreeMap::new();
        let (mut after, mut next_turn) = (None, StreamId(0));
        loop {
            let page = self.meta.state().streams_after(after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.id);
            for stream in page.into_iter().filter(|stream| stream.deletion.is_none()) {
                let bytes = self.meta.state().stored_bytes(&stream)?;
                let sum = basins.entry(stream.basin).or_default();
                *sum = sum.saturating_add(bytes);
                let holder = Holder::Stream(stream.id);
                if stream.id < self.turn || !self.has_changed(&holder, bytes)? {
                    continue;
                }
                match changed.len() < STREAMS_MAX {
                    true => changed.push((holder, bytes)),
                    false if next_turn == StreamId(0) => next_turn = stream.id,
                    false => {}
                }
            }
            sleep(STEP_PAUSE).await;
        }
        self.turn = next_turn;
        Ok((changed, basins))
    }

    fn has_changed(&self, holder: &Holder, bytes: u64) -> Result<bool, StoreError> {
        let latest = self.meta.state().stored(holder)?.latest();
        Ok(latest.map_or(0, |latest| latest.bytes) != bytes)
    }

    async fn fold(&self, basins: Vec<BasinName>, now_minute: u32) -> Result<(), MetaError> {
        let state = || self.meta.state();
        let mut due = Vec::new();
        for basin in basins {
            if state().can_fold_usage(Some(&basin), now_minute)? {
                due.push(basin);
            }
            tokio::task::yield_now().await;
        }
        if due.is_empty() && !state().can_fold_usage(None, now_minute)? {
            return Ok(());
        }
        for basins in due.chunks(FOLDED_MAX).chain(due.is_empty().then_some(&[][..])) {
            let basins = basins.to_vec();
            self.meta.propose(FoldUsage { basins, now_minute }).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use millrace_server_base::clock::CellClock;
    use millrace_server_base::env::Env;
    use millrace_server_base::usage::Usage;

    use super::*;
    use millrace_server_stores::fixture::{Fixture, NODE, STREAM};

    fn storage_usage(meta: &Meta) -> StorageUsage {
        let env = Env::system();
        let clock = CellClock::alone(env.ambient.clone());
        let reports = Reports::new(NODE, &env, meta.clone(), clock, Usage::new(meta.clone()));
        let total = StoredBytes::new(meta.clone());
        StorageUsage::new(meta.clone(), Arc::new(reports), total, Duration::ZERO)
    }

    /// One round, and all the time that the further streams need.
    async fn note_all(usage: &mut StorageUsage) {
        usage.measure(&mut Duration::default()).await.unwrap();
        let until = Instant::now() + Duration::from_secs(3600);
        usage.note_further_streams(until).await.unwrap();
        usage.reports.send().await.unwrap();
    }

    fn noted(meta: &Meta, holder: &Holder) -> Option<u64> {
        meta.state().stored(holder).unwrap().latest().map(|it| it.bytes)
    }

    fn basin() -> Holder {
        Holder::Basin(BasinName::new("basin-one").unwrap())
    }

    #[tokio::test]
    async fn readings_follow_flushes_and_trims_before_and_after_the_index_is_built() {
        let fixture = Fixture::new().await;
        fixture.pad_streams(4).await;
        let meta = &fixture.cell.meta;
        let mut usage = storage_usage(meta);
        let both = || [basin(), Holder::Stream(STREAM)].map(|holder| noted(meta, &holder));
        fixture.finalize().await;
        fixture.flush(1, 1).await;
        note_all(&mut usage).await;
        assert_eq!(both(), [Some(100); 2]);
        fixture.index().await;
        fixture.flush(1, 2).await;
        note_all(&mut usage).await;
        assert_eq!((both(), usage.total.get()), ([Some(200); 2], Some(200)));
        let before = meta.applied_index();
        note_all(&mut usage).await;
        assert_eq!(meta.applied_index(), before, "nothing has changed");
        fixture.flush_a_trim(1, 3).await;
        note_all(&mut usage).await;
        assert_eq!(both(), [Some(0); 2]);
    }

    #[tokio::test]
    async fn more_changed_streams_than_a_page_are_noted_before_the_next_round() {
        let fixture = Fixture::new().await;
        let meta = &fixture.cell.meta;
        fixture.index().await;
        let count = STREAMS_MAX as u128 + 10;
        let streams = fixture.create_streams(1..count + 1, Default::default()).await;
        fixture.flush_one_record_each(&streams).await;
        note_all(&mut storage_usage(meta)).await;
        for stream in &streams {
            assert_eq!(noted(meta, &Holder::Stream(*stream)), Some(100), "{stream}");
        }
        assert_eq!(noted(meta, &basin()), Some(100 * streams.len() as u64));
    }

    #[tokio::test]
    async fn many_repeated_readings_delay_only_streams_that_have_readings() {
        for (repeated, waits) in [(0, false), (STREAMS_MAX, false), (STREAMS_MAX + 1, true)] {
            let fixture = Fixture::new().await;
            let meta = &fixture.cell.meta;
            fixture.index().await;
            let streams = fixture
                .create_streams(1..STREAMS_MAX as u128 + 2, Default::default())
                .await;
            fixture.flush_one_record_each(&streams).await;
            let mut usage = storage_usage(meta);
            let earlier = streams[..repeated].iter().map(|id| (Holder::Stream(*id), 1));
            usage.reports.note_stored(1, earlier.collect());
            usage.reports.send().await.unwrap();
            note_all(&mut usage).await;

            usage.reports.note_stored(1, vec![(Holder::Stream(STREAM), 1)]);
            usage.reports.send().await.unwrap();
            let new = fixture.create_streams(1000..1001, Default::default()).await;
            fixture.flush_one_record_each(&new).await;
            fixture.flush(1, 1).await;
            note_all(&mut usage).await;
            let stream = Holder::Stream(STREAM);
            assert_eq!(noted(meta, &stream) == Some(1), waits, "{repeated}");
            assert_eq!(noted(meta, &Holder::Stream(new[0])), Some(100));
            assert_eq!(noted(meta, &basin()), Some(100 * (streams.len() as u64 + 2)));
            note_all(&mut usage).await;
            assert_eq!(noted(meta, &stream), Some(100));
        }
    }

    #[tokio::test]
    async fn a_report_that_cannot_be_committed_fails_the_round() {
        let fixture = Fixture::new().await;
        let reports = storage_usage(&fixture.cell.meta).reports;
        reports.note_stored(1, vec![(Holder::Stream(STREAM), 1)]);
        fixture.cell.meta.shutdown().await;
        let (interval, round) = (Duration::ZERO, Round::default());
        UsageReports { reports, interval }.run(&round).await.unwrap();
        assert!(matches!(round.finish(), (1, Some(_))));
    }
}
