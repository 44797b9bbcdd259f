//! The requests and answers of the [model](super::model) in HTTP, for both APIs.

use std::time::Duration;

use bytes::Bytes;
use millrace_api::durable::Offset;
use millrace_api::error::ErrorCode;
use millrace_api::proto::{AppendAck, AppendInput, AppendRecord, Header, ReadBatch};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::model::{Answer, Body, COMMAND, End, Producer, Request, SOURCE};
use crate::s2s::Way;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A stream and its fork.
pub struct Target {
    pub basin: String,
    pub names: [String; 2],
    pub ttl: Option<Duration>,
}

impl Target {
    pub async fn send(&self, way: &Way, name: usize, request: &Request, patience: Duration) -> Answer {
        let Ok(Ok(mut connection)) = timeout(CONNECT_TIMEOUT, way.connect()).await else {
            return Answer::Failed;
        };
        let mut received = Vec::new();
        let exchange = async {
            connection
                .write_all(&self.encode(way, &self.names[name], request))
                .await?;
            connection.read_to_end(&mut received).await
        };
        // What has arrived shows whether the response is complete.
        let _ = timeout(patience, exchange).await;
        let answer = Response::parse(&received).map_or(Some(Answer::Unknown), |it| it.answer(request));
        match answer {
            Some(Answer::Unknown) if request.is_read() => Answer::Failed,
            Some(answer) => answer,
            None => {
                let text = String::from_utf8_lossy(&received);
                Answer::Invalid(format!("{text:.12} {}", text.lines().last().unwrap_or_default()))
            }
        }
    }

    fn encode(&self, way: &Way, name: &str, request: &Request) -> Vec<u8> {
        let (path, s2_path) = (
            format!("/b/{}/v1/stream/{name}", self.basin),
            format!("/v1/streams/{name}/records"),
        );
        let offset = |at: &usize| Offset {
            seq_num: *at as u64,
            tag: 0,
        };
        let mut headers = vec![
            format!("s2-basin: {}", self.basin),
            "accept: application/protobuf".into(),
        ];
        let (line, body) = match request {
            Request::Put(body, fork) => {
                if let Some(at) = fork {
                    headers.push(format!("stream-forked-from: /v1/stream/{}", self.names[SOURCE]));
                    headers.push(format!("stream-fork-offset: {}", offset(at)));
                } else if let Some(ttl) = self.ttl {
                    headers.push(format!("stream-ttl: {}", ttl.as_secs()));
                }
                (format!("PUT {path}"), json(body, &mut headers))
            }
            Request::Post(post) => {
                headers.extend(post.producer.map(|Producer { id, epoch, seq }| {
                    format!("producer-id: {id}\r\nproducer-epoch: {epoch}\r\nproducer-seq: {seq}")
                }));
                headers.extend(post.stream_seq.map(|it| format!("stream-seq: {it:010}")));
                (format!("POST {path}"), json(&post.body, &mut headers))
            }
            Request::Delete => (format!("DELETE {path}"), Vec::new()),
            Request::Head => (format!("HEAD {path}"), Vec::new()),
            Request::Get(None) => (format!("GET {path}"), Vec::new()),
            Request::Get(Some(at)) => (format!("GET {path}?offset={}", offset(at)), Vec::new()),
            Request::LongPoll(at) => (
                format!("GET {path}?live=long-poll&offset={}", offset(at)),
                Vec::new(),
            ),
            Request::S2Append(body) => {
                let records = body
                    .messages
                    .clone()
                    .map(|it| record(None, it.to_string().as_bytes()));
                let records = records.chain(body.closes.then(|| record(Some("close"), &[])));
                (
                    format!("POST {s2_path}"),
                    protobuf(records.collect(), &mut headers),
                )
            }
            Request::S2Trim(point) => {
                let trim = record(Some("trim"), &(*point as u64).to_be_bytes());
                (format!("POST {s2_path}"), protobuf(vec![trim], &mut headers))
            }
            Request::S2Read(at) => (format!("GET {s2_path}?seq_num={at}"), Vec::new()),
        };
        headers.push(format!("content-length: {}", body.len()));
        let head = format!(
            "{line} HTTP/1.0\r\nhost: node\r\n{}{}\r\n\r\n",
            way.authorization(),
            headers.join("\r\n")
        );
        [head.into_bytes(), body].concat()
    }
}

fn json(body: &Body, headers: &mut Vec<String>) -> Vec<u8> {
    headers.push("content-type: application/json".into());
    headers.push(format!("stream-closed: {}", body.closes));
    if body.messages.is_empty() {
        return Vec::new();
    }
    format!("{:?}", Vec::from_iter(body.messages.clone())).into_bytes()
}

fn protobuf(records: Vec<AppendRecord>, headers: &mut Vec<String>) -> Vec<u8> {
    headers.push("content-type: application/protobuf".into());
    AppendInput {
        records,
        ..AppendInput::default()
    }
    .encode_to_vec()
}

