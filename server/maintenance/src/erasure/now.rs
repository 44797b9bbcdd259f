//! Erases everything that was removed before an operator's request, and proves it.
//!
//! The background tasks do the work. Each step waits for a fixed set of items, so it ends on a busy cluster too, and
//! fails when nothing has changed for longer than the tasks' timers explain. Dropping it leaves nothing half done.

use std::time::Duration;

use millrace_api::config::{RetentionPolicy, StorageClass};
use millrace_api::id::StreamId;
use millrace_metadata::command::AdvanceErasure;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::version::Feature;
use millrace_server_base::ttl::Ttls;
use millrace_server_stores::cell::{Area, Cell};
use millrace_server_stores::class_is_there;
use millrace_wal::probe::check_chunk;
use millrace_wal::{ChunkId, FrameKind, ReadRange, ZoneStore};
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::leftovers::{self, Consent};
use super::status::ErasureStatus;
use super::{Failure, PAGE, has_segment_below};
use crate::sweep::erase_deleted;
use crate::sweep::run::{SweepEvent, SweepRun};

const PAUSE: Duration = Duration::from_millis(250);
/// Added to the delays, for an election or a takeover.
const PATIENCE: Duration = Duration::from_secs(20);
/// Items of a step that are waited for at a time.
const BATCH: usize = 50 * PAGE;
/// An unfinished fork expires within this time, unless its request renews it.
const FORK_DUE_WITHIN_MS: u64 = 60_000;

pub struct EraseNow {
    pub cell: Cell,
    pub status: ErasureStatus,
    pub ttls: Ttls,
    pub out: mpsc::Sender<Progress>,
}

#[derive(Debug)]
pub struct Progress {
    /// The step, and this node's failing tasks.
    pub what: String,
    pub done: u64,
    pub total: Option<u64>,
}

#[derive(Debug)]
pub struct Erased {
    /// Everything that was removed before this cluster time is gone.
    pub removed_before_ms: u64,
    /// A backup that began later has none of it.
    pub rewritten_at_ms: u64,
    pub objects: u64,
    /// Kinds of copies that a store does not list.
    pub unchecked: Vec<String>,
}

impl EraseNow {
    /// `set_aside` describes the files with records in this node's data directory, which are obstacles.
    pub async fn run(
        self,
        sweep: SweepRun,
        consent: Consent,
        set_aside: Vec<String>,
    ) -> Result<Erased, Failure> {
        self.cell.linearize().await?;
        if !self.cell.meta.version()?.has(Feature::Erasure) {
            let version = Feature::Erasure.since();
            return Err(format!(
                "erasure requires cluster version {version}; run `millrace cluster upgrade finalize`"
            )
            .into());
        }
        let has_replicas = class_is_there(StorageClass::Express, &self.cell.meta.state().zones()?);
        if has_replicas && self.cell.wals.of_class(StorageClass::Express).is_none() {
            return Err(
                "this node cannot reach the replica stores; start it with the express setting".into(),
            );
        }
        let removed_before_ms = self
            .status
            .clock
            .earlier_ms()
            .ok_or("this node has not received the cluster time yet")?;
        self.index().await?;
        self.forks(removed_before_ms).await?;
        self.flushes().await?;
        self.expiries(removed_before_ms).await?;
        self.deletions().await?;
        self.trims().await?;
        self.scan().await?;
        let objects = self.rewrites(self.request().await?).await?;
        let rewritten_at_ms = self.status.clock.later_ms();
        self.sweep(sweep).await?;
        self.report("stores checked for old copies", 0, None);
        let patience = self.status.own.delays + PATIENCE;
        let unchecked = leftovers::check(&self.cell, consent, set_aside, patience).await?;
        Ok(Erased {
            removed_before_ms,
            rewritten_at_ms,
            objects,
            unchecked,
        })
    }

