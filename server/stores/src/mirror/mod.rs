//! Keeps segment objects in the replica stores, in a cell without a standard store.
//!
//! - Segment objects have one writer and never change, so two copies of three need no agreement: no seal, no fence, no
//!   generation in a commit. Which stores have an object is not recorded. Their listings say so when there is a reason
//!   to ask.
//! - An object is stored when a quorum has it. `tasks::segment_repair` gives the others what they lack.
//! - It is absent when every store says so. A store that was replaced knows nothing of what the former one had, so one
//!   that does not answer may have the only copy.
//! - A deletion counts when a quorum has made it. The sweep deletes what remains in a store that did not answer.
//! - Objects end at 16 MiB, so that neither a commit of chunks nor a copy waits long behind one.
//! - Standard streams are not kept here under that name: the class promises a store that outlives a machine.
//!
//! Left out: conditional creates. Each key is written by one owner, always with the same bytes.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use millrace_api::config::StorageClass;
use millrace_server_base::config::EXPRESS_ZONES;
use millrace_server_channel::wals::Wals;
use millrace_wal::{CreateOutcome, DeadKey, Payload, ReadRange, StoreError, Wal, ZoneStore, with_timeout};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

/// An object in the replica stores is closed at this size. It is smaller than elsewhere, because objects on their way
/// to three stores at a time are in memory.
pub const OBJECT_BYTES: u64 = 16 << 20;
/// Objects on their way to one store at a time.
const UPLOADS_PER_ZONE: usize = 2;
/// How long an upload that has its quorum waits for the other stores.
const LAGGARD_PATIENCE: Duration = Duration::from_secs(2);
/// A store that failed or was given up is passed over for this long, if there are enough others.
const PASSED_OVER: Duration = Duration::from_secs(10);
/// A store without an answer has failed after this long, plus a second for every 4 MiB.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a read waits for one store before it asks the next one too, plus a second for every 64 MiB.
const HEDGE_AFTER: Duration = Duration::from_millis(50);
/// Objects that a store lacks which are remembered.
const MISSED_MAX: usize = 4096;
/// Objects with a corrupt copy which are remembered.
const MARKED_MAX: usize = 256;

/// The replica stores as one store for segment objects.
pub struct MirroredStore {
    wals: Wals,
    zones: [Zone; EXPRESS_ZONES],
    marked: Mutex<VecDeque<Mark>>,
}

/// What is known of one replica store, by its place.
struct Zone {
    uploads: Semaphore,
    failed_at: Mutex<Option<Instant>>,
    /// Objects that were stored without it, the newest last.
    missed: Mutex<VecDeque<String>>,
}

/// An object of which some store gave bad bytes. Nobody knows which store.
struct Mark {
    key: String,
    times: usize,
}

/// The replica stores as they are now.
struct Zones {
    stores: Vec<Arc<dyn ZoneStore>>,
    quorum: usize,
    near: usize,
}

impl MirroredStore {
    /// Uses the stores that the Express WAL is written to, whatever their generations at the moment.
    pub fn new(wals: Wals) -> Arc<Self> {
        let zone = || Zone {
            uploads: Semaphore::new(UPLOADS_PER_ZONE),
            failed_at: Mutex::default(),
            missed: Mutex::default(),
        };
        Arc::new(Self {
            wals,
            zones: std::array::from_fn(|_| zone()),
            marked: Mutex::default(),
        })
    }

    /// The last objects that this node has stored without the store at this place.
    pub fn missed(&self, zone: usize) -> Vec<String> {
        self.zones[zone].missed().iter().cloned().collect()
    }

    /// The store has the object now, or need not have it.
    pub fn forget_missed(&self, zone: usize, key: &str) {
        self.zones[zone].missed().retain(|missed| missed != key);
    }

    /// Objects with a corrupt copy, as far as readers have found them, in the order of their finding.
    pub fn marked_corrupt(&self) -> Vec<String> {
        self.marked().iter().map(|mark| mark.key.clone()).collect()
    }

    /// Every copy of the object was looked at, and bad ones are gone.
    pub fn settled(&self, key: &str) {
        self.marked().retain(|mark| mark.key != key);
    }

    fn now(&self) -> Result<Zones, StoreError> {
        let wal = self.wals.of_class(StorageClass::Express);
        let wal: Wal = wal.ok_or_else(|| {
            StoreError::Retry("not all Express zones, which store the segments, are registered yet".into())
        })?;
        Ok(Zones {
            stores: wal.stores(),
            quorum: wal.quorum(),
            near: wal.options().near.unwrap_or(0),
        })
    }

