//! `drain` and `resume`: has a node give its channels and its leadership to others, and take channels again.

use anyhow::bail;
use serde_json::json;

use super::Session;
use crate::admin::client::Failure;
use crate::admin::pb::{self, State};
use crate::admin::status::ClusterStatus;

impl Session {
    pub(super) async fn drain(&mut self, node: u64) -> anyhow::Result<()> {
        self.empty(node).await?;
        let text = format!(
            "node {node} is drained and owns no channels. To undo this, run `millrace cluster resume \
             {node}` or restart the node\n"
        );
        self.print(&json!({"node": node, "state": "draining", "channels": 0}), &text)
    }

    /// Waits until the node owns nothing and does not lead.
    pub(super) async fn empty(&mut self, node: u64) -> anyhow::Result<()> {
        let status = self.led().await?;
        self.member(&status, node)?;
        if !has_heir(&status, node) {
            bail!(
                "cannot drain node {node}: no other live node can take over its channels (workers do not count)"
            );
        }
        // The leader's view may be from before a restart, which ends a drain.
        if status
            .node(node)
            .is_some_and(|known| known.state() == State::Draining)
        {
            self.set_aside(&status, node, true).await?;
        }
        loop {
            let status = self.led().await?;
            let Some(known) = status.node(node) else {
                bail!("node {node} is no longer a member of the cluster");
            };
            if known.state() != State::Draining {
                // Repeated, because a node that was restarted meanwhile has forgotten it.
                self.set_aside(&status, node, true).await?;
            }
            let others_vote = status.members().any(|other| other.voter && other.node != node);
            let leads = status.best().node == node && others_vote;
            if leads {
                // One attempt, and only at this node, because it may also hand over by itself.
                let transferred = self
                    .client
                    .ask(status.address(), pb::TransferLeaderRequest { to: None })
                    .await;
                let why = transferred.map_or_else(|error| format!(": {error}"), |_| String::new());
                self.wait(&format!("transferring leadership away from node {node}{why}"))
                    .await?;
                continue;
            }
            if known.channels == 0 && known.state() == State::Draining {
                return Ok(());
            }
            let left = match known.channels {
                0 => "has not reported to the leader that it is draining yet".to_owned(),
                1 => "still owns 1 channel".to_owned(),
                left => format!("still owns {left} channels"),
            };
            self.wait(&format!("node {node} {left}")).await?;
        }
    }

    pub(super) async fn resume(&mut self, node: u64) -> anyhow::Result<()> {
        loop {
            let status = self.led().await?;
            self.member(&status, node)?;
            // The node is asked in any case, because the leader's view may be out of date.
            let told = self.set_aside(&status, node, false).await?;
            if told
                && status
                    .node(node)
                    .is_some_and(|known| known.state() == State::Alive)
            {
                break;
            }
            self.wait(&format!(
                "waiting for node {node} to report to the leader that it has resumed"
            ))
            .await?;
        }
        let text = format!("node {node} has resumed and is not drained\n");
        self.print(&json!({"node": node, "state": "alive"}), &text)
    }

    /// Asks the node itself to be cordoned, or no longer. If it does not answer and may be alive, this only waits: the
    /// caller looks at the cluster again, and so notices when the node expires. Returns whether it answered.
    async fn set_aside(&mut self, status: &ClusterStatus, node: u64, aside: bool) -> anyhow::Result<bool> {
        let address = self.member(status, node)?;
        let request = pb::SetAsideRequest { node, aside };
        let Err(error) = self.client.ask(&address, request).await else {
            return Ok(true);
        };
        let failed = format!("request to node {node} at {address} failed: {error}");
        if error.kind == Failure::Transient && lives(status, node) {
            return self.wait(&failed).await.map(|()| false);
        }
        bail!("{failed}. To take the node out of service, stop it: other nodes will take over its channels")
    }
}

/// Whether the node is alive, or may be: a leader that has just begun does not know yet.
pub(super) fn lives(status: &ClusterStatus, node: u64) -> bool {
    let known = status.node(node);
    known.is_some_and(|known| matches!(known.state(), State::Alive | State::Draining | State::Unknown))
}

/// Whether another node can take channels. Workers do not count, because all of them may leave.
fn has_heir(status: &ClusterStatus, node: u64) -> bool {
    let may_take = |other: &pb::Node| matches!(other.state(), State::Alive | State::Unknown);
    status
        .members()
        .any(|other| other.node != node && !other.is_transient() && may_take(other))
}
