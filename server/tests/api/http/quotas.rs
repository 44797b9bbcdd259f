//! Limits count what is used and nothing else, and follow their file.

use millrace_testkit::wait::eventually;

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;

use crate::http::access_tokens::{self, operator_of, user};
use crate::http::durable::{JSON, send};
use crate::http::limits::node;
use crate::http::support::{Api, Reply, Session, TestNode, input, unique};

#[tokio::test]
async fn the_first_writers_of_a_stream_are_one_stream() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "[basins.'*']\nstreams = 2").unwrap();
    let node = TestNode::start(|settings| {
        settings.limits = Some(file.path().to_owned());
    });
    let api = Api::at(node.addr);
    let basin = json!({"basin": api.basin, "config": {"create_stream_on_append": true}});
    api.post("/basins", basin).await.expect(201);
    join_all((0..8).map(|_| api.append("/streams/first/records", &["x"]))).await;
    api.post("/streams", json!({"stream": "first"})).await.expect(409);
    let creating = (0..8).map(|n| api.post("/streams", json!({"stream": format!("s{n}")})));
    let mut statuses: Vec<_> = join_all(creating)
        .await
        .iter()
        .map(|it| it.status.as_u16())
        .collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 403, 403, 403, 403, 403, 403, 403]);
    api.put("/streams/first", json!({})).await.expect(200);
}

#[tokio::test]
async fn reads_that_wait_use_no_rate() {
    let (node, _file) = node("[basins.'*']\nread-bytes = '1KiB'");
    let api = Api::on(&node).await;
    let path = format!("{}?seq_num=0&wait=1", api.stream().await);
    for reply in join_all((0..10).map(|_| api.get(&path))).await {
        reply.expect(200);
    }
}

#[tokio::test]
async fn rejected_appends_use_no_rate_of_their_basin() {
    let (node, _file) = node("[basins.'*']\nappend-bytes = '1KiB'");
    let api = Api::on(&node).await;
    let path = api.stream().await;
    // Each would take a minute to pay for.
    let body = "x".repeat(64 << 10);
    let mismatched = json!({"records": [{"body": body}], "match_seq_num": 7});
    api.post(&path, mismatched).await.expect(412);
    let missing = api.post("/streams/none/records", json!({"records": [{"body": body}]}));
    missing.await.expect(404);
    let mut session = api.append_session(&path).await;
    let mut mismatched = input(&[&body]);
    mismatched.match_seq_num = Some(7);
    session.submit(&mismatched).await;
    assert_eq!(session.terminal().await.0, 412);
    api.append(&path, &["x"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_reload_limits_open_sessions_and_a_broken_file_is_a_condition() {
    // An entry that matches nothing does not stop the start.
    let (node, file) = node("[basins.'*-prod']\nsessions = 1");
    let api = Api::on(&node).await;
    let path = api.stream().await;
    let _early = api.append_session(&path).await;
    std::fs::write(file.path(), "[basins.'*']\nsessions = 1\nstreams = 1").unwrap();
    eventually("the file is reloaded", async || {
        api.post("/streams", json!({"stream": unique("s")})).await.status == 403
    })
    .await;
    assert!(api.try_append_session(&path, None).await.is_err());

    std::fs::write(file.path(), "[basins.'*']\nsesions = 1").unwrap();
    eventually("the condition is shown", async || {
        let ready = Reply::of(api.client.get(format!("{}/readyz", node.url()))).await;
        String::from_utf8_lossy(&ready.expect(200).body).contains("limits_invalid")
    })
    .await;
    assert!(
        api.try_append_session(&path, None).await.is_err(),
        "the previous limits hold"
    );
}

#[tokio::test]
async fn malformed_and_rejected_appends_use_the_rate_of_their_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[tokens.root]\n[tokens.'*']\nappend-bytes = 1").unwrap();
    let node = access_tokens::node(|settings| settings.limits = Some(file.path().to_owned()));
    let operator = operator_of(&node).await;
    send(&operator, "PUT s", &[JSON], "").await.expect(201);
    send(&operator, "POST s", &[JSON, ("stream-seq", "b")], "1")
        .await
        .expect(204);
    // Each takes a minute to pay for.
    let (path, number, garbage) = ("/streams/s/records", "1".repeat(100), "[".repeat(100));
    let mismatched = json!({"records": [{"body": number}], "match_seq_num": 7}).to_string();
    for (is_durable, headers, body, status) in [
        (false, &[JSON][..], &mismatched, 412),
        (false, &[JSON], &garbage, 400),
        (false, &[("content-type", "application/protobuf")], &garbage, 400),
        (false, &[JSON, ("content-encoding", "gzip")], &garbage, 400),
        (true, &[JSON], &garbage, 400),
        (true, &[JSON, ("stream-seq", "a")], &number, 409),
    ] {
        let api = user(&operator, &["append"], json!({})).await;
        for status in [status, 429] {
            let reply = if is_durable {
                send(&api, "POST s", headers, body).await
            } else {
                let request = api.request(Method::POST, path).body(body.clone());
                Reply::of(
                    headers
                        .iter()
                        .fold(request, |it, (name, value)| it.header(*name, *value)),
                )
                .await
            };
            reply.expect(status);
        }
    }
}

#[tokio::test]
async fn a_session_over_its_rate_decodes_nothing() {
    let (node, _file) = node("[basins.'*']\nappend-bytes = 1");
    let api = Api::on(&node).await.h2();
    let path = api.stream().await;
    api.append(&path, &[&"x".repeat(100)]).await;
    let request = api
        .request(Method::POST, &path)
        .header("content-type", "s2s/proto");
    // A frame whose message is no protobuf.
    let mut session = Session::open(request.body(&b"\0\0\x02\0\xff"[..]), None)
        .await
        .unwrap();
    assert_eq!(session.terminal().await.0, 429);
}
