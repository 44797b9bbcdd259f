//! Small parts of objects, fetched by their exact range. A page would mostly bring the records of other streams.
//!
//! - A range is copied out of its pages if those are in memory or on their way. Otherwise it comes from the store, once
//!   for all readers, and shares the cache's memory with the pages.
//! - Ranges are not shared within the availability zone. When several are missed in one page within a short time, as in an
//!   export, that page is fetched instead, and through the zone. So is a page that has little else.
//! - After a checksum error, a range comes directly from the store for a while. Its page may have come from another node,
//!   which could send the same bad copy again.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, Shared};
use millrace_api::segment::SegmentObjectId;
use millrace_server_base::read_ahead::Need;
use millrace_wal::{StoreError, joined};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::source::{FromStore, Origin};
use super::{PageCache, PageError, PageKey, copy_of, page_range, pages_of, part_of, with_retries};

/// The longest range.
pub const RANGE_BYTES_MAX: u64 = 256 << 10;
/// Downloads of ranges at a time, for each download of pages. They add a quarter to the memory of those.
const RANGES_PER_DOWNLOAD: usize = 4;
/// Pages with no more than this beside the range are fetched instead.
const SURPLUS_MAX: u64 = 8 << 10;
/// So many misses in one page within [`MISS_PERIOD`] fetch the page.
const PROMOTING_MISS: u32 = 4;
const MISS_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct RangeKey {
    object: SegmentObjectId,
    range: Range<u64>,
}

impl RangeKey {
    fn pages(&self) -> impl Iterator<Item = PageKey> {
        let object = self.object;
        pages_of(&self.range).map(move |page| PageKey { object, page })
    }

    fn first_page(&self) -> PageKey {
        self.pages().next().expect("a range is not empty")
    }

    fn fills_pages(&self, object_len: u64) -> bool {
        let pages = pages_of(&self.range).map(|page| page_range(page, object_len));
        let len: u64 = pages.map(|page| page.end - page.start).sum();
        len <= self.range.end - self.range.start + SURPLUS_MAX
    }
}

type Arrival = Shared<BoxFuture<'static, Result<(Bytes, Origin), PageError>>>;

/// The downloads of ranges.
pub(super) struct Ranges {
    store: FromStore,
    /// A range is here from before its download begins until it is in memory or has failed.
    flights: Mutex<HashMap<RangeKey, Arrival>>,
    slots: Arc<Semaphore>,
    /// Read-ahead takes one of these first, and leaves this queue when its reader begins to wait for it.
    ahead_slots: Semaphore,
    /// Of all slots, the ones that fetch pages. Without a bound, a few readers would fill the queue of page downloads.
    page_slots: Semaphore,
    misses: Mutex<Misses>,
}

impl Ranges {
    /// `downloads_max` is the limit for pages.
    pub(super) fn new(store: FromStore, downloads_max: usize) -> Self {
        Self {
            store,
            flights: Mutex::default(),
            slots: Arc::new(Semaphore::new(downloads_max * RANGES_PER_DOWNLOAD)),
            ahead_slots: Semaphore::new(downloads_max * (RANGES_PER_DOWNLOAD - 1)),
            page_slots: Semaphore::new(downloads_max.div_ceil(2)),
            misses: Mutex::default(),
        }
    }
}

impl PageCache {
    /// At most [`RANGE_BYTES_MAX`] bytes within an object, in memory of their own. Fails like [`pages`](Self::pages).
    pub async fn range(
        self: &Arc<Self>,
        object: SegmentObjectId,
        object_len: u64,
        range: Range<u64>,
        need: Need,
    ) -> Result<(Bytes, Origin), PageError> {
        let key = RangeKey { object, range };
        with_retries(|| self.try_range(&key, object_len, &need)).await
    }

    /// Drops a range whose copy `seen` is not what was written, and the pages that have the same bytes.
    pub async fn forget_range(
        &self,
        object: SegmentObjectId,
        object_len: u64,
        range: Range<u64>,
        seen: &Bytes,
    ) {
        // Only once, because each mark makes a mirrored store prefer its next replica.
        self.store.mark_corrupt(&object.to_string());
        let key = RangeKey {
            object,
            range: range.clone(),
        };
        self.ranges.misses.lock().suspect(&key);
        let mut rest = &seen[..];
        for number in pages_of(&range) {
            let len = part_len(number, &range);
            let (part, after) = rest.split_at(len);
            rest = after;
            let page = self.kept.get(object, object_len, number).await;
            if let Some(page) = page.filter(|page| part_of(page, number, &range) == part) {
                self.drop_page(PageKey { object, page: number }, &page).await;
            }
        }
        let dropped = self.kept.forget(key, |kept| kept == seen).await;
        self.stats.forgotten.inc_by(u64::from(dropped));
    }

