//! The task that proposes a node's changes to queues: those of requests, waiting claims and wake-ups.
//!
//! It has one entry in flight, and pauses when its rounds exceed a budget, so queues cannot crowd out other changes of the
//! metadata. Without queues it sleeps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_api::json::Lease;
use millrace_metadata::command::{ChangeQueues, QUEUE_ITEMS_MAX, QueueChange, QueueItem, QueueOutcome};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::View;
use millrace_raft::store::changed::{ChangeFeed, Changed};
use millrace_server_base::error::ServiceError;
use millrace_server_base::runner::TaskHealth;
use millrace_server_base::time_budget::TimeBudget;
use millrace_server_channel::acked_tails::QueueKey;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::lane::{Lane, Round, Step};
use super::monitoring::{measure_oldest_wait, warn_of_skipped};
use super::rotation::Rotation;
use crate::metadata::change_error;
use crate::operations::Frontend;
use crate::queue_inbox::{Answer, Grant, Request};

/// What a round, each of its steps, its entry and each item of that take of the budget. Large entries cost less per item, so a
/// pause under load saves work.
const ROUND_COST: Duration = Duration::from_micros(20);
const STEP_COST: Duration = Duration::from_micros(1);
const ENTRY_COST: Duration = Duration::from_micros(100);
const ITEM_COST: Duration = Duration::from_micros(30);
/// Several times the resolution of timers.
const BURST: Duration = Duration::from_millis(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Waiting claims look for due leases, delays and alarms this often.
const TICK: Duration = Duration::from_millis(500);
/// All notes are checked, and all waiting claims look whether their queues still exist.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the rows that one round reads.
const STEPS_MAX: usize = 4 * QUEUE_ITEMS_MAX;
/// How long a stopping node tries to return the leases that it could not deliver. That takes up to two entries.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Claims in doubt that are remembered. Beyond that, the leases that end first are left to expire.
const DOUBTS_MAX: usize = 4096;

type Batch = Vec<(QueueKey, Request)>;

/// The nonces of claims whose entry may be committed, even much later, by the end of their leases and by queue. Such a
/// lease would hold a stream that no worker has.
type Doubts = BTreeMap<(u64, QueueKey), BTreeSet<u64>>;

pub struct Dispatcher {
    frontend: Arc<Frontend>,
    health: TaskHealth,
    lanes: BTreeMap<StreamId, (QueueKey, Lane)>,
    /// The lanes that may have a step to take.
    rotation: Rotation,
    /// Exists while there are lanes.
    feed: Option<ChangeFeed<(StreamId, StreamId)>>,
    doubts: Doubts,
    /// No entry has been applied since the last doubt. Its lease may have expired unseen, so claims wait for such an entry:
    /// they would end that lease and count an attempt.
    needs_entry: bool,
    budget: TimeBudget,
    rounds: u64,
    tick_at: Instant,
    sweep_at: Instant,
}

impl Dispatcher {
    pub fn new(frontend: Arc<Frontend>, health: TaskHealth) -> Self {
        Self {
            frontend,
            health,
            lanes: BTreeMap::new(),
            rotation: Rotation::default(),
            feed: None,
            doubts: Doubts::new(),
            needs_entry: false,
            budget: TimeBudget::default(),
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
        let frontend = self.frontend.clone();
        tokio::select! {
            biased;
            () = self.work(&stop) => {}
            () = warn_of_skipped(&frontend.meta) => {}
            () = measure_oldest_wait(&frontend) => {}
            () = timed_out => {}
        }
    }

    async fn work(&mut self, stop: &CancellationToken) {
        let frontend = self.frontend.clone();
        let mut changed = frontend.meta.queues_changed();
        loop {
            if self.rotation.is_empty() && !self.needs_entry {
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
            let round = frontend.queue_inbox.begin_round();
            changed.mark_unchanged();
            self.collect(began);
            let now_ms = frontend.clock.time_for_expiry();
            let filled = frontend.meta.state().at_once(|view| self.fill(view, now_ms));
            let cost = match filled {
                Ok(batch) if batch.is_empty() && !self.needs_entry => {
                    self.health.idle();
                    Duration::ZERO
                }
                Ok(batch) => self.propose(batch, now_ms, began).await,
                Err(error) => {
                    tracing::error!(%error, "failed to read the rows of a queue");
                    self.health.record(0, Some(error));
                    RETRY_PAUSE
                }
            };
            drop(round);
            self.budget.charge(ROUND_COST + cost, began);
            let now = Instant::now();
            match self.budget.ready_at(BURST, now) {
                at if at > now => sleep_until(at).await,
                _ => yield_now().await,
            }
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
        let now_ms = self.frontend.clock.time_for_expiry();
        for ((until_ms, queue), mut nonces) in std::mem::take(&mut self.doubts) {
            let state = self.frontend.meta.state();
            let leases = state.at_once(|view| view.leases_until(queue.1, until_ms));
            for (lease, _) in leases.into_iter().flatten() {
                if nonces.remove(&lease.nonce) {
                    self.lane(queue)
                        .push(Request::own(QueueChange::release(lease, 0)));
                }
            }
            if !nonces.is_empty() && (until_ms > now_ms || self.needs_entry) {
                self.doubts.insert((until_ms, queue), nonces);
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
        self.budget.charge(STEP_COST * steps as u32, Instant::now());
        Ok(batch)
    }

    /// Answers the requests, and returns the entry's cost.
    async fn propose(&mut self, mut batch: Batch, now_ms: u64, began: Instant) -> Duration {
        if self.needs_entry {
            for (key, claim) in batch.extract_if(.., |(_, it)| matches!(it.change, QueueChange::Claim { .. }))
            {
                self.lane(key).push(claim);
            }
        }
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
        let cost = ENTRY_COST + ITEM_COST * batch.len() as u32;
        let error = match self.frontend.meta.propose(command).await {
            Ok(outcomes) => {
                for ((key, request), outcome) in batch.into_iter().zip(outcomes) {
                    self.finish(key, request, Ok(outcome), began);
                }
                if std::mem::take(&mut self.needs_entry) {
                    self.release_doubtful();
                }
                self.health.idle();
                return cost;
            }
            Err(error) => error,
        };
        tracing::debug!(%error, "failed to change queues");
        self.health.record(batch.len(), Some(&error));
        for (queue, mut request) in batch {
            if let QueueChange::Claim { nonce, lease_ms, .. } = &mut request.change
                && error.may_have_happened()
            {
                // A waiting claim is proposed again, for another lease.
                let nonce = std::mem::replace(nonce, self.frontend.env.random_u128() as u64);
                self.needs_entry = true;
                self.doubts
                    .entry((now_ms + *lease_ms, queue))
                    .or_default()
                    .insert(nonce);
            }
            self.finish(queue, request, Err(change_error(&error)), began);
        }
        let mut count: usize = self.doubts.values().map(BTreeSet::len).sum();
        while count > DOUBTS_MAX
            && let Some((_, nonces)) = self.doubts.pop_first()
        {
            count -= nonces.len();
        }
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
                &QueueChange::Claim { nonce, lease_ms, .. },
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
