//! Inspecting a queue, and moving its positions.

use std::time::Duration;

use millrace_api::grpc::{ExpectedPosition, ListQueuedRequest, SeekRequest, SeekTarget};

use super::Queue;
use crate::retry::Safety;
use crate::{Error, SeqNum, Timestamp, rpc};

/// The state of a stream in a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StreamState {
    /// All its records are acknowledged.
    Idle,
    /// It waits for a worker, also after its lease or delay has ended or its alarm is due.
    Ready,
    /// A worker has it.
    Leased,
    /// It waits for its next attempt.
    Delayed,
    /// It has used up its attempts, and waits for a [`seek`](Queue::seek).
    Parked,
}

impl StreamState {
    const ALL: [Self; 5] = [Self::Idle, Self::Ready, Self::Leased, Self::Delayed, Self::Parked];

    fn as_str(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Ready => "ready",
            Self::Leased => "leased",
            Self::Delayed => "delayed",
            Self::Parked => "parked",
        }
    }
}

/// A stream's progress in a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuedStream {
    /// The stream's name.
    pub name: String,
    /// Distinguishes the stream from earlier ones of its name.
    pub tag: String,
    /// The committed position.
    pub next: SeqNum,
    /// The sequence number after the last record.
    pub tail: SeqNum,
    /// Its state.
    pub state: StreamState,
    /// The number of failures since its last progress.
    pub attempts: u32,
    /// The error of the last of them.
    pub error: Option<String>,
    /// The [label](Queue::with_worker_label) of its latest worker since its last progress.
    pub worker: Option<String>,
    /// The start of its state, in milliseconds since the Unix epoch. `None` if it is idle, or that is unknown.
    pub since: Option<Timestamp>,
    /// The end of its lease or delay.
    pub until: Option<Timestamp>,
    /// The time of its [alarm](crate::Job::set_alarm).
    pub alarm_at: Option<Timestamp>,
}

/// The result of [`Queue::list`]. The counts are those of the whole queue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuePage {
    /// The number of [ready](StreamState::Ready) streams.
    pub ready: u64,
    /// The number of [leased](StreamState::Leased) streams.
    pub leased: u64,
    /// The number of [delayed](StreamState::Delayed) streams.
    pub delayed: u64,
    /// The number of [parked](StreamState::Parked) streams.
    pub parked: u64,
    /// The number of records that were removed before a worker had handled them, since the queue's creation.
    pub skipped: u64,
    /// How long the oldest work has waited for a worker.
    pub oldest_wait: Duration,
    /// The streams of this page. It can be empty although more follow.
    pub streams: Vec<QueuedStream>,
    /// The `start_after` of the next page, or `None` on the last one.
    pub next_start_after: Option<String>,
}

impl Queue {
    /// Returns a page of the queue's streams: all of them, or those in one state other than idle. The first page has an
    /// empty `start_after`.
    pub async fn list(&self, state: Option<StreamState>, start_after: &str) -> Result<QueuePage, Error> {
        let (basin, queue) = self.names();
        let message = ListQueuedRequest {
            basin,
            queue,
            start_after: start_after.to_owned(),
            state: state.map(|it| it.as_str().to_owned()),
            ..ListQueuedRequest::default()
        };
        let call = |channel, request| async move { rpc::queue(channel).list_queued(request).await };
        let page = self.stream.call(Safety::Read, message, call).await?;
        let streams = page.streams.into_iter().map(|it| {
            let state = StreamState::ALL
                .into_iter()
                .find(|state| state.as_str() == it.state);
            Ok(QueuedStream {
                state: state.ok_or_else(|| Error::corrupt(format!("unknown state {:?}", it.state)))?,
                name: it.stream,
                tag: it.tag,
                next: it.next,
                tail: it.tail,
                attempts: it.attempts,
                error: it.error,
                worker: it.worker,
                since: it.since,
                until: it.until,
                alarm_at: it.alarm_at,
            })
        });
        Ok(QueuePage {
            ready: page.ready,
            leased: page.leased,
            delayed: page.delayed,
            parked: page.parked,
            skipped: page.skipped,
            oldest_wait: Duration::from_secs(page.oldest_wait_secs),
            streams: streams.collect::<Result<_, Error>>()?,
            next_start_after: page.next_start_after,
        })
    }

    /// Clears a stream's attempts, so that it is retried at once, and sets its position if `next` is given. Needs
    /// `reconfigure-stream` on the queue.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the stream does not exist, a worker has it, or `next` is beyond its tail.
    pub async fn seek(&self, stream: &str, next: Option<SeqNum>) -> Result<(), Error> {
        self.send_seek(stream, next, None, false).await
    }

    /// Like [`seek`](Self::seek), but ends the stream's lease if a worker has it. That worker may go on until its next
    /// extension, but cannot acknowledge. Needs cluster version 7.
    pub async fn seek_by_force(&self, stream: &str, next: Option<SeqNum>) -> Result<(), Error> {
        self.send_seek(stream, next, None, true).await
    }

    /// Like [`seek`](Self::seek), but only if the stream and its position are still as they were listed. To skip the record
    /// at which a stream is parked, pass `Some(stream.next + 1)`. A server before 0.2.0 ignores the condition.
    ///
    /// # Errors
    /// `position_changed` if they are not, and otherwise as for [`seek`](Self::seek).
    pub async fn seek_if_unchanged(&self, stream: &QueuedStream, next: Option<SeqNum>) -> Result<(), Error> {
        let expected = ExpectedPosition {
            tag: stream.tag.clone(),
            next: stream.next,
        };
        self.send_seek(&stream.name, next, Some(expected), false).await
    }

    async fn send_seek(
        &self,
        stream: &str,
        next: Option<SeqNum>,
        expected: Option<ExpectedPosition>,
        force: bool,
    ) -> Result<(), Error> {
        let (basin, queue) = self.names();
        let streams = vec![SeekTarget {
            stream: stream.to_owned(),
            next,
            alarm_at: None,
        }];
        let call = |channel, request| async move { rpc::queue(channel).seek(request).await };
        let reply = self
            .stream
            .call(
                Safety::Once,
                SeekRequest {
                    basin,
                    queue,
                    streams,
                    expected,
                    force,
                },
                call,
            )
            .await?;
        match reply.refused.first() {
            Some(refused) => Err(Error::invalid(format!(
                "the seek of stream {stream:?} was refused: {}",
                refused.reason
            ))),
            None => Ok(()),
        }
    }
}
