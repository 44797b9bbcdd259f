//! Alarms, stuck streams and suffixes of queues, through HTTP.

use millrace_testkit::wait::eventually;
use serde_json::{Value, json};

use super::queues::{ack, append, claim, create, listed, metric, queued};
use crate::http::access_tokens::{issue, node, operator_of, with};
use crate::http::audit::{audited, event};
use crate::http::support::{Api, Reply};

fn ms(value: &Value) -> u64 {
    value.as_u64().unwrap()
}

async fn ack_with_alarm(api: &Api, job: &Value, alarm_at: u64) -> Reply {
    let ack = json!({"lease": job["lease"], "next": job["next"], "alarm_at": alarm_at});
    api.post("/streams/q/ack", ack).await
}

async fn first(api: &Api) -> Value {
    listed(api, "").await["streams"][0].take()
}

#[tokio::test]
async fn an_alarm_gives_a_waiting_worker_a_job_without_records() {
    let (_node, api) = queued().await;
    append(&api, "s1", &["a"]).await;
    let job = claim(&api, json!({})).await;
    let now = ms(&job["now"]);
    for (alarm_at, cause) in [(now / 1000, "milliseconds"), (2 * now, "366 days")] {
        let refused = ack_with_alarm(&api, &job, alarm_at).await.expect(422).json();
        assert!(refused["message"].as_str().unwrap().contains(cause), "{refused}");
    }
    let stalled = json!({"lease": job["lease"], "next": 0});
    ack_with_alarm(&api, &stalled, now).await.expect(422);
    ack_with_alarm(&api, &job, now).await.expect(204);
    let alarm_at = ms(&first(&api).await["alarm_at"]);
    assert!(alarm_at >= now + 1000);

    let job = claim(&api, json!({})).await;
    assert_eq!(
        (&job["records"], &job["next"], ms(&job["alarm_at"])),
        (&json!([]), &json!(1), alarm_at)
    );
    assert!(ms(&job["now"]) >= alarm_at);
    let ack = json!({"lease": job["lease"], "next": 1, "alarm_at": now + 86_400_000});
    api.post("/streams/q/claim", json!({"ack": ack}))
        .await
        .expect(204);
    let idle = first(&api).await;
    assert_eq!(
        (&idle["state"], &idle["attempts"], ms(&idle["alarm_at"])),
        (&json!("idle"), &json!(0), now + 86_400_000)
    );
}

#[tokio::test]
async fn a_failure_can_choose_its_delay() {
    let (_node, api) = queued().await;
    append(&api, "s1", &["a"]).await;
    let job = claim(&api, json!({})).await;
    let fail = |secs| {
        api.post(
            "/streams/q/fail",
            json!({"lease": job["lease"], "retry_secs": secs}),
        )
    };
    fail(3601).await.expect(422);
    fail(3600).await.expect(204);
    let delayed = first(&api).await;
    assert_eq!(
        (
            ms(&delayed["until"]) - ms(&delayed["since"]),
            &delayed["attempts"]
        ),
        (3_600_000, &json!(1))
    );
}

#[tokio::test]
async fn a_stuck_stream_names_its_worker_and_a_forced_seek_frees_it() {
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    create(&operator, "q", json!({"prefix": "s"})).await.expect(201);
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["read", "append"]});
    let worker = with(
        &operator,
        &issue(&operator, json!({"id": "worker-7", "scope": scope})).await,
    );
    append(&operator, "s1", &["a"]).await;
    worker
        .post("/streams/q/claim", json!({"worker": "w".repeat(65)}))
        .await
        .expect(422);
    for (options, label) in [(json!({}), "worker-7"), (json!({"worker": "pod-1"}), "pod-1")] {
        let job = claim(&worker, options).await;
        let extension = json!({"lease": job["lease"], "lease_secs": 600});
        worker.post("/streams/q/extend", extension).await.expect(204);
        let stuck = first(&operator).await;
        assert_eq!((&stuck["worker"], &stuck["since"]), (&json!(label), &job["now"]));
        assert!(ms(&stuck["until"]) >= ms(&job["now"]) + 600_000);
        let seek = json!({"streams": [{"stream": "s1"}], "force": true});
        worker.post("/streams/q/seek", seek.clone()).await.expect(403);
        assert_eq!(
            operator.post("/streams/q/seek", seek).await.json(),
            json!({"refused": []})
        );
        ack(&worker, &job).await.expect_error(409, "lease_lost");
    }
}

