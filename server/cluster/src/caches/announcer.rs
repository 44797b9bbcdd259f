//! Takes a cache's announcements to the leader, through whichever member answers.

use std::time::Duration;

use axum::http::Uri;
use millrace_api::id::NodeId;
use millrace_raft::grpc::GrpcTransport;
use millrace_raft::identity::PeerAddress;
use millrace_raft::network::Peer;
use millrace_server_channel::peer::pb::{self, announce_response::Answer, peer_client::PeerClient};
use tokio::time::timeout;

/// The leader's interval is followed down to this.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

pub(super) struct Announcer {
    transport: GrpcTransport,
    /// The members in the settings.
    listed: Vec<PeerAddress>,
    /// The voters that the leader named last. They may all have been replaced since the settings were written.
    voters: Vec<PeerAddress>,
    /// Asked first.
    leader: Option<PeerAddress>,
    interval: Duration,
}

impl Announcer {
    /// `interval` applies until a leader names its own.
    pub(super) fn new(transport: GrpcTransport, listed: Vec<PeerAddress>, interval: Duration) -> Self {
        Self {
            transport,
            listed,
            voters: Vec::new(),
            leader: None,
            interval,
        }
    }

    /// Time between two announcements.
    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    /// Asks the last leader, then each member and whoever that takes for the leader, but none twice. An error is for
    /// the operator.
    pub(super) async fn announce(&mut self, request: &pb::AnnounceRequest) -> Result<pb::Announced, String> {
        // The last one is asked first.
        let mut open = [self.listed.clone(), self.voters.clone()].concat();
        open.extend(self.leader.clone());
        let (mut asked, mut failures) = (Vec::new(), Vec::new());
        while let Some(member) = open.pop() {
            if asked.contains(&member) {
                continue;
            }
            asked.push(member.clone());
            let why = match self.ask(&member, request.clone()).await {
                Ok(Answer::Announced(announced)) => {
                    self.interval = Duration::from_millis(announced.interval_ms).max(INTERVAL_MIN);
                    self.voters = announced.voters.iter().cloned().map(peer).collect();
                    self.leader = Some(member);
                    return Ok(announced);
                }
                Ok(Answer::Refused(why)) => return Err(format!("the leader refuses this cache: {why}")),
                Ok(Answer::Elsewhere(elsewhere)) => {
                    open.extend(elsewhere.leader.map(peer));
                    "it does not lead".to_owned()
                }
                Err(why) => why,
            };
            failures.push(format!("node {} at {}: {why}", member.node, member.address));
        }
        self.leader = None;
        Err(format!("no leader answers ({})", failures.join("; ")))
    }

    async fn ask(&self, member: &PeerAddress, request: pb::AnnounceRequest) -> Result<Answer, String> {
        let channel = self.transport.channel(&Peer {
            node: member.node,
            address: member.address.clone(),
            directory: None,
        });
        let mut client = PeerClient::with_origin(channel, Uri::from_static("http://millrace.peer"));
        match timeout(2 * self.interval, client.announce(request)).await {
            Ok(Ok(response)) => response
                .into_inner()
                .answer
                .ok_or_else(|| "unknown answer".to_owned()),
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("timed out".to_owned()),
        }
    }
}

fn peer(member: pb::MemberAddress) -> PeerAddress {
    PeerAddress {
        node: NodeId(member.node),
        address: member.address,
    }
}
