//! Seals: they make sure that a slot never becomes durable.

use std::collections::BTreeSet;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{Epoch, Nonce, ZoneGen};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::read::{Depth, FoundChunk, NoAnswer, SlotContent};
use super::{Wal, WalInner, ZoneState};
use crate::format::{Chunk, ChunkId, ChunkKind, ChunkMeta, FormatError};
use crate::zone::{CreateOutcome, StoreError};

/// The zones that count for one epoch: those that still have the generation that it was written under.
pub(crate) struct EpochZones<'a> {
    pub(crate) inner: &'a WalInner,
    pub(crate) zones: Vec<&'a ZoneState>,
    /// Seals that stop a slot for good. Without as many answers nothing is decided.
    pub(crate) seal_quorum: usize,
    rng: Mutex<SmallRng>,
    /// The numbers of the zones that have failed or been late since their last answer.
    ailing: watch::Sender<BTreeSet<usize>>,
}

/// One request to each zone.
pub(crate) struct Round<'a, F> {
    ailing: &'a watch::Sender<BTreeSet<usize>>,
    running: FuturesUnordered<F>,
    unanswered: BTreeSet<usize>,
    patience_ends: Instant,
}

impl<T, F: Future<Output = (usize, T)>> Round<'_, F> {
    /// The next answer, or `None` after the last. If the caller `has_enough`, `None` also once the other zones have had
    /// their time. Ailing ones get none, so that a lost zone delays a takeover only once.
    pub(crate) async fn next(&mut self, has_enough: bool) -> Option<T> {
        let mut ailing = self.ailing.subscribe();
        let only_ailing = ailing.wait_for(|it| self.unanswered.is_subset(it)).map(drop);
        tokio::select! {
            biased;
            answer = self.running.next() => {
                let (zone, answer) = answer?;
                self.unanswered.remove(&zone);
                self.ailing.send_if_modified(|it| it.remove(&zone));
                Some(answer)
            }
            _ = timeout_at(self.patience_ends, only_ailing), if has_enough => {
                self.ailing.send_modify(|it| it.extend(&self.unanswered));
                None
            }
        }
    }
}

/// Too many of an epoch's zones were replaced: nobody can know any more what the epoch had.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("only {left} of the epoch's {of} original zones remain; {needed} are required")]
pub struct TooFewZones {
    pub left: usize,
    pub of: usize,
    pub needed: usize,
}

/// What came of sealing one slot.
pub(crate) enum SlotSeal {
    /// `Z - q + 1` zones of the epoch have seals: no chunk can become durable at this slot any more.
    Sealed,
    /// A zone has a chunk there.
    Chunk { found: FoundChunk, copies: usize },
}

impl Wal {
    pub(crate) fn epoch_zones(&self, id: ChunkId, gens: &[ZoneGen]) -> Result<EpochZones<'_>, TooFewZones> {
        let inner = &*self.inner;
        let zones: Vec<_> = inner
            .zones
            .iter()
            .filter(|zone| gens.contains(&zone.zone_gen) || planted(Bug::BlankZoneCounts))
            .collect();
        let seal_quorum = if planted(Bug::SealInOneZone) {
            1
        } else {
            (gens.len() + 1).saturating_sub(inner.quorum).max(1)
        };
        if zones.len() < seal_quorum {
            return Err(TooFewZones {
                left: zones.len(),
                of: gens.len(),
                needed: seal_quorum,
            });
        }
        Ok(EpochZones {
            inner,
            zones,
            seal_quorum,
            rng: Mutex::new(self.rng(id.channel, id.epoch)),
            ailing: watch::Sender::default(),
        })
    }
}

/// Why sealing cannot work, however often it is tried.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error(transparent)]
    TooFewZones(#[from] TooFewZones),
    /// A later release wrote what is there, and this one must not judge it.
    #[error("written by a newer release: {0}")]
    LaterRelease(FormatError),
}

