//! Collects the answers of the admin service: from this node if it is standalone, otherwise from the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_server_base::top::Kind;
use tokio::time::Instant;
use tonic::Request;

use crate::admin::client::{CallError, Client, Failure, Reach};
use crate::admin::pb::{self, admin_server::Admin};
use crate::admin::service::AdminService;
use crate::admin::status::ClusterStatus;
use crate::admin::top;
use crate::config::ClusterConfig;

/// For finding the leader and one more round of requests.
const TIMEOUT: Duration = Duration::from_secs(8);
/// A mean over a longer time is not shown as the current load.
const RATE_SPAN_MAX: Duration = Duration::from_secs(30);

pub struct Answers {
    pub status: ClusterStatus,
    pub channels: Vec<pb::Channel>,
    pub zones: Vec<pb::Zone>,
    pub moves: Vec<pb::MovedStream>,
    pub tops: Vec<pb::TopResponse>,
    /// Why some of these are missing.
    pub failures: Vec<String>,
}

pub enum Source {
    Standalone(Arc<AdminService>, Totals),
    Cluster(Box<ClusterConfig>, Meta),
}

/// The bytes that each channel had taken at the last report. A standalone node has no heartbeats that carry rates.
#[derive(Default)]
pub struct Totals(BTreeMap<u32, (Instant, u64)>);

impl Source {
    pub(super) async fn ask(&mut self, env: &Env) -> anyhow::Result<Answers> {
        match self {
            Self::Standalone(admin, totals) => ask_locally(admin, totals).await,
            Self::Cluster(config, meta) => {
                let members = meta.members().into_iter();
                let asked = members.filter(|member| member.voter || member.node == config.node);
                let reach = Reach::peers(config, asked.map(|member| member.address).collect());
                ask_cluster(&Client::new(reach, env.clone(), TIMEOUT)?).await
            }
        }
    }
}

async fn ask_locally(admin: &AdminService, totals: &mut Totals) -> anyhow::Result<Answers> {
    let mut described = admin
        .describe(Request::new(pb::DescribeRequest {}))
        .await?
        .into_inner();
    let channels = admin.list_channels(Request::new(pb::ListChannelsRequest::default()));
    let mut channels = channels.await?.into_inner().channels;
    let parts = admin.node()?;
    let (owned, now) = (parts.channels.owned(), Instant::now());
    for channel in &mut channels {
        let owned = owned.iter().find(|(id, _)| id.0 == channel.channel);
        channel.bytes_per_second =
            owned.and_then(|(id, owned)| totals.rate(id.0, owned.stats.metered_bytes.get(), now));
    }
    for node in &mut described.nodes {
        node.bytes_per_second = channels.iter().map(|channel| channel.bytes_per_second).sum();
    }
    let zones = admin.list_zones(Request::new(pb::ListZonesRequest::default()));
    let moves = admin.list_moves(Request::new(pb::ListMovesRequest {}));
    let top = admin.top(Request::new(top::request(Kind::Streams)));
    Ok(Answers {
        status: ClusterStatus::reported_by("", described),
        channels,
        zones: zones.await?.into_inner().zones,
        moves: moves.await?.into_inner().moves,
        tops: vec![top.await?.into_inner()],
        failures: Vec::new(),
    })
}

async fn ask_cluster(client: &Client) -> anyhow::Result<Answers> {
    let status = client.status().await?;
    let channels = client.query(status.address(), pb::ListChannelsRequest::default());
    let zones = client.query(status.address(), pb::ListZonesRequest::default());
    let moves = client.query(status.address(), pb::ListMovesRequest {});
    let tops = join_all(status.members().map(|node| traffic_of(client, node)));
    let (channels, zones, moves, tops) = tokio::join!(channels, zones, moves, tops);
    let mut failures = Vec::new();
    let tops = tops
        .into_iter()
        .map(|(node, top)| or_noted(top, &format!("The traffic of node {node}"), &mut failures));
    Ok(Answers {
        tops: tops.collect(),
        channels: or_noted(channels, "The list of channels", &mut failures).channels,
        zones: or_noted(zones, "The list of zones", &mut failures).zones,
        moves: or_noted(moves, "The list of moves", &mut failures).moves,
        failures,
        status,
    })
}

/// A silent node is not asked, because every report would wait for its timeout.
async fn traffic_of(client: &Client, node: &pb::Node) -> (u64, Result<pb::TopResponse, CallError>) {
    if node.is_unreachable() {
        let error = CallError::new(Failure::Transient, "the node is unreachable");
        return (node.node, Err(error));
    }
    let top = client.query(&node.cluster_address, top::request(Kind::Streams));
    (node.node, top.await)
}

fn or_noted<T: Default>(answer: Result<T, CallError>, what: &str, failures: &mut Vec<String>) -> T {
    answer.unwrap_or_else(|error| {
        failures.push(format!("{what} is missing: {}", error.message));
        T::default()
    })
}

impl Totals {
    /// Bytes per second since the last call, if that was recent.
    fn rate(&mut self, channel: u32, total: u64, now: Instant) -> Option<u64> {
        let (then, before) = self.0.insert(channel, (now, total))?;
        let span = Some(now - then).filter(|span| *span <= RATE_SPAN_MAX)?;
        (total.saturating_sub(before) * 1000).checked_div(span.as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_two_recent_totals() {
        let (mut totals, start) = (Totals::default(), Instant::now());
        let rates = [(0, 500), (2, 2500), (3, 2500), (100, 9000)]
            .map(|(seconds, total)| totals.rate(1, total, start + Duration::from_secs(seconds)));
        assert_eq!(rates, [None, Some(1000), Some(0), None]);
    }
}
