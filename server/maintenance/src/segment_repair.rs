//! Gives each replica store the segment objects that it lacks. Only in cells without a standard store, where segments
//! are copied to all three replica stores.
//!
//! - Objects that this node has stored without one store are remembered, and copied when that store answers.
//! - The listing of a store is compared with those of the others when it answers again, when it is a new store, when
//!   a node has come or gone, and from time to time.
//! - A copy that a reader found to be bad is looked for and replaced.
//!
//! Orphans are not copied; the proof is that of a [sweep](crate::sweep). Everything else is read from another
//! store and checked as a whole first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, Incarnation, NodeId, ZoneGen};
use millrace_api::segment::{SEGMENT_PREFIX, SegmentObjectId};
use millrace_server_base::config::{EXPRESS_ZONES, Task, zone_numbers};
use millrace_server_base::traces::{Traced, WORK};
use millrace_server_channel::peer::channels::Channels;
use millrace_server_stores::cell::{Area, Cell};
use millrace_server_stores::express::ExpressZones;
use millrace_server_stores::is_given_up;
use millrace_server_stores::mirror::MirroredStore;
use millrace_wal::probe::{self, CopyState, Defect, check_object, heal};
use millrace_wal::{ReadRange, StoreError, ZoneStore};
use tokio::time::{Instant, sleep};
use tracing::info_span;

use crate::runner::{BackgroundTask, Round, RoundResult};
use crate::share::{Crew, Share};
use crate::sweep::{SweepError, needed};

/// Time between two looks.
const INTERVAL: Duration = Duration::from_secs(5);
/// Keys that are listed at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };
/// Bytes that are copied in a second.
const BYTES_PER_SECOND: u64 = 64 << 20;

/// The repair on this node.
pub struct SegmentRepair {
    pub node: NodeId,
    pub cell: Cell,
    pub channels: Channels,
    pub zones: ExpressZones,
    pub mirror: Arc<MirroredStore>,
    /// Time after which every store is listed again, even without a reason.
    pub full_interval: Duration,
    pub progress: Progress,
}

/// The results of earlier rounds.
#[derive(Default)]
pub struct Progress {
    looked: [Option<Looked>; EXPRESS_ZONES],
    /// The start of the last full scan.
    since: Option<Instant>,
}

/// The situation when a store was last compared and had everything.
#[derive(PartialEq, Eq)]
struct Looked {
    share: Share,
    /// What a store has missed is known only to the writer, and forgotten when that one ends.
    writers: Vec<(NodeId, Incarnation)>,
    zone_gen: ZoneGen,
}

#[async_trait]
impl BackgroundTask for SegmentRepair {
    const NAME: &'static str = "repair";

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let Progress { mut looked, since } = std::mem::take(&mut self.progress);
        let since = since.filter(|since| since.elapsed() < self.full_interval);
        if since.is_none() {
            looked = Default::default();
        }
        self.progress.since = since.or(Some(Instant::now()));
        if let Err(error) = self.marked_corrupt(round).await {
            tracing::info!(%error, "failed to replace corrupt copies of segment objects; will retry");
            round.fail(1, error);
        }
        for (zone, looked) in looked.iter_mut().enumerate() {
            match self.look(zone, looked, round).await {
                Ok(left) => {
                    let backlog = left.unwrap_or_else(|| self.mirror.missed(zone).len() as u64);
                    self.zones.set_segment_backlog(zone, backlog);
                    round.postpone(backlog as usize);
                }
                Err(error) => {
                    tracing::info!(zone = zone + 1, %error, "failed to copy missing segment objects to the zone; will retry");
                    round.fail(self.mirror.missed(zone).len(), error);
                }
            }
        }
        self.progress.looked = looked;
        Ok(())
    }
}

