//! A cell without a standard store: records go from chunks to segments within the three zones, one of which fails.

use std::time::Duration;

use bytes::Bytes;
use millrace_api::config::{Patch, StorageClass};
use millrace_api::name::StreamName;
use millrace_server_node::config::Settings;
use millrace_wal::fault::Cut;
use millrace_wal::{ReadRange, ZoneStore};
use tokio::time::{sleep, timeout};

use crate::cell::{PATIENCE, Running, eventually, from_start, read_once, stream};
use crate::in_process::segments::hasty;
use crate::in_process::zones::Zones;

/// Flushes at once, keeps nothing in memory, and has nothing but the zones.
fn zones_alone(settings: &mut Settings) {
    hasty(settings);
    settings.store = Some("none".into());
    settings.idle_timeout = None;
}

/// Packs as soon as there are five segments, of which each batch is one.
fn packing(settings: &mut Settings) {
    zones_alone(settings);
    settings.flush_interval = Some(Duration::from_millis(20));
    settings.housekeeping_interval = Some(Duration::from_millis(100));
    settings.chain_rows = Some(4);
    settings.sweep_interval = Some(Duration::from_secs(1));
}

impl Zones {
    async fn segments(&self, number: usize) -> Vec<String> {
        self.zone(number).keys("segments/").await
    }

    /// Of those, manifests.
    async fn indexes(&self, number: usize) -> Vec<String> {
        let mut keys = self.segments(number).await;
        keys.retain(|key| key.contains("/i"));
        keys
    }

