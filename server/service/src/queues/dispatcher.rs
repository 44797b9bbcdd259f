//! The task that proposes a node's changes to queues: those of requests, waiting claims and wake-ups.
//!
//! It has one entry in flight and starts at most one per interval, so queues cannot crowd out other changes of the
//! metadata. Without queues it sleeps.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_api::json::Lease;
use millrace_metadata::command::{ChangeQueues, QUEUE_ITEMS_MAX, QueueChange, QueueItem, QueueOutcome};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::View;
use millrace_raft::store::changed::{ChangeFeed, Changed};
use millrace_server_base::error::ServiceError;
use millrace_server_channel::acked_tails::QueueKey;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::lane::{Lane, Round, Step};
use super::rotation::Rotation;
use crate::metadata::change_error;
use crate::operations::Frontend;
use crate::queue_inbox::{Answer, Grant, Request};

const ENTRY_INTERVAL: Duration = Duration::from_millis(10);
/// After a round that had nothing to propose.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Waiting claims look for due leases and delays this often.
const TICK: Duration = Duration::from_millis(500);
/// All notes are checked, and all waiting claims look whether their queues still exist.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the rows that one round reads.
const STEPS_MAX: usize = 4 * QUEUE_ITEMS_MAX;
/// How long a stopping node tries to return the leases that it could not deliver.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The leases of older ones only expire.
const DOUBTS_MAX: usize = 4096;

type Batch = Vec<(QueueKey, Request)>;

/// A claim whose entry may be committed, even much later. Its lease would hold a stream that no worker has.
struct Doubt {
    queue: QueueKey,
    nonce: u64,
    until_ms: u64,
}

pub struct Dispatcher {
    frontend: Arc<Frontend>,
    lanes: BTreeMap<StreamId, (QueueKey, Lane)>,
    /// The lanes that may have a step to take.
    rotation: Rotation,
    /// Exists while there are lanes.
    feed: Option<ChangeFeed<(StreamId, StreamId)>>,
    doubts: VecDeque<Doubt>,
    rounds: u64,
    tick_at: Instant,
    sweep_at: Instant,
}

impl Dispatcher {
    pub fn new(frontend: Arc<Frontend>) -> Self {
        Self {
            frontend,
            lanes: BTreeMap::new(),
            rotation: Rotation::default(),
            feed: None,
            doubts: VecDeque::new(),
            rounds: 0,
            tick_at: Instant::now(),
            sweep_at: Instant::now(),
        }
    }

