//! Accepts a channel from the leader only when this node's metadata replica is as new as the assignment.
//!
//! A node with a stalled replica could still become the channel's owner, but would never see that it is. It could neither
//! serve nor release the channel. So it declines, and the leader prefers other nodes. Its present channels are not affected.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use millrace_api::id::ChannelId;
use millrace_raft::group::Meta;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::ownership::Registration;

/// Time for the replica to catch up before the node declines.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(500);
/// After a channel went elsewhere, the node goes on declining for this long.
const BACKOFF_FIRST: Duration = Duration::from_secs(10);
/// The longest backoff. Earlier ones are forgotten after as long again.
const BACKOFF_MAX: Duration = Duration::from_secs(3600);

pub struct Offers<'a> {
    meta: &'a Meta,
    registration: &'a Registration,
    /// The leader's last assignment, and the log index that it had applied.
    latest: watch::Sender<(BTreeSet<ChannelId>, u64)>,
    lag: Mutex<Lag>,
}

#[derive(Default)]
struct Lag {
    is_waiting: bool,
    /// The length and the end of the last backoff.
    backoff: Option<(Duration, Instant)>,
}

impl Lag {
    /// It doubles, so that a slow replica makes a channel go back and forth less and less often.
    fn back_off(&mut self, now: Instant) {
        let recent = self.backoff.filter(|(_, end)| now < *end + BACKOFF_MAX);
        let length = recent.map_or(BACKOFF_FIRST, |(last, _)| (2 * last).min(BACKOFF_MAX));
        self.backoff = Some((length, now + length));
    }

    fn declines(&self, now: Instant) -> bool {
        self.is_waiting || self.backoff.is_some_and(|(_, end)| now < end)
    }
}

impl<'a> Offers<'a> {
    pub fn new(meta: &'a Meta, registration: &'a Registration) -> Self {
        Self {
            meta,
            registration,
            latest: watch::Sender::default(),
            lag: Mutex::default(),
        }
    }

    /// Takes the leader's assignment. Channels that it no longer names are given back at once.
    pub fn hear(&self, channels: BTreeSet<ChannelId>, index: u64) {
        self.registration.assign(if self.meta.applied_index() >= index {
            channels.clone()
        } else {
            &channels & &self.accepted()
        });
        self.latest.send_replace((channels, index));
    }

    /// Whether the leader should prefer other nodes for new channels.
    pub fn declines(&self) -> bool {
        self.lag.lock().declines(Instant::now())
    }

    /// Accepts channels once the replica has caught up. Poll it in the task that calls [`hear`](Self::hear).
    pub async fn run(&self) -> Infallible {
        let mut latest = self.latest.subscribe();
        loop {
            let has_new = latest.wait_for(|(channels, _)| !channels.is_subset(&self.accepted()));
            let (offered, index) = has_new.await.expect("the sender is in `self`").clone();
            let offered = &offered - &self.accepted();
            let is_late = timeout(CATCH_UP_WITHIN, self.caught_up(index)).await.is_err();
            if is_late {
                tracing::warn!("this node's metadata replica lags; leaving new channels to other nodes");
                self.lag.lock().is_waiting = true;
                self.caught_up(index).await;
                self.lag.lock().is_waiting = false;
            }
            let remaining = &offered & &self.latest.borrow().0;
            if is_late && remaining != offered {
                self.lag.lock().back_off(Instant::now());
            }
            self.registration.assign_more(remaining);
        }
    }

    async fn caught_up(&self, index: u64) {
        if self.meta.wait_applied(index).await.is_err() {
            // The node is ending.
            std::future::pending::<()>().await;
        }
    }

    fn accepted(&self) -> BTreeSet<ChannelId> {
        self.registration.assigned().borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_its_limit_and_is_forgotten_after_a_quiet_time() {
        let (mut lag, mut now) = (Lag::default(), Instant::now());
        let mut lengths = Vec::new();
        for quiet in [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 3599, 3600] {
            now += Duration::from_secs(quiet);
            lag.back_off(now);
            let began = now;
            while lag.declines(now) {
                now += Duration::from_secs(1);
            }
            lengths.push((now - began).as_secs());
        }
        assert_eq!(
            lengths,
            [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600, 10]
        );
    }
}