    async fn try_range(
        self: &Arc<Self>,
        key: &RangeKey,
        object_len: u64,
        need: &Need,
    ) -> Result<(Bytes, Origin), PageError> {
        let (mut slot, mut ahead_slot) = (None, None);
        loop {
            if let Some(bytes) = self.kept.get_range(key).await {
                self.stats.hits.inc();
                self.stats.hit_bytes.inc_by(bytes.len() as u64);
                return Ok((bytes, Origin::Memory));
            }
            if key.pages().all(|page| self.flights.has_or_expects(page))
                && !self.ranges.misses.lock().is_suspect(key)
            {
                drop((slot, ahead_slot));
                return self.copy_from_pages(key, object_len).await;
            }
            if let Some(arrival) = self.find_or_begin(key, object_len, slot.take()) {
                return arrival.await;
            }
            if ahead_slot.is_none() {
                ahead_slot = tokio::select! {
                    biased;
                    () = need.until_due() => None,
                    permit = self.ranges.ahead_slots.acquire() => permit.ok(),
                };
            }
            // Before the download has a task of its own, so that a reader that leaves does not stay in the queue.
            slot = self.ranges.slots.clone().acquire_owned().await.ok();
        }
    }

    /// `None` if there is no download and no slot for one, or if the range has arrived since it was looked for.
    fn find_or_begin(
        self: &Arc<Self>,
        key: &RangeKey,
        object_len: u64,
        slot: Option<OwnedSemaphorePermit>,
    ) -> Option<Arrival> {
        let mut flights = self.ranges.flights.lock();
        if let Some(arrival) = flights.get(key) {
            return Some(arrival.clone());
        }
        let slot = slot.filter(|_| !self.kept.contains(key.clone()))?;
        let (cache, wanted) = (self.clone(), key.clone());
        let download = tokio::spawn(async move {
            let arrived = cache.download(&wanted, object_len, slot).await;
            // Before anybody hears of a failure, so that the next attempt is a new request.
            cache.ranges.flights.lock().remove(&wanted);
            arrived
        });
        let shutting_down = || Err(StoreError::Retry("shutting down".into()).into());
        let arrival = joined(download).map(move |it| it.unwrap_or_else(shutting_down));
        let arrival = arrival.boxed().shared();
        flights.insert(key.clone(), arrival.clone());
        Some(arrival)
    }

    async fn download(
        self: &Arc<Self>,
        key: &RangeKey,
        object_len: u64,
        _slot: OwnedSemaphorePermit,
    ) -> Result<(Bytes, Origin), PageError> {
        let wants_pages = {
            let mut misses = self.ranges.misses.lock();
            let page = misses.of(key);
            page.count += 1;
            !page.is_suspect && (page.count.is_multiple_of(PROMOTING_MISS) || key.fills_pages(object_len))
        };
        if wants_pages && let Ok(_page_slot) = self.ranges.page_slots.try_acquire() {
            return self.copy_from_pages(key, object_len).await;
        }
        self.stats.misses.inc();
        let mut pieces = self.ranges.store.get(key.object, key.range.clone()).await?;
        // A response's buffer can be much larger than its body.
        let bytes = Bytes::copy_from_slice(&pieces.swap_remove(0));
        self.kept.put(key.clone(), bytes.clone()).await;
        Ok((bytes, Origin::Store))
    }

    /// A slice would keep a whole page alive, which its reader's budget does not count.
    async fn copy_from_pages(
        self: &Arc<Self>,
        key: &RangeKey,
        object_len: u64,
    ) -> Result<(Bytes, Origin), PageError> {
        let (pages, origin) = self
            .try_pages(key.object, object_len, pages_of(&key.range))
            .await?;
        Ok((copy_of(&pages, &key.range), origin))
    }
}

/// How much of the range is in a page.
fn part_len(page: u32, range: &Range<u64>) -> usize {
    let within = page_range(page, range.end);
    (within.end - within.start.max(range.start)) as usize
}

/// What happened to the ranges that begin in each page, for one period from the first event.
#[derive(Default)]
struct Misses {
    by_page: HashMap<PageKey, PageMisses>,
    pruned_at: Option<Instant>,
}

struct PageMisses {
    since: Instant,
    count: u32,
    /// A range was not what was written.
    is_suspect: bool,
}

impl Misses {
    fn of(&mut self, key: &RangeKey) -> &mut PageMisses {
        if self.pruned_at.is_none_or(is_over) {
            self.by_page.retain(|_, page| !is_over(page.since));
            self.by_page.shrink_to_fit();
            self.pruned_at = Some(Instant::now());
        }
        let new = || PageMisses {
            since: Instant::now(),
            count: 0,
            is_suspect: false,
        };
        let page = self.by_page.entry(key.first_page()).or_insert_with(new);
        if is_over(page.since) {
            *page = new();
        }
        page
    }

    /// Begins a new period, so that it does not end before the reload.
    fn suspect(&mut self, key: &RangeKey) {
        let page = self.of(key);
        (page.since, page.is_suspect) = (Instant::now(), true);
    }

    fn is_suspect(&self, key: &RangeKey) -> bool {
        let page = self.by_page.get(&key.first_page());
        page.is_some_and(|page| page.is_suspect && !is_over(page.since))
    }
}

fn is_over(since: Instant) -> bool {
    since.elapsed() >= MISS_PERIOD
}
