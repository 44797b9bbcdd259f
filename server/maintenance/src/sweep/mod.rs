//! Finds orphans: objects that nothing names and nothing can come to name. By proof, never by age.
//!
//! ```text
//!  list a page of keys ─► bring the metadata up to date ─► judge the page ─► report, or remove
//! ```
//!
//! - A segment object is an orphan if no row and no manifest names it, and its epoch is over or its number was
//!   committed.
//! - A chunk is an orphan below the checkpoint of its channel, or beyond the end of a flushed epoch, unless it is a seal:
//!   seals stay for ever.
//! - Everything else is reported and left alone: keys of another shape, of unknown channels, of epochs to come.
//!
//! [`run`] is a sweep for an operator. The background task is [`crate::sweeps`].

mod judge;
mod packed;
pub mod run;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, FlushSeq};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_raft::error::MetaError;
use millrace_server_channel::claims::ClaimError;
use millrace_server_stores::cell::{Area, Cell, ObjectPath};
use millrace_wal::format::{CHUNK_HEADER_LEN, decode_header};
use millrace_wal::{ChunkId, Claimed, Proof, ReadRange, StoreError, ZoneStore, with_timeout};

use self::judge::{ByKey, Judge};
use self::packed::Suspects;
use crate::share::Share;

pub use self::judge::{Orphan, Remark, Unknown};

/// Keys of one step.
const PAGE: usize = if cfg!(test) { 4 } else { 1000 };
/// Headers that are read, and objects that are removed, at a time.
const AT_A_TIME: usize = 8;
/// A store goes on after this time, so a later call can succeed.
const ERASE_TIMEOUT: Duration = Duration::from_secs(30);

/// A walk over all stores of a cell, a page at a time. If a step fails or is dropped, the next one does the same page
/// again.
pub struct Sweep {
    cell: Cell,
    scope: Scope,
    /// The areas that are left. The first one has been begun.
    areas: VecDeque<Area>,
    /// The last key of the first area that was checked.
    after: Option<String>,
}

/// The objects that a sweep checks.
#[derive(Debug, Clone)]
pub enum Scope {
    All,
    /// The channels of these shares. The first share also has what belongs to no channel.
    Shares(Vec<Share>),
}

/// The result of one step.
#[derive(Debug)]
pub struct Looked {
    pub area: Area,
    pub objects: u64,
    /// In order of the keys.
    pub found: Vec<Found>,
    /// Why the rest of the area was skipped.
    pub passed_over: Option<StoreError>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub place: ObjectPath,
    pub remark: Remark,
}

/// Why a step failed. It may be tried again.
#[derive(Debug, thiserror::Error)]
pub enum SweepError {
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(
        "timed out claiming the store, which must precede deletions; check that the store accepts writes, and that most voters are running"
    )]
    Unclaimed,
    #[error("the sweep was canceled")]
    Stopped,
}

impl Sweep {
    pub fn new(cell: Cell, scope: Scope) -> Self {
        let areas = cell.areas().collect();
        Self {
            cell,
            scope,
            areas,
            after: None,
        }
    }

