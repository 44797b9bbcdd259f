//! Whether this member's data directory is an old copy.
//!
//! A member that runs on an old copy has forgotten votes, and entries that it reported as stored. With its help the
//! others could lose what they had decided. So at its start a member asks the others what they know about it:
//!
//! - the highest entry that it reported as stored to a leader, and
//! - the incarnation that it registered last.
//!
//! A member that knows less about itself than that does not start. Members that do not answer cannot object: a copy
//! that is put back while nobody else is up is accepted, as it must be when a whole cluster is restored to one moment.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::id::NodeId;

use super::Meta;
use crate::codec::forward;
use crate::error::MetaError;
use crate::identity::{Fenced, Identity, Introduction};
use crate::network::{Call, Peer, Transport};
use crate::store::incarnations::Incarnations;
use crate::store::machine::Machine;

/// Time for the other members to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// What this member's own directory says.
pub struct Own<'a> {
    pub identity: Identity,
    /// Index of the last entry in its log; 0 without one.
    pub last_log_index: u64,
    pub incarnations: &'a Incarnations,
}

/// Asks all other members at once. `members` come from the log, which may be ahead of the state.
///
/// # Errors
///
/// [`MetaError::Unusable`] if one of them knows more about this member than its directory does, or says that
/// a forced recovery has removed it.
pub async fn check(
    own: Own<'_>,
    members: impl Iterator<Item = (NodeId, String)>,
    transport: Arc<dyn Transport>,
    machine: &Machine,
) -> Result<(), MetaError> {
    let node = own.identity.node;
    let answers = ask(members.filter(|(id, _)| *id != node), &*transport).await;
    if answers.iter().any(|answer| answer.fences(&own.identity)) {
        machine.fence()?;
        return Err(Fenced(node).into());
    }
    for answer in answers {
        if let Some(why) = objection(&own, &answer) {
            return Err(MetaError::Unusable(
                format!(
                    "the data directory of node {node} is an old copy: {why}. It lacks state that other \
                     nodes rely on. Remove node {node} from the cluster, then rejoin this machine with a \
                     new node ID and an empty data directory"
                )
                .into(),
            ));
        }
    }
    Ok(())
}

/// Asks a node who it is, whatever directory it has. The error says why there is no answer.
pub async fn ask_one(
    node: NodeId,
    address: String,
    transport: &dyn Transport,
) -> Result<Introduction, String> {
    let peer = Peer {
        node,
        address,
        directory: None,
    };
    let answer = transport
        .call(&peer, Call::Identify, Vec::new(), ASK_TIMEOUT)
        .await;
    let answer = answer.map_err(|error| error.to_string())?;
    forward::decode_introduction(&answer).map_err(|error| error.to_string())
}

/// Asks these nodes at once. Returns the answers that arrive in time.
async fn ask(nodes: impl Iterator<Item = (NodeId, String)>, transport: &dyn Transport) -> Vec<Introduction> {
    let asked = nodes.map(|(node, address)| ask_one(node, address, transport));
    join_all(asked).await.into_iter().flatten().collect()
}

impl Meta {
    /// Asks these members whether a forced recovery has removed this one. If so, its directory never opens again.
    pub async fn is_fenced_by(&self, members: Vec<(NodeId, String)>) -> Result<bool, MetaError> {
        let answers = ask(members.into_iter(), &*self.router()?.transport).await;
        let is_fenced = answers.iter().any(|answer| answer.fences(&self.shared.identity));
        if is_fenced {
            let machine = self.shared.machine.clone();
            // The node has to stop either way, and its next start asks again.
            if let Err(error) = self.shared.blocking.run(move || machine.fence()).await {
                tracing::warn!(%error, "failed to record that this node was fenced");
            }
        }
        Ok(is_fenced)
    }

    /// Asks these members whether a forced recovery has removed one of the voters that this member knows. Then it still
    /// follows the cluster from before the recovery.
    pub async fn has_lost_voters(&self, members: Vec<(NodeId, String)>) -> Result<bool, MetaError> {
        let answers = ask(members.into_iter(), &*self.router()?.transport).await;
        let mut voters = self.members().into_iter().filter(|member| member.voter);
        Ok(voters.any(|voter| {
            let identity = Identity {
                node: voter.node,
                ..self.shared.identity
            };
            answers.iter().any(|answer| answer.fences(&identity))
        }))
    }
}

/// Why this directory is an old copy, according to one answer; `None` if nothing speaks for it.
fn objection(own: &Own<'_>, other: &Introduction) -> Option<String> {
    if other.identity.cluster != own.identity.cluster {
        return None;
    }
    let (node, there) = (own.identity.node, other.identity.node);
    let known = other.known.iter().find(|known| known.node == node)?;
    match (known.reached, known.incarnation) {
        (Some(reached), _) if reached > own.last_log_index => Some(format!(
            "it has {} log entries, but previously reported {reached} to node {there}",
            own.last_log_index
        )),
        (_, Some(incarnation)) if own.incarnations.misses(incarnation) => Some(format!(
            "node {there} recorded a start of node {node} that is missing from this directory"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::Incarnation;
    use millrace_metadata::id::{ClusterId, DirectoryId};
    use millrace_metadata::version::Release;

    use super::*;
    use crate::identity::Known;

    #[test]
    fn a_directory_that_knows_less_of_itself_than_another_member_is_an_old_copy() {
        let dir = tempfile::tempdir().unwrap();
        let incarnations = Incarnations::open(dir.path().join("lives")).unwrap();
        incarnations.remember(Incarnation(1)).unwrap();
        incarnations.remember(Incarnation(2)).unwrap();
        let identity = |cluster, node| Identity {
            cluster: Some(ClusterId(cluster)),
            node: NodeId(node),
            directory: Some(DirectoryId(9)),
        };
        let own = Own {
            identity: identity(1, 1),
            last_log_index: 10,
            incarnations: &incarnations,
        };
        let says = |cluster, incarnation: Option<u128>, reached| {
            let other = Introduction {
                identity: identity(cluster, 2),
                initialized: true,
                members: Vec::new(),
                peers: Vec::new(),
                known: vec![Known {
                    node: NodeId(1),
                    incarnation: incarnation.map(Incarnation),
                    reached,
                }],
                release: Release::default(),
                incarnation: None,
            };
            objection(&own, &other)
        };
        assert_eq!(says(1, Some(2), Some(10)), None);
        assert_eq!(says(1, Some(1), Some(3)), None, "others may be behind");
        assert_eq!(says(1, None, None), None);
        assert!(says(1, Some(2), Some(11)).is_some(), "entries are missing");
        assert!(says(1, Some(3), None).is_some(), "a life is missing");
        assert_eq!(says(2, Some(3), Some(11)), None, "another cluster's node 1");
    }
}
