use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_api::id::{ChannelId, Incarnation};
use millrace_metadata::command::{AssignChannel, CreateChannel, RegisterZone};
use millrace_server_base::env::{Env, Stores};
use millrace_server_channel::wals::Wals;
use millrace_testkit::wait::eventually;
use millrace_wal::{Claim, MemoryStore, Payload, ReadRange, StoreError, WalOptions, create_marker};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::*;
use crate::fixture::{Fixture, NODE};
use crate::source::Sources;

const SETTINGS: [&str; 3] = ["test://1", "test://2", "test://3"];
const NEW: &str = "test://new";

/// Stores by URL, created on first use.
#[derive(Clone, Default)]
struct Named(Arc<Mutex<BTreeMap<String, Arc<MemoryStore>>>>);

impl Named {
    fn at(&self, url: &str) -> Arc<MemoryStore> {
        self.0.lock().entry(url.to_owned()).or_default().clone()
    }
}

impl Stores for Named {
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        Ok(self.at(url))
    }
}

/// A cell with its segments in three zones.
struct Scene {
    fixture: Fixture,
    stores: Named,
    looking: JoinSet<()>,
}

impl Scene {
    async fn new() -> (Self, ExpressZones) {
        let mut scene = Self {
            fixture: Fixture::new().await,
            stores: Named::default(),
            looking: JoinSet::new(),
        };
        let zones = scene.node(scene.stores.clone());
        until_at(&zones, SETTINGS).await;
        (scene, zones)
    }

    /// The zones of a node that starts with the original settings.
    fn node(&mut self, stores: Named) -> ExpressZones {
        let env = Env {
            stores: Arc::new(stores),
            ..Env::system()
        };
        let meta = &self.fixture.cell.meta;
        let settings = SETTINGS.map(|url| ExpressZone::Url(url.into()));
        let (sources, wals) = (Sources::new(None, &env), Wals::new(meta.clone(), None));
        let zones = ExpressZones::new(&settings, sources, meta, &env, wals, WalOptions::default());
        self.looking.spawn(zones.watch());
        zones
    }

    async fn put(&self, url: &str, key: &str, bytes: Bytes) {
        self.stores
            .at(url)
            .upload(key, &Payload::from(bytes))
            .await
            .unwrap();
    }

    /// Copies an object that the fixture has written into a zone.
    async fn copy(&self, key: impl ToString, url: &str) {
        let key = key.to_string();
        let bytes = self.fixture.store.get(&key, ReadRange::Full).await.unwrap();
        self.put(url, &key, bytes.expect("it was written")).await;
    }
}

/// Waits until the node writes to these stores.
async fn until_at(zones: &ExpressZones, urls: [&str; 3]) {
    let is_there = || {
        let views = zones.views();
        let gens: Vec<_> = views.iter().filter_map(|view| view.zone_gen).collect();
        let mut views = views.iter().zip(urls);
        views.all(|(view, url)| view.store == url && view.state == ZoneState::Ok)
            && zones.shared.wals.gens(StorageClass::Express) == gens
            && zones.shared.wals.of_class(StorageClass::Express).is_some()
    };
    let check = async || is_there().then_some(()).ok_or_else(|| zones.views());
    eventually("the zones are at their URLs", check).await;
}

fn to(zone: u32, url: &str) -> Relocation {
    Relocation {
        zone,
        location: Location::parse(url).unwrap(),
        accept_loss: false,
    }
}

async fn assert_refused(zones: &ExpressZones, request: &Relocation, reason: &str) {
    let row = || zones.shared.meta.state().zone_row(request.zone).unwrap();
    let before = row();
    let why = zones.relocate(request).await.unwrap_err().to_string();
    assert!(why.contains(reason), "{why}");
    assert_eq!(row(), before);
}

