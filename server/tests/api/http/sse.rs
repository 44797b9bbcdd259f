//! Server-sent events: IDs, resuming, pings and line breaks.

use futures::StreamExt;
use reqwest::Method;
use serde_json::{Value, json};

use crate::http::support::{Api, PATIENCE, Reply, events_through};
use crate::node::TestNode;

#[derive(Debug, Default, PartialEq)]
struct Event {
    name: String,
    id: String,
    data: String,
}

impl Event {
    fn json(&self) -> Value {
        serde_json::from_str(&self.data).unwrap()
    }
}

fn parse(text: &str) -> Vec<Event> {
    let block = |block: &str| {
        let mut event = Event::default();
        for line in block.lines() {
            let (field, value) = line.split_once(": ").expect("a field");
            match field {
                "event" => event.name = value.into(),
                "id" => event.id = value.into(),
                "data" => event.data.push_str(value),
                other => panic!("unknown field {other}"),
            }
        }
        event
    };
    text.split("\n\n")
        .filter(|text| !text.is_empty())
        .map(block)
        .collect()
}

fn request(api: &Api, path: &str) -> reqwest::RequestBuilder {
    api.request(Method::GET, path)
        .header("accept", "text/event-stream")
}

/// Every event until the body ends.
async fn events(api: &Api, path: &str, last: Option<&str>) -> Vec<Event> {
    let mut request = request(api, path);
    if let Some(last) = last {
        request = request.header("last-event-id", last);
    }
    let reply = tokio::time::timeout(PATIENCE, Reply::of(request))
        .await
        .expect("an end")
        .expect(200);
    parse(std::str::from_utf8(&reply.body).unwrap())
}

fn done() -> Event {
    Event {
        data: "[DONE]".into(),
        ..Event::default()
    }
}

#[tokio::test]
async fn api_138_139_140_events_have_ids_and_a_clean_end() {
    let api = Api::new().await;
    let path = api.stream().await;
    api.append(&path, &["a"]).await;
    api.append(&path, &["b", "c"]).await;
    let request = request(&api, &format!("{path}?seq_num=0&count=3")).header("accept-encoding", "gzip, zstd");
    let reply = Reply::of(request).await.expect(200);
    assert_eq!(reply.header("content-type"), Some("text/event-stream"));
    assert_eq!(
        reply.header("cache-control"),
        Some("private, no-store, no-cache, no-transform")
    );
    assert_eq!(reply.header("x-accel-buffering"), Some("no"));
    assert_eq!(reply.header("content-encoding"), None);
    let events = parse(std::str::from_utf8(&reply.body).unwrap());
    let (last, batches) = events.split_last().unwrap();
    assert_eq!(*last, done());
    let mut count = 0;
    for batch in batches.iter().filter(|event| event.name == "batch") {
        let records = batch.json()["records"].as_array().unwrap().clone();
        count += records.len();
        let seq_num = records.last().unwrap()["seq_num"].as_u64().unwrap();
        assert_eq!(batch.id, format!("{seq_num},{count},{}", count * 9));
    }
    assert_eq!(count, 3);
}

#[tokio::test]
async fn api_138_a_returning_client_gets_the_rest() {
    let api = Api::new().await;
    let path = api.stream().await;
    api.append(&path, &["a", "b", "c", "d"]).await;
    let all = format!("{path}?seq_num=0&count=3");
    let rest = events(&api, &all, Some("0,1,9")).await;
    let bodies: Vec<_> = rest
        .iter()
        .filter(|event| event.name == "batch")
        .flat_map(|event| event.json()["records"].as_array().unwrap().clone())
        .map(|record| record["body"].clone())
        .collect();
    assert_eq!(bodies, ["b", "c"]);
    let last = rest.iter().rfind(|event| event.name == "batch").unwrap();
    assert_eq!(last.id, "2,3,27", "counted from the first request on");
    let max = u64::MAX;
    let unlimited = request(&api, &format!("{path}?seq_num=0")).header("last-event-id", format!("{max},1,9"));
    Reply::of(unlimited).await.expect(416);
}

