//! Elects another leader as soon as a majority suspects the current one.
//!
//! openraft refuses votes for a whole election timeout after the leader's last message. A voter ends its own refusal with
//! a transfer of the leadership to the leader itself, and then asks for pre-votes. Naming itself would skip those. The
//! refusal stays off for the rest of the term, so `serve_raft` takes its place for pre-votes. No read relies on it.

use std::time::Duration;

use millrace_api::id::NodeId;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::TransferLeaderRequest;
use tokio::time::sleep;

use super::Suspicions;
use crate::store::machine::Raft;
use crate::types::{TypeConfig, Vote};

/// The pauses after each attempt, in milliseconds. The other voters suspect a lost leader within this time. After it,
/// openraft's timer goes on.
const PAUSES_MS: [u64; 8] = [25, 25, 50, 50, 100, 200, 400, 0];

/// Voters begin this far apart, the highest ID first, because that one wins among candidates of the same term.
const STAGGER: Duration = Duration::from_millis(25);

/// Ends with the member.
pub(super) async fn run(raft: &Raft, suspicions: &Suspicions) {
    let mut changes = suspicions.subscribe();
    while changes.changed().await.is_ok() {
        let vote = raft.server_metrics().borrow_watched().vote;
        if campaign(raft, suspicions, vote).await.is_err() {
            return;
        }
    }
}

async fn campaign(raft: &Raft, suspicions: &Suspicions, vote: Vote) -> Result<(), Fatal<TypeConfig>> {
    let leader = NodeId(vote.leader_id.node_id);
    if !vote.committed || !suspicions.suspects(leader) {
        return Ok(());
    }
    tracing::warn!(%leader, "the leader does not answer; asking for an election");
    // It is refused only if it names this member.
    let _ = raft
        .handle_transfer_leader(TransferLeaderRequest::new(vote, leader.0, None))
        .await?;
    let members = raft.server_metrics().borrow_watched().membership_config.clone();
    let earlier = members
        .voter_ids()
        .filter(|it| it > raft.node_id() && *it != leader.0);
    sleep(STAGGER * earlier.count() as u32).await;
    for pause_ms in PAUSES_MS {
        if !suspicions.suspects(leader) || raft.with_raft_state(|it| *it.vote_ref()).await? != vote {
            break;
        }
        raft.trigger().elect(true).await?;
        sleep(Duration::from_millis(pause_ms)).await;
    }
    Ok(())
}
