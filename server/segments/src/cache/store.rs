//! A store behind a circuit breaker. A slow request is sent a second time.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use millrace_wal::{StoreError, ZoneStore};
use tokio::time::{Instant, timeout};

use super::breaker::Breaker;
use super::latency::Latencies;
use super::stats::CacheStats;
use super::{PAGE_BYTES, RANGE_BYTES_MAX};

/// A request without an answer fails after this long, plus a second for every 4 MiB.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// One store, and what is known of its health.
pub(super) struct GuardedStore {
    store: Arc<dyn ZoneStore>,
    breaker: Breaker,
    /// Of short requests, and of those whose transfer takes time.
    latencies: [Latencies; 2],
    stats: Arc<CacheStats>,
}

impl GuardedStore {
    pub(super) fn new(store: Arc<dyn ZoneStore>, stats: Arc<CacheStats>) -> Self {
        Self {
            store,
            breaker: Breaker::new(),
            latencies: Default::default(),
            stats,
        }
    }

    /// A part of an object, in pages; `None` if there is no such object. Fails at once while the breaker is open.
    pub(super) async fn get(&self, key: &str, range: Range<u64>) -> Result<Option<Vec<Bytes>>, StoreError> {
        let Some(pass) = self.breaker.admit() else {
            return Err(StoreError::Retry(
                "circuit breaker is open after repeated failures".into(),
            ));
        };
        let result = self.hedged(key, range).await;
        match &result {
            Err(error) if error.retryable() => {
                self.stats.failures.inc();
                if pass.failed() {
                    self.stats.breaker_opens.inc();
                    tracing::warn!(store = ?self.store, %error, "reads from the store are failing; sending only probe requests until it recovers");
                }
            }
            _ => pass.answered(),
        }
        result
    }

    /// See [`ZoneStore::mark_corrupt`].
    pub(super) fn mark_corrupt(&self, key: &str) {
        self.store.mark_corrupt(key);
    }

    /// Makes the request. If it is slow, makes it a second time and takes the first answer.
    async fn hedged(&self, key: &str, range: Range<u64>) -> Result<Option<Vec<Bytes>>, StoreError> {
        let began = Instant::now();
        let latencies = &self.latencies[usize::from(range.end - range.start > RANGE_BYTES_MAX)];
        let slow_after = latencies.begin();
        let mut first = pin!(self.request(key, range.clone()));
        let in_time = match slow_after {
            Some(slow_after) => timeout(slow_after, first.as_mut()).await.ok(),
            None => Some(first.as_mut().await),
        };
        let result = match in_time {
            Some(result) => result,
            None if latencies.may_hedge() => {
                self.stats.hedges.inc();
                let second = pin!(self.request(key, range));
                match select(first, second).await {
                    Either::Left((Err(_), second)) => second.await,
                    Either::Right((Err(_), first)) => first.await,
                    Either::Left((answer, _)) | Either::Right((answer, _)) => answer,
                }
            }
            None => first.await,
        };
        if result.is_ok() {
            latencies.observe(began.elapsed());
        }
        result
    }

    async fn request(&self, key: &str, range: Range<u64>) -> Result<Option<Vec<Bytes>>, StoreError> {
        let limit = REQUEST_TIMEOUT + Duration::from_millis((range.end - range.start) >> 12);
        let pages = self.store.get_pieces(key, range, PAGE_BYTES as usize);
        match timeout(limit, pages).await {
            Ok(result) => result,
            Err(_) => Err(StoreError::Retry(format!("timed out after {limit:?}"))),
        }
    }
}
