//! Object stores, each one for the whole cluster and as far away from every node as the network makes it.
//!
//! It is a party of its own: what a node asked of it happens whether or not the node is still there to hear of it. It
//! is strongly consistent and never loses anything, as object stores promise; but requests may fail before or after
//! they took effect, hang, or take their time. Some failures are those of real stores and their proxies: a foreign 404, a
//! conflict without a winner, throttling, or a bit that changes on its way.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millrace_api::segment::SEGMENT_PREFIX;
use millrace_server_base::env::Stores;
use millrace_wal::zone::{UploadChecksum, is_not_found_from_store};
use millrace_wal::{CreateOutcome, DeadKey, Payload, ReadRange, StoreError, ZoneStore};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::oneshot;
use twox_hash::XxHash3_64;

use crate::backups::TARGET_URL;
use crate::standalone::LOG_PREFIX;
use crate::trace::{self, Trace};
use crate::zones::Zones;

/// Where the keys of chunks and seals begin.
pub const WAL_PREFIX: &str = "wal/";

const ASKED: u8 = 4;
const DONE: u8 = 5;

/// One way, in microseconds: at least, and most of the time at most.
const WAY_US: std::ops::Range<u64> = 500..4_000;
/// One request in so many takes this many times as long.
const SLOW_ONE_IN: u32 = 200;
const SLOW_TIMES: u64 = 20;
/// A request that fails has done so after this.
const FAILS_WITHIN_MS: u64 = 2_000;
/// A client that hears nothing gives up after this.
const PATIENCE: Duration = Duration::from_secs(4);
/// On a slow store, one listing in so many takes this much longer, which its client waits for.
const SLOW_LISTING: (u32, Duration) = (4, Duration::from_secs(6));

type Objects = BTreeMap<String, Bytes>;
type Act = Box<dyn FnOnce(&mut Objects) + Send>;

/// What a store may say.
trait Answer: Sized + Send + 'static {
    /// The trace has it in place of the answer, which may be long.
    fn hash(&self) -> u64;

    /// What the client makes of an unusual response to a request that had no effect.
    fn unusual() -> Result<Self, StoreError> {
        Err(StoreError::Retry("429".into()))
    }
}

impl Answer for () {
    fn hash(&self) -> u64 {
        0
    }
}

impl Answer for CreateOutcome {
    fn hash(&self) -> u64 {
        *self as u64
    }

    /// 409: a conflict with a create that came to nothing.
    fn unusual() -> Result<Self, StoreError> {
        Ok(Self::Exists)
    }
}

impl Answer for Option<Bytes> {
    fn hash(&self) -> u64 {
        self.as_ref().map_or(0, |bytes| XxHash3_64::oneshot(bytes))
    }

    fn unusual() -> Result<Self, StoreError> {
        let page = "404 page not found";
        if is_not_found_from_store(page) {
            Ok(None)
        } else {
            Err(StoreError::Retry(page.into()))
        }
    }
}

impl Answer for Vec<(String, u64)> {
    fn hash(&self) -> u64 {
        let add = |hash, (key, _): &(String, u64)| XxHash3_64::oneshot_with_seed(hash, key.as_bytes());
        self.iter().fold(self.len() as u64, add)
    }
}

/// The creates of one kind of object, which can be disturbed while a node's other requests are not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Creates {
    /// Of the metadata log in the store.
    Log,
    /// Seals too.
    Chunks,
    Segments,
}

impl Creates {
    fn of(request: &str) -> Option<Self> {
        let key = request.strip_prefix("create ")?;
        let kinds = [
            (LOG_PREFIX, Self::Log),
            (WAL_PREFIX, Self::Chunks),
            (SEGMENT_PREFIX, Self::Segments),
        ];
        let found = kinds.into_iter().find(|(prefix, _)| key.starts_with(prefix));
        found.map(|(_, kind)| kind)
    }
}

