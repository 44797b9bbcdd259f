//! The task that writes events into watches: a node's prompt events and, on the metadata leader, the outboxes.
//!
//! Each watch has at most one job for each path, so one that cannot be written does not hold up the others. Those that
//! have waited longest go first. Two nodes may both act as leader for a moment, which only repeats events.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use millrace_api::batch::AppendBatch;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_metadata::command::{BULK_STREAMS_MAX, ForgetEvents, ForgetOutboxPages};
use millrace_metadata::record::tenant::Shares;
use millrace_metadata::record::watch::Outbox;
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_base::runner::TaskHealth;
use tokio::time::{Instant, sleep_until};

use super::encode::encode;
use super::job::{self, Target};
use super::schedule::{Path, Schedule, Ticket, Wait};
use super::stats::WatchStats;
use crate::metadata::{change_error, read_error};
use crate::operations::Frontend;

/// Events gather for this long between rounds, because an append costs much more than an event.
const ROUND_INTERVAL: Duration = Duration::from_millis(40);
/// Forgetting takes a metadata entry, so a page of an outbox that was not full is followed by a pause.
const OUTBOX_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Between attempts to write into a watch at its storage limit.
const FULL_PAUSE: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// So long counts as one round for the health of background tasks. A job that keeps failing fails in each.
const HEALTH_INTERVAL: Duration = Duration::from_secs(60);
const OUTBOXES_PER_ROUND: usize = 1024;
/// An entry forgets pages up to this size in all, which bounds the rows that it removes.
const FORGOTTEN_BYTES_MAX: usize = 1 << 20;

/// A page of an outbox that is no longer needed.
struct Forget {
    command: ForgetEvents,
    is_dropped: bool,
}

/// The steps of a job, in order. Only a page of an outbox is forgotten.
enum Step {
    Written(Ticket, Result<Option<Forget>, ServiceError>),
    Forgotten(Vec<Ticket>, Result<(), ServiceError>),
}

pub struct Publisher {
    frontend: Arc<Frontend>,
    stats: WatchStats,
    schedule: Schedule,
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
    /// They wait for the one entry that is in flight, so that watches never fill the queue of proposals.
    to_forget: VecDeque<(Ticket, Forget)>,
    is_forgetting: bool,
    /// Where the next round continues to scan the outboxes.
    cursor: Option<StreamId>,
    /// From then on, an outbox that this scan has passed may be able to start a job.
    scan_at: Option<Instant>,
    log_at: Instant,
    /// The watches whose jobs have failed since the last report of health, and the latest error.
    failed: (BTreeSet<StreamId>, Option<ServiceError>),
}

impl Publisher {
    /// Waiting events get `event_bytes` of memory, and so do the jobs of each path.
    pub fn new(frontend: Arc<Frontend>, stats: WatchStats, event_bytes: usize) -> Self {
        frontend
            .channels
            .prompt_events()
            .queues
            .lock()
            .set_capacity(event_bytes);
        Self {
            frontend,
            stats,
            schedule: Schedule::new(event_bytes),
            steps: FuturesUnordered::new(),
            to_forget: VecDeque::new(),
            is_forgetting: false,
            cursor: None,
            scan_at: Some(Instant::now()),
            log_at: Instant::now(),
            failed: Default::default(),
        }
    }

    /// Runs until it is dropped.
    pub async fn run(mut self, health: TaskHealth) {
        let prompt = self.frontend.channels.prompt_events().clone();
        let (mut outboxes, mut leadership) = (
            self.frontend.meta.outboxes_changed(),
            self.frontend.meta.leadership(),
        );
        let mut round_at = Instant::now();
        let mut report = std::pin::pin!(sleep_until(round_at));
        loop {
            let scan_at = self.cursor.map(|_| round_at).or(self.scan_at);
            let scan_at = scan_at.filter(|_| leadership.borrow().leads);
            let work_at = if prompt.queues.lock().is_empty() {
                scan_at
            } else {
                Some(round_at)
            };
            tokio::select! {
                biased;
                () = &mut report => {
                    let (watches, error) = std::mem::take(&mut self.failed);
                    health.record(watches.len(), error);
                    report.as_mut().reset(Instant::now() + HEALTH_INTERVAL);
                }
                () = sleep_until(work_at.map_or(round_at, |at| at.max(round_at))), if work_at.is_some() => {
                    let now = Instant::now();
                    self.schedule.prune(now);
                    let scans = scan_at.is_some_and(|at| at <= now);
                    let scanned = if scans { self.start_outboxes(now) } else { Ok(()) };
                    if let Err(error) = scanned.and(self.start_prompt(now)) {
                        self.scan_by(now + RETRY_PAUSE);
                        self.log(&error);
                    }
                    // Even after a long round, the running jobs get time.
                    round_at = Instant::now().max(now + ROUND_INTERVAL / 2) + ROUND_INTERVAL / 2;
                }
                Some(step) = self.steps.next() => self.advance(step),
                Ok(()) = leadership.changed() => self.scan_by(Instant::now()),
                Ok(()) = outboxes.changed(), if self.scan_at.is_none_or(|at| at > round_at.max(Instant::now())) => {
                    self.scan_by(Instant::now());
                }
                () = prompt.arrived.notified() => {}
            }
        }
    }

