//! Every parser of client input, on adversarial input at its size limit and at a tenth of it.
//!
//! The node and its client run on the test's one thread, so the cost includes all that is done with a request until it is
//! answered.

use std::hint::black_box;
use std::io::Write;

use bytes::Bytes;
use millrace_api::limits::{HTTP_BODY_MAX, HTTP_JSON_APPEND_MAX};
use millrace_api::printable::MESSAGE_LEN_MAX;
use millrace_api::s2s::FrameDecoder;
use millrace_server_base::env::Env;
use millrace_server_node::config::AuthMode;
use millrace_testkit::http_client;
use millrace_testkit::linear::{assert_linear, cost};
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::cell::{Running, settings};

/// The limits, less room for what surrounds the repeated part.
const BODY: usize = HTTP_BODY_MAX - 256;
const JSON_APPEND: usize = HTTP_JSON_APPEND_MAX - 256;
const HEAD: usize = 63 * 1024;
const SMALL_MESSAGE: usize = 16 * 1024 - 256;

const BASIN: &str = "linear-basin";
const APPEND: &str = "POST /v1/streams/s/records";
const READ: &str = "GET /v1/streams/s/records?seq_num=0&count=1";
const ISSUE: &str = "POST /v1/access-tokens";

/// A node that requires tokens, with one record in the stream `s`.
struct Rig {
    url: String,
    http1: Client,
    http2: Client,
    node: Running,
    runtime: Runtime,
    _dir: tempfile::TempDir,
}

impl Rig {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(dir.path(), |settings| {
            settings.auth = Some(AuthMode::Tokens);
            settings.basin_domain = Some("b.example.test".into());
        });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let node = runtime
            .block_on(Running::launch(settings, Env::system()))
            .unwrap();
        let root = std::fs::read_to_string(dir.path().join("root-token")).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(
            "authorization",
            format!("Bearer {}", root.trim()).parse().unwrap(),
        );
        headers.insert("s2-basin", HeaderValue::from_static(BASIN));
        headers.insert("content-type", HeaderValue::from_static("application/json"));
        let client = || http_client::builder().default_headers(headers.clone());
        let rig = Self {
            url: format!("http://{}", node.http),
            http1: client().http1_only().build().unwrap(),
            http2: client()
                .http2_prior_knowledge()
                .http2_max_header_list_size(128 * 1024)
                .build()
                .unwrap(),
            node,
            runtime,
            _dir: dir,
        };
        let basin = json!({"basin": BASIN, "config": {"create_stream_on_append": true}});
        assert_eq!(
            rig.send(rig.request(&rig.http1, "POST /v1/basins").json(&basin)),
            201
        );
        let record = json!({"records": [{"body": "x"}]});
        assert_eq!(rig.send(rig.request(&rig.http1, APPEND).json(&record)), 200);
        rig
    }

    /// `route` is a method and a path.
    fn request(&self, client: &Client, route: &str) -> RequestBuilder {
        let (method, path) = route.split_once(' ').unwrap();
        client.request(method.parse().unwrap(), format!("{}{path}", self.url))
    }

    /// The status of the response. The input must have reached its parser, and an error may quote only a part of it.
    fn send(&self, request: RequestBuilder) -> u16 {
        self.runtime.block_on(async {
            let response = request.send().await.unwrap();
            let status = response.status().as_u16();
            let refusal = format!("{:?}", response.headers().get("grpc-message"));
            let body = response.bytes().await.unwrap();
            let error: Value = serde_json::from_slice(&body).unwrap_or_default();
            let message = error["message"].as_str().unwrap_or_default();
            assert!(message.len() <= MESSAGE_LEN_MAX && refusal.len() <= 4 * MESSAGE_LEN_MAX);
            assert!(
                status < 500 && ![405, 414, 431].contains(&status),
                "{status} {message}"
            );
            assert!(
                !String::from_utf8_lossy(&body).contains("exceeds the limit"),
                "{body:?}"
            );
            assert!(!refusal.contains("large"), "{refusal}");
            status
        })
    }

    fn body(
        &self,
        name: &str,
        route: &str,
        headers: &[(&str, &str)],
        limit: usize,
        body: impl Fn(usize) -> Vec<u8>,
    ) {
        let is_grpc = route.contains("millrace.v1");
        let client = if is_grpc { &self.http2 } else { &self.http1 };
        let input = |len| Bytes::from(body(len));
        assert_linear(&format!("{route}: {name}"), limit, input, |body| {
            let request = self.request(client, route).body(body.clone());
            let status = self.send(
                headers
                    .iter()
                    .fold(request, |request, (name, value)| request.header(*name, *value)),
            );
            assert!(![401, 403, 404].contains(&status), "{route}: {status}");
        });
    }

    /// A JSON body in which the part between the two `|` is repeated.
    fn json(&self, route: &str, limit: usize, shape: &str) {
        self.body(shape, route, &[], limit, |len| expand(shape, len).into_bytes());
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.node.begin_stop();
        self.runtime.block_on(self.node.ended());
    }
}

