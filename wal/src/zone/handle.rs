//! Timeouts, retries and paging for requests to a store.
//!
//! A caller chooses only how long it can wait: `store.once()`, `store.retrying()`, `store.at_startup(name)` or
//! `store.for_metadata(…)`. Quorum writes, hedged reads and lease probes have deadlines of their own, and use
//! [`with_timeout`].

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::{CreateOutcome, Payload, ReadRange, StoreError, ZoneStore};
use crate::marker::MARKER_KEY;
use crate::{DeadKey, Proof};

/// Time for one attempt, apart from its transfer.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Every metadata change waits for the log's requests, so they start with a shorter time, which then doubles.
const METADATA_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for one page of keys, which can take fifty slow requests. Stores on a network limit each by themselves.
const LIST_TIMEOUT: Duration = Duration::from_secs(100 * 60);
/// During a slow listing: the time between two reads that show the store to be alive, and the time for each.
const LIVENESS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(10));
/// A slower transfer counts as failed.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;
const ATTEMPTS: u64 = 8;
/// Large, because some stores list everything for each page.
const PAGE: usize = if cfg!(test) { 2 } else { 50_000 };

/// A store with a retry policy.
#[derive(Clone, Copy)]
pub struct StoreHandle<'a> {
    store: &'a dyn ZoneStore,
    policy: Policy<'a>,
    transfer: Duration,
}

#[derive(Clone, Copy)]
enum Policy<'a> {
    Attempts(u64),
    Startup { name: &'a str },
    Metadata { is_running: bool },
}

impl dyn ZoneStore {
    /// One attempt, for callers that come back later anyway.
    pub fn once(&self) -> StoreHandle<'_> {
        StoreHandle::new(self, Policy::Attempts(1))
    }

    /// Retries temporary errors, with pauses of 13 seconds in all.
    pub fn retrying(&self) -> StoreHandle<'_> {
        StoreHandle::new(self, Policy::Attempts(ATTEMPTS))
    }

    /// Retries temporary errors forever and logs them: a machine may have power before it has a network. `name` has no
    /// secret in it.
    pub fn at_startup<'a>(&'a self, name: &'a str) -> StoreHandle<'a> {
        StoreHandle::new(self, Policy::Startup { name })
    }

    /// Retries quickly and forever. A running node also retries errors that need an operator, because its store did
    /// work.
    pub fn for_metadata(&self, is_running: bool) -> StoreHandle<'_> {
        StoreHandle::new(self, Policy::Metadata { is_running })
    }
}

impl Policy<'_> {
    /// The pause before the next attempt; `None` if there is none.
    fn pause_after(self, failures: u64, error: &StoreError) -> Option<Duration> {
        let is_temporary = error.retryable() && !error.is_misconfigured();
        let backoff =
            |min_ms: u64, max_ms: u64| Duration::from_millis((min_ms << (failures - 1).min(16)).min(max_ms));
        match self {
            Self::Attempts(attempts) if is_temporary && !error.is_full() && failures < attempts => {
                Some(backoff(100, 10_000))
            }
            Self::Startup { name } if is_temporary => {
                let pause = backoff(250, 10_000);
                tracing::warn!(store = name, %error, again_in = ?pause, "waiting for the store; the start goes on when it is available");
                Some(pause)
            }
            Self::Metadata { is_running }
                if is_temporary || (is_running && !matches!(error, StoreError::Corrupt(_))) =>
            {
                if failures > 1 && failures.is_power_of_two() {
                    tracing::warn!(%error, failures, "a metadata request to the store failed; will retry");
                }
                Some(backoff(25, 1000))
            }
            _ => None,
        }
    }
}

impl<'a> StoreHandle<'a> {
    fn new(store: &'a dyn ZoneStore, policy: Policy<'a>) -> Self {
        let transfer = Duration::ZERO;
        Self {
            store,
            policy,
            transfer,
        }
    }

    /// Allows time to transfer this many bytes. `create` and `upload` do that by themselves.
    pub fn sized(self, bytes: u64) -> Self {
        let transfer = Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        Self { transfer, ..self }
    }

