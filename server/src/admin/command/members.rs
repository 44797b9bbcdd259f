//! The commands that change the members of the cluster, and its leader.

use anyhow::bail;
use serde_json::json;

use super::Session;
use super::drain::lives;
use super::status::{ask_member, doubt};
use crate::admin::client::Failure;
use crate::admin::pb::{self, State};
use crate::admin::status::{ClusterStatus, too_few_without};

/// A member that lacks no more entries than this has caught up, because others go on writing meanwhile.
const CAUGHT_UP_LAG_MAX: u64 = 100;

impl Session {
    pub(super) async fn add(&mut self, node: u64, address: &str, promote: bool) -> anyhow::Result<()> {
        let status = self.led().await?;
        if let Some(known) = status.node(node)
            && known.member
            && matches!(known.state(), State::Expired | State::Silent)
        {
            bail!(
                "node {node} is already a member at {} but is not responding. Start it at that address; if \
                 its disk was lost, run `millrace cluster remove {node}` and add the replacement with a \
                 new node ID",
                known.cluster_address
            );
        }
        self.make_member(node, address).await?;
        let was_voter = loop {
            let status = self.led().await?;
            let mut lacking = lacks(&status, node);
            if let (None, Some(member)) = (&lacking, status.node(node)) {
                // The leader may not have missed it yet.
                let answer = ask_member(&self.client, status.best(), member).await;
                let found = answer.map_or_else(Some, |answer| doubt(status.best(), &answer));
                lacking = found.map(|found| format!("it {found}"));
            }
            match lacking {
                None => break status.node(node).is_some_and(|known| known.voter),
                Some(lacks) => self.wait(&format!("node {node} is a member; {lacks}")).await?,
            }
        };
        if promote {
            self.give_vote(node).await?;
        }
        let voter = promote || was_voter;
        let vote = if voter {
            "is a voter"
        } else {
            "is a learner (non-voting)"
        };
        let text = format!("node {node} has caught up and {vote}\n");
        self.print(&json!({"node": node, "member": true, "voter": voter}), &text)
    }

    /// Retries until the deadline, because the node may be starting and DNS may have cached that its name is missing.
    async fn make_member(&mut self, node: u64, address: &str) -> anyhow::Result<()> {
        let request = pb::AddRequest {
            node,
            address: address.to_owned(),
        };
        loop {
            let status = self.led().await?;
            let added = self.client.add(self.client.deadline, status.address(), &request);
            let Err(error) = added.await else { return Ok(()) };
            let why = match error.kind {
                Failure::Transient => error.to_string(),
                Failure::NewNodeUnreachable => format!(
                    "{error}. Check that node {node} is running and that {address} is its cluster address \
                     (--cluster-addr), not its HTTP API address"
                ),
                _ => bail!("adding node {node}: {error}"),
            };
            self.wait(&format!("adding node {node}: {why}")).await?;
        }
    }

    pub(super) async fn promote(&mut self, node: u64) -> anyhow::Result<()> {
        let status = self.led().await?;
        self.member(&status, node)?;
        self.give_vote(node).await?;
        let text = format!("node {node} is a voter\n");
        self.print(&json!({"node": node, "member": true, "voter": true}), &text)
    }

    async fn give_vote(&mut self, node: u64) -> anyhow::Result<()> {
        let what = format!("promoting node {node} to voter");
        self.retry(&what, pb::PromoteRequest { node }).await.map(drop)
    }

    pub(super) async fn remove(&mut self, node: u64) -> anyhow::Result<()> {
        let status = self.led().await?;
        self.member(&status, node)?;
        let voter = status.node(node).is_some_and(|known| known.voter);
        if voter && let Some(why) = too_few_without(&status.best().nodes, node) {
            bail!("cannot remove node {node}: {why}");
        }
        let warning = self.may_lose_disk(&status, node).await?;
        let is_alive = lives(&status, node);
        if is_alive && let Err(error) = self.empty(node).await {
            // A node that has expired meanwhile does not have to be drained.
            let status = self.client.status().await;
            if !status.is_ok_and(|status| status.has_leader() && !lives(&status, node)) {
                bail!("{error:#}. Node {node} was not removed. {}", may_be_drained(node));
            }
        }
        let what = format!("removing node {node}");
        match self.retry(&what, pb::RemoveRequest { node }).await {
            Ok(_) => {}
            Err(error) if is_alive => bail!("{error:#}. {}", may_be_drained(node)),
            Err(error) => return Err(error),
        }
        if let Some(warning) = warning {
            self.progress.note(&warning);
        }
        let advice = if status.node(node).is_some_and(|known| known.worker) {
            "If the worker is still running, it exits, and joins under a new ID when it is started again"
        } else {
            "Stop its process if it is still running, and do not reuse its node ID or data directory"
        };
        let text = format!("node {node} was removed from the cluster. {advice}\n");
        self.print(&json!({"node": node, "member": false, "voter": false}), &text)
    }

    pub(super) async fn transfer_leader(&mut self, to: Option<u64>) -> anyhow::Result<()> {
        let status = self.led().await?;
        if let Some(to) = to {
            self.member(&status, to)?;
        }
        let leader = self.lead(to).await?;
        let text = format!("node {leader} is the leader\n");
        self.print(&json!({"leader": leader}), &text)
    }

    /// Has another voter lead, and waits until that node says so itself.
    pub(super) async fn lead(&mut self, to: Option<u64>) -> anyhow::Result<u64> {
        let request = pb::TransferLeaderRequest { to };
        let leader = self.retry("transferring leadership", request).await?.leader;
        loop {
            let status = self.led().await?;
            if status.best().node == leader {
                return Ok(leader);
            }
            self.wait(&format!(
                "node {} is the leader; waiting for node {leader} to take over",
                status.best().node
            ))
            .await?;
        }
    }
}

fn may_be_drained(node: u64) -> String {
    format!(
        "If `millrace cluster nodes` shows it as draining, undo that with `millrace cluster resume {node}`"
    )
}

/// What an added node still has to do; `None` if it has caught up.
fn lacks(status: &ClusterStatus, node: u64) -> Option<String> {
    let known = match status.node(node) {
        Some(known) if known.member => known,
        _ => return Some("the leader does not list it yet".into()),
    };
    let itself = status.best().node == node;
    match (known.state(), known.lag) {
        (State::Alive | State::Draining, _) if itself => None,
        (State::Alive | State::Draining, Some(lag)) if lag <= CAUGHT_UP_LAG_MAX => None,
        (_, Some(lag)) if lag > CAUGHT_UP_LAG_MAX => Some(format!("it is {lag} log entries behind")),
        (State::Joining, Some(_)) => Some("it has replicated the log but has not registered yet".into()),
        (_, None) => Some("it has not responded to the leader yet".into()),
        _ => Some(format!("its state is {}", known.state_name())),
    }
}
