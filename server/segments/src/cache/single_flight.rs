//! Single-flight: a page that is being fetched is not fetched again. Whoever wants it waits for that fetch.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, Shared};
use millrace_api::segment::SegmentObjectId;
use millrace_wal::StoreError;
use millrace_wal::joined;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use super::kept::Kept;
use super::source::{Fetched, Origin, Source};
use super::{PageError, PageKey};

/// The most pages that one request asks for.
pub(super) const PAGES_PER_FETCH: usize = 4;

/// The fetches under way from one source.
///
/// A page is in the map from before its fetch begins until it is kept or has failed. So a page that is on its way is
/// always found, in the map or in memory.
pub(super) struct SingleFlight {
    kept: Kept,
    source: Arc<dyn Source>,
    by_page: Mutex<HashMap<PageKey, Flight>>,
    /// Bounds the fetches under way.
    slots: Semaphore,
}

/// The outcome of a fetch, for everybody who waits.
type Arrival = Shared<BoxFuture<'static, Result<Fetched, PageError>>>;

/// One fetch of adjacent pages. It goes on by itself, whether or not anybody waits.
#[derive(Clone)]
pub(super) struct Flight {
    first: u32,
    arrival: Arrival,
}

/// How to get a page.
pub(super) enum Claimed {
    InFlight(Flight),
    /// It has arrived in memory since it was looked for there.
    Kept,
}

impl SingleFlight {
    /// `fetches_max` bounds the fetches under way.
    pub(super) fn new(kept: Kept, source: Arc<dyn Source>, fetches_max: usize) -> Arc<Self> {
        Arc::new(Self {
            kept,
            source,
            by_page: Mutex::default(),
            slots: Semaphore::new(fetches_max),
        })
    }

    /// The pages, which are in ascending order and were not in memory a moment ago, and the farthest that one came from.
    /// All fetches begin before the first is waited for.
    pub(super) async fn pages(
        self: &Arc<Self>,
        object: SegmentObjectId,
        object_len: u64,
        pages: &[u32],
    ) -> Result<(Vec<Bytes>, Origin), PageError> {
        let claimed = self.claim(object, object_len, pages);
        let mut arrived = Vec::with_capacity(pages.len());
        let mut farthest = Origin::Memory;
        for (&page, claimed) in pages.iter().zip(claimed) {
            let (bytes, origin) = match claimed {
                Claimed::InFlight(flight) => flight.page(page).await?,
                Claimed::Kept => match self.kept.get(object, object_len, page).await {
                    Some(kept) => (kept, Origin::Memory),
                    // It came and went since it was looked for.
                    None => self.begin_one(object, object_len, page).page(page).await?,
                },
            };
            arrived.push(bytes);
            farthest = farthest.max(origin);
        }
        Ok((arrived, farthest))
    }

    /// Finds or begins the fetch of each page. The pages are in ascending order.
    pub(super) fn claim(
        self: &Arc<Self>,
        object: SegmentObjectId,
        object_len: u64,
        pages: &[u32],
    ) -> Vec<Claimed> {
        let mut flights = self.lock();
        let key = |page| PageKey { object, page };
        let is_free = |flights: &HashMap<PageKey, Flight>, page| {
            !flights.contains_key(&key(page)) && !self.kept.contains(key(page))
        };
        let mut claimed = Vec::with_capacity(pages.len());
        for (position, &page) in pages.iter().enumerate() {
            if is_free(&flights, page) {
                let border = self.source.border_behind(object, page);
                let follow = (page..border).zip(&pages[position..]).take(PAGES_PER_FETCH);
                let adjacent =
                    follow.take_while(|(expected, next)| expected == *next && is_free(&flights, **next));
                let end = page + adjacent.count() as u32;
                self.begin(&mut flights, object, object_len, page..end);
            }
            claimed.push(match flights.get(&key(page)) {
                Some(flight) => Claimed::InFlight(flight.clone()),
                None => Claimed::Kept,
            });
        }
        claimed
    }

    /// Finds or begins the fetch of one page, whether it is in memory or not.
    fn begin_one(self: &Arc<Self>, object: SegmentObjectId, object_len: u64, page: u32) -> Flight {
        let mut flights = self.lock();
        match flights.get(&PageKey { object, page }) {
            Some(flight) => flight.clone(),
            None => self.begin(&mut flights, object, object_len, page..page + 1),
        }
    }

    fn begin(
        self: &Arc<Self>,
        flights: &mut HashMap<PageKey, Flight>,
        object: SegmentObjectId,
        object_len: u64,
        pages: Range<u32>,
    ) -> Flight {
        let landing = Landing {
            flights: self.clone(),
            object,
            pages: pages.clone(),
        };
        let fetch = tokio::spawn(async move {
            let arrived = landing.fetch(object_len).await;
            // Before anybody hears of the outcome, so that whoever asks again after a failure begins a new fetch.
            drop(landing);
            arrived
        });
        let arrival = async move {
            let shutting_down = || Err(StoreError::Retry("shutting down".into()).into());
            joined(fetch).await.unwrap_or_else(shutting_down)
        };
        let flight = Flight {
            first: pages.start,
            arrival: arrival.boxed().shared(),
        };
        for page in pages {
            flights.insert(PageKey { object, page }, flight.clone());
        }
        flight
    }

    /// Whether the page is in memory or on its way.
    pub(super) fn has_or_expects(&self, page: PageKey) -> bool {
        self.lock().contains_key(&page) || self.kept.contains(page)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PageKey, Flight>> {
        self.by_page.lock()
    }
}

impl Flight {
    async fn page(self, page: u32) -> Result<(Bytes, Origin), PageError> {
        let (pages, origin) = self.arrival.await?;
        Ok((pages[(page - self.first) as usize].clone(), origin))
    }
}

/// Takes its pages out of the map when it is dropped.
struct Landing {
    flights: Arc<SingleFlight>,
    object: SegmentObjectId,
    pages: Range<u32>,
}

impl Landing {
    async fn fetch(&self, object_len: u64) -> Result<Fetched, PageError> {
        let SingleFlight {
            kept, source, slots, ..
        } = &*self.flights;
        let _slot = slots.acquire().await.expect("the semaphore is never closed");
        let arrived = source.fetch(self.object, object_len, self.pages.clone()).await?;
        for (page, bytes) in self.pages.clone().zip(arrived.0.iter()) {
            let key = PageKey {
                object: self.object,
                page,
            };
            kept.put(key, bytes.clone()).await;
        }
        Ok(arrived)
    }
}

impl Drop for Landing {
    fn drop(&mut self) {
        let mut flights = self.flights.lock();
        for page in self.pages.clone() {
            let key = PageKey {
                object: self.object,
                page,
            };
            flights.remove(&key);
        }
    }
}
