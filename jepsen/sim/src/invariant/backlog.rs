//! What a takeover would have to replay is bounded, whichever streams were flushed on their own (F1).

use std::collections::BTreeMap;

use anyhow::ensure;
use bytes::Bytes;
use millrace_metadata::query::ChannelRecord;
use millrace_wal::ChunkId;

/// Eight flushes' worth may be in segments already, and eight more may wait.
const FLUSHES_MAX: u64 = 16;
/// For what clients have in flight, and for the headers and footers of small chunks.
const BESIDES_BYTES: u64 = 256 << 10;

/// `objects` are those of one store.
pub fn check(
    channel: &ChannelRecord,
    flush_bytes: u64,
    objects: &BTreeMap<String, Bytes>,
) -> anyhow::Result<()> {
    let (id, checkpoint) = (channel.channel, channel.checkpoint);
    // Keys sort as their slots do.
    let behind = objects.range(ChunkId::new(id, checkpoint.epoch, checkpoint.slot).key()..);
    let behind = behind.take_while(|(key, _)| ChunkId::parse(key).is_some_and(|chunk| chunk.channel == id));
    let bytes: u64 = behind.map(|(_, chunk)| chunk.len() as u64).sum();
    ensure!(
        bytes <= FLUSHES_MAX * flush_bytes + BESIDES_BYTES,
        "F1: channel {id} has more than {FLUSHES_MAX} flushes of {flush_bytes} bytes behind its checkpoint"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChunkSeq, Epoch};
    use millrace_metadata::record::Slot;

    use super::*;
    use crate::invariant::replica::Replica;

    #[test]
    fn too_much_behind_the_checkpoint_is_found() {
        let mut channel = Replica::new().channel();
        let key = |slot| ChunkId::new(channel.channel, Epoch(1), ChunkSeq(slot)).key();
        let chunk = Bytes::from(vec![0; 100 << 10]);
        let objects = (0..12).map(|slot| (key(slot), chunk.clone())).collect();
        for (slot, is_bounded) in [(9, false), (10, true)] {
            channel.checkpoint = Slot {
                epoch: Epoch(1),
                slot: ChunkSeq(slot),
            };
            assert_eq!(check(&channel, 1024, &objects).is_ok(), is_bounded, "{slot}");
        }
    }
}
