//! When scheduled backups are due. The target is the only record of past backups, so a new leader continues where its
//! predecessor stopped.

use std::time::Duration;

/// A node waits this long after it starts to lead, so that elections and crash loops do not each begin a backup.
const SETTLE: Duration = Duration::from_secs(10);
/// The pause after a failure. It doubles with each further one, up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(30);
const RETRY_MAX: Duration = Duration::from_secs(15 * 60);
/// A backup that claims to have begun further in the future was made by a wrong clock.
const SKEW_MAX_MS: u64 = 60_000;

/// The settings of scheduled backups. Not `Debug`, because the URL may have credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Schedule {
    pub url: String,
    pub every: Duration,
    pub keep: Duration,
    pub verify_every: Duration,
}

impl Schedule {
    /// The longest default of `verify_every`, and the period in a target without a schedule.
    pub const VERIFY_EVERY_DEFAULT: Duration = Duration::from_secs(30 * 24 * 3600);

    /// How long a new leader waits before it looks at the target.
    pub(super) fn first_pause(&self) -> Duration {
        SETTLE.min(self.every)
    }

    /// The time until the next backup, if the newest one began at `began_ms`. Zero if it is due.
    pub(super) fn pause_after(&self, began_ms: u64, now_ms: u64) -> Duration {
        if began_ms > now_ms.saturating_add(SKEW_MAX_MS) {
            return Duration::ZERO;
        }
        let age = Duration::from_millis(now_ms.saturating_sub(began_ms));
        self.every.saturating_sub(age)
    }

    /// The time until the next attempt, after this many failures in a row.
    pub(super) fn pause_after_failures(&self, failures: u32) -> Duration {
        let factor = 2u32.saturating_pow(failures.saturating_sub(1));
        RETRY_MIN.saturating_mul(factor).min(RETRY_MAX).min(self.every)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;

    fn every(seconds: u64) -> Schedule {
        Schedule {
            verify_every: Duration::MAX,
            url: String::new(),
            every: Duration::from_secs(seconds),
            keep: Duration::ZERO,
        }
    }

    #[test]
    fn a_backup_is_due_one_interval_after_the_newest_began() {
        let minutes = |began: u64, now: u64| {
            let pause = every(3600).pause_after(began * MINUTE_MS, now * MINUTE_MS);
            pause.as_secs() / 60
        };
        assert_eq!(minutes(100, 100), 60);
        assert_eq!(minutes(100, 145), 15);
        assert_eq!(minutes(100, 160), 0);
        assert_eq!(minutes(100, 9000), 0);
        assert_eq!(minutes(101, 100), 60, "clocks differ a little");
        assert_eq!(minutes(9000, 100), 0, "a wrong clock does not stop backups");
    }

    #[test]
    fn failures_are_retried_ever_more_slowly_but_within_the_interval() {
        let pauses = [1, 2, 3, 6, u32::MAX].map(|count| every(3600).pause_after_failures(count).as_secs());
        assert_eq!(pauses, [30, 60, 120, 900, 900]);
        assert_eq!(every(5).pause_after_failures(3).as_secs(), 5);
        assert_eq!(every(5).first_pause().as_secs(), 5);
    }
}
