//! Streams of class Express, on three zones of which one at a time is dark, blank or another one.

use std::time::Duration;

use millrace_api::config::{Patch, StorageClass};
use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use millrace_server_node::config::Settings;
use millrace_wal::fault::{Cut, Fault, Op, Rule};
use tokio::time::{sleep, timeout};

use crate::cell::{PATIENCE, eventually, stream};
use crate::in_process::zones::Zones;

#[tokio::test(start_paused = true)]
async fn a_stream_is_written_to_the_zones_of_its_class() {
    let zones = Zones::new();
    let node = zones.start(|_| {}).await;
    // Two zones are enough for the claim chunk; the third gets it in a moment.
    eventually("all zones have the same", async || {
        let [one, two, three] = [1, 2, 3].map(|number| zones.zone(number));
        let counts = (
            one.chunks().await.len(),
            two.chunks().await.len(),
            three.chunks().await.len(),
        );
        counts == (counts.1, counts.1, counts.1)
    })
    .await;
    let before = zones.zone(1).chunks().await.len();
    let (standard, express) = (stream("standard"), stream("express"));
    node.create_as(&standard, StorageClass::Standard).await;
    node.append(&standard, &[b"s"]).await.unwrap();
    assert_eq!(zones.zone(1).chunks().await.len(), before);
    node.create_as(&express, StorageClass::Express).await;
    node.append(&express, &[b"e"]).await.unwrap();
    for number in 1..=3 {
        let zone = zones.zone(number);
        eventually("every zone gets the chunk", async || {
            zone.chunks().await.len() > before
        })
        .await;
    }
    node.stop().await;
    let node = zones.start(|_| {}).await;
    assert_eq!((node.count(&standard).await, node.count(&express).await), (1, 1));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn appends_and_restarts_go_on_with_any_one_zone_dark() {
    let zones = Zones::new();
    let name = stream("s");
    let node = zones.start(|_| {}).await;
    node.create_as(&name, StorageClass::Express).await;
    node.append(&name, &[b"x"]).await.unwrap();
    node.stop().await;
    let mut count = 1;
    for dark in 1..=3 {
        let cut = if dark == 2 { Cut::Refusing } else { Cut::Silent };
        let node = zones.start(|_| {}).await;
        zones.zone(dark).faults.cut(cut);
        node.append(&name, &[b"while it is dark"]).await.unwrap();
        node.stop().await;
        let node = zones.start(|_| {}).await;
        node.append(&name, &[b"started without it"]).await.unwrap();
        count += 2;
        assert_eq!(node.count(&name).await, count, "zone {dark}");
        zones.zone(dark).faults.heal();
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn appends_wait_for_a_second_zone_and_go_on_when_it_returns() {
    let zones = Zones::new();
    let node = zones.start(|_| {}).await;
    let (name, other) = (stream("s"), stream("standard"));
    node.create_as(&name, StorageClass::Express).await;
    node.create_as(&other, StorageClass::Standard).await;
    node.append(&name, &[b"x"]).await.unwrap();
    zones.zone(1).faults.cut(Cut::Refusing);
    zones.zone(3).faults.cut(Cut::Refusing);
    let mut waiting = Box::pin(node.append(&name, &[b"waits"]));
    let early = timeout(Duration::from_millis(500), &mut waiting).await;
    assert!(early.is_err(), "one zone is not enough: {early:?}");
    node.append(&other, &[b"is not concerned"]).await.unwrap();
    zones.zone(3).faults.heal();
    let ack = timeout(PATIENCE, waiting).await.expect("it goes on").unwrap();
    assert_eq!(ack.start.seq_num, 1);
    assert_eq!(node.count(&name).await, 2);
    zones.zone(1).faults.heal();
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_two_dark_zones_hold_up_is_refused_as_unknown_and_never_lost_once_acknowledged() {
    let zones = Zones::new();
    let short = |settings: &mut Settings| settings.append_timeout = Some(Duration::from_millis(500));
    let node = zones.start(short).await;
    let name = stream("s");
    node.create_as(&name, StorageClass::Express).await;
    node.append(&name, &[b"x"]).await.unwrap();
    zones.zone(2).faults.cut(Cut::Silent);
    zones.zone(3).faults.cut(Cut::Silent);
    let refused = node.append(&name, &[b"may have happened"]).await.unwrap_err();
    let sure = matches!(&refused, ServiceError::Code { code, .. } if *code == ErrorCode::HotServer);
    assert!(!sure, "it may yet be written: {refused:?}");
    zones.zone(2).faults.heal();
    let mut tried = 2;
    eventually("appends go on", async || {
        tried += 1;
        node.append(&name, &[b"after"]).await.is_ok()
    })
    .await;
    let count = node.count(&name).await;
    assert!((2..=tried).contains(&count), "{count} of {tried}");
    zones.zone(3).faults.heal();
    node.stop().await;
    let node = zones.start(|_| {}).await;
    assert_eq!(node.count(&name).await, count);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_zone_that_comes_back_blank_is_not_written_to_and_nothing_is_lost() {
    for blank in 1..=3 {
        let zones = Zones::new();
        let name = stream("s");
        let slow = zones.zone(blank % 3 + 1);
        let node = zones.start(|_| {}).await;
        node.create_as(&name, StorageClass::Express).await;
        node.append(&name, &[b"one"]).await.unwrap();
        node.stop().await;
        zones.zone(blank).store.clear();
        let delay = Fault::Delay {
            least: Duration::from_millis(100),
            most: Duration::from_millis(300),
        };
        slow.faults.add(Rule::new(delay));
        let node = zones.start(|_| {}).await;
        assert_eq!(node.count(&name).await, 1, "zone {blank} is blank");
        node.append(&name, &[b"two"]).await.unwrap();
        assert_eq!(zones.zone(blank).store.object_count(), 0, "it is not used");
        node.stop().await;
        let node = zones.start(|_| {}).await;
        assert_eq!(node.count(&name).await, 2);
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_zone_that_is_lost_is_replaced_by_a_start_that_says_so() {
    for lost in 1..=3 {
        let zones = Zones::new();
        let name = stream("s");
        let node = zones.start(|_| {}).await;
        node.create_as(&name, StorageClass::Express).await;
        node.append(&name, &[b"one"]).await.unwrap();
        node.stop().await;
        let replace = |settings: &mut Settings| settings.express_replace = Some(lost as u32);
        zones.zone(lost).store.clear();
        let node = zones.start(replace).await;
        node.append(&name, &[b"two"]).await.unwrap();
        node.stop().await;
        // Said once too often, it does no harm.
        let node = zones.start(replace).await;
        assert_eq!(node.count(&name).await, 2);
        node.append(&name, &[b"three"]).await.unwrap();
        node.stop().await;
        zones.zone(lost % 3 + 1).faults.cut(Cut::Refusing);
        let node = zones.start(|_| {}).await;
        assert_eq!(node.count(&name).await, 3, "zone {lost} is as good as any other");
        node.append(&name, &[b"four"]).await.unwrap();
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn express_begins_when_every_zone_was_reached_once() {
    let zones = Zones::new();
    zones.zone(2).faults.cut(Cut::Refusing);
    let node = zones.start(|_| {}).await;
    let name = stream("s");
    node.create_as(&name, StorageClass::Express).await;
    node.append(&name, &[b"as a Standard one"]).await.unwrap();
    assert_eq!(zones.zone(1).chunks().await.len(), 0);
    zones.zone(2).faults.heal();
    let zone = zones.zone(2);
    eventually("there are Express channels", async || {
        !zone.chunks().await.is_empty()
    })
    .await;
    let late = stream("late");
    node.create_as(&late, StorageClass::Express).await;
    let before = zones.zone(1).chunks().await.len();
    node.append(&late, &[b"x"]).await.unwrap();
    let zone = zones.zone(1);
    eventually("it is on the zones", async || zone.chunks().await.len() > before).await;
    assert_eq!((node.count(&name).await, node.count(&late).await), (1, 1));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn another_class_takes_effect_when_the_stream_has_rested() {
    let zones = Zones::new();
    let node = zones
        .start(|settings| {
            settings.idle_timeout = Some(Duration::from_millis(10));
            settings.flush_interval = Some(Duration::from_millis(10));
        })
        .await;
    let name = stream("s");
    node.create_as(&name, StorageClass::Standard).await;
    node.append(&name, &[b"1"]).await.unwrap();
    node.reconfigure(&name, |it| it.storage_class = Patch::Set(StorageClass::Express))
        .await;
    // Chunks come and go with flushes: every create is counted.
    let faults = &zones.zone(1).faults;
    let creates = || {
        let count = Rule::new(Fault::None)
            .op(Op::Create)
            .key(|key| key.starts_with("wal/"));
        faults.stall(count, false)
    };
    let gate = creates();
    gate.open();
    let mut appended = 1;
    eventually("it moves to the zones", async || {
        let before = gate.arrived();
        node.append(&name, &[b"x"]).await.unwrap();
        appended += 1;
        let moved = gate.arrived() > before;
        sleep(Duration::from_secs(1)).await;
        moved
    })
    .await;
    assert_eq!(node.count(&name).await, appended);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_zone_is_given_what_it_missed_when_it_returns() {
    let zones = Zones::new();
    // What is flushed needs no copies any more.
    let unflushed = |settings: &mut Settings| settings.flush_interval = Some(10 * PATIENCE);
    let node = zones.start(unflushed).await;
    let name = stream("s");
    node.create_as(&name, StorageClass::Express).await;
    node.append(&name, &[b"x"]).await.unwrap();
    let (whole, dark) = (zones.zone(1), zones.zone(3));
    dark.faults.cut(Cut::Refusing);
    for _ in 0..20 {
        node.append(&name, &[b"while it is dark"]).await.unwrap();
    }
    assert!(dark.chunks().await.len() + 10 < whole.chunks().await.len());
    dark.faults.heal();
    // The other may have been late with the first ones, too.
    eventually("the zone has every chunk", async || {
        dark.chunks().await == whole.chunks().await
    })
    .await;
    node.stop().await;
    // With the copies of it alone, beside one that was there all the time.
    zones.zone(1).faults.cut(Cut::Refusing);
    let node = zones.start(|_| {}).await;
    assert_eq!(node.count(&name).await, 21);
    node.stop().await;
}
