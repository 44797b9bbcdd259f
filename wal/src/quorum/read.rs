//! Reads chunks back, from whichever zone has a good copy.
//!
//! Zones are asked one after the other: the near one first, failing ones last, and the next one early if one is slow.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep, timeout};

use super::metrics::count;
use super::{Wal, WalInner, WalOptions, ZoneState};
use crate::format::{
    ChunkId, DecodedChunk, Footer, FooterEntry, FooterSuffix, FormatError, Frame, decode_chunk,
};
use crate::zone::{ReadRange, StoreError, ZoneStore};
use crate::{DeadKey, Proof};

/// Over all zones.
const DELETES_PARALLEL: usize = 32;

/// Why a read gave nothing, by remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Too few zones answered to know: ask again.
    #[error("too few zones responded: {0}")]
    Retry(String),
    /// The chunk is gone, most likely because it was flushed: look up again where the records are.
    #[error("chunk {0} no longer exists")]
    Gone(ChunkId),
    /// There are copies, and none is good.
    #[error("no valid copy: {0}")]
    Corrupt(String),
}

impl ReadError {
    pub fn retryable(&self) -> bool {
        matches!(self, Self::Retry(_))
    }
}

/// How much of an object to read and check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    Footer,
    Whole,
}

/// What a zone has at a slot.
#[derive(Debug)]
pub(crate) enum SlotContent {
    Chunk(FoundChunk),
    Seal,
    Absent,
}

/// A valid chunk, read as deep as was asked.
#[derive(Debug)]
pub(crate) struct FoundChunk {
    pub(crate) index: Arc<Footer>,
    pub(crate) whole: Option<DecodedChunk>,
}

/// Why a zone's answer does not count.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum NoAnswer {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Bad(#[from] FormatError),
}

impl Wal {
    /// The footer of a chunk, from the end of the object: one read, or two if it is longer than `footer_suffix`. `None`
    /// if so many zones have no chunk there that it is not durable. The rest of the object is not checked.
    pub async fn footer(&self, id: ChunkId) -> Result<Option<Arc<Footer>>, ReadError> {
        self.inner
            .first_good(id, |zone| async move {
                Ok(match self.inner.look(zone, id, Depth::Footer).await? {
                    SlotContent::Chunk(found) => Some(found.index),
                    SlotContent::Seal | SlotContent::Absent => None,
                })
            })
            .await
    }

    /// A whole chunk, with every check passed. `None` as for [`footer`](Self::footer).
    pub async fn chunk(&self, id: ChunkId) -> Result<Option<DecodedChunk>, ReadError> {
        self.inner
            .first_good(id, |zone| async move {
                Ok(match self.inner.look(zone, id, Depth::Whole).await? {
                    SlotContent::Chunk(found) => found.whole,
                    SlotContent::Seal | SlotContent::Absent => None,
                })
            })
            .await
    }

