//! Queues through HTTP. The rules of positions and leases are tested in `millrace-metadata`.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::access::Scope;
use millrace_testkit::wait::eventually;
use millrace_wal::MemoryStore;
use millrace_wal::fault::{Fault, FaultStore, Faults, Op, Rule};
use reqwest::Method;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::time::{sleep, timeout};

use crate::http::access_tokens::{issue, node, operator_of, with};
use crate::http::memory::over_h2;
use crate::http::support::{Api, Reply, TestNode};
use crate::http::watches::{durable, scoped};
use crate::http::{audit, limits};
use crate::in_process::segments::hasty;

pub(super) async fn create(api: &Api, name: &str, queue: Value) -> Reply {
    api.post("/streams", json!({"stream": name, "queue": queue}))
        .await
}

/// The queue `q` of the prefix `s`, on a node that never flushes by itself.
pub(super) async fn queued() -> (TestNode, Api) {
    let node = TestNode::start(|settings| settings.flush_interval = Some(Duration::from_secs(3600)));
    let api = Api::on(&node).await;
    create(&api, "q", json!({"prefix": "s", "max_attempts": 2}))
        .await
        .expect(201);
    (node, api)
}

pub(super) async fn append(api: &Api, stream: &str, bodies: &[&str]) {
    api.put(&format!("/streams/{stream}"), json!({})).await;
    api.append(&format!("/streams/{stream}/records"), bodies).await;
}

async fn command(api: &Api, stream: &str, name: &str, body: &str) {
    let records = json!({"records": [{"headers": [["", name]], "body": body}]});
    api.post(&format!("/streams/{stream}/records"), records)
        .await
        .expect(200);
}

pub(super) async fn claim(api: &Api, options: Value) -> Value {
    api.post("/streams/q/claim", options).await.expect(200).json()
}

async fn assert_no_work(api: &Api) {
    api.post("/streams/q/claim", json!({"wait": 1})).await.expect(204);
}

pub(super) async fn ack(api: &Api, job: &Value) -> Reply {
    api.post(
        "/streams/q/ack",
        json!({"lease": job["lease"], "next": job["next"]}),
    )
    .await
}

fn bodies(job: &Value) -> Vec<&str> {
    let records = job["records"].as_array().unwrap().iter();
    records.map(|it| it["body"].as_str().unwrap()).collect()
}

pub(super) async fn metric(node: &TestNode, api: &Api, name: &str) -> u64 {
    let metrics = Reply::of(api.client.get(node.metrics_url())).await.body;
    let metrics = String::from_utf8_lossy(&metrics);
    let value = metrics.lines().find_map(|it| it.strip_prefix(name));
    value.unwrap().trim().parse().unwrap()
}

pub(super) async fn listed(api: &Api, query: &str) -> Value {
    api.get(&format!("/streams/q/watched?{query}"))
        .await
        .expect(200)
        .json()
}

#[tokio::test]
async fn records_are_delivered_in_order_without_a_flush() {
    let (_node, api) = queued().await;
    append(&api, "other", &["no"]).await;
    let (first, ()) = tokio::join!(
        claim(&api, json!({"count": 2})),
        append(&api, "s1", &["a", "b", "c"])
    );
    assert_eq!(
        (bodies(&first), &first["next"], &first["attempt"]),
        (vec!["a", "b"], &json!(2), &json!(1))
    );
    assert_eq!(
        first["tag"],
        api.get("/streams?prefix=s").await.json()["streams"][0]["tag"]
    );
    append(&api, "s1", &["d"]).await;
    assert_no_work(&api).await;
    ack(&api, &first).await.expect(204);
    ack(&api, &first).await.expect_error(409, "lease_lost");

    let mut second = claim(&api, json!({})).await;
    assert_eq!(bodies(&second), ["c", "d"]);
    append(&api, "s1", &["answer"]).await;
    for (next, status) in [(1, 422), (6, 422), (5, 204)] {
        second["next"] = next.into();
        ack(&api, &second).await.expect(status);
    }
    assert_no_work(&api).await;
    let stream = json!({"stream": "s1", "tag": first["tag"], "next": 5, "tail": 5, "state": "idle", "attempts": 0, "error": null});
    assert_eq!(listed(&api, "").await["streams"], json!([stream]));
}

