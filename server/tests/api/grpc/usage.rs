//! What is used through gRPC and HTTP is counted to the batch, and a restart loses nothing of it.

use millrace_testkit::wait::eventually;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Output;
use std::time::Duration;

use millrace_api::proto;
use millrace_server_base::env::Env;
use millrace_testkit::http_client;
use millrace_testkit::metrics::{Metrics, settles};
use serde_json::{Value, json};

use crate::grpc::support::{Api, unique};
use crate::node::TestNode;

/// A record without a body has 8 metered bytes.
const RECORD: u64 = 8;

fn start(dir: &Path) -> TestNode {
    TestNode::start_in(dir, |settings| {
        settings.housekeeping_interval = Some(Duration::from_millis(200));
        settings.flush_interval = Some(Duration::from_millis(100));
    })
}

/// A batch of one record with so many bytes.
fn input(body: usize) -> proto::AppendInput {
    let record = proto::AppendRecord {
        body: vec![b'x'; body].into(),
        ..Default::default()
    };
    proto::AppendInput {
        records: vec![record],
        ..Default::default()
    }
}

/// Batches and bytes, appended and read; streaming reads without their number, which depends on timing.
async fn counted(node: SocketAddr, basin: &str) -> [u64; 4] {
    let path = format!("/{basin}");
    let of = async |set| Metrics::of(node, &path, set).await;
    [
        of("append-ops").await.sum("express"),
        of("append-throughput").await.sum("append_throughput"),
        of("read-ops").await.sum("unary"),
        of("read-throughput").await.sum("read_throughput"),
    ]
}

