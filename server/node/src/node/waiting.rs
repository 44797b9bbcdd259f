//! Logs what a slow start waits for. Metrics are not served yet, so the log is all that an operator has.

use std::convert::Infallible;
use std::time::Duration;

use millrace_server_base::space::Space;
use millrace_server_channel::wals::Wals;
use tokio::time::{Instant, sleep};

const FIRST_AFTER: Duration = Duration::from_secs(5);
const AGAIN_AFTER: Duration = Duration::from_secs(30);

/// Runs a step of the start. While it lasts, logs `what` it does and the `causes` that are known to hold it up.
pub(super) async fn logged<T>(
    what: &str,
    causes: impl Fn() -> Vec<String>,
    step: impl Future<Output = T>,
) -> T {
    tokio::select! {
        biased;
        done = step => done,
        never = log_wait(what, causes) => match never {},
    }
}

/// What the stores have answered to the last writes that failed, and whether a disk is full.
pub(super) fn store_troubles(wals: &Wals, space: &Space) -> Vec<String> {
    let refusals = wals.all().flat_map(|(_, wal)| wal.refusals());
    refusals.flatten().chain(space.shortage()).collect()
}

async fn log_wait(what: &str, causes: impl Fn() -> Vec<String>) -> Infallible {
    let started = Instant::now();
    sleep(FIRST_AFTER).await;
    loop {
        let (waited_secs, causes) = (started.elapsed().as_secs(), causes());
        let cause = (!causes.is_empty()).then(|| causes.join("; "));
        tracing::warn!(waited_secs, cause, "not serving yet: still {what}");
        sleep(AGAIN_AFTER).await;
    }
}
