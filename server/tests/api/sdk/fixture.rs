//! Short ways to connect, append and read with S2's SDK.

use std::net::SocketAddr;
use std::num::NonZeroU32;

use millrace_testkit::wait::PATIENCE;
use s2_sdk::types::*;
use s2_sdk::{S2, S2Stream};

use crate::http::support::unique;

pub fn config(addr: SocketAddr) -> S2Config {
    config_with(&format!("http://{addr}"), "ignored")
}

/// Tries everything once, so that an error is the node's answer and not what became of a retry.
pub fn config_with(url: &str, token: &str) -> S2Config {
    S2Config::new(token)
        .with_endpoints(S2Endpoints::for_endpoint(url).unwrap())
        // There is no TLS. This saves reading the system's certificates for every client.
        .with_insecure_skip_cert_verification(true)
        .with_request_timeout(PATIENCE)
        .with_retry(RetryConfig::new().with_max_attempts(NonZeroU32::MIN))
}

/// An empty stream in a new basin.
pub async fn stream_on(config: S2Config) -> S2Stream {
    let (s2, name): (_, BasinName) = (S2::new(config).unwrap(), unique("basin").parse().unwrap());
    s2.create_basin(CreateBasinInput::new(name.clone()))
        .await
        .unwrap();
    let basin = s2.basin(name);
    let created = basin
        .create_stream(CreateStreamInput::new("s".parse().unwrap()))
        .await;
    basin.stream(created.unwrap().name)
}

pub fn record(body: impl Into<String>) -> AppendRecord {
    AppendRecord::new(body.into()).expect("small enough")
}

pub fn batch<R: Into<AppendRecord>>(records: impl IntoIterator<Item = R>) -> AppendInput {
    AppendInput::new(AppendRecordBatch::try_from_iter(records.into_iter().map(Into::into)).expect("a batch"))
}

/// Appends one record per body.
pub async fn append(stream: &S2Stream, bodies: &[&str]) -> AppendAck {
    let input = batch(bodies.iter().map(|body| record(*body)));
    stream.append(input).await.expect("an acknowledgement")
}

pub fn from_seq(seq_num: u64) -> ReadInput {
    ReadInput::new().with_start(ReadStart::new().with_from(ReadFrom::SeqNum(seq_num)))
}

pub fn count(count: usize) -> ReadStop {
    ReadStop::new().with_limits(ReadLimits::new().with_count(count))
}

pub fn bodies(records: &[SequencedRecord]) -> Vec<String> {
    let text = |record: &SequencedRecord| String::from_utf8_lossy(&record.body).into_owned();
    records.iter().map(text).collect()
}

pub async fn read(stream: &S2Stream, input: ReadInput) -> Vec<String> {
    bodies(&stream.read(input).await.expect("a batch").records)
}

/// Fails the test when the work hangs.
pub async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.expect("done in time")
}
