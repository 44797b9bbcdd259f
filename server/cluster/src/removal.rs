//! Lets a frontend or worker find out that it was removed while it was paused or cut off.
//!
//! A removed node gets no log entries, so it cannot finish its start or register again, and it sends no heartbeats until
//! it has. Only the leader can tell it why.

use std::time::Duration;

use futures::future::join_all;
use millrace_api::id::Incarnation;
use millrace_raft::group::Meta;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::peer::directory::Peers;
use millrace_server_channel::peer::pb::{self, heartbeat_response::Answer};
use tokio::time::sleep;

/// Between two questions, and the time for an answer.
const INTERVAL: Duration = Duration::from_secs(2);

/// Resolves once the leader has said that this node is no member. Sends no requests while the node has a lease.
pub async fn watch(meta: Meta, peers: Peers, channels: Channels, lifecycle: Lifecycle) {
    // No registration has this incarnation, so the heartbeat changes nothing.
    let request = pb::HeartbeatRequest {
        node: meta.node().0,
        incarnation: Incarnation::NONE.to_bytes().to_vec().into(),
        ..pb::HeartbeatRequest::default()
    };
    loop {
        sleep(INTERVAL).await;
        if lifecycle.is_ready() && channels.may_answer() {
            continue;
        }
        let voters = meta.members().into_iter().filter(|member| member.voter);
        let asked: Vec<_> = voters
            .map(|voter| peers.heartbeat(voter.node, request.clone(), INTERVAL))
            .collect();
        let mut answers = join_all(asked).await.into_iter().flatten();
        if answers.any(|it| matches!(it.answer, Some(Answer::Ended(ended)) if ended.removed)) {
            return lifecycle.leave_cluster();
        }
    }
}