    fn marked(&self) -> MutexGuard<'_, VecDeque<Mark>> {
        self.marked.lock()
    }

    /// The places in the order in which a read asks them: the near one first, unless a copy is marked as corrupt, and
    /// failing ones last.
    fn order(&self, key: &str, near: usize) -> Vec<usize> {
        let marks = self
            .marked()
            .iter()
            .find(|mark| mark.key == key)
            .map(|it| it.times);
        let first = near + marks.unwrap_or(0);
        let mut order: Vec<_> = (first..first + EXPRESS_ZONES)
            .map(|at| at % EXPRESS_ZONES)
            .collect();
        order.sort_by_key(|at| self.zones[*at].is_failing());
        order
    }

    /// Asks one store after the other until one has the object, and the next one early if one is slow.
    async fn first<T, F>(
        &self,
        key: &str,
        len: u64,
        ask: impl Fn(Arc<dyn ZoneStore>) -> F,
    ) -> Result<Option<T>, StoreError>
    where
        F: Future<Output = Result<Option<T>, StoreError>>,
    {
        let zones = self.now()?;
        let mut order = self.order(key, zones.near).into_iter();
        let limit = ANSWER_TIMEOUT + transfer(len, 4 << 20);
        let hedge_after = HEDGE_AFTER + transfer(len, 64 << 20);
        let one = |at: usize| {
            let asked = ask(zones.stores[at].clone());
            async move { (at, with_timeout(limit, asked).await) }
        };
        let mut running = FuturesUnordered::new();
        let mut failed = None;
        loop {
            if running.is_empty() {
                match order.next() {
                    Some(at) => running.push(one(at)),
                    None => break,
                }
            }
            tokio::select! {
                biased;
                Some((at, answer)) = running.next() => match answer {
                    Ok(Some(found)) => {
                        self.zones[at].answered();
                        return Ok(Some(found));
                    }
                    Ok(None) => self.zones[at].answered(),
                    Err(error) => {
                        self.zones[at].failed();
                        failed = Some(worse(failed, error));
                    }
                },
                () = sleep(hedge_after), if order.len() > 0 => running.extend(order.next().map(&one)),
            }
        }
        failed.map_or(Ok(None), Err)
    }

    async fn upload_to(
        &self,
        at: usize,
        store: &dyn ZoneStore,
        key: &str,
        payload: &Payload,
    ) -> Result<(), StoreError> {
        let _turn = self.zones[at]
            .uploads
            .acquire()
            .await
            .expect("it is never closed");
        let limit = ANSWER_TIMEOUT + transfer(payload.len(), 4 << 20);
        with_timeout(limit, store.upload(key, payload)).await
    }
}

impl Zone {
    fn is_failing(&self) -> bool {
        let failed_at = *self.failed_at();
        failed_at.is_some_and(|at| at.elapsed() < PASSED_OVER)
    }

    fn failed(&self) {
        *self.failed_at() = Some(Instant::now());
    }

    fn answered(&self) {
        *self.failed_at() = None;
    }

    fn miss(&self, key: &str) {
        let mut missed = self.missed();
        if missed.len() == MISSED_MAX {
            // A store that lacks this many objects is searched as a whole once it answers again.
            missed.pop_front();
        }
        missed.push_back(key.to_owned());
    }

    fn missed(&self) -> MutexGuard<'_, VecDeque<String>> {
        self.missed.lock()
    }

    fn failed_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.failed_at.lock()
    }
}

impl fmt::Debug for MirroredStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the Express zones")
    }
}

#[async_trait]
impl ZoneStore for MirroredStore {
    /// Refused: see [`upload`](Self::upload).
    async fn create(&self, key: &str, _: &Payload) -> Result<CreateOutcome, StoreError> {
        Err(StoreError::Invalid(format!(
            "{key}: conditional create is not supported across multiple zones"
        )))
    }

