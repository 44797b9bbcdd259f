//! Checks the chunks that a replay would read: those from the checkpoint of each channel on.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_api::id::ChunkSeq;
use millrace_metadata::query::ChannelRecord;
use millrace_server_channel::wals::NoWal;
use millrace_server_stores::cell::{Area, ObjectPath};
use millrace_wal::format::CHUNK_LEN_MAX;
use millrace_wal::probe::{CopyState, check_chunk};
use millrace_wal::{ChunkId, ChunkKind, StoreError};

use super::copies::Copies;
use super::outages::CheckedCell;
use super::source::{Probed, Source};
use super::{Broken, Findings, Phase, Progress, Promise, Report, Verify, VerifyError};

/// Chunks that are read at a time.
const READS: usize = 4;

impl Verify {
    pub(super) async fn chunks(&self, report: &mut Report) -> Result<(), VerifyError> {
        self.cell.linearize().await?;
        let channels = self.cell.meta.state().channels()?;
        let expected = channels.iter().flat_map(ChannelRecord::expected_chunks);
        let total: u64 = expected.map(|(_, _, slots)| slots.count() as u64).sum();
        report
            .progress(Progress {
                phase: Phase::Chunks,
                done: 0,
                total: Some(total),
            })
            .await?;
        for channel in &channels {
            let epochs: Vec<_> = channel.expected_chunks().collect();
            let id = |epoch, slot| ChunkId::new(channel.channel, epoch, ChunkSeq(slot));
            for (epoch, _, slots) in epochs.clone() {
                let checks =
                    stream::iter(slots).map(|slot| in_history(&self.cell, id(epoch, slot), self.repair));
                self.collect(report, checks.buffer_unordered(READS), Some(total))
                    .await?;
            }
            for (epoch, state, slots) in epochs {
                if state.seal.is_none() {
                    self.listed(report, id(epoch, slots.start.max(slots.end))).await?;
                }
            }
        }
        Ok(())
    }

    /// Slots of an epoch without a recorded end, from this one on: every chunk that is there is undamaged.
    async fn listed(&self, report: &mut Report, from: ChunkId) -> Result<(), VerifyError> {
        let before = from.slot.0.checked_sub(1).map(ChunkSeq);
        let before = before.map(|slot| ChunkId { slot, ..from }.key());
        for area in self.cell.copies(from.channel).map_err(unknown_zones)?.0 {
            let prefix = ChunkId::epoch_prefix(from.channel, from.epoch);
            let store = self.cell.store(area)?;
            let mut pages = store.retrying().pages(&prefix, before.clone());
            loop {
                let page = match self.cell.outages.ask(area, pages.next_page()).await {
                    Err(error) if area.is_one_of_several() => {
                        let place = ObjectPath {
                            area,
                            key: prefix.clone(),
                        };
                        report
                            .broken([Broken::new(Promise::Copied, place, error)])
                            .await?;
                        break;
                    }
                    page => page?,
                };
                let Some(page) = page else { break };
                // Keys of another shape are reported by a sweep.
                let ids: BTreeSet<ChunkId> = page.iter().filter_map(|key| ChunkId::parse(key)).collect();
                let seen = stream::iter(ids)
                    .map(|id| was_listed(&self.cell, area, id))
                    .buffer_unordered(READS);
                self.collect(report, seen, None).await?;
            }
        }
        Ok(())
    }

    async fn collect(
        &self,
        report: &mut Report,
        seen: impl stream::Stream<Item = Result<Findings, VerifyError>>,
        total: Option<u64>,
    ) -> Result<(), VerifyError> {
        futures::pin_mut!(seen);
        while let Some(seen) = seen.try_next().await? {
            report.checked.chunks += 1;
            report.checked.chunk_bytes += seen.bytes;
            report.add(seen).await?;
            let progress = Progress {
                phase: Phase::Chunks,
                done: report.checked.chunks,
                total: total.filter(|total| report.checked.chunks <= *total),
            };
            report.progress(progress).await?;
        }
        Ok(())
    }
}

pub(super) fn unknown_zones(error: NoWal) -> VerifyError {
    VerifyError::Store(StoreError::Retry(error.to_string()))
}

/// Checks a slot that must hold a chunk in a quorum of the stores.
async fn in_history(cell: &CheckedCell, id: ChunkId, repair: bool) -> Result<Findings, VerifyError> {
    let (areas, quorum) = cell.copies(id.channel).map_err(unknown_zones)?;
    let (mut copies, mut seals) = (Copies::default(), Vec::new());
    for area in areas {
        let place = ObjectPath { area, key: id.key() };
        match probe_slot(cell, &place, id).await? {
            Ok(CopyState::Intact((kind, _))) if kind.is_seal() => seals.push(place),
            probed => _ = copies.add(place, probed),
        }
    }
    // A takeover may have put a seal beside a quorum of chunks that it then found.
    if copies.intact < quorum {
        for place in seals {
            let why = "found a seal where the metadata expects a chunk";
            copies.add_lasting(Broken::new(Promise::Agreed, place, why));
        }
    }
    if copies.intact >= quorum || copies.findings.broken.is_empty() {
        copies.report_absent(&id.key(), quorum);
    }
    if !copies.findings.broken.is_empty() && released(cell, id).await? {
        copies.findings.broken.clear();
    } else if repair {
        // The metadata records the epoch's end or the slot's adoption, so no takeover seals what is missing there.
        copies.heal(cell).await;
    }
    Ok(copies.findings)
}

async fn was_listed(cell: &CheckedCell, area: Area, id: ChunkId) -> Result<Findings, VerifyError> {
    let (place, mut copies) = (ObjectPath { area, key: id.key() }, Copies::default());
    match probe_slot(cell, &place, id).await? {
        Ok(CopyState::Intact((kind, _))) if kind.is_seal() => {}
        Ok(CopyState::Absent) => {
            let why = "listed by the store, but missing when read";
            copies.add_lasting(Broken::new(Promise::Present, place, why));
        }
        probed => _ = copies.add(place, probed),
    }
    if !copies.findings.broken.is_empty() && released(cell, id).await? {
        copies.findings.broken.clear();
    }
    Ok(copies.findings)
}

pub(super) async fn probe_slot(
    cell: &CheckedCell,
    place: &ObjectPath,
    id: ChunkId,
) -> Result<Probed<ChunkKind>, VerifyError> {
    let check = move |bytes: &Bytes| Ok(check_chunk(id, bytes.clone())?.meta().kind);
    Source::Cell(cell.clone())
        .probe(place, CHUNK_LEN_MAX, check)
        .await
}

/// Whether no replay reads the slot any more, according to metadata that are newer than the look at the store.
async fn released(cell: &CheckedCell, id: ChunkId) -> Result<bool, VerifyError> {
    cell.linearize().await?;
    let channel = cell.meta.state().channel(id.channel)?;
    Ok(channel.is_none_or(|channel| channel.is_flushed(id.epoch, id.slot)))
}
