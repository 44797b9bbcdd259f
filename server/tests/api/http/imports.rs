//! Imports: what the importer can do, and what everybody else gets meanwhile.

use millrace_testkit::wait::eventually;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use millrace_server_node::config::Settings;
use reqwest::Method;
use serde_json::{Value, json};

use crate::http::access_tokens::{operator_of, user};
use crate::http::audit::{audited, event};
use crate::http::limits;
use crate::http::support::{Api, Reply, TestNode, input, shared_addr};
use crate::transport::{ALL, Call, Caller, Refused, Transport};

const START: u64 = 1 << 62;
/// In the year 2096, so an ordinary stream would cap it.
const LATER: u64 = 4_000_000_000_000;
const RECORDS: &str = "/streams/s/records";

/// The importer of the stream `s`.
struct Importer {
    api: Api,
    id: String,
    /// Set if the stream is encrypted.
    key: Option<String>,
}

async fn begin(api: &Api, stream: &str, start: u64, cipher: Option<&str>) -> Reply {
    let body = json!({"origin": "source", "start": at(start, 5), "cipher": cipher});
    api.put(&format!("/streams/{stream}/import"), body).await
}

fn at(seq_num: u64, timestamp: u64) -> Value {
    json!({"seq_num": seq_num, "timestamp": timestamp})
}

impl Importer {
    async fn begin(api: &Api, start: u64, cipher: Option<&str>) -> Self {
        Self::of(api, begin(api, "s", start, cipher).await.expect(201))
    }

    fn of(api: &Api, begun: Reply) -> Self {
        Self {
            api: api.clone(),
            id: begun.json()["import"]["id"].as_str().expect("an ID").to_owned(),
            key: begun.json()["cipher"]
                .is_string()
                .then(|| STANDARD.encode([1; 32])),
        }
    }

    async fn ask(&self, method: Method, path: &str, body: Option<Value>) -> Reply {
        let request = self
            .api
            .request(method, &format!("/streams/s/{path}"))
            .header("millrace-import", &self.id);
        let request = self
            .key
            .iter()
            .fold(request, |it, key| it.header("s2-encryption-key", key));
        Reply::of(match body {
            Some(body) => request.json(&body),
            None => request,
        })
        .await
    }

    async fn post(&self, path: &str, body: Value) -> Reply {
        self.ask(Method::POST, path, Some(body)).await
    }

    async fn append(&self, seq_num: u64, body: &str) -> Reply {
        let records = json!([{"timestamp": LATER, "body": body}]);
        let batch = json!({"records": records, "match_seq_num": seq_num});
        self.post("records", batch).await
    }

    async fn end(&self, tail: Value) -> Reply {
        let config = json!({"timestamping": {"mode": "arrival"}});
        let body = json!({"tail": tail, "fencing_token": "held", "config": config});
        self.post("import/end", body).await
    }
}

#[track_caller]
fn assert_shut_out(reply: Reply) {
    let message = reply.expect_error(502, "hot_server").json()["message"].to_string();
    assert!(message.contains("being imported"), "{message}");
}

#[tokio::test]
async fn records_keep_their_numbers_and_timestamps_and_the_end_needs_the_exact_tail() {
    for cipher in [None, Some("aegis-256")] {
        let api = Api::new().await;
        let importer = Importer::begin(&api, START, cipher).await;
        let fence = json!({"timestamp": 6, "headers": [["", "fence"]], "body": "earlier"});
        let batch = json!({"records": [fence], "match_seq_num": START});
        importer.post("records", batch).await.expect(200);
        importer.append(START + 1, "a").await.expect(200);
        importer.append(START + 1, "a").await.expect(412);
        let untimed = json!({"records": [{"body": "b"}], "match_seq_num": START + 2});
        importer.post("records", untimed).await.expect(422);

        // Nothing was flushed yet, so the metadata still have this tail.
        let early = importer.end(at(START, 5)).await.expect(412);
        assert_eq!(early.json(), json!({"seq_num_mismatch": START + 2}));
        importer.append(START + 2, "b").await.expect(200);
        let noted = importer.post("import/verified", json!({"verified": START})).await;
        assert_eq!(noted.expect(200).json()["import"]["verified"], START);
        for _ in 0..2 {
            let ended = importer.end(at(START + 3, LATER)).await.expect(200);
            assert_eq!(ended.json()["import"]["ended_at"], START + 3);
        }
        importer
            .append(START + 3, "late")
            .await
            .expect_error(422, "invalid");

        let read = importer.ask(Method::GET, "records?seq_num=0", None).await;
        let read = read.expect(200).json();
        let records = read["records"].as_array().expect("records");
        let seen = records
            .iter()
            .map(|it| json!([it["seq_num"], it["timestamp"], it["body"]]));
        let expected = json!([
            [START, 6, "earlier"],
            [START + 1, LATER, "a"],
            [START + 2, LATER, "b"]
        ]);
        assert_eq!(Value::from_iter(seen), expected);
        let config = api.get("/streams/s").await.expect(200).json();
        assert_eq!(config["timestamping"]["mode"], "arrival");
        let fence = |token: &str| {
            let record = json!({"headers": [["", "fence"]], "body": "next"});
            json!({"records": [record], "fencing_token": token})
        };
        api.post(RECORDS, fence("earlier")).await.expect(412);
        let ack = api.post(RECORDS, fence("held")).await.expect(200).json();
        assert_eq!(ack["start"], at(START + 3, LATER));
    }
}