    /// `Ok` if a quorum has the object. Waits a little for the other stores, and passes over one that failed lately.
    async fn upload(&self, key: &str, payload: &Payload) -> Result<(), StoreError> {
        let zones = self.now()?;
        let (spare, well): (Vec<_>, Vec<_>) =
            (0..zones.stores.len()).partition(|at| self.zones[*at].is_failing());
        let mut spare = spare.into_iter();
        let one = |at: usize| {
            let store = &zones.stores[at];
            async move { (at, self.upload_to(at, &**store, key, payload).await) }
        };
        let mut running: FuturesUnordered<_> = well.into_iter().map(one).collect();
        let (mut lacking, mut failed) = ((0..zones.stores.len()).collect::<Vec<_>>(), None);
        let mut patience_ends = None;
        loop {
            let is_stored = zones.stores.len() - lacking.len() >= zones.quorum;
            if is_stored && patience_ends.is_none() {
                patience_ends = Some(Instant::now() + LAGGARD_PATIENCE);
            }
            if running.is_empty() {
                let next = if is_stored { None } else { spare.next() };
                match next {
                    Some(at) => running.push(one(at)),
                    None => break,
                }
            }
            tokio::select! {
                biased;
                Some((at, uploaded)) = running.next() => match uploaded {
                    Ok(()) => {
                        self.zones[at].answered();
                        lacking.retain(|zone| *zone != at);
                    }
                    Err(error) => {
                        self.zones[at].failed();
                        failed = Some(worse(failed, error));
                    }
                },
                () = sleep_until(patience_ends.unwrap_or_else(Instant::now)), if patience_ends.is_some() => break,
            }
        }
        if zones.stores.len() - lacking.len() < zones.quorum {
            return Err(failed.unwrap_or_else(|| StoreError::Retry("too few zones responded".into())));
        }
        for at in lacking {
            // A store that was not asked has not failed again. Otherwise nobody would ever ask it while there are
            // uploads.
            if !spare.as_slice().contains(&at) {
                self.zones[at].failed();
            }
            self.zones[at].miss(key);
        }
        Ok(())
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        let len = match &range {
            ReadRange::Full => OBJECT_BYTES,
            ReadRange::Range(range) => range.end.saturating_sub(range.start).min(4 * OBJECT_BYTES),
            ReadRange::Suffix(len) => *len,
        };
        let ask = |store: Arc<dyn ZoneStore>| {
            let range = range.clone();
            async move { store.get(key, range).await }
        };
        self.first(key, len, ask).await
    }

    async fn get_pieces(
        &self,
        key: &str,
        range: Range<u64>,
        piece_len: usize,
    ) -> Result<Option<Vec<Bytes>>, StoreError> {
        let len = range.end.saturating_sub(range.start);
        let ask = |store: Arc<dyn ZoneStore>| {
            let range = range.clone();
            async move { store.get_pieces(key, range, piece_len).await }
        };
        self.first(key, len, ask).await
    }

    /// The keys of all stores that answer. Those are enough that one of them has every stored object.
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let zones = self.now()?;
        let lists = zones
            .stores
            .iter()
            .map(|store| store.once().list(prefix, after, limit));
        let (mut keys, mut answers, mut failed) = (Vec::new(), 0, None);
        for listed in join_all(lists).await {
            match listed {
                Ok(listed) => {
                    answers += 1;
                    keys.extend(listed);
                }
                Err(error) => failed = Some(worse(failed, error)),
            }
        }
        match failed {
            Some(error) if answers + zones.quorum <= zones.stores.len() => Err(error),
            _ => {
                keys.sort_unstable();
                keys.dedup();
                keys.truncate(limit);
                Ok(keys)
            }
        }
    }

    /// `Ok` if a quorum does not have the object any more.
    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        let zones = self.now()?;
        let all = 0..zones.stores.len();
        let mut asked: Vec<_> = all.clone().filter(|at| !self.zones[*at].is_failing()).collect();
        if asked.len() < zones.quorum {
            asked = all.collect();
        }
        let deletes = asked
            .iter()
            .map(|at| with_timeout(ANSWER_TIMEOUT, zones.stores[*at].delete(key)));
        let (mut gone, mut failed) = (0, None);
        for (at, deleted) in asked.iter().zip(join_all(deletes).await) {
            match deleted {
                Ok(()) => gone += 1,
                Err(error) => {
                    self.zones[*at].failed();
                    failed = Some(worse(failed, error));
                }
            }
        }
        match failed {
            Some(error) if gone < zones.quorum => Err(error),
            _ => Ok(()),
        }
    }

    fn mark_corrupt(&self, key: &str) {
        let mut marked = self.marked();
        if let Some(mark) = marked.iter_mut().find(|mark| mark.key == key) {
            mark.times += 1;
            return;
        }
        if marked.len() == MARKED_MAX {
            marked.pop_front();
        }
        marked.push_back(Mark {
            key: key.to_owned(),
            times: 1,
        });
    }
}

/// The time for `bytes` at this rate.
fn transfer(bytes: u64, per_second: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / per_second as f64)
}

/// The failure to report of two: one that may pass, if there is one.
fn worse(before: Option<StoreError>, error: StoreError) -> StoreError {
    match before {
        Some(before) if before.retryable() => before,
        _ => error,
    }
}

#[cfg(test)]
mod tests;
