//! Checksums of the state that are computed from a RocksDB snapshot, while entries are applied.
//!
//! The leader's checksum may arrive before or after this replica has its own. If they differ, the replica fails as
//! soon as it has both.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use millrace_metadata::command::StateChecksum;
use millrace_metadata::error::StoreError;
use millrace_metadata::state::checksum::checksum;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::{Pair, Read};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::store::blocking::Blocking;
use crate::store::state::StateDb;

/// Sums that are remembered. An older one is cancelled if it is still running.
const KEPT: usize = 16;

/// How far this replica is with the checksum of one entry.
#[derive(Debug, Clone)]
pub enum Sum {
    Running,
    Done(u32),
    Failed(StoreError),
}

#[derive(Default)]
pub(crate) struct Sums {
    /// Newest last.
    kept: Mutex<VecDeque<Kept>>,
    mismatch: Mismatch,
}

/// Set by a sum that ends after the leader's has arrived, and differs from it.
type Mismatch = watch::Sender<Option<StoreError>>;

struct Kept {
    job: Arc<Job>,
    thread: Option<JoinHandle<()>>,
}

struct Job {
    index: u64,
    own: watch::Sender<Sum>,
    leader: Mutex<Option<u32>>,
    is_cancelled: AtomicBool,
    mismatch: Mismatch,
}

impl Sums {
    /// Begins to sum the state as it is now. Returns once later writes no longer affect the result.
    pub fn begin(&self, index: u64, state: Arc<StateDb>, blocking: Blocking) {
        let job = Arc::new(Job::new(index, self.mismatch.clone()));
        let thread = match blocking {
            Blocking::Inline => {
                job.run(&*state);
                None
            }
            Blocking::Pool => spawn(&job, state),
        };
        self.keep(Kept { job, thread });
    }

    fn keep(&self, sum: Kept) {
        let mut kept = self.kept.lock();
        if kept.len() == KEPT {
            kept.pop_front();
        }
        kept.push_back(sum);
    }

    /// Notes the leader's checksum, if this replica has or computes one for the same entry.
    pub fn expect(&self, leader: StateChecksum) {
        if let Some(job) = self.job(leader.index) {
            *job.leader.lock() = Some(leader.checksum);
        }
    }

    /// Fails if a finished checksum differs from the leader's.
    pub fn verify(&self) -> Result<(), StoreError> {
        self.kept.lock().iter().try_for_each(|kept| kept.job.verify())
    }

    /// Ready when a sum ends that differs from the leader's. There may be no further entry to fail at.
    pub fn mismatch(&self) -> impl Future<Output = StoreError> + Send + use<> {
        let mut mismatch = self.mismatch.subscribe();
        async move {
            let found = mismatch
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|error| error.clone());
            match found {
                Some(error) => error,
                None => std::future::pending().await,
            }
        }
    }

    /// A sum that runs until the returned function is called with its result.
    #[cfg(test)]
    pub fn begin_unfinished(&self, index: u64) -> impl FnOnce(u32) + use<> {
        let job = Arc::new(Job::new(index, self.mismatch.clone()));
        self.keep(Kept {
            job: job.clone(),
            thread: None,
        });
        move |checksum| job.end(Ok(checksum))
    }

    /// `None` if this replica has not applied that entry since its start, or has forgotten the sum.
    pub fn follow(&self, index: u64) -> Option<watch::Receiver<Sum>> {
        self.job(index).map(|job| job.own.subscribe())
    }

    /// The remembered sums with the indexes of their entries, oldest first.
    pub fn all(&self) -> Vec<(u64, Sum)> {
        let kept = self.kept.lock();
        let sum = |kept: &Kept| (kept.job.index, kept.job.own.borrow().clone());
        kept.iter().map(sum).collect()
    }

    fn job(&self, index: u64) -> Option<Arc<Job>> {
        let kept = self.kept.lock();
        let found = kept.iter().find(|kept| kept.job.index == index);
        found.map(|kept| kept.job.clone())
    }
}

