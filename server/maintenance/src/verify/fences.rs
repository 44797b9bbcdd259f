//! Checks what keeps processes out: the seals behind ended epochs, the markers of stores, and the claims of nodes. A
//! damaged seal still works. An unreadable marker or newest claim also keeps out the processes that may go on.

use millrace_api::id::{ChunkSeq, Epoch};
use millrace_metadata::query::{EpochState, NodeRecord};
use millrace_server_stores::cell::{Area, ObjectPath};
use millrace_wal::marker::MARKER_KEY;
use millrace_wal::probe::CopyState;
use millrace_wal::{ChunkId, Claim, Marker, ReadRange, StoreError, Zone, read_marker};

use super::outages::CheckedCell;
use super::wal::{probe_slot, unknown_zones};
use super::{Broken, Promise, Report, Verify, VerifyError};

impl Verify {
    pub(super) async fn fences(&self, report: &mut Report) -> Result<(), VerifyError> {
        self.cell.linearize().await?;
        for channel in self.cell.meta.state().channels()? {
            for (epoch, state) in &channel.epochs {
                if let Some(slot) = sealed_slot(*epoch, state) {
                    let id = ChunkId::new(channel.channel, *epoch, slot);
                    report.broken(seal(&self.cell, id, state).await?).await?;
                }
            }
        }
        let cell = self.cell.meta.state().cell_id()?.unwrap_or_default();
        let mut nodes = self.cell.meta.state().nodes()?;
        nodes.retain(|node| !node.is_transient());
        for (number, zone) in self.cell.zones() {
            let area = Area::Wal { zone: number };
            let check = marker_and_claims(area, &zone, cell, &nodes);
            let broken = match self.cell.outages.ask(area, check).await {
                Err(error) if area.is_one_of_several() => {
                    let key = MARKER_KEY.into();
                    vec![Broken::new(Promise::Copied, ObjectPath { area, key }, error)]
                }
                broken => broken?,
            };
            report.broken(broken).await?;
        }
        Ok(())
    }
}

/// The slot where a recovery has sealed the epoch: behind all chunks that it found, adopted ones included. There is no
/// seal if the owner ended its own epoch, or if the epoch was never active.
fn sealed_slot(epoch: Epoch, state: &EpochState) -> Option<ChunkSeq> {
    let seal = state.seal.filter(|seal| state.activated && seal.by != epoch)?;
    Some(ChunkSeq(seal.end.0 + seal.adopted))
}

/// A seal may be missing in some replica stores, but not in so many that a chunk could become durable in its place.
async fn seal(cell: &CheckedCell, id: ChunkId, epoch: &EpochState) -> Result<Vec<Broken>, VerifyError> {
    let (areas, quorum) = cell.copies(id.channel).map_err(unknown_zones)?;
    let mut copies = Vec::new();
    for area in areas {
        let place = ObjectPath { area, key: id.key() };
        copies.push((probe_slot(cell, &place, id).await?, place));
    }
    // Read last: a store that was replaced meanwhile never had the seal.
    let wal = cell.wals.of_channel(id.channel).map_err(unknown_zones)?;
    let copies = copies.into_iter().zip(wal.gens());
    let (mut broken, mut open) = (Vec::new(), 0);
    for ((copy, place), _) in copies.filter(|(_, zone_gen)| epoch.gens.contains(zone_gen)) {
        match copy {
            Ok(CopyState::Intact((kind, _))) if kind.is_seal() => {}
            Ok(CopyState::Absent | CopyState::Intact(_)) => open += 1,
            Ok(CopyState::Damaged(why)) => broken.push(Broken::new(Promise::Whole, place, why)),
            Err(error) => broken.push(Broken::new(Promise::Copied, place, error)),
        }
    }
    if open >= quorum {
        let why = "the seal that ended the epoch is missing";
        broken.push(Broken::new(Promise::Present, id.key(), why));
    }
    Ok(broken)
}

/// A node need not have a claim yet: it makes the first one before it owns a channel.
async fn marker_and_claims(
    area: Area,
    zone: &Zone,
    cell: u128,
    nodes: &[NodeRecord],
) -> Result<Vec<Broken>, StoreError> {
    let mut broken = Vec::new();
    let mut found = |promise, key: &str, why: &str| {
        let key = key.to_owned();
        broken.push(Broken::new(promise, ObjectPath { area, key }, why));
    };
    let zone_gen = zone.zone_gen;
    match zone.store.retrying().run(read_marker).await {
        Ok(Some(marker)) if marker == (Marker { cell, zone_gen }) => {}
        Ok(Some(_)) => found(Promise::Agreed, MARKER_KEY, "the marker belongs to another store"),
        Ok(None) => found(Promise::Present, MARKER_KEY, "the store has no marker"),
        Err(StoreError::Corrupt(why)) => found(Promise::Whole, MARKER_KEY, &why),
        Err(error) => return Err(error),
    }
    for node in nodes {
        let prefix = Claim::prefix(node.node);
        let keys = zone.store.retrying().list(&prefix, None, usize::MAX).await?;
        let Some(newest) = keys.last() else { continue };
        let read = zone.store.retrying().get(newest, ReadRange::Full).await;
        match read.and_then(|bytes| bytes.map(|bytes| Claim::decode(&bytes)).transpose()) {
            // A newer claim has replaced it.
            Ok(None) => {}
            Ok(Some(claim)) if claim.key() == *newest => {}
            Ok(Some(_)) => found(Promise::Whole, newest, "its key holds a different claim"),
            Err(StoreError::Corrupt(why)) => found(Promise::Whole, newest, &why),
            Err(error) => return Err(error),
        }
    }
    Ok(broken)
}