    async fn index(&self) -> Result<(), Failure> {
        let state = self.cell.meta.state();
        self.wait("stream index built", vec![()], |()| {
            let phase = state.index_progress()?.map(|it| it.phase);
            Ok((!state.is_indexed()?).then(|| format!("the stream index is not built ({phase:?})")))
        })
        .await
    }

    /// An interrupted fork has copies of its source's records, and no client can delete it. A running one counts as
    /// finished, because its tenant can make it take hours. This comes before the flushes, which cover its last appends.
    async fn forks(&self, requested_ms: u64) -> Result<(), Failure> {
        let state = self.cell.meta.state();
        let due_ms = self.status.clock.later_ms() + FORK_DUE_WITHIN_MS;
        let due = |after| state.due_streams(due_ms, after, PAGE);
        let pending = |id| match state.stream_by_id(id)?.filter(|it| it.deletion.is_none()) {
            Some(fork) if fork.is_forking() && !self.is_running(&fork, requested_ms)? => {
                // The countdown counts as progress.
                let left_ms = fork
                    .deadline_ms
                    .unwrap_or(0)
                    .saturating_sub(self.status.clock.later_ms());
                Ok(Some(match left_ms.div_ceil(1000) {
                    0 => format!("the interrupted fork {id} is not deleted"),
                    secs => format!("the interrupted fork {id} expires in {secs} seconds"),
                }))
            }
            _ => Ok(None),
        };
        self.wait_for_queue("interrupted forks deleted", due, |it| pending(it.stream))
            .await
            .map(drop)
    }

    /// Whether the fork's request has renewed it after that time, and its source still exists.
    fn is_running(&self, fork: &StreamRecord, after_ms: u64) -> Result<bool, StoreError> {
        let Some(request) = fork.durable.as_ref().and_then(|it| it.fork.as_ref()) else {
            return Ok(false);
        };
        let source = self.cell.meta.state().stream(fork.basin, &request.source)?;
        let has_source =
            source.is_some_and(|it| it.deletion.is_none() && it.created_at_ms <= fork.created_at_ms);
        Ok(has_source && fork.deadline_ms > fork.deadline_after(after_ms))
    }

    /// Afterwards the metadata has every trim, and no chunk from before the request is needed.
    async fn flushes(&self) -> Result<(), Failure> {
        let mut last = Vec::new();
        let stores = self.cell.zones().count() as u64;
        for (done, (zone, store)) in (0..).zip(self.cell.zones()) {
            self.report("stores listed", done, Some(stores));
            let found = self.last_chunks(zone, &*store.store).await;
            last.extend(found.map_err(|error| format!("failed to read {}: {error}", store_name(zone)))?);
        }
        self.wait("logs flushed", last, |id| {
            Ok(self.is_needed(*id)?.then(|| {
                format!(
                    "channel {} is not flushed; see its node's log and flush-interval",
                    id.channel
                )
            }))
        })
        .await
    }

    /// The last unflushed chunk with records in each epoch. Later ones hold only the state of writers, and can stay.
    async fn last_chunks(&self, zone: u32, store: &dyn ZoneStore) -> Result<Vec<ChunkId>, Failure> {
        let (mut pages, mut needed) = (
            store.retrying().pages(Area::Wal { zone }.prefix(), None),
            Vec::new(),
        );
        while let Some(page) = pages.next_page().await? {
            for id in page.iter().filter_map(|key| ChunkId::parse(key)) {
                needed.extend(self.is_needed(id)?.then_some(id));
                consume_budget().await;
            }
        }
        let mut last = Vec::new();
        for of_epoch in needed.chunk_by(|a, b| (a.channel, a.epoch) == (b.channel, b.epoch)) {
            for id in of_epoch.iter().rev() {
                let bytes = store.retrying().get(&id.key(), ReadRange::Full).await?;
                let chunk = bytes.and_then(|bytes| check_chunk(*id, bytes).ok());
                if chunk.is_none_or(|it| {
                    it.frames
                        .iter()
                        .any(|frame| frame.header.kind == FrameKind::Records)
                }) {
                    last.push(*id);
                    break;
                }
            }
        }
        Ok(last)
    }