    fn scan_by(&mut self, at: Instant) {
        self.scan_at = Some(self.scan_at.map_or(at, |known| known.min(at)));
    }

    fn start_prompt(&mut self, now: Instant) -> Result<(), ServiceError> {
        let frontend = self.frontend.clone();
        let queues = &frontend.channels.prompt_events().queues;
        let due = queues.lock().due(now);
        for (id, shares) in due {
            let Ok(room) = self.schedule.room(id, shares, Path::Prompt, now) else {
                continue;
            };
            let record = frontend.metadata.stream(id)?;
            let target = record.as_ref().map(|it| Target::of(&frontend, it)).transpose()?;
            let watch = record.and_then(|it| it.watch);
            let Some(watch) = watch.filter(|_| target.flatten().is_some_and(|it| !it.is_full)) else {
                queues.lock().discard(id, now);
                continue;
            };
            let events = queues.lock().take(id, room, now);
            let [events, _] = job::split_by_deletion(&frontend, events)?;
            let batches = encode(&watch, false, events.iter().map(|(_, event)| event));
            let ticket = self.schedule.start((id, shares), Path::Prompt, size(&batches));
            let written = job::write_prompt(
                frontend.clone(),
                self.stats.clone(),
                (id, *watch),
                events,
                batches,
            );
            self.then(written.map(|result| Step::Written(ticket, result.map(|()| None))));
        }
        Ok(())
    }

    fn start_outboxes(&mut self, now: Instant) -> Result<(), ServiceError> {
        self.scan_at = self.scan_at.filter(|_| self.cursor.is_some());
        let outboxes = self
            .frontend
            .meta
            .state()
            .outboxes(self.cursor, OUTBOXES_PER_ROUND);
        let mut outboxes = outboxes.map_err(|error| read_error(&error.into()))?;
        self.cursor = outboxes.get(OUTBOXES_PER_ROUND - 1).map(|(id, _)| *id);
        outboxes.sort_by_key(|(_, outbox)| outbox.after);
        for (id, outbox) in outboxes {
            let shares = self.shares(id, &outbox)?;
            match self.schedule.room(id, shares, Path::Outbox, now) {
                Ok(room) => self.start_outbox((id, shares), &outbox, room, now)?,
                Err(Wait::Until(at)) => self.scan_by(at),
                Err(Wait::ForJob) => {}
            }
        }
        Ok(())
    }

    fn shares(&self, id: StreamId, outbox: &Outbox) -> Result<Shares, ServiceError> {
        if let Ok(shares) = outbox.shares[..].try_into() {
            return Ok(shares);
        }
        let record = self.frontend.metadata.stream(id)?;
        // Purged watches have no tenant.
        Ok(record
            .and_then(|it| Some(it.watch?.shares(it.basin)))
            .unwrap_or([0, 1, 2]))
    }

