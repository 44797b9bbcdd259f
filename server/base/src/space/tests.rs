use super::*;
use crate::config::ExpressZone;

const MIB: u64 = 1 << 20;

const DIRECTORY: &str = "file:///data/store";
const BUCKET: &str = "s3://bucket/prefix";

fn options(store: &str) -> SpaceOptions {
    SpaceOptions {
        data_dir: Some("/data".into()),
        store: Some(store.into()),
        ..SpaceOptions::default()
    }
}

fn space(store: &str) -> Space {
    Space::new(&options(store))
}

/// Node `node` of a cluster whose first three nodes keep all records on their disks.
fn on_disks(node: u64) -> Space {
    Space::new(&SpaceOptions {
        store: None,
        zones: [1, 2, 3].map(NodeId).map(ExpressZone::Disk).into(),
        node: Some(NodeId(node)),
        ..options(DIRECTORY)
    })
}

/// Each directory is on a volume of 200 MiB, given by its id and its free MiB. So the reserve is 32 MiB.
fn measure(space: &Space, volumes: &[(u64, u64)], unflushed_mib: u64, writers: u64) {
    let disk = |(id, free_mib): &(u64, u64)| {
        Some(Disk {
            id: *id,
            bytes: 200 * MIB,
            free_bytes: free_mib * MIB,
        })
    };
    let load = Load {
        unflushed_bytes: unflushed_mib * MIB,
        writers,
    };
    space.measured(space.mark(), volumes.iter().map(disk).collect(), load);
}

fn report(space: &Space, own: u64, free_mib: [u64; 3]) {
    let level = |free_mib| Level {
        free_bytes: free_mib * MIB,
        reserve_bytes: 32 * MIB,
    };
    space.hear(NodeId(own), (1..).map(NodeId).zip(free_mib.map(level)).collect());
}

/// MiB that are admitted until the first refusal, up to 1000.
fn admitted_mib(space: &Space, class: StorageClass) -> usize {
    let allowance = space.allowance(class);
    (0..1000).take_while(|_| allowance.admit(MIB)).count()
}

#[test]
fn appends_leave_the_reserve_and_room_for_their_flush() {
    for (free, unflushed, writers, admitted) in [
        (132, 0, 1, 50),
        (132, 40, 1, 30),
        (132, 100, 1, 0),
        (152, 20, 3, 10),
        (35, 0, 1, 0),
        (0, 0, 1, 0),
    ] {
        let space = space(DIRECTORY);
        measure(&space, &[(1, free), (1, free)], unflushed, writers);
        assert_eq!(admitted_mib(&space, StorageClass::Standard), admitted);
        assert_eq!(space.shortage().is_some(), admitted == 0);
        assert_eq!(space.0.refusals.get(), 1);
    }
}

#[test]
fn admitted_bytes_count_until_a_measurement_has_had_time_to_see_them() {
    let space = space(DIRECTORY);
    for admitted in [50, 0, 50] {
        measure(&space, &[(1, 132), (1, 132)], 0, 1);
        assert_eq!(admitted_mib(&space, StorageClass::Standard), admitted);
    }
}

#[test]
fn the_setting_replaces_the_default_reserve() {
    let space = Space::new(&SpaceOptions {
        reserve: Some(100 * MIB),
        ..options(DIRECTORY)
    });
    measure(&space, &[(1, 132), (1, 132)], 0, 1);
    assert_eq!(admitted_mib(&space, StorageClass::Standard), 16);
}

#[test]
fn with_a_bucket_only_the_metadata_need_room() {
    let space = space(BUCKET);
    measure(&space, &[(1, 4)], 500, 1);
    assert_eq!(admitted_mib(&space, StorageClass::Standard), 1000);
    assert!(space.has_room_for_metadata());
    assert_eq!(space.object_bytes(64 * MIB), 64 * MIB);
    measure(&space, &[(1, 3)], 0, 1);
    assert_eq!(admitted_mib(&space, StorageClass::Standard), 0);
    assert!(!space.has_room_for_metadata());
    assert!(space.reserve_for_flush(500 * MIB).is_some());
}

