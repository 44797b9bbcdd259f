//! Makes sure that the majority is gone, as far as this machine can see.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_metadata::record::Members;
use millrace_raft::group::{Blocking, GroupRuntime, MemberSlot};
use millrace_raft::grpc::GrpcTransport;
use millrace_raft::identity::{Fenced, Identity, Introduction};
use millrace_raft::network::Transport;
use millrace_raft::offline::Survivor;
use millrace_server_base::config::ClusterConfig;
use millrace_server_base::env::Env;
use millrace_server_cluster::{Connector, read_tls};
use tokio::time::timeout;

use super::{Loss, RecoverError, Setup};

/// Time for a voter's address to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What the other members do.
#[derive(Default)]
pub struct Others {
    pub running: BTreeSet<NodeId>,
    /// The voters that do not answer, with the reason.
    pub silent: BTreeMap<NodeId, String>,
    pub doubts: Vec<Loss>,
}

/// Connects a node that has not opened its cluster port to the others.
pub fn transport(
    cluster: &ClusterConfig,
    identity: Identity,
    env: &Env,
) -> Result<impl Transport + use<>, RecoverError> {
    let tls = cluster.tls.as_ref().map(read_tls).transpose()?;
    Ok(GrpcTransport::new(
        Connector(env.clone()),
        tls,
        MemberSlot::of_stopped(identity),
        GroupRuntime::start(Blocking::Inline)?,
    ))
}

/// Fails if the answers of the other members make a recovery wrong.
pub async fn without_majority(setup: &Setup, survivor: &Survivor) -> Result<Others, RecoverError> {
    let transport = transport(&setup.cluster, survivor.identity, &setup.env)?;
    let members = &survivor.members;
    let (mut answers, mut others) = (Vec::new(), Others::default());
    for (node, answer) in survivor.ask_members(&transport).await {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(why) if members.configs.iter().any(|voters| voters.contains(&node.0)) => {
                others.silent.insert(node, why);
            }
            Err(_) => {}
        }
    }
    others.running = judge(&survivor.identity, members, &answers)?;
    // A healthy voter does not answer either if it rejects this node's certificate.
    for (node, why) in &others.silent {
        let connected = timeout(
            CONNECT_TIMEOUT,
            setup.env.network.connect(&members.nodes[&node.0].address),
        );
        if matches!(connected.await, Ok(Ok(_))) {
            let (node, why) = (*node, why.clone());
            others.doubts.push(Loss::Listening { node, why });
        }
    }
    Ok(others)
}

fn judge(
    own: &Identity,
    members: &Members,
    answers: &[Introduction],
) -> Result<BTreeSet<NodeId>, RecoverError> {
    if members.configs.is_empty() {
        let why = "this node never joined a cluster, so it has nothing to recover";
        return Err(RecoverError::Unusable(why.into()));
    }
    if answers.iter().any(|answer| answer.fences(own)) {
        return Err(Fenced(own.node).into());
    }
    let mut running = BTreeSet::new();
    for answer in answers.iter().filter(|answer| answer.initialized) {
        let Identity { node, directory, .. } = answer.identity;
        if !answer.members.iter().any(|member| member.node == own.node) {
            return Err(RecoverError::NotMember(node));
        }
        // With another directory it has lost its vote.
        let known = members.nodes.get(&node.0);
        if known.is_some_and(|known| known.directory.is_none() || known.directory == directory) {
            running.insert(node);
        }
    }
    let is_there = |voter: &&u64| **voter == own.node.0 || running.contains(&NodeId(**voter));
    let has_majority = |voters: &BTreeSet<u64>| voters.iter().filter(is_there).count() > voters.len() / 2;
    if members.configs.iter().all(has_majority) {
        let nodes: Vec<String> = running.iter().map(NodeId::to_string).collect();
        let running = nodes.join(", ");
        return Err(RecoverError::Majority { running });
    }
    Ok(running)
}

#[cfg(test)]
mod tests {
    use millrace_api::id::Incarnation;
    use millrace_metadata::id::{ClusterId, DirectoryId};
    use millrace_metadata::record::MemberNode;
    use millrace_metadata::version::Release;
    use millrace_raft::identity::{Known, Member};

    use super::*;

    fn identity(node: u64) -> Identity {
        Identity {
            cluster: Some(ClusterId(1)),
            node: NodeId(node),
            directory: Some(DirectoryId(node.into())),
        }
    }

    fn answer(node: u64) -> Introduction {
        let own = Member {
            node: NodeId(1),
            address: String::new(),
            voter: true,
            directory: None,
        };
        Introduction {
            identity: identity(node),
            initialized: true,
            members: vec![own],
            peers: Vec::new(),
            known: Vec::new(),
            release: Release::default(),
            incarnation: None,
        }
    }

    /// As node 1, among nodes 1 to 5.
    fn verdict(configs: &[&[u64]], answers: &[Introduction]) -> Result<Vec<u64>, RecoverError> {
        let member = |node| MemberNode {
            address: String::new(),
            directory: identity(node).directory,
        };
        let members = Members {
            configs: configs
                .iter()
                .map(|voters| voters.iter().copied().collect())
                .collect(),
            nodes: (1..=5).map(|node| (node, member(node))).collect(),
        };
        let running = judge(&identity(1), &members, answers)?;
        Ok(running.into_iter().map(|node| node.0).collect())
    }

    #[test]
    fn only_voters_with_their_directories_make_a_majority() {
        let three: &[&[u64]] = &[&[1, 2, 3]];
        assert!(verdict(three, &[]).unwrap().is_empty());
        let refused = verdict(three, &[answer(2)]);
        assert!(
            matches!(refused, Err(RecoverError::Majority { .. })),
            "{refused:?}"
        );
        assert_eq!(verdict(three, &[answer(4)]).unwrap(), [4], "a learner");
        let mut replaced = answer(2);
        replaced.identity.directory = Some(DirectoryId(9));
        assert!(verdict(three, &[replaced]).unwrap().is_empty());
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 3, 4]];
        assert_eq!(verdict(joint, &[answer(2)]).unwrap(), [2]);
    }

    #[test]
    fn a_node_that_the_others_have_left_behind_cannot_recover() {
        let five: &[&[u64]] = &[&[1, 2, 3, 4, 5]];
        let mut other = answer(2);
        other.members.clear();
        let refused = verdict(five, std::slice::from_ref(&other));
        assert!(
            matches!(refused, Err(RecoverError::NotMember(NodeId(2)))),
            "{refused:?}"
        );
        other.known.push(Known {
            node: NodeId(1),
            incarnation: Some(Incarnation::FENCED),
            reached: None,
        });
        let refused = verdict(five, &[other]);
        assert!(matches!(refused, Err(RecoverError::Fenced(_))), "{refused:?}");
    }
}
