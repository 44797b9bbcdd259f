//! Waits for a store that does not answer yet.

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use tokio::time::{sleep, timeout};

use super::PreflightError;

/// After this long one try is given up. Clients of object stores have limits of their own, which are shorter.
const TRY_MAX: Duration = Duration::from_secs(120);
/// The first pause between tries. Each following one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// The longest pause. A store that is back is not kept waiting for longer.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Repeats what `ask` asks of the store until it is answered, however long that takes, and says in the log why it has to
/// wait. A machine may have power before it has a network.
///
/// # Errors
///
/// Only what waiting cannot mend. `store` is for people and has no secret in it.
pub async fn answered<T, E, F>(store: &str, ask: impl Fn() -> F) -> Result<T, PreflightError>
where
    F: Future<Output = Result<T, E>>,
    PreflightError: From<E>,
{
    let ask = async || match timeout(TRY_MAX, ask()).await {
        Ok(answer) => answer.map_err(PreflightError::from),
        Err(_) => Err(PreflightError::unanswered(TRY_MAX)),
    };
    let pauses = ExponentialBuilder::new()
        .with_min_delay(PAUSE_MIN)
        .with_max_delay(PAUSE_MAX)
        .without_max_times();
    let tell = |error: &PreflightError, pause: Duration| {
        tracing::warn!(store, %error, again_in = ?pause, "waiting for the store; no requests are served until it is available");
    };
    ask.retry(pauses)
        .sleep(sleep)
        .when(PreflightError::retryable)
        .notify(tell)
        .await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::Instant;

    use super::*;
    use crate::fault::{Cut, FaultStore, Faults};
    use crate::zone::{MemoryStore, StoreError, preflight};

    #[tokio::test(start_paused = true)]
    async fn a_store_that_does_not_answer_is_waited_for() {
        for cut in [Cut::Refusing, Cut::Silent] {
            let faults = Faults::new(1);
            let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
            faults.cut(cut);
            let power = Duration::from_secs(3600);
            tokio::spawn(async move {
                sleep(power).await;
                faults.heal();
            });
            let began = Instant::now();
            let found = answered("test", || preflight(&store, 1)).await;
            assert_eq!(found, Ok(()), "{cut:?}");
            assert!(began.elapsed() >= power, "{cut:?}");
            assert!(began.elapsed() <= power + TRY_MAX + PAUSE_MAX, "{cut:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_waiting_cannot_mend_is_told_at_once() {
        for error in [
            PreflightError::IgnoresCondition,
            StoreError::Denied("wrong key".into()).into(),
            StoreError::Invalid("no such bucket".into()).into(),
            StoreError::misconfigured("untrusted certificate").into(),
        ] {
            let began = Instant::now();
            let told = answered("test", || async { Err::<(), _>(error.clone()) }).await;
            assert_eq!(told, Err(error));
            assert_eq!(began.elapsed(), Duration::ZERO);
        }
    }
}
