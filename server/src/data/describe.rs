//! `millrace list` and `show`. A server without stream summaries leaves some values unknown.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use millrace_api::config::{Cipher, TimestampingMode};
use millrace_api::error::ErrorCode;
use millrace_api::json::{
    BasinConfig, DurableInfo, ListStreamsResponse, RetentionPolicy, Rfc3339, StreamConfig, StreamInfo,
};
use millrace_api::limits::RETENTION_AGE_DEFAULT_SECS;
use millrace_api::name::BasinName;
use millrace_api::position::StreamPosition;
use millrace_api::printable;
use millrace_copy::Name;
use millrace_http_client::{Endpoint, escaped};
use millrace_server::admin::table::table;
use millrace_server_base::prefixes;
use reqwest::Method;
use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use super::args::{StreamPath, basin_and_prefix};
use super::connection::{Connection, Stream};
use super::failure::{Exit, Result};
use super::retry::{self, RETRY_FOR};
use super::{note, print, print_fields, print_json};

/// List basins, or the streams of a basin
///
/// Prints a table on a terminal, and otherwise one name per line.
#[derive(Args)]
pub struct ListArgs {
    /// The basin whose streams to list, and optionally what their names start with
    #[arg(value_name = "BASIN[/PREFIX]", value_parser = basin_and_prefix)]
    pub within: Option<(BasinName, String)>,

    /// Print a line of JSON for each basin or stream
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub connection: Connection,
}

pub async fn list(args: ListArgs) -> Result<()> {
    let endpoint = args.connection.endpoint().await?;
    let is_table = !args.json && io::stdout().is_terminal();
    let print_line = |name: &str, value| {
        if args.json {
            print_json(&value)
        } else {
            print(printable::line(name) + "\n")
        }
    };
    let mut is_empty = true;
    if let Some((basin, prefix)) = &args.within {
        let mut pages = Pages::new(
            &endpoint,
            basin,
            &format!("prefix={}&summary={}", escaped(prefix), is_table || args.json),
        );
        while let Some(streams) = pages.next().await? {
            is_empty &= streams.is_empty();
            if is_table && !streams.is_empty() {
                let rows: Vec<_> = streams.iter().map(stream_row).collect();
                print(table(
                    &[
                        "STREAM",
                        "RECORDS",
                        "SIZE",
                        "LAST WRITE",
                        "STATE",
                        "EXPIRY",
                        "TYPE",
                        "FORK OF",
                    ],
                    &rows,
                    &[1, 2],
                ))?;
            } else {
                streams
                    .iter()
                    .try_for_each(|it| print_line(&format!("{basin}/{}", it.name), json!(it)))?;
            }
        }
        if let Some(mistake) = prefixes::mistake_in_path(prefix, basin.as_str()).filter(|_| is_empty) {
            note(&format!("millrace: warning: {mistake}"));
        }
    } else {
        let basins = retry::query(RETRY_FOR, async || endpoint.basins().await).await?;
        is_empty = basins.is_empty();
        if is_table && !is_empty {
            let columns = if basins.iter().all(|it| it.location == basins[0].location) {
                2
            } else {
                3
            };
            let rows: Vec<_> = basins
                .iter()
                .map(|it| {
                    [
                        it.name.to_string(),
                        time(it.created_at.0),
                        it.location.clone().unwrap_or_default(),
                    ][..columns]
                        .to_vec()
                })
                .collect();
            return print(table(&["BASIN", "CREATED", "LOCATION"][..columns], &rows, &[]));
        }
        basins.iter().try_for_each(|it| print_line(&it.name, json!(it)))?;
    }
    if is_table && is_empty {
        note("nothing to list");
    }
    Ok(())
}

fn stream_row(stream: &StreamInfo) -> Vec<String> {
    let summary = stream.summary.as_ref();
    let cells = [
        Some(stream.name.to_string()),
        summary.map(|it| it.records.to_string()),
        summary.and_then(|it| size(it.bytes)),
        summary.and_then(|it| last_write(it.tail)),
        summary.map(|it| state(it.closed)),
        expiry(&stream.durable),
        stream.durable.content_type.as_ref().map(ToString::to_string),
        stream.durable.forked_from.as_ref().map(ToString::to_string),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into()
}

/// The streams of a basin that are not being deleted, a page at a time.
pub struct Pages<'a> {
    endpoint: &'a Endpoint,
    basin: &'a BasinName,
    query: String,
    /// `None` after the last page.
    after: Option<String>,
    /// The server's time at the latest page, in milliseconds, rounded down to a second.
    pub date_ms: Option<u64>,
}

