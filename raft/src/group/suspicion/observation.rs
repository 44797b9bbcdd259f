//! Whether one process is suspected, as a plain function of what was heard from it.

use std::time::Duration;

use millrace_metadata::version::Version;
use tokio::time::Instant;

/// One failure can be a connection that a proxy has closed.
const FAILURES_MIN: u32 = 2;

pub(super) struct Observation {
    /// Of its release. `None` until it has answered a probe: this member may only have a wrong address of it.
    version_max: Option<Version>,
    /// Probes in a row that failed, or that another process answered.
    failures: u32,
    /// A heartbeat came while probes failed, as behind a one-way firewall.
    ignores_failures: bool,
    /// How long probes have waited since it was last heard, counted in this member's ticks.
    silence: Duration,
    silence_max: Duration,
    pub heard_at: Instant,
}

impl Observation {
    pub fn new(silence_max: Duration, now: Instant) -> Self {
        Self {
            version_max: None,
            failures: 0,
            ignores_failures: false,
            silence: Duration::ZERO,
            silence_max,
            heard_at: now,
        }
    }

    /// The newest version that it knows, if it is suspected.
    pub fn suspected(&self) -> Option<Version> {
        let is_gone = self.failures >= FAILURES_MIN && !self.ignores_failures;
        if is_gone || self.silence >= self.silence_max {
            self.version_max
        } else {
            None
        }
    }

    /// Whether its last probe was answered.
    pub fn is_reachable(&self) -> bool {
        self.version_max.is_some() && self.failures == 0
    }

    /// Whether one more failure would make it a suspect.
    pub fn has_failed_once(&self) -> bool {
        self.version_max.is_some() && self.failures + 1 == FAILURES_MIN
    }

    pub fn answered(&mut self, version_max: Version, now: Instant) {
        *self = Self {
            version_max: Some(version_max),
            ..Self::new(self.silence_max, now)
        };
    }

    pub fn failed(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    pub fn waited(&mut self, tick: Duration) {
        self.silence += tick;
    }

    /// Something has answered at its address. That may be a later process.
    pub fn contact(&mut self, at: Instant) {
        if at > self.heard_at {
            (self.heard_at, self.silence) = (at, Duration::ZERO);
        }
    }

    /// This very process has sent something.
    pub fn heartbeat(&mut self, now: Instant) {
        (self.heard_at, self.silence) = (now, Duration::ZERO);
        // The first failure of a crash can overtake the last heartbeat.
        self.ignores_failures |= self.failures >= FAILURES_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a`nswer, `f`ailure, a second of `s`ilence, `c`ontact, `h`eartbeat.
    fn is_suspected_after(events: &str) -> bool {
        let mut now = Instant::now();
        let mut observation = Observation::new(Duration::from_secs(2), now);
        for event in events.chars() {
            now += Duration::from_secs(60);
            match event {
                'a' => observation.answered(Version(7), now),
                'f' => observation.failed(),
                's' => observation.waited(Duration::from_secs(1)),
                'c' => observation.contact(now),
                _ => observation.heartbeat(now),
            }
        }
        observation.suspected().is_some()
    }

    #[test]
    fn a_process_that_has_answered_is_suspected_after_two_failures_or_a_silence() {
        for events in ["aff", "ass", "afhf", "affc", "affhaff", "affhss"] {
            assert!(is_suspected_after(events), "{events}");
        }
        for events in [
            "ffss", "af", "afaf", "as", "ascs", "assc", "assh", "assa", "affa", "affh", "affhff",
        ] {
            assert!(!is_suspected_after(events), "{events}");
        }
    }
}