/// `before|part|after`, with `len` bytes of parts.
fn expand(shape: &str, len: usize) -> String {
    let [before, part, after] = shape.split('|').collect::<Vec<_>>()[..] else {
        panic!("{shape} does not have three parts");
    };
    [before, &part.repeat(len / part.len()), after].concat()
}

fn repeated(part: &[u8], len: usize) -> Vec<u8> {
    part.repeat(len / part.len())
}

/// A length-delimited protobuf field.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    let mut out = vec![(number << 3) | 2];
    prost::encoding::encode_varint(value.len() as u64, &mut out);
    out.extend_from_slice(value);
    out
}

fn grpc_frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

fn s2s_frame(flags: u8, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32 + 1).to_be_bytes()[1..], &[flags], body].concat()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Gzip of nothing, in deflate blocks of ten bits each.
fn empty_blocks(len: usize) -> Vec<u8> {
    let head = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
    let last_block_and_trailer = [3, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    [
        &head[..],
        &repeated(&[0x02, 0x08, 0x20, 0x80, 0x00], len),
        &last_block_and_trailer,
    ]
    .concat()
}

/// A name, and what makes about so many bytes of input.
type Shape = (&'static str, fn(usize) -> Vec<u8>);

/// Protobuf `AppendInput` messages.
const INPUTS: [Shape; 7] = [
    ("empty records", |len| repeated(b"\x0a\x00", len)),
    ("empty headers", |len| field(1, &repeated(b"\x12\x00", len))),
    ("smallest valid headers", |len| {
        field(1, &repeated(b"\x12\x03\x0a\x01a", len / 4 * 3))
    }),
    ("headers to rewrite", |len| {
        field(1, &repeated(b"\x12\x05\x12\x00\x0a\x01a", len))
    }),
    ("repeated bodies", |len| field(1, &repeated(b"\x1a\x01a", len))),
    ("repeated fencing tokens", |len| repeated(b"\x1a\x01a", len)),
    ("nested groups", |len| {
        repeated(&[[0x7b_u8; 90], [0x7c; 90]].concat(), len)
    }),
];

#[test]
#[should_panic(expected = "is not linear")]
fn a_quadratic_parser_fails_the_check() {
    let list = |len| expand("|read,|", len) + &expand("|trim,|", len);
    assert_linear("quadratic", 10_000, list, |text| {
        let mut seen = Vec::new();
        for item in text.split(',') {
            black_box(seen.contains(&item));
            seen.push(item);
        }
    });
}

#[test]
fn json_of_every_route() {
    let rig = Rig::start();
    for route in [
        "POST /v1/basins",
        "PUT /v1/basins/other-basin",
        "PATCH /v1/basins/linear-basin",
        "POST /v1/streams",
        "PUT /v1/streams/other",
        "PATCH /v1/streams/s",
        "PUT /v1/locations/default",
        ISSUE,
        APPEND,
    ] {
        for shape in [r#"{|"unknown":0,|"last":0}"#, r#"{"unknown":|[|"#, r#""|a|""#] {
            rig.json(route, BODY, shape);
        }
    }
}

#[test]
fn json_names_scopes_and_times() {
    let rig = Rig::start();
    for (route, shape) in [
        ("POST /v1/basins", r#"{"basin":"|a|"}"#),
        ("POST /v1/basins", r#"{"basin":"other-basin","location":"|a|"}"#),
        ("POST /v1/streams", r#"{"stream":"|\ud83d|"}"#),
        ("PATCH /v1/streams/s", r#"{"storage_class":"|é|"}"#),
        ("PATCH /v1/streams/s", r#"{"timestamping":{"mode":"|\n|"}}"#),
        ("PATCH /v1/streams/s", r#"{"retention_policy":{"age":|9|}}"#),
        (ISSUE, r#"{"id":"x","scope":{"ops":["| at line 1|"]}}"#),
        (
            ISSUE,
            r#"{"id":"x","scope":{"ops":["read"],"basins":{"prefix":"|\u007f|"}}}"#,
        ),
        (
            ISSUE,
            r#"{"id":"x","scope":{"ops":["read"],"streams":{"exact":"|a|"}}}"#,
        ),
        (
            ISSUE,
            r#"{"id":"x","scope":{},"expires_at":"2099-01-01T00:00:00.|0|Z"}"#,
        ),
    ] {
        rig.json(route, BODY, shape);
    }
    rig.body("two operations", ISSUE, &[], BODY, |len| {
        let reads = expand(r#"{"id":"x","scope":{"ops":[|"read",|"#, len / 2);
        (reads + &expand(r#"|"trim",|"read"]}}"#, len / 2)).into_bytes()
    });
}

#[test]
fn json_appends() {
    let rig = Rig::start();
    for shape in [
        r#"{"records":[|{},|{}]}"#,
        r#"{"records":[{"headers":[|["a",""],|["a",""]]}]}"#,
        r#"{"records":[{"body":"|\ud83d|"}]}"#,
        r#"{"records":[{}],"fencing_token":"|a|"}"#,
    ] {
        rig.json(APPEND, JSON_APPEND, shape);
    }
    rig.body("base64", APPEND, &[("s2-format", "base64")], JSON_APPEND, |len| {
        expand(r#"{"records":[{"body":"|AAAA|!"}]}"#, len).into_bytes()
    });
}

#[test]
fn protobuf_appends() {
    let rig = Rig::start();
    for (name, input) in INPUTS {
        rig.body(
            name,
            APPEND,
            &[("content-type", "application/protobuf")],
            BODY,
            input,
        );
    }
}

#[test]
fn s2s_frames() {
    let rig = Rig::start();
    for (name, input) in INPUTS {
        rig.body(name, APPEND, &[("content-type", "s2s/proto")], BODY, |len| {
            s2s_frame(0, &input(len))
        });
    }
    let frame = |len| Bytes::from(s2s_frame(0, &vec![0; len]));
    assert_linear("a frame in small pieces", BODY, frame, |frame| {
        let mut decoder = FrameDecoder::new();
        for piece in frame.chunks(16) {
            decoder.decode(&mut frame.slice_ref(piece)).unwrap();
        }
        decoder.finish().unwrap();
    });
}

#[test]
fn grpc_messages() {
    let rig = Rig::start();
    let grpc = [("content-type", "application/grpc")];
    let names = [field(1, BASIN.as_bytes()), field(2, b"s")].concat();
    let append = "POST /millrace.v1.StreamService/Append";
    for (name, input) in INPUTS {
        rig.body(name, append, &grpc, BODY, |len| {
            grpc_frame(&[names.clone(), field(3, &input(len))].concat())
        });
    }
    rig.body("repeated names", append, &grpc, BODY, |len| {
        grpc_frame(&repeated(&names, len))
    });
    let session = "POST /millrace.v1.StreamService/AppendSession";
    rig.body("merged openings", session, &grpc, BODY, |len| {
        grpc_frame(&repeated(&field(1, &names), len))
    });
    for route in [
        "POST /millrace.v1.StreamService/CheckTail",
        "POST /millrace.v1.BasinService/CreateStream",
    ] {
        rig.body("repeated names", route, &grpc, SMALL_MESSAGE, |len| {
            grpc_frame(&repeated(&names, len))
        });
    }
    let issue = "POST /millrace.v1.AccountService/IssueAccessToken";
    let token = |scope: &[u8]| grpc_frame(&field(1, &[field(1, b"x"), field(4, scope)].concat()));
    rig.body("two operations", issue, &grpc, SMALL_MESSAGE, |len| {
        token(
            &[b"read", b"trim"]
                .map(|op| repeated(&field(5, op), len / 2))
                .concat(),
        )
    });
    rig.body("a long operation", issue, &grpc, SMALL_MESSAGE, |len| {
        token(&field(5, &vec![0x7f; len]))
    });
}

#[test]
fn compressed_bodies_and_frames() {
    let rig = Rig::start();
    let gzipped: [Shape; 3] = [
        ("zeros", |len| gzip(&vec![0; len])),
        ("empty members", |len| repeated(&gzip(b""), len)),
        ("empty blocks", empty_blocks),
    ];
    let zstd: [Shape; 3] = [
        ("zeros", |len| zstd::bulk::compress(&vec![0; len], 1).unwrap()),
        ("empty frames", |len| {
            repeated(&zstd::bulk::compress(b"", 1).unwrap(), len)
        }),
        ("skippable frames", |len| {
            repeated(b"\x50\x2a\x4d\x18\0\0\0\0", len)
        }),
    ];
    for (coding, flags, shapes) in [("gzip", 0x40, gzipped), ("zstd", 0x20, zstd)] {
        for (name, input) in shapes {
            let name = format!("{coding} of {name}");
            rig.body(&name, APPEND, &[("content-encoding", coding)], JSON_APPEND, input);
            rig.body(&name, APPEND, &[("content-type", "s2s/proto")], BODY, |len| {
                s2s_frame(flags, &input(len))
            });
        }
    }
}

/// Linear is not enough if each byte costs microseconds.
#[test]
fn empty_gzip_blocks_cost_little_more_than_ordinary_data() {
    let least_cost = |body: Vec<u8>| {
        let frame = Bytes::from(s2s_frame(0x40, &body));
        let decode = || drop(FrameDecoder::new().decode(&mut frame.clone()).unwrap());
        (0..3).map(|_| cost(decode)).min().unwrap()
    };
    let numbers = (0..100_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string());
    let ordinary = gzip(numbers.collect::<String>().as_bytes());
    let empty = least_cost(empty_blocks(ordinary.len()));
    let ordinary = least_cost(ordinary);
    assert!(empty < 30 * ordinary, "{empty:?} against {ordinary:?}");
}

#[test]
fn headers() {
    let rig = Rig::start();
    for (route, name, shape) in [
        (READ, "accept", "|a/b,|application/json"),
        (READ, "accept", "application/json|;q=1|"),
        ("GET /metrics", "accept", "|text/plain,|"),
        (READ, "accept-encoding", "|gzip;q=0,|identity"),
        (READ, "authorization", "Bearer |a|"),
        (READ, "content-type", "application/json|;|"),
        (READ, "origin", "https://|a.|example"),
        (READ, "s2-basin", "|a|"),
        (READ, "s2-encryption-key", "|A|"),
        (READ, "s2-format", "|a|"),
        (READ, "s2-stream-config", r#"{"unknown":[|0,|0]}"#),
        (READ, "traceparent", "01|-0|"),
        (APPEND, "content-encoding", "|gzip,|"),
        ("POST /v1/streams", "s2-request-token", "|a|"),
        ("OPTIONS /v1/basins", "access-control-request-headers", "|a,|a"),
    ] {
        for client in [&rig.http1, &rig.http2] {
            assert_linear(
                &format!("{name}: {shape}"),
                HEAD,
                |len| expand(shape, len),
                |value| {
                    rig.send(rig.request(client, route).header(name, value));
                },
            );
        }
    }
    for (protocol, name, shape) in [
        (("accept", "text/event-stream"), "last-event-id", "|0|,0,0,"),
        (("content-type", "s2s/proto"), "accept-encoding", "|gzip;q=0,|"),
        (("accept", "*/*"), "host", "|a.|b.example.test"),
    ] {
        assert_linear(
            &format!("{name}: {shape}"),
            HEAD,
            |len| expand(shape, len),
            |value| {
                rig.send(
                    rig.request(&rig.http1, READ)
                        .header(protocol.0, protocol.1)
                        .header(name, value),
                );
            },
        );
    }
}

#[test]
fn paths_and_queries() {
    let rig = Rig::start();
    for shape in [
        "GET /v1/basins/|%61|",
        "GET /v1/streams/|%2F|/records/tail",
        "DELETE /v1/access-tokens/|%ff|",
        "GET /v1/metrics/linear-basin/|a|?set=storage",
        "GET /v1|/a|",
        "GET /v1/basins?prefix=|%7f|",
        "GET /v1/streams?|a=1&|",
        "GET /v1/access-tokens?start_after=|+|",
        "GET /v1/streams/s/records?count=1&seq_num=|0|",
        "GET /v1/streams/s/records?seq_num=0&count=1|&|",
        "GET /v1/metrics?set=|a|",
    ] {
        assert_linear(
            shape,
            HEAD,
            |len| expand(shape, len),
            |route| {
                rig.send(rig.request(&rig.http1, route));
            },
        );
    }
}
