//! Finds the end of an epoch that nobody closed.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, Epoch};
use tokio::time::timeout;

use super::run::Recovery;
use super::{RecoveryError, UnsealedEpoch};
use crate::format::{ChunkId, DecodedChunk, Footer};
use crate::quorum::{Depth, EpochZones, FoundChunk, SealError, SlotContent, SlotSeal, ZoneState};

/// Keys asked for in one listing.
const LIST_PAGE: usize = if cfg!(test) { 16 } else { 16 << 10 };
/// The highest slots of a listing that are remembered.
const LAST_LISTED: usize = 16;
/// Slots behind the last listed one that are read at a time.
const BEYOND_PARALLEL: usize = 2;

/// A slot that belongs to the epoch.
pub(super) struct Slot {
    pub(super) index: Arc<Footer>,
    /// Whether the chunk is known to be in a write quorum of the epoch's zones.
    pub(super) at_quorum: bool,
    /// The whole chunk, if it has to be adopted and there was memory for it.
    pub(super) whole: Option<DecodedChunk>,
}

/// The slots of an epoch from `start` to its end.
pub(super) struct Walked {
    pub(super) start: u64,
    pub(super) slots: Vec<Slot>,
    /// The last few slots after the end at which a zone listed an object, in order.
    pub(super) behind: Vec<u64>,
}

/// How many zones said what of a slot, before anything was sealed there.
#[derive(Default)]
struct Gathered {
    found: Option<FoundChunk>,
    copies: usize,
    seals: usize,
    absent: usize,
}

/// The epoch that is being ended.
struct Walk<'a> {
    zones: EpochZones<'a>,
    channel: millrace_api::id::ChannelId,
    epoch: Epoch,
    /// The current epoch, which the seals name.
    by: Epoch,
    nonce: millrace_api::id::Nonce,
    start: u64,
    /// Slots below this one are proven durable and never sealed.
    proven: u64,
}

impl<V: FnMut(ChunkId, &Arc<Footer>) + Send> Recovery<'_, V> {
    /// Walks an epoch that was active, and seals it where it ends. When it returns `Ok`, no slot from the end on can
    /// become durable, and every slot before it has a chunk.
    pub(super) async fn walk(&self, unsealed: &UnsealedEpoch) -> Result<Walked, RecoveryError> {
        let start = self.history.start(unsealed.epoch);
        let walk = Walk {
            zones: self
                .wal
                .epoch_zones(self.id(unsealed.epoch, start), &unsealed.gens)?,
            channel: self.history.channel,
            epoch: unsealed.epoch,
            by: self.history.current,
            nonce: self.nonce,
            start,
            proven: unsealed.adopted.unwrap_or(0),
        };
        let last_listed = walk.last_listed().await;
        let listed = last_listed.last().copied();
        let barrier = walk.barrier(listed).await?;
        let slots = self.slots(&walk, listed, barrier).await?;
        let end = start + slots.len() as u64;
        let behind = last_listed.into_iter().filter(|slot| *slot > end).collect();
        Ok(Walked { start, slots, behind })
    }

    /// Decides slot by slot, up to the barrier at most.
    async fn slots(
        &self,
        walk: &Walk<'_>,
        listed: Option<u64>,
        barrier: u64,
    ) -> Result<Vec<Slot>, RecoveryError> {
        let options = self.wal.options();
        // Footers are enough up to `near`. From there on whole chunks are read and checked, because the end is decided
        // there.
        let beyond = listed
            .map_or(walk.start, |slot| slot.saturating_add(1))
            .clamp(walk.start, barrier);
        let near = beyond
            .saturating_sub(2 * options.inflight_chunks as u64)
            .max(walk.start);
        let gather = |depth| move |slot| async move { (slot, walk.gather(slot, depth).await) };
        let far_slots = stream::iter(walk.start..near)
            .map(gather(Depth::Footer))
            .buffered(options.recovery_parallel);
        let near_slots = stream::iter(near..beyond)
            .map(gather(Depth::Whole))
            .buffered(options.recovery_whole_parallel);
        let beyond_slots = stream::iter(beyond..barrier)
            .map(gather(Depth::Whole))
            .buffered(BEYOND_PARALLEL);
        let gathered = far_slots.chain(near_slots).chain(beyond_slots);
        futures::pin_mut!(gathered);

        let mut slots = Vec::new();
        let mut kept_bytes = 0;
        while let Some((slot, answers)) = gathered.next().await {
            let Some((found, copies)) = self.decide_slot(walk, slot, answers?).await? else {
                break;
            };
            // A cache would repeat what one store told it.
            let copies = copies + usize::from(planted(Bug::TakeoverAsksCache));
            let at_quorum = copies >= self.wal.quorum() || slot < walk.proven || planted(Bug::AdoptInPlace);
            let whole = found
                .whole
                .filter(|_| !at_quorum && kept_bytes + found.index.len <= options.recovery_bytes_max);
            kept_bytes += whole.as_ref().map_or(0, |chunk| chunk.header.len);
            slots.push(Slot {
                index: found.index,
                at_quorum,
                whole,
            });
        }
        Ok(slots)
    }

    /// The slot's chunk and its number of known copies, or `None` if the epoch ends before it.
    async fn decide_slot(
        &self,
        walk: &Walk<'_>,
        slot: u64,
        answers: Gathered,
    ) -> Result<Option<(FoundChunk, usize)>, RecoveryError> {
        if answers.seals >= walk.zones.seal_quorum && slot >= walk.proven {
            return Ok(None);
        }
        if let Some(found) = answers.found {
            return Ok(Some((found, answers.copies)));
        }
        if slot < walk.proven {
            let index = self.wait_for_footer(walk.id(slot)).await;
            return Ok(Some((FoundChunk { index, whole: None }, 0)));
        }
        match walk.seal(slot).await? {
            SlotSeal::Sealed => Ok(None),
            SlotSeal::Chunk { found, copies } => Ok(Some((found, copies))),
        }
    }
}