    /// Runs a request, or a few that can be repeated together.
    pub async fn run<T, F>(self, request: impl Fn(&'a dyn ZoneStore) -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let (mut limit, limit_max) = match self.policy {
            Policy::Metadata { .. } => (METADATA_TIMEOUT, 2 * TIMEOUT),
            Policy::Attempts(_) | Policy::Startup { .. } => (TIMEOUT, TIMEOUT),
        };
        let mut failures = 0;
        loop {
            let allowed = limit + self.transfer;
            let error = match timeout(allowed, request(self.store)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error,
                Err(_) => {
                    limit = (2 * limit).min(limit_max);
                    timed_out(allowed)
                }
            };
            failures += 1;
            sleep(self.policy.pause_after(failures, &error).ok_or(error)?).await;
        }
    }

    pub async fn get(self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        self.run(|store| store.get(key, range.clone())).await
    }

    /// Unlike the store's own answer, `Exists` proves that the key has an object. An earlier attempt may have put it there.
    pub async fn create(self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        let create = |store: &'a dyn ZoneStore| async move {
            let outcome = store.create(key, payload).await?;
            if outcome == CreateOutcome::Exists && store.get(key, ReadRange::Suffix(0)).await?.is_none() {
                return Err(StoreError::Retry(format!(
                    "conflict with a concurrent create of {key}"
                )));
            }
            Ok(outcome)
        };
        self.sized(payload.len()).run(create).await
    }

    pub async fn upload(self, key: &str, payload: &Payload) -> Result<(), StoreError> {
        self.sized(payload.len())
            .run(|store| store.upload(key, payload))
            .await
    }

    pub async fn delete(self, key: &str, proof: Proof) -> Result<(), StoreError> {
        let key = &DeadKey::new(key, proof)?;
        self.run(|store| store.delete(key)).await
    }

    /// One page, as [`ZoneStore::list`] returns it.
    pub async fn list(
        self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<String>, StoreError> {
        self.listing()
            .run(|store| while_alive(store, store.list(prefix, after, limit)))
            .await
    }

    /// All keys under a prefix that come after a key, in order.
    pub async fn list_all(self, prefix: &'a str, after: Option<String>) -> Result<Vec<String>, StoreError> {
        let (mut pages, mut keys) = (self.pages(prefix, after), Vec::new());
        while let Some(page) = pages.next_page().await? {
            keys.extend(page);
        }
        Ok(keys)
    }

    /// The first key under a prefix that `is_wanted` accepts.
    pub async fn find(
        self,
        prefix: &'a str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, StoreError> {
        let mut pages = self.pages(prefix, None);
        while let Some(page) = pages.next_page().await? {
            if let Some(key) = page.into_iter().find(|key| is_wanted(key)) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Like [`list_all`](Self::list_all), with one page in memory.
    pub fn pages(self, prefix: &'a str, after: Option<String>) -> Pages<'a> {
        Pages {
            store: self,
            prefix,
            after,
            is_done: false,
        }
    }

    /// Allows time for a listing.
    fn listing(self) -> Self {
        let transfer = LIST_TIMEOUT;
        Self { transfer, ..self }
    }
}

/// A listing in progress. It ends with the first page that is not full, even while keys are being added.
pub struct Pages<'a> {
    store: StoreHandle<'a>,
    prefix: &'a str,
    after: Option<String>,
    is_done: bool,
}

impl Pages<'_> {
    pub async fn next_page(&mut self) -> Result<Option<Vec<String>>, StoreError> {
        if self.is_done {
            return Ok(None);
        }
        let page = self.store.list(self.prefix, self.after.as_deref(), PAGE).await?;
        (self.is_done, self.after) = (page.len() < PAGE, page.last().cloned());
        Ok(Some(page))
    }

    /// The next page, with the size of each object.
    pub async fn next_sizes(&mut self) -> Result<Option<Vec<(String, u64)>>, StoreError> {
        if self.is_done {
            return Ok(None);
        }
        let (prefix, after) = (self.prefix, self.after.as_deref());
        let page = self
            .store
            .listing()
            .run(|store| while_alive(store, store.list_sizes(prefix, after, PAGE)))
            .await?;
        (self.is_done, self.after) = (page.len() < PAGE, page.last().map(|(key, _)| key.clone()));
        Ok(Some(page))
    }
}

/// Gives a request up after `limit`, with an unknown outcome.
pub async fn with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    timeout(limit, request).await.map_err(|_| timed_out(limit))?
}

