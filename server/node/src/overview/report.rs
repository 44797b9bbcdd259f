//! The JSON of `GET /v1/cell`. An absent value is `null`, and times are RFC 3339.
//!
//! Node IDs are strings, because those of frontends and workers do not fit a JavaScript number.

use millrace_api::json::Rfc3339;
use millrace_server_base::top::{ByMeasure, Estimates};
use serde::Serialize;

use crate::admin::pb::{self, moved_stream::Outcome};
use crate::admin::view::state_name;

/// Streams that are listed for each of the three measures.
const TOP_STREAMS: usize = 10;

#[derive(Serialize)]
pub struct Report {
    pub at: Rfc3339,
    /// The cluster's name; `None` on a standalone node.
    pub cluster: Option<String>,
    /// `healthy`, `degraded` or `no leader`, as in `millrace cluster status`.
    pub verdict: &'static str,
    pub reasons: Vec<String>,
    pub conditions: Vec<Condition>,
    pub nodes: Vec<Node>,
    /// The Express replica stores; empty without Express.
    pub zones: Vec<Zone>,
    pub channels: Vec<Channel>,
    /// Streams that the leader moved recently, newest first.
    pub moves: Vec<Move>,
    /// Of the whole cell.
    pub traffic: Rates,
    /// Ordered by appended bytes.
    pub top_streams: Vec<TopStream>,
    /// `None` if the answering node has no backup schedule (the setting `backup`).
    pub backups: Option<Backups>,
    /// What is missing from this report, and why: one sentence each.
    pub incomplete: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct Condition {
    pub name: String,
    /// `None` if it concerns the whole cell, or a cache.
    pub node: Option<String>,
    pub why: String,
    /// Commands and settings are in backticks.
    pub remedy: &'static str,
    /// Whether the cell is unhealthy while it lasts.
    pub degrades: bool,
}

#[derive(Serialize)]
pub struct Node {
    node: String,
    /// The availability zone; may be empty.
    zone: String,
    /// `voter`, `learner`, `worker`, `frontend` or `removed`.
    role: &'static str,
    leader: bool,
    /// `alive`, `draining`, `joining`, `silent`, `expired`, `removed` or `unknown`.
    state: &'static str,
    /// The cluster address; empty on a standalone node.
    address: String,
    channels: u32,
    bytes_per_second: Option<u64>,
    /// Entries of the metadata log that it lacks.
    lag: Option<u64>,
    heartbeat_age_ms: Option<u64>,
}

#[derive(Serialize)]
pub struct Zone {
    zone: u32,
    store: String,
    /// `ok`, `dark` (not answering), `blank`, `foreign` or `unknown`.
    state: String,
    why: String,
}

#[derive(Serialize)]
pub struct Channel {
    channel: u32,
    /// `standard` or `express`.
    class: String,
    owner: Option<String>,
    /// `active`, `spare`, `closing`, `recovering` or `unowned`.
    state: &'static str,
    open_streams: u64,
    bytes_per_second: Option<u64>,
}

#[derive(Serialize)]
pub struct Move {
    at: Rfc3339,
    /// Empty, like `stream`, if the stream was deleted since.
    basin: String,
    stream: String,
    /// Channels.
    from: u32,
    to: u32,
    why: String,
    /// How long appends were paused.
    paused_ms: f64,
}

#[derive(Serialize)]
pub struct Rates {
    append_bytes_per_second: f64,
    read_bytes_per_second: f64,
    requests_per_second: f64,
}

#[derive(Serialize)]
pub struct TopStream {
    basin: String,
    stream: String,
    /// Lower bounds.
    #[serde(flatten)]
    rates: Rates,
}

#[derive(Clone, Serialize)]
pub struct Backups {
    /// Without credentials.
    pub target: String,
    pub every_secs: u64,
    pub keep_secs: u64,
    /// The latest complete backups, newest first. `None` until the target has been listed.
    pub recent: Option<Vec<Backup>>,
    /// Why the last listing failed or left something out.
    pub error: Option<String>,
}

#[derive(Clone, Serialize)]
pub struct Backup {
    pub id: String,
    pub began_at: Rfc3339,
    pub took_ms: u64,
    pub basins: u64,
    pub streams: u64,
    pub bytes: u64,
}

impl Node {
    pub fn new(node: &pb::Node, leader: Option<u64>) -> Self {
        Self {
            node: node.node.to_string(),
            zone: node.zone.clone(),
            role: match node {
                pb::Node { member: false, .. } => "removed",
                pb::Node { voter: true, .. } => "voter",
                pb::Node { frontend: true, .. } => "frontend",
                pb::Node { worker: true, .. } => "worker",
                _ => "learner",
            },
            leader: leader == Some(node.node),
            state: state_name(node.state()),
            address: node.cluster_address.clone(),
            channels: node.channels,
            bytes_per_second: node.bytes_per_second,
            lag: node.lag,
            heartbeat_age_ms: node.heartbeat_age_ms,
        }
    }
}

impl From<pb::Zone> for Zone {
    fn from(zone: pb::Zone) -> Self {
        Self {
            zone: zone.zone,
            store: zone.store,
            state: zone.state,
            why: zone.why,
        }
    }
}

impl From<pb::Channel> for Channel {
    fn from(channel: pb::Channel) -> Self {
        Self {
            state: match channel {
                pb::Channel { owner: None, .. } => "unowned",
                pb::Channel { activated: false, .. } => "recovering",
                pb::Channel { closing: true, .. } => "closing",
                pb::Channel { spare: true, .. } => "spare",
                _ => "active",
            },
            channel: channel.channel,
            class: channel.class,
            owner: channel.owner.map(|node| node.to_string()),
            open_streams: channel.open_streams,
            bytes_per_second: channel.bytes_per_second,
        }
    }
}

impl Move {
    /// `None` unless a stream has moved.
    pub fn new(moved: pb::MovedStream) -> Option<Self> {
        let Outcome::StoodStillUs(micros) = moved.outcome? else {
            return None;
        };
        Some(Self {
            at: Rfc3339(moved.at_ms),
            basin: moved.basin,
            stream: moved.stream,
            from: moved.from,
            to: moved.to,
            why: moved.why,
            paused_ms: micros as f64 / 1000.0,
        })
    }
}

impl Rates {
    pub fn new([appended, read, requests]: &ByMeasure<Estimates>, rate: impl Fn(&Estimates) -> f64) -> Self {
        Self {
            append_bytes_per_second: rate(appended),
            read_bytes_per_second: rate(read),
            requests_per_second: rate(requests),
        }
    }
}

/// The busiest streams by any measure.
pub fn top_streams(load: &ByMeasure<Estimates>) -> Vec<TopStream> {
    let busiest = load
        .iter()
        .flat_map(|measure| measure.ranked().into_iter().take(TOP_STREAMS));
    let mut names: Vec<&str> = busiest.collect();
    let appended = |name: &str| load[0].of(name).min;
    names.sort_by(|a, b| appended(b).total_cmp(&appended(a)).then(a.cmp(b)));
    names.dedup();
    let listed = names.into_iter().filter_map(|name| {
        let (basin, stream) = name.split_once('/')?;
        Some(TopStream {
            basin: basin.into(),
            stream: stream.into(),
            rates: Rates::new(load, |measure| measure.of(name).min),
        })
    });
    listed.collect()
}
