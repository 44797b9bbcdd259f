//! Objects and streams that compaction leaves out because it failed to read or rewrite them, with exponential backoff.
//!
//! A damaged object must not hold up the others, but a failed read may also be a single timeout of the store.

use std::collections::HashMap;
use std::fmt::Display;
use std::hash::Hash;
use std::time::Duration;

use millrace_api::segment::SegmentObjectId;
use tokio::time::Instant;

use crate::runner::Round;

const PAUSE_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Unreadable<K = SegmentObjectId> {
    first_pause: Duration,
    objects: HashMap<K, Failure>,
}

struct Failure {
    at: Instant,
    pause: Duration,
    is_left_out: bool,
    /// The error, if this was not the first failure.
    repeated: Option<String>,
}

impl<K: Copy + Eq + Hash> Unreadable<K> {
    pub fn new(first_pause: Duration) -> Self {
        Self {
            first_pause,
            objects: HashMap::new(),
        }
    }

    pub fn failed(&mut self, object: K, at: Instant, error: impl Display) {
        let last = self.objects.get(&object);
        let pause = last
            .map_or(self.first_pause, |last| last.pause * 2)
            .min(PAUSE_MAX);
        let repeated = last.map(|_| error.to_string());
        self.objects.insert(
            object,
            Failure {
                at,
                pause,
                is_left_out: true,
                repeated,
            },
        );
    }

    /// Ends all pauses.
    pub fn retry_now(&mut self) {
        self.objects.values_mut().for_each(|it| it.is_left_out = false);
    }

    pub fn is_left_out(&self, object: K) -> bool {
        self.objects.get(&object).is_some_and(|it| it.is_left_out)
    }

    /// Adds the items that still need work to the backlog. One that has failed repeatedly also fails the round, whether
    /// it is left out or waits for its next attempt.
    pub fn report<E>(&self, round: &Round, needs_work: impl Fn(K) -> Result<bool, E>) -> Result<(), E> {
        for (item, failure) in &self.objects {
            match &failure.repeated {
                _ if !needs_work(*item)? => {}
                Some(error) => round.fail(1, error),
                None => round.postpone(1),
            }
        }
        Ok(())
    }

    /// Ends the pauses that are over, and returns whether there were any. Forgets objects that have stopped failing.
    pub fn release(&mut self, now: Instant) -> bool {
        let mut released = false;
        self.objects.retain(|_, failure| {
            let end = failure.at + failure.pause;
            released |= now >= end && std::mem::take(&mut failure.is_left_out);
            now < end + PAUSE_MAX
        });
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_server_stores::fixture::Fixture;

    #[tokio::test]
    async fn pauses_double_up_to_an_hour_and_are_then_forgotten() {
        let object = Fixture::new().await.flush(1, 1).await;
        let mut unreadable = Unreadable::new(Duration::from_secs(600));
        let mut now = Instant::now();
        for seconds in [600, 1200, 2400, 3600, 3600] {
            unreadable.failed(object, now, "timeout");
            assert!(!unreadable.release(now + Duration::from_secs(seconds - 1)));
            assert!(unreadable.is_left_out(object));
            now += Duration::from_secs(seconds);
            assert!(unreadable.release(now));
            assert!(!unreadable.is_left_out(object));
        }
        assert!(!unreadable.release(now + PAUSE_MAX));
        assert!(unreadable.objects.is_empty());
    }

    #[test]
    fn rounds_fail_while_an_item_that_failed_twice_needs_work() {
        let (mut items, now) = (Unreadable::new(Duration::from_secs(1)), Instant::now());
        let outcome = |items: &Unreadable<u8>, needs_work| {
            let round = Round::default();
            items.report(&round, |_| Ok::<_, ()>(needs_work)).unwrap();
            round.finish()
        };
        items.failed(7, now, "timeout");
        assert_eq!(outcome(&items, true), (1, None));
        items.failed(7, now, "corrupt");
        assert_eq!(outcome(&items, true), (1, Some("corrupt".into())));
        items.release(now + PAUSE_MAX);
        assert_eq!(outcome(&items, true), (1, Some("corrupt".into())));
        assert_eq!(outcome(&items, false), (0, None));
    }
}
