//! Whoever has a stream deleted knew it then. A deletion that was asked for when the name was another stream's, and is
//! late, must not end the stream that has the name by now: no client could tell that from a deletion that it gave up.

use std::collections::BTreeMap;

use anyhow::ensure;
use millrace_api::id::StreamId;
use millrace_metadata::query::StreamRecord;

use crate::ambient::who_told;

/// A node may have known a stream for so long before somebody looked.
const LOOKED_LATE_MS: u64 = 300;

#[derive(Default)]
pub struct Deletions {
    /// When each node was first seen to know a stream, by its own clock.
    known: BTreeMap<(u64, StreamId), u64>,
}

impl Deletions {
    /// `node` knows the stream like this, and its clock says `now_ms`.
    pub fn check(&mut self, node: u64, now_ms: u64, stream: &StreamRecord) -> anyhow::Result<()> {
        self.known.entry((node, stream.id)).or_insert(now_ms);
        // The time of those that go by themselves is of no single clock.
        let goes_by_itself =
            stream.config.delete_on_empty_min_age_secs > 0 || stream.expires_at_ms().is_some();
        let Some(deletion) = stream.deletion.filter(|_| !goes_by_itself) else {
            return Ok(());
        };
        let who = who_told(deletion.at_ms);
        // Who does not know it yet is asked when it does.
        let known = self.known.get(&(who, stream.id)).copied().unwrap_or(0);
        ensure!(
            known <= deletion.at_ms + LOOKED_LATE_MS,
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
        for (at_ms, fits) in [(5_002, true), (3_002, false), (3_001, true)] {
            let mut replica = Replica::new();
            let stream = |replica: &Replica| replica.view().stream_by_id(STREAM).unwrap().unwrap();
            let mut deletions = Deletions::default();
            deletions.check(1, 1_001, &stream(&replica)).unwrap();
            deletions.check(2, 4_002, &stream(&replica)).unwrap();
            replica.forge(|stream| {
                stream.deletion = Some(Deletion {
                    at_ms,
                    log_index: 1,
                    channel_epoch: Epoch(0),
                });
            });
            let checked = deletions.check(1, 6_001, &stream(&replica));
            assert_eq!(checked.is_ok(), fits, "{at_ms}: {checked:?}");
        }
    }
}
