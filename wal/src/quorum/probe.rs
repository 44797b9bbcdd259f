//! Whether each zone takes objects, for people who look after it.

use bytes::Bytes;
use futures::future::join_all;

use super::Wal;
use super::health::Admission;
use crate::zone::{Payload, ZoneStore, with_timeout};
use crate::{DeadKey, Proof};

/// As large as a small chunk: a store that is almost full may still take less.
const PROBE_BYTES: usize = 64 << 10;

impl Wal {
    /// What the last creates in each zone failed with; `None` for a zone that takes them.
    pub fn refusals(&self) -> Vec<Option<String>> {
        let zones = self.inner.zones.iter();
        zones.map(|zone| zone.health.refusal()).collect()
    }

    /// Asks every zone that refused the last creates, and was not asked since, whether it takes them again. Chunks find
    /// out by themselves, but there may be none. The object is deleted at once. `nonce` is a random number that this
    /// process always uses, so that a store which loses answers keeps no more than one such object.
    pub async fn ask_again(&self, nonce: u128) {
        for zone in &self.inner.zones {
            if let Some(admission) = zone.health.admit_unasked() {
                self.ask(&*zone.store, admission, nonce).await;
            }
        }
    }

    /// The same for the zones that are not known to refuse, when there is reason to doubt them.
    pub async fn probe(&self, nonce: u128) {
        let zones = self.inner.zones.iter().filter(|zone| !zone.health.failing());
        join_all(zones.map(async |zone| self.ask(&*zone.store, zone.health.admit().await, nonce).await))
            .await;
    }

    /// Whether too many zones fail for any chunk to become durable. A full zone does not count: it still serves reads and
    /// deletes, and is as full for every other node.
    pub fn is_down(&self) -> bool {
        let zones = self.inner.zones.iter();
        zones.filter(|zone| !zone.health.is_down()).count() < self.quorum()
    }

    async fn ask(&self, store: &dyn ZoneStore, admission: Admission<'_>, nonce: u128) {
        let key = format!("probe/{nonce:032x}");
        let limit = self.inner.options.create_timeout;
        let payload = Payload::from(Bytes::from_static(&[0; PROBE_BYTES]));
        match with_timeout(limit, store.create(&key, &payload)).await {
            // Or it exists, from an attempt whose answer was lost.
            Ok(_) => admission.answered(),
            Err(error) => admission.failed(&error),
        }
        // If this fails, the next attempt deletes it, or the object stays: nothing reads it.
        let delete = async { store.delete(&DeadKey::new(&key, Proof::Temporary)?).await };
        let _ = with_timeout(limit, delete).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millrace_api::id::{ChannelId, ChunkSeq, Epoch, Nonce};
    use tokio::time::sleep;

    use super::super::tests::{Cell, batch};
    use crate::fault::Cut;

    #[tokio::test(start_paused = true)]
    async fn a_zone_that_refused_chunks_is_asked_again_when_there_are_none() {
        let cell = Cell::new(3, 2);
        let (mut writer, mut events) = cell.wal.writer(ChannelId(1), Epoch(3), Nonce(7), ChunkSeq(0));
        assert_eq!(cell.wal.refusals(), [None, None, None]);
        cell.faults[1].cut(Cut::Refusing);
        for slot in 0..4 {
            writer.submit(batch(slot));
            while writer.durable_end().0 <= slot {
                events.recv().await.expect("the writer lives");
            }
            sleep(Duration::from_secs(1)).await;
        }
        // Longer than anybody tries to give it what it lacks.
        sleep(Duration::from_secs(60)).await;
        let refusals = cell.wal.refusals();
        assert!(
            refusals[1].as_ref().is_some_and(|why| !why.is_empty()),
            "{refusals:?}"
        );
        assert_eq!((&refusals[0], &refusals[2]), (&None, &None));

        cell.wal.ask_again(9).await;
        assert!(cell.wal.refusals()[1].is_some(), "it still refuses");
        cell.faults[1].cut(Cut::Off);
        cell.wal.ask_again(9).await;
        assert!(cell.wal.refusals()[1].is_some(), "it was asked a moment ago");
        sleep(Duration::from_secs(10)).await;
        let before: Vec<_> = cell.memory.iter().map(|zone| zone.object_count()).collect();
        cell.wal.ask_again(9).await;
        assert_eq!(cell.wal.refusals(), [None, None, None]);
        let after: Vec<_> = cell.memory.iter().map(|zone| zone.object_count()).collect();
        assert_eq!(after, before, "nothing is left of it");
    }
}
