//! The replica stores of class Express, as a node sees them.
//!
//! ```text
//!  Unknown ─► look every few seconds ─┬─ Ok: used
//!                                     ├─ Dark: no answer, or not proved yet; what is known of it still holds
//!                                     └─ Blank, Foreign: another store, never used until an operator accepts it
//! ```
//!
//! - Each is registered when it is first reached. The Express WAL exists once all three are.
//! - They are not opened at the start as the standard store is. One of three may be dark at any time, the start
//!   included. A store that is not proved is treated like one that does not answer, a case that quorum, recovery and
//!   reads have anyway.
//! - The marker is not checked with every request: that would double the requests to buckets, and still not be atomic.
//!   Disks of nodes know their generation and do check it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures::future::join_all;
use millrace_api::config::StorageClass;
use millrace_api::id::ZoneGen;
use millrace_raft::group::Meta;
use millrace_wal::{Wal, WalOptions, Zone};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::EXPRESS_QUORUM;
use super::guard::Guard;
use super::look::Looking;
use super::source::Source;
use crate::channel::wals::Wals;
use crate::config::zone_numbers;
use crate::env::Env;
use crate::metrics::{Registry, Samples};

pub use super::look::ZoneState;

/// How often a replica store in use is looked at. A store that knows nothing of generations may be emptied or swapped
/// at any time.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// Half of the first pause between looks at a store that is not in use. Each following pause is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause between looks.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long a store has to prove that it is still the same, before a channel's history is decided.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// The replica stores of this node. Clones share them.
#[derive(Clone)]
pub struct ExpressZones {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) env: Env,
    pub(crate) meta: Meta,
    wals: Wals,
    options: WalOptions,
    zones: Vec<ExpressZone>,
    /// Held while the Express WAL is built.
    making: Mutex<()>,
}

struct ExpressZone {
    number: u32,
    source: Arc<dyn Source>,
    state: watch::Sender<ZoneState>,
    /// The store, under its registered generation.
    guard: ArcSwapOption<Guard>,
    /// Ends the pause before the next look.
    look_now: Notify,
    /// Chunks that it lacks, of the channels that this node owns.
    backlog: AtomicU64,
    /// Segment objects that it lacks, if the replica stores have them.
    segment_backlog: AtomicU64,
    /// Objects that this node gave it since the start.
    repaired: AtomicU64,
}

/// The state of a replica store, for people and metrics.
#[derive(Debug, Clone)]
pub struct ZoneView {
    pub number: u32,
    pub store: String,
    /// The registered generation.
    pub zone_gen: Option<ZoneGen>,
    pub state: ZoneState,
    /// Bytes of durable chunks that this node keeps in memory for the store.
    pub lagging_bytes: u64,
    /// Objects that it lacks as of the last look: chunks of the channels that this node owns, and segment objects that
    /// this node looks after.
    pub backlog: u64,
    /// Chunks and segment objects that this node gave it since the start.
    pub repaired: u64,
}

impl ExpressZones {
    /// Takes one source for each replica store, in the order of their numbers. Nothing is looked at before
    /// [`start`](Self::start).
    pub fn new(
        sources: Vec<Arc<dyn Source>>,
        meta: &Meta,
        env: &Env,
        wals: Wals,
        options: WalOptions,
    ) -> Self {
        let zones = zone_numbers(StorageClass::Express).zip(sources);
        let zones = zones.map(|(number, source)| ExpressZone {
            number,
            source,
            state: watch::Sender::new(ZoneState::Unknown),
            guard: ArcSwapOption::empty(),
            look_now: Notify::new(),
            backlog: AtomicU64::new(0),
            segment_backlog: AtomicU64::new(0),
            repaired: AtomicU64::new(0),
        });
        Self {
            shared: Arc::new(Shared {
                env: env.clone(),
                meta: meta.clone(),
                wals,
                options,
                zones: zones.collect(),
                making: Mutex::default(),
            }),
        }
    }

    /// Looks at every replica store again and again, until `stop`.
    pub fn start(&self, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        // What the metadata know already holds before any store answers.
        self.shared.make_wal();
        for at in 0..self.shared.zones.len() {
            let (shared, stop) = (self.shared.clone(), stop.clone());
            tasks.spawn(async move {
                stop.run_until_cancelled(shared.watch(at)).await;
            });
        }
    }

    /// Waits until every replica store was looked at, but no longer than `patience`.
    pub async fn looked(&self, patience: Duration) {
        let looked = self.shared.zones.iter().map(|zone| async {
            let mut state = zone.state.subscribe();
            // The sender is in `self`.
            let _ = state.wait_for(|state| *state != ZoneState::Unknown).await;
        });
        // Whoever has not answered by then is dark.
        let _ = timeout(patience, join_all(looked)).await;
    }

