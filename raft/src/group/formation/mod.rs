//! How a group begins. Several fresh members with the same peer list found it together, once.
//!
//! ```text
//!  every member ─► asks all others who they are, again and again
//!                  all fresh, all with the same list?   the lowest id founds the group, the others wait for it
//!                  one belongs to a group already?      wait for its leader, or to be added
//! ```
//!
//! The answers stay true until the founder's entry arrives: a member is fresh until then, and the membership contains
//! the directory ids that were answered. A member whose disk is replaced in between is therefore no member. A founder
//! that dies after its entry has the group in its log and goes on; one that dies before has done nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_metadata::record::MemberNode;
use openraft::ReadPolicy;
use openraft::ServerState;

use super::core::failed;
use super::options::Fresh;
use super::{Meta, MetaOptions};
use crate::error::MetaError;
use crate::identity::{Fenced, Introduction, PeerAddress};
use crate::network::Peer;

/// Time between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(300);

/// A group of one has a leader at once. After this time, something is wrong.
const LEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Most members of a peer list.
const PEERS_MAX: usize = 64;

/// What this member does next, given the answers of the others.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    /// Found the group, with these members.
    Found(BTreeMap<u64, MemberNode>),
    /// Wait, for this reason.
    Wait(String),
    /// There is a group without this member: wait to be added to it.
    Join,
}

/// Refuses a peer list that this node cannot use.
pub fn check(peers: &[PeerAddress], options: &MetaOptions) -> Result<(), MetaError> {
    let unusable = |why: String| {
        Err(MetaError::Unusable(
            format!("invalid peer list {}: {why}", list(peers)).into(),
        ))
    };
    if options.cluster.is_none() || options.directory.is_none() {
        return unusable("a multi-node cluster requires a cluster ID and data directory IDs".into());
    }
    if peers.len() > PEERS_MAX {
        return unusable(format!("more than {PEERS_MAX} members"));
    }
    for (n, peer) in peers.iter().enumerate() {
        if peers[..n].iter().any(|other| other.node == peer.node) {
            return unusable(format!("node {} is listed twice", peer.node));
        }
        if peers[..n].iter().any(|other| other.address == peer.address) {
            return unusable(format!("address {} is listed twice", peer.address));
        }
    }
    if peers.iter().any(|peer| peer.node == options.node) {
        Ok(())
    } else {
        unusable(format!("this node (node {}) is not listed", options.node))
    }
}

/// Makes a fresh member part of a group, or leaves it waiting to be added. Makes a group of one elect its leader.
pub async fn begin(meta: &Meta, fresh: &Fresh, address: &str) -> Result<(), MetaError> {
    let was_fresh = !has_group(meta).await?;
    if was_fresh {
        match fresh {
            Fresh::Join => {}
            Fresh::GroupOfOne => {
                let own = MemberNode {
                    address: address.to_owned(),
                    directory: meta.shared.identity.directory,
                };
                found(meta, BTreeMap::from([(meta.node().0, own)])).await?;
            }
            Fresh::Form { peers } => form(meta, peers).await?,
        }
    }
    lead_alone(meta, was_fresh).await
}

/// Asks the core itself: the published metrics may be behind.
async fn has_group(meta: &Meta) -> Result<bool, MetaError> {
    let members = meta
        .raft()?
        .with_raft_state(|state| state.membership_state.effective().nodes().count());
    Ok(members.await.map_err(|fatal| failed("start", fatal))? > 0)
}

async fn found(meta: &Meta, members: BTreeMap<u64, MemberNode>) -> Result<(), MetaError> {
    let founded = meta.raft()?.initialize(members).await;
    founded.map_err(|error| failed("initialize", error))
}