async fn claim_after(api: &Api, job: &Value, mut options: Value) -> Reply {
    options["ack"] = json!({"lease": job["lease"], "next": job["next"]});
    api.post("/streams/q/claim", options).await
}

#[tokio::test]
async fn a_claim_that_carries_an_ack_succeeds_exactly_if_the_ack_is_committed() {
    let (_node, api) = queued().await;
    append(&api, "s1", &["a", "b", "c"]).await;
    let first = claim(&api, json!({"count": 1})).await;
    for invalid in [json!({"wait": 1}), json!({"count": 0}), json!({"lease_secs": 0})] {
        claim_after(&api, &first, invalid).await.expect(422);
    }
    let second = claim_after(&api, &first, json!({"wait": 0}))
        .await
        .expect(200)
        .json();
    assert_eq!(bodies(&second), ["b", "c"]);

    api.put("/streams/s2", json!({})).await;
    let binary = api
        .request(Method::POST, "/streams/s2/records")
        .header("s2-format", "base64");
    Reply::of(binary.json(&json!({"records": [{"body": "/w=="}]})))
        .await
        .expect(200);
    eventually("it is ready", async || {
        listed(&api, "").await["counts"]["ready"] == 1
    })
    .await;
    claim_after(&api, &first, json!({}))
        .await
        .expect_error(409, "lease_lost");
    assert_eq!(listed(&api, "").await["streams"][1]["attempts"], 0);
    // The next job cannot be sent as text, which only a claim without an acknowledgement can say.
    claim_after(&api, &second, json!({})).await.expect(204);
    let streams = listed(&api, "").await["streams"].take();
    assert_eq!(
        (&streams[0]["next"], &streams[1]["attempts"]),
        (&json!(3), &json!(0))
    );
    api.post("/streams/q/claim", json!({}))
        .await
        .expect_error(400, "bad_header");
}

#[tokio::test]
async fn a_job_above_max_bytes_waits_for_another_claim_and_holds_up_no_other() {
    let (_node, api) = queued().await;
    append(&api, "s0", &["a"]).await;
    let first = claim(&api, json!({})).await;
    for (ready, stream, body) in [(1, "s1", &*"a".repeat(2000)), (2, "s2", "b")] {
        append(&api, stream, &[body]).await;
        eventually("it is ready", async || {
            listed(&api, "").await["counts"]["ready"] == ready
        })
        .await;
    }
    let small = json!({"max_bytes": 1000});
    // The job keeps its turn for the claim that follows an acknowledgement, and then goes to the back.
    claim_after(&api, &first, small.clone()).await.expect(204);
    api.post("/streams/q/claim", small.clone()).await.expect(204);
    assert_eq!(bodies(&claim(&api, small).await), ["b"]);
    let large = claim(&api, json!({})).await;
    assert_eq!((&large["stream"], &large["attempt"]), (&json!("s1"), &json!(1)));
}

#[tokio::test]
async fn commands_are_left_out_but_a_close_and_trimmed_records_are_reported() {
    let (_node, api) = queued().await;
    append(&api, "s1", &["a"]).await;
    let job = claim(&api, json!({})).await;
    command(&api, "s1", "fence", job["lease"].as_str().unwrap()).await;
    ack(&api, &job).await.expect(204);
    assert_no_work(&api).await;

    append(&api, "s1", &["b", "c"]).await;
    command(&api, "s1", "trim", "\0\0\0\0\0\0\0\u{3}").await;
    let job = claim(&api, json!({})).await;
    assert_eq!(
        (bodies(&job), &job["skipped"], &job["next"]),
        (vec!["c"], &json!(1), &json!(5))
    );
    ack(&api, &job).await.expect(204);

    command(&api, "s1", "close", "").await;
    let job = claim(&api, json!({})).await;
    assert_eq!((bodies(&job), &job["closed"]), (vec![], &json!(true)));
    ack(&api, &job).await.expect(204);
    assert_no_work(&api).await;
}

