//! What an owner takes for durable stays so, ends where the epoch is recorded to end, and is all that was flushed (I1,
//! I2, I5).

use std::collections::BTreeMap;

use anyhow::ensure;
use millrace_api::id::{ChannelId, ChunkSeq, Epoch};
use millrace_metadata::query::ChannelRecord;

#[derive(Default)]
pub struct Durable {
    /// By channel and epoch: the first slot that was not durable at the last look.
    ends: BTreeMap<(ChannelId, Epoch), ChunkSeq>,
}

impl Durable {
    /// `end` is what the owner of the channel's epoch says; `channel` may have been read before or after.
    pub fn check(&mut self, channel: &ChannelRecord, epoch: Epoch, end: ChunkSeq) -> anyhow::Result<()> {
        let id = channel.channel;
        let before = self.ends.insert((id, epoch), end).unwrap_or_default();
        ensure!(
            before <= end,
            "I2: epoch {epoch} of channel {id} was durable up to slot {before}, and is up to {end}"
        );
        let states = channel.epochs.iter().filter(|(known, _)| *known == epoch);
        if let Some(seal) = states.filter_map(|(_, state)| state.seal).next() {
            // Its owner may know better than the next one, who then wrote these slots again.
            let kept = seal.end.0 + seal.adopted;
            ensure!(
                end.0 <= kept,
                "I5: of epoch {epoch} of channel {id} {kept} slots were kept, and its owner has it durable up to {end}"
            );
        }
        let checkpoint = channel.checkpoint;
        ensure!(
            checkpoint.epoch != epoch || checkpoint.slot <= end,
            "I2: epoch {epoch} of channel {id} is flushed up to slot {}, and durable up to {end}",
            checkpoint.slot
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use millrace_metadata::record::{Seal, Slot};

    use super::*;
    use crate::invariant::replica::Replica;

    const EPOCH: Epoch = Epoch(1);

    fn channel() -> ChannelRecord {
        let mut replica = Replica::new();
        replica.assign(1);
        replica.channel()
    }

    #[test]
    fn what_is_durable_no_more_is_found() {
        let mut durable = Durable::default();
        let channel = channel();
        for end in [0, 3, 3, 4] {
            durable.check(&channel, EPOCH, ChunkSeq(end)).unwrap();
        }
        assert!(durable.check(&channel, EPOCH, ChunkSeq(3)).is_err());
    }

    #[test]
    fn what_is_durable_beyond_the_end_is_found() {
        let mut channel = channel();
        let (_, state) = &mut channel.epochs[0];
        state.seal = Some(Seal {
            end: ChunkSeq(5),
            by: Epoch(2),
            adopted: 2,
            log_index: 9,
        });
        let mut durable = Durable::default();
        durable.check(&channel, EPOCH, ChunkSeq(7)).unwrap();
        assert!(durable.check(&channel, EPOCH, ChunkSeq(8)).is_err());
    }

    #[test]
    fn what_is_flushed_and_not_durable_is_found() {
        let mut channel = channel();
        channel.checkpoint = Slot {
            epoch: EPOCH,
            slot: ChunkSeq(5),
        };
        let mut durable = Durable::default();
        assert!(durable.check(&channel, EPOCH, ChunkSeq(4)).is_err());
        durable.check(&channel, EPOCH, ChunkSeq(5)).unwrap();
    }
}