async fn bill(args: Vec<String>) -> Output {
    let program = tokio::process::Command::new(env!("CARGO_BIN_EXE_millrace"))
        .arg("usage")
        .args(args)
        .output();
    program.await.expect("the program runs")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_are_exact_over_both_protocols_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let mut api = Api::on(node.addr).await;
    let (basin, stream) = (api.basin.clone(), api.stream().await);
    let records = format!("http://{}/v1/streams/{stream}/records", node.addr);
    let http = http_client::new();

    for body in [10, 20] {
        api.append(&stream, &input(body)).await.unwrap();
    }
    let mut session = api.append_session(&stream, None).await.unwrap();
    for number in 1..=3 {
        session.submit(number, &input(100)).await;
    }
    for _ in 0..3 {
        session.ack().await;
    }
    // Sent again, and answered as the first time.
    let mut again = api.append_session(&stream, Some(session.writer.clone())).await;
    let again = again.as_mut().unwrap();
    again.submit(3, &input(100)).await;
    assert_eq!(again.ack().await.0, 3);
    let posted = http
        .post(&records)
        .header("s2-basin", &basin)
        .json(&json!({"records": [{"body": "1234"}, {"body": ""}]}));
    assert_eq!(posted.send().await.unwrap().status(), 200);
    let refused = proto::AppendInput {
        match_seq_num: Some(1),
        ..input(1000)
    };
    api.append(&stream, &refused).await.unwrap_err();
    let appended = 10 + 20 + 3 * 100 + 4 + 7 * RECORD;

    let whole = api.whole(&stream);
    assert_eq!(api.read(whole.clone()).await.unwrap().records.len(), 7);
    let read = http
        .get(format!("{records}?seq_num=0"))
        .header("s2-basin", &basin);
    assert_eq!(read.send().await.unwrap().status(), 200);
    let mut follower = api.read_session(whole).await.unwrap();
    let mut followed = 0;
    while followed < 7 {
        followed += follower.records().await.len();
    }
    // At the tail it gets what all followers get.
    api.append(&stream, &input(1)).await.unwrap();
    assert_eq!(follower.records().await.len(), 1);
    let (appended, read) = (appended + 1 + RECORD, 3 * appended + 1 + RECORD);
    settles([7, appended, 2, read], async || counted(node.addr, &basin).await).await;
    let streamed = Metrics::of(node.addr, &format!("/{basin}"), "read-ops").await;
    assert!(streamed.sum("streaming") >= 2);
    let operations = Metrics::of(node.addr, &format!("/{basin}"), "basin-ops").await;
    assert_eq!(operations.sum("create-stream"), 1);
    let account = async || Metrics::of(node.addr, "", "account-ops").await;
    settles(1, async || account().await.sum("create-basin")).await;

    let stored = async |path: String| {
        Metrics::of(node.addr, &path, "storage")
            .await
            .last("metered_size")
    };
    settles(appended, async || stored(format!("/{basin}")).await).await;
    settles(appended, async || stored(format!("/{basin}/{stream}")).await).await;

    // The last of it is reported by the node that stops.
    api.append(&stream, &input(1)).await.unwrap();
    assert_eq!(follower.records().await.len(), 1);
    drop((follower, session, api));
    node.stop().await;
    let node = start(dir.path());
    let (appended, read) = (appended + 1 + RECORD, read + 1 + RECORD);
    settles([8, appended, 2, read], async || counted(node.addr, &basin).await).await;

    let url = format!("--url=http://{}", node.addr);
    let printed = bill(vec![url.clone(), "--json".into()]).await;
    let printed: Value = serde_json::from_slice(&printed.stdout).unwrap();
    let used = &printed["basins"][0];
    assert_eq!(
        (&used["basin"], &used["appended_bytes"]),
        (&json!(basin), &json!(appended))
    );
    assert_eq!(
        (&used["append_operations"], &used["read_bytes"]),
        (&json!(8), &json!(read))
    );
    let printed = bill(vec![url, format!("--basin={basin}")]).await;
    let text = String::from_utf8(printed.stdout).unwrap();
    assert!(
        text.contains("APPENDED") && text.contains(&appended.to_string()),
        "{text}"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_basin_is_on_the_bill_and_adds_up_with_its_successor() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let root = format!("http://{}/v1", node.addr);
    let http = http_client::new();
    let basin = unique("basin");
    for round in 1..=2u64 {
        let create = || {
            let config = json!({"create_stream_on_append": true});
            let body = json!({"basin": basin, "config": config});
            http.post(format!("{root}/basins")).json(&body).send()
        };
        eventually("the name is free", async || {
            create().await.unwrap().status() == 201
        })
        .await;
        let append = http
            .post(format!("{root}/streams/s/records"))
            .header("s2-basin", &basin)
            .json(&json!({"records": [{"body": "1234"}]}));
        assert_eq!(append.send().await.unwrap().status(), 200);
        let deleted = http.delete(format!("{root}/basins/{basin}")).send().await;
        assert_eq!(deleted.unwrap().status(), 202);
        let expected = [round, round * (4 + RECORD), 0, 0];
        settles(expected, async || counted(node.addr, &basin).await).await;
    }
    let active = Metrics::of(node.addr, "", "active-basins").await;
    assert_eq!(active.texts("active_basins"), [basin]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_be_told_is_refused_and_what_is_unknown_is_empty() {
    let api = Api::new().await;
    let now = Env::system().now_ms() / 1000;
    let day = 24 * 3600;
    let (basin, hour) = (
        format!("/{}", api.basin),
        format!("start={}&end={now}", now - 3600),
    );
    let ask = async |path: &str, query: &str| {
        let url = format!("http://{}/v1/metrics{path}?{query}", api.addr);
        let answer = http_client::get(url).await.unwrap();
        let status = answer.status().as_u16();
        let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
        (status, body)
    };
    let account = "set=active-basins";
    for (path, query, status, code) in [
        ("", account.to_owned(), 422, "invalid"),
        ("", format!("{account}&start={now}"), 422, "invalid"),
        (
            "",
            format!("{account}&start={now}&end={}", now - 3600),
            422,
            "invalid",
        ),
        (
            "",
            format!("{account}&start={now}&end={}", now + 600),
            422,
            "invalid",
        ),
        (
            "",
            format!("{account}&start={}&end={now}", now - 91 * day),
            422,
            "invalid",
        ),
        (
            &*basin,
            format!("set=storage&{hour}&interval=minute"),
            422,
            "invalid",
        ),
        (
            "/basin-none/s",
            format!("set=storage&{hour}&interval=hour"),
            422,
            "invalid",
        ),
        ("", hour.clone(), 400, "bad_query"),
        ("", format!("set=storage&{hour}"), 400, "bad_query"),
        (
            &*basin,
            format!("set=append-ops&{hour}&interval=week"),
            400,
            "bad_query",
        ),
        ("/B", format!("set=storage&{hour}"), 400, "bad_path"),
    ] {
        let (is, body) = ask(path, &query).await;
        assert_eq!(
            (is, &body["code"]),
            (status, &json!(code)),
            "{path}?{query}: {body}"
        );
    }
    let old = "start=0&end=3600&more=1";
    let (status, body) = ask("", &format!("{account}&{old}")).await;
    assert_eq!(status, 200);
    assert_eq!(
        body,
        json!({"values": [{"label": {"name": "active_basins", "values": []}}]})
    );
    for path in [&*basin, "/no-such-basin"] {
        for (set, unit, interval) in [
            ("append-ops", "operations", "minute"),
            ("read-ops", "operations", "minute"),
            ("append-throughput", "bytes", "minute"),
            ("read-throughput", "bytes", "minute"),
            ("basin-ops", "operations", "hour"),
        ] {
            let (status, body) = ask(path, &format!("set={set}&{old}")).await;
            assert_eq!(status, 200);
            for metric in body["values"].as_array().unwrap() {
                let metric = &metric["accumulation"];
                assert_eq!(
                    (&metric["unit"], &metric["interval"]),
                    (&json!(unit), &json!(interval))
                );
                assert_eq!(metric["values"], json!([]));
            }
        }
        for path in [path.to_owned(), format!("{path}/a%2Fb")] {
            let (status, body) = ask(&path, &format!("set=storage&{old}")).await;
            assert_eq!(status, 200);
            let gauge = json!({"name": "metered_size", "unit": "bytes", "values": []});
            assert_eq!(body, json!({"values": [{"gauge": gauge}]}));
        }
    }
    let (_, body) = ask("", &format!("set=account-ops&{old}")).await;
    assert_eq!(body["values"][0]["accumulation"]["interval"], "hour");
}