#[tokio::test]
async fn removed_records_are_counted_but_removed_commands_are_not() {
    // The commands are found in the metadata after a flush, and otherwise by a read.
    for flushes in [false, true] {
        let node = TestNode::start(|it| {
            it.flush_interval = Some(Duration::from_millis(if flushes { 50 } else { 3_600_000 }));
        });
        let api = Api::on(&node).await;
        create(&api, "q", json!({"prefix": "s"})).await.expect(201);
        append(&api, "s1", &["a"]).await;
        let job = claim(&api, json!({})).await;
        // The worker fences, and trims what it has handled.
        command(&api, "s1", "fence", "").await;
        command(&api, "s1", "trim", "\0\0\0\0\0\0\0\u{2}").await;
        ack(&api, &job).await.expect(204);
        assert_no_work(&api).await;
        assert_eq!(listed(&api, "").await["skipped"], 0);

        append(&api, "s1", &["b", "c"]).await;
        command(&api, "s1", "fence", "").await;
        command(&api, "s1", "trim", "\0\0\0\0\0\0\0\u{6}").await;
        if flushes {
            eventually("they are counted without a worker", async || {
                listed(&api, "").await["skipped"] != 0
            })
            .await;
        }
        let job = claim(&api, json!({})).await;
        assert_eq!((bodies(&job), &job["skipped"]), (vec![], &json!(2)));
        ack(&api, &job).await.expect(204);
        assert_eq!(listed(&api, "").await["skipped"], 2);
        assert_eq!(
            metric(&node, &api, "millrace_queue_skipped_records_total{}").await,
            2
        );
    }
}

#[tokio::test]
async fn a_stream_is_parked_at_its_bad_record_and_a_conditional_seek_skips_only_that() {
    let (_node, api) = queued().await;
    append(&api, "s1", &["a", "bad", "c"]).await;
    let job = claim(&api, json!({})).await;
    api.post("/streams/q/fail", json!({"lease": job["lease"]}))
        .await
        .expect(204);
    append(&api, "s1", &["d", "e"]).await;
    for (body, attempt) in [("a", 2), ("bad", 1), ("bad", 2)] {
        let mut job = claim(&api, json!({})).await;
        assert_eq!((bodies(&job), &job["attempt"]), (vec![body], &json!(attempt)));
        // Without progress, it is a failure.
        job["next"] = 1.into();
        ack(&api, &job).await.expect(204);
    }
    let row = listed(&api, "state=parked").await["streams"][0].take();
    assert_eq!(
        (&row["next"], &row["error"]),
        (&json!(1), &json!("acknowledged without progress"))
    );

    let seek = async |stream: &str, tag: &Value, next: u64| {
        let request =
            json!({"streams": [{"stream": stream, "next": 2}], "expected": {"tag": tag, "next": next}});
        api.post("/streams/q/seek", request).await
    };
    for (stream, tag, next) in [
        ("s1", &row["tag"], 0),
        ("s1", &json!("0"), 1),
        ("s2", &row["tag"], 1),
    ] {
        seek(stream, tag, next)
            .await
            .expect_error(409, "position_changed");
    }
    assert_eq!(
        seek("s1", &row["tag"], 1).await.expect(200).json()["refused"],
        json!([])
    );
    for expected in [&["c"][..], &["d", "e"]] {
        let job = claim(&api, json!({"wait": 0})).await;
        assert_eq!(bodies(&job), expected);
        ack(&api, &job).await.expect(204);
    }
    seek("s1", &row["tag"], 1)
        .await
        .expect_error(409, "position_changed");
}

#[tokio::test]
async fn a_retry_behind_removed_records_has_a_record_and_is_parked_there() {
    let (_node, api) = queued().await;
    let fail = async |job: Value| {
        let request = json!({"lease": job["lease"]});
        api.post("/streams/q/fail", request).await.expect(204);
    };
    append(&api, "s1", &["removed"]).await;
    fail(claim(&api, json!({})).await).await;
    command(&api, "s1", "trim", "\0\0\0\0\0\0\0\x01").await;
    append(&api, "s1", &["kept", "later"]).await;
    let job = claim(&api, json!({})).await;
    assert_eq!((bodies(&job), &job["skipped"]), (vec!["kept"], &json!(1)));
    fail(job).await;
    assert_eq!(listed(&api, "state=parked").await["streams"][0]["next"], 1);
}