impl<'a> Pages<'a> {
    pub fn new(endpoint: &'a Endpoint, basin: &'a BasinName, query: &str) -> Self {
        Self {
            endpoint,
            basin,
            query: query.to_owned(),
            after: Some(String::new()),
            date_ms: None,
        }
    }

    pub async fn next(&mut self) -> Result<Option<Vec<StreamInfo>>> {
        let Some(after) = self.after.clone() else {
            return Ok(None);
        };
        let path = format!("streams?{}&start_after={}", self.query, escaped(&after));
        let request = async || {
            self.endpoint
                .in_basin(self.basin, Method::GET, &path)
                .call_with_header("date")
                .await
        };
        let (page, date): (_, Option<String>) = retry::query(RETRY_FOR, request).await?;
        let ListStreamsResponse {
            mut streams,
            has_more,
        } = page;
        let date = date.and_then(|it| OffsetDateTime::parse(&it, &Rfc2822).ok());
        self.date_ms = date.and_then(|it| u64::try_from(it.unix_timestamp() * 1000).ok());
        self.after = None;
        if has_more {
            let last = streams
                .last()
                .map(|it| it.name.to_string())
                .filter(|last| *last > after);
            self.after = Some(
                last.ok_or_else(|| Exit::Other.because("the server's list of streams does not advance"))?,
            );
        }
        streams.retain(|stream| stream.deleted_at.is_none());
        Ok(Some(streams))
    }
}

/// Show a basin's or stream's configuration, and what the stream holds
///
/// The record count includes fence, trim and close commands, and the last write is the last record's
/// timestamp. With --json, timestamps are in Unix milliseconds. For a queue, it shows the counts and
/// the first streams that have work, with their lag, attempts, workers and errors. For any other
/// stream, it shows the same of its place in each queue.
#[derive(Args)]
pub struct ShowArgs {
    /// The basin or stream to show
    #[arg(value_name = "BASIN[/STREAM]", value_parser = Name::parse)]
    pub name: Name,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub connection: Connection,
}

pub async fn show(args: ShowArgs) -> Result<()> {
    if let Some(path) = StreamPath::of(&args.name) {
        return show_stream(&args.connection.stream(&path).await?, args.json).await;
    }
    let (endpoint, basin) = (args.connection.endpoint().await?, &args.name.basin);
    let config = basin_config(&endpoint, basin).await?;
    if args.json {
        return print_json(&json!({"name": basin, "config": config}));
    }
    let defaults = config.default_stream_config.unwrap_or_default();
    print_fields([
        ("basin", Some(basin.to_string())),
        (
            "create on append",
            Some(config.create_stream_on_append.to_string()),
        ),
        ("create on read", Some(config.create_stream_on_read.to_string())),
        ("retention", Some(default_retention(&defaults))),
        ("timestamping", timestamping(&defaults)),
        ("delete on empty", delete_on_empty(&defaults)),
        ("storage class", defaults.storage_class.map(|it| it.to_string())),
        ("encryption", Some(encryption(config.stream_cipher))),
    ])
}

pub async fn basin_config(endpoint: &Endpoint, basin: &BasinName) -> Result<BasinConfig> {
    Ok(retry::query(RETRY_FOR, async || endpoint.basin_config(basin).await).await?)
}

/// The stream's entry in its basin's list, with a summary if the server gives one.
pub async fn listed(stream: &Stream) -> Result<Option<StreamInfo>> {
    let StreamPath { basin, stream: name } = &stream.path;
    let query = format!("prefix={}&limit=1&summary=true", escaped(name));
    let page = Pages::new(&stream.endpoint, basin, &query).next().await?;
    Ok(page.into_iter().flatten().find(|it| it.name == *name))
}