impl<'a> EpochZones<'a> {
    pub(crate) fn round<F: Future>(
        &self,
        request: impl Fn(&'a ZoneState) -> F,
    ) -> Round<'_, impl Future<Output = (usize, F::Output)>> {
        let numbered = |zone: &&'a ZoneState| {
            let number = zone.number;
            request(zone).map(move |answer| (number, answer))
        };
        Round {
            ailing: &self.ailing,
            running: self.zones.iter().map(numbered).collect(),
            unanswered: self.zones.iter().map(|zone| zone.number).collect(),
            patience_ends: Instant::now() + self.inner.options.zone_patience,
        }
    }

    /// Creates seals in all zones until there are enough, or a chunk is found.
    pub(crate) async fn seal(&self, id: ChunkId, by: Epoch, nonce: Nonce) -> Result<SlotSeal, SealError> {
        let seal = Chunk::seal(ChunkMeta {
            id,
            kind: ChunkKind::Seal { by },
            nonce,
        });
        let mut round = self.round(|zone| self.seal_in_zone(zone, &seal));
        let (mut seals, mut copies) = (0, 0);
        let mut found = None;
        while let Some(answer) = round.next(found.is_some()).await {
            match answer? {
                SlotContent::Chunk(chunk) => {
                    copies += 1;
                    found = found.or(Some(chunk));
                }
                _ => seals += 1,
            }
            if seals >= self.seal_quorum {
                return Ok(SlotSeal::Sealed);
            }
        }
        // All zones have answered, so without a chunk there would be enough seals.
        let found = found.expect("fewer seals than zones means a chunk");
        Ok(SlotSeal::Chunk { found, copies })
    }

    /// Returns `Seal` or `Chunk`, never `Absent`.
    async fn seal_in_zone(&self, zone: &ZoneState, seal: &Chunk) -> Result<SlotContent, SealError> {
        let id = seal.meta().id;
        let key = id.key();
        let mut attempt = 0;
        loop {
            let create = timeout(
                self.inner.options.create_timeout,
                zone.store.create(&key, &seal.payload),
            );
            match create.await {
                Ok(Ok(CreateOutcome::Created)) => return Ok(SlotContent::Seal),
                Ok(Ok(CreateOutcome::Exists)) => match self.ask(zone, id, Depth::Whole).await? {
                    // It was a conflict with another create: create again.
                    SlotContent::Absent => {}
                    answer => return Ok(answer),
                },
                Ok(Err(error)) => self.log(zone, id, attempt, &error),
                Err(_) => self.log(
                    zone,
                    id,
                    attempt,
                    &StoreError::Retry("create request timed out".into()),
                ),
            }
            attempt += 1;
            self.pause_after_failure(zone, attempt).await;
        }
    }

    /// Asks one zone about a slot until it answers.
    pub(crate) async fn ask(
        &self,
        zone: &ZoneState,
        id: ChunkId,
        depth: Depth,
    ) -> Result<SlotContent, SealError> {
        let mut attempt = 0u32;
        loop {
            match self.inner.look(zone, id, depth).await {
                Ok(answer) => return Ok(answer),
                Err(NoAnswer::Bad(error)) if error.is_from_later_release() => {
                    return Err(SealError::LaterRelease(error));
                }
                Err(NoAnswer::Store(error @ StoreError::Corrupt(_))) if attempt.count_ones() <= 1 => {
                    tracing::error!(chunk = id.key(), zone = zone.number, %error, "failed to read a chunk during recovery");
                }
                Err(error) => self.log(zone, id, attempt, &error),
            }
            attempt += 1;
            self.pause_after_failure(zone, attempt).await;
        }
    }

    async fn pause_after_failure(&self, zone: &ZoneState, attempt: u32) {
        self.ailing.send_if_modified(|it| it.insert(zone.number));
        sleep(self.backoff(attempt)).await;
    }

    pub(crate) fn backoff(&self, attempt: u32) -> std::time::Duration {
        let mut rng = self.rng.lock();
        self.inner.options.backoff(attempt, &mut *rng)
    }

    /// A takeover waits here, and so may a start. A failure that lasts is a warning, less and less often.
    fn log(&self, zone: &ZoneState, id: ChunkId, attempt: u32, error: &dyn std::error::Error) {
        if attempt >= 4 && attempt.is_power_of_two() {
            tracing::warn!(chunk = %id, zone = zone.number, %error, attempt, "waiting for the store to seal an epoch");
        } else {
            tracing::debug!(chunk = %id, zone = zone.number, %error, "zone request failed while sealing an epoch; retrying");
        }
    }
}
