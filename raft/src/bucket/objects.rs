//! Requests to the store, repeated until they are answered.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_wal::{CreateOutcome, Payload, ReadRange, StoreError as RequestError, ZoneStore};
use tokio::time::{sleep, timeout};

use super::format;
use crate::error::{MetaError, StoreError};

/// Time for the first attempt at a request. It doubles after each timeout, so that a large object gets through a slow link.
const ATTEMPT_MIN: Duration = Duration::from_secs(4);
const ATTEMPT_MAX: Duration = Duration::from_secs(128);
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Keys per listing request.
const PAGE: usize = 1_000;

/// Who holds a slot after a create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    ThisProcess,
    Another,
}

#[derive(Clone)]
pub struct Objects {
    store: Arc<dyn ZoneStore>,
    /// A start fails on errors that need an operator. A running node retries them, because its store did work.
    running: bool,
}

impl Objects {
    pub fn starting(store: Arc<dyn ZoneStore>) -> Self {
        Self {
            store,
            running: false,
        }
    }

    pub fn running(self) -> Self {
        Self {
            running: true,
            ..self
        }
    }

    /// For requests that are not repeated.
    pub fn store(&self) -> &dyn ZoneStore {
        &*self.store
    }

    /// Reads an object that must exist.
    pub async fn read(&self, key: String) -> Result<Bytes, MetaError> {
        let found = self.retry(&key, || self.store.get(&key, ReadRange::Full)).await?;
        found.ok_or_else(|| format::damaged(&key, "is missing").into())
    }

    pub async fn upload(&self, key: String, bytes: Bytes) -> Result<(), MetaError> {
        let payload = Payload::from(bytes);
        self.retry(&key, || self.store.upload(&key, &payload)).await
    }

    pub async fn delete(&self, key: String) -> Result<(), MetaError> {
        self.retry(&key, || self.store.delete(&key)).await
    }

    /// Creates a log object, with the same bytes until it is known who holds the slot.
    pub async fn create(&self, slot: u64, bytes: &Bytes) -> Result<Holder, MetaError> {
        let key = format::log_key(slot);
        self.retry(&key, || self.create_once(&key, bytes)).await
    }

    pub async fn create_once(&self, key: &str, bytes: &Bytes) -> Result<Holder, RequestError> {
        let payload = Payload::from(bytes.clone());
        let outcome = self.store.create(key, &payload).await?;
        if outcome == CreateOutcome::Created || planted(Bug::BucketExistsIsOwn) {
            return Ok(Holder::ThisProcess);
        }
        match self.store.get(key, ReadRange::Full).await? {
            Some(found) if found == *bytes => Ok(Holder::ThisProcess),
            Some(_) => Ok(Holder::Another),
            None => Err(RequestError::Retry("conflict with a concurrent create".into())),
        }
    }

    /// The slots and keys under a prefix, in order, starting after the key `after`.
    pub async fn list(
        &self,
        prefix: &str,
        mut after: Option<String>,
    ) -> Result<Vec<(u64, String)>, MetaError> {
        let mut found = Vec::new();
        loop {
            let from = after.as_deref();
            let page = self.retry(prefix, || self.store.list(prefix, from, PAGE)).await?;
            let is_last = page.len() < PAGE;
            after = page.last().cloned();
            for key in page {
                if let Some(slot) = format::slot_of(prefix, &key) {
                    found.push((slot, key));
                }
            }
            if is_last {
                return Ok(found);
            }
        }
    }

    /// The slot of the newest complete state; 0 if there is none.
    pub async fn newest_state(&self) -> Result<u64, MetaError> {
        let states = self.list(format::STATES, None).await?;
        Ok(states.last().map_or(0, |(slot, _)| *slot))
    }

    async fn retry<T, F>(&self, key: &str, request: impl Fn() -> F) -> Result<T, MetaError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let (mut limit, mut pause, mut failures) = (ATTEMPT_MIN, PAUSE_MIN, 0u64);
        loop {
            let error = match timeout(limit, request()).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error,
                Err(_) => {
                    let error = RequestError::Retry(format!("no response within {limit:?}"));
                    limit = (limit * 2).min(ATTEMPT_MAX);
                    error
                }
            };
            if matches!(error, RequestError::Corrupt(_)) {
                let cause = format!("{key}: {error}");
                return Err(StoreError::io("access the metadata in the store", cause).into());
            }
            let is_temporary = error.retryable() && !error.is_misconfigured();
            if !self.running && !is_temporary {
                let why = format!("failed to access the metadata in the store ({key}): {error}");
                return Err(MetaError::Unusable(why.into()));
            }
            failures += 1;
            if failures > 1 && failures.is_power_of_two() {
                tracing::warn!(key, %error, failures, "a metadata request to the store failed; will retry");
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}