#[tokio::test]
async fn a_dead_workers_stream_is_ready_and_a_late_one_can_still_acknowledge() {
    let (node, api) = queued().await;
    append(&api, "s1", &["a"]).await;
    let job = claim(&api, json!({"lease_secs": 1})).await;
    eventually("the lease is over", async || {
        listed(&api, "").await["counts"]["ready"] == 1
    })
    .await;
    assert_eq!(listed(&api, "state=ready").await["streams"][0]["state"], "ready");
    assert_eq!(listed(&api, "state=leased").await["streams"], json!([]));
    for (state, count) in [("ready", 1), ("leased", 0)] {
        let name = format!("millrace_queue_streams{{state=\"{state}\"}}");
        assert_eq!(metric(&node, &api, &name).await, count);
    }
    ack(&api, &job).await.expect(204);
}

#[tokio::test]
async fn a_fork_delivers_only_its_own_records_and_a_reused_name_starts_afresh() {
    let (_node, api) = queued().await;
    durable(&api, Method::PUT, "origin", &[], "1").await.expect(201);
    let fork = [("stream-forked-from", "/v1/stream/origin")];
    durable(&api, Method::PUT, "s-empty", &fork, "").await.expect(201);
    durable(&api, Method::PUT, "s1", &fork, "2").await.expect(201);
    let old = claim(&api, json!({})).await;
    assert_eq!((&old["stream"], bodies(&old)), (&json!("s1"), vec!["2"]));
    durable(&api, Method::DELETE, "s1", &[], "").await.expect(204);
    durable(&api, Method::PUT, "s1", &[], "3").await.expect(201);
    let new = claim(&api, json!({})).await;
    assert!(bodies(&new) == ["3"] && new["tag"] != old["tag"], "{new}");
    ack(&api, &old).await.expect_error(409, "lease_lost");
    assert_no_work(&api).await;
}

#[tokio::test]
async fn a_stream_that_keeps_failing_is_parked_until_a_seek() {
    let (node, api) = queued().await;
    append(&api, "s1", &["a", "b"]).await;
    let expired = claim(&api, json!({"lease_secs": 1})).await;
    let job = claim(&api, json!({})).await;
    assert_eq!(job["attempt"], 2);
    let seek = async |next: Value| {
        let streams = json!([{"stream": "s1", "next": next}, {"stream": "s-missing"}]);
        let reply = api.post("/streams/q/seek", json!({"streams": streams})).await;
        let refused = reply.expect(200).json()["refused"].as_array().unwrap().clone();
        Vec::from_iter(refused.iter().map(|it| it["reason"].as_str().unwrap().to_owned()))
    };
    assert_eq!(seek(json!(0)).await, ["leased", "not_found"]);
    for (job, status) in [(&expired, 409), (&job, 204)] {
        api.post("/streams/q/extend", json!({"lease": job["lease"]}))
            .await
            .expect(status);
        api.post("/streams/q/fail", json!({"lease": job["lease"], "error": "boom"}))
            .await
            .expect(status);
    }
    assert_no_work(&api).await;
    let page = listed(&api, "state=parked").await;
    assert_eq!(
        page["counts"],
        json!({"ready": 0, "leased": 0, "delayed": 0, "parked": 1})
    );
    assert_eq!(
        (&page["streams"][0]["error"], &page["streams"][0]["attempts"]),
        (&json!("boom"), &json!(2))
    );
    assert_eq!(listed(&api, "state=ready").await["streams"], json!([]));
    let metrics = Reply::of(api.client.get(node.metrics_url())).await.body;
    for line in [
        "millrace_queue_streams{state=\"parked\"} 1",
        "millrace_queue_expired_leases_total{} 1",
        // No rate limits failures, so the one with the expired lease must not reach the log.
        "millrace_queue_items_total{kind=\"fail\"} 1",
    ] {
        assert!(String::from_utf8_lossy(&metrics).contains(line), "{line}");
    }

    assert_eq!(seek(json!(3)).await, ["beyond_tail", "not_found"]);
    assert_eq!(seek(json!(1)).await, ["not_found"]);
    let job = claim(&api, json!({})).await;
    assert_eq!((bodies(&job), &job["attempt"]), (vec!["b"], &json!(1)));
}