/// Returns when the thread has its snapshot.
fn spawn(job: &Arc<Job>, state: Arc<StateDb>) -> Option<JoinHandle<()>> {
    let (taken, wait) = mpsc::channel::<()>();
    let running = job.clone();
    let thread = thread::Builder::new()
        .name("raft-checksum".into())
        .spawn(move || {
            let moment = state.moment();
            drop(taken);
            running.run(&moment);
        });
    // An error either way: nothing is sent.
    let _ = wait.recv();
    match thread {
        Ok(thread) => Some(thread),
        Err(error) => {
            job.end(Err(StoreError::io("start a thread", error)));
            None
        }
    }
}

impl Drop for Kept {
    /// Waits for one page of rows at most. The thread would otherwise keep the database open.
    fn drop(&mut self) {
        self.job.is_cancelled.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic has been reported by the thread itself.
            let _ = thread.join();
        }
    }
}

impl Job {
    fn new(index: u64, mismatch: Mismatch) -> Self {
        Self {
            mismatch,
            index,
            own: watch::Sender::new(Sum::Running),
            leader: Mutex::new(None),
            is_cancelled: AtomicBool::new(false),
        }
    }

    fn run(&self, state: &dyn Read) {
        self.end(checksum(&Cancellable { state, job: self }));
    }

    fn end(&self, result: Result<u32, StoreError>) {
        if let Err(error) = &result
            && !self.is_cancelled.load(Ordering::Relaxed)
        {
            tracing::error!(index = self.index, %error, "failed to compute the metadata checksum");
        }
        self.own.send_replace(result.map_or_else(Sum::Failed, Sum::Done));
        if let Err(error) = self.verify() {
            self.mismatch.send_replace(Some(error));
        }
    }

    fn verify(&self) -> Result<(), StoreError> {
        let own = self.own.borrow().clone();
        let leader = *self.leader.lock();
        match (own, leader) {
            (Sum::Done(own), Some(leader)) if own != leader => Err(StoreError::corrupt(
                "state",
                format_args!(
                    "checksum mismatch at entry {}: this node has {own:08x}, the leader had {leader:08x}; the \
                     replicas differ",
                    self.index
                ),
            )),
            _ => Ok(()),
        }
    }
}

/// A state whose scans fail once the job is cancelled.
struct Cancellable<'a> {
    state: &'a dyn Read,
    job: &'a Job,
}

impl Read for Cancellable<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.state.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        if self.job.is_cancelled.load(Ordering::Relaxed) {
            return Err(StoreError::io(
                "compute the metadata checksum",
                "it was cancelled",
            ));
        }
        self.state.scan(family, from, end, limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn writes_go_on_beside_a_sum_and_do_not_change_it() {
        let state = Arc::new(StateDb::in_memory().unwrap());
        let write = |keys: std::ops::Range<u32>| {
            let row = |key: u32| ((Family::Manifests, key.to_be_bytes().to_vec()), Some(vec![1]));
            state.commit(keys.map(row).collect()).unwrap();
        };
        write(0..20_000);
        let before = checksum(&*state).unwrap();
        let sums = Sums::default();
        sums.begin(1, state.clone(), Blocking::Pool);
        write(20_000..20_001);
        let mut sum = sums.follow(1).unwrap();
        let sum = sum
            .wait_for(|sum| !matches!(sum, Sum::Running))
            .await
            .unwrap()
            .clone();
        assert!(matches!(sum, Sum::Done(own) if own == before), "{sum:?}");

        sums.begin(2, state.clone(), Blocking::Pool);
        drop(sums);
        assert_eq!(Arc::strong_count(&state), 1, "no thread keeps the database open");
    }

    #[test]
    fn a_sum_that_ends_after_the_leaders_has_arrived_is_compared() {
        for (own, agrees) in [(7, true), (8, false)] {
            let sums = Sums::default();
            let end = sums.begin_unfinished(3);
            sums.expect(StateChecksum {
                index: 3,
                checksum: 7,
            });
            sums.verify().unwrap();
            end(own);
            assert_eq!(sums.verify().is_ok(), agrees);
            assert_eq!(sums.mismatch.borrow().is_none(), agrees);
        }
    }
}
