//! `drain` and `resume`: has a node give its channels and its leadership to others, and take channels again.

use anyhow::bail;
use serde_json::json;

use super::{Session, again};
use crate::admin::client::Seen;
use crate::admin::pb::{self, State};

impl Session {
    pub(super) async fn drain(&mut self, node: u64) -> anyhow::Result<bool> {
        self.empty(node).await?;
        let text = format!(
            "node {node} is drained and owns no channels. To undo this, run `millrace cluster resume \
             {node}` or restart the node\n"
        );
        self.print(&json!({"node": node, "state": "draining", "channels": 0}), &text)?;
        Ok(true)
    }

    /// Waits until the node owns nothing and does not lead.
    pub(super) async fn empty(&mut self, node: u64) -> anyhow::Result<()> {
        let seen = self.led().await?;
        self.member(&seen, node)?;
        if !has_heir(&seen, node) {
            bail!(
                "cannot drain node {node}: no other live node can take over its channels (workers do not count)"
            );
        }
        // The leader's view may be from before a restart, which ends a drain.
        if seen
            .node(node)
            .is_some_and(|known| known.state() == State::Draining)
        {
            self.set_aside(&seen, node, true).await?;
        }
        loop {
            let seen = self.led().await?;
            let Some(known) = seen.node(node) else {
                bail!("node {node} is no longer a member of the cluster");
            };
            if known.state() != State::Draining {
                // Repeated, because a node that was restarted meanwhile has forgotten it.
                self.set_aside(&seen, node, true).await?;
            }
            let others_vote = seen
                .best()
                .nodes
                .iter()
                .any(|other| other.voter && other.node != node);
            let leads = seen.best().node == node && others_vote;
            if leads {
                self.progress
                    .say(&format!("transferring leadership away from node {node}"));
                self.lead(None).await?;
            } else if known.channels == 0 && known.state() == State::Draining {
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

    pub(super) async fn resume(&mut self, node: u64) -> anyhow::Result<bool> {
        loop {
            let seen = self.led().await?;
            self.member(&seen, node)?;
            // The node is asked in any case: a new leader of 030deb2 shows a drained node as alive until it hears of it.
            let told = self.set_aside(&seen, node, false).await?;
            if told && seen.node(node).is_some_and(|known| known.state() == State::Alive) {
                break;
            }
            self.wait(&format!(
                "waiting for node {node} to report to the leader that it has resumed"
            ))
            .await?;
        }
        let text = format!("node {node} has resumed and is not drained\n");
        self.print(&json!({"node": node, "state": "alive"}), &text)?;
        Ok(true)
    }

    /// Asks the node itself to be cordoned, or no longer. If it does not answer and may be alive, this only waits: the
    /// caller looks at the cluster again, and so notices when the node expires. Returns whether it answered.
    async fn set_aside(&mut self, seen: &Seen, node: u64, aside: bool) -> anyhow::Result<bool> {
        let address = self.member(seen, node)?;
        let request = pb::SetAsideRequest { node, aside };
        let asked = self
            .client
            .ask(&address, async |mut admin| admin.set_aside(request).await);
        let Err(status) = asked.await else {
            return Ok(true);
        };
        let failed = format!(
            "request to node {node} at {address} failed: {}",
            self.client.why(&status)
        );
        if again(&status) && lives(seen, node) {
            return self.wait(&failed).await.map(|()| false);
        }
        bail!("{failed}. To take the node out of service, stop it: other nodes will take over its channels")
    }
}

/// Whether the node is alive, or may be: a leader that has just begun does not know yet.
pub(super) fn lives(seen: &Seen, node: u64) -> bool {
    let known = seen.node(node);
    known.is_some_and(|known| matches!(known.state(), State::Alive | State::Draining | State::Unknown))
}

/// Whether another node can take channels. Workers do not count, because all of them may leave.
fn has_heir(seen: &Seen, node: u64) -> bool {
    let may_take = |other: &pb::Node| matches!(other.state(), State::Alive | State::Unknown);
    seen.best().nodes.iter().any(|other| {
        other.node != node && other.member && !other.frontend && !other.worker && may_take(other)
    })
}