#[tokio::test]
async fn a_client_that_leaves_keeps_no_lease_and_a_deletion_ends_a_waiting_claim() {
    let (_node, api) = queued().await;
    let left = timeout(
        Duration::from_millis(300),
        claim(&api, json!({"lease_secs": 3600})),
    );
    left.await.unwrap_err();
    sleep(Duration::from_millis(300)).await;
    append(&api, "s1", &["a"]).await;
    assert_eq!(claim(&api, json!({})).await["attempt"], 1);

    let delete = async {
        sleep(Duration::from_millis(300)).await;
        api.delete("/streams/q").await.expect(202);
    };
    let (waited, ()) = tokio::join!(api.post("/streams/q/claim", json!({"wait": 55})), delete);
    waited.expect_error(404, "stream_not_found");
    eventually("the queue is purged", async || {
        create(&api, "q", json!({"prefix": "s"})).await.status == 201
    })
    .await;
}

#[tokio::test]
async fn a_claim_for_text_stops_at_a_binary_record() {
    for binary in [json!({"body": "//4="}), json!({"headers": [["YQ==", "//4="]]})] {
        let (_node, api) = queued().await;
        let in_base64 = async |path: &str, body: Value| {
            let request = api.request(Method::POST, path).json(&body);
            Reply::of(request.header("s2-format", "base64"))
                .await
                .expect(200)
                .json()
        };
        append(&api, "s1", &["é", "b"]).await;
        in_base64("/streams/s1/records", json!({"records": [binary]})).await;
        let job = claim(&api, json!({})).await;
        assert_eq!(bodies(&job), ["é", "b"]);
        ack(&api, &job).await;
        let refused = api.post("/streams/q/claim", json!({})).await.expect(400).json();
        let message = refused["message"].as_str().unwrap();
        assert!(
            message.contains("record 2") && message.contains("s2-format"),
            "{message}"
        );
        let record = &in_base64("/streams/q/claim", json!({})).await["records"][0];
        assert_eq!(
            (&record["body"], &record["headers"]),
            (&binary["body"], &binary["headers"])
        );
    }
}

#[tokio::test]
async fn a_claim_without_the_key_names_its_stream_and_costs_no_attempt() {
    let api = Api::with_config(json!({"stream_cipher": "aegis-256", "create_stream_on_append": true})).await;
    create(&api, "q", json!({"prefix": "s"})).await.expect(201);
    let keyed = async |path: &str, body: Value| {
        let request = api.request(Method::POST, path).json(&body);
        Reply::of(request.header("s2-encryption-key", "A".repeat(43) + "="))
            .await
            .expect(200)
            .json()
    };
    keyed("/streams/s1/records", json!({"records": [{"body": "secret"}]})).await;
    let refused = api.post("/streams/q/claim", json!({})).await.expect(400).json();
    assert!(
        refused["message"].as_str().unwrap().contains("\"s1\""),
        "{refused}"
    );
    let job = keyed("/streams/q/claim", json!({})).await;
    assert_eq!((bodies(&job), &job["attempt"]), (vec!["secret"], &json!(1)));
}