    /// An unknown channel is newer than the request, or is reported by the sweep.
    fn is_needed(&self, id: ChunkId) -> Result<bool, StoreError> {
        let channel = self.cell.meta.state().channel(id.channel)?;
        Ok(channel.is_some_and(|it| !it.is_drained(id.epoch) && !it.is_flushed(id.epoch, id.slot)))
    }

    async fn expiries(&self, now_ms: u64) -> Result<(), Failure> {
        let state = self.cell.meta.state();
        let due = |after| state.due_streams(now_ms, after, PAGE);
        let pending = |id| match state.stream_by_id(id)?.filter(|it| it.deletion.is_none()) {
            Some(stream) if self.has_expired(&stream, now_ms)? => {
                Ok(Some(format!("stream {id} has expired records")))
            }
            _ => Ok(None),
        };
        self.wait_for_queue("expiries applied", due, |it| pending(it.stream))
            .await
            .map(drop)
    }

    fn has_expired(&self, stream: &StreamRecord, now_ms: u64) -> Result<bool, StoreError> {
        let state = self.cell.meta.state();
        if let RetentionPolicy::Age(secs) = stream.config.retention
            && let age_ms = secs.saturating_mul(1000)
            && let Some(trusted_ms) = self.status.clock.time_for_age(age_ms)
            && let Some(first) = state.link_at(stream.id, stream.trim)?
            && first.first_old_part(now_ms.min(trusted_ms).saturating_sub(age_ms)) > Some(stream.trim)
        {
            return Ok(true);
        }
        Ok(self.ttls.expiry(stream)?.is_some())
    }

    async fn deletions(&self) -> Result<(), Failure> {
        let state = self.cell.meta.state();
        self.wait("deleted basins purged", state.deleting_basins()?, |it| {
            let first = state.list_streams(it.basin.id, "", "", 1)?.items.pop();
            Ok(first.map(|first| {
                format!(
                    "stream {} of the deleted basin {} is not purged",
                    first.id, it.basin.name
                )
            }))
        })
        .await?;
        let index = state.applied_index()?;
        let deleted = |after| {
            let page = state.deleting_streams(after, PAGE)?;
            Ok(page.into_iter().filter(|it| it.log_index <= index).collect())
        };
        let purged = self.wait_for_queue("deleted streams purged", deleted, |it| {
            let first = state.chain(it.stream, 0, 1)?.pop();
            Ok(first.map(|link| {
                format!(
                    "the deleted stream {} still has record {}",
                    it.stream,
                    link.first_seq()
                )
            }))
        });
        purged.await.map(drop)
    }

    async fn trims(&self) -> Result<(), Failure> {
        let state = self.cell.meta.state();
        let trimmed = |after: Option<(StreamId, u64)>| {
            let page = state.trimmed_streams(after.map(|it| it.0), PAGE)?;
            page.into_iter()
                .map(|id| Ok((id, state.stream_by_id(id)?.map_or(0, |it| it.trim))))
                .collect()
        };
        let dropped = self.wait_for_queue("trims applied", trimmed, |(id, trim)| {
            let is_pending = has_segment_below(&self.cell.meta, *id, *trim)?;
            Ok(is_pending.then(|| format!("the trimmed segments of stream {id} are not dropped")))
        });
        dropped.await.map(drop)
    }

    async fn scan(&self) -> Result<(), Failure> {
        self.wait("scan of older data finished", vec![()], |()| {
            let Some(erasure) = self.cell.meta.state().erasure()? else {
                return Ok(Some("the leader has not started its scan".into()));
            };
            Ok(erasure
                .scan
                .map(|scan| match (scan.last_stream, scan.last_object) {
                    (Some(stream), _) => format!("the leader's scan is at stream {stream}"),
                    (None, Some(object)) => format!("the leader's scan is at {object}"),
                    (None, None) => "the leader's scan is at its beginning".into(),
                }))
        })
        .await
    }