#[tokio::test]
async fn everybody_else_is_told_to_retry_in_every_protocol() {
    let api = Api::with_config(json!({"create_stream_on_append": true, "create_stream_on_read": true})).await;
    let older = api.stream().await;
    let of_basin = format!("/basins/{}/import", api.basin);
    let closed = api
        .put(&of_basin, json!({"importing": true, "revision": 0}))
        .await;
    assert_eq!(
        closed.expect(200).json(),
        json!({"importing": true, "revision": 1})
    );
    let importer = Importer::begin(&api, 0, None).await;
    importer.append(0, "a").await.expect(200);

    for transport in ALL {
        for name in ["s", "not-copied-yet"] {
            let api = Caller::at(shared_addr())
                .over(*transport)
                .in_basin(&api.basin)
                .on(name);
            let mut messages = vec![api.append(input(&["x"])).await.refused("hot_server")];
            if *transport == Transport::Sse {
                // A browser gives up after an error status, and reconnects after an event.
                let mut events = api.follow("seq_num=0").await.unwrap();
                messages.push(events.failure().await.refused("hot_server"));
            } else {
                messages.extend(api.refuses_records("hot_server").await);
            }
            let changes =
                [Call::CreateStream, Call::EnsureStream, Call::ReconfigureStream].map(|call| call(json!({})));
            for call in changes
                .into_iter()
                .chain([Call::CheckTail, Call::GetStream, Call::DeleteStream])
            {
                messages.push(api.refuses(call, "hot_server").await);
            }
            assert!(
                messages.iter().all(|it| it.contains("being imported")),
                "{transport:?}: {messages:?}"
            );
        }
    }
    api.append(&older, &["not affected"]).await;
    let listed = api.get("/imports").await.expect(200).json();
    let streams = listed["streams"].as_array().expect("streams");
    let origins = streams.iter().map(|it| it["import"]["origin"].clone());
    assert_eq!(Value::from_iter(origins), json!(["source", null]));

    importer.end(at(1, LATER)).await.expect(200);
    let mut session = api.h2().append_session(RECORDS).await;
    session.submit(&input(&["b"])).await;
    session.ack().await;
    assert_eq!(api.bodies(&format!("{RECORDS}?seq_num=0")).await, ["a", "b"]);
    api.put(&of_basin, json!({"importing": false, "revision": 1}))
        .await
        .expect(200);
    api.append("/streams/not-copied-yet/records", &["x"]).await;
}

#[tokio::test]
async fn a_skip_drops_what_was_copied_and_an_empty_stream_keeps_its_tail() {
    let api = Api::new().await;
    let importer = Importer::begin(&api, 10, None).await;
    importer.append(10, "a").await.expect(200);
    let skipped = importer.post("import/skip", json!({"to": at(500, 0)})).await;
    assert_eq!(skipped.expect(200).json()["tail"], at(500, LATER));
    importer.append(11, "b").await.expect(412);
    importer.append(500, "c").await.expect(200);
    let read = importer.ask(Method::GET, "records?seq_num=0", None).await;
    assert_eq!(read.expect(200).json()["records"][0]["seq_num"], 500);
    let beyond = json!({"to": at(START, LATER + 1)});
    importer.post("import/skip", beyond).await.expect(200);
    importer.end(at(START, LATER + 1)).await.expect(200);
    let tail = api.get(&format!("{RECORDS}/tail")).await.expect(200).json();
    assert_eq!(tail["tail"], at(START, LATER + 1));
}

#[tokio::test]
async fn an_abandoned_importer_cannot_reach_the_next_import() {
    let api = Api::new().await;
    let first = Importer::begin(&api, 0, None).await;
    first.append(0, "a").await.expect(200);
    api.delete("/streams/s/import")
        .await
        .expect_error(400, "bad_header");
    first.ask(Method::DELETE, "import", None).await.expect(202);
    let again = eventually("the name is free", async || {
        Some(begin(&api, "s", 1, None).await).filter(|reply| reply.status != 409)
    });
    let second = Importer::of(&api, again.await.expect(201));
    first
        .append(1, "late")
        .await
        .expect_error(404, "stream_not_found");
    first.end(at(1, 5)).await.expect_error(404, "stream_not_found");
    first.ask(Method::DELETE, "import", None).await.expect(404);
    second.append(1, "b").await.expect(200);
}

