//! Keeps the objects that a running backup has yet to copy.
//!
//! ```text
//!  backup ─► own hold ─► heartbeat ─► leader ─► the lowest hold, in every grant ─► each node's deletions stop there
//! ```
//!
//! A hold is a log index: objects that the metadata release after it are not deleted. Holds live in memory only, so they
//! need no cluster version and end soon after their holder. They are not needed for safety: a backup that finds an
//! object gone starts again from newer metadata.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_server_base::space::Space;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A hold outlasts grants without it for this many leases, because a new leader has not heard from the holder yet.
const LEASES_MISSING_MAX: u32 = 2;
/// How long a hold lasts while no leader answers.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// The holds that a node knows of. Clones share them.
#[derive(Clone, Default)]
pub struct Holds {
    state: Arc<Mutex<State>>,
    space: Space,
}

#[derive(Default)]
struct State {
    own: Option<u64>,
    heard: BTreeMap<u64, Heard>,
    /// No leader has answered since the node started, so there may be any hold.
    is_uninformed: bool,
}

struct Heard {
    until: Instant,
    is_missing: bool,
}

/// This node's hold. It ends when dropped.
#[must_use]
pub struct Hold(Holds);

impl Holds {
    pub fn new(space: Space, in_cluster: bool) -> Self {
        let state = State {
            is_uninformed: in_cluster,
            ..State::default()
        };
        let state = Arc::new(Mutex::new(state));
        Self { state, space }
    }

    /// Keeps what is released after this log index. A node has one hold at a time.
    pub fn hold(&self, log_index: u64) -> Hold {
        self.state.lock().own = Some(log_index);
        Hold(self.clone())
    }

    /// This node's hold, for its heartbeats.
    pub fn own(&self) -> Option<u64> {
        self.state.lock().own
    }

    /// Takes the lowest hold that the leader knows of, from its grant of a lease that lasts `ttl`.
    pub fn hear(&self, lowest: Option<u64>, ttl: Duration) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.is_uninformed = false;
        state.heard.retain(|_, heard| now < heard.until);
        for heard in state.heard.values_mut().filter(|heard| !heard.is_missing) {
            heard.is_missing = true;
            heard.until = now + ttl * LEASES_MISSING_MAX;
        }
        if let Some(index) = lowest {
            let heard = Heard {
                until: now + SILENCE_MAX,
                is_missing: false,
            };
            state.heard.insert(index, heard);
        }
    }

    /// Objects that were released after this log index must not be deleted now; `None` if all may be. Nothing is kept
    /// once a disk is within one reserve of refusing appends: they matter more than a backup's time.
    pub fn keep_after(&self) -> Option<u64> {
        if self.space.room_to_reclaim().is_some() || self.space.shortage().is_some() {
            return None;
        }
        let (state, now) = (self.state.lock(), Instant::now());
        if state.is_uninformed {
            return Some(0);
        }
        let heard = state.heard.iter().filter(|(_, heard)| now < heard.until);
        heard.map(|(index, _)| *index).chain(state.own).min()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.state.lock().own = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const TTL: Duration = Duration::from_secs(6);

    #[tokio::test(start_paused = true)]
    async fn an_own_hold_lasts_until_it_is_dropped() {
        let holds = Holds::new(Space::default(), false);
        assert_eq!(holds.keep_after(), None);
        let hold = holds.hold(7);
        advance(SILENCE_MAX * 2).await;
        assert_eq!((holds.own(), holds.keep_after()), (Some(7), Some(7)));
        drop(hold);
        assert_eq!((holds.own(), holds.keep_after()), (None, None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_keeps_everything_until_a_leader_has_answered() {
        let holds = Holds::new(Space::default(), true);
        assert_eq!(holds.keep_after(), Some(0));
        holds.hear(None, TTL);
        assert_eq!(holds.keep_after(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_survives_an_election_and_a_leader_that_has_not_heard_of_it_yet() {
        let holds = Holds::default();
        holds.hear(Some(7), TTL);
        advance(TTL * 10).await;
        holds.hear(None, TTL);
        advance(TTL).await;
        assert_eq!(holds.keep_after(), Some(7));
        holds.hear(Some(7), TTL);
        advance(TTL * 10).await;
        assert_eq!(holds.keep_after(), Some(7));
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_ends_when_the_leader_stops_naming_it_or_stays_silent() {
        let holds = Holds::default();
        holds.hear(Some(7), TTL);
        for _ in 0..LEASES_MISSING_MAX {
            holds.hear(Some(9), TTL);
            assert_eq!(holds.keep_after(), Some(7));
            advance(TTL).await;
        }
        assert_eq!(holds.keep_after(), Some(9));
        advance(SILENCE_MAX).await;
        assert_eq!(holds.keep_after(), None);
    }
}
