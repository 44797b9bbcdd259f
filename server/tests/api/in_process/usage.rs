//! Byte-hours over time.

use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use crate::cell::{Running, env, http_get, internal, stream};

/// One byte-hour is a hundredth of a second of it.
const BYTES: u64 = 360_000;

async fn byte_hours(node: &Running) -> u64 {
    let now = env().now_ms() / 1000;
    let (basin, start) = (&node.basin, now - 7200);
    let path = format!("/v1/metrics/{basin}?set=storage&byte_hours=true&start={start}&end={now}");
    let (_, body) = http_get(node.http, &path, None).await;
    let body: Value = serde_json::from_str(&body).unwrap();
    let hours = body["values"][0]["accumulation"]["values"]
        .as_array()
        .expect("hours");
    hours.iter().map(|hour| hour[1].as_u64().unwrap()).sum()
}

#[tokio::test(start_paused = true)]
async fn byte_hours_never_fall_and_count_only_the_time_between_an_append_and_its_deletion() {
    let node = Running::in_memory(env(), |settings| {
        settings.flush_interval = Some(Duration::from_millis(100));
        settings.housekeeping_interval = Some(Duration::from_secs(1));
    })
    .await;
    let (name, mut shown) = (stream("s"), 0);
    let mut wait = async |secs| {
        for _ in 0..secs {
            sleep(Duration::from_secs(1)).await;
            let now = byte_hours(&node).await;
            assert!(now >= shown, "{now} after {shown}");
            shown = now;
        }
        shown
    };
    for (round, deletion) in (1..).zip(["stream", "records", "basin", "basin"]) {
        node.ensure_basin().await;
        node.create(&name).await.unwrap();
        node.append(&name, &[&vec![b'x'; BYTES as usize]]).await.unwrap();
        wait(20).await;
        match deletion {
            "stream" => node.delete(&name).await,
            "records" => {
                node.trim(&name, u64::MAX).await;
                sleep(Duration::from_millis(500)).await;
            }
            _ => node.frontend.delete_basin(internal(), &node.basin).await.unwrap(),
        }
        let secs = wait(25).await * 3600 / BYTES;
        assert!(
            (17 * round..=27 * round).contains(&secs),
            "{secs} s after deleting the {deletion}"
        );
        if deletion == "records" {
            node.delete(&name).await;
            wait(2).await;
        }
    }
    node.stop().await;
}
