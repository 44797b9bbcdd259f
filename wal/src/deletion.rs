//! The gate that every deletion of an object passes.
//!
//! [`ZoneStore::delete`](crate::ZoneStore::delete) takes a [`DeadKey`], and only [`DeadKey::new`] makes one. It refuses a
//! [`Proof`] that is meant for another kind of object, so that code which cleans up probes or old backups cannot delete
//! records. The evidence itself is gathered by the caller.

use std::fmt;
use std::ops::Deref;

use millrace_api::segment::SegmentObjectId;

use crate::format::ChunkId;
use crate::marker::MARKER_KEY;
use crate::zone::StoreError;

/// The reason why nothing can need an object any more.
#[derive(Debug, Clone, Copy)]
pub enum Proof {
    /// A chunk before a committed checkpoint.
    Flushed(Claimed),
    /// A segment object that the metadata lists as dead.
    Released(Claimed),
    /// A chunk or segment object that can never be committed, according to metadata that was read after its listing.
    Orphaned(Claimed),
    /// A damaged chunk or segment object whose replacement is at hand and durable elsewhere.
    Damaged,
    /// A claim, a metadata object or a backup file that has a durable successor.
    Superseded,
    /// An expired backup's manifest, or a file that no remaining backup names.
    Pruned,
    /// Written by a restore or a first start that never completed.
    Unfinished,
    /// A probe, or a notice between processes. It holds no data.
    Temporary,
    /// A copy that was set aside, or a note about one, which an operator has asked to delete.
    Discarded,
    /// The node that sent the request has passed this gate.
    Forwarded,
}

/// A recent [claim](crate::claim) is in the store, so older copies of the data directory, which could still need the
/// object, refuse to start.
#[derive(Debug, Clone, Copy)]
pub struct Claimed(());

impl Claimed {
    /// Only for the code that renews claims.
    pub fn after_renewal() -> Self {
        Self(())
    }
}

/// The key of an object that may be deleted.
#[derive(Debug, Clone)]
pub struct DeadKey(String);

impl DeadKey {
    /// Fails if the proof does not apply to this kind of object, which is a bug in the caller.
    pub fn new(key: &str, proof: Proof) -> Result<Self, StoreError> {
        let is_chunk = ChunkId::parse(key).is_some();
        let is_segment = key.parse::<SegmentObjectId>().is_ok();
        let applies = match proof {
            Proof::Flushed(_) => is_chunk,
            Proof::Released(_) => is_segment,
            Proof::Orphaned(_) | Proof::Damaged => is_chunk || is_segment,
            Proof::Superseded | Proof::Pruned | Proof::Temporary | Proof::Discarded => {
                !is_chunk && !is_segment && key != MARKER_KEY
            }
            Proof::Unfinished => !is_chunk,
            Proof::Forwarded => true,
        };
        if !applies {
            return Err(StoreError::Invalid(format!(
                "refusing to delete {key}: the proof {proof:?} does not apply to it; report this as a bug"
            )));
        }
        tracing::trace!(key, ?proof, "deleting an object");
        Ok(Self(key.to_owned()))
    }
}

/// Lets a test lose any object.
#[cfg(any(test, feature = "testing"))]
pub fn unproven(key: &str) -> DeadKey {
    DeadKey(key.to_owned())
}

impl Deref for DeadKey {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DeadKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChannelId, ChunkSeq, Epoch, FlushSeq};
    use millrace_api::segment::SegmentOrigin;

    use super::*;

    #[test]
    fn each_proof_applies_only_to_its_kinds_of_objects() {
        let (channel, epoch) = (ChannelId(1), Epoch(2));
        let segment = SegmentObjectId {
            channel,
            epoch,
            origin: SegmentOrigin::Index,
            seq: FlushSeq(3),
            part: 0,
        };
        let chunk = ChunkId::new(channel, epoch, ChunkSeq(3)).key();
        let keys = [chunk.as_str(), &segment.to_string(), MARKER_KEY, "probe/1"];
        for (proof, expected) in [
            (Proof::Flushed(Claimed(())), [true, false, false, false]),
            (Proof::Released(Claimed(())), [false, true, false, false]),
            (Proof::Orphaned(Claimed(())), [true, true, false, false]),
            (Proof::Damaged, [true, true, false, false]),
            (Proof::Superseded, [false, false, false, true]),
            (Proof::Pruned, [false, false, false, true]),
            (Proof::Temporary, [false, false, false, true]),
            (Proof::Discarded, [false, false, false, true]),
            (Proof::Unfinished, [false, true, true, true]),
            (Proof::Forwarded, [true; 4]),
        ] {
            assert_eq!(
                keys.map(|key| DeadKey::new(key, proof).is_ok()),
                expected,
                "{proof:?}"
            );
        }
    }
}
