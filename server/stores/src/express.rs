//! The replica stores of class Express, as a node sees them.
//!
//! ```text
//!  Unknown ─► look every few seconds ─┬─ Ok: used
//!                                     ├─ Dark: no answer, or not proved yet; what is known of it still holds
//!                                     └─ Blank, Foreign: another store, never used until an operator accepts it
//! ```
//!
//! - Each is registered when it is first reached. The Express WAL exists once all three are.
//! - A location in the metadata overrides the setting. It is read together with the generation before each look, so a
//!   node switches stores when it applies the replacement, and what it saw of the previous store no longer counts.
//! - They are not opened at the start as the standard store is. One of three may be dark at any time, the start
//!   included. A store that is not proved is treated like one that does not answer, a case that quorum, recovery and
//!   reads have anyway.
//! - The marker is not checked with every request: that would double the requests to buckets, and still not be atomic.
//!   Disks of nodes know their generation and do check it.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures::future::join_all;
use millrace_api::config::StorageClass;
use millrace_api::id::ZoneGen;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::ZoneRow;
use millrace_raft::group::Meta;
use millrace_server_base::config::{ExpressZone as Place, zone_numbers};
use millrace_server_base::env::Env;
use millrace_server_base::metrics::{Registry, Samples};
use millrace_server_base::space::Space;
use millrace_server_channel::wals::Wals;
use millrace_wal::{Blocking, Wal, WalOptions, Zone};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::EXPRESS_QUORUM;
use super::cell::Cell;
use super::guard::Guard;
use super::location::in_effect;
use super::look::Looking;
use super::mirror::MirroredStore;
use super::source::{Source, Sources, blocking};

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
    pub(crate) wals: Wals,
    pub(super) sources: Sources,
    options: WalOptions,
    zones: Vec<ExpressZone>,
    /// The URLs of the standard store and of scheduled backups.
    pub(super) reserved: OnceLock<Vec<String>>,
    /// Is told where the zones are.
    space: OnceLock<Space>,
    /// The places that were last announced. Held while the Express WAL is built.
    places: Mutex<Vec<Place>>,
}

struct ExpressZone {
    number: u32,
    setting: Place,
    /// Where it is now.
    current: Mutex<(Place, Arc<dyn Source>)>,
    /// The result of the last look, and the generation that it was about.
    seen: watch::Sender<(Option<ZoneGen>, ZoneState)>,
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
    /// Takes the setting of each replica store, in the order of their numbers. Nothing is looked at before
    /// [`watch`](Self::watch).
    pub fn new(
        settings: &[Place],
        sources: Sources,
        meta: &Meta,
        env: &Env,
        wals: Wals,
        options: WalOptions,
    ) -> Self {
        let zones = zone_numbers(StorageClass::Express).zip(settings);
        let zones = zones.map(|(number, setting)| ExpressZone {
            number,
            setting: setting.clone(),
            current: Mutex::new((setting.clone(), sources.of(setting))),
            seen: watch::Sender::new((None, ZoneState::Unknown)),
            guard: ArcSwapOption::empty(),
            look_now: Notify::new(),
            backlog: AtomicU64::new(0),
            segment_backlog: AtomicU64::new(0),
            repaired: AtomicU64::new(0),
        });
        let zones = zones.collect();
        Self {
            shared: Arc::new(Shared {
                env: env.clone(),
                meta: meta.clone(),
                wals,
                sources,
                options,
                zones,
                reserved: OnceLock::new(),
                space: OnceLock::new(),
                places: Mutex::new(settings.to_vec()),
            }),
        }
    }

    /// No zone is relocated into one of these stores, or around it. Call it once.
    pub fn keep_apart_from(&self, urls: Vec<String>) {
        self.shared.reserved.get_or_init(|| urls);
    }

    /// Keeps the accounting of disk space informed of where the zones are. Call it once, before [`watch`](Self::watch).
    pub fn report_to(&self, space: &Space) {
        self.shared.space.get_or_init(|| space.clone());
    }

