//! Chooses the channel of a stream by rendezvous hashing: each stream ranks all channels in an order of its own. When a
//! channel comes or goes, only the streams that rank it first change theirs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, StreamId};
use millrace_metadata::query::ChannelRecord;

/// Metered bytes a second that any channel carries with ease.
const EASY_LOAD: u64 = 4 << 20;

/// How much the stream prefers the channel. All nodes must agree on it, so it does not change between releases.
pub fn score(stream: StreamId, channel: ChannelId) -> u64 {
    let stream = mix(stream.0 as u64) ^ (stream.0 >> 64) as u64;
    mix(stream ^ mix(u64::from(channel.0)))
}

/// The output function of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// The open channel for a stream: its first choice, or its second if the first has clearly more load.
///
/// A spare channel is chosen only if no other is served, and one that is being recovered only if none is. Channels of
/// another class count only if the class has none. `None` if no candidate has an owner.
pub(super) fn choose(
    all: &[ChannelRecord],
    class: StorageClass,
    stream: StreamId,
    spare: Option<&BTreeSet<ChannelId>>,
    loads: &BTreeMap<ChannelId, u64>,
) -> Option<ChannelId> {
    let has_own = all.iter().any(|it| it.class == class);
    let tier = |it: &ChannelRecord| {
        (
            !it.activated,
            spare.is_some_and(|spare| spare.contains(&it.channel)),
        )
    };
    let mut ranked: Vec<_> = all
        .iter()
        .filter(|it| it.phase.is_open() && it.owner.is_some() && (it.class == class || !has_own))
        .map(|it| (tier(it), Reverse(score(stream, it.channel)), it.channel))
        .collect();
    ranked.sort_unstable();
    let (best, _, first) = *ranked.first()?;
    let load = |channel: ChannelId| loads.get(&channel).copied().unwrap_or(0);
    match ranked.get(1).copied() {
        Some((tier, _, second)) if tier == best && is_overloaded(load(first), load(second)) => Some(second),
        _ => Some(first),
    }
}

/// Whether a stream is better placed elsewhere, by the metered bytes a second of both channels.
fn is_overloaded(here: u64, there: u64) -> bool {
    here > there.saturating_mul(2).saturating_add(EASY_LOAD)
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChunkSeq, Epoch, FlushSeq, Incarnation, NodeId};
    use millrace_metadata::query::{ChannelPhase, Owner, Slot};

    use super::*;

    const STREAMS: u128 = 4000;

    fn served(count: u32) -> Vec<ChannelRecord> {
        let record = |channel| ChannelRecord {
            channel: ChannelId(channel),
            class: StorageClass::Standard,
            phase: ChannelPhase::Open,
            owner: Some(Owner {
                node: NodeId(1),
                incarnation: Incarnation(1),
            }),
            epoch: Epoch(1),
            activated: true,
            sealed_through: Epoch(0),
            checkpoint: Slot {
                epoch: Epoch(1),
                slot: ChunkSeq(0),
            },
            flush_seq: FlushSeq(0),
            merge_seq: FlushSeq(0),
            pack_seq: FlushSeq(0),
            gens: Vec::new(),
            epochs: Vec::new(),
        };
        (1..=count).map(record).collect()
    }

    /// The channel of each stream; 0 for none.
    fn placed(all: &[ChannelRecord], spare: &[u32], loads: &[(u32, u64)]) -> Vec<u32> {
        let spare: BTreeSet<_> = spare.iter().copied().map(ChannelId).collect();
        let loads: BTreeMap<_, _> = loads.iter().map(|(it, load)| (ChannelId(*it), *load)).collect();
        let choose = |stream| {
            choose(
                all,
                StorageClass::Standard,
                StreamId(stream),
                Some(&spare),
                &loads,
            )
        };
        (0..STREAMS).map(|it| choose(it).map_or(0, |it| it.0)).collect()
    }

    fn used(all: &[ChannelRecord], spare: &[u32], loads: &[(u32, u64)]) -> Vec<u32> {
        let used: BTreeSet<u32> = placed(all, spare, loads).into_iter().collect();
        used.into_iter().collect()
    }

    #[test]
    fn a_new_channel_takes_its_share_and_moves_nothing_else() {
        let (before, after) = (placed(&served(7), &[], &[]), placed(&served(8), &[], &[]));
        assert!(before.iter().zip(&after).all(|(was, is)| was == is || *is == 8));
        for channel in 1..=8 {
            let share = after.iter().filter(|it| **it == channel).count();
            assert!((400..600).contains(&share), "channel {channel} has {share}");
        }
    }

    #[test]
    fn spare_channels_are_used_only_when_no_other_is_served() {
        let mut all = served(4);
        assert_eq!(used(&all, &[3, 4], &[]), [1, 2]);
        assert_eq!(used(&all, &[3, 4], &[(1, 100 << 20)]), [2]);
        assert_eq!(used(&all, &[2, 3, 4], &[(1, 100 << 20)]), [1]);
        all[0].activated = false;
        assert_eq!(used(&all, &[3, 4], &[]), [2]);
        all[1].owner = None;
        assert_eq!(used(&all, &[3, 4], &[]), [3, 4]);
        all[2].phase = ChannelPhase::Closing { pinned: false };
        all[3].owner = None;
        assert_eq!(used(&all, &[3, 4], &[]), [1], "it is about to serve");
        all[0].owner = None;
        assert_eq!(used(&all, &[3, 4], &[]), [0]);
    }

    #[test]
    fn another_class_is_used_only_if_the_own_one_has_no_channel() {
        let mut all = served(2);
        all[1].class = StorageClass::Express;
        all[0].owner = None;
        assert_eq!(used(&all, &[], &[]), [0]);
        assert_eq!(used(&all[1..], &[], &[]), [2]);
    }
}
