//! Tells the operator about clients that were cut off, without letting them flood the log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(10);

/// One for each port. Clones share it.
#[derive(Clone, Default)]
pub(super) struct CutLog(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    logged: Option<Instant>,
    /// Cuts since the last line.
    skipped: u64,
}

impl CutLog {
    pub(super) fn note(&self, peer: SocketAddr, what: &str) {
        if let Some(not_logged) = self.count() {
            tracing::info!(%peer, not_logged, "{what}");
        }
    }

    /// Counts a cut. If a line is due, returns how many cuts had none since the last one.
    fn count(&self) -> Option<u64> {
        let mut state = self.0.lock();
        if state.logged.is_some_and(|at| at.elapsed() < INTERVAL) {
            state.skipped += 1;
            return None;
        }
        state.logged = Some(Instant::now());
        Some(std::mem::take(&mut state.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cuts_without_a_line_are_counted_in_the_next() {
        let log = CutLog::default();
        assert_eq!([log.count(), log.count(), log.count()], [Some(0), None, None]);
        tokio::time::sleep(INTERVAL).await;
        assert_eq!(log.count(), Some(2));
    }
}