    /// Returns the task that checks every replica store until it is dropped.
    pub fn watch(&self) -> impl Future<Output = ()> + Send + use<> {
        // What the metadata know already holds before any store answers.
        self.shared.make_wal();
        let shared = self.shared.clone();
        async move {
            join_all((0..shared.zones.len()).map(|at| shared.watch(at))).await;
        }
    }

    /// Waits until every replica store was looked at, but no longer than `patience`.
    pub async fn looked(&self, patience: Duration) {
        let looked = self.shared.zones.iter().map(|zone| async {
            let mut seen = zone.seen.subscribe();
            // The sender is in `self`.
            let _ = seen.wait_for(|(_, state)| *state != ZoneState::Unknown).await;
        });
        // Whoever has not answered by then is dark.
        let _ = timeout(patience, join_all(looked)).await;
    }

    /// Checks a zone's store at once and waits until it is in use, but no longer than `patience`.
    pub async fn wait_until_in_use(&self, number: u32, patience: Duration) {
        let Some(zone) = self.shared.zones.iter().find(|zone| zone.number == number) else {
            return;
        };
        let mut seen = zone.seen.subscribe();
        zone.look_now.notify_one();
        // After a timeout, the zone's condition reports what is wrong.
        let in_use = seen.wait_for(|(zone_gen, state)| {
            *state == ZoneState::Ok && *zone_gen == self.shared.registered(zone)
        });
        let _ = timeout(patience, in_use).await;
    }

