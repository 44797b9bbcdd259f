//! Gives each replica store the chunks that it missed while it was dark, slow, or not there yet.
//!
//! ```text
//!  reason to look: channel taken over, chunks given up on for this store, or a long time
//!    ─► list the store, compare with the settled history ─► copy what is missing from another store
//! ```
//!
//! Each node does this for its own channels. Only slots that are part of the history for good are copied: below a
//! recorded end, or below the end of what is durable in the owner's epoch. A bad copy of a chunk in an epoch that goes
//! on is left alone, because a moment without any copy could let a recovery end the epoch too early. The next flush
//! takes the chunk away.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, ChunkSeq, Epoch};
use millrace_metadata::error::StoreError;
use millrace_raft::group::Meta;
use millrace_server_base::traces::{WORK, fail};
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::wals::Wals;
use millrace_server_stores::express::ExpressZones;
use millrace_wal::{ChunkId, Repaired, Wal};
use tokio::time::{Instant, sleep};
use tracing::{Instrument, info_span};

use crate::runner::{BackgroundTask, Round, RoundResult};

/// Time between two looks. A chunk is looked for only in the look after the one that saw it durable, because its copies
/// may still be on their way.
const INTERVAL: Duration = Duration::from_secs(5);
/// Missing slots that are kept in memory at a time.
const SLOTS_MAX: usize = 4096;
/// Bytes that are copied in a second.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// Shorter pauses are added up until they are this long, because timers are coarse.
const WAIT_MIN: Duration = Duration::from_millis(20);

/// The repair on this node.
pub struct Repair {
    pub meta: Meta,
    pub wals: Wals,
    pub channels: Channels,
    pub zones: ExpressZones,
    /// Time after which every store is listed again, even without a reason.
    pub full_interval: Duration,
    pub progress: Progress,
}

/// What is known about a channel's copies in one store.
#[derive(Debug, Clone, Copy, Default)]
struct Known {
    /// Epoch and slot, exclusive, up to which nothing was missing.
    clean_to: (Epoch, u64),
    /// Number of chunks that the WAL had given up on for this store by then.
    dropped: u64,
}

/// A channel, and the place of a store.
type Of = (ChannelId, usize);

/// The results of earlier looks.
#[derive(Default)]
pub struct Progress {
    /// The start of the last full scan.
    since: Option<Instant>,
    known: BTreeMap<Of, Known>,
    /// The ends of what was durable at the last look.
    ends: BTreeMap<ChannelId, (Epoch, u64)>,
    /// Number of chunks that the WAL had given up on for each store by then. It was read before `ends`, so these chunks
    /// are below them.
    dropped: Vec<u64>,
}

/// Slots of one epoch that are part of the history for good.
struct Proven {
    epoch: Epoch,
    start: u64,
    end: u64,
}

#[async_trait]
impl BackgroundTask for Repair {
    const NAME: &'static str = "chunk-repair";

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let mut progress = std::mem::take(&mut self.progress);
        if progress.since.get_or_insert_with(Instant::now).elapsed() >= self.full_interval {
            progress.known.clear();
            progress.since = Some(Instant::now());
        }
        let scanned = match self.wals.of_class(StorageClass::Express) {
            Some(wal) => self.look(&wal, &mut progress, round).await,
            None => Ok(()),
        };
        self.progress = progress;
        Ok(scanned.and(self.heal(round).await)?)
    }
}

impl Repair {
    async fn look(&self, wal: &Wal, progress: &mut Progress, round: &Round) -> Result<(), StoreError> {
        let mut backlog = vec![0; wal.gens().len()];
        let zones = wal.metrics().zones.iter();
        let dropped = zones
            .map(|zone| zone.laggards_dropped_total.load(Relaxed))
            .collect();
        let mut ends = BTreeMap::new();
        for (channel, owned) in self.channels.owned().iter() {
            if self.wals.class(*channel) != Ok(StorageClass::Express) {
                continue;
            }
            let durable = (owned.epoch, owned.progress.durable_end().0);
            ends.insert(*channel, durable);
            let Some((_, end)) = progress
                .ends
                .get(channel)
                .filter(|(epoch, _)| *epoch == owned.epoch)
            else {
                continue;
            };
            let proven = self.proven(*channel, owned.epoch, *end)?;
            for (zone, backlog) in backlog.iter_mut().enumerate() {
                *backlog += self.zone(wal, progress, *channel, zone, &proven, round).await;
            }
        }
        (progress.ends, progress.dropped) = (ends, dropped);
        progress
            .known
            .retain(|(channel, _), _| progress.ends.contains_key(channel));
        self.zones.set_backlog(&backlog);
        round.postpone(backlog.iter().sum::<u64>() as usize);
        Ok(())
    }

