//! HTTP: JSON, protobuf, server-sent events and S2S.

use std::convert::Infallible;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt, stream};
use millrace_api::json::{self, AppendAck, ConditionFailed, TailResponse};
use millrace_api::proto::{self, AppendInput, Header, ReadBatch, SequencedRecord};
use millrace_api::s2s::{Compression, Frame};
use prost::Message;
use reqwest::{Body, Method, RequestBuilder};
use serde_json::{Value, json};

use super::call::{parse, provisioned};
use super::outcome::mapping;
use super::session::{Inputs, Replies};
use super::{Call, Caller, List, Refusal, Result, Transport};
use crate::http::support::{Reply, Session, frame, segment};

const PROTOBUF: &str = "application/protobuf";
const S2S: &str = "s2s/proto";
const RECORDS: &str = "/v1/streams/{stream}/records";

fn request(api: &Caller, method: Method, target: &str) -> Result<RequestBuilder> {
    let (options, connections) = (&api.options, &api.connections);
    // A gate needs a body to hold back.
    if options.writer.is_some()
        || options.gate.is_some() && matches!(method, Method::GET | Method::HEAD | Method::DELETE)
    {
        return Err(Refusal::Unsupported);
    }
    let target = target.replace("{basin}", &api.basin);
    let target = target.replace("{stream}", &segment(&api.stream));
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    api.note_request(method.as_str(), path);
    let link = options.link.as_ref().map(|link| format!("&link={link}"));
    let url = format!("{}{path}?{query}{}", connections.url, link.unwrap_or_default());
    let client = match api.transport {
        Transport::Protobuf | Transport::S2sHttp2 => &connections.http2,
        _ => &connections.http1,
    };
    let mut request = client.request(method, url.trim_end_matches('?'));
    for (name, value) in [
        ("s2-basin", Some(api.basin.clone())),
        ("s2-format", Some("base64".into())),
        (
            "authorization",
            api.token.as_ref().map(|it| format!("Bearer {it}")),
        ),
        ("s2-encryption-key", options.key.map(|key| STANDARD.encode(key))),
        ("s2-request-token", options.request_token.clone()),
        (
            "s2-stream-config",
            options.stream_config.as_ref().map(Value::to_string),
        ),
        ("millrace-import", options.import.clone()),
    ] {
        if let Some(value) = value {
            request = request.header(name, value);
        }
    }
    Ok(options
        .headers
        .iter()
        .fold(request, |request, (name, value)| request.header(*name, value)))
}

fn with_body(api: &Caller, request: RequestBuilder, content_type: &str, body: Vec<u8>) -> RequestBuilder {
    let body = match api.options.gate.clone() {
        None => Body::from(body),
        Some(gate) => Body::wrap_stream(stream::once(async move {
            gate.pass().await;
            Ok::<_, Infallible>(body)
        })),
    };
    request.header("content-type", content_type).body(body)
}

/// Server-sent events have no status.
fn refusal(status: Option<u16>, body: &[u8]) -> Refusal {
    let body: Value = serde_json::from_slice(body).expect("an error in JSON");
    let has_location = body["code"] == "resource_already_exists" && body["location"].is_string();
    let optional = usize::from(has_location) + usize::from(body["reason"].is_string());
    let members = body.as_object().expect("an object").len() - optional;
    assert_eq!(
        members,
        if matches!(status, Some(412 | 416)) { 1 } else { 2 },
        "{body}"
    );
    match status {
        Some(412) => match parse(&body) {
            ConditionFailed::SeqNumMismatch(next) => Refusal::SeqNumMismatch(next),
            ConditionFailed::FencingTokenMismatch(token) => Refusal::FencingTokenMismatch(token.to_string()),
        },
        Some(416) => Refusal::PastTail(parse::<TailResponse>(&body).tail),
        _ => {
            let (code, message): (String, String) = (parse(&body["code"]), parse(&body["message"]));
            let expected = mapping(&code, &message).http;
            assert_eq!(status.unwrap_or(expected), expected, "{body}");
            Refusal::Code(code, message)
        }
    }
}

fn refused(reply: Reply) -> Refusal {
    assert_eq!(
        reply.header("content-type"),
        Some("application/json"),
        "{reply:?}"
    );
    refusal(Some(reply.status.as_u16()), &reply.body)
}