    fn start_outbox(
        &mut self,
        (id, shares): (StreamId, Shares),
        outbox: &Outbox,
        room: usize,
        now: Instant,
    ) -> Result<(), ServiceError> {
        let frontend = self.frontend.clone();
        let target = frontend.metadata.stream(id)?.map(|it| Target::of(&frontend, &it));
        let target = target.transpose()?.flatten();
        let is_full = target.as_ref().is_some_and(|it| it.is_full);
        if is_full && waits_for_room(outbox, has_tenants(&frontend)) {
            self.schedule.pause(id, Path::Outbox, now + FULL_PAUSE);
            self.scan_by(now + FULL_PAUSE);
            return Ok(());
        }
        let page = frontend.meta.state().outbox_page(id, room);
        let Some(page) = page.map_err(|error| read_error(&error.into()))? else {
            return Ok(());
        };
        let mut batches = Vec::new();
        if let Some((record, target)) = page.watch.as_ref().zip(target).filter(|_| !is_full)
            && let Some(watch) = record.live_watch()
        {
            batches = encode(watch, page.outbox.has_new_epoch, &page.events);
            if page.outbox.has_overflowed {
                self.stats.overflowed(&target.basin, &record.name);
            }
        }
        let mut ticket = self.schedule.start((id, shares), Path::Outbox, page.bytes);
        if !page.is_full {
            ticket.pause = if is_full { FULL_PAUSE } else { OUTBOX_PAUSE };
        }
        let mut forget = Some(Forget {
            command: page.forget,
            is_dropped: is_full,
        });
        let stats = self.stats.clone();
        self.then(async move {
            if let Some(forget) = forget.take_if(|_| planted(Bug::OutboxForgottenEarly)) {
                let _ = frontend.meta.propose(forget.command).await;
            }
            let written = job::write(&frontend, &stats, id, Path::Outbox, batches).await;
            Step::Written(ticket, written.map(|()| forget))
        });
        Ok(())
    }

    fn advance(&mut self, step: Step) {
        match step {
            Step::Written(ticket, Ok(Some(forget))) => self.to_forget.push_back((ticket, forget)),
            Step::Written(ticket, result) => self.finish(vec![ticket], result.map(drop)),
            Step::Forgotten(tickets, result) => {
                self.is_forgetting = false;
                self.finish(tickets, result);
            }
        }
        if !self.is_forgetting && !self.to_forget.is_empty() {
            self.forget();
        }
    }

    fn forget(&mut self) {
        let (mut tickets, mut pages, mut bytes) = (Vec::new(), ForgetOutboxPages::default(), 0);
        while tickets.len() < BULK_STREAMS_MAX
            && bytes < FORGOTTEN_BYTES_MAX
            && let Some((ticket, Forget { command, is_dropped })) = self.to_forget.pop_front()
        {
            let list = if is_dropped {
                &mut pages.dropped
            } else {
                &mut pages.written
            };
            list.push(command);
            bytes += ticket.bytes;
            tickets.push(ticket);
        }
        self.is_forgetting = true;
        let frontend = self.frontend.clone();
        self.then(async move {
            let result = if has_tenants(&frontend) {
                frontend.meta.propose(pages).await
            } else {
                let each = pages.written.into_iter().map(|it| frontend.meta.propose(it));
                join_all(each).await.into_iter().collect()
            };
            Step::Forgotten(tickets, result.map_err(|error| change_error(&error)))
        });
    }

    fn finish(&mut self, tickets: Vec<Ticket>, result: Result<(), ServiceError>) {
        let now = Instant::now();
        for mut ticket in tickets {
            if result.is_err() {
                ticket.pause = ticket.pause.max(RETRY_PAUSE);
                self.failed.0.insert(ticket.watch);
            }
            self.schedule.finish(&ticket, now);
            if ticket.path == Path::Outbox {
                self.scan_by(now);
            }
        }
        if let Err(error) = result {
            self.log(&error);
        }
    }

    fn then(&mut self, step: impl Future<Output = Step> + Send + 'static) {
        self.steps.push(step.boxed());
    }

    fn log(&mut self, error: &ServiceError) {
        self.failed.1 = Some(error.clone());
        if Instant::now() >= self.log_at && !self.frontend.draining() {
            self.log_at = Instant::now() + LOG_INTERVAL;
            tracing::warn!(%error, "failed to write the events of a watch; they will be late");
        }
    }
}

/// Whether an outbox waits while its watch is at a storage limit. Its events are dropped for a new epoch, whose announcement
/// waits. Consumers notice the epoch when they check their position. Below version 6 the events wait too, because no command
/// could change the epoch.
fn waits_for_room(outbox: &Outbox, can_drop: bool) -> bool {
    outbox.bytes == 0 || !can_drop
}

fn has_tenants(frontend: &Frontend) -> bool {
    frontend
        .meta
        .version()
        .is_ok_and(|it| it.has(Feature::WatchTenants))
}

fn size(batches: &[AppendBatch]) -> usize {
    batches.iter().map(|it| it.input().len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_watch_drops_only_events_and_only_if_it_can_change_its_epoch() {
        for (bytes, can_drop, waits) in [(24, true, false), (24, false, true), (0, true, true)] {
            let outbox = Outbox {
                bytes,
                ..Outbox::default()
            };
            assert_eq!(waits_for_room(&outbox, can_drop), waits);
        }
    }
}