#[tokio::test]
async fn the_oldest_wait_grows_without_workers_and_ends_with_a_claim() {
    let (node, api) = queued().await;
    append(&api, "s1", &["a"]).await;
    let wait = async || metric(&node, &api, "millrace_queue_oldest_wait_seconds").await;
    eventually("it grows", async || wait().await > 0).await;
    assert!(ms(&listed(&api, "").await["oldest_wait_secs"]) > 0);
    ack(&api, &claim(&api, json!({})).await).await.expect(204);
    assert_eq!(listed(&api, "").await["oldest_wait_secs"], 0);
    eventually("it ends", async || wait().await == 0).await;
}

#[tokio::test]
async fn a_suffix_selects_streams_and_a_summary_names_the_queues_that_the_token_sees() {
    let node = node(|_| {});
    let api = operator_of(&node).await;
    create(&api, "q", json!({"prefix": "u/", "suffix": "x".repeat(65)}))
        .await
        .expect(422);
    let created = create(&api, "q", json!({"prefix": "u/", "suffix": ".chat"}))
        .await
        .expect(201);
    assert_eq!(created.json()["queue"]["suffix"], ".chat");
    create(&api, "u/own", json!({"prefix": "u/"})).await.expect(201);
    let hidden = json!({"prefix": "v/", "suffix": ".secret"});
    create(&api, "u/other", hidden).await.expect(201);
    append(&api, "u%2F1.answer", &["a"]).await;
    append(&api, "u%2F1.chat", &["b"]).await;
    assert_eq!(claim(&api, json!({})).await["stream"], "u/1.chat");
    api.post("/streams/q/claim", json!({"wait": 0})).await.expect(204);
    assert_eq!(listed(&api, "").await["streams"].as_array().unwrap().len(), 1);
    api.post("/streams/q/seek", json!({"streams": [{"stream": "u/1.answer"}]}))
        .await
        .expect(422);

    let scope =
        json!({"basins": {"prefix": ""}, "streams": {"prefix": "u/"}, "ops": ["list-streams", "check-tail"]});
    let user = with(&api, &issue(&api, json!({"id": "user", "scope": scope})).await);
    for (api, expected) in [(&api, json!(["q", "u/own"])), (&user, json!(["u/own"]))] {
        let page = api.get("/streams?prefix=u/1.chat&summary=true").await.json();
        assert_eq!(page["streams"][0]["summary"]["queues"], expected);
    }
    let page = user.get("/streams?prefix=u/other").await.json();
    assert_eq!(
        page["streams"][0]["queue"],
        json!({"prefix": "", "max_attempts": 20})
    );
}

#[tokio::test]
async fn a_patch_changes_only_max_attempts_of_a_queue() {
    let (_node, api) = queued().await;
    append(&api, "s1", &["a"]).await;
    api.patch("/streams/q", json!({"max_attempts": 1}))
        .await
        .expect(400);
    for (stream, queue, status) in [
        ("s1", json!({"max_attempts": 1}), 422),
        ("q", json!({"max_attempts": 0}), 422),
        ("q", json!({"max_attempts": 1, "prefix": "t"}), 400),
        ("q", json!({"max_attempts": 1}), 200),
    ] {
        api.patch(&format!("/streams/{stream}"), json!({"queue": queue}))
            .await
            .expect(status);
    }
    assert_eq!(
        api.get("/streams?prefix=q").await.json()["streams"][0]["queue"]["max_attempts"],
        1
    );
    let failure = json!({"lease": claim(&api, json!({})).await["lease"]});
    api.post("/streams/q/fail", failure).await.expect(204);
    assert_eq!(first(&api).await["state"], "parked");
}

#[tokio::test]
async fn the_audit_records_a_forced_seek_and_a_new_max_attempts() {
    let seek = json!({"streams": [{"stream": "s1"}], "force": true});
    for (field, value) in [("force", json!(true)), ("max_attempts", json!(3))] {
        let node = audited();
        let api = operator_of(&node).await;
        create(&api, "q", json!({"prefix": "s"})).await.expect(201);
        append(&api, "s1", &["a"]).await;
        let reply = match field {
            "force" => api.post("/streams/q/seek", seek.clone()).await,
            _ => api.patch("/streams/q", json!({"queue": {field: value}})).await,
        };
        reply.expect(200);
        assert_eq!(event(&api, "reconfigure-stream", "done").await[field], value);
    }
}