/// Something on its way between a node and the store.
struct Coming {
    node: u64,
    /// `None` if it belongs to another request.
    creates: Option<Creates>,
    act: Act,
}

/// What is wrong with the store.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ExitReason {
    /// Chance of a request to fail without effect.
    pub fails: f64,
    /// Chance of a request to take effect and have its answer lost.
    pub loses_answer: f64,
    /// Everything takes so many times as long; 0 is as usual.
    pub slow: u64,
    /// A create replaces what stands there.
    pub lies: bool,
}

/// An object was created or deleted.
#[derive(Debug, Clone)]
pub struct Change {
    pub at: Duration,
    pub key: String,
    /// `None` for a deletion.
    pub bytes: Option<Bytes>,
}

/// A create or a delete as a node has sent it.
pub struct Request {
    pub at: Duration,
    pub node: u64,
    pub key: String,
    pub asked: Asked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// With the hash of the bytes.
    Create(u64),
    Delete,
}

/// All changes of a store, in the order in which they took effect. Clones share it.
#[derive(Clone, Default)]
struct Journal(Option<Arc<Mutex<Vec<Change>>>>);

/// The store of a run. Clones share it.
#[derive(Clone)]
pub struct Store(Arc<Mutex<Inner>>);

struct Inner {
    objects: Objects,
    /// What is on its way to the store or back, by the time when it is there.
    coming: BTreeMap<(Duration, u64), Coming>,
    /// Nodes with which nothing is exchanged for now, and what waits for that to end.
    held: Vec<u64>,
    waiting: Vec<Coming>,
    /// Nodes of which only some creates are held, or lost.
    creates_held: Vec<(u64, Creates)>,
    creates_lost: Vec<(u64, Creates)>,
    /// Nodes that are cut off as soon as they have sent a create in the metadata log, and whether its retries are held.
    log_cut: BTreeMap<u64, bool>,
    next: u64,
    rng: SmallRng,
    trouble: ExitReason,
    /// Nodes that do not reach it.
    cut_off: Vec<u64>,
    /// Nobody ever reaches it again.
    is_lost: bool,
    /// See [`Store::delay`].
    delay: Option<(&'static str, Duration)>,
    journal: Journal,
    requests: Vec<Request>,
    trace: Trace,
}

/// All stores as one node reaches them.
pub struct StoresOf {
    pub standard: StoreOf,
    /// Of Express.
    pub zones: Zones,
    /// Where backups go.
    pub target: Option<Store>,
}

/// The store as one node reaches it.
#[derive(Clone)]
pub struct StoreOf {
    store: Store,
    node: u64,
}

impl Store {
    /// Empty.
    pub fn new(seed: u64, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            objects: Objects::new(),
            coming: BTreeMap::new(),
            held: Vec::new(),
            waiting: Vec::new(),
            creates_held: Vec::new(),
            creates_lost: Vec::new(),
            log_cut: BTreeMap::new(),
            next: 0,
            rng: SmallRng::seed_from_u64(seed),
            trouble: ExitReason::default(),
            cut_off: Vec::new(),
            is_lost: false,
            delay: None,
            journal: Journal::default(),
            requests: Vec::new(),
            trace,
        })))
    }

    /// The same store, holding these objects and no others.
    pub fn holding(self, objects: BTreeMap<String, Bytes>) -> Self {
        self.lock().objects = objects;
        self
    }

    /// The same store, which remembers its [`changes`](Self::changes) from now on.
    pub fn journaled(self) -> Self {
        self.lock().journal = Journal(Some(Arc::default()));
        self
    }

    /// Everything that has taken effect, if the store is [`journaled`](Self::journaled).
    pub fn changes(&self) -> Vec<Change> {
        let journal = self.lock().journal.0.clone();
        journal.map(|changes| changes.lock().clone()).unwrap_or_default()
    }

    /// Each request of one kind (`create`, `get`, `list` or `delete`) arrives late by up to so much, so that others
    /// overtake it. `None` ends that.
    pub fn delay(&self, delay: Option<(&'static str, Duration)>) {
        self.lock().delay = delay;
    }

    /// As the node reaches it.
    pub fn of(&self, node: u64) -> StoreOf {
        StoreOf {
            store: self.clone(),
            node,
        }
    }

    /// From now on it is so.
    pub fn set_trouble(&self, trouble: ExitReason) {
        self.lock().trouble = trouble;
    }

    /// From now on the node does not reach it, or does again.
    pub fn cut_off(&self, node: u64, cut: bool) {
        let mut inner = self.lock();
        inner.cut_off.retain(|other| *other != node);
        inner.log_cut.remove(&node);
        if cut {
            inner.cut_off.push(node);
        }
    }

    /// The node's next create in the metadata log takes effect without an answer, and from then on the node is
    /// [cut off](Self::cut_off). With `holds_retries`, its later creates in the log are [held](Self::hold_creates) and not lost.
    pub fn cut_off_after_log(&self, node: u64, holds_retries: bool) {
        self.lock().log_cut.insert(node, holds_retries);
    }

    /// It is gone for good. What is under way may still take effect, which nobody will see.
    pub fn lose(&self) {
        self.lock().is_lost = true;
    }

    /// Whether it is [gone](Self::lose).
    pub fn is_lost(&self) -> bool {
        self.lock().is_lost
    }

    /// From now on nothing gets through between the node and the store, in either direction; it is late, and not lost.
    pub fn hold(&self, node: u64) {
        self.lock().held.push(node);
    }

    /// What was held gets through from now on, in its order.
    pub fn release(&self, node: u64, now: Duration) {
        let mut inner = self.lock();
        inner.held.retain(|other| *other != node);
        inner.resend(node, now);
    }

    /// As [`hold`](Self::hold), for these creates of the node alone.
    pub fn hold_creates(&self, node: u64, creates: Creates) {
        self.lock().creates_held.push((node, creates));
    }

    /// As [`cut_off`](Self::cut_off), for these creates of the node alone.
    pub fn lose_creates(&self, node: u64, creates: Creates) {
        self.lock().creates_lost.push((node, creates));
    }

    /// Ends [`hold_creates`](Self::hold_creates) and [`lose_creates`](Self::lose_creates).
    pub fn release_creates(&self, node: u64, creates: Creates, now: Duration) {
        let mut inner = self.lock();
        inner.creates_held.retain(|other| *other != (node, creates));
        inner.creates_lost.retain(|other| *other != (node, creates));
        inner.resend(node, now);
    }

    /// The first bytes of an object, at most so many.
    pub fn peek(&self, key: &str, len: usize) -> Option<Bytes> {
        let object = self.lock().objects.get(key).cloned()?;
        Some(object.slice(..object.len().min(len)))
    }

    /// Puts an object there at once.
    #[cfg(test)]
    pub fn put(&self, key: String, bytes: Bytes) {
        self.lock().objects.insert(key, bytes);
    }

    /// Looks at all that it holds.
    pub fn look<T>(&self, look: impl FnOnce(&BTreeMap<String, Bytes>) -> T) -> T {
        look(&self.lock().objects)
    }

    /// The requests that were sent since the last call, whether they arrive or not.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.lock().requests)
    }

    /// How many objects it holds.
    pub fn objects(&self) -> usize {
        self.lock().objects.len()
    }

    /// Does what has come to it by now.
    pub fn step(&self, now: Duration) {
        loop {
            let mut inner = self.lock();
            let Some(first) = inner.coming.first_entry() else {
                return;
            };
            if first.key().0 > now {
                return;
            }
            let coming = first.remove();
            if inner.held.contains(&coming.node) || inner.holds(coming.node, coming.creates) {
                inner.waiting.push(coming);
                continue;
            }
            let Inner { objects, .. } = &mut *inner;
            (coming.act)(objects);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

impl Journal {
    fn note(&self, key: &str, bytes: Option<&Bytes>) {
        if let Some(changes) = &self.0 {
            changes.lock().push(Change {
                at: trace::now(),
                key: key.to_owned(),
                bytes: bytes.cloned(),
            });
        }
    }
}

impl Inner {
    fn holds(&self, node: u64, creates: Option<Creates>) -> bool {
        creates.is_some_and(|creates| self.creates_held.contains(&(node, creates)))
    }

    fn way(&mut self) -> Duration {
        let mut us = self.rng.random_range(WAY_US);
        if self.rng.random_ratio(1, SLOW_ONE_IN) {
            us *= SLOW_TIMES;
        }
        Duration::from_micros(us * self.trouble.slow.max(1))
    }

    /// Puts what waits for the node on its way again.
    fn resend(&mut self, node: u64, now: Duration) {
        let (over, still) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|it: &Coming| it.node == node);
        self.waiting = still;
        let over: Vec<Coming> = over;
        for it in over {
            self.at(now, it);
        }
    }

    fn at(&mut self, time: Duration, coming: Coming) {
        self.next += 1;
        self.coming.insert((time, self.next), coming);
    }
}

impl StoreOf {
    fn note(&self, asked: Asked, key: &str) {
        self.store.lock().requests.push(Request {
            at: trace::now(),
            node: self.node,
            key: key.to_owned(),
            asked,
        });
    }

    /// The bytes as they arrive, if a bit changes on their way to a flaky store.
    fn damage(&self, bytes: &Bytes) -> Option<Bytes> {
        let mut inner = self.store.lock();
        let chance = inner.trouble.fails / 4.0;
        (chance > 0.0 && !bytes.is_empty() && inner.rng.random_bool(chance)).then(|| {
            let mut damaged = bytes.to_vec();
            damaged[inner.rng.random_range(0..bytes.len())] ^= 1;
            damaged.into()
        })
    }

    /// Sends a request and waits for its answer.
    async fn ask<T: Answer>(
        &self,
        what: String,
        act: impl FnOnce(&mut Objects) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let retry = |why: &str| Err(StoreError::Retry(why.to_owned()));
        let answered = self.send(what, act);
        let deadline = tokio::time::Instant::now() + PATIENCE;
        match tokio::time::timeout_at(deadline, answered).await {
            Ok(Ok(answer)) => answer,
            // The request or its answer went lost, and only the clock tells.
            Ok(Err(_)) => {
                tokio::time::sleep_until(deadline).await;
                retry("no answer")
            }
            Err(_) => retry("no answer in time"),
        }
    }

    fn send<T: Answer>(
        &self,
        what: String,
        act: impl FnOnce(&mut Objects) -> T + Send + 'static,
    ) -> oneshot::Receiver<Result<T, StoreError>> {
        let (answer, answered) = oneshot::channel();
        let mut inner = self.store.lock();
        let trace = inner.trace.clone();
        trace.absorb(ASKED, format!("{} {what}", self.node).as_bytes());
        let node = self.node;
        let creates = Creates::of(&what);
        let is_log = creates == Some(Creates::Log);
        let is_held = is_log && inner.holds(node, creates);
        let is_lost = creates.is_some_and(|creates| inner.creates_lost.contains(&(node, creates)));
        if inner.is_lost || is_lost || (inner.cut_off.contains(&node) && !is_held) {
            return answered;
        }
        let is_last = is_log && inner.log_cut.contains_key(&node);
        if is_last {
            inner.cut_off.push(node);
            if inner.log_cut.remove(&node) == Some(true) {
                inner.creates_held.push((node, Creates::Log));
            }
        }
        // The last one lands at once.
        let creates = creates.filter(|_| !is_last);
        let from = |act: Act| Coming { node, creates, act };
        let (mut there, back) = (inner.way(), inner.way());
        if let Some((_, most)) = inner.delay.filter(|(kind, _)| what.starts_with(kind)) {
            there += most.mul_f64(inner.rng.random());
        }
        let (arrives, answers) = (trace::now() + there, trace::now() + there + back);
        let draw: f64 = inner.rng.random();
        let ExitReason {
            fails, loses_answer, ..
        } = inner.trouble;
        if draw < fails {
            let refusal = if draw < fails / 2.0 {
                T::unusual()
            } else {
                Err(StoreError::Retry("503".into()))
            };
            // Some say so at once, others after a while.
            let answers = if inner.rng.random() {
                answers
            } else {
                answers + Duration::from_millis(inner.rng.random_range(0..FAILS_WITHIN_MS))
            };
            // Nobody may wait any more.
            inner.at(answers, from(Box::new(move |_| drop(answer.send(refusal)))));
            return answered;
        }
        let done = Arc::new(Mutex::new(None));
        let arrival = done.clone();
        let arrive = move |objects: &mut Objects| {
            let result = act(objects);
            trace.absorb(DONE, format!("{what} {:016x}", result.hash()).as_bytes());
            *arrival.lock() = Some(result);
        };
        inner.at(arrives, from(Box::new(arrive)));
        if draw >= fails + loses_answer && !is_last {
            let answer = move |_: &mut Objects| {
                let result = done.lock().take();
                if let Some(result) = result {
                    // Nobody may wait any more.
                    let _ = answer.send(Ok(result));
                }
            };
            inner.at(answers, from(Box::new(answer)));
        }
        answered
    }
}

/// What a client sends with these bytes.
fn checksum(bytes: &[u8]) -> Option<(&'static str, String)> {
    let mut checksum = UploadChecksum::md5();
    checksum.update(bytes);
    checksum.header()
}

impl fmt::Debug for StoreOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreOf(node {})", self.node)
    }
}

