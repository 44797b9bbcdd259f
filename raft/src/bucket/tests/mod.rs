//! Several processes on one store, in simulated time.

mod damage;
mod fencing;
mod formats;
mod link;
mod local;
mod random;
mod restarts;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use millrace_api::config::BasinConfig;
use millrace_api::id::{BasinId, NodeId};
use millrace_wal::{MemoryStore, ZoneStore};
use tokio::time::{Instant, sleep};

use self::link::{Fault, Link, Op};
use super::{Clock, LEASE, StoreLog, Thresholds, format};
use crate::error::MetaError;
use crate::group::{Blocking, Log, Meta, StandaloneOptions};
use crate::testing::harness::{create_basin, create_stream, stream_name};

/// A state after every four objects, in several parts.
const OFTEN: Thresholds = Thresholds {
    state_objects: 4,
    state_bytes: u64::MAX,
    part_bytes: 200,
};
const NEVER: Thresholds = Thresholds {
    state_objects: u64::MAX,
    ..OFTEN
};

struct TestClock {
    began: Instant,
    /// How far the wall clock was set forward.
    stepped_ms: AtomicU64,
}

impl Clock for TestClock {
    fn boot(&self) -> Duration {
        self.began.elapsed()
    }

    fn now_ms(&self) -> u64 {
        self.boot().as_millis() as u64 + self.stepped_ms.load(Ordering::Relaxed)
    }
}

struct World {
    store: Arc<MemoryStore>,
    clock: Arc<TestClock>,
    processes: AtomicU64,
}

impl World {
    fn new() -> Self {
        Self {
            store: Arc::default(),
            clock: Arc::new(TestClock {
                began: Instant::now(),
                stepped_ms: AtomicU64::new(0),
            }),
            processes: AtomicU64::new(1),
        }
    }

    fn link(&self) -> Arc<Link> {
        Link::to(&self.store)
    }

    fn options(&self, link: &Arc<Link>, thresholds: Thresholds) -> StandaloneOptions {
        inline(Log::Store(StoreLog {
            store: link.clone(),
            clock: self.clock.clone(),
            process: u128::from(self.processes.fetch_add(1, Ordering::Relaxed)) << 64,
            thresholds,
        }))
    }

    async fn start(&self, thresholds: Thresholds) -> (Meta, Arc<Link>) {
        let link = self.link();
        let meta = Meta::open_standalone(self.options(&link, thresholds)).await;
        (meta.unwrap(), link)
    }

    /// The first process, with the basin in slot 2.
    async fn found(&self, thresholds: Thresholds) -> (Meta, Arc<Link>) {
        let (meta, link) = self.start(thresholds).await;
        meta.propose(create_basin(BasinConfig::default())).await.unwrap();
        (meta, link)
    }

    async fn read_only(&self) -> Result<Meta, MetaError> {
        Meta::open_standalone(inline(Log::ReadOnly(self.store.clone()))).await
    }

    async fn keys(&self, prefix: &str) -> Vec<String> {
        self.store.list(prefix, None, usize::MAX).await.unwrap()
    }

    async fn slots(&self, prefix: &str) -> Vec<u64> {
        let keys = self.keys(prefix).await;
        keys.iter()
            .map(|key| format::slot_of(prefix, key).unwrap())
            .collect()
    }
}

fn inline(log: Log) -> StandaloneOptions {
    StandaloneOptions {
        blocking: Blocking::Inline,
        ..StandaloneOptions::new(NodeId(1), log)
    }
}

async fn create(meta: &Meta, number: u64) -> Result<(), MetaError> {
    let command = create_stream(&format!("s{number}"), u128::from(number) + 1);
    meta.propose(command).await.map(drop)
}

/// One slot for each stream. A state that is due is complete before the next one.
async fn create_all(meta: &Meta, numbers: Range<u64>) {
    for number in numbers {
        create(meta, number).await.unwrap();
        settle().await;
    }
}

fn has(meta: &Meta, number: u64) -> bool {
    let found = meta
        .state()
        .stream(BasinId(1), &stream_name(&format!("s{number}")));
    found.unwrap().is_some()
}

fn checksum(meta: &Meta) -> u32 {
    meta.state().checksum().unwrap()
}

fn has_lease(meta: &Meta) -> bool {
    meta.store_lease().unwrap().is_valid()
}

/// Simulated time advances only when every task waits.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}
