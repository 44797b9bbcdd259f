//! The stores of a dedicated cache. It reads one only after its marker was seen to be the one that the leader names.
//!
//! Checksums cannot do this. Another cell, or a restored copy of this one, has valid objects under the same keys.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, Epoch, ZoneGen};
use millrace_server_base::config::{EXPRESS_ZONES, ExpressConfig, ExpressZone, STANDARD_ZONE, zone_numbers};
use millrace_server_base::env::Env;
use millrace_server_channel::peer::pb;
use millrace_server_channel::wals::Wals;
use millrace_server_stores::guard::Guard;
use millrace_server_stores::location::in_effect;
use millrace_server_stores::mirror::MirroredStore;
use millrace_server_stores::standard::NO_STORE;
use millrace_server_stores::stores::EXPRESS_HEDGE_AFTER;
use millrace_server_stores::{EXPRESS_QUORUM, is_given_up, redacted};
use millrace_wal::{
    EpochGens, LogSettings, Marker, StoreError, Use, Wal, WalError, WalOptions, Zone, ZoneStore, read_marker,
};
use tokio::time::timeout;

const LOOK_TIMEOUT: Duration = Duration::from_secs(3);
/// After so many failed looks in a row, the cache no longer offers a store: nodes would wait for each miss in vain.
const FAILED_LOOKS_MAX: u32 = 2;

/// The cell and its stores, as the leader names them.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Layout {
    pub cell: pb::CellIdentity,
    pub stores: Vec<pb::CellStore>,
}

impl Layout {
    pub(super) fn cell_id(&self) -> Option<u128> {
        Some(u128::from_be_bytes(self.cell.id[..].try_into().ok()?))
    }

    /// The registered generation of a store, and its recorded location.
    fn store(&self, number: u32) -> Option<(ZoneGen, Option<&str>)> {
        let store = self.stores.iter().find(|store| store.number == number)?;
        let zone_gen = ZoneGen::from_bytes(store.generation[..].try_into().ok()?);
        Some((zone_gen, store.location.as_deref()))
    }
}

/// What a cache can read.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Proof {
    /// The cell whose segments it can read.
    pub serves: Option<pb::CellIdentity>,
    pub express: bool,
    /// What is wrong, by the number of the store.
    pub troubles: Vec<(u32, String)>,
}

pub(super) struct CacheStores {
    env: Env,
    pub wals: Wals,
    pub segments: Arc<dyn ZoneStore>,
    standard: Option<Watched>,
    express: Option<ExpressConfig>,
    /// Empty until the leader has named all three.
    replicas: Vec<Watched>,
    /// The first that a leader has named. What is in memory belongs to it.
    cell: Option<pb::CellIdentity>,
}

/// A store behind its guard.
struct Watched {
    number: u32,
    zone_gen: ZoneGen,
    place: ExpressZone,
    opened: Option<Arc<dyn ZoneStore>>,
    guard: Arc<Guard>,
    /// Looks without an answer since the last one with.
    failed_looks: u32,
}

/// A cache does not know which stores an epoch was written to. So it calls a chunk absent only if all of them do.
#[derive(Debug)]
struct UnknownGens;

impl EpochGens for UnknownGens {
    fn gens(&self, _: ChannelId, _: Epoch) -> Option<Vec<ZoneGen>> {
        Some(Vec::new())
    }
}

impl CacheStores {
    /// Opens nothing yet.
    pub(super) fn new(
        store: Option<String>,
        express: Option<ExpressConfig>,
        env: &Env,
    ) -> Result<Self, WalError> {
        // The leader will name the generation.
        let standard = store.map(|url| Watched::new(STANDARD_ZONE, NO_STORE, ExpressZone::Url(url)));
        let wal = standard
            .as_ref()
            .map(|store| Wal::new(vec![store.zone()], 1, WalOptions::default()));
        let wals = Wals::without_metadata(wal.transpose()?);
        let segments: Arc<dyn ZoneStore> = match &standard {
            Some(store) => store.guard.clone(),
            None => MirroredStore::new(wals.clone()),
        };
        Ok(Self {
            env: env.clone(),
            wals,
            segments,
            standard,
            express,
            replicas: Vec::new(),
            cell: None,
        })
    }

