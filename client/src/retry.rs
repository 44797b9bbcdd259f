//! When a failed request is repeated, after which pause, and how often.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

use crate::error::Error;

/// Longest pause that a server's `retry_after` can impose.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Cost of a retry, in successes.
const RETRY_COST: u64 = 10;

/// Limits and delays for automatic retries.
///
/// After a [retryable](Error::retryable) error, the client retries reads and idempotent requests, such as creating or
/// reconfiguring a stream. It retries other requests, such as deletions and single appends, only if the failed attempt
/// [was not applied](Error::may_have_happened).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The maximum number of attempts per call, including the first; 0 is treated as 1. Sessions use
    /// [`patience`](Self::patience) instead. Default: 5.
    pub attempts_max: u32,
    /// The delay before the first retry. It doubles with each retry, and random jitter adds up to 100%. Default: 50 ms.
    pub delay_min: Duration,
    /// The maximum delay before jitter. The server can [request](Error::retry_after) a longer delay, of up to 30
    /// seconds. Default: 2 seconds.
    pub delay_max: Duration,
    /// The retry budget of the whole client, which keeps retries from overloading a failing server. Default: 100.
    ///
    /// Each retry uses one unit, and ten calls that succeed on their first attempt restore one. While the budget is
    /// empty, sessions wait at least `delay_max` between attempts, and calls are not retried, except once to replace a
    /// token provider's rejected token.
    pub budget: u32,
    /// How long a session keeps retrying without progress. Default: 60 seconds.
    pub patience: Duration,
    /// Whether to retry a single append whose outcome is unknown. Default: never.
    pub appends: AppendRetry,
}

/// Whether [`Stream::append`](crate::Stream::append) retries when the outcome is unknown. Sessions are not affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AppendRetry {
    /// Return the error.
    #[default]
    Never,
    /// Retry if the batch has a [`match_seq_num`](crate::Batch::match_seq_num), which prevents a duplicate. If that
    /// condition then fails, the error is [`Error::Unknown`], because either the earlier attempt or another writer may
    /// have taken the sequence number.
    IfMatched,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            attempts_max: 5,
            delay_min: Duration::from_millis(50),
            delay_max: Duration::from_secs(2),
            budget: 100,
            patience: Duration::from_secs(60),
            appends: AppendRetry::default(),
        }
    }
}

/// What makes a request safe to repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Safety {
    /// It changes nothing.
    Read,
    /// To apply it twice is to apply it once.
    Idempotent,
    /// Only the promise that it did not happen.
    Once,
}

impl Safety {
    pub(crate) fn allows(self, error: &Error) -> bool {
        error.retryable() && (self != Self::Once || !error.may_have_happened())
    }
}

/// Growing, jittered pauses; from the start again after each success.
#[derive(Debug)]
pub(crate) struct Backoff {
    builder: ExponentialBuilder,
    delays: ExponentialBackoff,
    delay_max: Duration,
}

impl Backoff {
    pub(crate) fn new(policy: &RetryPolicy, seed: u64) -> Self {
        let builder = ExponentialBuilder::new()
            .with_factor(2.0)
            .with_min_delay(policy.delay_min)
            .with_max_delay(policy.delay_max)
            .with_jitter()
            .with_jitter_seed(seed)
            .without_max_times();
        Self {
            builder,
            delays: builder.build(),
            delay_max: policy.delay_max,
        }
    }

    pub(crate) fn reset(&mut self) {
        self.delays = self.builder.build();
    }

    /// The pause after this error.
    pub(crate) fn next(&mut self, error: &Error) -> Duration {
        let delay = self.delays.next().unwrap_or(self.delay_max);
        let asked = error.retry_after().unwrap_or_default().min(RETRY_AFTER_MAX);
        delay.max(asked)
    }
}

/// A bucket of retries, shared by all calls of a client. It fills with successes, not with time.
#[derive(Debug)]
pub(crate) struct Budget {
    level: AtomicU64,
    level_max: u64,
}

impl Budget {
    pub(crate) fn new(retries: u32) -> Self {
        let level_max = u64::from(retries) * RETRY_COST;
        Self {
            level: AtomicU64::new(level_max),
            level_max,
        }
    }

    /// Takes one retry, if there is one.
    pub(crate) fn take(&self) -> bool {
        self.update(|level| level.checked_sub(RETRY_COST))
    }

    /// A call succeeded at its first try.
    pub(crate) fn succeeded(&self) {
        self.update(|level| (level < self.level_max).then_some(level + 1));
    }

    fn update(&self, change: impl FnMut(u64) -> Option<u64>) -> bool {
        self.level
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, change)
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_costs_no_more_retries_than_the_budget_holds() {
        let budget = Budget::new(3);
        assert_eq!((0..100).filter(|_| budget.take()).count(), 3);
    }

    #[test]
    fn ten_successes_give_one_retry_back_and_no_more_than_the_budget_holds() {
        let budget = Budget::new(2);
        assert!(budget.take() && budget.take() && !budget.take());
        (0..9).for_each(|_| budget.succeeded());
        assert!(!budget.take());
        budget.succeeded();
        assert!(budget.take() && !budget.take());
        (0..1000).for_each(|_| budget.succeeded());
        assert_eq!((0..100).filter(|_| budget.take()).count(), 2);
    }

    #[test]
    fn pauses_grow_within_their_bounds_and_differ_between_clients() {
        let policy = RetryPolicy::default();
        let error = Error::Broken("x".into());
        let pauses = |seed| {
            let mut backoff = Backoff::new(&policy, seed);
            (0..10).map(|_| backoff.next(&error)).collect::<Vec<_>>()
        };
        let first = pauses(1);
        assert!(first.iter().all(|pause| *pause >= policy.delay_min));
        assert!(first.iter().all(|pause| *pause <= 2 * policy.delay_max));
        assert!(first[9] >= policy.delay_max);
        assert_ne!(first, pauses(2));
        assert_eq!(first, pauses(1));
    }

    #[test]
    fn a_server_can_ask_for_a_longer_pause_but_not_for_any() {
        let mut error = crate::error::ServerError {
            code: "rate_limited".into(),
            message: String::new(),
            retryable: true,
            may_have_happened: false,
            retry_after: Some(Duration::from_secs(5)),
            blames_node: false,
            is_stream_closed: false,
            source: tonic::Status::unknown("").into(),
        };
        let mut backoff = Backoff::new(&RetryPolicy::default(), 1);
        assert_eq!(
            backoff.next(&Error::Server(Box::new(error.clone()))),
            Duration::from_secs(5)
        );
        error.retry_after = Some(Duration::MAX);
        assert_eq!(backoff.next(&Error::Server(Box::new(error))), RETRY_AFTER_MAX);
    }

    #[test]
    fn only_what_is_safe_is_repeated() {
        let maybe = Error::Broken("x".into());
        let no = Error::Unreachable("x".into());
        let never = Error::SeqNumMismatch { next: 1 };
        for safety in [Safety::Read, Safety::Idempotent] {
            assert!(safety.allows(&maybe) && safety.allows(&no) && !safety.allows(&never));
        }
        assert!(!Safety::Once.allows(&maybe) && Safety::Once.allows(&no));
    }
}