async fn send(request: RequestBuilder) -> Result<Reply> {
    let reply = Reply::of(request).await;
    if reply.status.is_success() {
        Ok(reply)
    } else {
        Err(refused(reply))
    }
}

pub async fn call(api: &Caller, call: Call) -> Result<Value> {
    let get = |target: &str| (Method::GET, target.to_owned(), Value::Null);
    let delete = |target: &str| (Method::DELETE, target.to_owned(), Value::Null);
    let post = |target: &str, body| (Method::POST, target.to_owned(), body);
    let list = |path: &str, List(prefix, after, limit): List| {
        let (prefix, after) = (segment(&prefix), segment(&after));
        get(&format!(
            "/v1/{path}?prefix={prefix}&start_after={after}&limit={limit}"
        ))
    };
    let usage = |set: &str, period: std::ops::Range<u32>| {
        get(&format!(
            "/v1/metrics{set}&start={}&end={}",
            period.start, period.end
        ))
    };
    let (basin, stream, lease) = ("/v1/basins/{basin}", "/v1/streams/{stream}", &api.options.lease);
    let (method, target, body) = match call.clone() {
        Call::ListBasins(page) => list("basins", page),
        Call::CreateBasin(config) => post("/v1/basins", json!({"basin": api.basin, "config": config})),
        Call::EnsureBasin(config) => (Method::PUT, basin.into(), json!({"config": config})),
        Call::GetBasin => get(basin),
        Call::ReconfigureBasin(change) => (Method::PATCH, basin.into(), change),
        Call::DeleteBasin => delete(basin),
        Call::ListStreams(page) => list("streams", page),
        Call::CreateStream(config) => post("/v1/streams", json!({"stream": api.stream, "config": config})),
        Call::EnsureStream(config) => (Method::PUT, stream.into(), config),
        Call::GetStream => get(stream),
        Call::ReconfigureStream(change) => (Method::PATCH, stream.into(), change),
        Call::DeleteStream => delete(stream),
        Call::CheckTail => get(&format!("{RECORDS}/tail")),
        Call::CreateWatch(prefix) => post(
            "/v1/streams",
            json!({"stream": api.stream, "watch": {"prefix": prefix}}),
        ),
        Call::ListWatched => get("/v1/streams/{stream}/watched"),
        Call::ListQueued => get("/v1/streams/{stream}/watched?limit=2"),
        Call::CreateQueue(prefix) => post(
            "/v1/streams",
            json!({"stream": api.stream, "queue": {"prefix": prefix}}),
        ),
        Call::Claim => post("/v1/streams/{stream}/claim", json!({"lease_secs": 3000})),
        Call::Ack => post("/v1/streams/{stream}/ack", json!({"lease": lease, "next": 1})),
        Call::Extend => post(
            "/v1/streams/{stream}/extend",
            json!({"lease": lease, "lease_secs": 3600}),
        ),
        Call::Fail => post(
            "/v1/streams/{stream}/fail",
            json!({"lease": lease, "error": "no"}),
        ),
        Call::Seek => {
            let streams = [json!({"stream": format!("{}-source", api.stream), "next": 1})];
            post("/v1/streams/{stream}/seek", json!({"streams": streams}))
        }
        Call::CreateLink => post("/v1/streams/{stream}/read-links", json!({})),
        Call::ListTokens(page) => list("access-tokens", page),
        Call::IssueToken(token) => post("/v1/access-tokens", token),
        Call::RevokeToken(id) => delete(&format!("/v1/access-tokens/{}", segment(&id))),
        Call::RevokeTokenTree(id) => delete(&format!("/v1/access-tokens/{}?cascade=true", segment(&id))),
        Call::ListLocations => get("/v1/locations"),
        Call::GetLocation => get("/v1/locations/default"),
        Call::SetLocation(name) => (Method::PUT, "/v1/locations/default".into(), json!(name)),
        Call::AccountUsage(period) => usage("?set=active-basins", period),
        Call::BasinUsage(period) => usage("/{basin}?set=storage", period),
        Call::StreamUsage(period) => usage("/{basin}/{stream}?set=storage", period),
        Call::Http(method, path, body) => (method, path.into(), body),
    };
    let mut request = request(api, method, &target)?;
    if !body.is_null() {
        request = with_body(api, request, "application/json", body.to_string().into());
    }
    let reply = send(request).await?;
    let outcome = reply.header("s2-provision-result").map(str::to_owned);
    let status = match call {
        Call::Http(..) => return Ok(serde_json::from_slice(&reply.body).unwrap_or_default()),
        // As in S2, a replayed creation is 201 for a stream and 200 for a basin.
        Call::CreateStream(_)
        | Call::CreateWatch(_)
        | Call::CreateQueue(_)
        | Call::CreateLink
        | Call::IssueToken(_) => 201,
        _ if outcome.as_deref() == Some("created") => 201,
        Call::DeleteBasin | Call::DeleteStream => 202,
        Call::RevokeToken(_) | Call::Ack | Call::Extend | Call::Fail => 204,
        _ => 200,
    };
    let reply = reply.expect(status);
    if status > 201 {
        assert_eq!(reply.body, "");
        return Ok(Value::Null);
    }
    let body = reply.json();
    let page = |items: &str| json!({"items": body[items], "has_more": body["has_more"]});
    Ok(match (call, outcome) {
        (Call::ListBasins(_), _) => page("basins"),
        (Call::ListStreams(_), _) => page("streams"),
        (Call::ListTokens(_), _) => page("access_tokens"),
        (_, Some(outcome)) => provisioned(&outcome, body),
        _ => body,
    })
}

