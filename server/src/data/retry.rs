//! When and for how long the data commands retry. [`Resend`] decides whether they may.

use std::time::Duration;

use millrace_http_client::{Error, Resend, Result};
use tokio::time::{Instant, sleep};

/// Long enough for a failover or a restart.
pub const RETRY_FOR: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pauses between attempts. Replace it with the default after any progress.
#[derive(Default)]
pub struct Backoff {
    failing_since: Option<Instant>,
    has_warned: bool,
}

impl Backoff {
    /// Waits for the next attempt. Returns the error if `resend` forbids one, or failures have lasted for `limit`.
    pub async fn after(&mut self, error: Error, resend: Resend, limit: Duration) -> Result<()> {
        sleep(self.pause(&error, resend, limit).ok_or(error)?).await;
        Ok(())
    }

    pub fn pause(&mut self, error: &Error, resend: Resend, limit: Duration) -> Option<Duration> {
        let failing_for = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        if !resend.allows(error) || failing_for >= limit {
            return None;
        }
        if failing_for > PAUSE_MAX && !std::mem::replace(&mut self.has_warned, true) {
            super::note(&format!("millrace: warning: {error}; retrying"));
        }
        Some(failing_for.clamp(PAUSE_MIN, PAUSE_MAX))
    }
}

/// Repeats an idempotent request for up to `limit`. An unreachable server fails at once.
pub async fn query<T>(limit: Duration, request: impl AsyncFn() -> Result<T>) -> Result<T> {
    retry(Resend::IfAnswered, limit, request).await
}

/// Repeats a change only if it was not applied.
pub async fn at_most_once<T>(request: impl AsyncFn() -> Result<T>) -> Result<T> {
    retry(Resend::IfNotApplied, RETRY_FOR, request).await
}

async fn retry<T>(resend: Resend, limit: Duration, request: impl AsyncFn() -> Result<T>) -> Result<T> {
    let mut backoff = Backoff::default();
    loop {
        match request().await {
            Err(error) => backoff.after(error, resend, limit).await?,
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use millrace_http_client::Side;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_is_repeated_only_if_that_is_safe_and_there_is_time() {
        for (code, is_safe) in [("server_draining", true), ("unavailable", false)] {
            let attempts = Cell::new(0);
            let request = async || {
                attempts.update(|count| count + 1);
                let body = format!(r#"{{"code":"{code}","message":""}}"#);
                Err::<(), _>(Error::refused(Side::Server, 503, body.into()))
            };
            at_most_once(&request).await.unwrap_err();
            assert_eq!(attempts.take() > 1, is_safe, "{code}");
            query(RETRY_FOR, &request).await.unwrap_err();
            assert!(attempts.take() > 1, "{code}");
            query(Duration::ZERO, &request).await.unwrap_err();
            assert_eq!(attempts.take(), 1, "{code}");
        }
    }
}