impl Stores for StoresOf {
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let target = self.target.clone().filter(|_| url == TARGET_URL);
        Ok(Arc::new(match target.or_else(|| self.zones.at(url)) {
            Some(store) => store.of(self.standard.node),
            None => self.standard.clone(),
        }))
    }

    /// The machines' disks are in memory, and small files are filled and reclaimed within a run.
    fn disk_file_bytes(&self) -> u64 {
        256 << 10
    }
}

#[async_trait]
impl ZoneStore for StoreOf {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        let (name, mut bytes) = (key.to_owned(), payload.to_bytes());
        self.note(Asked::Create(XxHash3_64::oneshot(&bytes)), key);
        if let Some(damaged) = self.damage(&bytes) {
            if checksum(&damaged) != checksum(&bytes) {
                self.ask(format!("damaged {key}"), |_| ()).await?;
                return Err(StoreError::Retry("400 BadDigest".into()));
            }
            bytes = damaged;
        }
        let lies = self.store.lock().trouble.lies;
        let journal = self.store.lock().journal.clone();
        let create = move |objects: &mut Objects| match objects.entry(name) {
            Entry::Vacant(entry) => {
                journal.note(entry.key(), Some(&bytes));
                entry.insert(bytes);
                CreateOutcome::Created
            }
            Entry::Occupied(mut entry) if lies => {
                entry.insert(bytes);
                CreateOutcome::Created
            }
            Entry::Occupied(_) => CreateOutcome::Exists,
        };
        self.ask(format!("create {key} {}", payload.len()), create).await
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        let name = key.to_owned();
        let what = format!("get {key} {range:?}");
        let get = move |objects: &mut Objects| {
            objects.get(&name).map(|bytes| {
                let range = range.within(bytes.len() as u64);
                bytes.slice(range.start as usize..range.end as usize)
            })
        };
        self.ask(what, get).await
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let listed = self.list_sizes(prefix, after, limit).await?;
        Ok(listed.into_iter().map(|(key, _)| key).collect())
    }

    async fn list_sizes(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, u64)>, StoreError> {
        let (prefix, after) = (prefix.to_owned(), after.map(str::to_owned));
        let what = format!("list {prefix} {after:?} {limit}");
        let list = move |objects: &mut Objects| -> Vec<(String, u64)> {
            let from = match &after {
                Some(after) if *after >= prefix => Bound::Excluded(after.as_str()),
                _ => Bound::Included(prefix.as_str()),
            };
            objects
                .range::<str, _>((from, Bound::Unbounded))
                .take_while(|(key, _)| key.starts_with(&prefix))
                .take(limit)
                .map(|(key, bytes)| (key.clone(), bytes.len() as u64))
                .collect()
        };
        let listed = self.ask(what, list).await?;
        let is_slow = {
            let mut inner = self.store.lock();
            inner.trouble.slow > 0 && inner.rng.random_ratio(1, SLOW_LISTING.0)
        };
        if is_slow {
            tokio::time::sleep(SLOW_LISTING.1).await;
        }
        Ok(listed)
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        self.note(Asked::Delete, key);
        let name = key.to_string();
        let journal = self.store.lock().journal.clone();
        let delete = move |objects: &mut Objects| {
            if objects.remove(&name).is_some() {
                journal.note(&name, None);
            }
        };
        self.ask(format!("delete {key}"), delete).await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const LATER: Duration = Duration::from_secs(1);

    fn create(store: &Store, node: u64) -> oneshot::Receiver<Result<CreateOutcome, StoreError>> {
        let create = |objects: &mut Objects| match objects.insert("key".into(), Bytes::new()) {
            None => CreateOutcome::Created,
            Some(_) => CreateOutcome::Exists,
        };
        store.of(node).send("create key".into(), create)
    }

    #[test]
    fn what_was_asked_happens_though_nobody_waits_for_it() {
        let store = Store::new(1, Trace::new(false));
        drop(create(&store, 1));
        assert_eq!(store.objects(), 0);
        store.step(LATER);
        assert_eq!(store.objects(), 1);
    }

    #[test]
    fn an_answer_that_is_lost_has_its_effect() {
        let store = Store::new(1, Trace::new(false));
        store.set_trouble(ExitReason {
            loses_answer: 1.0,
            ..ExitReason::default()
        });
        let answer = create(&store, 1);
        store.step(LATER);
        assert_eq!(store.objects(), 1);
        assert!(answer.now_or_never().expect("it is lost by now").is_err());
    }

    #[test]
    fn chunks_can_be_late_or_lost_while_segments_are_not() {
        for is_lost in [false, true] {
            let store = Store::new(1, Trace::new(false));
            if is_lost {
                store.lose_creates(1, Creates::Chunks);
            } else {
                store.hold_creates(1, Creates::Chunks);
            }
            for key in [WAL_PREFIX, SEGMENT_PREFIX] {
                let create = move |objects: &mut Objects| drop(objects.insert(key.into(), Bytes::new()));
                drop(store.of(1).send(format!("create {key}"), create));
            }
            store.step(LATER);
            assert!(store.peek(SEGMENT_PREFIX, 0).is_some() && store.objects() == 1);
            store.release_creates(1, Creates::Chunks, LATER);
            store.step(LATER);
            assert_eq!(store.peek(WAL_PREFIX, 0).is_none(), is_lost);
        }
    }

    #[test]
    fn a_node_that_is_cut_off_changes_nothing() {
        let store = Store::new(1, Trace::new(false));
        store.cut_off(1, true);
        let (cut, other) = (create(&store, 1), create(&store, 2));
        store.step(LATER);
        assert!(cut.now_or_never().expect("it is lost by now").is_err());
        let answer = other.now_or_never().expect("it is there by now");
        assert_eq!(answer.expect("it was answered"), Ok(CreateOutcome::Created));
    }
}
