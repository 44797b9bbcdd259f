//! Waiting for a condition instead of a fixed time.

use std::fmt::Debug;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The timeout for anything that should happen soon: only a hang reaches it, even on a loaded machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a check returns: `true`, `Some` or `Ok` ends the wait.
pub trait Outcome {
    type Value;

    /// The value, or what to add to the failure message.
    fn ready(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn ready(self) -> Result<(), String> {
        self.then_some(()).ready()
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn ready(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Debug> Outcome for Result<T, E> {
    type Value = T;

    fn ready(self) -> Result<T, String> {
        self.map_err(|error| format!("; last error: {error:?}"))
    }
}

/// Repeats `check` until it succeeds, and returns its value.
///
/// # Panics
///
/// After [`PATIENCE`], with `what` and the last error.
pub async fn eventually<O: Outcome>(what: &str, mut check: impl AsyncFnMut() -> O) -> O::Value {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match check().await.ready() {
            Ok(value) => return value,
            Err(last) => assert!(Instant::now() < deadline, "timed out waiting until {what}{last}"),
        }
        sleep(POLL_INTERVAL).await;
    }
}