/// A request of the Durable Streams protocol: method, query, headers and body. A header may contain `{stream}`.
#[derive(Clone)]
pub struct Durable(
    pub Method,
    pub &'static str,
    pub &'static [(&'static str, &'static str)],
    pub &'static str,
);

/// Returns the response's headers and the beginning of its body.
pub async fn durable(api: &Caller, Durable(method, query, headers, body): &Durable) -> Result<String> {
    let mut request = request(
        api,
        method.clone(),
        &format!("/b/{{basin}}/v1/stream/{{stream}}?{query}"),
    )?;
    for (name, value) in *headers {
        request = request.header(*name, value.replace("{stream}", &api.stream));
    }
    if matches!(*method, Method::PUT | Method::POST) {
        request = with_body(api, request, "application/octet-stream", body.as_bytes().into());
    }
    let mut response = request.send().await.unwrap();
    if response.status().is_success() {
        let first = response.chunk().await.unwrap();
        return Ok(format!("{:?} {first:?}", response.headers()));
    }
    let reply = Reply::from_response(response).await;
    if method != Method::HEAD {
        // The protocol has its own statuses.
        return Err(refusal(None, &reply.body));
    }
    let mut codes = ["authn", "permission_denied", "hot_server"].into_iter();
    let code = codes.find(|code| reply.status == mapping(code, "no body").http);
    Err(Refusal::Code(
        code.unwrap_or(reply.status.as_str()).into(),
        String::new(),
    ))
}

pub async fn append(api: &Caller, input: AppendInput) -> Result<AppendAck> {
    let request = request(api, Method::POST, RECORDS)?;
    if api.transport == Transport::Protobuf {
        let request = with_body(api, request, PROTOBUF, input.encode_to_vec());
        return Ok(protobuf::<proto::AppendAck>(request).await?.into());
    }
    let record = |record: &proto::AppendRecord| {
        let header = |it: &Header| [STANDARD.encode(&it.name), STANDARD.encode(&it.value)];
        let headers: Vec<_> = record.headers.iter().map(header).collect();
        json!({"timestamp": record.timestamp, "headers": headers, "body": STANDARD.encode(&record.body)})
    };
    let records: Vec<_> = input.records.iter().map(record).collect();
    let body = json!({
        "records": records, "match_seq_num": input.match_seq_num, "fencing_token": input.fencing_token,
    });
    let reply = send(with_body(
        api,
        request,
        "application/json",
        body.to_string().into(),
    ))
    .await?;
    Ok(parse(&reply.expect(200).json()))
}

async fn protobuf<M: Message + Default>(request: RequestBuilder) -> Result<M> {
    let reply = send(request.header("accept", PROTOBUF)).await?.expect(200);
    assert_eq!(reply.header("content-type"), Some(PROTOBUF));
    Ok(decode_exactly(reply.body))
}

/// The server writes batches by hand, and must write the bytes that a generated encoder does.
pub(super) fn decode_exactly<M: Message + Default>(bytes: Bytes) -> M {
    let message = M::decode(bytes.clone()).expect("a message");
    assert!(message.encode_to_vec() == bytes, "not the canonical encoding");
    message
}

