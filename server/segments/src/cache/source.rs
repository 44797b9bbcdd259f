//! Where pages come from that are not in memory: the store, or another node.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use millrace_api::segment::SegmentObjectId;
use millrace_wal::ZoneStore;

use super::stats::CacheStats;
use super::store::GuardedStore;
use super::{PageError, page_range};
use crate::checked::COPIES_READ;

/// Who had a page, in the order in which they are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Memory,
    /// Another node of the availability zone.
    Node,
    Store,
}

impl Origin {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Node => "node",
            Self::Store => "store",
        }
    }
}

/// Adjacent pages, and the last one in the order who was asked for them.
pub(super) type Fetched = (Arc<[Bytes]>, Origin);

/// Fetches pages, and keeps none.
#[async_trait]
pub(super) trait Source: Send + Sync {
    /// Adjacent pages of an object that is `object_len` bytes long, in order. Each has memory of its own.
    async fn fetch(
        &self,
        object: SegmentObjectId,
        object_len: u64,
        pages: Range<u32>,
    ) -> Result<Fetched, PageError>;

    /// The next border behind this page that one request must not cross.
    fn border_behind(&self, _object: SegmentObjectId, _page: u32) -> u32 {
        u32::MAX
    }
}

/// Fetches pages and ranges from the store.
#[derive(Clone)]
pub(super) struct FromStore {
    store: Arc<GuardedStore>,
    stats: Arc<CacheStats>,
}

impl FromStore {
    pub(super) fn new(store: Arc<dyn ZoneStore>, stats: Arc<CacheStats>) -> Self {
        Self {
            store: Arc::new(GuardedStore::new(store, stats.clone())),
            stats,
        }
    }

    /// The whole range, in pieces of a page's size. A short copy is read again, from another store if there are several.
    pub(super) async fn get(
        &self,
        object: SegmentObjectId,
        range: Range<u64>,
    ) -> Result<Vec<Bytes>, PageError> {
        let (key, mut end) = (object.to_string(), range.start);
        for _ in 0..COPIES_READ {
            let fetched = self.store.get(&key, range.clone()).await?;
            let fetched = fetched.ok_or(PageError::Gone(object))?;
            let len: u64 = fetched.iter().map(|page| page.len() as u64).sum();
            end = range.start + len;
            if end == range.end {
                self.stats.downloads.inc();
                self.stats.downloaded_bytes.inc_by(len);
                return Ok(fetched);
            }
            self.store.mark_corrupt(&key);
        }
        Err(PageError::Short { object, end })
    }
}

#[async_trait]
impl Source for FromStore {
    async fn fetch(
        &self,
        object: SegmentObjectId,
        object_len: u64,
        pages: Range<u32>,
    ) -> Result<Fetched, PageError> {
        let start = page_range(pages.start, object_len).start;
        let end = page_range(pages.end - 1, object_len).end;
        Ok((self.get(object, start..end).await?.into(), Origin::Store))
    }
}
