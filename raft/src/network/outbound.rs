//! Requests of this member to others.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use millrace_api::id::NodeId;
use millrace_metadata::codec::DecodeError;
use millrace_metadata::record::{MemberNode, is_transient};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use tokio::time::{Instant, sleep_until};

use super::{Call, Contact, Followed, Peer, Pieces, Transfers, Transport, TransportError};
use crate::codec::rpc::{self, Appended, Candidacy};
use crate::network::Book;
use crate::store::blocking::Blocking;
use crate::store::machine::OfferedSnapshot;
use crate::store::snapshot::Snapshot;
use crate::types::{TypeConfig, Vote};

type RpcError = RPCError<TypeConfig>;

/// About 4 MB/s. Any connection between members should be faster.
const BYTES_PER_MS_MIN: usize = 4096;

/// A success does not reset it, because a busy peer misses some heartbeats and answers others.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Makes a [`Link`] for each member that the consensus talks to.
#[derive(Clone)]
pub struct Network {
    pub transport: Arc<dyn Transport>,
    pub blocking: Blocking,
    /// The current addresses. Links that were made earlier follow them, too.
    pub book: Book,
    pub contact: Contact,
    pub followed: Followed,
    pub transfers: Transfers,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &MemberNode) -> Link {
        Link {
            first: Peer::of(NodeId(target), node),
            book: self.book.clone(),
            transport: self.transport.clone(),
            blocking: self.blocking,
            contact: self.contact.clone(),
            followed: self.followed.clone(),
            transfers: self.transfers.clone(),
            failure_logged_at: None,
            next_heartbeat: None,
        }
    }

    /// The library confirms each read and lease with a heartbeat to every member, so that their number would grow with
    /// the square of the frontends. Only the answers of voters count, so the others can wait.
    async fn new_heartbeat_client(&mut self, target: u64, node: &MemberNode) -> Link {
        Link {
            next_heartbeat: is_transient(NodeId(target), None).then(Instant::now),
            ..self.new_client(target, node).await
        }
    }
}

/// The connection of the consensus to one member.
pub struct Link {
    /// The address at the time when the link was made.
    first: Peer,
    book: Book,
    transport: Arc<dyn Transport>,
    blocking: Blocking,
    contact: Contact,
    followed: Followed,
    transfers: Transfers,
    failure_logged_at: Option<Instant>,
    /// The earliest time for the next request, on a link that carries only heartbeats to a frontend or worker.
    next_heartbeat: Option<Instant>,
}

impl Link {
    fn peer(&self) -> Peer {
        let book = self.book.read();
        book.get(&self.first.node.0)
            .map_or_else(|| self.first.clone(), |member| Peer::of(self.first.node, member))
    }

