//! Whoever has a stream deleted knew it then. A deletion that was asked for when the name was another stream's, and is
//! late, must not end the stream that has the name by now: no client could tell that from a deletion that it gave up.

use std::collections::BTreeMap;

use anyhow::ensure;
use millrace_api::id::StreamId;
use millrace_metadata::query::StreamRecord;

use crate::ambient::who_told;

/// A node's clock may differ by this much from the time that it puts into a deletion.
const TOLERANCE_MS: u64 = 200;

#[derive(Default)]
pub struct Deletions {
    /// When each node was last seen without a stream that it knows now, by its own clock. The first look with the stream
    /// proves nothing: the node may have known it before a crash between two looks.
    unknown_until: BTreeMap<(u64, StreamId), u64>,
    last_look: BTreeMap<u64, u64>,
}

impl Deletions {
    /// Every stream that `node` knows has been checked, and its clock says `now_ms`.
    pub fn looked(&mut self, node: u64, now_ms: u64) {
        self.last_look.insert(node, now_ms);
    }

    /// `node` knows the stream like this.
    pub fn check(&mut self, node: u64, stream: &StreamRecord) -> anyhow::Result<()> {
        let last_look = self.last_look.get(&node).copied().unwrap_or(0);
        self.unknown_until.entry((node, stream.id)).or_insert(last_look);
        // The time of those that go by themselves is of no single clock.
        let goes_by_itself =
            stream.config.delete_on_empty_min_age_secs > 0 || stream.expires_at_ms().is_some();
        let Some(deletion) = stream.deletion.filter(|_| !goes_by_itself) else {
            return Ok(());
        };
        let who = who_told(deletion.at_ms);
        // Who does not know it yet is asked when it does.
        let known = self.unknown_until.get(&(who, stream.id)).copied().unwrap_or(0);
        ensure!(
            known <= deletion.at_ms + TOLERANCE_MS,
            "D1: node {who} had stream {} ({}) deleted {} ms before it knew that stream",
            stream.name,
            stream.id,
            known - deletion.at_ms
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::Epoch;
    use millrace_metadata::record::Deletion;

    use super::*;
    use crate::invariant::replica::{Replica, STREAM};

    #[test]
    fn a_deletion_that_was_meant_for_an_earlier_stream_is_found() {
        for (at_ms, fits) in [(5_002, true), (3_002, false), (3_001, true), (3_003, true)] {
            let mut replica = Replica::new();
            let stream = |replica: &Replica| replica.view().stream_by_id(STREAM).unwrap().unwrap();
            let mut deletions = Deletions::default();
            // Node 3 was down at the looks after its last one.
            for (node, now_ms) in [(1, 1_001), (2, 4_002), (3, 2_003)] {
                deletions.looked(node, now_ms);
                deletions.check(node, &stream(&replica)).unwrap();
            }
            replica.forge(|stream| {
                stream.deletion = Some(Deletion {
                    at_ms,
                    log_index: 1,
                    channel_epoch: Epoch(0),
                });
            });
            let checked = deletions.check(1, &stream(&replica));
            assert_eq!(checked.is_ok(), fits, "{at_ms}: {checked:?}");
        }
    }
}
