//! Calls without records, and the shapes of their results.

use std::ops::Range;

use millrace_api::config::Named;
use millrace_api::json::{self, Rfc3339};
use millrace_api::read::{ReadQuery, ReadStart};
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Applies to the caller's basin and stream. Lists return `{items, has_more}`. Creating and ensuring return the item
/// with an `outcome`: `created`, `updated` or `noop`.
#[derive(Debug, Clone)]
pub enum Call {
    ListBasins(List),
    CreateBasin(Value),
    EnsureBasin(Value),
    GetBasin,
    ReconfigureBasin(Value),
    DeleteBasin,
    ListStreams(List),
    CreateStream(Value),
    EnsureStream(Value),
    GetStream,
    ReconfigureStream(Value),
    DeleteStream,
    CheckTail,
    CreateLink,
    /// Of the streams with this prefix.
    CreateWatch(String),
    ListWatched,
    CreateQueue(String),
    /// Returns the `lease`. It and the next four change the stream whose name is the queue's with `-source`.
    Claim,
    Ack,
    Extend,
    Fail,
    Seek,
    ListQueued,
    ListTokens(List),
    IssueToken(Value),
    RevokeToken(String),
    /// With the tokens that it has issued.
    RevokeTokenTree(String),
    ListLocations,
    GetLocation,
    SetLocation(&'static str),
    /// The active basins in a period of Unix seconds. The results of usage calls and locations are not translated.
    AccountUsage(Range<u32>),
    BasinUsage(Range<u32>),
    StreamUsage(Range<u32>),
    /// A route that only HTTP has, with its JSON body or null. The path may contain `{basin}` and `{stream}`.
    Http(Method, &'static str, Value),
}

/// Prefix, name to start after, and limit. Empty and 0 mean none.
#[derive(Debug, Clone, Default)]
pub struct List(pub String, pub String, pub u32);

impl List {
    pub fn new(prefix: &str, start_after: &str, limit: u32) -> Self {
        Self(prefix.into(), start_after.into(), limit)
    }
}

#[track_caller]
pub fn parse<T: DeserializeOwned>(value: &Value) -> T {
    T::deserialize(value).unwrap_or_else(|error| panic!("{error}: {value}"))
}

/// Converts JSON of the type `J` to the configuration that it stands for.
pub fn named<J: DeserializeOwned + Into<Named<C>>, C>(value: &Value) -> Named<C> {
    parse::<J>(value).into()
}

pub fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        Value::Object(members) => {
            let present = members.into_iter().filter(|(_, value)| !value.is_null());
            present
                .map(|(name, value)| (name, without_nulls(value)))
                .collect()
        }
        other => other,
    }
}

/// A basin or stream, with its location or cipher in `extra`.
pub fn item(name: &str, created_ms: u64, deleted_ms: Option<u64>, mut extra: Value) -> Value {
    extra["name"] = json!(name);
    extra["created_at"] = json!(Rfc3339(created_ms));
    extra["deleted_at"] = json!(deleted_ms.map(Rfc3339));
    extra
}

pub fn provisioned(outcome: &str, mut item: Value) -> Value {
    item["outcome"] = json!(outcome);
    item
}

pub fn page<T, U: Serialize>(items: Vec<T>, show: impl Fn(T) -> U, has_more: bool) -> Value {
    json!({"items": Vec::from_iter(items.into_iter().map(show)), "has_more": has_more})
}

pub fn show_stream_config(config: impl Into<json::StreamConfig>) -> Value {
    json!(config.into())
}

pub fn show_basin_config(config: impl Into<json::BasinConfig>) -> Value {
    json!(config.into())
}

/// Parses the query string of a read, which has at most one start.
pub fn read_query(query: &str) -> (Option<ReadStart>, ReadQuery) {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let pairs = pairs.map(|(name, value)| (name, value.parse::<Value>().unwrap()));
    let query: ReadQuery = parse(&pairs.collect());
    let start = query.seq_num.map(ReadStart::SeqNum);
    let start = start.or(query.timestamp.map(ReadStart::Timestamp));
    (start.or(query.tail_offset.map(ReadStart::TailOffset)), query)
}