#[tokio::test]
async fn running_and_restarted_nodes_use_the_recorded_store() {
    let (mut scene, zones) = Scene::new().await;
    let other = scene.node(scene.stores.clone());
    until_at(&other, SETTINGS).await;
    let previous = other.shared.wals.of_class(StorageClass::Express).unwrap();

    // The first attempt ends after the marker.
    let prepared = zones.prepare(&to(3, NEW)).await.unwrap();
    until_at(&zones, SETTINGS).await;
    for _ in 0..2 {
        assert_eq!(zones.relocate(&to(3, NEW)).await.unwrap(), prepared);
    }
    let moved = [SETTINGS[0], SETTINGS[1], NEW];
    until_at(&other, moved).await;
    until_at(&scene.node(scene.stores.clone()), moved).await;

    let payload = Payload::from(Bytes::from_static(b"x"));
    assert!(previous.stores()[2].create("wal/a", &payload).await.is_err());
    let now = other.shared.wals.of_class(StorageClass::Express).unwrap();
    now.stores()[2].create("wal/a", &payload).await.unwrap();
    assert_eq!(
        scene.stores.at(NEW).list("wal/", None, 9).await.unwrap(),
        ["wal/a"]
    );
}

#[tokio::test]
async fn an_emptied_store_is_replaced_at_its_recorded_location() {
    let (scene, zones) = Scene::new().await;
    let first = zones.relocate(&to(3, NEW)).await.unwrap();
    scene.stores.at(NEW).clear();
    let second = zones.replace(3).await.unwrap();
    assert_ne!(first, second);
    until_at(&zones, [SETTINGS[0], SETTINGS[1], NEW]).await;
    scene.stores.at(NEW).clear();
    assert_ne!(zones.relocate(&to(3, NEW)).await.unwrap(), second);
}

#[tokio::test]
async fn only_an_empty_store_is_accepted() {
    let (scene, zones) = Scene::new().await;
    // The first page has only leftovers.
    for key in ["probe/1", "probe/2", "videos/1"] {
        scene.put("test://used", key, Bytes::new()).await;
    }
    let foreign = Marker {
        cell: 99,
        zone_gen: ZoneGen(1),
    };
    create_marker(&*scene.stores.at("test://foreign"), &foreign)
        .await
        .unwrap();
    let own = read_marker(&*scene.stores.at(SETTINGS[2]))
        .await
        .unwrap()
        .unwrap();
    create_marker(&*scene.stores.at("test://copy"), &own)
        .await
        .unwrap();
    zones.keep_apart_from(vec!["test://backups/daily".into()]);
    for (url, reason) in [
        ("test://3/new", "overlaps test://3,"),
        ("test://1/new", "the store of zone 1"),
        ("test://backups", "overlaps test://backups/daily"),
        ("test://backups/daily", "overlaps test://backups/daily"),
        ("test://used", "videos/1"),
        ("test://foreign", "another cell"),
        ("test://copy", "or a copy of it"),
        (SETTINGS[0], "already holds zone 1"),
        ("disk://4", "requires a cluster"),
    ] {
        assert_refused(&zones, &to(3, url), reason).await;
    }
    assert_eq!(scene.stores.at("test://used").object_count(), 3);
}

#[tokio::test]
async fn a_node_that_finds_another_store_at_the_url_fails_the_check() {
    let (mut scene, zones) = Scene::new().await;
    let prepared = zones.prepare(&to(3, NEW)).await.unwrap();
    zones.check_store(&to(3, NEW), prepared).await.unwrap();
    let unshared = scene.node(Named::default());
    let why = unshared.check_store(&to(3, NEW), prepared).await.unwrap_err();
    assert!(why.to_string().contains("must be shared"), "{why}");
}

#[tokio::test]
async fn a_zone_stays_while_another_one_is_lost() {
    let (scene, zones) = Scene::new().await;
    scene.stores.at(SETTINGS[1]).clear();
    assert_refused(&zones, &to(3, NEW), "zone 2 is blank").await;
    assert_eq!(scene.stores.at(NEW).object_count(), 0);
}