fn from_json(batch: &Value) -> ReadBatch {
    let batch: json::ReadBatch = parse(batch);
    let bytes = |text: String| Bytes::from(STANDARD.decode(text).expect("base64"));
    let header = |(name, value)| Header {
        name: bytes(name),
        value: bytes(value),
    };
    let record = |record: json::SequencedRecord| SequencedRecord {
        seq_num: record.seq_num,
        timestamp: record.timestamp,
        headers: record.headers.into_iter().map(header).collect(),
        body: bytes(record.body),
    };
    ReadBatch {
        records: batch.records.into_iter().map(record).collect(),
        tail: batch.tail.map(Into::into),
    }
}

pub async fn read(api: &Caller, query: &str) -> Result<ReadBatch> {
    let request = request(api, Method::GET, &format!("{RECORDS}?{query}"))?;
    if api.transport == Transport::Protobuf {
        return protobuf(request).await;
    }
    Ok(from_json(&send(request).await?.expect(200).json()))
}

fn check_session_headers(headers: &reqwest::header::HeaderMap, content_type: &str) {
    assert_eq!(headers["content-type"], content_type);
    assert_eq!(
        headers["cache-control"],
        "private, no-store, no-cache, no-transform"
    );
    assert_eq!(headers["x-accel-buffering"], "no");
}

async fn s2s<M: Message + Default + 'static>(request: RequestBuilder) -> Result<Replies<M>> {
    let session = Session::open(request.header("content-type", S2S), None).await;
    let session = session.map_err(refused)?;
    check_session_headers(&session.headers, S2S);
    let replies = stream::unfold(session, |mut session| async move {
        let reply = match session.next().await? {
            Frame::Message(message) => Ok(decode_exactly(message)),
            Frame::Terminal { status, body } => {
                assert_eq!(session.next().await, None, "a terminal frame is the last");
                Err(refusal(Some(status), &body))
            }
        };
        Some((reply, session))
    });
    Ok(replies.boxed_local())
}

pub async fn append_session(api: &Caller, inputs: Inputs) -> Result<Replies<AppendAck>> {
    if api.options.gate.is_some() {
        return Err(Refusal::Unsupported);
    }
    let frames = inputs.map(|input| Ok::<_, Infallible>(frame(&input, Compression::None)));
    let request = request(api, Method::POST, RECORDS)?.body(Body::wrap_stream(frames));
    let acks = s2s::<proto::AppendAck>(request).await?;
    Ok(acks.map(|ack| ack.map(Into::into)).boxed_local())
}

pub async fn read_session(api: &Caller, query: &str) -> Result<Replies<ReadBatch>> {
    let request = request(api, Method::GET, &format!("{RECORDS}?{query}"))?;
    if api.transport != Transport::Sse {
        return s2s(request).await;
    }
    let response = request
        .header("accept", "text/event-stream")
        .send()
        .await
        .unwrap();
    if response.status() != 200 {
        return Err(refused(Reply::from_response(response).await));
    }
    check_session_headers(response.headers(), "text/event-stream");
    let events = stream::unfold(
        (response, Vec::new()),
        |(mut response, mut received)| async move {
            let end = loop {
                match memchr::memmem::find(&received, b"\n\n") {
                    Some(end) => break end + 2,
                    None => {
                        received.extend_from_slice(&response.chunk().await.unwrap().expect("a last event"));
                    }
                }
            };
            let rest = received.split_off(end);
            let event = String::from_utf8(received).unwrap();
            let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name));
            let reply = match (field("event: "), field("data: ").expect("data")) {
                (None, "[DONE]") => return None,
                (Some("batch"), data) => Ok(from_json(&data.parse().unwrap())),
                (Some("ping"), data) => {
                    let ping: Value = data.parse().unwrap();
                    Ok(from_json(&json!({"records": [], "tail": ping["tail"]})))
                }
                (Some("error"), data) => {
                    assert!(
                        rest.is_empty() && response.chunk().await.unwrap().is_none(),
                        "an error is the last event"
                    );
                    Err(refusal(None, data.as_bytes()))
                }
                _ => panic!("unexpected event {event:?}"),
            };
            Some((reply, (response, rest)))
        },
    );
    Ok(events.boxed_local())
}
