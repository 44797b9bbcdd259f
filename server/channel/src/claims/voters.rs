//! The claims of the voters, for a node that does not vote.
//!
//! Old copies of the voters' directories can form a majority without any other node. If only others had deleted since,
//! no claim would refuse those copies, and they would give out the numbers of deleted chunks again. So a node that does
//! not vote deletes only what a majority of the voters has claimed the store after:
//!
//! ```text
//!  worker ── wanted: a log index ──► leader ──► voter: applies that entry, then claims the store
//!  worker ◄── what a majority has reached ── leader ◄── claimed through: a log index
//! ```
//!
//! All of it travels in heartbeats. It names log indexes and not times, so a delayed heartbeat proves nothing false.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_raft::group::Meta;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{ClaimError, Claims, PAUSE, Purpose};

/// Before a voter tries a failed claim again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// While a node waits for the voters' claims.
const WARNS_EVERY: Duration = Duration::from_secs(60);

/// What this node's claims and its heartbeats tell each other. Clones share it.
#[derive(Clone)]
pub struct VoterClaims {
    shared: Arc<Shared>,
}

struct Shared {
    meta: Meta,
    /// The highest log index that this node has asked the voters for.
    wanted: Mutex<Option<u64>>,
    /// A majority of the voters has claimed the store after applying this entry.
    majority: watch::Sender<Option<u64>>,
    /// Those claims come after everything that was committed before this time.
    covered: Mutex<Option<Instant>>,
    /// The highest log index that other nodes have asked this one for.
    asked: watch::Sender<u64>,
    /// This process has claimed the store after applying this entry.
    claimed: Mutex<Option<u64>>,
}

impl VoterClaims {
    pub fn new(meta: Meta) -> Self {
        Self {
            shared: Arc::new(Shared {
                meta,
                wanted: Mutex::default(),
                majority: watch::Sender::default(),
                covered: Mutex::default(),
                asked: watch::Sender::default(),
                claimed: Mutex::default(),
            }),
        }
    }

    /// The log index after which this node wants the voters to claim the store.
    pub fn wanted(&self) -> Option<u64> {
        *self.shared.wanted.lock()
    }

    /// The log index after which this node has claimed the store.
    pub fn claimed(&self) -> Option<u64> {
        *self.shared.claimed.lock()
    }

    /// Takes from the leader what other nodes want of this one, and what a majority of the voters has claimed.
    pub fn hear(&self, asked: Option<u64>, majority: Option<u64>) {
        raise(&self.shared.asked, asked.unwrap_or(0));
        raise(&self.shared.majority, majority);
    }

    /// Waits until the voters' claims come after everything that was committed `age` ago. With [`Duration::MAX`], until
    /// a majority has claimed at all, which shows that it does not run on old copies. Cancel safe.
    pub(super) async fn wait(&self, age: Duration) {
        let (shared, now) = (&*self.shared, Instant::now());
        let is_covered = shared
            .covered
            .lock()
            .is_some_and(|at| now.duration_since(at) < age);
        if is_covered || !self.is_needed() || planted(Bug::WorkerDeletesUnclaimed) {
            return;
        }
        if age == Duration::MAX {
            return self.majority_reaches(0).await;
        }
        // This node's replica may be behind.
        while shared.meta.linearize().await.is_err() {
            sleep(PAUSE).await;
        }
        let index = shared.meta.applied_index();
        keep_highest(&shared.wanted, index);
        self.majority_reaches(index).await;
        keep_highest(&shared.covered, now);
    }

    fn is_needed(&self) -> bool {
        let meta = &self.shared.meta;
        let mut members = meta.members().into_iter();
        !members.any(|member| member.voter && member.node == meta.node())
    }

    async fn majority_reaches(&self, index: u64) {
        let mut majority = self.shared.majority.subscribe();
        loop {
            let reached = majority.wait_for(|through| *through >= Some(index));
            if timeout(WARNS_EVERY, reached).await.is_ok() {
                return;
            }
            tracing::warn!(
                "takeovers or deletions on this node are waiting for a majority of the voters to claim the store; \
                 check that the voters are running and can write to it"
            );
        }
    }
}

impl Claims {
    /// Claims the store once, and again whenever the leader passes on another node's wish for it. Ends when this
    /// directory is refused or the metadata is closed.
    pub async fn renew_for_others(self) {
        let (Some(_), Some(voters)) = (&self.shared, &self.voters) else {
            return;
        };
        let Shared {
            meta, asked, claimed, ..
        } = &*voters.shared;
        let mut asked = asked.subscribe();
        let (mut through, mut age) = (0, Duration::MAX);
        loop {
            match self.renew_own(Purpose::OtherNodes, age).await {
                Ok(()) => keep_highest(claimed, through),
                Err(ClaimError::OldCopy(_) | ClaimError::Fenced(_)) => return,
                Err(error) => {
                    tracing::info!(%error, "failed to renew the store claim for other nodes; will retry");
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            let index = asked.wait_for(|index| *index > through).await.map(|index| *index);
            let index = index.expect("the sender is in `self`");
            if meta.wait_applied(index).await.is_err() {
                return;
            }
            (through, age) = (meta.applied_index(), Duration::ZERO);
        }
    }
}

fn raise<T: Ord + Copy>(watched: &watch::Sender<T>, to: T) {
    watched.send_if_modified(|now| {
        let rises = to > *now;
        *now = to.max(*now);
        rises
    });
}

fn keep_highest<T: Ord + Copy>(highest: &Mutex<Option<T>>, value: T) {
    let mut highest = highest.lock();
    *highest = Some(value).max(*highest);
}
