//! Waits until this node's metadata name segments with everything that was acknowledged before the call.
//!
//! The proof is by stream, and relies only on what reads rely on:
//!
//! 1. The metadata are confirmed with the leader. A stream that is dormant in them, then or later, is wholly in segments.
//! 2. The owner of each other stream reports its tail under its lease, as it would to a client, and starts a flush.
//! 3. The stream is done when this node's metadata have segments up to that tail.
//!
//! So it does not matter who flushes: the stream may move and its channel may change owners. The request is repeated
//! until the stream is done. An owner of an earlier release ignores the wish for a flush, and is waited for until its
//! `flush-interval` is over.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, StreamId};
use millrace_api::position::SeqNum;
use millrace_metadata::query::StreamRecord;
use millrace_raft::group::Blocking;
use millrace_server_channel::message::Refusal;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_stores::cell::Cell;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{BackupError, Phase, Progress};

/// Rows of the metadata that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };
/// Requests to owners at a time. They share the channels' queues with appends.
const ASKED_AT_ONCE: usize = 128;
/// Longer than an election takes.
const NO_LEASE_MAX: Duration = Duration::from_secs(8);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A stream may have changed owners before its flush, so its owner is asked again this often.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// The pause between two looks at the metadata. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

pub(super) struct Flush<'a> {
    pub cell: &'a Cell,
    pub channels: &'a Channels,
    pub blocking: Blocking,
    /// It fails when no stream has been flushed for this long.
    pub patience: Duration,
    pub progress: &'a watch::Sender<Progress>,
}

/// A stream that may have records in no segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pending {
    stream: StreamId,
    channel: ChannelId,
    /// The first tail that an owner reported. Later records are not waited for.
    tail: Option<SeqNum>,
}

/// Channels whose owners could not be asked, and why.
type Troubles = BTreeMap<ChannelId, String>;

impl Flush<'_> {
    pub async fn run(&self) -> Result<(), BackupError> {
        if !planted(Bug::BackupFromStaleReplica) {
            tokio::select! {
                biased;
                confirmed = self.cell.linearize() => confirmed?,
                () = self.without_lease() => return Err(BackupError::NoLease),
            }
        }
        let mut pending = self.active_streams().await?;
        self.progress
            .send_modify(|progress| progress.phase = Phase::Flushing);
        let (mut pause, mut troubles) = (PAUSE_MIN, Troubles::new());
        let (mut asked_again_at, mut advanced_at) = (Instant::now(), Instant::now());
        while let Some(first) = pending.first().copied() {
            let count = pending.len();
            self.progress
                .send_modify(|progress| progress.streams_unflushed = count as u64);
            if advanced_at.elapsed() >= self.patience {
                return Err(self.gave_up(first.channel, troubles));
            }
            let again = asked_again_at.elapsed() >= ASK_AGAIN_AFTER;
            if again {
                troubles.clear();
            }
            self.ask(&mut pending, again, &mut troubles).await;
            if again {
                asked_again_at = Instant::now();
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
            pending = self.still_pending(pending).await?;
            if pending.len() < count {
                advanced_at = Instant::now();
            }
        }
        self.progress
            .send_modify(|progress| progress.streams_unflushed = 0);
        Ok(())
    }

    /// Resolves when this node has had no lease for [`NO_LEASE_MAX`].
    async fn without_lease(&self) {
        let mut leased_at = Instant::now();
        while leased_at.elapsed() < NO_LEASE_MAX {
            sleep(PAUSE_MAX).await;
            if self.channels.may_answer() {
                leased_at = Instant::now();
            }
        }
    }

    /// Reads all channels at one moment, so that a stream that moves meanwhile is still met.
    async fn active_streams(&self) -> Result<Vec<Pending>, BackupError> {
        let state = self.cell.meta.state();
        let open = self.blocking.run(move || {
            state.at_once(|view| {
                let mut open = Vec::new();
                for channel in view.channels()?.into_iter().map(|it| it.channel) {
                    let streams = view.open_streams(channel, usize::MAX)?;
                    open.extend(streams.into_iter().map(|stream| Pending {
                        stream,
                        channel,
                        tail: None,
                    }));
                }
                Ok(open)
            })
        });
        self.still_pending(open.await?).await
    }

    async fn still_pending(&self, pending: Vec<Pending>) -> Result<Vec<Pending>, BackupError> {
        let mut left = Vec::new();
        for page in pending.chunks(PAGE) {
            let (state, page) = (self.cell.meta.state(), page.to_vec());
            let looked = self.blocking.run(move || {
                let mut left = Vec::new();
                for it in page {
                    let record = state.stream_by_id(it.stream)?;
                    left.extend(record.and_then(|record| it.given(&record)));
                }
                Ok(left)
            });
            left.extend(looked.await?);
        }
        Ok(left)
    }

    /// Asks for the streams without a tail, or `again` for all. Skips channels in trouble, so that a silent owner costs
    /// one timeout and not one for each stream.
    async fn ask(&self, pending: &mut [Pending], again: bool, troubles: &mut Troubles) {
        for batch in pending.chunks_mut(ASKED_AT_ONCE) {
            let mut asked = Vec::new();
            for it in batch {
                if (again || it.tail.is_none()) && !troubles.contains_key(&it.channel) {
                    asked.push(self.ask_owner(it));
                }
            }
            let answers = join_all(asked).await;
            troubles.extend(answers.into_iter().flatten());
        }
    }

    /// Returns the channel and the reason if its owner cannot answer for any stream.
    async fn ask_owner(&self, it: &mut Pending) -> Option<(ChannelId, String)> {
        let owner = match self.channels.get(it.channel) {
            Ok(Some(owner)) => owner,
            Ok(None) => return Some((it.channel, "no node serves it".into())),
            Err(error) => return Some((it.channel, error.to_string())),
        };
        match timeout(ANSWER_TIMEOUT, owner.flush(it.stream)).await {
            Ok(Ok(tail)) => {
                it.tail = it.tail.or(Some(tail.seq_num));
                None
            }
            // This node's metadata will show what became of the stream.
            Ok(Err(Refusal::NotHere { .. } | Refusal::Deleting | Refusal::NotFound)) => None,
            Ok(Err(refusal)) => Some((it.channel, refusal.to_string())),
            Err(_) => Some((it.channel, "its owner does not answer".into())),
        }
    }

    /// Names a channel in trouble, or else `waiting`.
    fn gave_up(&self, waiting: ChannelId, troubles: Troubles) -> BackupError {
        let unseen = "no flush has reached this node's metadata";
        let trouble = troubles.into_iter().next();
        let (channel, why) = trouble.unwrap_or_else(|| (waiting, unseen.to_owned()));
        let why = match self.cell.meta.state().channel_owner(channel) {
            Ok(Some(owner)) => format!("{why} (its owner is node {})", owner.node),
            Ok(None) | Err(_) => why,
        };
        BackupError::Unflushed {
            channel,
            why,
            waited: self.patience,
        }
    }
}