    async fn call<T>(
        &mut self,
        call: Call,
        request: Vec<u8>,
        option: &RPCOption,
        decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<T, RpcError> {
        let answer = self
            .transport
            .call(&self.peer(), call, request, option.hard_ttl())
            .await;
        let answer = answer.map_err(|error| {
            // The transport logs a failure to connect.
            if matches!(error, TransportError::Unreachable(_)) {
                self.contact.failed_to_connect(self.first.node.0);
            } else {
                self.log_failure(&error);
            }
            not_sent(error)
        })?;
        self.contact.answered(self.first.node.0);
        let answer = decode(&answer).inspect_err(|error| self.log_failure(error));
        answer.map_err(not_understood)
    }

    /// See [`Contact`].
    async fn require_quorum(&mut self, option: &RPCOption) -> Result<(), RpcError> {
        if !self.contact.has_quorum() {
            self.call(Call::Identify, Vec::new(), option, |_| Ok(())).await?;
        }
        if self.contact.has_quorum() {
            Ok(())
        } else {
            Err(not_sent(TransportError::Unreachable(
                "no quorum answers this leader".into(),
            )))
        }
    }

    async fn ask_for_vote(
        &mut self,
        call: Call,
        request: VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let request = rpc::encode_vote_request(&Candidacy {
            vote: request.vote,
            last_log_id: request.last_log_id,
            leadership_transfer: request.leadership_transfer_from.is_some(),
        });
        self.call(call, request, option, rpc::decode_vote_response).await
    }

    fn log_failure(&mut self, error: &dyn std::fmt::Display) {
        if self
            .failure_logged_at
            .is_none_or(|at| at.elapsed() >= FAILURE_LOG_INTERVAL)
        {
            self.failure_logged_at = Some(Instant::now());
            tracing::warn!(node = %self.first.node, %error, "a Raft request to a peer failed");
        }
    }
}

/// Time to send and write so many bytes.
fn time_for(bytes: usize) -> Duration {
    Duration::from_millis((bytes / BYTES_PER_MS_MIN) as u64)
}

fn not_sent(error: TransportError) -> RpcError {
    match error {
        TransportError::Unreachable(_) | TransportError::Rejected(_) => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        TransportError::Failed(_) => RPCError::Network(NetworkError::new(&error)),
    }
}

/// Unreachable, so that a peer with senseless answers is not asked again at once.
fn not_understood(error: DecodeError) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = Arc<Snapshot>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        if let Some(at) = self.next_heartbeat {
            sleep_until(at).await;
            // The library warns of a heartbeat that takes longer than its time limit, one heartbeat interval.
            self.next_heartbeat = Some(Instant::now() + option.hard_ttl() / 3);
        }
        self.require_quorum(&option).await?;
        let encoded = rpc::encode_append(&request);
        // The library's time limit is that of a heartbeat. A large entry gets more time: if it failed again and again,
        // the log could not go on.
        let option = RPCOption::new(option.hard_ttl() + time_for(encoded.len()));
        let leader = request.vote.leader_id;
        self.followed.follow(leader);
        let (answer, others_ago) = self
            .call(Call::Append, encoded, &option, rpc::decode_appended)
            .await?;
        self.followed.follow(leader);
        if let Some(others_ago) = others_ago {
            self.followed.told(leader, self.first.node.0, others_ago);
        }
        Ok(match (answer, request.prev_log_id) {
            (Appended::Success, _) => Ok(rpc::last_log_id(&request)),
            (Appended::Partial(matching), _) => Ok(matching),
            (Appended::HigherVote(vote), _) => Err(AppendError::HigherVote(vote)),
            (Appended::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            (Appended::Conflict, None) => {
                let error = AnyError::error("log conflict reported without a previous entry");
                self.log_failure(&error);
                return Err(RPCError::Unreachable(Unreachable::new(&error)));
            }
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.followed.note_election();
        self.ask_for_vote(Call::Vote, request, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        if self.followed.is_electing() {
            return Err(not_sent(TransportError::Unreachable(
                "an election is under way".into(),
            )));
        }
        self.ask_for_vote(Call::PreVote, request, &option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.call(
            Call::TransferLeader,
            rpc::encode_transfer(&request),
            &option,
            rpc::decode_transferred,
        )
        .await
    }

    /// Goes on as long as the transport sees progress, without the library's limit on the whole.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        offered: OfferedSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.require_quorum(&option).await?;
        let opening = rpc::encode_opening(&vote, offered.snapshot.manifest());
        self.followed.follow(vote.leader_id);
        let pieces = pieces(&offered.snapshot, self.blocking);
        let to = self.peer();
        let transfer = self.transfers.begin(to.node.0, offered.snapshot.index());
        let sending = async {
            let _turn = self.transfers.turn(to.node).await;
            self.transport.send_snapshot(&to, opening, pieces).await
        };
        let answer = tokio::select! {
            answer = sending => answer,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        transfer.end(answer.as_ref().err().map(ToString::to_string));
        let answer = answer.map_err(not_sent)?;
        self.followed.follow(vote.leader_id);
        Ok(rpc::decode_installed(&answer).map_err(not_understood)?)
    }
}

/// The pieces of a snapshot. Each is read when it is asked for. Ends after an error.
fn pieces(snapshot: &Arc<Snapshot>, blocking: Blocking) -> Pieces {
    let next = move |reader: Option<crate::store::snapshot::Pieces>| async move {
        let mut reader = reader?;
        let read = blocking.run(move || {
            let piece = reader.next_piece()?;
            Ok((piece, reader))
        });
        match read.await {
            Ok((piece, reader)) => Some((Ok(piece?), Some(reader))),
            Err(error) => Some((Err(error), None)),
        }
    };
    stream::unfold(Some(snapshot.pieces()), next).boxed()
}

#[cfg(test)]
mod tests {
    use millrace_metadata::record::FRONTENDS_FROM;

    use super::*;
    use crate::network::NoNetwork;

    #[tokio::test(start_paused = true)]
    async fn only_heartbeats_to_frontends_and_workers_are_spaced() {
        let mut network = Network {
            transport: Arc::new(NoNetwork),
            blocking: Blocking::default(),
            book: Book::default(),
            contact: Contact::new(1, Duration::from_secs(3)),
            followed: Followed::start(),
            transfers: Transfers::default(),
        };
        let node = MemberNode {
            address: String::new(),
            directory: None,
        };
        for (mut link, seconds) in [
            (network.new_heartbeat_client(FRONTENDS_FROM, &node).await, 2),
            (network.new_heartbeat_client(2, &node).await, 0),
            (network.new_client(FRONTENDS_FROM, &node).await, 0),
        ] {
            let began = Instant::now();
            for _ in 0..3 {
                let request = AppendEntriesRequest {
                    vote: Vote::new_committed(1, 1),
                    prev_log_id: None,
                    entries: Vec::new(),
                    leader_commit: None,
                };
                link.append_entries(request, RPCOption::new(Duration::from_secs(3)))
                    .await
                    .unwrap_err();
            }
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
