//! The task that writes events into watches: a node's prompt events and, on the metadata leader, the outboxes.
//!
//! Each watch has at most one job for each path, so one that cannot be written does not hold up the others. Two nodes
//! may both act as leader for a moment, which only repeats events.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use millrace_api::batch::AppendBatch;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_metadata::command::ForgetEvents;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::StreamRecord;
use millrace_server_base::error::ServiceError;
use tokio::time::{Instant, sleep, sleep_until};

use super::append::encode;
use crate::operations::{Frontend, change_error};

/// Events gather for this long between rounds, because an append costs much more than an event.
const ROUND_INTERVAL: Duration = Duration::from_millis(40);
/// Each page of an outbox takes a metadata entry, so a page that was not full is followed by a pause.
const OUTBOX_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// For each path.
const JOBS_MAX: usize = 1024;
const EVENTS_PER_JOB: usize = 4000;
/// With more bytes in flight, new jobs are small, and with four times as many there are none.
const BUSY_BYTES: usize = 4 << 20;
const EVENTS_PER_SMALL_JOB: usize = 16;

#[derive(Clone, Copy)]
pub(super) enum Path {
    Prompt,
    Outbox,
}

struct Job {
    watch: StreamId,
    path: Path,
    batches: Vec<AppendBatch>,
    forget: Option<ForgetEvents>,
    pause: Duration,
}

struct Finished {
    watch: StreamId,
    path: Path,
    bytes: usize,
    result: Result<(), ServiceError>,
}

pub struct Publisher {
    frontend: Arc<Frontend>,
    jobs: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// The watches that have a job, by path.
    busy: [BTreeSet<StreamId>; 2],
    bytes: usize,
    /// Where the last round ran out of room. The next one continues there, so that every outbox gets a turn.
    cursor: Option<StreamId>,
    /// An outbox may be without a job.
    must_scan: bool,
    log_at: Instant,
}

impl Publisher {
    pub fn new(frontend: Arc<Frontend>) -> Self {
        Self {
            frontend,
            jobs: FuturesUnordered::new(),
            busy: Default::default(),
            bytes: 0,
            cursor: None,
            must_scan: true,
            log_at: Instant::now(),
        }
    }

    /// Runs until it is dropped. It has no timer while there is nothing to write.
    pub async fn run(mut self) {
        let prompt = self.frontend.channels.prompt_events().clone();
        let (mut outboxes, mut leadership) = (
            self.frontend.meta.outboxes_changed(),
            self.frontend.meta.leadership(),
        );
        let mut round_at = Instant::now();
        loop {
            let scans = self.must_scan && leadership.borrow().leads;
            let has_work = scans || !prompt.queues.lock().is_empty();
            tokio::select! {
                biased;
                Some(finished) = self.jobs.next() => self.finish(finished),
                Ok(()) = leadership.changed() => self.must_scan = true,
                Ok(()) = outboxes.changed(), if !self.must_scan => self.must_scan = true,
                () = prompt.arrived.notified() => {}
                () = sleep_until(round_at), if has_work => {
                    round_at = Instant::now() + ROUND_INTERVAL;
                    let scanned = if scans { self.start_outboxes() } else { Ok(()) };
                    if let Err(error) = scanned.and(self.start_prompt()) {
                        self.log(&error);
                    }
                }
            }
        }
    }

    /// The number of events that a new job may take; `None` if there is no room for one.
    fn room(&self, path: Path) -> Option<usize> {
        let events = if self.bytes < BUSY_BYTES {
            EVENTS_PER_JOB
        } else {
            EVENTS_PER_SMALL_JOB
        };
        (self.busy[path as usize].len() < JOBS_MAX && self.bytes < 4 * BUSY_BYTES).then_some(events)
    }

