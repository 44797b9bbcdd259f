//! Trim points that readers may not have noticed yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use tokio::time::Instant;

/// The streams that were seen trimmed, since when, and up to where. If another node takes the streams over it begins
/// anew: then trimmed records stay longer, never shorter.
pub struct YoungTrims {
    grace: Duration,
    seen: BTreeMap<StreamId, (Instant, SeqNum)>,
}

impl YoungTrims {
    pub fn new(grace: Duration) -> Self {
        Self {
            grace,
            seen: BTreeMap::new(),
        }
    }

    /// Whether it is too early to drop anything of the stream.
    pub fn waits(&self, stream: StreamId, now: Instant) -> bool {
        let seen = self.seen.get(&stream);
        seen.is_some_and(|(since, _)| now.duration_since(*since) < self.grace)
    }

    /// Notes the current trim point of a stream. Returns an earlier one if that has been in force for long enough: the
    /// segments below it can be dropped.
    pub fn settled(&mut self, stream: StreamId, trim: SeqNum, now: Instant) -> Option<SeqNum> {
        let (_, point) = *self.seen.entry(stream).or_insert((now, trim));
        if self.waits(stream, now) {
            return None;
        }
        self.seen.insert(stream, (now, trim));
        Some(point)
    }

    /// Forgets all streams but these.
    pub fn keep(&mut self, streams: &BTreeSet<StreamId>) {
        self.seen.retain(|stream, _| streams.contains(stream));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_trimmed_goes_after_a_while_however_often_more_is() {
        let start = Instant::now();
        let mut trims = YoungTrims::new(Duration::from_secs(60));
        let mut settled = |second: u64| {
            let now = start + Duration::from_secs(second);
            trims.settled(StreamId(1), second, now)
        };
        let all: Vec<_> = (0..130).filter_map(&mut settled).collect();
        assert_eq!(all, [0, 60]);
        trims.keep(&BTreeSet::new());
        assert!(trims.seen.is_empty());
    }
}