    /// Compares every store's marker with the layout. After an error the cache's memory may hold another cell's bytes,
    /// and it must not go on.
    pub(super) async fn look(&mut self, layout: &Layout) -> Result<Proof, String> {
        let is_same_cell = *self.cell.get_or_insert_with(|| layout.cell.clone()) == layout.cell;
        let Some(cell) = layout.cell_id().filter(|_| is_same_cell) else {
            return Err(
                "the cluster was restored, recovered or replaced since this cache joined it; restart \
                        the cache, so that it begins empty"
                    .to_owned(),
            );
        };
        self.follow_replicas(layout).map_err(|error| error.to_string())?;
        let registered = layout.store(STANDARD_ZONE).map(|(zone_gen, _)| zone_gen);
        let mismatch = match (registered, &mut self.standard) {
            (None, _) => Some("the cluster has not opened its store yet"),
            (Some(NO_STORE), None) => None,
            (Some(NO_STORE), Some(_)) => {
                Some("the cluster has no standard store; start the cache without --store")
            }
            (Some(_), None) => {
                Some("the cluster keeps its segments in a store; start the cache with that --store")
            }
            (Some(zone_gen), Some(store)) => {
                store.zone_gen = zone_gen;
                None
            }
        };
        if let Some(why) = mismatch {
            return Ok(Proof {
                troubles: vec![(STANDARD_ZONE, why.to_owned())],
                ..Proof::default()
            });
        }
        let mut looks = Vec::new();
        for store in self.standard.iter_mut().chain(&mut self.replicas) {
            looks.push(store.look(cell, &self.env));
        }
        let mut troubles = Vec::new();
        for looked in join_all(looks).await {
            troubles.extend(looked?);
        }
        // Every durable chunk is in one of any two replica stores.
        let express = self.replicas.iter().filter(|store| store.is_readable()).count() >= EXPRESS_QUORUM;
        let has_segments = self.standard.as_ref().map_or(express, Watched::is_readable);
        Ok(Proof {
            serves: has_segments.then(|| layout.cell.clone()),
            express,
            troubles,
        })
    }

    /// Switches to the registered generations and the recorded locations of the replica stores.
    fn follow_replicas(&mut self, layout: &Layout) -> Result<(), WalError> {
        let Some(express) = &self.express else {
            return Ok(());
        };
        let settings = zone_numbers(StorageClass::Express).zip(&express.zones);
        let named = settings.filter_map(|(number, setting)| {
            let (zone_gen, location) = layout.store(number)?;
            Some(Watched::new(number, zone_gen, in_effect(setting, location)))
        });
        let named: Vec<Watched> = named.collect();
        let is_known = |store: &Watched| self.replicas.iter().any(|known| known.is_same(store));
        if named.len() < EXPRESS_ZONES || named.iter().all(is_known) {
            return Ok(());
        }
        let mut former = std::mem::take(&mut self.replicas);
        for store in named {
            let known = former.iter().position(|known| known.is_same(&store));
            self.replicas.push(known.map_or(store, |at| former.remove(at)));
        }
        for replaced in former {
            replaced.guard.shut();
        }
        let options = WalOptions {
            near: express.near,
            hedge_after: EXPRESS_HEDGE_AFTER,
            epoch_gens: Some(Arc::new(UnknownGens)),
            ..WalOptions::default()
        };
        let zones = self.replicas.iter().map(Watched::zone).collect();
        self.wals.set_express(Wal::new(zones, EXPRESS_QUORUM, options)?);
        Ok(())
    }
}

