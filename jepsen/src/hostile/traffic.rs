//! The tenant's writers and followers, in each protocol.

use std::collections::VecDeque;
use std::net::SocketAddr;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use futures::StreamExt;
use millrace_api::proto;
use millrace_api::s2s::Frame;
use millrace_client::{
    AppendSession, AppendSessionOptions, Batch, ReadBatch, ReadOptions, ReadSession, Stream,
};
use prost::Message;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;

use super::calls::{JSON, records};
use super::request::{Request, http1_status};
use super::tenant::basin_at;
use crate::live::{BASIN, edge};
use crate::s2s::append::Answer;
use crate::s2s::{self, Way};

/// A sequence number and a body.
type Record = (u64, Bytes);

/// How a stream is written and read.
#[derive(Debug, Clone, Copy)]
pub(super) enum Protocol {
    GrpcUnary,
    GrpcSession,
    /// Appends over HTTP/2, reads over HTTP/1.
    S2s,
    /// Each append on a new HTTP/1.1 connection.
    JsonAndSse,
}

/// A stream of the tenant, through one node.
#[derive(Clone)]
pub(super) struct Target {
    pub node: SocketAddr,
    pub token: &'static str,
    pub stream: String,
}

pub(super) enum Writer {
    GrpcUnary(Box<Stream>),
    GrpcSession(Box<AppendSession>),
    S2s(Box<s2s::append::AppendSession>),
    Json(Target),
}

/// Reads a stream from its first record.
pub(super) struct Follower {
    source: Source,
    received: VecDeque<Record>,
    next: u64,
}

enum Source {
    GrpcUnary(Box<Stream>),
    GrpcSession(Box<ReadSession>),
    S2s(Box<s2s::Session>),
    Sse(Box<Lines<BufReader<TcpStream>>>),
}

impl Protocol {
    pub const ALL: [Self; 4] = [Self::GrpcUnary, Self::GrpcSession, Self::S2s, Self::JsonAndSse];
}

impl Target {
    pub fn client(&self) -> anyhow::Result<Stream> {
        Ok(basin_at(self.node, self.token, BASIN)?.stream(&self.stream)?)
    }

    fn way(&self) -> Way {
        let node = self.node;
        Way::new(move || edge::connect(node)).with_access_token(Some(self.token))
    }
}

impl Writer {
    pub async fn open(protocol: Protocol, to: &Target) -> anyhow::Result<Self> {
        Ok(match protocol {
            Protocol::GrpcUnary => Self::GrpcUnary(Box::new(to.client()?)),
            Protocol::GrpcSession => {
                let session = to.client()?.append_session(AppendSessionOptions::default())?;
                Self::GrpcSession(Box::new(session))
            }
            Protocol::S2s => {
                let session = s2s::append::AppendSession::open(&to.way(), BASIN, &to.stream).await?;
                Self::S2s(Box::new(session.context("the append session was refused")?))
            }
            Protocol::JsonAndSse => Self::Json(to.clone()),
        })
    }

    /// Appends one record, and returns the sequence number after it.
    pub async fn append(&mut self, body: String) -> anyhow::Result<u64> {
        match self {
            Self::GrpcUnary(stream) => Ok(stream.append(Batch::new([body])?).await?.end.seq_num),
            Self::GrpcSession(session) => {
                let ticket = session.submit(Batch::new([body])?).await?;
                Ok(ticket.await?.end.seq_num)
            }
            Self::S2s(session) => {
                session.send(vec![body]);
                match session.next().await? {
                    Answer::Ack(end) => Ok(end),
                    Answer::Ended(code) => Err(anyhow!("the session ended with {code:?}")),
                }
            }
            Self::Json(to) => {
                let input = json!({"records": [{"body": body}]}).to_string();
                let request = Request::post(records(&to.stream), JSON, input);
                let request = request.header("s2-basin", BASIN).token(to.token);
                let ack = request.call(to.node).await?;
                ack["end"]["seq_num"]
                    .as_u64()
                    .context("the acknowledgement has no end")
            }
        }
    }
}

