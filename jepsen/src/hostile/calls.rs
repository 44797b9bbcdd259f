//! What misbehaving clients ask for, in each protocol. All of it is in the basin of their own team.

use bytes::Bytes;
use millrace_api::grpc::{
    AppendRequest, AppendSessionInput, AppendSessionRequest, OpenAppendSession, ReadRequest,
    append_session_request, read_request,
};
use millrace_api::limits::S2S_BODY_DECOMPRESSED_MAX;
use millrace_api::proto::{AppendInput, AppendRecord, Header};
use millrace_api::s2s::{Compression, Reconnect, encode_message};
use prost::Message;
use serde_json::json;

use super::request::Request;

pub(super) const BASIN: &str = "hostile-team";
/// A stream of [`LARGE_RECORDS`] records of [`LARGE_LEN`] bytes.
pub(super) const LARGE: &str = "large";
pub(super) const LARGE_RECORDS: usize = 8;
pub(super) const LARGE_LEN: usize = 1_000_000;
/// A stream with one small record.
pub(super) const QUIET: &str = "quiet";
/// The stream that appends go to.
pub(super) const SINK: &str = "sink";
/// A watch of [`SINK`].
pub(super) const WATCH: &str = "watch";
/// A queue without work.
pub(super) const QUEUE: &str = "queue";

pub(super) const JSON: &str = "application/json";
const S2S: &str = "s2s/proto";
/// A `match_seq_num` that never matches. Large appends are received, parsed and admitted, but fill no disk.
const NEVER: u64 = 1 << 50;

/// A way to read records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Read {
    Json,
    Sse,
    S2s,
    Grpc,
    GrpcSession,
}

/// A way to append records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Append {
    Json,
    S2s,
    Grpc,
    GrpcSession,
}

/// What a read asks for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Wanted {
    /// More than the buffers of a connection hold.
    Backlog,
    /// One small record.
    Record,
    /// A record that never comes.
    Nothing,
}

impl Read {
    pub fn is_session(self) -> bool {
        !matches!(self, Self::Json | Self::Grpc)
    }

    pub fn of(self, wanted: Wanted) -> Request {
        let (stream, seq_num, count, wait) = match wanted {
            Wanted::Backlog => (LARGE, 0, None, None),
            Wanted::Record => (QUIET, 0, Some(1), None),
            Wanted::Nothing => (QUIET, 1, None, Some(3600_u64)),
        };
        let mut path = format!("{}?seq_num={seq_num}", records(stream));
        path.extend(count.map(|count| format!("&count={count}")));
        path.extend(wait.map(|wait| format!("&wait={wait}")));
        let http = Request::get(path).header("s2-basin", BASIN);
        let message = grpc_frame(&ReadRequest {
            basin: BASIN.into(),
            stream: stream.into(),
            start: Some(read_request::Start::SeqNum(seq_num)),
            count,
            wait_ms: wait.map(|seconds| seconds * 1000),
            ..ReadRequest::default()
        });
        match self {
            Self::Json => http,
            Self::Sse => http.header("accept", "text/event-stream"),
            Self::S2s => http.header("content-type", S2S),
            Self::Grpc => grpc("Read", message),
            Self::GrpcSession => grpc("ReadSession", message),
        }
    }
}

