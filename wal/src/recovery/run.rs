//! Runs a recovery: replays sealed epochs, and ends the others.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, Epoch, Nonce};
use parking_lot::Mutex;
use rand::rngs::SmallRng;

use super::judge::{Judge, JudgeError};
use super::walk::Walked;
use super::{ChannelHistory, SealedEpoch, UnsealedEpoch, loss};
use crate::format::{ChunkId, Footer};
use crate::quorum::{FencedBy, SealError, TooFewZones, Wal};

/// What a recovery found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Recovered {
    /// The first free slot of the current epoch, behind what was adopted into it.
    pub next_slot: ChunkSeq,
    /// Size of the chunks that were visited.
    pub bytes: u64,
    pub chunks: u64,
}

/// Why a recovery cannot go on, however long it waits. The epoch has to be given up, because its first slots may be in
/// use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The channel has a later epoch.
    #[error("fenced: {0}")]
    Fenced(String),
    /// The history breaks the rules, or too many zones were replaced.
    #[error("invalid: {0}")]
    Invalid(String),
    /// What is stored does not follow the rules, or a later release wrote it.
    #[error("corrupt: {0}")]
    Corrupt(String),
    /// The store has lost an acknowledged chunk. All chunks before it were visited, and no end is recorded.
    #[error("the store has lost an acknowledged chunk")]
    ChunkLost,
}

impl From<TooFewZones> for RecoveryError {
    fn from(error: TooFewZones) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<SealError> for RecoveryError {
    fn from(error: SealError) -> Self {
        match error {
            SealError::TooFewZones(error) => error.into(),
            SealError::LaterRelease(_) => Self::Corrupt(error.to_string()),
        }
    }
}

impl From<FencedBy> for RecoveryError {
    fn from(by: FencedBy) -> Self {
        match by {
            FencedBy::Object(header) => {
                Self::Fenced(format!("{} holds {:?}", header.meta.id, header.meta.kind))
            }
            FencedBy::Unreadable(why) => Self::Corrupt(why),
        }
    }
}

/// Ends all earlier epochs of a channel and shows its chunks from the checkpoint on to `visit`: each exactly once and
/// in order, adopted ones under their new id.
///
/// When it returns `Ok`, every epoch before `history.current` has a recorded end. Everything that was ever acknowledged
/// behind the checkpoint has been visited and is durable. Zones and a judge that do not answer are waited for without
/// limit: drop the future to give up. `nonce` is that of the current epoch's writer.
///
/// Call it once for each epoch. After an error or a drop some of the epoch's slots may have copies of ours, and the
/// channel needs a new epoch. Seals and copies left behind do no harm.
pub async fn recover(
    wal: &Wal,
    history: &ChannelHistory,
    judge: &dyn Judge,
    nonce: Nonce,
    visit: impl FnMut(ChunkId, &Arc<Footer>) + Send,
) -> Result<Recovered, RecoveryError> {
    history.check()?;
    let mut gens = history.gens.clone();
    let mut own = wal.gens();
    gens.sort();
    own.sort();
    if gens != own {
        return Err(RecoveryError::Invalid(
            "the current epoch uses a different set of zones".into(),
        ));
    }
    let recovered = Recovered {
        next_slot: ChunkSeq(history.adopted_by_current()),
        bytes: 0,
        chunks: 0,
    };
    let rng = Mutex::new(wal.rng(history.channel, history.current));
    Recovery {
        wal,
        history,
        judge,
        nonce,
        visit: Mutex::new(visit),
        recovered,
        rng,
    }
    .run()
    .await
}

/// One recovery under way.
pub(super) struct Recovery<'a, V> {
    pub(super) wal: &'a Wal,
    pub(super) history: &'a ChannelHistory,
    judge: &'a dyn Judge,
    pub(super) nonce: Nonce,
    /// Never locked. The mutex makes it sound to share `self` among reads although `visit` is not `Sync`.
    visit: Mutex<V>,
    recovered: Recovered,
    rng: Mutex<SmallRng>,
}