    /// Replaces bad copies of chunks that readers have found. In an epoch without a recorded end they stay until their
    /// records are in segments: a recovery must not find the slot empty.
    async fn heal(&self, round: &Round) -> Result<(), StoreError> {
        let Some(wal) = self.wals.of_class(StorageClass::Express) else {
            return Ok(());
        };
        for (chunk, zone) in wal.bad_copies() {
            let settled = match self.meta.state().channel(chunk.channel)? {
                Some(channel) if !channel.is_flushed(chunk.epoch, chunk.slot) => {
                    let epoch = channel.epochs.iter().find(|(epoch, _)| *epoch == chunk.epoch);
                    let end = epoch.and_then(|(_, state)| state.seal).map(|seal| seal.end);
                    end.is_some_and(|end| chunk.slot < end)
                }
                // Nobody needs it any more.
                _ => {
                    wal.forget_bad_copy(chunk, zone);
                    false
                }
            };
            if !settled || !self.zones.is_ok(zone) {
                continue;
            }
            match wal.replace_bad_copy(chunk, zone).await {
                Ok(Repaired::Created { .. }) => {
                    tracing::warn!(%chunk, zone = zone + 1, "replaced a corrupt copy of a chunk");
                    self.zones.repaired(zone, 1);
                    wal.forget_bad_copy(chunk, zone);
                }
                Ok(Repaired::Present | Repaired::Conflict) => wal.forget_bad_copy(chunk, zone),
                Ok(Repaired::NoSource) => {}
                Err(error) => {
                    tracing::info!(%chunk, zone = zone + 1, %error, "failed to replace a corrupt copy of a chunk; will retry");
                    round.fail(1, error);
                }
            }
        }
        Ok(())
    }

    /// The settled history of the channel, from its checkpoint on.
    fn proven(&self, channel: ChannelId, current: Epoch, end: u64) -> Result<Vec<Proven>, StoreError> {
        let Some(record) = self.meta.state().channel(channel)? else {
            return Ok(Vec::new());
        };
        let epochs = record.expected_chunks().filter_map(|(epoch, state, slots)| {
            let is_open = state.seal.is_none() && epoch == current;
            let (start, end) = (slots.start, if is_open { end } else { slots.end });
            (start < end).then_some(Proven { epoch, start, end })
        });
        Ok(epochs.collect())
    }

    /// Copies to one store what it lacks of a channel. Returns how much it still lacks.
    async fn zone(
        &self,
        wal: &Wal,
        progress: &mut Progress,
        channel: ChannelId,
        zone: usize,
        proven: &[Proven],
        round: &Round,
    ) -> u64 {
        let Some(last) = proven.last() else { return 0 };
        // Chunks that were given up on since may be behind the ends. They are a reason for the next look.
        let dropped = progress.dropped.get(zone).copied().unwrap_or(0);
        let known = progress.known.get(&(channel, zone)).copied();
        let now = Known {
            clean_to: (last.epoch, last.end),
            dropped,
        };
        if let Some(known) = known
            && known.dropped == dropped
            && known.clean_to.0 == last.epoch
        {
            progress.known.insert((channel, zone), now);
            return 0;
        }
        if !self.zones.is_ok(zone) {
            // Nobody knows what it has. It lacks at least the chunks that were given up on.
            return known.map_or(0, |known| dropped.saturating_sub(known.dropped));
        }
        let mut left = 0;
        for Proven { epoch, start, end } in proven {
            let mut next = Some(ChunkSeq(*start));
            while let Some(slot) = next {
                let first = ChunkId::new(channel, *epoch, slot);
                next = match wal.unlisted(first, *end, zone, SLOTS_MAX).await {
                    Ok(missing) if missing.chunks.is_empty() => missing.next,
                    Ok(missing) => {
                        let span = info_span!(
                            target: WORK,
                            parent: None,
                            "zone repair",
                            millrace.zone = zone as i64 + 1,
                            millrace.chunks = missing.chunks.len() as i64
                        );
                        let failed = self
                            .copy(wal, zone, missing.chunks, round)
                            .instrument(span.clone())
                            .await;
                        if failed > 0 {
                            fail(&span, &format_args!("failed to copy {failed} chunks"));
                        }
                        left += failed;
                        missing.next.filter(|_| failed == 0)
                    }
                    Err(error) => {
                        tracing::debug!(%channel, zone = zone + 1, %error, "failed to list the zone; will retry");
                        round.fail(0, error);
                        left += 1;
                        None
                    }
                };
            }
        }
        if left == 0 {
            progress.known.insert((channel, zone), now);
        }
        left
    }

    /// Returns how many chunks could not be copied.
    async fn copy(&self, wal: &Wal, zone: usize, missing: Vec<ChunkId>, round: &Round) -> u64 {
        let all = missing.len() as u64;
        let (mut created, mut conflicts) = (0, 0);
        let mut wait = Duration::ZERO;
        for (done, chunk) in (0..).zip(missing) {
            match wal.repair(chunk, zone).await {
                Ok(Repaired::Created { bytes }) => {
                    created += 1;
                    wait += Duration::from_secs(1).mul_f64(bytes as f64 / BYTES_PER_SECOND as f64);
                    if wait >= WAIT_MIN {
                        sleep(std::mem::take(&mut wait)).await;
                    }
                }
                Ok(Repaired::Conflict) => conflicts += 1,
                // Flushed and deleted meanwhile, most likely.
                Ok(Repaired::Present | Repaired::NoSource) => {}
                Err(error) => {
                    tracing::info!(%chunk, zone = zone + 1, %error, "failed to copy a missing chunk to the zone; will retry");
                    round.fail(0, error);
                    return all - done;
                }
            }
        }
        if created > 0 || conflicts > 0 {
            tracing::info!(
                zone = zone + 1,
                created,
                conflicts,
                "copied missing chunks to the zone"
            );
        }
        self.zones.repaired(zone, created);
        0
    }
}