    /// The frames of `entries`, which are adjacent in the chunk's footer. One range is read, and header and body of
    /// each frame are checked. The frames share the memory of the read.
    pub async fn frames(&self, id: ChunkId, entries: &[FooterEntry]) -> Result<Vec<Frame>, ReadError> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Ok(Vec::new());
        };
        let (start, end) = (first.offset, last.end());
        debug_assert!(
            entries.windows(2).all(|pair| pair[0].end() == pair[1].offset),
            "a contiguous run"
        );
        let key = &id.key();
        let frames = self
            .inner
            .first_good(id, |zone| async move {
                let len = end.saturating_sub(start);
                match self
                    .inner
                    .read(zone, key, ReadRange::Range(start..end), len)
                    .await?
                {
                    None => Ok(None),
                    Some(bytes) => match cut_frames(&bytes, start, entries) {
                        Ok(frames) => Ok(Some(frames)),
                        Err(error) => {
                            self.inner.bad_copy(zone, id, &error);
                            Err(error.into())
                        }
                    },
                }
            })
            .await?;
        frames.ok_or(ReadError::Gone(id))
    }

    /// Deletes objects from all zones; may be repeated. The caller knows that nothing names them any more, and that
    /// none is the seal that ended an epoch.
    ///
    /// On `Err` they are gone from every zone that answers, and perhaps from others. If there are several zones, one in
    /// which a delete failed is left alone for a while, and so is one in which creates fail. So a zone holds up nobody
    /// for longer than one `create_timeout`.
    pub async fn delete(&self, ids: &[ChunkId], proof: Proof) -> Result<(), StoreError> {
        let zones = self.inner.zones.iter();
        let deleted = join_all(zones.map(|zone| self.delete_in(zone, ids, proof))).await;
        deleted.into_iter().collect()
    }

    async fn delete_in(&self, zone: &ZoneState, ids: &[ChunkId], proof: Proof) -> Result<(), StoreError> {
        let (options, zones) = (&self.inner.options, self.inner.zones.len());
        if zones > 1 && !zone.health.may_delete() {
            return Err(StoreError::Retry(format!("zone {} is failing", zone.number)));
        }
        let limit = options.create_timeout;
        let delete = |key: String, store: Arc<dyn ZoneStore>| async move {
            crate::with_timeout(limit, store.delete(&DeadKey::new(&key, proof)?)).await
        };
        let deletes: Vec<_> = ids
            .iter()
            .map(|id| Ok(delete(id.key(), Arc::clone(&zone.store))))
            .collect();
        let deleted = stream::iter(deletes)
            .try_buffer_unordered(DELETES_PARALLEL.div_ceil(zones))
            .try_collect()
            .await;
        if deleted.is_err() {
            zone.health.delete_failed();
        }
        deleted
    }
}

/// Cuts the frames of `entries` out of bytes that begin at `start` of the object.
fn cut_frames(bytes: &Bytes, start: u64, entries: &[FooterEntry]) -> Result<Vec<Frame>, FormatError> {
    let mut frames = Vec::with_capacity(entries.len());
    for entry in entries {
        let from = usize::try_from(entry.offset.saturating_sub(start)).unwrap_or(usize::MAX);
        if from > bytes.len() {
            return Err(FormatError::Truncated {
                need: entry.end() - start,
                have: bytes.len() as u64,
            });
        }
        let frame = Frame::decode(&bytes.slice(from..))?;
        if frame.header != entry.header {
            return Err(FormatError::Mismatch { what: "frame header" });
        }
        frames.push(frame);
    }
    Ok(frames)
}

impl WalInner {
    /// One read of one zone, within the time allowed for `len` bytes.
    pub(crate) async fn read(
        &self,
        zone: &ZoneState,
        key: &str,
        range: ReadRange,
        len: u64,
    ) -> Result<Option<Bytes>, StoreError> {
        let limit = WalOptions::timeout(self.options.read_timeout, len);
        let started = Instant::now();
        let result = match timeout(limit, zone.store.get(key, range)).await {
            Ok(result) => result,
            Err(_) => Err(StoreError::Retry(format!("timed out after {limit:?}"))),
        };
        let metrics = &self.metrics.zones[zone.index];
        match &result {
            Ok(bytes) => {
                metrics.read.observe(started.elapsed());
                count(
                    &metrics.read_bytes,
                    bytes.as_ref().map_or(0, |bytes| bytes.len() as u64),
                );
            }
            Err(_) => count(&metrics.read_failed_total, 1),
        }
        result
    }

    /// What one zone has at a slot.
    pub(crate) async fn look(
        &self,
        zone: &ZoneState,
        id: ChunkId,
        depth: Depth,
    ) -> Result<SlotContent, NoAnswer> {
        let answer = match depth {
            Depth::Footer => self.look_at_footer(zone, id).await,
            Depth::Whole => self.look_at_whole(zone, id).await,
        };
        if let Err(NoAnswer::Bad(error)) = &answer {
            self.bad_copy(zone, id, error);
        }
        answer
    }