    /// Checks the next page; `None` at the end. Changes nothing. An area that does not answer is skipped if the cell
    /// can do without it.
    pub async fn step(&mut self) -> Result<Option<Looked>, SweepError> {
        while let Some(area) = self.areas.front().copied() {
            match self.page(area).await {
                Ok(Some(looked)) => return Ok(Some(looked)),
                Ok(None) => self.next_area(),
                Err(SweepError::Store(error)) if area.is_one_of_several() => {
                    self.next_area();
                    return Ok(Some(Looked {
                        area,
                        objects: 0,
                        found: Vec::new(),
                        passed_over: Some(error),
                    }));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    fn next_area(&mut self) {
        self.areas.pop_front();
        self.after = None;
    }

    /// The next page of the area; `None` after the last.
    async fn page(&mut self, area: Area) -> Result<Option<Looked>, SweepError> {
        let store = self.cell.store(area)?;
        let after = self.after.as_deref();
        let keys = store.retrying().list(area.prefix(), after, PAGE).await?;
        let Some(last) = keys.last() else {
            return Ok(None);
        };
        // Later keys are left to the next sweep: otherwise this one would not end where records arrive all the time.
        let next = (keys.len() == PAGE).then(|| self.scope.beyond(area, last));
        let in_scope = |key: &String| self.scope.has(area.channel_of(key));
        let keys: Vec<String> = keys.into_iter().filter(in_scope).collect();
        let objects = keys.len() as u64;
        let found = if keys.is_empty() {
            Vec::new()
        } else {
            self.cell.linearize().await?;
            self.judge(area, keys).await?
        };
        match next {
            Some(_) => self.after = next,
            None => self.next_area(),
        }
        Ok(Some(Looked {
            area,
            objects,
            found,
            passed_over: None,
        }))
    }

    async fn judge(&self, area: Area, keys: Vec<String>) -> Result<Vec<Found>, SweepError> {
        let state = self.cell.meta.state();
        let (by_key, suspects): (Vec<(String, ByKey)>, Suspects) = state
            .at_once(|view| {
                let mut judge = Judge::new(view);
                let judged = keys.into_iter().map(|key| {
                    let said = match area {
                        Area::Segments { .. } => judge.segment_object(&key)?,
                        Area::Wal { .. } => judge.chunk(&key)?,
                    };
                    Ok((key, said))
                });
                let judged = judged.collect::<Result<Vec<_>, millrace_metadata::error::StoreError>>()?;
                let suspect = |(_, by_key): &(String, ByKey)| match by_key {
                    ByKey::UnlessPacked(id, _) => Some(*id),
                    _ => None,
                };
                let suspects = Suspects::find(view, judged.iter().filter_map(suspect).collect())?;
                Ok::<_, millrace_metadata::error::StoreError>((judged, suspects))
            })
            .map_err(MetaError::from)?;
        let store = self.cell.store(area)?;
        let store = &store;
        let packed = &suspects.look_up(&*self.cell.segments).await?;
        let said = stream::iter(by_key).map(|(key, by_key)| async move {
            let remark = match by_key {
                ByKey::Said(remark) => remark,
                ByKey::UnlessSeal(id) => unless_seal(&**store, &key, id).await?,
                ByKey::UnlessPacked(id, orphan) => packed.judge(id, orphan),
            };
            Ok(remark.map(|remark| Found {
                place: ObjectPath { area, key },
                remark,
            }))
        });
        said.buffered(AT_A_TIME)
            .try_filter_map(|found| std::future::ready(Ok(found)))
            .try_collect()
            .await
    }
}

/// Of listed keys of segment objects, those that are needed, or may come to be: they are not proved to be orphans, and
/// their channel and epoch are known. While a manifest cannot be read, all objects that it may name count as needed.
pub async fn needed(cell: &Cell, area: Area, keys: Vec<String>) -> Result<Vec<String>, SweepError> {
    cell.linearize().await?;
    let sweep = Sweep::new(cell.clone(), Scope::All);
    let found = sweep.judge(area, keys.clone()).await?;
    let may_be_named = |found: &Found| matches!(found.remark, Remark::Unknown(Unknown::Unreadable(_)));
    let others = found.into_iter().filter(|found| !may_be_named(found));
    let others: BTreeSet<String> = others.map(|found| found.place.key).collect();
    Ok(keys.into_iter().filter(|key| !others.contains(key)).collect())
}

/// Reads the header of a chunk of an earlier epoch: it is an orphan unless it is a seal.
async fn unless_seal(store: &dyn ZoneStore, key: &str, id: ChunkId) -> Result<Option<Remark>, StoreError> {
    let range = ReadRange::Range(0..CHUNK_HEADER_LEN as u64);
    let Some(bytes) = store.retrying().get(key, range).await? else {
        return Ok(None);
    };
    Ok(match decode_header(&bytes) {
        Ok(header) if header.meta.id != id => {
            let why = format!("its header identifies it as chunk {}", header.meta.id);
            Some(Remark::Unknown(Unknown::Unreadable(why)))
        }
        Ok(header) if header.meta.kind.is_seal() && !planted(Bug::SealsSwept) => None,
        Ok(_) => Some(Remark::Orphan(Orphan::Flushed)),
        Err(error) => Some(Remark::Unknown(Unknown::Unreadable(error.to_string()))),
    })
}

/// Removes orphans, several at a time, and reports the result for each.
pub fn remove(
    cell: &Cell,
    places: Vec<ObjectPath>,
    claimed: Claimed,
) -> impl Stream<Item = (ObjectPath, Result<(), StoreError>)> + '_ {
    stream::iter(places)
        .map(move |place| async move {
            let removed = match cell.store(place.area) {
                Ok(store) => {
                    store
                        .retrying()
                        .delete(&place.key, Proof::Orphaned(claimed))
                        .await
                }
                Err(error) => Err(error),
            };
            (place, removed)
        })
        .buffer_unordered(AT_A_TIME)
}

/// Has every store remove the bytes of deleted objects from its files. Returns the numbers of those that failed. Needs
/// cluster version 6.
pub async fn erase_deleted(cell: &Cell) -> Vec<(u32, StoreError)> {
    let stores = cell.zones().map(|(number, zone)| async move {
        let erased = with_timeout(ERASE_TIMEOUT, zone.store.erase_deleted()).await;
        erased.err().map(|error| (number, error))
    });
    join_all(stores).await.into_iter().flatten().collect()
}

impl Scope {
    fn has(&self, channel: Option<ChannelId>) -> bool {
        match (self, channel) {
            (Self::All, _) => true,
            (Self::Shares(shares), Some(channel)) => shares.iter().any(|it| it.has_channel(channel)),
            (Self::Shares(shares), None) => shares.iter().any(|it| it.is_first()),
        }
    }

    /// The key from which to go on after a page: the channels of other shares are skipped.
    fn beyond(&self, area: Area, last: &str) -> String {
        let foreign = area.channel_of(last).filter(|channel| !self.has(Some(*channel)));
        let end = foreign.map(|channel| last_key(area, channel));
        end.filter(|end| end.as_str() > last)
            .unwrap_or_else(|| last.to_owned())
    }
}

/// No object of the channel has a later key.
fn last_key(area: Area, channel: ChannelId) -> String {
    match area {
        Area::Segments { .. } => SegmentObjectId {
            channel,
            epoch: Epoch(u64::MAX),
            origin: SegmentOrigin::Merge,
            seq: FlushSeq(u64::MAX),
            part: u32::MAX,
        }
        .to_string(),
        Area::Wal { .. } => ChunkId::new(channel, Epoch(u64::MAX), ChunkSeq(u64::MAX)).key(),
    }
}