/// It would give up for good after an error status.
#[tokio::test]
async fn an_event_source_gets_a_temporary_error_as_an_event() {
    let limits = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&limits, "[basins.'*']\nsessions = 1").unwrap();
    let node = TestNode::start(|it| {
        (it.limits, it.basin_domain) = (Some(limits.path().into()), Some("localhost".into()));
    });
    let api = Api::on(&node).await;
    let path = api.stream().await;
    let _first = request(&api, &path)
        .send()
        .await
        .unwrap()
        .error_for_status()
        .unwrap();
    Reply::of(request(&api, &path)).await.expect(429);
    let browser = api
        .client
        .get(format!("{}/v1{path}", node.url()))
        .header("host", format!("{}.localhost", api.basin))
        .header("accept", "text/event-stream");
    let text = browser
        .send()
        .await
        .unwrap()
        .error_for_status()
        .unwrap()
        .text()
        .await
        .unwrap();
    assert_eq!(parse(&text)[0].json()["code"], "rate_limited");
}

/// `EventSource` comes back three seconds after any end but this one.
#[tokio::test]
async fn api_138_a_client_that_has_all_it_asked_for_is_told_not_to_come_back() {
    let api = Api::new().await;
    let path = api.stream().await;
    let records: Vec<_> = [10, 20, 30, 40]
        .iter()
        .map(|timestamp| json!({"timestamp": timestamp, "body": "x"}))
        .collect();
    api.post(&path, json!({"records": records})).await.expect(200);
    let max = u64::MAX;
    for (limits, last) in [
        ("count=3", "2,3,27"),
        ("count=3", &format!("{max},{max},{max}")),
        ("bytes=27", "2,3,27"),
        // Two bytes are left, in which no record fits.
        ("bytes=29", "2,3,27"),
        ("until=25", "1,2,18"),
        ("until=25&wait=60", "1,2,18"),
    ] {
        let path = format!("{path}?seq_num=0&{limits}");
        let request = request(&api, &path).header("last-event-id", last);
        let reply = tokio::time::timeout(PATIENCE, Reply::of(request))
            .await
            .expect("an answer in time")
            .expect(204);
        assert!(reply.body.is_empty(), "{limits}");
    }
    let path = format!("{path}?seq_num=0&until=35");
    let rest = events(&api, &path, Some("1,2,18")).await;
    assert_eq!(rest[0].id, "2,3,27");
    assert_eq!(rest[1..], [done()]);
}

#[tokio::test]
async fn an_empty_id_is_that_of_a_client_that_has_seen_nothing() {
    let api = Api::new().await;
    let path = api.stream().await;
    api.append(&path, &["a", "b"]).await;
    let path = format!("{path}?seq_num=0&count=2");
    for id in ["", " "] {
        assert_eq!(
            events(&api, &path, Some(id)).await,
            events(&api, &path, None).await
        );
    }
}

/// Python's `splitlines`, by which clients cut events into lines, knows more line breaks than the format does.
#[tokio::test]
async fn text_of_users_never_breaks_a_line() {
    let api = Api::new().await;
    let path = api.stream().await;
    let breaks = "a\u{2028}b\u{2029}c\u{85}d\u{b}e\u{c}f\u{1c}g\u{1d}h\u{1e}i\r\nj";
    let record = json!({"headers": [[breaks, breaks]], "body": breaks});
    api.post(&path, json!({"records": [record]})).await.expect(200);
    let named = json!({"stream": breaks});
    api.post("/streams", named).await.expect(201);
    let path = format!("{path}?seq_num=0&count=1");
    let in_events = Reply::of(request(&api, &path)).await.expect(200);
    let text = std::str::from_utf8(&in_events.body).unwrap();
    assert_eq!(parse(text)[0].json()["records"][0], {
        let mut record = record.clone();
        record["seq_num"] = json!(0);
        record["timestamp"] = parse(text)[0].json()["records"][0]["timestamp"].clone();
        record
    });
    for reply in [
        in_events,
        api.get(&path).await.expect(200),
        api.get("/streams?prefix=a").await.expect(200),
    ] {
        let text = String::from_utf8(reply.body.to_vec()).unwrap();
        assert!(!text.contains(['\u{2028}', '\u{2029}', '\u{85}']), "{text:?}");
    }
}