impl Append {
    /// One record of [`LARGE_LEN`] bytes.
    pub fn large(self) -> Request {
        let body = "x".repeat(LARGE_LEN);
        let json = format!(r#"{{"match_seq_num":{NEVER},"records":[{{"body":"{body}"}}]}}"#);
        self.of(json, input(body, Vec::new(), Some(NEVER)))
    }

    /// One record with a very long list of headers.
    pub fn long_list(self) -> Request {
        const HEADERS: usize = 100_000;
        let list = vec![r#"["a","b"]"#; HEADERS].join(",");
        let json = format!(r#"{{"match_seq_num":{NEVER},"records":[{{"headers":[{list}]}}]}}"#);
        let header = Header {
            name: "a".into(),
            value: "b".into(),
        };
        self.of(json, input(String::new(), vec![header; HEADERS], Some(NEVER)))
    }

    fn of(self, json: String, input: Bytes) -> Request {
        match self {
            Self::Json => json_append(json),
            Self::S2s => s2s_append(s2s_frame(input, Compression::None).concat()),
            Self::Grpc => {
                let request = AppendRequest {
                    basin: BASIN.into(),
                    stream: SINK.into(),
                    input,
                };
                grpc("Append", grpc_frame(&request))
            }
            Self::GrpcSession => grpc_append_session(&input, 1),
        }
    }
}

/// An S2S append session with so many small inputs.
pub(super) fn s2s_session(inputs: usize) -> Request {
    let frame = s2s_frame(small_input(), Compression::None).concat();
    s2s_append(frame.repeat(inputs))
}

/// A gRPC append session with so many small inputs.
pub(super) fn grpc_session(inputs: u64) -> Request {
    grpc_append_session(&small_input(), inputs)
}

/// A few kilobytes that decompress to 64 MiB.
pub(super) fn compressed_json(compression: Compression, encoding: &str) -> Request {
    // The parts of a compressed frame are its head and its body. Both formats allow several bodies in a row.
    let body = compressed_frame(compression)[1].repeat(32);
    json_append(body).header("content-encoding", encoding)
}

/// A small frame that decompresses to the largest message.
pub(super) fn compressed_s2s() -> Request {
    s2s_append(compressed_frame(Compression::Zstd).concat())
}

/// Issues a token whose scope repeats two operations 100,000 times each.
pub(super) fn long_scope() -> Request {
    let ops = [vec!["read"; 100_000], vec!["trim"; 100_000]].concat();
    let body = json!({"id": "long", "scope": {"ops": ops}});
    Request::post("/v1/access-tokens", JSON, body.to_string())
}

/// A read whose `accept-encoding` almost fills the head.
pub(super) fn long_header() -> Request {
    let read = Read::S2s.of(Wanted::Record);
    read.header("accept-encoding", vec!["br;q=0.5"; 6000].join(","))
}

pub(super) fn tail() -> Request {
    Request::get(format!("{}/tail", records(QUIET))).header("s2-basin", BASIN)
}

pub(super) fn watched() -> Request {
    Request::get(format!("/v1/streams/{WATCH}/watched")).header("s2-basin", BASIN)
}

pub(super) fn queued() -> Request {
    Request::get(format!("/v1/streams/{QUEUE}/watched")).header("s2-basin", BASIN)
}

pub(super) fn claim(wait: u32) -> Request {
    of_queue("claim", format!(r#"{{"wait":{wait}}}"#))
}

/// Its lease was never granted.
pub(super) fn ack() -> Request {
    of_queue("ack", format!(r#"{{"lease":"{}","next":1}}"#, "A".repeat(32)))
}

fn of_queue(action: &str, body: String) -> Request {
    Request::post(format!("/v1/streams/{QUEUE}/{action}"), JSON, body).header("s2-basin", BASIN)
}

/// A health watch, which needs no token and never ends.
pub(super) fn health_watch() -> Request {
    Request::streamed("/grpc.health.v1.Health/Watch", "application/grpc", vec![0_u8; 5])
}

pub(super) fn records(stream: &str) -> String {
    format!("/v1/streams/{stream}/records")
}

fn input(body: String, headers: Vec<Header>, match_seq_num: Option<u64>) -> Bytes {
    let record = AppendRecord {
        timestamp: None,
        headers,
        body: body.into(),
    };
    let input = AppendInput {
        records: vec![record],
        match_seq_num,
        fencing_token: None,
    };
    input.encode_to_vec().into()
}

fn small_input() -> Bytes {
    input("x".into(), Vec::new(), None)
}

fn json_append(body: impl Into<Bytes>) -> Request {
    Request::post(records(SINK), JSON, body).header("s2-basin", BASIN)
}

fn s2s_append(frames: Vec<u8>) -> Request {
    Request::streamed(records(SINK), S2S, frames).header("s2-basin", BASIN)
}

fn s2s_frame(message: Bytes, compression: Compression) -> Vec<Bytes> {
    encode_message(&[message], compression, Reconnect::NotAdvised).expect("the message fits a frame")
}

fn compressed_frame(compression: Compression) -> Vec<Bytes> {
    s2s_frame(vec![b' '; S2S_BODY_DECOMPRESSED_MAX].into(), compression)
}

fn grpc_append_session(input: &Bytes, inputs: u64) -> Request {
    let open = append_session_request::Message::Open(OpenAppendSession {
        basin: BASIN.into(),
        stream: SINK.into(),
        writer: None,
    });
    let inputs = (1..=inputs).map(|number| {
        append_session_request::Message::Input(AppendSessionInput {
            number,
            acked_through: 0,
            input: input.clone(),
        })
    });
    let frames = std::iter::once(open).chain(inputs).map(|message| {
        grpc_frame(&AppendSessionRequest {
            message: Some(message),
        })
    });
    grpc("AppendSession", frames.collect::<Vec<_>>().concat())
}

fn grpc(method: &str, frames: Vec<u8>) -> Request {
    let path = format!("/millrace.v1.StreamService/{method}");
    Request::streamed(path, "application/grpc", frames).header("te", "trailers")
}

fn grpc_frame(message: &impl Message) -> Vec<u8> {
    let mut frame = vec![0_u8];
    frame.extend((message.encoded_len() as u32).to_be_bytes());
    frame.extend(message.encode_to_vec());
    frame
}
