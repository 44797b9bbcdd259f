//! The output of `millrace cluster status`.

use std::collections::BTreeMap;

use millrace_api::printable;
use millrace_metadata::record::Security;
use millrace_server_node::json_object;
use serde::Serialize;

use super::condition_json;
use crate::admin::pb::{self, State};
use crate::admin::status::{ClusterStatus, Verdict};

pub fn status(status: &ClusterStatus, verdict: &Verdict) -> anyhow::Result<(impl Serialize, String)> {
    let best = status.best();
    let (voters, learners) = Group::voters_and_learners(status);
    let (security, security_text) = recorded_security(status)?;
    let json = json_object! {
        verdict: verdict.name(),
        healthy: verdict.is_healthy(),
        reasons: verdict.reasons(),
        cluster: &best.cluster,
        cluster_id: &best.cluster_id,
        leader: best.leader,
        term: best.term,
        applied_index: best.applied_index,
        voters: voters.nodes,
        learners: learners.nodes,
        voters_answering: voters.reachable,
        learners_answering: learners.reachable,
        nodes: status.members().count(),
        nodes_alive: alive(status).count(),
        workers: alive(status).filter(|node| node.worker).count(),
        workers_wanted: best.workers_wanted,
        channels: best.channels,
        channels_owned: best.channels_owned,
        channels_active: best.channels_active,
        answered_by: best.node,
        security: security,
        caches: Vec::from_iter(best.caches.iter().map(cache_json)),
    };
    Ok((json, format!("{verdict}\n\n{}", details(status, &security_text))))
}

fn details(status: &ClusterStatus, security: &str) -> String {
    let best = status.best();
    let (channels, owned, active) = (best.channels, best.channels_owned, best.channels_active);
    if best.cluster_id.is_empty() {
        return format!("standalone node, {active} of {channels} channels active\n");
    }
    let members = status.members().count();
    let (nodes, stale) = if status.has_leader() {
        (format!("{} of {members} alive", alive(status).count()), "")
    } else {
        (format!("{members}, state unknown"), " (last known)")
    };
    let leader = match best.leader {
        Some(leader) => format!("node {leader}, term {}{stale}", best.term),
        None => format!("none, term {}", best.term),
    };
    let (voters, learners) = Group::voters_and_learners(status);
    let learners = (!learners.nodes.is_empty()).then(|| learners.text());
    let workers = alive(status).filter(|node| node.worker).count();
    let wanted = best.workers_wanted.map(|wanted| format!(", {wanted} wanted"));
    let mut lines = vec![
        format!("cluster   {} ({})", best.cluster, best.cluster_id),
        format!("leader    {leader}"),
        format!("voters    {}", voters.text()),
        format!("learners  {}", learners.as_deref().unwrap_or("none")),
        format!("nodes     {nodes}"),
        format!("workers   {workers} alive{}{stale}", wanted.unwrap_or_default()),
        format!("channels  {owned} of {channels} owned, {active} active{stale}"),
        format!("security  {security}"),
        format!("applied   entry {} on node {}", best.applied_index, best.node),
    ];
    if !best.caches.is_empty() {
        lines.push(format!("caches    {}", caches_text(&best.caches)));
    }
    lines.join("\n") + "\n"
}

fn alive(status: &ClusterStatus) -> impl Iterator<Item = &pb::Node> {
    status
        .members()
        .filter(|node| matches!(node.state(), State::Alive | State::Draining))
}

#[derive(Default)]
struct Group {
    nodes: Vec<u64>,
    /// How many answer the leader or, where that is unknown, have answered this command.
    reachable: usize,
}

impl Group {
    fn voters_and_learners(status: &ClusterStatus) -> (Self, Self) {
        let (mut voters, mut learners) = (Self::default(), Self::default());
        for member in status.members() {
            let group = if member.voter { &mut voters } else { &mut learners };
            group.nodes.push(member.node);
            group.reachable += usize::from(member.answers.unwrap_or(status.has_answered(member.node)));
        }
        (voters, learners)
    }

    fn text(&self) -> String {
        let ids = Vec::from_iter(self.nodes.iter().map(u64::to_string)).join(", ");
        format!(
            "{} of {} reachable (all: {ids})",
            self.reachable,
            self.nodes.len()
        )
    }
}

fn cache_json(cache: &pb::Cache) -> impl Serialize {
    json_object! {
        cache: cache.cache,
        zone: &cache.zone,
        address: &cache.address,
        in_use: cache.in_use,
        express: cache.express,
        bytes: cache.bytes,
        capacity_bytes: cache.capacity_bytes,
        conditions: Vec::from_iter(cache.conditions.iter().map(condition_json)),
    }
}

fn caches_text(caches: &[pb::Cache]) -> String {
    let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for cache in caches {
        let (in_use, all) = zones.entry(&cache.zone).or_default();
        *in_use += usize::from(cache.in_use);
        *all += 1;
    }
    let zones = zones.into_iter().map(|(zone, (in_use, all))| match zone {
        "" => format!("{in_use} of {all} in use"),
        zone => format!("{in_use} of {all} in use in zone {}", printable::line(zone)),
    });
    Vec::from_iter(zones).join(", ")
}

/// The security settings that are recorded for the cluster.
pub fn recorded_security(status: &ClusterStatus) -> anyhow::Result<(impl Serialize, String)> {
    let Some(recorded) = &status.best().recorded_security else {
        return Ok((None, "none recorded; each node's own settings apply".into()));
    };
    let security = recorded.settings()?;
    Ok((Some(security_json(&security)), security.to_string()))
}

pub fn security_json(security: &Security) -> impl Serialize + use<> {
    json_object! {
        auth: if security.tokens { "tokens" } else { "none" },
        auth_metrics: security.metrics,
        audit: security.audit.as_ref().map(ToString::to_string),
    }
}