impl Walk<'_> {
    fn id(&self, slot: u64) -> ChunkId {
        ChunkId::new(self.channel, self.epoch, ChunkSeq(slot))
    }

    async fn seal(&self, slot: u64) -> Result<SlotSeal, SealError> {
        if planted(Bug::SealSkipped) {
            return Ok(SlotSeal::Sealed);
        }
        self.zones.seal(self.id(slot), self.by, self.nonce).await
    }

    /// Seals a slot beyond all that is in sight, and farther out each time that the owner was there first.
    async fn barrier(&self, listed: Option<u64>) -> Result<u64, SealError> {
        let mut step = 2 * self.zones.inner.options.inflight_chunks as u64;
        let mut slot = listed
            .unwrap_or(self.start)
            .max(self.start)
            .max(self.proven)
            .saturating_add(step);
        while let SlotSeal::Chunk { .. } = self.seal(slot).await? {
            step = step.saturating_mul(2);
            slot = slot.saturating_add(step);
        }
        Ok(slot)
    }

    /// The highest slots that the zones list, among those that answer in time. This is only a hint.
    async fn last_listed(&self) -> BTreeSet<u64> {
        let mut lists = self.zones.round(|zone| self.list(zone));
        let (mut highest, mut answers) = (BTreeSet::new(), 0);
        while let Some(answer) = lists
            .next(!highest.is_empty() || answers >= self.zones.seal_quorum)
            .await
        {
            answers += usize::from(answer.is_some());
            highest.extend(answer.into_iter().flatten());
        }
        highest
    }

    /// The highest slots that the zone lists. `None` if it did not answer.
    async fn list(&self, zone: &ZoneState) -> Option<Vec<u64>> {
        let prefix = ChunkId::epoch_prefix(self.channel, self.epoch);
        let mut after = self.start.checked_sub(1).map(|slot| self.id(slot).key());
        let mut highest = Vec::new();
        loop {
            let page = zone.store.list(&prefix, after.as_deref(), LIST_PAGE);
            let mut page = timeout(self.zones.inner.options.read_timeout, page)
                .await
                .ok()?
                .ok()?;
            // Other objects there do not matter.
            let last = &page[page.len().saturating_sub(LAST_LISTED)..];
            highest.extend(last.iter().filter_map(|key| Some(ChunkId::parse(key)?.slot.0)));
            highest.drain(..highest.len().saturating_sub(LAST_LISTED));
            if page.len() < LIST_PAGE {
                return Some(highest);
            }
            after = page.pop();
        }
    }

    /// Asks all zones about a slot. Ends when the answers decide something, when all have come, or when there are
    /// enough and the others have had their time.
    async fn gather(&self, slot: u64, depth: Depth) -> Result<Gathered, SealError> {
        let id = self.id(slot);
        let mut asked = self.zones.round(|zone| self.zones.ask(zone, id, depth));
        let mut gathered = Gathered::default();
        loop {
            let answers = gathered.copies + gathered.seals + gathered.absent;
            let decided =
                gathered.copies >= self.zones.inner.quorum || gathered.seals >= self.zones.seal_quorum;
            if decided {
                return Ok(gathered);
            }
            match asked.next(answers >= self.zones.seal_quorum).await.transpose()? {
                Some(SlotContent::Chunk(found)) => {
                    gathered.copies += 1;
                    gathered.found = gathered.found.take().or(Some(found));
                }
                Some(SlotContent::Seal) => gathered.seals += 1,
                Some(SlotContent::Absent) => gathered.absent += 1,
                None => return Ok(gathered),
            }
        }
    }
}