    /// Replica stores in use prove once more that they are still the same. One that does not in time counts as
    /// unreachable until it has. To be called before their answers decide a channel's history.
    pub async fn confirm(&self) {
        let zones = self.shared.zones.iter().enumerate();
        let confirmed = zones.map(|(at, zone)| async move {
            let open = zone.guard.load_full().filter(|guard| guard.is_open());
            let Some(guard) = open.filter(|_| !zone.source().checks_gen()) else {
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
        let view = |(at, zone): (usize, &ExpressZone)| {
            let zone_gen = self
                .shared
                .looking(zone)
                .ok()
                .and_then(|looking| looking.registered);
            ZoneView {
                number: zone.number,
                store: zone.source().name(),
                zone_gen,
                state: self.shared.reported(zone, zone_gen),
                lagging_bytes: lagging.get(at).copied().unwrap_or(0),
                backlog: zone.backlog.load(Relaxed) + zone.segment_backlog.load(Relaxed),
                repaired: zone.repaired.load(Relaxed),
            }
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

    /// The metadata and these stores, for checks that look at segments only if they are in the replica stores.
    pub fn cell(&self) -> Cell {
        Cell {
            meta: self.shared.meta.clone(),
            segments: MirroredStore::new(self.shared.wals.clone()),
            wals: self.shared.wals.clone(),
        }
    }

    pub fn blocking(&self) -> Blocking {
        blocking(&self.shared.env)
    }

    /// Whether the store at this place was the registered one, and answered, at the last look.
    pub fn is_ok(&self, at: usize) -> bool {
        self.shared.is_ok(&self.shared.zones[at])
    }

    /// Chunks that the stores lack, by their places.
    pub fn set_backlog(&self, backlog: &[u64]) {
        for (zone, backlog) in self.shared.zones.iter().zip(backlog) {
            zone.backlog.store(*backlog, Relaxed);
        }
    }

    /// Segment objects that a store lacks.
    pub fn set_segment_backlog(&self, at: usize, backlog: u64) {
        self.shared.zones[at].segment_backlog.store(backlog, Relaxed);
    }

    pub fn repaired(&self, at: usize, objects: u64) {
        self.shared.zones[at].repaired.fetch_add(objects, Relaxed);
    }

    /// `None` if there is no such zone.
    pub(super) fn looking_at(&self, number: u32) -> Result<Option<Looking<'_>>, StoreError> {
        let zone = self.shared.zones.iter().find(|zone| zone.number == number);
        zone.map(|zone| self.shared.looking(zone)).transpose()
    }

    /// What this node's `express` setting has for a zone.
    pub(super) fn setting(&self, number: u32) -> Option<&Place> {
        let zone = self.shared.zones.iter().find(|zone| zone.number == number);
        zone.map(|zone| &zone.setting)
    }
}

impl ExpressZone {
    fn source(&self) -> Arc<dyn Source> {
        self.current.lock().1.clone()
    }

    /// What is known of the store with this generation.
    fn state_of(&self, zone_gen: Option<ZoneGen>) -> ZoneState {
        match &*self.seen.borrow() {
            (seen, state) if *seen == zone_gen => state.clone(),
            _ => ZoneState::Unknown,
        }
    }
}

impl Shared {
    /// The zone as the metadata has it now. Switches to another source if it was relocated.
    fn looking(&self, zone: &ExpressZone) -> Result<Looking<'_>, StoreError> {
        // Locked first, so that an older row cannot switch it back.
        let mut current = zone.current.lock();
        let row = self.meta.state().zone_row(zone.number)?;
        let registered = row.as_ref().map(|row| row.gen_id);
        let recorded = row.and_then(|row| row.location);
        let place = in_effect(&zone.setting, recorded.as_deref());
        if current.0 != place {
            let source = self.sources.of(&place);
            tracing::info!(
                zone = zone.number,
                store = source.name(),
                "using the zone's location from the metadata, which overrides the express setting"
            );
            *current = (place.clone(), source);
        }
        Ok(Looking {
            number: zone.number,
            registered,
            recorded,
            place,
            source: current.1.clone(),
            meta: &self.meta,
            env: &self.env,
        })
    }

    fn row(&self, zone: &ExpressZone) -> Option<ZoneRow> {
        self.meta.state().zone_row(zone.number).ok().flatten()
    }

    fn registered(&self, zone: &ExpressZone) -> Option<ZoneGen> {
        self.row(zone).map(|row| row.gen_id)
    }

    /// The state for operators. The disk of a removed node is used while it answers, but it is about to go.
    fn reported(&self, zone: &ExpressZone, zone_gen: Option<ZoneGen>) -> ZoneState {
        let place = zone.current.lock().0.clone();
        match (zone.state_of(zone_gen), place) {
            (ZoneState::Ok | ZoneState::Dark(_), Place::Disk(node))
                if zone_gen.is_some() && !self.meta.members().iter().any(|member| member.node == node) =>
            {
                ZoneState::Dark(format!(
                    "node {node} is not a member of the cluster; run `millrace cluster zones replace {} disk://NODE`",
                    zone.number
                ))
            }
            (state, _) => state,
        }
    }

    fn is_ok(&self, zone: &ExpressZone) -> bool {
        zone.state_of(self.registered(zone)) == ZoneState::Ok
    }

    /// Looks at one store for ever: often while it is not in use, and at once when something changes.
    async fn watch(&self, at: usize) {
        let zone = &self.zones[at];
        let mut changed = self.meta.channels_changed();
        let mut pause = PAUSE_MIN;
        loop {
            let row = self.row(zone);
            tokio::select! {
                biased;
                () = self.look(at) => {}
                // The new store does not wait for a lost one to time out.
                () = self.replaced(zone, row.as_ref()), if row.is_some() => {
                    self.make_wal();
                    pause = PAUSE_MIN;
                    continue;
                }
            }
            let wait = if self.is_ok(zone) {
                pause = PAUSE_MIN;
                LOOK_INTERVAL
            } else {
                pause = (2 * pause).min(PAUSE_MAX);
                pause
            };
            let until = Instant::now() + wait;
            // Another generation of the store may be registered at any time.
            loop {
                tokio::select! {
                    () = sleep(until.saturating_duration_since(Instant::now())) => break,
                    () = zone.look_now.notified() => break,
                    Ok(()) = changed.changed() => {
                        self.make_wal();
                        // A node that has just registered may be the one with the disk.
                        if self.row(zone) != row || !self.is_ok(zone) {
                            sleep(PAUSE_MIN).await;
                            break;
                        }
                    }
                }
            }
            // The pause that a lost store has earned does not apply to its replacement.
            if self.row(zone) != row {
                pause = PAUSE_MIN;
            }
        }
    }

    /// Resolves when the zone's row is no longer `row`.
    async fn replaced(&self, zone: &ExpressZone, row: Option<&ZoneRow>) {
        let mut changed = self.meta.channels_changed();
        while self.row(zone).as_ref() == row {
            if changed.changed().await.is_err() {
                return std::future::pending().await;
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
        // A node whose metadata cannot be read stops.
        let Ok(looking) = self.looking(zone) else { return };
        let (zone_gen, state) = looking.look().await;
        self.make_wal();
        if self.registered(zone).is_some_and(|now| Some(now) != zone_gen) {
            // The answer is about a store that has been replaced since.
            return;
        }
        if let Some(guard) = zone
            .guard
            .load_full()
            .filter(|guard| Some(guard.zone_gen()) == zone_gen)
        {
            match state {
                ZoneState::Ok if guard.is_open() => {}
                ZoneState::Ok => match looking.source.open(zone_gen).await {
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
            looking.source.admitted(zone_gen);
        }
        let (gen_before, before) = zone.seen.send_replace((zone_gen, state.clone()));
        if before.name() != state.name() || gen_before != zone_gen {
            self.tell(zone, zone_gen.is_some(), &state);
        }
    }

    /// Logs the new state of a store. Whether somebody has to look, its condition says.
    fn tell(&self, zone: &ExpressZone, is_registered: bool, state: &ZoneState) {
        let (zone, store, why) = (zone.number, zone.source().name(), state.why());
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
        let mut announced = self.places.lock();
        let lookings = self.zones.iter().map(|zone| self.looking(zone));
        // A node whose metadata cannot be read stops.
        let Ok(lookings) = lookings.collect::<Result<Vec<_>, _>>() else {
            return;
        };
        let places: Vec<Place> = lookings.iter().map(|looking| looking.place.clone()).collect();
        if *announced != places {
            self.announce(&places);
            announced.clone_from(&places);
        }
        let gens = lookings.iter().map(|looking| looking.registered);
        let Some(gens) = gens.collect::<Option<Vec<_>>>() else {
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
        let options = WalOptions {
            near: self.near(&places),
            ..self.options.clone()
        };
        match Wal::new(zones, EXPRESS_QUORUM, options) {
            Ok(wal) => {
                tracing::info!(?gens, "Express is using these zone generations");
                self.wals.set_express(wal);
            }
            Err(error) => tracing::error!(%error, "failed to build a WAL from the registered Express zones"),
        }
    }

    fn announce(&self, places: &[Place]) {
        if let Some(space) = self.space.get() {
            space.set_zones(places.to_vec());
        }
        if !places.iter().any(|place| self.is_own_disk(place)) {
            self.sources.withdraw_own_disk();
        }
    }

    /// The zone that reads ask first. Unless the settings chose another one, it is the one on this node's disk.
    fn near(&self, places: &[Place]) -> Option<usize> {
        let is_chosen = |at: &usize| {
            self.zones
                .get(*at)
                .is_some_and(|zone| !self.is_own_disk(&zone.setting))
        };
        let own = || places.iter().position(|place| self.is_own_disk(place));
        self.options.near.filter(is_chosen).or_else(own)
    }

    fn is_own_disk(&self, place: &Place) -> bool {
        matches!(place, Place::Disk(node) if Some(*node) == self.sources.node())
    }
}