#[tokio::test]
async fn api_138_malformed_ids_are_refused() {
    let api = Api::new().await;
    let path = api.stream().await;
    for id in ["1", "1,2", "1,2,x", "1,2,3,4", "-1,2,3"] {
        let request = request(&api, &path).header("last-event-id", id);
        Reply::of(request).await.expect_error(400, "bad_header");
    }
    let request = request(&api, &path).header("s2-format", "hex");
    Reply::of(request).await.expect_error(400, "bad_header");
}

#[tokio::test]
async fn api_129_130_pings_tell_the_tail_and_live_records_follow() {
    for api in [Api::new().await, Api::new().await.h2()] {
        let path = api.stream().await;
        let response = request(&api, &path).send().await.unwrap();
        let mut chunks = response.bytes_stream();
        let mut text = String::new();
        let mut next = async |until: &str| {
            while !text.contains(until) {
                let chunk = tokio::time::timeout(PATIENCE, chunks.next())
                    .await
                    .expect("in time");
                text.push_str(std::str::from_utf8(&chunk.unwrap().unwrap()).unwrap());
            }
            parse(&std::mem::take(&mut text))
        };
        let ping = &next("event: ping").await[0];
        assert_eq!(ping.json()["tail"], json!({"seq_num": 0, "timestamp": 0}));
        assert!(ping.json()["timestamp"].as_u64().unwrap() > 1_600_000_000_000);
        api.append(&path, &["live"]).await;
        let events = next("event: batch").await;
        let batch = events.iter().find(|event| event.name == "batch").unwrap();
        assert_eq!(batch.json()["records"][0]["body"], "live");
        assert_eq!(batch.json()["tail"]["seq_num"], 1);
        assert_eq!(batch.id, "0,1,12");
    }
}

#[tokio::test]
async fn api_082_events_follow_the_format() {
    let api = Api::new().await;
    let path = api.stream().await;
    api.append(&path, &["line\nbreak"]).await;
    let one = format!("{path}?seq_num=0&count=1");
    assert_eq!(
        events(&api, &one, None).await[0].json()["records"][0]["body"],
        "line\nbreak"
    );
    let request = request(&api, &one).header("s2-format", "base64");
    let reply = Reply::of(request).await.expect(200);
    let first = &parse(std::str::from_utf8(&reply.body).unwrap())[0];
    assert_eq!(first.json()["records"][0]["body"], "bGluZQpicmVhaw==");
}

#[tokio::test]
async fn a_browser_that_started_at_the_tail_misses_nothing_if_it_returns_before_its_first_record() {
    let api = Api::new().await;
    api.put("/streams/s", json!({})).await.expect(201);
    let link = api.post("/streams/s/read-links", Value::Null).await.json();
    let url = api.base.replace("/v1", link["path"].as_str().unwrap()) + "&wait=1";
    let read = async |last: &str| {
        let request = api.client.get(format!("{url}&lastEventId={last}"));
        let reply = Reply::of(request.header("accept", "text/event-stream")).await;
        parse(std::str::from_utf8(&reply.expect(200).body).unwrap())
    };
    for body in ["first", "second"] {
        let ping = read("").await.remove(0);
        api.append("/streams/s/records", &[body]).await;
        let batch = read(&ping.id).await.into_iter().find(|it| it.name == "batch");
        assert_eq!(batch.unwrap().json()["records"][0]["body"], body);
    }
}

#[tokio::test]
async fn followers_share_records_but_keep_their_own_ids_and_formats() {
    let api = Api::new().await;
    let path = api.stream().await;
    api.append(&path, &["a"]).await;
    let mut followers = Vec::new();
    for (api, start, format, body) in [
        (&api, 0, "raw", "b"),
        (&api.h2(), 1, "raw", "b"),
        (&api, 1, "base64", "Yg=="),
    ] {
        let request = request(api, &format!("{path}?seq_num={start}")).header("s2-format", format);
        let mut response = request.send().await.unwrap();
        events_through(&mut response, "event: ping").await;
        followers.push((response, start, body));
    }
    for seq_num in 1..4 {
        api.append(&path, &["b"]).await;
        for (response, start, body) in &mut followers {
            let events = parse(&events_through(response, "event: batch").await);
            let (batch, count) = (
                events.iter().find(|it| it.name == "batch").unwrap(),
                seq_num + 1 - *start,
            );
            assert_eq!(batch.id, format!("{seq_num},{count},{}", count * 9));
            assert_eq!(batch.json()["records"][0]["body"], *body);
        }
    }
}
