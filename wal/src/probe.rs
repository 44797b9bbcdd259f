//! Decides whether a stored copy of a chunk or segment object is intact, and replaces one that is not.
//!
//! Verification, repair, backups and forced recovery share these checks. Each chooses its own retry policy, and what a
//! missing copy means. A takeover reads through the [quorum](crate::quorum) instead.

use bytes::Bytes;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};

use crate::deletion::Proof;
use crate::format::{ChunkId, DecodedChunk, FormatError, decode_chunk};
use crate::segment::{Manifest, SegmentFooter, verify_object};
use crate::zone::{Payload, ReadRange, StoreError, StoreHandle};

/// The copy of an object in one store.
#[derive(Debug)]
pub enum CopyState<T> {
    Intact(T),
    Absent,
    Damaged(Damage),
}

#[derive(Debug, thiserror::Error)]
pub enum Damage {
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error("{0}")]
    Other(String),
}

impl CopyState<Bytes> {
    /// The state as far as the store can tell: some stores check what they read.
    pub fn of_read(read: Result<Option<Bytes>, StoreError>) -> Result<Self, StoreError> {
        match read {
            Ok(bytes) => Ok(bytes.map_or(Self::Absent, Self::Intact)),
            Err(StoreError::Corrupt(why)) => Ok(Self::Damaged(Damage::Other(why))),
            Err(error) => Err(error),
        }
    }

    /// Checks the bytes, if there are any. This takes milliseconds for a large object.
    pub fn check<T>(self, check: impl FnOnce(Bytes) -> Result<T, Damage>) -> CopyState<T> {
        match self {
            Self::Intact(bytes) => check(bytes).map_or_else(CopyState::Damaged, CopyState::Intact),
            Self::Absent => CopyState::Absent,
            Self::Damaged(damage) => CopyState::Damaged(damage),
        }
    }
}

/// Reads a whole copy, which the caller still has to [check](CopyState::check).
pub async fn read(store: StoreHandle<'_>, key: &str) -> Result<CopyState<Bytes>, StoreError> {
    CopyState::of_read(store.get(key, ReadRange::Full).await)
}

/// Reads and checks a whole copy, for a caller that gives up the records of a damaged one. It reads such a copy a second
/// time, because the bytes may have been cut or changed on their way.
pub async fn read_twice_if_damaged<T>(
    store: StoreHandle<'_>,
    key: &str,
    check: impl Fn(Bytes) -> Result<T, Damage>,
) -> Result<CopyState<T>, StoreError> {
    let first = read(store, key).await?.check(&check);
    if !matches!(first, CopyState::Damaged(_)) {
        return Ok(first);
    }
    drop(first);
    Ok(read(store, key).await?.check(check))
}

/// Checks a chunk or a seal.
pub fn check_chunk(id: ChunkId, bytes: Bytes) -> Result<DecodedChunk, Damage> {
    let chunk = decode_chunk(bytes)?;
    match chunk.meta().id {
        found if found == id => Ok(chunk),
        found => Err(Damage::Other(format!(
            "its header identifies it as chunk {found}"
        ))),
    }
}

/// Checks a segment object with records.
pub fn check_segment(id: SegmentObjectId, bytes: &Bytes) -> Result<SegmentFooter, Damage> {
    let footer = verify_object(bytes)?;
    check_id(id, footer.id).map(|()| footer)
}

pub fn check_manifest(id: SegmentObjectId, bytes: &[u8]) -> Result<Manifest, Damage> {
    let manifest = Manifest::decode(bytes)?;
    check_id(id, manifest.id).map(|()| manifest)
}

/// Checks a segment object or a manifest, whichever the ID names.
pub fn check_object(id: SegmentObjectId, bytes: &Bytes) -> Result<(), Damage> {
    match id.origin {
        SegmentOrigin::Index => check_manifest(id, bytes).map(drop),
        SegmentOrigin::Flush | SegmentOrigin::Merge => check_segment(id, bytes).map(drop),
    }
}

fn check_id(id: SegmentObjectId, found: SegmentObjectId) -> Result<(), Damage> {
    if found != id {
        return Err(Damage::Other(format!(
            "its key holds a different object: {found}"
        )));
    }
    Ok(())
}

/// What is wrong with a copy that is to be healed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    Absent,
    Damaged,
}

/// Stores the checked bytes of another copy. A damaged copy is deleted first, so the caller must know that nobody draws
/// a conclusion from its absence, as a takeover does in an epoch without a recorded end.
pub async fn heal(
    store: StoreHandle<'_>,
    key: &str,
    defect: Defect,
    intact: Bytes,
) -> Result<(), StoreError> {
    if defect == Defect::Damaged {
        store.delete(key, Proof::Damaged).await?;
    }
    store.upload(key, &Payload::from(intact)).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::zone::{MemoryStore, ZoneStore};

    #[tokio::test]
    async fn a_copy_is_damaged_only_if_two_reads_fail_the_check() {
        let store: &dyn ZoneStore = &MemoryStore::new();
        store.upload("a", &Bytes::from("x").into()).await.unwrap();
        for (bad_reads, is_intact) in [(1, true), (2, false)] {
            let reads = Cell::new(0);
            let check = |_| {
                if reads.replace(reads.get() + 1) < bad_reads {
                    return Err(Damage::Other("cut".into()));
                }
                Ok(())
            };
            let copy = read_twice_if_damaged(store.once(), "a", check).await.unwrap();
            assert_eq!(matches!(copy, CopyState::Intact(())), is_intact);
        }
    }
}