impl Follower {
    pub async fn open(protocol: Protocol, from: &Target) -> anyhow::Result<Self> {
        let source = match protocol {
            Protocol::GrpcUnary => Source::GrpcUnary(Box::new(from.client()?)),
            Protocol::GrpcSession => Source::GrpcSession(Box::new(
                from.client()?.read_session(ReadOptions::from_seq_num(0)),
            )),
            Protocol::S2s => {
                let opened = s2s::Session::open(&from.way(), BASIN, &from.stream, 0).await?;
                let session =
                    opened.map_err(|status| anyhow!("the read session was refused with {status}"))?;
                Source::S2s(Box::new(session))
            }
            Protocol::JsonAndSse => Source::Sse(Box::new(open_events(from).await?)),
        };
        Ok(Self {
            source,
            received: VecDeque::new(),
            next: 0,
        })
    }

    /// The next record, which has been acknowledged.
    pub async fn next(&mut self) -> anyhow::Result<Record> {
        loop {
            if let Some(record) = self.received.pop_front() {
                self.next += 1;
                return Ok(record);
            }
            self.received = self.source.batch(self.next).await?;
        }
    }
}

impl Source {
    /// Empty for a heartbeat.
    async fn batch(&mut self, next: u64) -> anyhow::Result<VecDeque<Record>> {
        const ENDED: &str = "the node ended the session";
        match self {
            Self::GrpcUnary(stream) => {
                let batch = stream.read(ReadOptions::from_seq_num(next)).await?;
                ensure!(!batch.is_empty(), "the read returned no record");
                Ok(records_of(batch))
            }
            Self::GrpcSession(session) => Ok(records_of(session.next().await.context(ENDED)??)),
            Self::S2s(session) => match s2s::Session::next(session).await?.context(ENDED)? {
                Frame::Message(message) => {
                    let records = proto::ReadBatch::decode(message)?.records.into_iter();
                    Ok(records.map(|record| (record.seq_num, record.body)).collect())
                }
                Frame::Terminal { body, .. } => Err(anyhow!("{ENDED}: {}", String::from_utf8_lossy(&body))),
            },
            Self::Sse(lines) => records_of_event(&lines.next_line().await?.context(ENDED)?),
        }
    }
}

fn records_of(batch: ReadBatch) -> VecDeque<Record> {
    batch
        .into_iter()
        .map(|record| (record.seq_num, record.body))
        .collect()
}

/// Asks in HTTP/1.0, whose responses are not chunked.
async fn open_events(from: &Target) -> anyhow::Result<Lines<BufReader<TcpStream>>> {
    let mut socket = edge::connect(from.node).await?;
    let request = format!(
        "GET {}?seq_num=0 HTTP/1.0\r\nhost: node\r\ns2-basin: {BASIN}\r\nauthorization: Bearer {}\r\n\
         accept: text/event-stream\r\n\r\n",
        records(&from.stream),
        from.token
    );
    socket.write_all(request.as_bytes()).await?;
    let mut lines = BufReader::new(socket).lines();
    let first = lines.next_line().await?.unwrap_or_default();
    ensure!(
        http1_status(first.as_bytes()) == Some("200"),
        "the event stream was refused with {first:?}"
    );
    Ok(lines)
}

/// The records in one line of an event stream. Data other than a batch or a ping is an error.
fn records_of_event(line: &str) -> anyhow::Result<VecDeque<Record>> {
    let Some(data) = line.strip_prefix("data: ") else {
        return Ok(VecDeque::new());
    };
    let event: Value = serde_json::from_str(data).unwrap_or_default();
    let Some(records) = event["records"].as_array() else {
        if event["timestamp"].is_null() {
            bail!("the node ended the event stream: {data}");
        }
        return Ok(VecDeque::new());
    };
    let record = |record: &Value| -> Option<Record> {
        let body = Bytes::copy_from_slice(record["body"].as_str()?.as_bytes());
        Some((record["seq_num"].as_u64()?, body))
    };
    let records: Option<VecDeque<Record>> = records.iter().map(record).collect();
    records.context("an event has a malformed record")
}
