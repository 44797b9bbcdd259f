//! Sends small creates and deletes to another node's disk over one long-lived call. A call for each would take more CPU
//! than the write itself.
//!
//! Each request is sent at most once. When the call ends, those without an answer have an unknown outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use millrace_api::bug::{Bug, planted};
use millrace_raft::grpc::Channel;
use millrace_server_base::rpc::calls;
use millrace_server_base::rpc::framing::put_message;
use millrace_server_channel::peer::parts::Outbox;
use millrace_wal::{StoreError, with_timeout};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::body::Body;
use tonic::client::GrpcService;

use super::STREAMED_AT_ONCE_MAX;
use super::call::{Answers, next};
use super::error::store_error;
use super::pb::{self, write_response::Outcome};

const WRITE: &str = "http://millrace.zone/millrace.zone.v1.Zone/Write";
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

type Reply = oneshot::Sender<Result<bool, StoreError>>;
type Queued = (pb::WriteRequest, Reply);

/// Clones share the call, which is opened when it is needed and ends with the last of them.
#[derive(Clone)]
pub struct WriteStream(mpsc::Sender<Queued>);

impl WriteStream {
    pub fn new(channel: Channel) -> Self {
        let (sender, queue) = mpsc::channel(STREAMED_AT_ONCE_MAX);
        millrace_relay::spawn(run(channel, queue));
        Self(sender)
    }

    /// Returns whether a create found an object under its key. A cancelled request may still take effect.
    pub async fn send(&self, request: pb::WriteRequest) -> Result<bool, StoreError> {
        let (reply, answer) = oneshot::channel();
        // A failure drops `reply`.
        drop(self.0.send((request, reply)).await);
        answer
            .await
            .map_err(|_| StoreError::Retry("this node is stopping".into()))?
    }
}

async fn run(channel: Channel, mut queue: mpsc::Receiver<Queued>) {
    while let Some(first) = queue.recv().await {
        let (mut unsent, mut unanswered) = (vec![first], BTreeMap::new());
        if let Err(error) = call(channel.clone(), &mut queue, &mut unsent, &mut unanswered).await {
            // Those that have waited for this call do not wait for another.
            unsent.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(STREAMED_AT_ONCE_MAX));
            for reply in unanswered
                .into_values()
                .chain(unsent.into_iter().map(|(_, reply)| reply))
            {
                let lost = planted(Bug::UnansweredWriteAsDone).then_some(false);
                drop(reply.send(lost.ok_or_else(|| error.clone())));
            }
        }
    }
}

/// Runs until the call fails or all senders are gone.
async fn call(
    mut channel: Channel,
    queue: &mut mpsc::Receiver<Queued>,
    unsent: &mut Vec<Queued>,
    unanswered: &mut BTreeMap<u64, Reply>,
) -> Result<(), StoreError> {
    let (requests, outbox) = mpsc::channel(STREAMED_AT_ONCE_MAX);
    let opening = channel.call(calls::request(WRITE, Body::new(Outbox::new(outbox))));
    let response = with_timeout(OPEN_TIMEOUT, async {
        opening.await.map_err(|lost| StoreError::Retry(lost.to_string()))
    })
    .await?;
    let mut answers: Answers<pb::WriteResponse> = calls::answers(response).map_err(store_error)?;
    let mut id = 0;
    loop {
        let mut group = BytesMut::new();
        for (request, reply) in unsent.drain(..).filter(|(_, reply)| !reply.is_closed()) {
            id += 1;
            put_message(&pb::WriteRequest { id, ..request }, &mut group);
            unanswered.insert(id, reply);
        }
        // It has a place for every unanswered request.
        if !group.is_empty() && requests.try_send(vec![group.freeze()]).is_err() {
            return Err(StoreError::Retry("the connection was lost".into()));
        }
        let room = STREAMED_AT_ONCE_MAX - unanswered.len();
        tokio::select! {
            biased;
            answer = next(&mut answers) => {
                let pb::WriteResponse { id, outcome } = answer?;
                if let Some(reply) = unanswered.remove(&id) {
                    drop(reply.send(result(outcome)));
                }
            }
            received = queue.recv_many(unsent, room), if room > 0 => if received == 0 {
                return Ok(());
            },
        }
    }
}

fn result(outcome: Option<Outcome>) -> Result<bool, StoreError> {
    match outcome {
        Some(Outcome::Exists(exists)) => Ok(exists),
        Some(Outcome::Failure(failure)) => {
            Err(store_error(Status::new(failure.code.into(), failure.message)))
        }
        None => Err(StoreError::Retry("invalid response from the node".into())),
    }
}
