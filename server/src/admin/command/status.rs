//! `status`: healthy only if every member says so itself.
//!
//! The leader's view is not enough. It takes seconds to miss a node.

use std::time::Duration;

use futures::future::join_all;
use millrace_metadata::version::VERSION_PREVIOUS;
use tokio::time::{Instant, sleep, timeout_at};

use super::Session;
use crate::admin::client::Client;
use crate::admin::pb;
use crate::admin::render;
use crate::admin::status::{ClusterStatus, Verdict};

/// Time for a member to apply what the leader had applied when it answered.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(50);

impl Session {
    pub(super) async fn status(&mut self, wait: bool) -> anyhow::Result<bool> {
        let mut last = judge(&self.client).await;
        while wait && !last.as_ref().is_ok_and(|(_, found)| found.is_healthy()) {
            let waits_for = match &last {
                Ok((_, found)) => found.to_string(),
                Err(_) => "no node answers".to_owned(),
            };
            let has_time = self.wait(&waits_for).await.is_ok();
            // An attempt that the deadline cuts short would blame nodes that work.
            match timeout_at(self.client.deadline - PAUSE, judge(&self.client)).await {
                Ok(next) if has_time => last = next,
                _ => break,
            }
        }
        self.progress.clear();
        let (status, found) = last?;
        let (json, text) = render::status(&status, &found)?;
        self.print(&json, &text)?;
        Ok(found.is_healthy())
    }
}

async fn judge(client: &Client) -> anyhow::Result<(ClusterStatus, Verdict)> {
    let mut status = client.status().await?;
    let mut found = status.verdict();
    if found.is_healthy() {
        found = confirmed(client, &mut status).await;
    }
    Ok((status, found))
}

/// The verdict after asking every member but frontends and workers. Adds what they say to `status`.
async fn confirmed(client: &Client, status: &mut ClusterStatus) -> Verdict {
    let mut leader = status.best().clone();
    let members = Vec::from_iter(status.members().filter(|node| !node.is_transient()));
    let answers = join_all(members.iter().map(|member| examine(client, &leader, member))).await;
    let mut doubts = match client
        .query(status.address(), pb::DescribeUpgradeRequest {})
        .await
    {
        Ok(upgrade) => unsupported_releases(&upgrade),
        Err(error) => vec![format!(
            "the leader did not list the releases of its members: {error}"
        )],
    };
    for (member, (answer, doubt)) in members.iter().zip(answers) {
        doubts.extend(doubt.map(|doubt| format!("node {} {doubt}", member.node)));
        let is_it = |node: &pb::Node| node.node == member.node;
        let Some(listed) = leader.nodes.iter_mut().find(|node| is_it(node)) else {
            continue;
        };
        match answer.and_then(|answer| answer.nodes.into_iter().find(is_it)) {
            // Newer than its last heartbeat.
            Some(itself) => listed.conditions = itself.conditions,
            None => listed.answers = None,
        }
    }
    // Drops the earlier answers, so that a member that did not answer this time counts as unreachable.
    *status = ClusterStatus::reported_by(status.address(), leader);
    match status.verdict() {
        found if doubts.is_empty() => found,
        Verdict::Degraded(reasons) => Verdict::Degraded([doubts, reasons].concat()),
        Verdict::Healthy { .. } | Verdict::NoLeader(_) => Verdict::Degraded(doubts),
    }
}

/// The member's own answer, and why it may not be up.
async fn examine(
    client: &Client,
    leader: &pb::DescribeResponse,
    member: &pb::Node,
) -> (Option<pb::DescribeResponse>, Option<String>) {
    let answer = match ask_member(client, leader, member).await {
        Ok(answer) => answer,
        Err(why) => return (None, Some(why)),
    };
    let found = doubt(leader, &answer);
    (Some(answer), found)
}

/// The members beside which no node of this release would start again.
fn unsupported_releases(upgrade: &pb::DescribeUpgradeResponse) -> Vec<String> {
    let is_too_old = |runs: &&pb::Runs| runs.version_max.is_some_and(|max| max < VERSION_PREVIOUS.0);
    let describe = |runs: &pb::Runs| {
        format!(
            "node {} runs a release that cannot share a cluster with this one; restart it with this release, or \
             check the cluster with that release's command",
            runs.node
        )
    };
    upgrade.members.iter().filter(is_too_old).map(describe).collect()
}

/// What the member itself says, once it has caught up or has had the time to. An error continues "node N".
pub(super) async fn ask_member(
    client: &Client,
    leader: &pb::DescribeResponse,
    member: &pb::Node,
) -> Result<pb::DescribeResponse, String> {
    if member.node == leader.node {
        return Ok(leader.clone());
    }
    let address = &member.cluster_address;
    let deadline = client.deadline.min(Instant::now() + CATCHES_UP_WITHIN);
    loop {
        let answer = client.describe(address).await;
        let answer = answer.map_err(|error| format!("does not answer at {address}: {error}"))?;
        if answer.node != member.node {
            return Err(format!("is not at {address}, where node {} answers", answer.node));
        }
        if !answer.serving
            || answer.applied_index >= leader.applied_index
            || Instant::now() + PAUSE >= deadline
        {
            return Ok(answer);
        }
        sleep(PAUSE).await;
    }
}

/// Why a member's answer does not show that it is up and has caught up. Continues "node N".
pub(super) fn doubt(leader: &pb::DescribeResponse, answer: &pb::DescribeResponse) -> Option<String> {
    if !answer.serving {
        Some("is starting or stopping".into())
    } else if (answer.leader, answer.term) != (Some(leader.node), leader.term) {
        Some(format!(
            "does not follow node {} in term {}",
            leader.node, leader.term
        ))
    } else if answer.applied_index < leader.applied_index {
        let behind = leader.applied_index - answer.applied_index;
        Some(format!("is {behind} log entries behind"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(node: u64) -> pb::DescribeResponse {
        pb::DescribeResponse {
            node,
            leader: Some(1),
            term: 7,
            applied_index: 100,
            serving: true,
            ..pb::DescribeResponse::default()
        }
    }

    #[test]
    fn a_member_counts_only_if_it_serves_follows_the_leader_and_has_caught_up() {
        let of = |change: fn(&mut pb::DescribeResponse)| {
            let mut member = answer(2);
            change(&mut member);
            doubt(&answer(1), &member)
        };
        assert_eq!(of(|member| member.applied_index = 101), None);
        assert_eq!(
            of(|member| member.applied_index = 90).unwrap(),
            "is 10 log entries behind"
        );
        assert_eq!(
            of(|member| member.serving = false).unwrap(),
            "is starting or stopping"
        );
        assert!(of(|member| member.leader = None).is_some());
        assert!(of(|member| member.term = 8).is_some());
    }
}