    /// Checks a zone's store at once and waits until it is in use, but no longer than `patience`.
    pub(crate) async fn wait_until_in_use(&self, number: u32, patience: Duration) {
        let Some(zone) = self.shared.zones.iter().find(|zone| zone.number == number) else {
            return;
        };
        let mut state = zone.state.subscribe();
        zone.look_now.notify_one();
        // After a timeout, the zone's condition reports what is wrong.
        let _ = timeout(patience, state.wait_for(|state| *state == ZoneState::Ok)).await;
    }

    /// Replica stores in use prove once more that they are still the same. One that does not in time counts as
    /// unreachable until it has. To be called before their answers decide a channel's history.
    pub async fn confirm(&self) {
        let zones = self.shared.zones.iter().enumerate();
        let confirmed = zones.map(|(at, zone)| async move {
            let open = zone.guard.load_full().filter(|guard| guard.is_open());
            let Some(guard) = open.filter(|_| !zone.source.checks_gen()) else {
                return;
            };
            if timeout(CONFIRM_TIMEOUT, self.shared.look(at)).await.is_err() {
                guard.shut();
                zone.look_now.notify_one();
            }
        });
        join_all(confirmed).await;
    }

    pub fn views(&self) -> Vec<ZoneView> {
        let wal = self.shared.wals.of_class(StorageClass::Express);
        let lagging = wal.map(|wal| wal.lagging_bytes()).unwrap_or_default();
        let view = |(at, zone): (usize, &ExpressZone)| ZoneView {
            number: zone.number,
            store: zone.source.name(),
            zone_gen: self.shared.looking(zone).registered().ok().flatten(),
            state: zone.state.borrow().clone(),
            lagging_bytes: lagging.get(at).copied().unwrap_or(0),
            backlog: zone.backlog.load(Relaxed) + zone.segment_backlog.load(Relaxed),
            repaired: zone.repaired.load(Relaxed),
        };
        self.shared.zones.iter().enumerate().map(view).collect()
    }

    pub fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help =
            "State of the Express zone as seen by this node: 1 for the current state, 0 for the others";
        metrics.gauges("zone_state", help, |zones| {
            let mut samples = Vec::new();
            for zone in zones.views() {
                for state in ZoneState::NAMES {
                    let labels = vec![("zone", zone.number.to_string()), ("state", state.to_owned())];
                    samples.push((labels, u64::from(zone.state.name() == state)));
                }
            }
            samples
        });
        let help = "Chunks and segment objects missing from the Express zone that this node is responsible for repairing";
        metrics.gauges("zone_repair_backlog", help, |zones| {
            zones.by_zone(|zone| zone.backlog)
        });
        let help = "Missing chunks and segment objects that this node copied to the Express zone";
        metrics.counters("zone_repaired", help, |zones| zones.by_zone(|zone| zone.repaired));
    }

    fn by_zone(&self, read: fn(&ZoneView) -> u64) -> Samples<u64> {
        let sample = |zone: &ZoneView| (vec![("zone", zone.number.to_string())], read(zone));
        self.views().iter().map(sample).collect()
    }

    /// Whether the store at this place was the registered one, and answered, at the last look.
    pub fn is_ok(&self, at: usize) -> bool {
        *self.shared.zones[at].state.borrow() == ZoneState::Ok
    }

    /// Chunks that the stores lack, by their places.
    pub(crate) fn set_backlog(&self, backlog: &[u64]) {
        for (zone, backlog) in self.shared.zones.iter().zip(backlog) {
            zone.backlog.store(*backlog, Relaxed);
        }
    }

    /// Segment objects that a store lacks.
    pub(crate) fn set_segment_backlog(&self, at: usize, backlog: u64) {
        self.shared.zones[at].segment_backlog.store(backlog, Relaxed);
    }

    pub fn repaired(&self, at: usize, objects: u64) {
        self.shared.zones[at].repaired.fetch_add(objects, Relaxed);
    }

    pub(crate) fn looking_at(&self, number: u32) -> Option<Looking<'_>> {
        let zone = self.shared.zones.iter().find(|zone| zone.number == number)?;
        Some(self.shared.looking(zone))
    }
}

impl Shared {
    fn looking<'a>(&'a self, zone: &'a ExpressZone) -> Looking<'a> {
        Looking {
            number: zone.number,
            source: &*zone.source,
            meta: &self.meta,
            env: &self.env,
        }
    }

