//! Limits from the operator's file, as clients meet them.

use millrace_testkit::wait::eventually;
use std::io::Write;
use std::time::Duration;

use millrace_server_base::env::Env;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use crate::http::support::{Api, TestNode, input, open};

/// A node with these limits, and the file that they are in.
pub fn node(limits: &str) -> (TestNode, NamedTempFile) {
    let mut file = NamedTempFile::new().expect("a file");
    file.write_all(limits.as_bytes()).expect("it is written");
    let path = file.path().to_owned();
    (TestNode::start(|settings| settings.limits = Some(path)), file)
}

#[tokio::test]
async fn what_is_too_much_at_once_is_refused_with_the_time_to_wait_and_never_appended() {
    let (node, _file) = node("[streams.'*']\nappend-batches = 2");
    let api = Api::on(&node).await;
    let (path, other) = (api.stream().await, api.stream().await);
    let mut taken = 0;
    let refused = loop {
        let reply = api.post(&path, json!({"records": [{"body": "x"}]})).await;
        if reply.status != 200 {
            break reply.expect_error(429, "rate_limited");
        }
        taken += 1;
        assert!(taken < 100, "nothing limits it");
    };
    let after: u64 = refused.header("retry-after-ms").unwrap().parse().unwrap();
    assert!((1..=1000).contains(&after), "{after}");
    api.append(&other, &["another stream has limits of its own"])
        .await;
    sleep(Duration::from_millis(after)).await;
    api.append(&path, &["x"]).await;
    let tail = api.get(&format!("{path}/tail")).await.expect(200).json();
    assert_eq!(tail["tail"]["seq_num"], taken + 1);
}

#[tokio::test]
async fn sessions_are_slowed_down_and_not_refused() {
    let (node, _file) = node("[basins.'*']\nappend-batches = 50\nread-bytes = '8KiB'");
    let api = Api::on(&node).await;
    let path = api.stream().await;
    let began = Instant::now();
    let mut session = api.append_session(&path).await;
    let body = "x".repeat(256);
    for _ in 0..100 {
        session.submit(&input(&[&body])).await;
    }
    for n in 1..=100 {
        assert_eq!(session.ack().await.end.unwrap().seq_num, n);
    }
    // What a second allows may be had at once.
    assert!(
        began.elapsed() > Duration::from_millis(900),
        "{:?}",
        began.elapsed()
    );

    let began = Instant::now();
    let mut reader = open(&api, &format!("{path}?seq_num=0&count=100")).await;
    let mut read = 0;
    while read < 100 {
        read += reader.records().await.len();
    }
    // All of it came in one batch, and is paid for by the next one.
    let again = open(&api, &format!("{path}?seq_num=0&count=1"))
        .await
        .records()
        .await;
    assert_eq!(again.len(), 1);
    assert!(began.elapsed() > Duration::from_secs(1), "{:?}", began.elapsed());
}

#[tokio::test]
async fn there_are_no_more_streams_and_sessions_than_allowed() {
    let (node, file) = node("[basins.'*']\nstreams = 2\n[streams.'*']\nsessions = 1");
    let api = Api::on(&node).await;
    let (path, _second) = (api.stream().await, api.stream().await);
    let third = json!({"stream": "third"});
    let refused = api.post("/streams", third.clone()).await;
    refused.expect_error(403, "quota_exhausted");

    let session = api.append_session(&path).await;
    let Err(refused) = api.try_append_session(&path, None).await else {
        panic!("a second session");
    };
    refused.expect_error(429, "rate_limited");
    drop(session);
    eventually("the session is free", async || {
        api.try_append_session(&path, None).await.is_ok()
    })
    .await;

    std::fs::write(file.path(), "[basins.'*']\nstreams = 3").unwrap();
    eventually("the file is reloaded", async || {
        api.post("/streams", third.clone()).await.status == 201
    })
    .await;
    let fourth = api.post("/streams", json!({"stream": "fourth"})).await;
    fourth.expect_error(403, "quota_exhausted");
}

#[tokio::test]
async fn a_read_that_gives_nothing_uses_nothing_up() {
    let (node, _file) = node("[streams.'*']\nread-bytes = '1KiB'");
    let api = Api::on(&node).await;
    let path = api.stream().await;
    api.append(&path, &["x"]).await;
    for _ in 0..20 {
        api.get(&format!("{path}?seq_num=1")).await.expect(416);
    }
    assert_eq!(api.bodies(&format!("{path}?seq_num=0")).await, ["x"]);
}

#[tokio::test]
async fn who_has_stored_all_that_they_may_can_only_trim() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start_in(dir.path(), |settings| {
        settings.flush_interval = Some(Duration::from_millis(50));
        settings.housekeeping_interval = Some(Duration::from_millis(100));
    });
    let api = Api::on(&node).await;
    let path = api.stream().await;
    api.append(&path, &[&"x".repeat(2000)]).await;
    let stored = async || {
        let now = Env::system().now_ms() / 1000;
        let asked = format!("/metrics/{}?set=storage&start={}&end={now}", api.basin, now - 60);
        let metrics = api.get(&asked).await.expect(200).json();
        let values = metrics["values"][0]["gauge"]["values"]
            .as_array()
            .expect("values")
            .clone();
        values.last().and_then(|value| value[1].as_u64()).unwrap_or(0)
    };
    eventually("the usage is reported", async || stored().await >= 2000).await;
    node.stop().await;

    let limits = dir.path().join("limits.toml");
    std::fs::write(&limits, "[basins.'*']\nstorage = '1KiB'").unwrap();
    let node = TestNode::start_in(dir.path(), |settings| settings.limits = Some(limits));
    let api = Api {
        basin: api.basin.clone(),
        ..Api::at(node.addr)
    };
    let record = json!({"records": [{"body": "x"}]});
    api.post(&path, record).await.expect_error(403, "quota_exhausted");
    let trim = json!({"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{1}"});
    // Commands that make no room would be stored without a limit.
    let fence = json!({"headers": [["", "fence"]], "body": "mine"});
    let idle = json!({"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\0"});
    for records in [json!([fence]), json!([idle]), json!([trim, trim])] {
        let refused = api.post(&path, json!({"records": records})).await;
        refused.expect_error(403, "quota_exhausted");
    }
    api.post(&path, json!({"records": [trim]})).await.expect(200);
}