    /// Makes all marks due, and waits for the compactions that may be copying removed records. Returns a time that is
    /// after all marks so far.
    async fn request(&self) -> Result<u64, Failure> {
        let meta = &self.cell.meta;
        self.cell.linearize().await?;
        let (channels, first) = meta
            .state()
            .at_once(|view| Ok::<_, StoreError>((view.channels()?, view.erasure()?)))?;
        let first = first.unwrap_or_default();
        let mut erasure = first;
        while erasure.requested_ms == first.requested_ms {
            let from_ms = erasure.clock_ms;
            let now_ms = self.status.clock.earlier_ms().unwrap_or(0).max(from_ms + 1);
            match meta
                .propose(AdvanceErasure {
                    from_ms,
                    now_ms,
                    due_before_ms: now_ms,
                })
                .await
            {
                Err(error) if !error.retryable() => return Err(error.into()),
                _ => self.cell.linearize().await?,
            }
            erasure = meta.state().erasure()?.unwrap_or_default();
        }
        self.wait("channels ready", channels, |before| {
            let now = meta.state().channel(before.channel)?;
            let is_same = now.is_some_and(|it| {
                it.activated && (it.epoch, it.merge_seq) == (before.epoch, before.merge_seq)
            });
            Ok(is_same.then(|| {
                format!(
                    "the compaction of channel {} is not running or is stuck; see its node's log",
                    before.channel
                )
            }))
        })
        .await?;
        Ok(erasure.requested_ms)
    }

    /// Returns the number of objects that were deleted.
    async fn rewrites(&self, before_ms: u64) -> Result<u64, Failure> {
        let (state, mut objects) = (self.cell.meta.state(), 0);
        // Marks can pass to other objects, so only an empty queue in one snapshot is proof.
        while !state
            .at_once(|view| view.erasure_marks(before_ms, None, 1))?
            .is_empty()
        {
            let marks = |after| state.erasure_marks(before_ms, after, PAGE);
            let erased = self.wait_for_queue("objects erased; each waits for reader-grace", marks, |mark| {
                if state.at_once(|view| view.erasure_mark(mark.object))?.is_none() {
                    return Ok(None);
                }
                // The objects of an unpacked manifest go first, which is progress too.
                let first = state.erasure_marks(before_ms, None, 1)?.pop().unwrap_or(*mark);
                self.status.describe(first.object).map(Some)
            });
            objects += erased.await?;
        }
        Ok(objects)
    }

    /// Removes flushed chunks, orphans, and their bytes in local logs.
    async fn sweep(&self, sweep: SweepRun) -> Result<(), Failure> {
        let (out, mut events) = mpsc::channel(1);
        let watch = async {
            let mut obstacle = None;
            while let Some(event) = events.recv().await {
                match event {
                    SweepEvent::Looked { objects, .. } => self.report("objects swept", objects, None),
                    SweepEvent::Waiting(pause) => {
                        self.report("seconds for reads in progress", pause.as_secs(), None);
                    }
                    SweepEvent::Found(it) if !it.remark.is_orphan() => {
                        obstacle.get_or_insert(format!(
                            "{} may hold deleted records ({}); move or delete all that `millrace storage sweep` lists as unknown",
                            it.place, it.remark
                        ));
                    }
                    SweepEvent::Failed { place, why } => {
                        let (Area::Segments { zone } | Area::Wal { zone }) = place.area;
                        obstacle = Some(format!(
                            "failed to sweep {} in {}: {why}",
                            place.key,
                            store_name(zone)
                        ));
                    }
                    SweepEvent::Found(_) | SweepEvent::Removed(_) => {}
                }
            }
            obstacle
        };
        let (swept, obstacle) = tokio::join!(sweep.run(out), watch);
        swept?;
        let failed = erase_deleted(&self.cell).await.pop();
        let failed =
            failed.map(|(zone, error)| format!("failed to erase the files of {}: {error}", store_name(zone)));
        obstacle.or(failed).map_or(Ok(()), |why| Err(why.into()))
    }