#[tokio::test]
async fn zones_that_a_recovery_gave_up_are_replaced_one_after_the_other() {
    let (_scene, zones) = Scene::new().await;
    let meta = &zones.shared.meta;
    for zone in [1, 2] {
        let placeholder = RegisterZone {
            zone,
            gen_id: ZoneGen(zone.into()),
            replaces: meta.state().zone(zone).unwrap(),
        };
        meta.propose(placeholder).await.unwrap();
    }
    assert_refused(&zones, &to(3, NEW), "zone 1 is foreign").await;
    zones.relocate(&to(1, NEW)).await.unwrap();
    let in_use = async || zones.is_ok(0) && zones.cell().wals.of_class(StorageClass::Express).is_some();
    eventually("zone 1 is in use without zone 2", in_use).await;
    zones.relocate(&to(2, "test://next")).await.unwrap();
    until_at(&zones, [NEW, "test://next", SETTINGS[2]]).await;
}

#[tokio::test]
async fn an_epoch_loses_at_most_one_of_its_zones() {
    let (_scene, zones) = Scene::new().await;
    let (meta, channel) = (&zones.shared.meta, ChannelId(77));
    let class = StorageClass::Express;
    meta.propose(CreateChannel { channel, class }).await.unwrap();
    let assign = AssignChannel {
        channel,
        node: NODE,
        incarnation: Incarnation(1),
        gens: zones.shared.wals.gens(class),
    };
    meta.propose(assign).await.unwrap();
    zones.relocate(&to(3, NEW)).await.unwrap();
    assert_refused(&zones, &to(2, "test://next"), "still being replaced").await;
    // Its generation would count for the epoch again.
    assert_refused(&zones, &to(3, SETTINGS[2]), "previous store").await;
    // The replacement itself may be lost.
    zones.relocate(&to(3, "test://next")).await.unwrap();
}

#[tokio::test]
async fn the_only_copy_of_a_segment_object_is_not_given_up_unasked() {
    let (scene, zones) = Scene::new().await;
    let packed = [scene.fixture.flush(2, 1).await, scene.fixture.flush(2, 2).await];
    let last = scene.fixture.flush(2, 3).await;
    let manifest = scene.fixture.pack(0, 2).await;
    scene.copy(last, SETTINGS[0]).await;
    scene.copy(packed[0], SETTINGS[1]).await;
    assert_refused(&zones, &to(3, NEW), &manifest.to_string()).await;
    scene.copy(manifest, SETTINGS[1]).await;
    assert_refused(&zones, &to(3, NEW), &packed[1].to_string()).await;
    assert_eq!(scene.stores.at(NEW).object_count(), 0);

    let accepted = Relocation {
        accept_loss: true,
        ..to(3, NEW)
    };
    zones.prepare(&accepted).await.unwrap();
    scene.copy(packed[1], SETTINGS[0]).await;
    zones.relocate(&to(3, NEW)).await.unwrap();
}

#[tokio::test]
async fn the_new_store_gets_the_claims_that_count() {
    let (scene, zones) = Scene::new().await;
    let [counts, failed, damaged] = [1, 2, 3].map(|node| Claim::fence(NodeId(node)));
    for url in &SETTINGS[..2] {
        scene.put(url, &counts.key(), counts.encode()).await;
        scene.put(url, &damaged.key(), damaged.encode().slice(1..)).await;
    }
    scene.put(SETTINGS[0], &failed.key(), failed.encode()).await;
    zones.prepare(&to(3, NEW)).await.unwrap();
    zones.relocate(&to(3, NEW)).await.unwrap();
    let claims = scene.stores.at(NEW).list(CLAIM_PREFIX, None, 9).await;
    assert_eq!(claims.unwrap(), [counts.key()]);
}

#[tokio::test]
async fn notes_of_replaced_stores_survive_the_replacement_of_their_successor() {
    let (scene, zones) = Scene::new().await;
    let notes = async |url: &str| {
        let (store, mut notes) = (scene.stores.at(url), Vec::new());
        for key in store.list(REPLACED_PREFIX, None, 9).await.unwrap() {
            notes.push(store.get(&key, ReadRange::Full).await.unwrap().unwrap());
        }
        notes
    };
    zones.relocate(&to(3, NEW)).await.unwrap();
    assert_eq!(notes(NEW).await, [SETTINGS[2]]);
    scene.stores.at(NEW).clear();
    zones.replace(3).await.unwrap();
    assert_eq!(notes(NEW).await, [""]);
    assert_eq!(notes(SETTINGS[0]).await, [SETTINGS[2]]);
}