#[tokio::test]
async fn an_import_survives_a_restart_with_an_init_file_that_names_its_stream() {
    let dir = tempfile::tempdir().unwrap();
    let (data, init) = (dir.path().join("data"), dir.path().join("init.toml"));
    let node = TestNode::start_in(&data, |_| {});
    let api = Api::on(&node).await;
    let importer = Importer::begin(&api, START, None).await;
    importer.append(START, "a").await.expect(200);
    node.stop().await;

    let declared = format!(
        "[[basins]]\nname = '{}'\n[[basins.streams]]\nname = 's'",
        api.basin
    );
    std::fs::write(&init, declared).unwrap();
    let node = TestNode::start_in(&data, |settings: &mut Settings| settings.init_file = Some(init));
    let api = Api {
        basin: api.basin,
        ..Api::at(node.addr)
    };
    assert_shut_out(api.get(&format!("{RECORDS}/tail")).await);
    let importer = Importer::of(&api, begin(&api, "s", 0, None).await.expect(200));
    importer.append(START + 1, "b").await.expect(200);
    importer.end(at(START + 2, LATER)).await.expect(200);
    assert_eq!(api.bodies(&format!("{RECORDS}?seq_num=0")).await, ["a", "b"]);
}

#[tokio::test]
async fn an_import_is_audited_and_its_id_works_for_no_other_stream() {
    let node = audited();
    let operator = operator_of(&node).await;
    let importer = Importer::begin(&operator, 3, None).await;
    let begun = event(&operator, "create-stream", "done").await;
    assert_eq!(
        (&begun["import"], &begun["seq_num"]),
        (&json!("begin"), &json!(3))
    );

    // The right to create another stream does not reach this import through its ID.
    let neighbor = user(&operator, &["create-stream"], json!({"streams": {"exact": "t"}})).await;
    begin(&neighbor, "t", 3, None).await.expect(201);
    let end = neighbor
        .request(Method::POST, "/streams/t/import/end")
        .header("millrace-import", &importer.id)
        .json(&json!({"tail": at(3, 5), "fencing_token": ""}));
    Reply::of(end).await.expect(404);

    importer.end(at(3, 5)).await.expect(200);
    assert_eq!(
        event(&operator, "reconfigure-stream", "done").await["import"],
        "end"
    );
}

#[tokio::test]
async fn imports_count_against_the_stream_limit() {
    let (node, _file) = limits::node("[basins.'*']\nstreams = 1");
    let api = Api::on(&node).await;
    begin(&api, "s", 0, None).await.expect(201);
    begin(&api, "s", 0, None).await.expect(200);
    begin(&api, "t", 0, None)
        .await
        .expect_error(403, "quota_exhausted");
}

#[tokio::test]
async fn another_cipher_than_the_basins_takes_the_right_to_reconfigure_the_basin() {
    let node = audited();
    let operator = operator_of(&node).await;
    let config = json!({"stream_cipher": "aegis-256"});
    operator
        .patch(&format!("/basins/{}", operator.basin), config)
        .await
        .expect(200);
    let creator = user(&operator, &["create-stream"], json!({})).await;
    begin(&creator, "s", 0, None)
        .await
        .expect_error(403, "permission_denied");
    begin(&creator, "s", 0, Some("aegis-256")).await.expect(201);
    let owner = user(&operator, &["create-stream", "reconfigure-basin"], json!({})).await;
    begin(&owner, "t", 0, None).await.expect(201);
}

#[tokio::test]
async fn an_import_that_becomes_a_json_stream_takes_only_json_and_closing_it_takes_the_right_to_fence() {
    let node = audited();
    let operator = operator_of(&node).await;
    let api = user(
        &operator,
        &["create-stream", "append", "delete-stream"],
        json!({}),
    )
    .await;
    let body = json!({"origin": "source", "start": at(7, 5), "json": true});
    let importer = Importer::of(&api, api.put("/streams/s/import", body).await.expect(201));
    importer.append(7, "{").await.expect_error(422, "invalid");
    importer.append(7, "{}").await.expect(200);
    let export = json!({
        "content_type": "application/json", "expiry": {"ttl_secs": 600}, "closed_at": null, "stream_seq": "YQ==",
        "tags": {"inherited": [{"through": 2, "tag": 3}], "own": 4},
        "fork": {"source": "t", "offset": 2, "sub_offset": 1},
    });
    let end = json!({"tail": at(8, LATER), "fencing_token": "", "durable": export});
    let mut closing = end.clone();
    closing["durable"]["closed_at"] = 6.into();
    importer
        .post("import/end", closing)
        .await
        .expect_error(403, "permission_denied");
    importer.post("import/end", end).await.expect(200);
    assert_eq!(
        operator.get("/streams/s/export?stream_seq=true").await.json(),
        export
    );
}
