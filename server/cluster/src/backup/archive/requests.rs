//! Requests to a store, with retries and time limits.

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use millrace_server_base::env::Ambient;
use millrace_wal::zone::PreflightError;
use millrace_wal::{StoreError, ZoneStore, preflight};
use tokio::time::timeout;

const RETRIES: usize = 7;
/// The pause after the first attempt; it doubles with each.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Time for one attempt, apart from its transfer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// A slower transfer counts as failed. A target may be far away.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;
/// Large, because some stores list everything for each page.
const LIST_PAGE: usize = if cfg!(test) { 2 } else { 50_000 };

/// Repeats a request that transfers about `len` bytes while its error may pass.
pub async fn patiently<T, F>(len: u64, ask: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let limit = ANSWER_TIMEOUT + Duration::from_secs(len / BYTES_PER_SECOND_MIN);
    let attempt = || {
        let answer = timeout(limit, ask());
        async move {
            let unanswered = |_| StoreError::Retry(format!("timed out after {limit:?}"));
            answer.await.map_err(unanswered)?
        }
    };
    let pauses = ExponentialBuilder::new()
        .with_min_delay(PAUSE_MIN)
        .with_max_times(RETRIES);
    attempt
        .retry(pauses)
        .sleep(tokio::time::sleep)
        .when(StoreError::retryable)
        .await
}

/// Checks that a store keeps the promises of a [`ZoneStore`].
pub async fn check_fit(store: &dyn ZoneStore, ambient: &dyn Ambient) -> Result<(), PreflightError> {
    let attempt = move || async move {
        match preflight(store, ambient.random_u128()).await {
            Err(PreflightError::Store(error)) => Err(error),
            answer => Ok(answer),
        }
    };
    patiently(0, attempt).await?
}

/// Lists the keys under a prefix, page by page.
pub struct Pages<'a> {
    store: &'a dyn ZoneStore,
    prefix: &'a str,
    after: Option<String>,
    is_done: bool,
}

impl<'a> Pages<'a> {
    pub fn new(store: &'a dyn ZoneStore, prefix: &'a str) -> Self {
        Self {
            store,
            prefix,
            after: None,
            is_done: false,
        }
    }

    pub async fn next_page(&mut self) -> Result<Option<Vec<String>>, StoreError> {
        if self.is_done {
            return Ok(None);
        }
        let (store, prefix, after) = (self.store, self.prefix, self.after.as_deref());
        // A listed key takes several hundred bytes on the wire.
        let page = patiently(LIST_PAGE as u64 * 512, || store.list(prefix, after, LIST_PAGE)).await?;
        self.is_done = page.len() < LIST_PAGE;
        self.after = page.last().cloned();
        Ok(Some(page))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn errors_and_timeouts_are_retried_up_to_the_limit() {
        for (failures, is_ok) in [(RETRIES, true), (RETRIES + 1, false)] {
            let attempts = &std::cell::Cell::new(0);
            let answer = patiently(0, || async move {
                match attempts.replace(attempts.get() + 1) {
                    0 => std::future::pending().await,
                    before if before < failures => Err(StoreError::Retry("busy".into())),
                    _ => Ok(()),
                }
            });
            assert_eq!((answer.await.is_ok(), attempts.get()), (is_ok, RETRIES + 1));
        }
    }
}