#[test]
fn express_stops_when_two_replica_stores_are_full_and_standard_goes_on() {
    let options = SpaceOptions {
        zones: ["file:///a", "file:///b", "file:///c"]
            .map(|url| ExpressZone::Url(url.into()))
            .into(),
        ..options(BUCKET)
    };
    for (zones, admitted) in [
        ([(2, 0), (3, 52), (4, 132)], 10),
        ([(2, 0), (3, 132), (4, 20)], 0),
        // All three copies are on one volume.
        ([(2, 92), (2, 92), (2, 92)], 10),
    ] {
        let space = Space::new(&options);
        measure(&space, &[&[(1, 100)], &zones[..]].concat(), 0, 1);
        assert_eq!(admitted_mib(&space, StorageClass::Express), admitted);
        assert_eq!(admitted_mib(&space, StorageClass::Standard), 1000);
    }
}

#[test]
fn other_disks_count_as_reported_less_what_was_written_since() {
    for (own, own_free, reported, admitted) in [
        (1, 92, None, 30),
        (1, 20, None, 0),
        (1, 20, Some([20, 132, 132]), 50),
        (1, 132, Some([132, 20, 20]), 0),
        (1, 52, Some([132, 132, 132]), 10),
        // A node whose own disk holds no records.
        (4, 20, None, 1000),
        (4, 20, Some([20, 52, 132]), 10),
    ] {
        let space = on_disks(own);
        reported.into_iter().for_each(|free| report(&space, own, free));
        measure(&space, &[(1, own_free)], 0, 1);
        assert_eq!(
            admitted_mib(&space, StorageClass::Express),
            admitted,
            "{reported:?}"
        );
    }
}

#[test]
fn a_replica_store_that_alone_is_full_protects_the_metadata() {
    let space = on_disks(1);
    report(&space, 1, [3, 132, 132]);
    measure(&space, &[(1, 3)], 0, 1);
    assert!(
        !space.admit_to_own_zone(MIB, false),
        "other nodes go on appending"
    );
    report(&space, 1, [14, 132, 132]);
    measure(&space, &[(1, 14)], 0, 1);
    assert!(space.admit_to_own_zone(2 * MIB, false));
    for is_segment in [false, true] {
        assert!(!space.admit_to_own_zone(MIB, is_segment));
    }
    assert!(space.admit_to_own_zone(100, false), "a seal");
    report(&space, 1, [14, 14, 14]);
    assert!(space.admit_to_own_zone(MIB, false), "a takeover adopts it");
    assert!(!space.admit_to_own_zone(MIB, true));
}

#[test]
fn flushes_and_compaction_share_half_of_the_reserve() {
    let space = space(DIRECTORY);
    measure(&space, &[(1, 132), (1, 132)], 0, 1);
    assert_eq!(space.room_to_reclaim(), None);
    assert_eq!(space.object_bytes(64 * MIB), 8 * MIB);
    measure(&space, &[(1, 42), (1, 42)], 10, 1);
    assert_eq!(space.room_to_reclaim(), Some(16 * MIB));
    assert!(space.reserve_for_compaction(17 * MIB).is_none());
    let flush = space.reserve_for_flush(20 * MIB).unwrap();
    assert!(space.reserve_for_flush(7 * MIB).is_none());
    drop(flush);
    assert!(space.reserve_for_flush(7 * MIB).is_none(), "until it is measured");
    measure(&space, &[(1, 23), (1, 23)], 0, 1);
    assert!(space.reserve_for_flush(7 * MIB).is_some());
    measure(&space, &[(1, 0), (1, 0)], 0, 1);
    assert!(space.reserve_for_flush(100).is_some(), "a trim");
}

#[test]
fn a_relocated_zone_counts_at_its_new_place() {
    let disks = |nodes: [u64; 3]| Vec::from(nodes.map(NodeId).map(ExpressZone::Disk));
    let space = on_disks(4);
    measure(&space, &[(1, 100)], 0, 1);
    assert!(space.own_zone().is_none());
    space.set_zones(disks([1, 2, 4]));
    assert_eq!(space.own_zone().map(|level| level.free_bytes), Some(100 * MIB));

    let mut zones = disks([1, 2, 4]);
    zones[2] = ExpressZone::Url("file:///new".into());
    space.set_zones(zones);
    assert!(space.own_zone().is_none());
    let measured = || Vec::from_iter(space.disks().into_iter().map(|(directory, _)| directory.name));
    assert_eq!(measured(), ["data"]);
    measure(&space, &[(1, 100), (2, 50)], 0, 1);
    assert_eq!(measured(), ["data", "zone-3"]);
}