    pub async fn run(mut self, stop: CancellationToken) {
        let timed_out = async {
            stop.cancelled().await;
            sleep(STOP_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = self.work(&stop) => {}
            () = timed_out => {}
        }
    }

    async fn work(&mut self, stop: &CancellationToken) {
        let frontend = self.frontend.clone();
        let mut changed = frontend.meta.queues_changed();
        loop {
            if self.rotation.is_empty() {
                let is_busy = !(self.lanes.is_empty() && self.doubts.is_empty());
                tokio::select! {
                    biased;
                    () = frontend.queue_inbox.arrived.notified() => {}
                    () = stop.cancelled() => return,
                    () = frontend.channels.acked_tails().arrived.notified() => {}
                    Ok(()) = changed.changed(), if is_busy => {}
                    () = sleep_until(self.tick_at), if is_busy => {}
                }
            }
            let began = Instant::now();
            changed.mark_unchanged();
            self.collect(began);
            let now_ms = frontend.clock.time_for_expiry();
            let filled = frontend.meta.state().at_once(|view| self.fill(view, now_ms));
            let pause = match filled {
                Ok(batch) if batch.is_empty() => CHECK_INTERVAL,
                Ok(batch) => self.propose(batch, now_ms, began).await,
                Err(error) => {
                    tracing::error!(%error, "failed to read the rows of a queue");
                    RETRY_PAUSE
                }
            };
            sleep_until(began + pause).await;
        }
    }

    /// Gives the queue a turn.
    fn lane(&mut self, key: QueueKey) -> &mut Lane {
        self.rotation.push(key);
        &mut self
            .lanes
            .entry(key.1)
            .or_insert_with(|| (key, Lane::default()))
            .1
    }

    fn collect(&mut self, now: Instant) {
        if now >= self.tick_at {
            self.tick(now);
        }
        for (key, request) in self.frontend.queue_inbox.take() {
            self.lane(key).push(request);
        }
        for ((key, stream), tail) in self.frontend.channels.acked_tails().take() {
            self.lane(key).note(stream, tail);
        }
        if self.lanes.is_empty() {
            self.feed = None;
            return;
        }
        let meta = &self.frontend.meta;
        match self.feed.get_or_insert_with(|| meta.changed_queue_rows()).take() {
            Changed::All => self.sweep(now),
            Changed::Keys(keys) => {
                for (queue, stream) in keys {
                    if let Some((key, lane)) = self.lanes.get_mut(&queue) {
                        lane.check_again(stream);
                        self.rotation.push(*key);
                    }
                }
            }
        }
    }

    fn tick(&mut self, now: Instant) {
        self.tick_at = now + TICK;
        self.lanes.retain(|_, (_, lane)| lane.prune());
        for (key, _) in self.lanes.values().filter(|(_, lane)| lane.waits_for_timers()) {
            self.rotation.push(*key);
        }
        if now >= self.sweep_at {
            self.sweep(now);
        }
        self.release_doubtful();
    }

    fn release_doubtful(&mut self) {
        for doubt in std::mem::take(&mut self.doubts) {
            let state = self.frontend.meta.state();
            let leases = state.at_once(|view| view.leases_until(doubt.queue.1, doubt.until_ms));
            let mut leases = leases.into_iter().flatten().map(|(lease, _)| lease);
            if let Some(lease) = leases.find(|it| it.nonce == doubt.nonce) {
                self.lane(doubt.queue)
                    .push(Request::own(QueueChange::Release { lease, delay_ms: 0 }));
            } else if doubt.until_ms > self.frontend.clock.time_for_expiry() {
                self.doubts.push_back(doubt);
            }
        }
    }

    fn sweep(&mut self, now: Instant) {
        self.sweep_at = now + SWEEP_INTERVAL;
        for (key, lane) in self.lanes.values_mut() {
            lane.begin_sweep();
            self.rotation.push(*key);
        }
    }

    fn fill(&mut self, view: View<'_>, now_ms: u64) -> Result<Batch, StoreError> {
        self.rounds += 1;
        let round = Round {
            number: self.rounds,
            view,
            now_ms,
        };
        let (mut batch, mut steps) = (Batch::new(), 0);
        while batch.len() < QUEUE_ITEMS_MAX
            && steps < STEPS_MAX
            && let Some(key) = self.rotation.pop()
        {
            steps += 1;
            let step = self
                .lanes
                .get_mut(&key.1)
                .map(|(_, lane)| lane.step(key.1, round));
            match step.transpose()? {
                None | Some(Step::Idle) => continue,
                Some(Step::Checked) => {}
                Some(Step::Propose(request)) => batch.push((key, request)),
            }
            self.rotation.push(key);
        }
        Ok(batch)
    }

    /// Answers the requests, and returns the time from this round's start to the next.
    async fn propose(&mut self, batch: Batch, now_ms: u64, began: Instant) -> Duration {
        let items = batch.iter().map(|((_, queue), request)| {
            self.frontend.queue_inbox.proposed[request.change.kind()].inc();
            QueueItem {
                queue: *queue,
                change: request.change.clone(),
            }
        });
        let command = ChangeQueues {
            items: items.collect(),
            now_ms,
        };
        let error = match self.frontend.meta.propose(command).await {
            Ok(outcomes) => {
                for ((key, request), outcome) in batch.into_iter().zip(outcomes) {
                    self.finish(key, request, Ok(outcome), began);
                }
                return ENTRY_INTERVAL;
            }
            Err(error) => error,
        };
        tracing::debug!(%error, "failed to change queues");
        for (queue, mut request) in batch {
            if let QueueChange::Claim { nonce, lease_ms } = &mut request.change
                && error.may_have_happened()
            {
                // A waiting claim is proposed again, for another lease.
                let nonce = std::mem::replace(nonce, self.frontend.env.random_u128() as u64);
                let until_ms = now_ms + *lease_ms;
                self.doubts.push_back(Doubt {
                    queue,
                    nonce,
                    until_ms,
                });
            }
            self.finish(queue, request, Err(change_error(&error)), began);
        }
        self.doubts.drain(..self.doubts.len().saturating_sub(DOUBTS_MAX));
        RETRY_PAUSE
    }

    /// Leases count from when the round `began`.
    fn finish(
        &mut self,
        key: QueueKey,
        request: Request,
        outcome: Result<QueueOutcome, ServiceError>,
        began: Instant,
    ) {
        let answer = match (&request.change, outcome) {
            (QueueChange::Wake { stream, .. }, Ok(QueueOutcome::StreamGone | QueueOutcome::QueueGone)) => {
                return self.lane(key).forget(*stream);
            }
            (QueueChange::Wake { stream, .. }, _) => return self.lane(key).check_again(*stream),
            (QueueChange::Release { .. }, Err(_)) => return self.lane(key).push(request),
            (_, Ok(QueueOutcome::NoWork) | Err(_)) if request.waits => {
                return self.lane(key).keep_waiting(request);
            }
            (
                &QueueChange::Claim { nonce, lease_ms },
                Ok(QueueOutcome::Granted {
                    stream,
                    next,
                    attempts,
                }),
            ) => {
                let lease = Lease { stream, nonce };
                if began.elapsed() > Duration::from_millis(lease_ms / 2) {
                    // It comes before the next claim, which would end the lease and count an attempt.
                    self.lane(key)
                        .push(Request::own(QueueChange::Extend { lease, lease_ms }));
                }
                Ok(Answer::Granted(Grant {
                    lease,
                    since: began,
                    next,
                    attempts,
                    return_to: Some((self.frontend.queue_inbox.clone(), key)),
                }))
            }
            (_, outcome) => outcome.map(Answer::Other),
        };
        if let Some(reply) = request.reply {
            // If the client has left, this drops the grant.
            let _ = reply.send(answer);
        }
    }
}