impl Watched {
    fn new(number: u32, zone_gen: ZoneGen, place: ExpressZone) -> Self {
        Self {
            number,
            zone_gen,
            place,
            opened: None,
            failed_looks: 0,
            guard: Arc::new(Guard::new(number, zone_gen)),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        (self.number, self.zone_gen, &self.place) == (other.number, other.zone_gen, &other.place)
    }

    fn is_readable(&self) -> bool {
        self.guard.is_open() && self.failed_looks < FAILED_LOOKS_MAX
    }

    fn zone(&self) -> Zone {
        Zone::new(self.guard.clone(), self.zone_gen)
    }

    /// Opens or shuts the guard, and returns what is wrong. Without an answer the guard stays as it is.
    async fn look(&mut self, cell: u128, env: &Env) -> Result<Option<(u32, String)>, String> {
        let url = match &self.place {
            ExpressZone::Url(url) if !is_given_up(self.number, self.zone_gen) => url.clone(),
            // Only members can read a node's disk.
            _ => return Ok(None),
        };
        let (name, since) = (redacted(&url), self.guard.now());
        let (store, marker) = match self.marker(&url, env).await {
            Ok(found) => found,
            Err(error) => {
                self.failed_looks = self.failed_looks.saturating_add(1);
                return Ok(Some((self.number, format!("cannot read store {name}: {error}"))));
            }
        };
        self.failed_looks = 0;
        let wrong = match marker {
            Some(_) if planted(Bug::CacheStoreUnchecked) => None,
            None if planted(Bug::CacheAbsenceBelieved) => None,
            Some(marker) if marker.cell != cell => {
                if self.guard.is_open() {
                    self.guard.shut();
                    return Err(format!(
                        "store {name} became another cell's while this cache was reading it; check its URL"
                    ));
                }
                Some(format!(
                    "belongs to another cell ({:032x}; this cell is {cell:032x})",
                    marker.cell
                ))
            }
            Some(marker) if marker.zone_gen != self.zone_gen => {
                Some("is not the registered store: its marker has a different generation".to_owned())
            }
            Some(_) => None,
            None => Some("has no marker, so no cell uses it".to_owned()),
        };
        let Some(wrong) = wrong else {
            self.guard.admit(store, since);
            return Ok(None);
        };
        self.guard.shut();
        // An open directory holds the lock of its log, which would keep its owner from starting.
        if url.starts_with("file:") {
            self.opened = None;
        }
        let why =
            format!("store {name} {wrong}; give the cache the same store and express settings as the nodes");
        Ok(Some((self.number, why)))
    }

    async fn marker(
        &mut self,
        url: &str,
        env: &Env,
    ) -> Result<(Arc<dyn ZoneStore>, Option<Marker>), StoreError> {
        let store = match self.opened.clone() {
            Some(store) => store,
            None => env.stores.open_for(url, Use::ReadOnly, &LogSettings::default())?,
        };
        self.opened = Some(store.clone());
        let marker = timeout(LOOK_TIMEOUT, read_marker(store.as_ref())).await;
        let marker = marker.map_err(|_| StoreError::Retry(format!("timed out after {LOOK_TIMEOUT:?}")))??;
        Ok((store, marker))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use millrace_server_base::env::Stores;
    use millrace_wal::fault::{Cut, FaultStore, Faults};
    use millrace_wal::marker::MARKER_KEY;
    use millrace_wal::{MemoryStore, ReadRange};
    use parking_lot::Mutex;

    use super::*;

    const CELL: u128 = 0xce11;

    /// A store for each URL.
    #[derive(Default)]
    struct Buckets(Mutex<BTreeMap<String, Arc<MemoryStore>>>);

    impl Buckets {
        fn of(&self, url: &str) -> Arc<MemoryStore> {
            let mut buckets = self.0.lock();
            let new = || Arc::new(MemoryStore::new());
            buckets.entry(url.to_owned()).or_insert_with(new).clone()
        }

        fn mark(&self, url: &str, cell: u128, zone_gen: u128) {
            let zone_gen = ZoneGen(zone_gen);
            self.of(url)
                .overwrite(MARKER_KEY, Marker { cell, zone_gen }.encode());
        }
    }

    impl Stores for Buckets {
        fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
            Ok(self.of(url))
        }
    }

    fn cache(store: Option<&str>, express: &[&str]) -> (CacheStores, Arc<Buckets>) {
        let buckets = Arc::new(Buckets::default());
        let env = Env {
            stores: buckets.clone(),
            ..Env::system()
        };
        let express = (!express.is_empty()).then(|| ExpressConfig {
            zones: express
                .iter()
                .map(|url| ExpressZone::Url((*url).to_owned()))
                .collect(),
            near: None,
            replace: None,
            linger: Duration::ZERO,
            is_billed: false,
        });
        let stores = CacheStores::new(store.map(str::to_owned), express, &env);
        (stores.unwrap(), buckets)
    }

    /// With these generations, from the standard store on.
    fn layout(gens: &[u128]) -> Layout {
        let stores = (0..).zip(gens).map(|(number, zone_gen)| pb::CellStore {
            number,
            generation: Bytes::copy_from_slice(&ZoneGen(*zone_gen).to_bytes()),
            location: None,
        });
        let id = Bytes::copy_from_slice(&CELL.to_be_bytes());
        Layout {
            cell: pb::CellIdentity { id, era: 0 },
            stores: stores.collect(),
        }
    }

    #[tokio::test]
    async fn only_the_registered_store_is_read() {
        let (mut stores, buckets) = cache(Some("s3://a"), &[]);
        for (marker, why) in [
            (None, "has no marker"),
            (Some((CELL + 1, 100)), "another cell"),
            (Some((CELL, 99)), "different generation"),
        ] {
            if let Some((cell, zone_gen)) = marker {
                buckets.mark("s3://a", cell, zone_gen);
            }
            let proof = stores.look(&layout(&[100])).await.unwrap();
            assert!(
                proof.serves.is_none() && proof.troubles[0].1.contains(why),
                "{proof:?}"
            );
            assert!(stores.segments.get(MARKER_KEY, ReadRange::Full).await.is_err());
        }
        buckets.mark("s3://a", CELL, 100);
        let proof = stores.look(&layout(&[100])).await.unwrap();
        assert!(proof.serves.is_some() && proof.troubles.is_empty(), "{proof:?}");
        assert!(stores.segments.get(MARKER_KEY, ReadRange::Full).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_hangs_is_not_offered_until_it_answers_again() {
        let (mut stores, buckets) = cache(Some("s3://a"), &[]);
        buckets.mark("s3://a", CELL, 100);
        let faults = Faults::new(1);
        let store = FaultStore::new(buckets.of("s3://a"), faults.clone());
        stores.standard.as_mut().unwrap().opened = Some(Arc::new(store));
        for (cut, serves) in [
            (Cut::Off, true),
            (Cut::Silent, true),
            (Cut::Silent, false),
            (Cut::Off, true),
        ] {
            faults.cut(cut);
            let proof = stores.look(&layout(&[100])).await.unwrap();
            assert_eq!(proof.serves.is_some(), serves, "{proof:?}");
        }
    }

    #[tokio::test]
    async fn a_cache_does_not_outlive_its_cell() {
        let (mut stores, buckets) = cache(Some("s3://a"), &[]);
        buckets.mark("s3://a", CELL, 100);
        stores.look(&layout(&[100])).await.unwrap();
        let mut recovered = layout(&[100]);
        recovered.cell.era = 1;
        assert!(stores.look(&recovered).await.unwrap_err().contains("restart"));
        buckets.mark("s3://a", CELL + 1, 100);
        assert!(
            stores
                .look(&layout(&[100]))
                .await
                .unwrap_err()
                .contains("another cell")
        );
    }

    #[tokio::test]
    async fn two_replica_stores_are_enough_and_a_replacement_is_followed() {
        let (mut stores, buckets) = cache(None, &["s3://a", "s3://b", "s3://c"]);
        let mut named = layout(&[0, 101, 102, 103]);
        buckets.mark("s3://a", CELL, 101);
        assert!(stores.look(&named).await.unwrap().serves.is_none());
        buckets.mark("s3://b", CELL, 102);
        let proof = stores.look(&named).await.unwrap();
        assert!(
            proof.serves.is_some() && proof.express && proof.troubles.len() == 1,
            "{proof:?}"
        );

        named = layout(&[0, 101, 102, 104]);
        named.stores[3].location = Some("s3://d".into());
        buckets.mark("s3://d", CELL, 104);
        buckets
            .of("s3://d")
            .overwrite("only-here", Bytes::from_static(b"x"));
        assert!(stores.look(&named).await.unwrap().troubles.is_empty());
        assert!(
            stores
                .segments
                .get("only-here", ReadRange::Full)
                .await
                .unwrap()
                .is_some()
        );
    }

    #[tokio::test]
    async fn a_cache_needs_the_store_that_has_the_segments() {
        let (mut stores, buckets) = cache(None, &["s3://a", "s3://b", "s3://c"]);
        buckets.mark("s3://a", CELL, 101);
        buckets.mark("s3://b", CELL, 102);
        let proof = stores.look(&layout(&[100, 101, 102, 103])).await.unwrap();
        assert!(
            proof.serves.is_none() && proof.troubles[0].1.contains("--store"),
            "{proof:?}"
        );
    }
}
