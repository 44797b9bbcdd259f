//! The streams of this node's shares that have enough segments for a manifest, and that packing has not dealt with since
//! they last changed.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_metadata::error::StoreError;
use millrace_raft::group::Meta;
use millrace_raft::store::changed::{ChangeFeed, Changed};

use super::share::Share;

/// Streams that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 512 };
/// Pause between two pages, so as not to disturb other work.
const STEP_PAUSE: Duration = Duration::from_millis(5);

pub(super) struct LongStreams {
    meta: Meta,
    feed: ChangeFeed<StreamId>,
    /// A stream with this many segments is long.
    segments: u64,
    /// Shares that were read whole, and whose changes have been followed since.
    followed: Vec<Share>,
    pending: BTreeSet<StreamId>,
    rows_read: u64,
}

impl LongStreams {
    pub fn new(meta: Meta, segments: u64) -> Self {
        Self {
            feed: meta.changed_long_streams(segments),
            meta,
            segments,
            followed: Vec::new(),
            pending: BTreeSet::new(),
            rows_read: 0,
        }
    }

    /// Returns each stream again until it is [done](Self::done).
    pub async fn pending(&mut self, shares: &[Share]) -> Result<Vec<StreamId>, StoreError> {
        match self.feed.take() {
            Changed::All => self.followed.clear(),
            Changed::Keys(ids) => self.pending.extend(ids),
        }
        self.followed.retain(|share| shares.contains(share));
        self.pending
            .retain(|id| shares.iter().any(|share| share.has_stream(*id)));
        for share in shares {
            if !self.followed.contains(share) {
                self.walk(*share).await?;
                self.followed.push(*share);
                tracing::debug!(
                    ?share,
                    rows_read = self.rows_read,
                    "found the long streams of a share for manifests"
                );
            }
        }
        Ok(self.pending.iter().copied().collect())
    }

    /// The stream needs nothing until it changes.
    pub fn done(&mut self, stream: StreamId) {
        self.pending.remove(&stream);
    }

    async fn walk(&mut self, share: Share) -> Result<(), StoreError> {
        let mut after = share.streams().0.0.checked_sub(1).map(StreamId);
        loop {
            let page = self.meta.state().long_streams_after(self.segments, after, PAGE)?;
            self.rows_read += page.len() as u64;
            for stream in &page {
                if !share.has_stream(stream.id) {
                    return Ok(());
                }
                if stream.segments.is_none_or(|segments| segments >= self.segments) {
                    self.pending.insert(stream.id);
                }
            }
            match page.last() {
                Some(last) if page.len() == PAGE => after = Some(last.id),
                _ => return Ok(()),
            }
            tokio::time::sleep(STEP_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_metadata::record::index::LONG_SEGMENTS_MIN;
    use millrace_server_stores::fixture::{Fixture, STREAM};

    #[tokio::test]
    async fn a_stream_is_pending_when_it_grows_long_and_the_share_is_read_only_once() {
        let (fixture, all) = (Fixture::new().await, [Share::part(0, 1)]);
        let mut long = LongStreams::new(fixture.cell.meta.clone(), 2);
        assert!(long.pending(&all).await.unwrap().is_empty());
        fixture.flush(1, 1).await;
        assert!(long.pending(&all).await.unwrap().is_empty());
        fixture.flush(1, 2).await;
        assert_eq!(long.pending(&all).await.unwrap(), [STREAM]);
        assert_eq!(long.pending(&all).await.unwrap(), [STREAM], "it is not done");
        long.done(STREAM);
        assert!(long.pending(&all).await.unwrap().is_empty());
        assert_eq!(long.rows_read, 1);
    }

    #[tokio::test]
    async fn a_stream_that_grew_in_the_share_of_another_node_is_found() {
        let (fixture, all) = (Fixture::new().await, [Share::part(0, 1)]);
        fixture.pad_streams(4).await;
        let mut long = LongStreams::new(fixture.cell.meta.clone(), 1);
        assert!(long.pending(&all).await.unwrap().is_empty());
        fixture.flush(1, 1).await;
        assert!(long.pending(&[]).await.unwrap().is_empty());
        assert_eq!(long.pending(&all).await.unwrap(), [STREAM]);
    }

    #[tokio::test]
    async fn a_start_reads_only_the_streams_that_the_index_lists_as_long() {
        let fixture = Fixture::new().await;
        fixture.pad_streams(4).await;
        fixture.index().await;
        for slot in 1..=LONG_SEGMENTS_MIN {
            fixture.flush(1, slot).await;
        }
        let mut long = LongStreams::new(fixture.cell.meta.clone(), LONG_SEGMENTS_MIN);
        assert_eq!(long.pending(&[Share::part(0, 1)]).await.unwrap(), [STREAM]);
        assert_eq!(long.rows_read, 1);
    }
}