    /// Waits for every item of a queue, whose pages `read` returns. Returns their number.
    async fn wait_for_queue<T: Copy>(
        &self,
        what: &'static str,
        read: impl Fn(Option<T>) -> Result<Vec<T>, StoreError>,
        pending: impl Fn(&T) -> Result<Option<String>, StoreError>,
    ) -> Result<u64, Failure> {
        let (mut after, mut batch, mut count) = (None, Vec::new(), 0);
        loop {
            let page = read(after)?;
            after = page.last().copied();
            count += page.len() as u64;
            batch.extend(page);
            if after.is_none() || batch.len() >= BATCH {
                self.wait(what, std::mem::take(&mut batch), &pending).await?;
            }
            if after.is_none() {
                return Ok(count);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Waits until no item is `pending`, which says what an item waits for. A change of that counts as progress.
    async fn wait<T>(
        &self,
        what: &'static str,
        mut items: Vec<T>,
        pending: impl Fn(&T) -> Result<Option<String>, StoreError>,
    ) -> Result<(), Failure> {
        let patience = self.status.own.delays + PATIENCE;
        let (mut total, mut seen, mut changed_at) = (0, (0, String::new()), Instant::now());
        loop {
            let (began, mut first) = (Instant::now(), None);
            for item in std::mem::take(&mut items) {
                if let Some(why) = pending(&item)? {
                    first.get_or_insert(why);
                    items.push(item);
                }
                consume_budget().await;
            }
            let Some(first) = first else { return Ok(()) };
            let left = items.len() as u64;
            total = total.max(left);
            self.report(what, total - left, Some(total));
            if seen != (left, first.clone()) {
                (seen, changed_at) = ((left, first), Instant::now());
            } else if changed_at.elapsed() >= patience {
                let (secs, why) = (patience.as_secs(), self.status.with_failures(first));
                return Err(format!("no progress for {secs} seconds: {why}").into());
            }
            sleep(PAUSE.max(began.elapsed() * 9)).await;
        }
    }

    /// A slow listener misses some.
    fn report(&self, what: &'static str, done: u64, total: Option<u64>) {
        // Errors differ with every attempt, and would look like new steps.
        let add = |text: String, (task, _)| format!("{text}; the {task} task is failing");
        let what = self.status.failures().fold(what.to_owned(), add);
        let _ = self.out.try_send(Progress { what, done, total });
    }
}

pub(super) fn store_name(zone: u32) -> String {
    match zone {
        0 => "the store".into(),
        zone => format!("replica store {zone}"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use millrace_api::durable::Expiry;
    use millrace_metadata::command::{AbandonImport, ExpireStream, RenewStream};
    use millrace_server_base::clock::{CellClock, MedianClock};
    use millrace_server_base::env::Env;
    use millrace_server_base::shared_settings::SharedSettings;
    use millrace_server_channel::claims::Claims;
    use millrace_server_channel::flusher::Flusher;
    use millrace_server_channel::wals::Wals;
    use millrace_server_stores::fixture::Fixture;
    use millrace_wal::{Blocking, LocalStore, Wal, WalOptions, Zone};

    use super::*;
    use crate::erasure::Deadline;
    use crate::erasure::tests::compactor;
    use crate::runner::TaskRunner;

    fn erasure(fixture: &Fixture, clock: &CellClock) -> (EraseNow, mpsc::Receiver<Progress>) {
        let meta = &fixture.cell.meta;
        let (stores, wals) = (compactor(fixture, 1), Wals::without_metadata(None));
        let (out, progress) = mpsc::channel(1);
        let erase = EraseNow {
            cell: fixture.cell.clone(),
            status: ErasureStatus {
                meta: meta.clone(),
                clock: clock.clone(),
                settings: SharedSettings::new(meta.clone(), false, |_| None),
                own: Deadline {
                    within: Duration::MAX,
                    delays: Duration::ZERO,
                },
                holds: Default::default(),
                flusher: Flusher::new(clock.clone(), meta.clone(), wals, stores.to, stores.cache),
                tasks: TaskRunner::new(Env::system()),
                needed_tasks: &[],
                rewritten: Default::default(),
            },
            ttls: Ttls::new(meta.clone(), clock.clone()).0,
            out,
        };
        (erase, progress)
    }

    #[tokio::test]
    async fn an_unknown_object_or_a_file_that_cannot_be_erased_fails_the_sweep() {
        let (mut fixture, root) = (Fixture::new().await, tempfile::tempdir().unwrap());
        let store = LocalStore::open(root.path(), Blocking::Inline).unwrap();
        let zone = Zone::new(Arc::new(store), fixture.channel().gens[0]);
        fixture.cell.wals = Wals::only(Wal::new(vec![zone], 1, WalOptions::default()).unwrap());
        let (erase, _) = erasure(&fixture, &CellClock::among_others(Env::system().ambient));
        let sweep = || {
            erase.sweep(SweepRun {
                cell: fixture.cell.clone(),
                claims: Claims::not_needed(),
                dry_run: false,
                grace: Duration::ZERO,
            })
        };
        sweep().await.unwrap();
        for (name, why) in [
            (".tmp/torn", "failed to erase"),
            ("wal/copy", "may hold deleted records"),
        ] {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "record").unwrap();
            let file = std::fs::File::open(path).unwrap();
            let an_hour_ago = file.metadata().unwrap().modified().unwrap() - Duration::from_secs(3600);
            file.set_modified(an_hour_ago).unwrap();
            let error = sweep().await.unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[tokio::test]
    async fn an_unfinished_fork_is_waited_for_unless_it_is_running_and_has_its_source() {
        let fixture = Fixture::new().await;
        fixture.index().await;
        let (meta, clock) = (&fixture.cell.meta, CellClock::among_others(Env::system().ambient));
        let set_time = |ms| {
            clock.hear(MedianClock {
                earlier_ms: ms,
                later_ms: ms,
            });
        };
        set_time(0);
        let (erase, mut progress) = erasure(&fixture, &clock);
        let mut keeps_waiting = async || {
            let two_looks = async {
                progress.recv().await;
                progress.recv().await;
            };
            tokio::select! {
                ended = erase.forks(1) => ended.map(|()| false).unwrap(),
                () = two_looks => true,
            }
        };
        let (source, fork, expiry) = (StreamId(100), StreamId(101), Expiry::TtlSecs(3600));
        fixture.create_durable(source.0, "source", expiry, None).await;
        fixture
            .create_durable(fork.0, "fork", expiry, Some("source"))
            .await;
        assert!(keeps_waiting().await, "its request may have crashed");

        // It expires later than the patience ends, and nothing deletes it here.
        let record = meta.state().stream_by_id(fork).unwrap().unwrap();
        assert!(record.deadline_ms > Some(PATIENCE.as_millis() as u64));
        tokio::time::pause();
        let ticking = async {
            for secs in 0..120 {
                set_time(secs * 1000);
                sleep(Duration::from_secs(1)).await;
            }
        };
        let error = tokio::select! {
            ended = erase.forks(1) => ended.unwrap_err(),
            () = ticking => panic!("it never gives up"),
        };
        let waited_ms = record.deadline_ms.unwrap() + PATIENCE.as_millis() as u64 / 2;
        assert!(clock.later_ms() > waited_ms, "{error}");
        tokio::time::resume();

        let now_ms = 10_000_000;
        set_time(now_ms);
        meta.propose(RenewStream { stream: fork, now_ms }).await.unwrap();
        assert!(!keeps_waiting().await, "it is running");
        meta.propose(ExpireStream {
            stream: source,
            now_ms,
        })
        .await
        .unwrap();
        assert!(keeps_waiting().await, "it cannot finish");
        meta.propose(AbandonImport { stream: fork, now_ms })
            .await
            .unwrap();
        assert!(!keeps_waiting().await, "it is deleted");
    }
}
