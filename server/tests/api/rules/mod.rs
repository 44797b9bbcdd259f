//! The rules of the API, each stated once and run through every transport that can express it.

mod append;
mod append_session;
mod basins;
mod config;
mod deletion;
mod encryption;
mod idle;
mod races;
mod read;
mod read_session;
mod restart;
mod round_trip;
mod stopping;
mod stored;
mod streams;
pub mod tokens;

use millrace_api::command::Command;
use millrace_api::name::FencingToken;
use millrace_api::position::StreamPosition;
use millrace_api::proto::{AppendInput, AppendRecord, SequencedRecord};
use serde_json::Value;

use crate::transport::{Call, Caller, List};

/// The longest body of a record without headers.
const BODY_MAX: usize = 1024 * 1024 - 8;

fn at(seq_num: u64, timestamp: u64) -> StreamPosition {
    StreamPosition::new(seq_num, timestamp)
}

pub fn batch(records: impl IntoIterator<Item = AppendRecord>) -> AppendInput {
    AppendInput {
        records: records.into_iter().collect(),
        ..Default::default()
    }
}

pub fn record(body: impl Into<bytes::Bytes>) -> AppendRecord {
    AppendRecord {
        body: body.into(),
        ..Default::default()
    }
}

pub fn timed(timestamp: u64, body: &str) -> AppendRecord {
    AppendRecord {
        timestamp: Some(timestamp),
        ..record(body.to_owned())
    }
}

pub fn fence(token: &str) -> AppendRecord {
    Command::Fence(FencingToken::new(token).unwrap()).to_record()
}

pub fn trim(before: u64) -> AppendRecord {
    Command::Trim(before).to_record()
}

/// One record, with a sequence number to match and a fencing token.
pub fn only_if(seq_num: Option<u64>, token: Option<&str>, record: AppendRecord) -> AppendInput {
    AppendInput {
        records: vec![record],
        match_seq_num: seq_num,
        fencing_token: token.map(Into::into),
    }
}

fn seq_nums(records: &[SequencedRecord]) -> Vec<u64> {
    records.iter().map(|record| record.seq_num).collect()
}

fn numbers(range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// The names or IDs on a page, joined by spaces, and `…` if more follow.
pub fn listed(page: Value) -> String {
    let items = page["items"].as_array().unwrap().iter();
    let names = items.map(|it| it["name"].as_str().or(it["id"].as_str()).unwrap());
    let more = page["has_more"].as_bool().unwrap().then_some("…");
    Vec::from_iter(names.chain(more)).join(" ")
}

/// The entry of the caller's stream in the list of streams.
async fn stream_item(api: &Caller) -> Value {
    api.ok(Call::ListStreams(List::new(&api.stream, "", 1))).await["items"][0].clone()
}