#[tokio::test]
async fn bad_requests_name_their_cause() {
    let (_node, api) = queued().await;
    append(&api, "plain", &["a"]).await;
    let (lease, queue) = ("A".repeat(32), json!({"prefix": "s"}));
    let many = vec![json!({"stream": "s"}); 1001];
    for (path, body, cause) in [
        ("", json!({"stream": "x", "queue": {}}), "`prefix`"),
        (
            "",
            json!({"stream": "x", "queue": {"prefix": "s", "max_attempts": 0}}),
            "max_attempts",
        ),
        (
            "",
            json!({"stream": "x", "queue": {"prefix": "s".repeat(513)}}),
            "512",
        ),
        ("", json!({"stream": "x", "queue": queue, "watch": queue}), "both"),
        (
            "",
            json!({"stream": "x", "config": {"queue": queue}}),
            "misplaced",
        ),
        ("/q/records", json!({"records": [{"body": "a"}]}), "a queue"),
        ("/plain/claim", json!({}), "not a queue"),
        ("/missing/claim", json!({}), "does not exist"),
        ("/q/claim", json!({"lease": 5}), "`lease`"),
        ("/q/claim", json!({"lease_secs": 3601}), "3600"),
        ("/q/claim", json!({"count": 0}), "count"),
        ("/q/ack", json!({"lease": "x", "next": 1}), "invalid lease"),
        ("/q/ack", json!({"lease": lease}), "`next`"),
        ("/q/ack", json!({"lease": lease, "next": 1}), "has ended"),
        (
            "/q/extend",
            json!({"lease": lease, "lease_secs": 0}),
            "lease_secs",
        ),
        ("/q/seek", json!({"streams": [{"stream": "plain"}]}), "prefix"),
        ("/q/seek", json!({"streams": many}), "at most"),
        (
            "/q/seek",
            json!({"streams": [], "expected": {"tag": "1", "next": 0}}),
            "exactly one",
        ),
    ] {
        let reply = api.post(&format!("/streams{path}"), body).await;
        let message = reply.json()["message"].to_string();
        assert!(
            reply.status.is_client_error() && message.contains(cause),
            "{path}: {message}"
        );
    }
    for (query, status) in [
        ("state=busy", 400),
        ("state=idle", 422),
        ("state=ready&start_after=s1", 422),
    ] {
        api.get(&format!("/streams/q/watched?{query}"))
            .await
            .expect(status);
    }
}

#[tokio::test]
async fn a_tenant_works_under_its_own_names_and_only_on_its_own_streams() {
    let node = audit::audited();
    let api = operator_of(&node).await;
    let ops = [
        "create-stream",
        "reconfigure-stream",
        "list-streams",
        "check-tail",
        "read",
        "append",
    ];
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": "alice-"}, "ops": ops});
    let alice = with(
        &api,
        &issue(
            &api,
            json!({"id": "alice", "scope": scope, "auto_prefix_streams": true}),
        )
        .await,
    );
    let created = create(&alice, "q", json!({"prefix": "s"}))
        .await
        .expect(201)
        .json();
    assert_eq!(created["queue"], json!({"prefix": "s", "max_attempts": 20}));
    assert_eq!(
        audit::event(&api, "create-stream", "done").await["queue"]["prefix"],
        "alice-s"
    );
    append(&api, "s0", &["no"]).await;
    append(&alice, "s1", &["a"]).await;
    assert_eq!(claim(&alice, json!({})).await["stream"], "s1");
    assert_eq!(listed(&alice, "state=leased").await["streams"][0]["stream"], "s1");
    assert_no_work(&alice).await;

    // The queue's name is in the scope, but its prefix is wider.
    let narrow = scoped(&api, "u-").await;
    create(&narrow, "u-q", json!({"prefix": "u"}))
        .await
        .expect_error(403, "permission_denied");
    create(&api, "u-q", json!({"prefix": "u"})).await.expect(201);
    narrow
        .post("/streams/u-q/claim", json!({}))
        .await
        .expect_error(403, "permission_denied");
    narrow
        .get("/streams/u-q/watched")
        .await
        .expect_error(403, "permission_denied");
}

#[tokio::test]
async fn a_rate_limits_claims_but_no_acknowledgement_or_due_extension() {
    let (node, _file) = limits::node("[basins.'*']\nappend-batches = 2");
    let api = Api::on(&node).await;
    create(&api, "q", json!({"prefix": "s"})).await.expect(201);
    append(&api, "s1", &["a"]).await;
    let job = claim(&api, json!({"lease_secs": 600})).await;
    eventually("claims are limited", async || {
        let claims = (0..8).map(|_| api.post("/streams/q/claim", json!({"wait": 0})));
        futures::future::join_all(claims)
            .await
            .iter()
            .any(|it| it.status == 429)
    })
    .await;
    // Each is due, because it asks for much more than is left.
    for secs in [1000, 1500, 2200, 3300] {
        api.post(
            "/streams/q/extend",
            json!({"lease": job["lease"], "lease_secs": secs}),
        )
        .await
        .expect(204);
    }
    ack(&api, &job).await.expect(204);
}

