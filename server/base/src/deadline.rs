//! Waiting for an optional moment.

use tokio::time::Instant;

/// Waits until this moment, or for ever if there is none. Cancel safe.
pub async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