impl<V: FnMut(ChunkId, &Arc<Footer>) + Send> Recovery<'_, V> {
    async fn run(mut self) -> Result<Recovered, RecoveryError> {
        let history = self.history;
        for sealed in &history.sealed {
            if sealed.epoch >= history.checkpoint.0 && !planted(Bug::SealedNotReplayed) {
                self.replay(sealed.epoch, history.start(sealed.epoch), sealed.end.0)
                    .await?;
            }
        }
        let adopted_before = self.recovered.next_slot.0;
        for unsealed in &history.unsealed {
            self.end_epoch(unsealed).await?;
        }
        // Adopted by a verdict that was recorded before this call.
        self.replay(history.current, 0, adopted_before).await?;
        Ok(self.recovered)
    }

    /// Ends the oldest epoch without a recorded end.
    async fn end_epoch(&mut self, unsealed: &UnsealedEpoch) -> Result<(), RecoveryError> {
        let epoch = unsealed.epoch;
        if unsealed.activated {
            return self.decide(unsealed).await;
        }
        // Never active: it has exactly the slots that a verdict proved, and is not read if there are none.
        let end = unsealed.adopted.unwrap_or(0);
        self.commit(epoch, end, 0).await?;
        self.replay(epoch, self.history.start(epoch), end).await
    }

    /// Finds the end of an epoch that was active, adopts what is uncertain, and shows its chunks once the end is
    /// recorded.
    async fn decide(&mut self, unsealed: &UnsealedEpoch) -> Result<(), RecoveryError> {
        let epoch = unsealed.epoch;
        let Walked {
            start,
            mut slots,
            behind,
        } = self.walk(unsealed).await?;
        if start + slots.len() as u64 == unsealed.adopted.unwrap_or(0) {
            tracing::warn!(
                channel = %self.history.channel,
                %epoch,
                "a previously active epoch has no chunks, not even its claim: either its owner stopped \
                 before serving, or the store has lost chunks"
            );
        }
        let end = self.id(epoch, start + slots.len() as u64);
        if !self.judge.accepts_loss() && loss::is_proven(self.wal, end, &behind).await {
            for (slot, found) in (start..).zip(&slots) {
                self.visit(self.id(epoch, slot), &found.index);
            }
            return Err(RecoveryError::ChunkLost);
        }
        let kept = slots
            .iter()
            .position(|slot| !slot.at_quorum)
            .unwrap_or(slots.len());
        if kept > 0 && kept == slots.len() && planted(Bug::EndOneEarly) {
            slots.pop();
        }
        let kept = kept.min(slots.len());
        let mut rest = slots.split_off(kept);
        if planted(Bug::AdoptNothing) {
            rest.clear();
        }
        if planted(Bug::AdoptOnlyFirst) {
            rest.truncate(1);
        }
        if planted(Bug::AdoptOnlyLast) {
            rest.drain(..rest.len().saturating_sub(1));
        }
        let adopted = self.adopt(epoch, start + kept as u64, rest).await?;
        self.commit(epoch, start + kept as u64, adopted.len() as u64)
            .await?;
        // Not before the verdict: to an owner that was replaced, the chunks that its successor has flushed look lost.
        if !behind.is_empty() {
            tokio::spawn(loss::report(self.wal.clone(), end, behind));
        }
        for (slot, found) in (start..).zip(&slots) {
            self.visit(self.id(epoch, slot), &found.index);
        }
        for (slot, index) in (0..).zip(&adopted) {
            self.visit(self.id(self.history.current, slot), index);
        }
        Ok(())
    }

    /// Has the judge record an end. When this returns `Ok`, it did.
    async fn commit(&self, epoch: Epoch, end: u64, adopted: u64) -> Result<(), RecoveryError> {
        let (channel, by) = (self.history.channel, self.history.current);
        let ours = SealedEpoch {
            epoch,
            end: ChunkSeq(end),
            by,
            adopted,
        };
        let mut attempt = 0;
        loop {
            match self.judge.seal_epoch(channel, epoch, ours.end, by, adopted).await {
                Ok(recorded) if recorded == ours.end => break,
                Ok(recorded) => {
                    return Err(RecoveryError::Corrupt(format!(
                        "proposed epoch end {end} conflicts with recorded end {recorded}"
                    )));
                }
                Err(error) => {
                    tracing::debug!(%channel, %epoch, %error, "the epoch's seal is not committed yet; retrying");
                    match self.recorded(epoch, &error).await? {
                        Some(recorded) if recorded == ours => break,
                        Some(recorded) => {
                            return Err(RecoveryError::Fenced(format!(
                                "epoch {epoch} was sealed by {}",
                                recorded.by
                            )));
                        }
                        None => {}
                    }
                }
            }
            attempt += 1;
            self.pause(attempt).await;
        }
        tracing::info!(%channel, %epoch, end, by = %by, adopted, "epoch sealed");
        Ok(())
    }

    /// Asks what became of a proposal that failed with `error`. `None`: it was not recorded, so propose the same again.
    async fn recorded(&self, epoch: Epoch, error: &JudgeError) -> Result<Option<SealedEpoch>, RecoveryError> {
        let mut attempt = 0;
        loop {
            match self.judge.verdict(self.history.channel, epoch).await {
                Ok(None) => match error {
                    JudgeError::Refused(why) => return Err(RecoveryError::Fenced(why.clone())),
                    JudgeError::Retry(_) => return Ok(None),
                },
                Ok(recorded) => return Ok(recorded),
                Err(JudgeError::Refused(why)) => return Err(RecoveryError::Fenced(why)),
                Err(JudgeError::Retry(_)) => {}
            }
            attempt += 1;
            self.pause(attempt).await;
        }
    }

    pub(super) fn visit(&mut self, id: ChunkId, index: &Arc<Footer>) {
        self.recovered.chunks += 1;
        self.recovered.bytes += index.len;
        let visit = self.visit.get_mut();
        visit(id, index);
    }

    pub(super) fn adopted_into(&mut self, next_slot: u64) {
        self.recovered.next_slot = ChunkSeq(next_slot);
    }

    pub(super) fn next_slot(&self) -> ChunkSeq {
        self.recovered.next_slot
    }
}

impl<V> Recovery<'_, V> {
    pub(super) fn id(&self, epoch: Epoch, slot: u64) -> ChunkId {
        ChunkId::new(self.history.channel, epoch, ChunkSeq(slot))
    }

    pub(super) async fn pause(&self, attempt: u32) {
        let wait: Duration = {
            let mut rng = self.rng.lock();
            self.wal.options().backoff(attempt, &mut *rng)
        };
        tokio::time::sleep(wait).await;
    }
}