/// The queue `q` under these limits for one token and for every basin. Returns the operator, and then that token.
async fn limited(token: &str, basin: &str) -> (TestNode, NamedTempFile, Api, Api) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("[tokens.limited]\n{token}\n[basins.'*']\n{basin}")).unwrap();
    let node = node(|it| it.limits = Some(file.path().to_owned()));
    let operator = operator_of(&node).await;
    create(&operator, "q", json!({"prefix": "s", "max_attempts": 1}))
        .await
        .expect(201);
    let token = issue(&operator, json!({"id": "limited", "scope": Scope::all()})).await;
    let limited = with(&operator, &token);
    (node, file, operator, limited)
}

#[tokio::test]
async fn a_large_seek_delays_the_seeks_that_share_a_limit_but_no_appends() {
    let (_node, _file, operator, limited) = limited("append-batches = 1", "append-batches = 2").await;
    let seek = |name| {
        limited.post(
            "/streams/q/seek",
            json!({"streams": vec![json!({"stream": name}); 256]}),
        )
    };
    for (name, status) in [("other", 422), ("other", 422), ("s1", 200)] {
        seek(name).await.expect(status);
    }
    let wait: u64 = seek("s1")
        .await
        .expect(429)
        .header("retry-after")
        .unwrap()
        .parse()
        .unwrap();
    assert!(wait > 30, "{wait}");
    let issued = issue(&limited, json!({"id": "issued", "scope": Scope::all()})).await;
    for other in [&with(&operator, &issued), &operator] {
        let refused = other
            .post("/streams/q/seek", json!({"streams": [{"stream": "s1"}]}))
            .await;
        let wait: u64 = refused
            .expect(429)
            .header("retry-after")
            .unwrap()
            .parse()
            .unwrap();
        assert!(wait > 30, "{wait}");
    }
    append(&operator, "s1", &["a"]).await;
}

#[tokio::test]
async fn a_rate_refuses_the_claim_but_not_the_ack_that_it_carries() {
    let (_node, _file, operator, limited) = limited("read-bytes = '100B'", "").await;
    append(&operator, "s1", &[&"a".repeat(100_000), "b"]).await;
    let job = claim(&limited, json!({"count": 1})).await;
    claim_after(&limited, &job, json!({})).await.expect(204);
    assert_eq!(bodies(&claim(&operator, json!({})).await), ["b"]);
}

#[tokio::test]
async fn copies_of_a_due_extension_are_rate_limited() {
    let (_node, _file, operator, limited) = limited("append-batches = 1", "").await;
    append(&operator, "s1", &["a"]).await;
    let job = claim(&operator, json!({"lease_secs": 60})).await;
    let streams = vec![json!({"stream": "s2"}); 256];
    limited
        .post("/streams/q/seek", json!({"streams": streams}))
        .await
        .expect(200);
    let extension = json!({"lease": job["lease"], "lease_secs": 3600});
    let copies = (0..32).map(|_| limited.post("/streams/q/extend", extension.clone()));
    let replies = futures::future::join_all(copies).await;
    // One is due, and the rate allows another for each second that this takes.
    let extended = replies.iter().filter(|it| it.status == 204).count();
    assert!((1..16).contains(&extended), "{extended}");
}

#[tokio::test]
async fn error_texts_count_toward_the_read_rate_and_end_a_page() {
    let (_node, _file, operator, limited) = limited("read-bytes = '500B'", "").await;
    for name in ["s1", "s2", "s3", "s4"] {
        append(&operator, name, &["a"]).await;
        let failure = json!({"lease": claim(&operator, json!({})).await["lease"], "error": "e".repeat(200)});
        operator.post("/streams/q/fail", failure).await.expect(204);
    }
    for query in ["state=parked", ""] {
        let (mut sizes, mut after) = (Vec::new(), Some(String::new()));
        while let Some(start) = &after {
            let reply = limited
                .get(&format!("/streams/q/watched?{query}&start_after={start}"))
                .await;
            if reply.status == 429 {
                sleep(Duration::from_millis(100)).await;
                continue;
            }
            let page = reply.expect(200).json();
            sizes.push(page["streams"].as_array().unwrap().len());
            after = page["next_start_after"].as_str().map(str::to_owned);
        }
        assert_eq!(sizes, [3, 1]);
    }
}

