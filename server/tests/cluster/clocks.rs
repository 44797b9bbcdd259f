//! One of three wall clocks is wrong by weeks: no record and no stream goes sooner than configured.

use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::config::StreamConfig;
use millrace_api::durable::Expiry;
use millrace_server_service::access::Entrance;
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::durable::{Fork, Put, Start};
use serde_json::{from_value, json};
use tokio::time::sleep;

use crate::cell::{Cell, batch_with, env, stream};

/// More than records are kept by default.
const WRONG_MS: i64 = 30 * 24 * 3600 * 1000;
/// Time for a flush, and for several looks for records that are too old.
const ROUNDS: Duration = Duration::from_millis(1500);

#[tokio::test(start_paused = true)]
async fn a_node_whose_clock_is_wrong_lets_go_of_nothing_and_stamps_nothing_as_old() {
    let cell = Cell::start_with(|mut settings| {
        settings.recent_bytes = Some(ByteSize::b(0));
        settings.housekeeping_interval = Some(Duration::from_millis(200));
        settings
    })
    .await;
    // Every node has some of them to look at, and some to flush.
    let names: Vec<_> = (0..24).map(stream).collect();
    for name in &names {
        cell.create(0, name).await;
    }
    let mut appended = 0;
    for node in 0..3 {
        for wrong_ms in [WRONG_MS, -WRONG_MS] {
            cell.world(node).set_clock(wrong_ms);
            for name in &names {
                cell.append(0, name, "kept").await.expect("an ack");
            }
            appended += 1;
            sleep(ROUNDS).await;
            cell.world(node).set_clock(0);
            sleep(ROUNDS).await;
            for name in &names {
                let kept = cell.bodies((node + 1) % 3, name).await.len();
                assert_eq!(kept, appended, "{name}, with node {node} wrong by {wrong_ms} ms");
            }
        }
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn records_show_the_time_of_the_others_where_their_owner_is_wrong() {
    let cell = Cell::start().await;
    // Some of each owner.
    let names: Vec<_> = (0..24).map(stream).collect();
    for name in &names {
        cell.create(0, name).await;
    }
    let right_ms = env().now_ms();
    for node in 0..3 {
        // Until the leader has heard all clocks: only one is wrong at a time.
        sleep(ROUNDS).await;
        cell.world(node).set_clock(WRONG_MS);
        for name in &names {
            let ack = cell.append(0, name, "now").await.expect("an ack");
            let off_ms = ack.end.timestamp.abs_diff(right_ms);
            assert!(
                off_ms < WRONG_MS.unsigned_abs() / 2,
                "{name}: by {off_ms} ms, of node {node}"
            );
        }
        cell.world(node).set_clock(0);
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_stream_does_not_go_because_a_clock_was_wrong_when_it_became_empty() {
    let cell = Cell::start_with(|mut settings| {
        settings.housekeeping_interval = Some(Duration::from_millis(200));
        settings.idle_timeout = Some(Duration::from_millis(200));
        settings
    })
    .await;
    let config = StreamConfig {
        delete_on_empty_min_age_secs: Some(24 * 3600),
        ..StreamConfig::default()
    };
    for node in 0..3 {
        // Until the leader has heard all clocks: only one is wrong at a time.
        sleep(ROUNDS).await;
        cell.world(node).set_clock(-WRONG_MS);
        let names = (0..12).map(|number| stream(format!("{node}/{number}")));
        for name in names.clone() {
            cell.running(node).create_with(&name, config).await;
        }
        sleep(ROUNDS).await;
        cell.world(node).set_clock(0);
        for name in names {
            cell.append(node, &name, "it is there").await.expect("an ack");
        }
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_timestamp_that_the_client_took_before_sending_is_kept() {
    let cell = Cell::start().await;
    // Two slow clocks make the median late, as the transit time of heartbeats does, but by a known amount.
    for node in [1, 2] {
        cell.world(node).set_clock(-200);
    }
    sleep(ROUNDS).await;
    let mut checked = 0;
    for name in (0..).map(stream) {
        cell.create(0, &name).await;
        let now_ms = env().now_ms();
        let batch = batch_with(|input| input.records[0].timestamp = Some(now_ms));
        let ack = cell.running(0).append_batch(&name, batch).await.unwrap();
        if cell.owner(0, &name) == Some(0) {
            assert_eq!(ack.start.timestamp, now_ms, "{name}");
            checked += 1;
        }
        if checked == 3 {
            break;
        }
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_late_cluster_time_shortens_no_ttl() {
    const TTL_SECS: u64 = 20;
    let cell = Cell::start().await;
    cell.finalize().await;
    // Late by more than the slack that a deadline has anyway.
    for node in [1, 2] {
        cell.world(node).set_clock(-5000);
    }
    sleep(ROUNDS).await;
    let (head, ()) = http::Request::new(()).into_parts();
    let entrance = Entrance::new(cell.node(0).clone(), Auth::Open);
    let (client, basin) = (entrance.authenticate(&head, None).await.unwrap(), &cell.basin);
    let assert_whole_ttl = |name: &str, since_ms: u64| {
        let left_ms = cell.record(0, &stream(name)).deadline_ms.unwrap() - since_ms;
        assert!(left_ms >= TTL_SECS * 1000, "{name} has {left_ms} ms left");
    };

    let fork = Fork {
        other_basin: None,
        source: stream("created"),
        offset: None,
        sub_offset: 0,
        bytes_max: 100,
    };
    for (name, fork) in [("created", None), ("forked", Some(fork))] {
        let put = Put {
            body: "".into(),
            content_type: None,
            expiry: Some(Expiry::TtlSecs(TTL_SECS)),
            closes: false,
            fork,
        };
        let since_ms = env().now_ms();
        client.durable_create(basin, &stream(name), put).await.unwrap();
        assert_whole_ttl(name, since_ms);
        // The fork then has a record to copy, and its TTL begins after that.
        cell.append(0, &stream(name), "record").await.expect("an ack");
    }

    sleep(Duration::from_secs(3)).await;
    let (name, since_ms) = (stream("created"), env().now_ms());
    let read = client.durable_read(basin, &name, Start::Now, false);
    drop(read.await.unwrap());
    assert_whole_ttl("created", since_ms);

    let start = json!({"seq_num": 0, "timestamp": 0});
    let begin = from_value(json!({"origin": "source", "start": start})).unwrap();
    let begun = client.begin_import(basin, stream("imported"), begin).await;
    let id = begun.unwrap().item.import.unwrap().id;
    let export = client.export(basin, &name, false).await.unwrap();
    let end = from_value(json!({"tail": start, "fencing_token": "", "durable": export})).unwrap();
    let (importer, since_ms) = (client.importing(Some(id)), env().now_ms());
    importer.end_import(basin, stream("imported"), end).await.unwrap();
    assert_whole_ttl("imported", since_ms);
    cell.stop_all().await;
}