    fn start_prompt(&mut self) -> Result<(), StoreError> {
        let (prompt, path, now) = (
            self.frontend.channels.prompt_events().clone(),
            Path::Prompt,
            Instant::now(),
        );
        let mut due = prompt.queues.lock().due(now);
        due.retain(|id| !self.busy[path as usize].contains(id));
        for id in due {
            let Some(limit) = self.room(path) else { break };
            let events = prompt.queues.lock().take(id, limit, now);
            let record = self.frontend.meta.state().stream_by_id(id)?;
            if let Some(watch) = record
                .as_ref()
                .and_then(StreamRecord::live_watch)
                .filter(|it| !it.outbox_only)
            {
                let batches = encode(watch, false, &events);
                self.start(Job {
                    watch: id,
                    path,
                    batches,
                    forget: None,
                    pause: Duration::ZERO,
                });
            }
        }
        Ok(())
    }

    fn start_outboxes(&mut self) -> Result<(), StoreError> {
        let (state, path) = (self.frontend.meta.state(), Path::Outbox);
        let (watches, is_from_start) = (state.outboxes(self.cursor, JOBS_MAX)?, self.cursor.is_none());
        for &id in &watches {
            let Some(limit) = self.room(path) else {
                return Ok(());
            };
            self.cursor = Some(id);
            if self.busy[path as usize].contains(&id) {
                continue;
            }
            let Some(page) = state.outbox_page(id, limit)? else {
                continue;
            };
            let mut batches = Vec::new();
            if let Some(record) = &page.watch
                && let Some(watch) = record.live_watch()
            {
                batches = encode(watch, page.outbox.has_new_epoch, &page.events);
                if page.outbox.has_overflowed
                    && let Some(basin) = state.basin_by_id(record.basin)?
                {
                    self.frontend.watch_stats.overflowed(&basin.name, &record.name);
                }
            }
            let pause = if page.events.len() < limit {
                OUTBOX_PAUSE
            } else {
                Duration::ZERO
            };
            self.start(Job {
                watch: id,
                path,
                batches,
                forget: Some(page.forget),
                pause,
            });
        }
        if watches.len() < JOBS_MAX {
            (self.cursor, self.must_scan) = (None, !is_from_start);
        }
        Ok(())
    }

    fn start(&mut self, job: Job) {
        let (frontend, watch, path, pause) = (self.frontend.clone(), job.watch, job.path, job.pause);
        let bytes: usize = job.batches.iter().map(|it| it.input().len()).sum();
        self.bytes += bytes;
        self.busy[path as usize].insert(watch);
        let running = async move {
            let result = job.run(&frontend).await;
            sleep(if result.is_ok() { pause } else { RETRY_PAUSE }).await;
            Finished {
                watch,
                path,
                bytes,
                result,
            }
        };
        self.jobs.push(running.boxed());
    }

    fn finish(
        &mut self,
        Finished {
            watch,
            path,
            bytes,
            result,
        }: Finished,
    ) {
        self.bytes -= bytes;
        self.busy[path as usize].remove(&watch);
        self.must_scan |= matches!(path, Path::Outbox);
        if let Err(error) = result {
            self.log(&error);
        }
    }

    fn log(&mut self, error: &dyn std::error::Error) {
        if Instant::now() >= self.log_at && !self.frontend.draining() {
            self.log_at = Instant::now() + LOG_INTERVAL;
            tracing::warn!(%error, "failed to write the events of a watch; they will be late");
        }
    }
}

impl Job {
    async fn run(mut self, frontend: &Frontend) -> Result<(), ServiceError> {
        let events = self.batches.iter().map(AppendBatch::len).sum::<usize>() as u64;
        if let Some(forget) = self.forget.take_if(|_| planted(Bug::OutboxForgottenEarly)) {
            let _ = frontend.meta.propose(forget).await;
        }
        let appended = frontend.append_events(self.watch, self.batches).await;
        if appended.is_err() && matches!(self.path, Path::Prompt) {
            frontend.channels.prompt_events().queues.lock().dropped += events;
        }
        appended?;
        frontend.watch_stats.written[self.path as usize].inc_by(events);
        if let Some(forget) = self.forget {
            frontend
                .meta
                .propose(forget)
                .await
                .map_err(|error| change_error(&error))?;
        }
        Ok(())
    }
}
