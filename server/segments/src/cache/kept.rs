//! The pages and ranges in memory, bounded by their bytes. The least recently used go first.

use bytes::Bytes;
use millrace_api::segment::SegmentObjectId;
use moka::future::Cache;
use moka::policy::EvictionPolicy;
use twox_hash::XxHash3_64;

use super::ranges::RangeKey;
use super::{PageKey, page_range};

/// What an entry costs besides its bytes, about.
const ENTRY_OVERHEAD: usize = 256;

#[derive(PartialEq, Eq, Hash)]
pub(super) enum Key {
    Page(PageKey),
    Range(RangeKey),
}

impl From<PageKey> for Key {
    fn from(key: PageKey) -> Self {
        Self::Page(key)
    }
}

impl From<RangeKey> for Key {
    fn from(key: RangeKey) -> Self {
        Self::Range(key)
    }
}

/// The pages in memory. Clones share them.
#[derive(Clone)]
pub(super) struct Kept {
    pages: Cache<Key, Bytes>,
}

impl Kept {
    pub(super) fn new(capacity_bytes: u64) -> Self {
        let pages = Cache::builder()
            .weigher(|_, page: &Bytes| u32::try_from(page.len() + ENTRY_OVERHEAD).unwrap_or(u32::MAX))
            // Readers of a stream follow each other closely through pages that were just fetched or written. A policy
            // that keeps a page only after it was asked for twice would fetch each of them again.
            .eviction_policy(EvictionPolicy::lru())
            .max_capacity(capacity_bytes)
            .build();
        Self { pages }
    }

    /// The page, if it is there and has the length that it has in an object of `object_len` bytes.
    pub(super) async fn get(&self, object: SegmentObjectId, object_len: u64, page: u32) -> Option<Bytes> {
        let range = page_range(page, object_len);
        let kept = self.pages.get(&Key::Page(PageKey { object, page })).await?;
        (kept.len() as u64 == range.end - range.start).then_some(kept)
    }

    pub(super) async fn get_range(&self, key: &RangeKey) -> Option<Bytes> {
        self.pages.get(&Key::Range(key.clone())).await
    }

    pub(super) fn contains(&self, key: impl Into<Key>) -> bool {
        self.pages.contains_key(&key.into())
    }

    pub(super) async fn put(&self, key: impl Into<Key>, page: Bytes) {
        self.pages.insert(key.into(), page).await;
        // By itself the cache would keep up to 64 pages too many before it looks at its bound.
        self.pages.run_pending_tasks().await;
    }

    /// Drops a page if `is_bad` holds for its copy. Returns whether it did.
    pub(super) async fn forget(&self, key: impl Into<Key>, is_bad: impl Fn(&Bytes) -> bool) -> bool {
        let key = key.into();
        let forgets = self.pages.get(&key).await.is_some_and(|kept| is_bad(&kept));
        if forgets {
            self.pages.invalidate(&key).await;
        }
        forgets
    }

    pub(super) fn capacity(&self) -> u64 {
        self.pages.policy().max_capacity().unwrap_or(u64::MAX)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.pages.weighted_size()
    }
}

/// Tells copies of a page apart.
pub(super) fn hash_of(page: &[u8]) -> u64 {
    XxHash3_64::oneshot(page)
}
