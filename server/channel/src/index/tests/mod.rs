mod after;

use millrace_api::id::{ChunkSeq, Epoch};
use proptest::prelude::*;

use super::*;

fn chunk(slot: u64) -> LogPosition {
    LogPosition {
        epoch: Epoch(1),
        slot: ChunkSeq(slot),
    }
}

proptest! {
    #[test]
    fn seek_never_starts_behind_the_record_and_memory_is_bounded(
        runs in prop::collection::vec((1u64..5, 0u64..3), 1..2_000),
        probe in any::<prop::sample::Index>(),
    ) {
        let mut index = SlotIndex::default();
        let (mut seq_num, mut timestamp) = (0, 0);
        let mut records = vec![];
        for (slot, (count, later)) in runs.iter().enumerate() {
            timestamp += later;
            index.note(StreamPosition::new(seq_num, timestamp), chunk(slot as u64));
            records.extend((0..*count).map(|i| (seq_num + i, timestamp, slot as u64)));
            seq_num += count;
        }
        prop_assert!(index.entries.len() <= ENTRIES_MAX);
        let (seq_num, timestamp, slot) = records[probe.index(records.len())];
        prop_assert!(index.seek(Seek::SeqNum(seq_num)).unwrap() <= chunk(slot));
        let first = records.iter().find(|r| r.1 >= timestamp).unwrap();
        prop_assert!(index.seek(Seek::Timestamp(timestamp)).unwrap() <= chunk(first.2));
        // Once everything before the record's chunk is released, it is still found, and nothing released is.
        index.release(chunk(slot));
        prop_assert_eq!(index.seek(Seek::SeqNum(seq_num)).unwrap(), chunk(slot));
        prop_assert!(index.seek(Seek::Timestamp(timestamp)).unwrap() >= chunk(slot));
    }
}

#[test]
fn without_thinning_seek_is_exact() {
    let mut index = SlotIndex::default();
    assert_eq!(index.seek(Seek::SeqNum(0)), None);
    for slot in 0..10 {
        index.note(StreamPosition::new(slot * 10, slot), chunk(slot));
    }
    assert_eq!(index.seek(Seek::SeqNum(29)), Some(chunk(2)));
    assert_eq!(index.seek(Seek::SeqNum(30)), Some(chunk(3)));
    assert_eq!(index.seek(Seek::Timestamp(3)), Some(chunk(2)));
}