    async fn look_at_whole(&self, zone: &ZoneState, id: ChunkId) -> Result<SlotContent, NoAnswer> {
        let key = id.key();
        let Some(bytes) = self.read(zone, &key, ReadRange::Full, 64 << 20).await? else {
            return Ok(SlotContent::Absent);
        };
        let chunk = decode_chunk(bytes)?;
        let index = Arc::clone(&chunk.index);
        classify(
            id,
            FoundChunk {
                index,
                whole: Some(chunk),
            },
        )
    }

    async fn look_at_footer(&self, zone: &ZoneState, id: ChunkId) -> Result<SlotContent, NoAnswer> {
        let key = id.key();
        let mut suffix_len = self.options.footer_suffix;
        // The second answer names the same length as the first, or the object is bad.
        for _ in 0..2 {
            let Some(suffix) = self
                .read(zone, &key, ReadRange::Suffix(suffix_len), suffix_len)
                .await?
            else {
                return Ok(SlotContent::Absent);
            };
            match Footer::decode(&suffix)? {
                FooterSuffix::Whole(footer) => {
                    return classify(
                        id,
                        FoundChunk {
                            index: Arc::new(footer),
                            whole: None,
                        },
                    );
                }
                FooterSuffix::Longer { suffix_len: longer } => suffix_len = longer,
            }
        }
        Err(FormatError::BadField {
            what: "footer length",
        }
        .into())
    }

    /// Asks zones in turn until one has a good copy.
    async fn first_good<'a, T, F>(
        &'a self,
        id: ChunkId,
        ask: impl Fn(&'a ZoneState) -> F,
    ) -> Result<Option<T>, ReadError>
    where
        F: Future<Output = Result<Option<T>, NoAnswer>>,
    {
        let mut order: Vec<&ZoneState> = self.zones.iter().collect();
        let far = |zone: &ZoneState| self.options.near.is_some_and(|near| near != zone.index);
        order.sort_by_key(|zone| (zone.health.failing(), far(zone), zone.index));
        let mut order = order.into_iter();
        let ask = |zone: &'a ZoneState| {
            let asked = ask(zone);
            async move { (zone, asked.await) }
        };
        let mut running = FuturesUnordered::new();
        let (mut absent, mut unreachable, mut bad) = (Vec::new(), None, None);
        loop {
            if running.is_empty() {
                match order.next() {
                    Some(zone) => running.push(ask(zone)),
                    None => break,
                }
            }
            tokio::select! {
                biased;
                Some((zone, answer)) = running.next() => match answer {
                    Ok(Some(good)) => return Ok(Some(good)),
                    Ok(None) => absent.push(zone.zone_gen),
                    Err(NoAnswer::Store(error)) => unreachable = Some(error),
                    Err(NoAnswer::Bad(error)) => bad = Some(error),
                },
                () = sleep(self.options.hedge_after), if order.len() > 0 => running.extend(order.next().map(&ask)),
            }
        }
        if self.proves_absence(id, &absent) {
            return Ok(None);
        }
        match (unreachable, bad) {
            (Some(error), _) => Err(ReadError::Retry(format!("{id}: {error}"))),
            (None, Some(error)) => Err(ReadError::Corrupt(format!("{id}: {error}"))),
            (None, None) => Ok(None),
        }
    }
}

/// Tells chunks from seals. An object under another's key breaks the rules, and counts as a bad copy.
fn classify(id: ChunkId, found: FoundChunk) -> Result<SlotContent, NoAnswer> {
    if found.index.meta.id != id {
        return Err(FormatError::Mismatch { what: "key" }.into());
    }
    if found.index.meta.kind.is_seal() {
        Ok(SlotContent::Seal)
    } else {
        Ok(SlotContent::Chunk(found))
    }
}
