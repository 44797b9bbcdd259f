//! The JSON of `GET /v1/cell`. An absent value is `null`, and times are RFC 3339.
//!
//! Node IDs are strings, because those of frontends and workers do not fit a JavaScript number.

use millrace_api::json::{self, Rfc3339};
use millrace_server_base::top::{ByMeasure, Estimates};
use serde::Serialize;

use super::conditions;
use super::source::Answers;
use crate::admin::pb::{self, moved_stream::Outcome};
use crate::admin::top;
use crate::json_object;

/// Streams that are listed for each of the three measures.
const TOP_STREAMS: usize = 10;
const MOVES_SHOWN: usize = 20;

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

/// `cluster` is `None` on a standalone node, and `backups` on a node without a backup schedule.
pub fn render(answers: Answers, cluster: Option<String>, backups: Option<Backups>, now_ms: u64) -> Vec<u8> {
    let (best, verdict) = (answers.status.best(), answers.status.verdict());
    let mut load = ByMeasure::<Estimates>::default();
    for answer in answers.tops {
        top::add_rates(&mut load, answer);
    }
    let [appended, read, requests] = &load;
    let leader = best.leader.filter(|_| best.leads);
    let nodes = best.nodes.iter().filter(|node| node.is_listed());
    json::to_vec(&json_object! {
        at: Rfc3339(now_ms),
        cluster: cluster,
        verdict: verdict.name(),
        reasons: verdict.reasons(),
        conditions: conditions::of(best, &verdict),
        nodes: Vec::from_iter(nodes.map(|listed| node(listed, leader))),
        zones: Vec::from_iter(answers.zones.iter().map(zone)),
        channels: Vec::from_iter(answers.channels.iter().map(channel)),
        moves: Vec::from_iter(answers.moves.iter().rev().filter_map(completed_move).take(MOVES_SHOWN)),
        traffic: json_object! {
            append_bytes_per_second: appended.total,
            read_bytes_per_second: read.total,
            requests_per_second: requests.total,
        },
        top_streams: top_streams(&load),
        backups: backups,
        incomplete: answers.failures,
    })
}

fn node(node: &pb::Node, leader: Option<u64>) -> impl Serialize {
    json_object! {
        node: node.node.to_string(),
        zone: &node.zone,
        role: node.role().unwrap_or("removed"),
        leader: leader == Some(node.node),
        state: node.state_name(),
        address: &node.cluster_address,
        channels: node.channels,
        bytes_per_second: node.bytes_per_second,
        lag: node.lag,
        heartbeat_age_ms: node.heartbeat_age_ms,
    }
}

fn zone(zone: &pb::Zone) -> impl Serialize {
    json_object! { zone: zone.zone, store: &zone.store, state: &zone.state, why: &zone.why }
}

fn channel(channel: &pb::Channel) -> impl Serialize {
    json_object! {
        channel: channel.channel,
        class: &channel.class,
        owner: channel.owner.map(|node| node.to_string()),
        state: match channel {
            pb::Channel { owner: None, .. } => "unowned",
            pb::Channel { activated: false, .. } => "recovering",
            pb::Channel { closing: true, .. } => "closing",
            pb::Channel { spare: true, .. } => "spare",
            _ => "active",
        },
        open_streams: channel.open_streams,
        bytes_per_second: channel.bytes_per_second,
    }
}

fn completed_move(moved: &pb::MovedStream) -> Option<impl Serialize> {
    let Some(Outcome::StoodStillUs(micros)) = moved.outcome else {
        return None;
    };
    Some(json_object! {
        at: Rfc3339(moved.at_ms),
        basin: &moved.basin,
        stream: &moved.stream,
        from: moved.from,
        to: moved.to,
        why: &moved.why,
        paused_ms: micros as f64 / 1000.0,
    })
}

/// The busiest streams by any measure, ordered by appended bytes. The rates are lower bounds.
fn top_streams(load: &ByMeasure<Estimates>) -> Vec<impl Serialize> {
    let busiest = load
        .iter()
        .flat_map(|measure| measure.ranked().into_iter().take(TOP_STREAMS));
    let mut names: Vec<&str> = busiest.collect();
    let appended = |name: &str| load[0].of(name).min;
    names.sort_by(|a, b| appended(b).total_cmp(&appended(a)).then(a.cmp(b)));
    names.dedup();
    let listed = names.into_iter().filter_map(|name| {
        let (basin, stream) = name.split_once('/')?;
        let [appended, read, requests] = load.each_ref().map(|measure| measure.of(name).min);
        Some(json_object! {
            basin: basin,
            stream: stream,
            append_bytes_per_second: appended,
            read_bytes_per_second: read,
            requests_per_second: requests,
        })
    });
    listed.collect()
}