impl SegmentRepair {
    /// Returns how many objects the store still lacks, if it was compared with the others.
    async fn look(
        &self,
        zone: usize,
        looked: &mut Option<Looked>,
        round: &Round,
    ) -> Result<Option<u64>, SweepError> {
        if !self.zones.is_ok(zone) {
            // Nobody knows what it has. It lacks at least what was stored without it.
            *looked = None;
            return Ok(None);
        }
        self.missed(zone, round).await?;
        let crew = Crew::read(&self.cell.meta.state()).map_err(millrace_raft::error::MetaError::from)?;
        let share = crew.share(Task::Repair, self.node);
        let (Some((zone_gen, store)), Some(share)) = (self.store(zone), share) else {
            *looked = None;
            return Ok(None);
        };
        let now = Looked {
            share,
            writers: crew.registrations(),
            zone_gen,
        };
        if looked.as_ref() == Some(&now) {
            return Ok(None);
        }
        let (mut copied, mut left) = (0, 0);
        let owned = self.channels.owned();
        let in_scope = |channel: ChannelId| share.has_channel(channel) || owned.contains_key(&channel);
        let mut lacking = Lacking::new(self.cell.clone(), zone)?;
        while let Some(mut page) = lacking.next().await? {
            page.retain(|id| in_scope(id.channel));
            self.zones.set_segment_backlog(zone, left + page.len() as u64);
            if page.is_empty() {
                continue;
            }
            let span = info_span!(
                target: WORK,
                parent: None,
                "zone repair",
                millrace.zone = zone as i64 + 1,
                millrace.objects = page.len() as i64
            );
            let (new, corrupt) = self.copy_all(zone, &*store, page, round).traced(span).await?;
            copied += new;
            left += corrupt;
        }
        if copied > 0 {
            tracing::info!(
                zone = zone + 1,
                copied,
                "copied missing segment objects to the zone"
            );
        }
        *looked = (lacking.is_complete && left == 0).then_some(now);
        Ok(Some(left))
    }