    /// Waits until all that was appended is in segments, of which these zones have the same.
    async fn flushed(&self, zones: &[usize]) {
        eventually("everything is in segments", async || {
            let first = self.segments(zones[0]).await;
            let mut alike = !first.is_empty();
            for zone in zones {
                // A claim, and what a flush wrote anew, may stay.
                let left = self.zone(*zone).chunks().await.len();
                alike &= self.segments(*zone).await == first && left <= 4;
            }
            alike
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn three_zones_are_all_that_a_cell_needs() {
    let zones = Zones::new();
    let node = zones.start(zones_alone).await;
    let name = stream("s");
    node.create(&name).await.expect("of class express by itself");
    for _ in 0..10 {
        node.append(&name, &[b"x", b"y"]).await.unwrap();
    }
    zones.flushed(&[1, 2, 3]).await;
    assert_eq!(node.count(&name).await, 20);
    node.stop().await;
    let node = zones.start(zones_alone).await;
    assert_eq!(node.count(&name).await, 20, "from segments alone");
    node.append(&name, &[b"z"]).await.unwrap();
    assert_eq!(node.count(&name).await, 21);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn streams_of_class_standard_are_served_as_express_and_shown_as_asked() {
    let zones = Zones::new();
    let node = zones.start(zones_alone).await;
    let (created, changed) = (stream("created"), stream("changed"));
    node.create_as(&created, StorageClass::Standard).await;
    node.create(&changed).await.expect("a stream");
    node.reconfigure(&changed, |it| {
        it.storage_class = Patch::Set(StorageClass::Standard);
    })
    .await;
    for name in [&created, &changed] {
        node.append(name, &[b"x"]).await.unwrap();
    }
    zones.flushed(&[1, 2, 3]).await;
    node.stop().await;
    let node = zones.start(zones_alone).await;
    for name in [&created, &changed] {
        node.append(name, &[b"y"]).await.unwrap();
        assert_eq!(node.count(name).await, 2);
        let config = node.frontend.stream_config(&node.basin, name).await.unwrap();
        assert_eq!(config.config.storage_class, StorageClass::Standard);
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn whether_a_cell_has_a_store_is_decided_once() {
    let without = Zones::new();
    without.start(zones_alone).await.stop().await;
    let why = without.refusal(|_| {}).await;
    assert!(why.contains("created without a store"), "{why}");
    let with = Zones::new();
    with.start(|_| {}).await.stop().await;
    let why = with.refusal(zones_alone).await;
    assert!(why.contains("--store is required"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn flushes_and_reads_go_on_with_any_one_zone_dark_and_it_gets_its_copies_later() {
    for dark in 1..=3 {
        let zones = Zones::new();
        let node = zones.start(zones_alone).await;
        let name = stream("s");
        node.create(&name).await.expect("a stream");
        node.append(&name, &[b"before"]).await.unwrap();
        zones.flushed(&[1, 2, 3]).await;
        let cut = if dark == 2 { Cut::Silent } else { Cut::Refusing };
        zones.zone(dark).faults.cut(cut);
        for _ in 0..3 {
            node.append(&name, &[b"while it is dark"]).await.unwrap();
        }
        let others: Vec<_> = (1..=3).filter(|zone| *zone != dark).collect();
        zones.flushed(&others).await;
        eventually("segments are stored without it", async || {
            zones.segments(dark).await.len() < zones.segments(others[0]).await.len()
        })
        .await;
        assert_eq!(node.count(&name).await, 4);
        node.stop().await;
        // With nothing in memory, and the zone still dark.
        let node = zones.start(zones_alone).await;
        assert_eq!(node.count(&name).await, 4, "zone {dark}");
        zones.zone(dark).faults.heal();
        eventually("the zone has every segment", async || {
            zones.segments(dark).await == zones.segments(others[0]).await
        })
        .await;
        node.stop().await;
        // With the copies that it was given, beside one other zone.
        zones.zone(others[0]).faults.cut(Cut::Refusing);
        let node = zones.start(zones_alone).await;
        assert_eq!(node.count(&name).await, 4, "zone {dark} and {}", others[1]);
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_zone_that_is_replaced_at_a_start_gets_every_segment() {
    let zones = Zones::new();
    let node = zones.start(zones_alone).await;
    let name = stream("s");
    node.create(&name).await.expect("a stream");
    node.append(&name, &[b"one", b"two"]).await.unwrap();
    // A segment whose flush is not committed would never be copied to the new zone.
    eventually("the flush is committed", async || {
        node.flushed_records(&name) == 2
    })
    .await;
    zones.flushed(&[1, 2, 3]).await;
    node.stop().await;
    zones.zone(2).store.clear();
    let node = zones
        .start(|settings| {
            zones_alone(settings);
            settings.express_replace = Some(2);
        })
        .await;
    node.append(&name, &[b"three"]).await.unwrap();
    eventually("the flush is committed", async || {
        node.flushed_records(&name) == 3
    })
    .await;
    zones.flushed(&[1, 2]).await;
    node.stop().await;
    zones.zone(1).faults.cut(Cut::Refusing);
    let node = zones.start(zones_alone).await;
    assert_eq!(node.count(&name).await, 3, "with the copies that it was given");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bad_copy_of_a_segment_is_never_served_and_is_replaced() {
    let zones = Zones::new();
    let node = zones.start(zones_alone).await;
    let name = stream("s");
    node.create(&name).await.expect("a stream");
    node.append(&name, &[b"what was written"]).await.unwrap();
    zones.flushed(&[1, 2, 3]).await;
    node.stop().await;
    let key = zones.segments(1).await.remove(0);
    let near = &zones.zone(1).store;
    let good = near.get(&key, ReadRange::Full).await.unwrap().unwrap();
    let mut bad = good.to_vec();
    let at = good
        .windows(7)
        .position(|part| part == b"written")
        .expect("the body");
    bad[at] ^= 0x20;
    near.overwrite(&key, Bytes::from(bad));
    until_found(&zones, &name, 1, async || {
        near.get(&key, ReadRange::Full).await.unwrap().as_ref() == Some(&good)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_object_without_a_good_copy_does_not_hold_up_the_repair_of_others() {
    let (zones, names) = (Zones::new(), [stream("lost"), stream("kept")]);
    let node = zones.start(zones_alone).await;
    for name in &names {
        node.create(name).await.unwrap();
        node.append(name, &[b"x"]).await.unwrap();
        eventually("it is flushed", async || node.flushed_records(name) == 1).await;
    }
    node.stop().await;
    let [lost, kept]: [String; 2] = zones.segments(1).await.try_into().unwrap();
    let copy = async |zone: usize, key: &str| zones.zone(zone).store.get(key, ReadRange::Full).await.unwrap();
    for (zone, key) in [(1, &lost), (2, &lost), (3, &lost), (1, &kept)] {
        let zeros = vec![0; copy(zone, key).await.unwrap().len()];
        zones.zone(zone).store.overwrite(key, zeros.into());
    }
    let node = zones.start(zones_alone).await;
    assert!(
        read_once(&node.frontend, &node.basin, &names[0], from_start())
            .await
            .is_err()
    );
    assert_eq!(node.count(&names[1]).await, 1);
    eventually("the other object is repaired", async || {
        copy(1, &kept).await == copy(2, &kept).await
    })
    .await;
    node.stop().await;
}

/// Reads all records with nodes that have nothing in memory, until copies that are bad were found and replaced. A reader
/// does not find one where another zone was faster.
async fn until_found(zones: &Zones, name: &StreamName, records: usize, mut good: impl AsyncFnMut() -> bool) {
    const LIVES: usize = 10;
    for _ in 0..LIVES {
        let node = zones.start(zones_alone).await;
        assert_eq!(node.count(name).await, records, "from another zone");
        let replaced = timeout(PATIENCE / 4, eventually("the copy is replaced", &mut good));
        let replaced = replaced.await.is_ok();
        node.stop().await;
        if replaced {
            return;
        }
    }
    panic!("bad copies are replaced");
}

#[tokio::test(start_paused = true)]
async fn segments_that_nobody_needs_go_in_every_zone() {
    let zones = Zones::new();
    let node = zones.start(zones_alone).await;
    let name = stream("s");
    node.create(&name).await.expect("a stream");
    node.append(&name, &[b"x"]).await.unwrap();
    zones.flushed(&[1, 2, 3]).await;
    node.delete(&name).await;
    for zone in 1..=3 {
        eventually("its segments are gone", async || {
            zones.segments(zone).await.is_empty()
        })
        .await;
    }
    node.stop().await;
}

/// Appends batches of one record, each in a flush of its own or nearly so, until the first zone has an index that is none
/// of these; answers how many.
async fn pack(zones: &Zones, node: &Running, name: &StreamName, known: &[String]) -> usize {
    let mut batches = 0;
    eventually("segments are packed", async || {
        node.append(name, &[b"packed"]).await.unwrap();
        batches += 1;
        sleep(Duration::from_millis(30)).await;
        zones.indexes(1).await.iter().any(|key| !known.contains(key))
    })
    .await;
    batches
}

#[tokio::test(start_paused = true)]
async fn indexes_and_what_only_they_name_are_copied_to_a_zone_that_lacks_them() {
    let zones = Zones::new();
    let node = zones.start(packing).await;
    let name = stream("s");
    node.create(&name).await.expect("a stream");
    let mut records = pack(&zones, &node, &name, &[]).await;
    zones.zone(2).faults.cut(Cut::Refusing);
    // What it has by now stays as it is: it refuses everything.
    let there = zones.indexes(2).await;
    records += pack(&zones, &node, &name, &there).await;
    assert_eq!(node.count(&name).await, records);
    zones.zone(2).faults.heal();
    zones.flushed(&[1, 2, 3]).await;
    node.stop().await;

    // A zone that lost what it had, beside one in which every index is bad: what they name is needed all the same.
    let (near, other) = (&zones.zone(1).store, &zones.zone(2).store);
    for key in zones.indexes(1).await {
        let good = near.get(&key, ReadRange::Full).await.unwrap().unwrap();
        let mut bad = good.to_vec();
        bad[good.len() / 2] ^= 1;
        near.overwrite(&key, Bytes::from(bad));
    }
    for key in zones.segments(2).await {
        other.delete(&millrace_wal::unproven(&key)).await.unwrap();
    }
    let node = zones.start(packing).await;
    zones.flushed(&[1, 2, 3]).await;
    node.stop().await;
    until_found(&zones, &name, records, async || {
        let mut alike = true;
        for key in zones.indexes(1).await {
            let copy = near.get(&key, ReadRange::Full).await.unwrap();
            alike &= copy == other.get(&key, ReadRange::Full).await.unwrap();
        }
        alike
    })
    .await;
    // From the copies alone, beside one other zone.
    zones.zone(1).faults.cut(Cut::Refusing);
    let node = zones.start(packing).await;
    assert_eq!(node.count(&name).await, records);
    node.delete(&name).await;
    zones.zone(1).faults.heal();
    for zone in 1..=3 {
        eventually("its segments are gone", async || {
            zones.segments(zone).await.is_empty()
        })
        .await;
    }
    node.stop().await;
}
