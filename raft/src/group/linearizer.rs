//! Linearizable reads. One confirmation of leadership serves all reads that wait. Reads that come during a round wait
//! for the next one: a confirmation counts only for reads that came before it began.
//!
//! A member that does not lead asks the leader, whose round begins after the question arrived. A failed round is
//! repeated, because a read changes nothing.

use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};

use super::router::{Leader, Router};
use crate::codec::forward;
use crate::error::MetaError;
use crate::network::Call;
use crate::outcome::Undone;

/// Most reads of one round.
const ROUND_MAX: usize = 65_536;

/// A caller that waits for a read index: the index that its state must reach.
pub struct Reader {
    pub answer: oneshot::Sender<Result<u64, Undone>>,
    /// Answer only if this member leads, and after one attempt.
    pub here: bool,
}

/// Ends when every sender is gone. `timeout` limits each question to the leader.
pub async fn run(router: Router, timeout: Duration, mut reading: mpsc::Receiver<Reader>) {
    let mut round: Vec<Reader> = Vec::new();
    while reading.recv_many(&mut round, ROUND_MAX).await > 0 {
        loop {
            let read = confirm(&router, timeout, &mut round).await;
            let last = match &read {
                Ok(_) | Err(Undone::Error(MetaError::Closed(_))) => true,
                Err(_) => false,
            };
            for reader in round.extract_if(.., |reader| last || reader.here) {
                let _ = reader.answer.send(read.clone());
            }
            round.retain(|reader| !reader.answer.is_closed());
            if round.is_empty() {
                break;
            }
            router.news().await;
            while round.len() < ROUND_MAX
                && let Ok(reader) = reading.try_recv()
            {
                round.push(reader);
            }
        }
    }
}

async fn confirm(router: &Router, timeout: Duration, round: &mut Vec<Reader>) -> Result<u64, Undone> {
    let leader = match router.leader() {
        Leader::Here => return confirm_here(router, timeout).await,
        Leader::Nobody => return Err(Undone::NotLeading(None)),
        Leader::Stopped(why) => return Err(Undone::closed(why)),
        Leader::At(leader) => leader,
    };
    for reader in round.extract_if(.., |reader| reader.here) {
        let _ = reader.answer.send(Err(Undone::NotLeading(Some(leader.node.0))));
    }
    if round.is_empty() {
        return Err(Undone::NotLeading(Some(leader.node.0)));
    }
    let request = forward::encode_read_index(timeout);
    let answer = router.ask(&leader, Call::ReadIndex, request, timeout).await;
    let bytes = answer.map_err(Undone::retry)?;
    forward::decode_index(&bytes)
        .map_err(Undone::retry)?
        .map_err(Undone::told_by_leader)
}

/// The result is the index of a committed entry, so every member reaches it.
async fn confirm_here(router: &Router, timeout: Duration) -> Result<u64, Undone> {
    let linearizer = router.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
    let linearizer = linearizer.map_err(|error| match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            Undone::NotLeading(forward.leader_id)
        }
        RaftError::APIError(error) => Undone::retry(error),
        RaftError::Fatal(fatal) => Undone::closed(fatal),
    })?;
    let wanted = *linearizer.read_log_id().log_id();
    if linearizer.committed() >= Some(&wanted) {
        return Ok(wanted.index);
    }
    // It is the first entry of this term, which a later leader may replace with fewer entries. Waiting for the whole log
    // ID also ends then.
    let ready = linearizer.try_await_ready(&router.raft, Some(timeout)).await;
    let ready = ready.map_err(Undone::closed)?.ok();
    let applied = ready.and_then(|state| Some(state.applied()?.index));
    applied.ok_or_else(|| Undone::retry("the leader has not committed an entry of its term"))
}