impl Pending {
    /// `None` for a stream that is dormant or being deleted.
    fn of(record: &StreamRecord) -> Option<Self> {
        let open = record.open.filter(|_| record.deletion.is_none())?;
        Some(Self {
            stream: record.id,
            channel: open.channel,
            tail: None,
        })
    }

    /// What is left to wait for, according to a newer record of the stream.
    fn given(self, record: &StreamRecord) -> Option<Self> {
        let channel = Self::of(record)?.channel;
        let is_done = self
            .tail
            .is_some_and(|tail| record.tail.seq_num >= tail || planted(Bug::BackupUnflushed));
        (!is_done).then_some(Self { channel, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_server_stores::fixture::{CHANNEL, Fixture, NODE, STREAM};

    fn record(fixture: &Fixture) -> StreamRecord {
        fixture.cell.meta.state().stream_by_id(STREAM).unwrap().unwrap()
    }

    #[tokio::test]
    async fn a_stream_is_done_when_segments_reach_the_reported_tail_on_any_channel() {
        let fixture = Fixture::new().await;
        fixture.flush(3, 1).await;
        let unasked = Pending::of(&record(&fixture)).unwrap();
        assert_eq!(unasked.given(&record(&fixture)), Some(unasked));
        let asked = Pending {
            tail: Some(5),
            ..unasked
        };
        assert_eq!(asked.given(&record(&fixture)), Some(asked));
        let mut moved = record(&fixture);
        let channel = ChannelId(CHANNEL.0 + 1);
        moved.open.as_mut().unwrap().channel = channel;
        assert_eq!(asked.given(&moved), Some(Pending { channel, ..asked }));
        fixture.flush(2, 2).await;
        assert_eq!(asked.given(&record(&fixture)), None);
        moved.open = None;
        assert_eq!(unasked.given(&moved), None, "a dormant stream is in segments");
    }

    #[tokio::test]
    async fn a_channel_without_an_owner_is_named() {
        let fixture = Fixture::new().await;
        fixture.pad_streams(4).await;
        let flush = Flush {
            cell: &fixture.cell,
            channels: &Channels::new(NODE, fixture.cell.meta.clone(), None),
            blocking: Blocking::Inline,
            patience: Duration::from_millis(50),
            progress: &watch::Sender::new(Progress::default()),
        };
        let error = flush.run().await.unwrap_err();
        assert!(
            matches!(error, BackupError::Unflushed { channel: CHANNEL, .. }),
            "{error}"
        );
    }
}