/// A listing may take long, but only on a store that answers reads. Otherwise one that hangs would hold up the work on
/// the others.
async fn while_alive<T>(
    store: &dyn ZoneStore,
    listing: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let (interval, limit) = LIVENESS;
    let hangs = async {
        sleep(interval).await;
        while timeout(limit, store.get(MARKER_KEY, ReadRange::Full))
            .await
            .is_ok()
        {
            sleep(interval).await;
        }
    };
    tokio::select! {
        biased;
        listed = listing => listed,
        () = hangs => Err(timed_out(limit)),
    }
}

fn timed_out(limit: Duration) -> StoreError {
    StoreError::Retry(format!("timed out after {limit:?}"))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use super::*;
    use crate::fault::{Cut, Fault, FaultStore, Faults, Op, Rule};
    use crate::zone::MemoryStore;

    /// How often a request is made that hangs once, and then fails until its hundredth attempt.
    async fn attempts(handle: StoreHandle<'_>, error: &StoreError) -> u64 {
        let made = &Cell::new(0);
        let answer = handle.run(|_| async move {
            match made.replace(made.get() + 1) {
                0 => std::future::pending().await,
                99 => Ok(()),
                _ => Err(error.clone()),
            }
        });
        assert_eq!(answer.await.is_ok(), made.get() == 100);
        made.get()
    }

    #[tokio::test(start_paused = true)]
    async fn each_policy_retries_what_may_pass_in_its_time() {
        let store: &dyn ZoneStore = &MemoryStore::new();
        let handles = [
            store.once(),
            store.retrying(),
            store.at_startup("test"),
            store.for_metadata(false),
            store.for_metadata(true),
        ];
        for (error, expected) in [
            (StoreError::Retry("busy".into()), [1, ATTEMPTS, 100, 100, 100]),
            (StoreError::Full("no space".into()), [1, 2, 100, 100, 100]),
            (StoreError::Misconfigured("certificate".into()), [1, 2, 2, 2, 100]),
            (StoreError::Denied("wrong key".into()), [1, 2, 2, 2, 100]),
            (StoreError::Invalid("no bucket".into()), [1, 2, 2, 2, 100]),
            (StoreError::Corrupt("sync failed".into()), [1, 2, 2, 2, 2]),
        ] {
            for (handle, expected) in handles.into_iter().zip(expected) {
                assert_eq!(attempts(handle, &error).await, expected, "{error}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_listings_are_complete_past_their_first_page() {
        let (faults, slow) = (Faults::new(1), Duration::from_secs(90));
        faults.add(
            Rule::new(Fault::Delay {
                least: slow,
                most: slow,
            })
            .op(Op::List),
        );
        let store: &dyn ZoneStore = &FaultStore::new(Arc::new(MemoryStore::new()), faults);
        let (store, keys) = (store.once(), ["a/1", "a/22", "a/3", "a/4", "a/555", "b/1"]);
        for key in keys {
            store.upload(key, &Bytes::from(key).into()).await.unwrap();
        }
        assert_eq!(
            store.list_all("a/", Some("a/1".into())).await.unwrap(),
            keys[1..5]
        );
        assert_eq!(
            store.find("a/", |key| key.len() == 5).await,
            Ok(Some("a/555".into()))
        );
        assert_eq!(store.find("a/", |key| key == "b/1").await, Ok(None));
        let (mut pages, mut sizes) = (store.pages("a/", None), Vec::new());
        while let Some(page) = pages.next_sizes().await.unwrap() {
            sizes.extend(page.into_iter().map(|(_, size)| size));
        }
        assert_eq!(sizes, [3, 4, 3, 3, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_listing_of_a_store_that_hangs_fails_soon() {
        let faults = Faults::new(1);
        faults.cut(Cut::Silent);
        let store: &dyn ZoneStore = &FaultStore::new(Arc::new(MemoryStore::new()), faults);
        let listed = timeout(TIMEOUT / 2, store.once().list("", None, 1)).await;
        assert!(listed.unwrap().is_err());
    }
}