async fn show_stream(stream: &Stream, json: bool) -> Result<()> {
    let StreamPath { basin, stream: name } = &stream.path;
    // First, because checking the tail can create a stream.
    let config = stream.query(async || stream.api.config().await).await?;
    let info = match listed(stream).await {
        Err(failure) if failure.exit == Exit::Denied => None,
        info => info?,
    };
    if let Some(spec) = info.as_ref().and_then(|it| it.queue.as_ref()) {
        return super::queue::show(stream, spec, json).await;
    }
    let (created_at, cipher) = info.as_ref().map(|it| (it.created_at, it.cipher)).unzip();
    let summary = info.as_ref().and_then(|it| it.summary.as_ref());
    let durable = info.as_ref().map(|it| it.durable.clone()).unwrap_or_default();
    let tail = match summary {
        Some(summary) => Some(summary.tail),
        None => match stream.query(async || stream.api.tail().await).await {
            Err(error) if error.has_code(ErrorCode::PermissionDenied) => None,
            tail => Some(tail?),
        },
    };
    let watch = info.as_ref().and_then(|it| it.watch.as_ref());
    let states = super::queue::states_in(summary.map_or(&[], |it| &it.queues), stream).await;
    if json {
        let queues = BTreeMap::from_iter(states);
        return print_json(&json!({
            "name": name, "created_at": created_at, "cipher": cipher, "config": config, "tail": tail,
            "summary": summary, "content_type": durable.content_type, "ttl_secs": durable.ttl_secs,
            "expires_at": durable.expires_at, "forked_from": durable.forked_from, "watch": watch,
            "queues": queues,
        }));
    }
    let expiry = match info {
        Some(_) => expiry(&durable),
        None => Some("unknown without the list-streams permission".to_owned()),
    };
    print_fields([
        ("stream", Some(stream.path.to_string())),
        ("state", summary.map(|it| state(it.closed))),
        ("records", summary.map(|it| it.records.to_string())),
        ("size", summary.and_then(|it| size(it.bytes))),
        ("next record", tail.map(|it| it.seq_num.to_string())),
        ("last write", tail.and_then(last_write)),
        ("created", created_at.map(|it| time(it.0))),
        ("retention", Some(retention(&config))),
        ("timestamping", timestamping(&config)),
        ("delete on empty", delete_on_empty(&config)),
        ("expiry", expiry),
        (
            "earliest expiry",
            durable.ttl_secs.and(durable.expires_at).map(|it| time(it.0)),
        ),
        ("watched prefix", watch.map(|it| format!("{:?}", it.prefix))),
        ("content type", durable.content_type.map(|it| it.to_string())),
        (
            "forked from",
            durable.forked_from.map(|it| format!("{basin}/{it}")),
        ),
        (
            "configured class",
            config.storage_class.as_ref().map(ToString::to_string),
        ),
        ("class in effect", summary.map(|it| it.storage_class.to_string())),
        ("encryption", cipher.map(encryption)),
    ])?;
    let known = || {
        states
            .iter()
            .filter_map(|(queue, it)| Some((queue, it.as_ref()?)))
    };
    match known().next() {
        Some(_) => super::queue::print_table("QUEUE", known()),
        None => Ok(()),
    }
}

/// The retention of a basin's new streams.
pub fn default_retention(defaults: &StreamConfig) -> String {
    match defaults.retention_policy {
        Some(_) => retention(defaults),
        None => format!(
            "{} (infinite for streams with a content type or an expiry)",
            retention(defaults)
        ),
    }
}

pub fn retention(config: &StreamConfig) -> String {
    match config
        .retention_policy
        .unwrap_or(RetentionPolicy::Age(RETENTION_AGE_DEFAULT_SECS))
    {
        RetentionPolicy::Infinite {} => "infinite".to_owned(),
        RetentionPolicy::Age(secs) => duration(secs),
    }
}

fn timestamping(config: &StreamConfig) -> Option<String> {
    let timestamping = config.timestamping?;
    let mode = json!(timestamping.mode.unwrap_or(TimestampingMode::ClientPrefer));
    let cap = if timestamping.uncapped == Some(true) {
        ", uncapped"
    } else {
        ""
    };
    Some(format!("{}{cap}", mode.as_str()?))
}

fn delete_on_empty(config: &StreamConfig) -> Option<String> {
    let secs = config.delete_on_empty?.min_age_secs;
    (secs > 0).then(|| format!("after {}", duration(secs)))
}

fn expiry(info: &DurableInfo) -> Option<String> {
    match info.ttl_secs {
        Some(secs) => Some(format!("after {} idle", duration(secs))),
        None => info.expires_at.map(|it| time(it.0)),
    }
}

pub fn duration(secs: u64) -> String {
    const DAY_SECS: u64 = 86_400;
    match (secs / DAY_SECS, secs % DAY_SECS) {
        (days @ 1.., 0) => format!("{days}d"),
        _ => humantime::format_duration(Duration::from_secs(secs)).to_string(),
    }
}

fn encryption(cipher: Option<Cipher>) -> String {
    cipher.map_or("none", Cipher::name).to_owned()
}

fn state(closed: bool) -> String {
    if closed { "closed" } else { "open" }.to_owned()
}

fn size(bytes: Option<u64>) -> Option<String> {
    bytes.map(|bytes| ByteSize(bytes).to_string())
}

fn last_write(tail: StreamPosition) -> Option<String> {
    (tail.timestamp > 0).then(|| time(tail.timestamp))
}

pub fn time(ms: u64) -> String {
    Rfc3339(ms - ms % 1000).to_string()
}
