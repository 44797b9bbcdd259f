//! Frontends and workers: nodes that come and go without an operator. Only workers own channels.
//!
//! ```text
//!  a fresh number ─► waits ─► a member is asked to add it ─► follows the log ─► registers, serves ─► has itself removed
//! ```
//!
//! Each has a replica of the metadata, like every node, in a directory that is empty at each start. Of one that has
//! left nothing is kept: see [`Control`](millrace_server_cluster::leader::Control).

use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_raft::error::MetaError;
use millrace_raft::group::{MemberSlot, Meta};
use millrace_server_base::env::Env;
use millrace_server_base::runner::Phase;
use millrace_server_cluster::removal;
use tokio::time::{Instant, sleep, timeout};

use crate::admin::client::{Client, NO_TIMEOUT, QUERY_TIMEOUT, Reach};
use crate::admin::pb;
use crate::config::{ClusterConfig, Role};
use crate::node::membership::Membership;
use crate::node::{NodeContext, NodeError, waiting};

/// Before another member is asked.
const PAUSE: Duration = Duration::from_millis(300);
/// The first attempts to join fail as a rule, because this node's own port does not answer the leader yet.
const WARNS_AFTER: Duration = Duration::from_secs(3);
/// Between two looks at whether a node that is catching up is still a member.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node that stops tries to leave the group. Otherwise the leader removes it later.
const LEAVES_WITHIN: Duration = Duration::from_secs(10);

/// A frontend or worker that is not in the group yet.
pub struct Joining {
    client: Client,
    /// Any of them passes the request on to the leader.
    members: Vec<String>,
    request: pb::AddRequest,
}

impl Joining {
    /// `None` for other nodes.
    pub fn of(config: &ClusterConfig, env: &Env) -> Option<Self> {
        let members = config.joins.clone()?;
        let reach = Reach::peers(config, members.clone());
        // An error: the files cannot be read, which ends the start with a message of its own.
        let client = Client::new(reach, env.clone(), NO_TIMEOUT).ok()?;
        let request = pb::AddRequest {
            node: config.node.0,
            address: config.cluster_advertise.clone(),
        };
        Some(Self {
            client,
            members,
            request,
        })
    }

    /// Has this node added, and resolves if it is removed again. Without a snapshot it knows no member but these, and
    /// cannot find that out in any other way.
    pub async fn until_removed(self, slot: MemberSlot) {
        self.be_added(&slot).await;
        for member in self.members.iter().cycle() {
            sleep(LOOK_INTERVAL).await;
            if let Some(leader) = self.ask_leader(member).await
                && !leader
                    .nodes
                    .iter()
                    .any(|it| it.member && it.node == self.request.node)
            {
                return;
            }
        }
    }

    /// The answer of the leader that this member names, if a quorum confirms it. Other members may be behind.
    async fn ask_leader(&self, member: &str) -> Option<pb::DescribeResponse> {
        let answer = self.client.describe(member).await.ok()?;
        if answer.leads {
            return Some(answer);
        }
        let leader = answer.nodes.iter().find(|it| Some(it.node) == answer.leader)?;
        let answer = self.client.describe(&leader.cluster_address).await.ok()?;
        answer.leads.then_some(answer)
    }

    /// Asks one member after the other, until one has added this node.
    async fn be_added(&self, slot: &MemberSlot) {
        let (mut told, began) = (String::new(), Instant::now());
        for member in self.members.iter().cycle() {
            // The answer was lost. A node that has entries is never added again.
            if slot.member().is_some_and(|meta| !meta.members().is_empty()) {
                return;
            }
            let deadline = Instant::now() + QUERY_TIMEOUT;
            match self.client.add(deadline, member, &self.request).await {
                Ok(()) => return,
                Err(error) => {
                    let why = error.to_string();
                    if why != told && began.elapsed() >= WARNS_AFTER {
                        tracing::warn!(member, why, "failed to join the cluster; will retry");
                        told = why;
                    }
                }
            }
            sleep(PAUSE).await;
        }
    }
}

/// On a frontend or worker, starts watching for its removal, and waits until the cluster is ready for it.
pub async fn wait_for_cluster(context: &NodeContext, membership: &Membership) -> Result<(), NodeError> {
    let Some(member) = membership.member().filter(|_| context.role.is_transient()) else {
        return Ok(());
    };
    context.tasks.spawn("removal", Phase::Last, |_| {
        removal::watch(
            context.meta.clone(),
            member.peers.clone(),
            context.channels.clone(),
            context.lifecycle.clone(),
        )
    });
    let ready = store_registered(&context.meta);
    waiting::logged("waiting for a node to open the store", Vec::new, ready).await
}

/// A node that starts together with a new cluster can join before a voter has registered the store.
async fn store_registered(meta: &Meta) -> Result<(), NodeError> {
    while meta.state().zones().map_err(MetaError::from)?.is_empty() {
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Why a node stops that was removed.
pub fn removed(role: Role) -> String {
    format!("this {role} was removed from the cluster; restart it to rejoin")
}

/// Takes this node out of the group. Others may leave at the same time, and only one can at a time.
pub async fn leave(meta: &Meta, node: NodeId, role: Role) {
    let left = async {
        while let Err(error) = meta.remove(node).await {
            if !error.retryable() {
                return Err(error);
            }
            sleep(PAUSE).await;
        }
        Ok(())
    };
    match timeout(LEAVES_WITHIN, left).await {
        Ok(Ok(())) => tracing::info!(%node, "{role} left the cluster"),
        Ok(Err(error)) => {
            tracing::info!(%error, "{role} failed to leave the cluster; the leader will remove it later");
        }
        Err(_) => tracing::info!("{role} timed out leaving the cluster; the leader will remove it later"),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use millrace_raft::group::MetaOptions;
    use millrace_server_stores::standard;

    use super::*;

    #[tokio::test]
    async fn a_frontend_waits_until_a_new_cluster_has_a_store() {
        let dir = tempfile::tempdir().unwrap();
        let options = MetaOptions::new(dir.path().join("meta"), NodeId::ALONE);
        let meta = Meta::open(options).await.unwrap();
        let mut waiting = pin!(store_registered(&meta));
        assert!(timeout(PAUSE, &mut waiting).await.is_err());
        standard::none(&meta).await.unwrap();
        waiting.await.unwrap();
        meta.shutdown().await;
    }
}
