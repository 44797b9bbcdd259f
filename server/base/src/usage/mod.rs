//! What clients use, counted for bills and for `/v1/metrics`.
//!
//! ```text
//!  channel:  batches that became durable ─┐
//!                                         ├─► counters ── each minute ─► reports ─► RecordUsage ─► metadata
//!  frontend: reads, other operations ─────┘                                ▲
//!  the leader's tasks: what streams store ─────────────────────────────────┘
//! ```
//!
//! - An append is counted by the owner of its stream, once, whether or not its client hears of it. Everything else is
//!   counted where the client is served, when it was done.
//! - Counting is an addition to a number in memory, without a lock. A node that ends by itself reports the rest. One that
//!   is killed loses what it has counted since its last report: a minute, or as long as the metadata group had no leader.
//! - Counts belong to the name of a basin. Whoever pays sees what was used under the name, also by a basin that was
//!   deleted since.

pub mod counter;
pub mod reports;
pub mod series;
mod shards;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use millrace_api::config::StorageClass;
use millrace_api::id::BasinId;
use millrace_api::name::BasinName;
use millrace_metadata::query::Counts;
use millrace_raft::group::Meta;
use parking_lot::Mutex;

use self::counter::Counter;
use self::shards::Shards;

/// The counters of one basin, or of the account.
struct Counters([AtomicU64; Counter::ALL.len()]);

impl Default for Counters {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl Counters {
    fn add(&self, counter: Counter, value: u64) {
        self.0[counter as usize - 1].fetch_add(value, Relaxed);
    }

    /// What was counted since the last call.
    fn take(&self) -> Counts {
        let mut counts = Counts::default();
        for (counter, value) in Counter::ALL.iter().zip(&self.0) {
            if value.load(Relaxed) > 0 {
                counts.add(counter.number(), value.swap(0, Relaxed));
            }
        }
        counts
    }
}

/// Counts for one basin. What is counted for a basin that is not there is lost.
#[derive(Clone)]
pub struct OfBasin(Option<Arc<Counters>>);

impl OfBasin {
    pub fn add(&self, counter: Counter, value: u64) {
        if let Some(counters) = &self.0 {
            counters.add(counter, value);
        }
    }

    /// A reply with records of so many bytes.
    pub fn read(&self, bytes: usize) {
        self.add(Counter::ReadsUnary, 1);
        self.add(Counter::ReadBytes, bytes as u64);
    }

    /// Batches for a session, and their bytes.
    pub fn streamed(&self, batches: u64, bytes: usize) {
        self.add(Counter::ReadsStreaming, batches);
        self.add(Counter::ReadBytes, bytes as u64);
    }
}

/// What a node has counted and not reported yet. Clones share it.
#[derive(Clone)]
pub struct Usage(Arc<Shared>);

struct Shared {
    meta: Meta,
    account: Counters,
    basins: Shards<BasinName, Arc<Counters>>,
    /// Names of basins whose streams are served here.
    names: Shards<BasinId, BasinName>,
    /// Counters that are in `basins` no more, and that somebody may still have.
    former: Mutex<Vec<(BasinName, Arc<Counters>)>>,
}

impl Usage {
    pub fn new(meta: Meta) -> Self {
        Self(Arc::new(Shared {
            meta,
            account: Counters::default(),
            basins: Shards::default(),
            names: Shards::default(),
            former: Mutex::default(),
        }))
    }

    /// An operation of the account was carried out.
    pub fn account_did(&self, operation: Counter) {
        self.0.account.add(operation, 1);
    }

    /// An operation in a basin was carried out.
    pub fn basin_did(&self, basin: &BasinName, operation: Counter) {
        self.of_basin(basin).add(operation, 1);
    }

    pub fn of_basin(&self, name: &BasinName) -> OfBasin {
        if let Some(counters) = self.0.basins.get(name) {
            return OfBasin(Some(counters));
        }
        // Names that are made up get no memory.
        let exists = matches!(self.0.meta.state().basin(name), Ok(Some(_)));
        OfBasin(exists.then(|| self.0.basins.get_or_insert(name, Arc::default())))
    }

    /// Batches of streams that this node owns became durable.
    pub fn appended(&self, appended: &mut Appended) {
        for run in appended.0.drain(..) {
            let Some(name) = self.name_of(run.basin) else {
                continue;
            };
            let basin = self.of_basin(&name);
            basin.add(Counter::appends(run.class), run.batches);
            basin.add(Counter::AppendedBytes, run.bytes);
        }
    }

    fn name_of(&self, basin: BasinId) -> Option<BasinName> {
        if let Some(name) = self.0.names.get(&basin) {
            return Some(name);
        }
        let found = self.0.meta.state().basin_by_id(basin).ok().flatten()?;
        Some(self.0.names.get_or_insert(&basin, found.name))
    }

    /// What was counted since the last call: for the account (`None`) and for each basin.
    fn take(&self) -> BTreeMap<Option<BasinName>, Counts> {
        let shared = &self.0;
        let mut all: BTreeMap<Option<BasinName>, Counts> = BTreeMap::new();
        let mut add = |of: Option<BasinName>, counts: &Counts| {
            if !counts.is_empty() {
                all.entry(of).or_default().add_all(counts);
            }
        };
        add(None, &shared.account.take());
        // Whoever had them when they were removed may have counted until now. Nobody can get them any more.
        shared.former.lock().retain(|(name, counters)| {
            let in_use = Arc::strong_count(counters) > 1;
            add(Some(name.clone()), &counters.take());
            in_use
        });
        let mut unused = Vec::new();
        for (name, counters) in shared.basins.entries() {
            let counts = counters.take();
            // One is in the map, and one here.
            if counts.is_empty() && Arc::strong_count(&counters) <= 2 {
                unused.push((name, counters));
            } else {
                add(Some(name), &counts);
            }
        }
        if !unused.is_empty() {
            let gone: HashSet<_> = unused.iter().map(|(_, counters)| Arc::as_ptr(counters)).collect();
            let idle: HashSet<_> = unused.iter().map(|(name, _)| name.clone()).collect();
            shared
                .basins
                .retain(|_, counters| !gone.contains(&Arc::as_ptr(counters)));
            shared.names.retain(|_, name| !idle.contains(name));
            shared.former.lock().append(&mut unused);
        }
        all
    }
}

/// Batches that became durable in one channel, until they are [counted](Usage::appended).
#[derive(Debug, Default)]
pub struct Appended(Vec<Run>);

/// Batches of one basin and class, one after the other.
#[derive(Debug)]
struct Run {
    basin: BasinId,
    class: StorageClass,
    batches: u64,
    bytes: u64,
}

impl Appended {
    pub fn note(&mut self, basin: BasinId, class: StorageClass, batches: u64, bytes: u64) {
        match self.0.last_mut() {
            Some(run) if run.basin == basin && run.class == class => {
                run.batches += batches;
                run.bytes += bytes;
            }
            _ => self.0.push(Run {
                basin,
                class,
                batches,
                bytes,
            }),
        }
    }
}
