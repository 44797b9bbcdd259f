//! Rewrites the objects whose erasure marks are due, for the channels that this node compacts.
//!
//! ```text
//!  unpack its manifests ─► note the trim points ─► wait for readers, if any is inside ─► copy the live records
//! ```
//!
//! The object is dead then, and is deleted like any other. Trims after the note give the copy a new mark, so a client
//! that keeps trimming neither delays this rewrite nor brings the next one forward.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::id::{ChannelId, Epoch, StreamId};
use millrace_api::position::SeqNum;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::ReleaseObject;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChainLink, SegmentObjectRecord, SegmentRecord};
use millrace_server_base::metrics::Counter;
use millrace_server_base::traces::Traced;
use millrace_server_segments::compactor::{Compactor, MergeError, MergeName};
use millrace_server_segments::manifest::Chains;
use millrace_wal::segment::Run;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::{Failure, PAGE, POLL, scan};
use crate::merges::{MergeNames, pause_after, record, sources, trace};
use crate::runner::Round;
use crate::unreadable::Unreadable;

/// After this long, other compaction gets [`BUSY_INTERVAL`].
const TURN: Duration = Duration::from_secs(30);
const BUSY_INTERVAL: Duration = Duration::from_secs(5);
/// Other commands wait while a manifest is unpacked.
const UNPACK_PAUSE: Duration = Duration::from_millis(20);
/// So many failures end a turn, because the store is probably down.
const FAILURES_MAX: usize = 10;
/// Trim points that wait for readers at a time.
const NOTED_MAX: usize = 20_000;
/// On a nearly full disk, objects that wait for their deletion take one part in so many of the room, or are only one.
const ROOM_PART: u64 = 4;

type Owned = (ChannelId, Epoch);

pub struct Eraser {
    compactor: Compactor,
    chains: Chains,
    /// How long readers may go on with trimmed records.
    grace: Duration,
    interval: Duration,
    rewritten: Counter,
    next_turn: Instant,
    /// The operator's last request that a turn has seen, and the channels that have committed a compaction since.
    request: (u64, Vec<Owned>),
    noted: BTreeMap<SegmentObjectId, Trims>,
    /// The runs of due objects whose footers are lost. They are slow to find.
    without_footer: BTreeMap<SegmentObjectId, Vec<Run>>,
    failed: Unreadable,
}

/// The trim points within one object, at one time.
struct Trims {
    noted_at: Instant,
    clock_ms: Option<u64>,
    points: BTreeMap<StreamId, SeqNum>,
}

