//! Open sessions.

use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures::stream::LocalBoxStream;
use futures::{FutureExt, StreamExt};
use millrace_api::json::AppendAck;
use millrace_api::proto::{AppendInput, ReadBatch, SequencedRecord};
use millrace_testkit::wait::PATIENCE;
use tokio::time::timeout;

use super::{Refusal, Result};
use crate::http::support::texts;

pub type Inputs = UnboundedReceiver<AppendInput>;
pub type Replies<T> = LocalBoxStream<'static, Result<T>>;

/// For the SDKs: spawns the task that `run` builds, and yields the results of the tickets that it sends, in order.
pub fn tickets<F>(run: impl FnOnce(Tickets) -> F) -> Replies<AppendAck>
where
    F: Future<Output = ()> + Send + 'static,
{
    let (sender, tickets) = mpsc::unbounded();
    tokio::spawn(run(Tickets(sender)));
    tickets.then(|ticket| ticket).boxed_local()
}

pub struct Tickets(UnboundedSender<futures::future::BoxFuture<'static, Result<AppendAck>>>);

impl Tickets {
    pub fn send(&self, ticket: impl Future<Output = Result<AppendAck>> + Send + 'static) {
        // The test may have dropped the session.
        let _ = self.0.unbounded_send(ticket.boxed());
    }
}

pub struct Appender {
    inputs: UnboundedSender<AppendInput>,
    acks: Replies<AppendAck>,
}

impl Appender {
    pub(super) fn new(inputs: UnboundedSender<AppendInput>, acks: Replies<AppendAck>) -> Self {
        Self { inputs, acks }
    }

    pub fn submit(&self, input: AppendInput) {
        // If the server has ended the session, `next` says why.
        let _ = self.inputs.unbounded_send(input);
    }

    /// Ends the client's side.
    pub fn finish(&self) {
        self.inputs.close_channel();
    }

    pub async fn next(&mut self) -> Option<Result<AppendAck>> {
        timeout(PATIENCE, self.acks.next())
            .await
            .expect("a reply in time")
    }

    pub async fn ack(&mut self) -> AppendAck {
        self.next().await.expect("no end").unwrap()
    }

    /// The next reply, which must be an error.
    pub async fn failure(&mut self) -> Refusal {
        self.next().await.expect("no clean end").unwrap_err()
    }

    /// Asserts a clean end without further acknowledgements.
    pub async fn close(mut self) {
        self.finish();
        assert_eq!(self.next().await, None);
    }
}

pub struct Follower(Replies<ReadBatch>);

impl Follower {
    pub(super) fn new(batches: Replies<ReadBatch>) -> Self {
        Self(batches)
    }

    async fn next(&mut self) -> Option<Result<ReadBatch>> {
        timeout(PATIENCE, self.0.next()).await.expect("a batch in time")
    }

    /// The next batch or heartbeat. S2's SDK hides heartbeats.
    pub async fn batch(&mut self) -> ReadBatch {
        self.next().await.expect("no end").unwrap()
    }

    pub async fn batch_with_records(&mut self) -> ReadBatch {
        let next = async {
            loop {
                let batch = self.batch().await;
                if !batch.records.is_empty() {
                    return batch;
                }
            }
        };
        timeout(PATIENCE, next).await.expect("records in time")
    }

    /// Whole batches with at least `count` records.
    pub async fn records(&mut self, count: usize) -> Vec<SequencedRecord> {
        let mut records = Vec::new();
        while records.len() < count {
            records.extend(self.batch_with_records().await.records);
        }
        records
    }

    pub async fn bodies(&mut self, count: usize) -> Vec<String> {
        texts(&self.records(count).await)
    }

    /// All records until the session ends, with the last tail that it reported.
    pub async fn rest(&mut self) -> Result<ReadBatch> {
        let mut all = ReadBatch::default();
        let read = async {
            while let Some(batch) = self.next().await.transpose()? {
                all.records.extend(batch.records);
                all.tail = batch.tail.or(all.tail);
            }
            Ok(())
        };
        let ended: Result<()> = timeout(PATIENCE, read).await.expect("an end in time");
        ended.map(|()| all)
    }

    /// The error that ends the session, before any further record.
    pub async fn failure(&mut self) -> Refusal {
        let failure = async {
            loop {
                match self.next().await.expect("no clean end") {
                    Ok(heartbeat) => assert_eq!(heartbeat.records, []),
                    Err(refusal) => return refusal,
                }
            }
        };
        timeout(PATIENCE, failure).await.expect("an end in time")
    }
}