async fn form(meta: &Meta, peers: &[PeerAddress]) -> Result<(), MetaError> {
    let own = meta.introduction();
    let mut said = String::new();
    loop {
        if has_group(meta).await? {
            tracing::info!(node = %meta.node(), "metadata group formed");
            return Ok(());
        }
        let others = peers.iter().filter(|peer| peer.node != meta.node());
        let questions = others.map(|peer| async move {
            let to = Peer {
                node: peer.node,
                address: peer.address.clone(),
                directory: None,
            };
            (peer.clone(), meta.identify(&to).await)
        });
        let answers = futures::future::join_all(questions).await;
        match verdict(&own, &answers)? {
            Verdict::Found(members) => {
                tracing::info!(node = %meta.node(), members = %list(peers), "bootstrapping the metadata group");
                return found(meta, members).await;
            }
            Verdict::Join => {
                tracing::info!(node = %meta.node(), "found an existing metadata group; waiting to be added to it");
                return Ok(());
            }
            Verdict::Wait(why) => {
                if why != said {
                    tracing::info!(node = %meta.node(), "{why}");
                    said = why;
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Decides from the answers of the others, or the reasons why they did not answer.
fn verdict(
    own: &Introduction,
    answers: &[(PeerAddress, Result<Introduction, String>)],
) -> Result<Verdict, MetaError> {
    let unusable = |why: String| Err(MetaError::Unusable(why.into()));
    let node = own.identity.node;
    let mut waiting = Vec::new();
    let mut group = None;
    for (peer, answer) in answers {
        let found = match answer {
            Ok(found) => found,
            Err(why) => {
                waiting.push(why.clone());
                continue;
            }
        };
        if found.identity.node != peer.node {
            let there = found.identity.node;
            return unusable(format!(
                "the node at {} is node {there}, but the peer list says node {}",
                peer.address, peer.node
            ));
        }
        if found.identity.cluster != own.identity.cluster {
            return unusable(format!("node {peer} belongs to another cluster"));
        }
        if found.fences(&own.identity) {
            return Err(Fenced(node).into());
        }
        if found.initialized {
            let me = found.members.iter().find(|member| member.node == node);
            match me {
                Some(me) if me.directory != own.identity.directory => {
                    return unusable(format!(
                        "node {node} is already a member of the cluster, but its data directory is new: \
                         its disk was lost or replaced. Remove node {node} from the cluster, then rejoin \
                         this machine with a new node ID"
                    ));
                }
                Some(_) => group = Some(true),
                None => group = group.or(Some(false)),
            }
            continue;
        }
        if found.peers.is_empty() {
            waiting.push(format!(
                "node {peer} is waiting to join an existing cluster and will not bootstrap one"
            ));
        } else if sorted(&found.peers) != sorted(&own.peers) {
            return unusable(format!(
                "peer list mismatch: node {node} has {}, node {} has {}",
                list(&own.peers),
                peer.node,
                list(&found.peers)
            ));
        }
    }
    match group {
        Some(true) => return Ok(Verdict::Wait("waiting for the metadata group's leader".into())),
        Some(false) => return Ok(Verdict::Join),
        None => {}
    }
    if !waiting.is_empty() {
        return Ok(Verdict::Wait(format!("waiting for {}", waiting.join("; "))));
    }
    let lowest = own.peers.iter().min_by_key(|peer| peer.node);
    if let Some(lowest) = lowest.filter(|lowest| lowest.node != node) {
        return Ok(Verdict::Wait(format!(
            "waiting for node {lowest} to bootstrap the metadata group"
        )));
    }
    let introductions = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let directories: BTreeMap<_, _> = introductions
        .chain([own])
        .map(|found| (found.identity.node, found.identity.directory))
        .collect();
    let members = own.peers.iter().map(|peer| {
        let member = MemberNode {
            address: peer.address.clone(),
            directory: directories.get(&peer.node).copied().flatten(),
        };
        (peer.node.0, member)
    });
    Ok(Verdict::Found(members.collect()))
}

/// Waits until a member without others leads.
async fn lead_alone(meta: &Meta, was_fresh: bool) -> Result<(), MetaError> {
    let (raft, node) = (meta.raft()?, meta.node().0);
    let alone = raft
        .with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([node]))
        .await
        .map_err(|fatal| failed("start", fatal))?;
    if !alone {
        return Ok(());
    }
    if !was_fresh {
        let elect = raft.trigger().elect(false).await;
        elect.map_err(|fatal| failed("elect", fatal))?;
    }
    let leads = raft
        .wait(Some(LEAD_TIMEOUT))
        .state(ServerState::Leader, "a group of one leads")
        .await;
    leads.map_err(|error| failed("lead", error))?;
    // The first entry of the term commits everything before it, so this state is complete afterwards.
    let read = raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
    read.map(drop).map_err(|error| failed("lead", error))
}

fn sorted(peers: &[PeerAddress]) -> Vec<&PeerAddress> {
    let mut sorted: Vec<_> = peers.iter().collect();
    sorted.sort();
    sorted
}

fn list(peers: &[PeerAddress]) -> String {
    let texts: Vec<String> = peers.iter().map(PeerAddress::to_string).collect();
    texts.join(",")
}

#[cfg(test)]
mod tests;