impl Eraser {
    pub fn new(
        compactor: Compactor,
        chains: Chains,
        grace: Duration,
        interval: Duration,
        rewritten: Counter,
    ) -> Self {
        Self {
            compactor,
            chains,
            grace,
            interval,
            rewritten,
            next_turn: Instant::now() + interval,
            request: (0, Vec::new()),
            noted: BTreeMap::new(),
            without_footer: BTreeMap::new(),
            failed: Unreadable::new(interval),
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        // The next turn reports an error.
        let erasure = self.chains.meta.state().erasure().ok().flatten();
        erasure.is_some_and(|it| it.requested_ms != self.request.0 || Instant::now() >= self.next_turn)
    }

    /// Whether the object's rewrite waits for readers. The wait would begin again for a copy.
    pub(crate) fn is_waiting(&self, object: SegmentObjectId) -> bool {
        self.noted.contains_key(&object)
    }

    pub(crate) async fn until_due(&self) {
        sleep(POLL).await;
        while !self.is_due() {
            sleep(POLL).await;
        }
    }

    pub(crate) async fn run(&mut self, owned: &[Owned], names: &mut MergeNames, round: &Round) {
        let pause = match self.turn(owned, names).await {
            Ok(true) => self.interval.min(BUSY_INTERVAL),
            Ok(false) => self.interval,
            Err(error) => {
                tracing::warn!(%error, "erasure failed; will retry");
                round.fail(0, error);
                self.interval
            }
        };
        self.next_turn = Instant::now() + pause;
    }

    pub(crate) fn report_failures(&self, round: &Round) -> Result<(), StoreError> {
        self.failed
            .report(round, |object| Ok(self.live(object)?.is_some()))
    }

    fn live(&self, object: SegmentObjectId) -> Result<Option<SegmentObjectRecord>, StoreError> {
        let record = self.chains.meta.state().segment_object(object)?;
        Ok(record.filter(|it| it.dead_at_ms.is_none()))
    }

    /// Returns whether there may be more to do soon.
    async fn turn(&mut self, owned: &[Owned], names: &mut MergeNames) -> Result<bool, Failure> {
        let meta = self.chains.meta.clone();
        let Some(erasure) = meta.state().erasure()? else {
            return Ok(false);
        };
        self.close_attempts(erasure.requested_ms, owned, names).await?;
        self.failed.release(Instant::now());
        let is_due = |object| meta.state().is_due_for_erasure(object).unwrap_or(true);
        self.noted.retain(|object, _| is_due(*object));
        self.without_footer.retain(|object, _| is_due(*object));
        let mut writers = BTreeMap::new();
        for own in owned {
            writers.extend(sources(&meta, own.0)?.into_iter().map(|source| (source, *own)));
        }
        let (began, mut after) = (Instant::now(), None);
        let (mut is_busy, mut failures, mut dead_bytes) = (false, 0, 0);
        while !writers.is_empty() {
            let page = meta.state().erasure_marks(erasure.due_before_ms, after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(*last);
            for id in page.into_iter().map(|mark| mark.object) {
                consume_budget().await;
                let Some(own) = writers.get(&id.channel).filter(|_| !self.failed.is_left_out(id)) else {
                    continue;
                };
                if let Some(object) = self.live(id)? {
                    let room = self.compactor.to.space.room_to_reclaim();
                    if began.elapsed() >= TURN
                        || failures == FAILURES_MAX
                        || room.is_some_and(|room| {
                            dead_bytes > 0 && dead_bytes + object.live_bytes > room / ROOM_PART
                        })
                    {
                        return Ok(failures < FAILURES_MAX);
                    }
                    is_busy = true;
                    match self.erase(object, *own, names).await {
                        // Its objects come before further manifests, so that few rows are unpacked at a time.
                        Ok(()) if id.origin == SegmentOrigin::Index => {
                            (after, dead_bytes) = (None, 0);
                            sleep(UNPACK_PAUSE).await;
                            break;
                        }
                        Ok(()) => {}
                        Err(error) => {
                            tracing::warn!(object = %id, %error, "failed to rewrite an object for erasure; will retry");
                            self.failed.failed(
                                id,
                                Instant::now(),
                                format_args!("failed to rewrite {id}: {error}"),
                            );
                            failures += 1;
                        }
                    }
                }
                let dead = meta
                    .state()
                    .segment_object(id)?
                    .filter(|it| it.dead_at_ms.is_some());
                dead_bytes += dead.map_or(0, |it| it.len);
            }
        }
        Ok(is_busy)
    }

    /// Commits an empty compaction after a failed attempt, whose objects would stay otherwise. Also after an operator's
    /// request, which learns from it that no earlier compaction is still copying.
    async fn close_attempts(
        &mut self,
        requested_ms: u64,
        owned: &[Owned],
        names: &mut MergeNames,
    ) -> Result<(), Failure> {
        if self.request.0 != requested_ms {
            self.request = (requested_ms, Vec::new());
            self.failed.retry_now();
        }
        self.request.1.retain(|own| owned.contains(own));
        for own in owned {
            let is_awaited = requested_ms > 0 && !self.request.1.contains(own);
            if (is_awaited || names.is_open(own.0, own.1)?)
                && let Some(name) = names.next(own.0, own.1)?
            {
                self.compactor.commit_nothing(name).await?;
                self.request.1.extend(is_awaited.then_some(*own));
            }
        }
        Ok(())
    }

    /// Takes the steps that are possible now.
    async fn erase(
        &mut self,
        object: SegmentObjectRecord,
        own: Owned,
        names: &mut MergeNames,
    ) -> Result<(), Failure> {
        let (id, meta) = (object.object, self.chains.meta.clone());
        if id.origin == SegmentOrigin::Index {
            if let Some(record) = meta.state().manifest(id)? {
                self.chains.unpack(self.chains.read(&record).await?, true).await?;
            }
            return Ok(());
        }
        let may_go_on = match self.noted.get(&id) {
            Some(trims) => self.are_in_force(trims)?,
            None => self.noted.values().map(|it| it.points.len()).sum::<usize>() < NOTED_MAX,
        };
        if !may_go_on {
            return Ok(());
        }
        // A partial copy would free nothing.
        if self
            .compactor
            .to
            .space
            .room_to_reclaim()
            .is_some_and(|room| room < object.live_bytes)
        {
            return Err(MergeError::NoRoom(object.live_bytes).into());
        }
        let runs = self.runs(id).await?;
        let trims = match self.noted.remove(&id) {
            Some(trims) => trims,
            None => self.note_trims(&runs).await?,
        };
        if !self.are_in_force(&trims)? {
            self.noted.insert(id, trims);
            return Ok(());
        }
        let mut segments = Vec::new();
        for run in &runs {
            segments.extend(self.segment_of(&object, run).await?);
            consume_budget().await;
        }
        if segments.is_empty() && object.packed_runs > 0 {
            let now_ms = self.chains.env.now_ms();
            meta.propose(ReleaseObject { object: id, now_ms }).await?;
        }
        self.copy(segments, &trims, own, names).await
    }

    /// At least the object's live runs.
    async fn runs(&mut self, id: SegmentObjectId) -> Result<Vec<Run>, Failure> {
        if let Some(runs) = self.without_footer.get(&id) {
            return Ok(runs.clone());
        }
        match self.compactor.footer(id).await {
            Err(MergeError::Missing(_) | MergeError::Corrupt { .. }) => {
                let runs = scan::named_runs(&self.chains, id).await?;
                if self.without_footer.values().map(Vec::len).sum::<usize>() > NOTED_MAX {
                    self.without_footer.clear();
                }
                self.without_footer.insert(id, runs.clone());
                Ok(runs)
            }
            footer => Ok(footer?.runs),
        }
    }

    async fn note_trims(&self, runs: &[Run]) -> Result<Trims, StoreError> {
        let meta = &self.chains.meta;
        let (clock_ms, mut points) = (meta.state().erasure()?.map(|it| it.clock_ms), BTreeMap::new());
        for run in runs {
            let stream = meta.state().stream_by_id(run.stream)?;
            if let Some(stream) = stream.filter(|it| it.trim > run.place.first_seq)
                && meta.state().link_at(run.stream, run.place.first_seq)?.is_some()
            {
                points.insert(stream.id, stream.trim);
            }
            consume_budget().await;
        }
        let noted_at = Instant::now();
        Ok(Trims {
            noted_at,
            clock_ms,
            points,
        })
    }

    /// Whether readers have had their time, and the segments below the points are dropped.
    fn are_in_force(&self, trims: &Trims) -> Result<bool, StoreError> {
        for (stream, point) in &trims.points {
            if trims.noted_at.elapsed() < self.grace
                || super::has_segment_below(&self.chains.meta, *stream, *point)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The run's segment, which is unpacked if the object has packed runs. Then `None` proves that the run is dead.
    async fn segment_of(
        &self,
        object: &SegmentObjectRecord,
        run: &Run,
    ) -> Result<Option<SegmentRecord>, Failure> {
        loop {
            let link = self
                .chains
                .meta
                .state()
                .link_at(run.stream, run.place.first_seq)?;
            match link {
                Some(ChainLink::Segment(it))
                    if (it.row.object, it.row.place.offset) == (object.object, run.place.offset) =>
                {
                    return Ok(Some(it));
                }
                Some(ChainLink::Index(record)) if object.packed_runs > 0 => {
                    let manifest = self.chains.read(&record).await?;
                    if manifest.entries.iter().all(|it| it.row.object != object.object) {
                        return Ok(None);
                    }
                    self.chains.unpack(manifest, true).await?;
                }
                _ => return Ok(None),
            }
        }
    }

    async fn copy(
        &self,
        mut segments: Vec<SegmentRecord>,
        trims: &Trims,
        own: Owned,
        names: &mut MergeNames,
    ) -> Result<(), Failure> {
        while !segments.is_empty()
            && let Some(name) = names.next(own.0, own.1)?
        {
            let (began, span, read_at_ms) = (Instant::now(), trace("erase", own.0, 1), trims.clock_ms);
            let rewrite =
                self.compactor
                    .rewrite(MergeName { read_at_ms, ..name }, &mut segments, &trims.points);
            let written = rewrite.traced(span.clone()).await?;
            record(span, written);
            self.rewritten.inc_by(written.bytes);
            // The busier the node or the store is, the longer the pause.
            sleep(pause_after(written.bytes).max(began.elapsed().min(BUSY_INTERVAL))).await;
        }
        Ok(())
    }
}