fn record(command: Option<&'static str>, body: &[u8]) -> AppendRecord {
    let header = command.map(|it| Header {
        name: Bytes::new(),
        value: it.into(),
    });
    AppendRecord {
        timestamp: None,
        headers: Vec::from_iter(header),
        body: Bytes::copy_from_slice(body),
    }
}

struct Response<'a> {
    head: &'a str,
    body: &'a [u8],
}

impl<'a> Response<'a> {
    fn parse(received: &'a [u8]) -> Option<Self> {
        let at = received.windows(4).position(|it| it == b"\r\n\r\n")?;
        Some(Self {
            head: std::str::from_utf8(&received[..at]).ok()?,
            body: &received[at + 4..],
        })
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    fn number(&self, name: &str) -> Option<usize> {
        self.header(name)?.parse().ok()
    }

    fn says(&self, text: &str) -> bool {
        String::from_utf8_lossy(self.body).contains(text)
    }

    fn end(&self) -> Option<End> {
        Some(End {
            at: Offset::parse(self.header("stream-next-offset")?)?.seq_num as usize,
            is_closed: self.header("stream-closed") == Some("true"),
        })
    }

    /// `None` if the request cannot have this response.
    fn answer(&self, request: &Request) -> Option<Answer> {
        use Request::{Delete, Get, Head, LongPoll, Post, Put, S2Append, S2Read, S2Trim};
        let status: u16 = self.head.split(' ').nth(1)?.parse().ok()?;
        let length = self.number("content-length");
        Some(match (request, status) {
            _ if *request != Head && length > Some(self.body.len()) => Answer::Unknown,
            (Put(..), 201) => Answer::Created(self.end()?),
            (Put(..) | Head, 200) => Answer::Exists(self.end()?),
            (Put(_, None), 409) => Answer::Conflict,
            // A fork looks at its source and at its own name at different moments.
            (Put(_, Some(_)), 400 | 404 | 409 | 410) => Answer::Failed,
            (Post(post), 204) if post.producer.is_some() => {
                Answer::Duplicate(self.end()?, self.number("producer-seq")?)
            }
            (Post(_), 200 | 204) => Answer::Stored(self.end()?),
            (Post(_), 400) => Answer::EpochNotAtZero,
            (Post(_), 403) => Answer::StaleEpoch(self.number("producer-epoch")?),
            (Post(_), 409) if self.end()?.is_closed => Answer::Closed,
            (Post(_), 409) if self.says("Stream-Seq") => Answer::StaleStreamSeq,
            (Post(_), 409) if self.says("does not know this producer") => Answer::Gap(0),
            (Post(_), 409) => Answer::Gap(self.number("producer-expected-seq")?),
            (Delete, 204) => Answer::Deleted,
            (Get(_), 200) if length.is_none() && !self.body.ends_with(b"]") => Answer::Failed,
            (Get(_) | LongPoll(_), 200) => {
                Answer::Messages(self.end()?, serde_json::from_slice(self.body).ok()?)
            }
            (LongPoll(_), 204) => Answer::Messages(self.end()?, Vec::new()),
            (Get(_) | LongPoll(_), 400) => Answer::BeyondEnd,
            (Get(_) | LongPoll(_), 410) if self.says("trimmed") => Answer::Trimmed,
            (S2Append(_) | S2Trim(_), 200) => {
                Answer::S2Stored(AppendAck::decode(self.body).ok()?.end?.seq_num as usize)
            }
            (S2Append(_), 422) if self.says("is closed") => Answer::Closed,
            (S2Append(_), 422) if self.says("version") => Answer::Failed,
            (S2Read(_), 200) => self.records()?,
            // S2's API shows an unfinished creation as an empty stream.
            (S2Read(_), 416) | (_, 501) => Answer::Failed,
            (S2Append(_) | S2Trim(_) | S2Read(_), 409) if self.says("stream_deletion_pending") => {
                Answer::Missing
            }
            (_, 404 | 410) => Answer::Missing,
            (Put(..) | Delete | Head, 408 | 429 | 500..) => Answer::Unknown,
            _ => {
                let mut codes = ErrorCode::ALL
                    .iter()
                    .filter(|code| code.retryable() || code.status() >= 499);
                let code = codes.find(|code| self.says(&format!("\"{}\"", code.as_str())))?;
                if code.may_have_happened() {
                    Answer::Unknown
                } else {
                    Answer::Failed
                }
            }
        })
    }

    fn records(&self) -> Option<Answer> {
        let records = ReadBatch::decode(self.body).ok()?.records;
        let Some(first) = records.first() else {
            return Some(Answer::Failed);
        };
        let messages = records.iter().map(|record| match record.headers[..] {
            [] => serde_json::from_slice(&record.body).ok(),
            _ => Some(COMMAND),
        });
        Some(Answer::S2Records(
            first.seq_num as usize,
            messages.collect::<Option<_>>()?,
        ))
    }
}
