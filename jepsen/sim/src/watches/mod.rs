//! Runs in which three watches cover the workload's basin.
//!
//! At the end, and on each restored node, their events must agree with the [`ledger`]. The [`clients`] follow them during
//! the faults.

mod clients;
mod ledger;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use millrace_api::config::{RetentionPolicy, StreamConfig};
use millrace_api::id::StreamId;
use millrace_api::json::{self, WatchEvent};
use millrace_api::name::{BasinName, StreamName};
use millrace_client::{Basin, ReadOptions};
use millrace_metadata::command::{CreateMode, CreateStream, CreateWatch};
use millrace_metadata::record::tenant::Creator;
use millrace_metadata::record::watch::Watch;
use millrace_metadata::version::Feature;
use millrace_raft::group::Meta;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use self::clients::Consumer;
pub use self::clients::WRITE_ONCE;
use self::ledger::{Ledger, State, States, merge};
use crate::clients::BASIN;
use crate::cluster::{SimNode, World};
use crate::operator::{self, Errand};

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x5741_5443_4845;
/// An ordinary watch, one without prompt events, and one without them whose outbox overflows.
const PROMPT: &str = "watch-prompt";
const OUTBOX: &str = "watch-outbox";
const SMALL: &str = "watch-small";
const NAMES: [&str; 3] = [PROMPT, OUTBOX, SMALL];
/// From the last flush until everything is reported. A consumer may take 30 s to notice a recovery.
const WITHIN: Duration = Duration::from_secs(45);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// Whether an ordinary run has watches.
pub fn draw(seed: u64) -> bool {
    SmallRng::seed_from_u64(seed ^ SEED).random_ratio(2, 5)
}

#[derive(Default)]
pub struct Watches {
    seed: u64,
    flush_interval: Duration,
    ledger: RefCell<Ledger>,
    consumers: RefCell<BTreeMap<&'static str, Consumer>>,
    create_at: Cell<Duration>,
    faults_are_over: Cell<bool>,
}

/// The events of one watch so far.
#[derive(Default)]
struct Log {
    next: u64,
    announced: Vec<String>,
    by_epoch: BTreeMap<String, States>,
}

impl Watches {
    pub fn new(seed: u64, flush_interval: Duration) -> Self {
        Self {
            seed: seed ^ !SEED,
            flush_interval,
            ..Self::default()
        }
    }

    /// Updates the ledger, and creates the watches.
    pub fn step(
        &self,
        now: Duration,
        faults_are_over: bool,
        serving: &[(u64, Meta)],
        nodes: &[SimNode],
    ) -> anyhow::Result<()> {
        self.faults_are_over.set(faults_are_over);
        let Some((node, meta)) = serving.iter().max_by_key(|(_, meta)| meta.applied_index()) else {
            return Ok(());
        };
        self.update(meta)?;
        if self.exist() || now < self.create_at.get() {
            return Ok(());
        }
        self.create_at.set(now + RETRY_PAUSE);
        let mut rng = SmallRng::seed_from_u64(self.seed);
        let has_tenants = meta.version()?.has(Feature::WatchTenants);
        for name in NAMES {
            let create = CreateStream {
                basin: BasinName::new(BASIN)?,
                name: StreamName::new(name)?,
                id: StreamId::new(1, rng.random()),
                config: StreamConfig {
                    retention: Some(RetentionPolicy::Infinite),
                    ..StreamConfig::default()
                },
                class_name: None,
                mode: CreateMode::CreateOnly { request_key: None },
                now_ms: 1,
            };
            let watch = Watch {
                epoch: rng.random(),
                creator: has_tenants.then(Creator::default),
                outbox_only: name != PROMPT,
                outbox_bytes: (name == SMALL).then(|| rng.random_range(100..600)),
                ..Watch::default()
            };
            let command = CreateWatch {
                create,
                watch,
                most: None,
            };
            operator::send(*node, Errand::CreateWatch(Box::new(command)), nodes);
        }
        Ok(())
    }

    /// Call it when the survivor of a forced recovery serves.
    pub fn begin_anew(&self) {
        self.ledger.replace_with(|ledger| ledger.restarted());
    }

    /// The checker for a restored node that no client has used yet.
    pub fn restored(&self, meta: &Meta) -> anyhow::Result<Self> {
        let restored = Self {
            ledger: RefCell::new(self.ledger.borrow().restarted()),
            ..Self::default()
        };
        restored.update(meta)?;
        Ok(restored)
    }

    /// Waits until all changes are reported. Clients must have stopped writing. A `restored` node has no [`Self::step`].
    pub async fn check(&self, basin: &Basin, restored: Option<&Meta>, world: &World) -> anyhow::Result<()> {
        // An upgrade may never be finalized, and a backup may be older than the watches.
        ensure!(
            self.exist() || restored.is_some() || world.releases.is_some(),
            "watches: they were not created"
        );
        // A takeover or a move restarts the flush interval.
        let deadline = Instant::now() + WITHIN + 3 * self.flush_interval;
        for name in NAMES.into_iter().filter(|_| self.exist()) {
            let mut log = Log::default();
            while let Err(wrong) = self.compare(name, &mut log, basin, restored).await {
                ensure!(Instant::now() < deadline, "watches: {name}: {wrong:#}");
                sleep(RETRY_PAUSE).await;
            }
            let (events, epochs) = (log.next, log.by_epoch.len());
            world
                .trace
                .line(&format!("{name} is complete: {events} events in {epochs} epochs"));
        }
        for (name, consumer) in &*self.consumers.borrow() {
            for key in consumer.stale(&self.ledger.borrow()) {
                world.trace.line(&format!(
                    "the consumer of {name} has a stale event of the deleted {key:?}"
                ));
            }
        }
        Ok(())
    }

    async fn compare(
        &self,
        name: &str,
        log: &mut Log,
        basin: &Basin,
        restored: Option<&Meta>,
    ) -> anyhow::Result<()> {
        restored.map(|meta| self.update(meta)).transpose()?;
        let ledger = self.ledger.borrow().clone();
        for key in &ledger.active {
            let tail = basin.stream(&key.0)?.check_tail().await?.seq_num;
            ensure!(ledger.flushed_tail(key) == Some(tail), "{key:?} is not flushed");
        }
        let watch = basin.stream(name)?;
        let tail = watch.check_tail().await?.seq_num;
        while log.next < tail {
            let batch = watch.read(ReadOptions::from_seq_num(log.next)).await?;
            for record in batch.records() {
                let WatchEvent { epoch, state } = json::parse(&record.body)?;
                let states = log.by_epoch.entry(epoch.clone()).or_default();
                if let Some(it) = state {
                    merge(
                        states,
                        (it.stream.to_string(), it.tag),
                        State::new(it.tail, it.closed, it.deleted),
                    );
                } else {
                    log.announced.push(epoch);
                }
            }
            log.next = batch.records().last().context("events are missing")?.seq_num + 1;
        }
        let (epoch, before) = &ledger.watches[name];
        ensure!(log.announced.contains(epoch), "epoch {epoch} is not announced");
        ledger.compare(&log.by_epoch[epoch], |key, state| before.get(key) != Some(state))?;
        let consumers = self.consumers.borrow();
        consumers
            .get(name)
            .map_or(Ok(()), |it| it.check(&ledger))
            .context("its consumer")
    }

    fn update(&self, meta: &Meta) -> anyhow::Result<()> {
        meta.state()
            .at_once(|view| self.ledger.borrow_mut().update(&view))
    }

    fn exist(&self) -> bool {
        self.ledger.borrow().watches.len() == NAMES.len()
    }
}
