//! Decides which connection failures are logged: each distinct error once per outage of a peer.

use std::collections::{BTreeMap, BTreeSet};

/// Peers that never return would otherwise be remembered forever.
const PEERS_MAX: usize = 1024;
/// Some errors differ at every attempt. That of an expired certificate includes the current time.
const ERRORS_PER_OUTAGE_MAX: usize = 8;

/// The errors logged for each peer since it was last connected.
#[derive(Default)]
pub struct LoggedFailures(BTreeMap<String, BTreeSet<String>>);

impl LoggedFailures {
    /// Returns whether to log this failure.
    pub fn record(&mut self, peer: &str, error: &str) -> bool {
        if self.0.len() >= PEERS_MAX {
            self.0.clear();
        }
        let errors = self.0.entry(peer.to_owned()).or_default();
        errors.len() < ERRORS_PER_OUTAGE_MAX && errors.insert(error.to_owned())
    }

    /// Returns whether the peer had an outage.
    pub fn end_outage(&mut self, peer: &str) -> bool {
        self.0.remove(peer).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternating_errors_are_logged_once_per_peer_and_outage() {
        let mut failures = LoggedFailures::default();
        assert!(failures.record("b", "refused"));
        for _outage in 0..2 {
            assert!(!failures.end_outage("a"));
            let logged = ["refused", "timeout", "refused", "timeout"].map(|it| failures.record("a", it));
            assert_eq!(logged, [true, true, false, false]);
            assert!(failures.end_outage("a"));
        }
        assert!(!failures.record("b", "refused"));
    }

    #[test]
    fn an_error_that_keeps_changing_does_not_flood_the_log() {
        let mut failures = LoggedFailures::default();
        let logged = (0..100).filter(|secs| failures.record("a", &format!("expired {secs} seconds ago")));
        assert_eq!(logged.count(), ERRORS_PER_OUTAGE_MAX);
    }
}