    /// Looks at one store for ever: often while it is not in use, and at once when something changes.
    async fn watch(&self, at: usize) {
        let zone = &self.zones[at];
        let mut changed = self.meta.channels_changed();
        let mut pause = PAUSE_MIN;
        loop {
            let registered = self.looking(zone).registered().ok().flatten();
            self.look(at).await;
            let wait = match *zone.state.borrow() {
                ZoneState::Ok => {
                    pause = PAUSE_MIN;
                    LOOK_INTERVAL
                }
                _ => {
                    pause = (2 * pause).min(PAUSE_MAX);
                    pause
                }
            };
            let until = Instant::now() + wait;
            // Another generation of the store may be registered at any time.
            loop {
                tokio::select! {
                    () = sleep(until.saturating_duration_since(Instant::now())) => break,
                    () = zone.look_now.notified() => break,
                    Ok(()) = changed.changed() => {
                        self.make_wal();
                        let another = self.looking(zone).registered().ok().flatten() != registered;
                        // A node that has just registered may be the one with the disk.
                        if another || *zone.state.borrow() != ZoneState::Ok {
                            sleep(PAUSE_MIN).await;
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Looks at one store, and opens or shuts its guard.
    async fn look(&self, at: usize) {
        let zone = &self.zones[at];
        let before = zone
            .guard
            .load_full()
            .map(|guard| (guard.zone_gen(), guard.now()));
        let (zone_gen, state) = self.looking(zone).look().await;
        self.make_wal();
        if let Some(guard) = zone
            .guard
            .load_full()
            .filter(|guard| Some(guard.zone_gen()) == zone_gen)
        {
            match state {
                ZoneState::Ok if guard.is_open() => {}
                ZoneState::Ok => match zone.source.open(zone_gen).await {
                    Ok(store) => {
                        let same = before.filter(|(before, _)| *before == guard.zone_gen());
                        guard.admit(store, same.map(|(_, since)| since).unwrap_or_default());
                    }
                    Err(error) => {
                        tracing::debug!(zone = zone.number, %error, "failed to open the zone's store");
                    }
                },
                ZoneState::Blank | ZoneState::Foreign(_) => guard.shut(),
                ZoneState::Dark(_) | ZoneState::Unknown => {}
            }
        }
        if let (ZoneState::Ok, Some(zone_gen)) = (&state, zone_gen) {
            zone.source.admitted(zone_gen);
        }
        let before = zone.state.send_replace(state.clone());
        if before.name() != state.name() {
            self.tell(zone, zone_gen.is_some(), &state);
        }
    }

    /// Logs the new state of a store. Whether somebody has to look, its condition says.
    fn tell(&self, zone: &ExpressZone, is_registered: bool, state: &ZoneState) {
        let (zone, store, why) = (zone.number, zone.source.name(), state.why());
        match state {
            ZoneState::Unknown => {}
            ZoneState::Ok => tracing::info!(zone, store, "the zone is in use"),
            ZoneState::Dark(_) if !is_registered => {
                tracing::info!(
                    zone,
                    store,
                    why,
                    "the zone is unreachable; Express becomes available once it has been reached"
                );
            }
            ZoneState::Dark(_) => {
                tracing::info!(
                    zone,
                    store,
                    why,
                    "the zone is unreachable; Express stays available while two zones are reachable"
                );
            }
            ZoneState::Blank => tracing::info!(zone, store, "the zone's store is blank and is not in use"),
            ZoneState::Foreign(_) => tracing::info!(
                zone,
                store,
                why,
                "the zone's store is not the registered one and is not in use"
            ),
        }
    }

    /// Builds the Express WAL from the registered generations, if every store has one and the WAL is not made of them
    /// already.
    fn make_wal(&self) {
        let _making: MutexGuard<'_, ()> = self.making.lock();
        let registered = |zone| self.looking(zone).registered().ok().flatten();
        let Some(gens) = self.zones.iter().map(registered).collect::<Option<Vec<_>>>() else {
            return;
        };
        if self.wals.gens(StorageClass::Express) == gens {
            return;
        }
        let mut zones = Vec::with_capacity(gens.len());
        for (zone, zone_gen) in self.zones.iter().zip(&gens) {
            let known = zone.guard.load_full();
            let guard = match known {
                Some(known) if known.zone_gen() == *zone_gen => known,
                former => {
                    if let Some(former) = former {
                        former.shut();
                    }
                    let guard = Arc::new(Guard::new(zone.number, *zone_gen));
                    zone.guard.store(Some(guard.clone()));
                    // A look before there was a guard has not opened it.
                    zone.look_now.notify_one();
                    guard
                }
            };
            zones.push(Zone::new(guard, *zone_gen));
        }
        match Wal::new(zones, EXPRESS_QUORUM, self.options.clone()) {
            Ok(wal) => {
                tracing::info!(?gens, "Express is using these zone generations");
                self.wals.set_express(wal);
            }
            Err(error) => tracing::error!(%error, "failed to build a WAL from the registered Express zones"),
        }
    }
}
