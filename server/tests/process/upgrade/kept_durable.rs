//! Streams of the Durable Streams protocol in kept data, from cluster version 4 on, a watch from version 5 on, and a
//! queue from version 6 on.

use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};

pub const BASIN: &str = "kept-durable";
const TEN_YEARS: &str = "315360000";

fn request(url: &str, method: Method, path: &str) -> RequestBuilder {
    let content_type = if matches!(path, "done" | "offset") {
        "text/plain"
    } else {
        "application/json"
    };
    let request = http_client::new().request(method, format!("{url}/b/{BASIN}/v1/stream/{path}"));
    request.header("content-type", content_type)
}

async fn send(request: RequestBuilder) -> Response {
    request.send().await.unwrap().error_for_status().unwrap()
}

pub async fn add(url: &str) {
    send(http_client::new().put(format!("{url}/v1/basins/{BASIN}"))).await;
    let put = |name| request(url, Method::PUT, name);
    send(put("chat").header("stream-ttl", TEN_YEARS)).await;
    for n in 0..3 {
        let append = request(url, Method::POST, "chat").header("producer-id", "writer");
        let append = append.header("producer-epoch", 1).header("producer-seq", n);
        let stored = send(append.body(format!(r#"{{"n":{n}}}"#))).await;
        if n == 1 {
            send(put("offset").body(stored.headers()["stream-next-offset"].as_bytes().to_vec())).await;
            send(
                put("branch")
                    .header("stream-forked-from", "/v1/stream/chat")
                    .body(r#""own""#),
            )
            .await;
        }
    }
    send(put("done").header("stream-closed", "true").body("the end")).await;
    let watch = json!({"stream": "inbox", "watch": {"prefix": "runs/"}, "config": {"retention_policy": {"infinite": {}}}});
    let create = http_client::new().post(format!("{url}/v1/streams"));
    send(create.header("s2-basin", BASIN).json(&watch)).await;
    send(put("runs/old").body("1")).await;

    post(url, "", json!({"stream": "jobs", "queue": {"prefix": "work/"}})).await;
    post(url, "", json!({"stream": "work/one"})).await;
    let records = ["first", "second", "third"].map(|body| json!({"body": body}));
    post(url, "/work%2Fone/records", json!({"records": records})).await;
    let job = claim(url).await;
    post(url, "/jobs/ack", json!({"lease": job["lease"], "next": 1})).await;
}

async fn post(url: &str, path: &str, body: Value) -> Response {
    let request = http_client::new().post(format!("{url}/v1/streams{path}"));
    send(request.header("s2-basin", BASIN).json(&body)).await
}

async fn claim(url: &str) -> Value {
    post(url, "/jobs/claim", json!({"wait": 55}))
        .await
        .json()
        .await
        .unwrap()
}

/// The queue delivers the records that were not acknowledged.
pub async fn assert_queue_continues(url: &str) {
    let job = claim(url).await;
    let records = job["records"].as_array().unwrap();
    assert_eq!(job["stream"], "work/one");
    assert_eq!(
        Vec::from_iter(records.iter().map(|it| &it["body"])),
        ["second", "third"]
    );
}

/// `offset` follows the second message of `chat`. By default it is read from the stream `offset`.
pub async fn assert_present(url: &str, offset: Option<String>) {
    let get = async |path: &str| send(request(url, Method::GET, path)).await;
    let offset = match offset {
        Some(offset) => offset.trim().to_owned(),
        None => get("offset").await.text().await.unwrap(),
    };
    for (name, last) in [("chat", r#"{"n":2}"#), ("branch", r#""own""#)] {
        assert_eq!(
            send(request(url, Method::HEAD, name)).await.headers()["stream-ttl"],
            TEN_YEARS
        );
        for (from, first) in [("-1", r#"{"n":0},{"n":1},"#), (&offset, "")] {
            let read = get(&format!("{name}?offset={from}")).await.text().await.unwrap();
            assert_eq!(read.replace(' ', ""), format!("[{first}{last}]"));
        }
    }
    let done = get("done").await;
    assert_eq!(done.headers()["stream-closed"], "true");
    assert_eq!(done.text().await.unwrap(), "the end");
}

/// The watch lists its old stream, and reports a new one.
pub async fn assert_watch_works(url: &str, new: &str) {
    let get = async |path: &str| {
        let get = http_client::new().get(format!("{url}/v1/streams/inbox/{path}"));
        send(get.header("s2-basin", BASIN))
            .await
            .json::<Value>()
            .await
            .unwrap()
    };
    let page = get("watched?prefix=runs/old").await;
    assert_eq!(page["streams"][0]["stream"], "runs/old");
    send(request(url, Method::PUT, new).body("1")).await;
    let events = format!("records?seq_num={}&wait=1", page["next_seq_num"]);
    eventually("the new stream is reported", async || {
        get(&events).await.to_string().contains(new)
    })
    .await;
}