    /// Copies these objects. Returns how many were copied, and how many have no intact copy in any store.
    async fn copy_all(
        &self,
        zone: usize,
        store: &dyn ZoneStore,
        objects: Vec<SegmentObjectId>,
        round: &Round,
    ) -> Result<(u64, u64), SweepError> {
        let (mut copied, mut corrupt) = (0, 0);
        for id in objects {
            match self.copy(zone, store, id).await {
                Ok(is_new) => copied += u64::from(is_new),
                // The other objects are copied nevertheless.
                Err(SweepError::Store(StoreError::Corrupt(why))) => {
                    tracing::error!(object = %id, zone = zone + 1, why, "an object is missing from the zone, and no zone has an intact copy");
                    round.fail(0, why);
                    corrupt += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Ok((copied, corrupt))
    }

    /// Reads and checks the copy of an object in one store.
    async fn probe(
        &self,
        store: &dyn ZoneStore,
        id: SegmentObjectId,
    ) -> Result<CopyState<Bytes>, StoreError> {
        let copy = probe::read(store.once(), &id.to_string()).await?;
        let check = move || copy.check(|bytes| check_object(id, &bytes).map(|()| bytes));
        let checked = self.zones.blocking().run(check).await;
        checked.ok_or_else(|| StoreError::Retry("the node is stopping".into()))
    }

    /// The store at this place, and its generation.
    fn store(&self, zone: usize) -> Option<(ZoneGen, Arc<dyn ZoneStore>)> {
        let wal = self.cell.wals.of_class(StorageClass::Express)?;
        wal.gens().into_iter().zip(wal.stores()).nth(zone)
    }

    /// Copies to the store what this node has stored without it.
    async fn missed(&self, zone: usize, round: &Round) -> Result<(), SweepError> {
        let missed = self.mirror.missed(zone);
        let (Some((_, store)), false) = (self.store(zone), missed.is_empty()) else {
            return Ok(());
        };
        let wanted = needed(&self.cell, area(zone), missed.clone()).await?;
        for key in missed {
            if wanted.contains(&key)
                && let Ok(id) = key.parse()
                && store.once().get(&key, ReadRange::Suffix(0)).await?.is_none()
            {
                let (_, left) = self.copy_all(zone, &*store, vec![id], round).await?;
                if left > 0 {
                    continue;
                }
            }
            self.mirror.forget_missed(zone, &key);
        }
        Ok(())
    }

    /// Returns whether the object was copied. It is not if nobody needs it any more.
    async fn copy(
        &self,
        zone: usize,
        store: &dyn ZoneStore,
        id: SegmentObjectId,
    ) -> Result<bool, SweepError> {
        let Some(bytes) = self.source(zone, id).await? else {
            return Ok(false);
        };
        let pause = Duration::from_secs(1).mul_f64(bytes.len() as f64 / BYTES_PER_SECOND as f64);
        heal(store.once(), &id.to_string(), Defect::Absent, bytes).await?;
        self.zones.repaired(zone, 1);
        sleep(pause).await;
        Ok(true)
    }

    /// A good copy from another store; `None` if nobody needs the object any more.
    async fn source(&self, zone: usize, id: SegmentObjectId) -> Result<Option<Bytes>, SweepError> {
        let mut failed = None;
        for other in (0..EXPRESS_ZONES).filter(|other| *other != zone) {
            let Some((_, store)) = self.store(other) else {
                continue;
            };
            match self.probe(&*store, id).await {
                Ok(CopyState::Intact(bytes)) => return Ok(Some(bytes)),
                Ok(CopyState::Absent) => {}
                Ok(CopyState::Damaged(why)) => {
                    tracing::warn!(object = %id, zone = other + 1, %why, "corrupt copy of a segment object");
                    failed = Some(StoreError::Corrupt(format!("{id}: {why}")));
                }
                Err(error) => failed = Some(error),
            }
        }
        if needed(&self.cell, area(zone), vec![id.to_string()])
            .await?
            .is_empty()
        {
            return Ok(None);
        }
        Err(failed
            .unwrap_or_else(|| StoreError::Retry(format!("{id} was not found in any other zone")))
            .into())
    }

    /// Checks all copies of the objects that readers have marked as corrupt, and replaces the bad ones.
    async fn marked_corrupt(&self, round: &Round) -> Result<(), SweepError> {
        'objects: for key in self.mirror.marked_corrupt() {
            let Ok(id) = key.parse::<SegmentObjectId>() else {
                self.mirror.settled(&key);
                continue;
            };
            for zone in (0..EXPRESS_ZONES).filter(|zone| self.zones.is_ok(*zone)) {
                let Some((_, store)) = self.store(zone) else {
                    continue;
                };
                if let CopyState::Damaged(why) = self.probe(&*store, id).await? {
                    let bytes = match self.source(zone, id).await {
                        Ok(Some(bytes)) => bytes,
                        Ok(None) => continue,
                        // It stays marked, and the other objects are healed nevertheless.
                        Err(SweepError::Store(StoreError::Corrupt(why))) => {
                            tracing::error!(object = %id, why, "no zone has an intact copy of an object");
                            round.fail(1, why);
                            continue 'objects;
                        }
                        Err(error) => return Err(error),
                    };
                    // Readers find the object in the other stores meanwhile, and nobody draws a conclusion from its
                    // absence.
                    heal(store.once(), &key, Defect::Damaged, bytes).await?;
                    self.zones.repaired(zone, 1);
                    tracing::warn!(object = %id, zone = zone + 1, %why, "replaced a corrupt copy of a segment object");
                }
            }
            self.mirror.settled(&key);
        }
        Ok(())
    }
}

/// The segment objects of the replica store at this place.
fn area(place: usize) -> Area {
    let zone = zone_numbers(StorageClass::Express).start + place as u32;
    Area::Segments { zone }
}

/// The objects that one store lacks and another one has, found page by page.
pub struct Lacking {
    cell: Cell,
    place: usize,
    stores: Vec<Arc<dyn ZoneStore>>,
    /// The places of the stores that may have what it lacks.
    others: Vec<usize>,
    after: Option<String>,
    /// Every other store could be listed.
    pub is_complete: bool,
}

impl Lacking {
    /// For the replica store at this place.
    pub fn new(cell: Cell, place: usize) -> Result<Self, StoreError> {
        let wal = cell.wals.of_class(StorageClass::Express);
        let wal = wal.ok_or_else(|| StoreError::Retry("not all Express zones are registered".into()))?;
        let zones = zone_numbers(StorageClass::Express).zip(wal.gens()).enumerate();
        let others = zones.filter(|(at, (zone, zone_gen))| *at != place && !is_given_up(*zone, *zone_gen));
        Ok(Self {
            cell,
            place,
            others: others.map(|(at, _)| at).collect(),
            stores: wal.stores(),
            after: None,
            is_complete: true,
        })
    }

    /// The missing objects of the next page; `None` after the last.
    pub async fn next(&mut self) -> Result<Option<Vec<SegmentObjectId>>, SweepError> {
        let (mut there, mut end, mut failed) = (BTreeSet::new(), None::<String>, None);
        let mut answers = 0;
        for at in &self.others {
            let store = &self.stores[*at];
            match store
                .once()
                .list(SEGMENT_PREFIX, self.after.as_deref(), PAGE)
                .await
            {
                Ok(keys) => {
                    answers += 1;
                    if let Some(last) = keys.last().filter(|_| keys.len() == PAGE) {
                        end = Some(end.map_or(last.clone(), |end| end.min(last.clone())));
                    }
                    there.extend(keys);
                }
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) if answers == 0 => return Err(error.into()),
            Some(_) => self.is_complete = false,
            None => {}
        }
        // Behind the end of the shortest page, not every store was listed yet.
        there.retain(|key| end.as_ref().is_none_or(|end| key <= end));
        let Some(last) = there.last().cloned() else {
            return Ok(None);
        };
        let own = self.own(&last).await?;
        self.after = Some(last);
        let missing: Vec<String> = there.difference(&own).cloned().collect();
        let needed = if missing.is_empty() {
            Vec::new()
        } else {
            needed(&self.cell, area(self.place), missing).await?
        };
        Ok(Some(needed.iter().filter_map(|key| key.parse().ok()).collect()))
    }

    /// The keys of the store itself, from the last page up to this key.
    async fn own(&self, last: &String) -> Result<BTreeSet<String>, StoreError> {
        let store = &self.stores[self.place];
        let (mut own, mut after) = (BTreeSet::new(), self.after.clone());
        loop {
            let keys = store.once().list(SEGMENT_PREFIX, after.as_deref(), PAGE).await?;
            let end = keys.last().cloned();
            own.extend(keys);
            match end {
                Some(end) if end < *last => after = Some(end),
                _ => return Ok(own),
            }
        }
    }
}

/// How many objects the replica store with this number lacks, counted up to one page. While there are any, the loss of
/// one more store may take records with it. 0 if segments are in the standard store. An error while any store does not
/// answer: it may have what no other has.
pub async fn lacking(cell: &Cell, number: u32) -> Result<usize, SweepError> {
    if cell.wals.has_standard() {
        return Ok(0);
    }
    let place = zone_numbers(StorageClass::Express).position(|zone| zone == number);
    let place = place.ok_or_else(|| StoreError::Invalid(format!("Express zone {number} does not exist")))?;
    let mut lacking = Lacking::new(cell.clone(), place)?;
    while let Some(step) = lacking.next().await? {
        if !step.is_empty() {
            return Ok(step.len());
        }
    }
    if lacking.is_complete {
        Ok(0)
    } else {
        Err(StoreError::Retry("not all zones are reachable".into()).into())
    }
}

#[cfg(test)]
mod tests {
    use millrace_wal::fault::{Cut, FaultStore, Faults};
    use millrace_wal::{MemoryStore, Wal, WalOptions, Zone};

    use super::*;
    use millrace_server_stores::fixture::Fixture;

    #[tokio::test]
    async fn each_missing_object_is_found_once_although_the_pages_of_the_zones_differ() {
        let fixture = Fixture::new().await;
        let mut ids = Vec::new();
        for slot in 1..=9 {
            ids.push(fixture.flush(1, slot).await);
        }
        let held: [&[usize]; 3] = [&[0, 1, 2, 3, 6], &[3, 4, 5], &[3, 6, 7, 8]];
        let zones = held.into_iter().zip(100..).map(|(held, zone_gen)| {
            let store = Arc::new(MemoryStore::new());
            for at in held {
                store.overwrite(&ids[*at].to_string(), Bytes::new());
            }
            Zone::new(store, ZoneGen(zone_gen))
        });
        let wal = Wal::new(zones.collect(), 2, WalOptions::default()).unwrap();
        fixture.cell.wals.set_express(wal);
        let (mut lacking, mut found) = (Lacking::new(fixture.cell.clone(), 0).unwrap(), Vec::new());
        while let Some(page) = lacking.next().await.unwrap() {
            found.extend(page);
        }
        assert_eq!(found, [4, 5, 7, 8].map(|at| ids[at]));
    }

    #[tokio::test]
    async fn a_comparison_is_complete_without_a_zone_only_if_that_was_given_up() {
        let (fixture, faults) = (Fixture::new().await, Faults::new(1));
        faults.cut(Cut::Refusing);
        let memory = || Arc::new(MemoryStore::new());
        for (zone_gen, is_complete) in [(102, false), (2, true)] {
            let down = Arc::new(FaultStore::new(memory(), faults.clone()));
            let zones = vec![
                Zone::new(memory(), ZoneGen(101)),
                Zone::new(down, ZoneGen(zone_gen)),
                Zone::new(memory(), ZoneGen(103)),
            ];
            let wal = Wal::new(zones, 2, WalOptions::default()).unwrap();
            fixture.cell.wals.set_express(wal);
            let mut lacking = Lacking::new(fixture.cell.clone(), 0).unwrap();
            assert_eq!(lacking.next().await.unwrap(), None);
            assert_eq!(lacking.is_complete, is_complete);
        }
    }
}