#[tokio::test]
async fn a_worker_that_has_stopped_reading_keeps_no_stream_while_it_waits_for_memory() {
    let node = node(|it| it.memory = Some(ByteSize::mib(128)));
    let operator = operator_of(&node).await;
    create(&operator, "q", json!({"prefix": "s"})).await.expect(201);
    let token = issue(&operator, json!({"id": "stalled", "scope": Scope::all()})).await;
    let (stalled, mut unread) = (over_h2(&operator, &token), Vec::new());
    for number in 0.. {
        append(&operator, &format!("s{number}"), &[&"x".repeat(900_000)]).await;
        let request = stalled.request(Method::POST, "/streams/q/claim");
        let response = request.json(&json!({"lease_secs": 8})).send().await.unwrap();
        if response.status() != 200 {
            assert_eq!(response.status(), 502);
            break;
        }
        unread.push(response);
    }
    let extensions = metric(&node, &operator, "millrace_queue_items_total{kind=\"extend\"}").await;
    // It gives up after a quarter of its lease.
    assert!(extensions <= 2, "{extensions}");
}

#[tokio::test]
async fn a_seek_delivers_unflushed_records_again_without_a_flush() {
    let (_node, api) = queued().await;
    append(&api, "s1", &["a", "b"]).await;
    ack(&api, &claim(&api, json!({})).await).await.expect(204);
    assert_no_work(&api).await;
    api.post(
        "/streams/q/seek",
        json!({"streams": [{"stream": "s1", "next": 0}]}),
    )
    .await
    .expect(200);
    for body in ["a", "b"] {
        let job = claim(&api, json!({"count": 1})).await;
        assert_eq!(bodies(&job), [body]);
        ack(&api, &job).await.expect(204);
    }
}

#[tokio::test]
async fn a_stream_over_its_read_rate_is_delayed_and_holds_up_no_other() {
    let (node, _file) = limits::node("[streams.'limited-basin/s-slow']\nread-bytes = '1B'");
    let mut api = Api::at(node.addr);
    api.basin = "limited-basin".into();
    api.post("/basins", json!({"basin": api.basin})).await.expect(201);
    create(&api, "q", json!({"prefix": "s"})).await.expect(201);
    append(&api, "s-slow", &[&"x".repeat(200)]).await;
    api.bodies("/streams/s-slow/records?seq_num=0").await;
    assert_no_work(&api).await;
    append(&api, "s1", &["a"]).await;
    assert_eq!(claim(&api, json!({})).await["stream"], "s1");
    assert_eq!(listed(&api, "state=delayed").await["streams"][0]["attempts"], 0);
}

#[tokio::test]
async fn a_slow_or_failing_store_costs_no_attempt() {
    let faults = Faults::new(1);
    let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
    let node = TestNode::start_on(Arc::new(store), |settings| {
        hasty(settings);
        settings.cache_bytes = Some(ByteSize(0));
    });
    let api = Api::on(&node).await;
    create(&api, "q", json!({"prefix": "s", "max_attempts": 1}))
        .await
        .expect(201);
    append(&api, "s1", &["a"]).await;
    let reads = |fault| {
        Rule::new(fault)
            .op(Op::Get)
            .key(|key| key.starts_with("segments/"))
    };
    faults.add(reads(Fault::FailBefore));
    eventually("the record is only in the store", async || {
        api.get("/streams/s1/records?seq_num=0").await.status == 500
    })
    .await;
    api.post("/streams/q/claim", json!({}))
        .await
        .expect_error(500, "storage");
    faults.heal();
    let (least, most) = (Duration::from_secs(4), Duration::from_secs(4));
    faults.add(reads(Fault::Delay { least, most }));
    let work = async || loop {
        let reply = api
            .post("/streams/q/claim", json!({"wait": 55, "lease_secs": 3}))
            .await;
        // The circuit breaker may still be open.
        if reply.status != 500 {
            break reply.expect(200).json();
        }
    };
    // The other claim would end an expired lease.
    let job = tokio::select! { job = work() => job, job = work() => job };
    assert_eq!((bodies(&job), &job["attempt"]), (vec!["a"], &json!(1)));
}
