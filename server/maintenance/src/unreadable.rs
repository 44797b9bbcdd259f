//! Objects and streams that compaction leaves out because it failed to read or rewrite them, with exponential backoff.
//!
//! A damaged object must not hold up the others, but a failed read may also be a single timeout of the store.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use millrace_api::segment::SegmentObjectId;
use tokio::time::Instant;

const PAUSE_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Unreadable<K = SegmentObjectId> {
    first_pause: Duration,
    objects: HashMap<K, Failure>,
}

struct Failure {
    at: Instant,
    pause: Duration,
    is_left_out: bool,
}

impl<K: Eq + Hash> Unreadable<K> {
    pub fn new(first_pause: Duration) -> Self {
        Self {
            first_pause,
            objects: HashMap::new(),
        }
    }

    pub fn failed(&mut self, object: K, at: Instant) {
        let last = self.objects.get(&object);
        let pause = last
            .map_or(self.first_pause, |last| last.pause * 2)
            .min(PAUSE_MAX);
        self.objects.insert(
            object,
            Failure {
                at,
                pause,
                is_left_out: true,
            },
        );
    }

    pub fn is_left_out(&self, object: K) -> bool {
        self.objects.get(&object).is_some_and(|it| it.is_left_out)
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
            unreadable.failed(object, now);
            assert!(!unreadable.release(now + Duration::from_secs(seconds - 1)));
            assert!(unreadable.is_left_out(object));
            now += Duration::from_secs(seconds);
            assert!(unreadable.release(now));
            assert!(!unreadable.is_left_out(object));
        }
        assert!(!unreadable.release(now + PAUSE_MAX));
        assert!(unreadable.objects.is_empty());
    }
}
