//! Counts the batches of a session. They are added up here first, because a batch takes only a few microseconds.

use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_server_base::top::{ByMeasure, Measure};
use tokio::time::Instant;

use super::exchange::Exchange;
use super::labels::Code;

/// A batch is reported at once if the last report is this old.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// These bound what a session that goes idle has not reported yet.
const UNREPORTED_BYTES_MAX: u64 = 64 * 1024;
const UNREPORTED_BATCHES_MAX: u64 = 64;

/// Bytes and batches of one session that are not reported yet. Dropping it reports them.
#[derive(Default)]
pub(crate) struct Tally {
    exchange: Exchange,
    amounts: ByMeasure<u64>,
    reported: Option<Instant>,
}

impl Tally {
    pub fn new(exchange: Exchange) -> Self {
        Self {
            exchange,
            amounts: [0; 3],
            reported: None,
        }
    }

    pub fn read(&mut self, now: Instant, batches: u64, bytes: usize) {
        self.add(now, Measure::Read, batches, bytes);
    }

    fn add(&mut self, now: Instant, measure: Measure, batches: u64, bytes: usize) {
        self.amounts[measure as usize] += bytes as u64;
        self.amounts[Measure::Requests as usize] += batches;
        if self.amounts[measure as usize] >= UNREPORTED_BYTES_MAX
            || self.amounts[Measure::Requests as usize] >= UNREPORTED_BATCHES_MAX
            || self.reported.is_none_or(|at| now >= at + REPORT_INTERVAL)
        {
            self.report(now);
        }
    }

    fn report(&mut self, now: Instant) {
        self.reported = Some(now);
        self.exchange.streamed(now, std::mem::take(&mut self.amounts));
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        if self.amounts != [0; 3] {
            self.report(Instant::now());
        }
    }
}

/// A batch of an append session that waits for its outcome.
#[derive(Clone, Copy)]
pub(crate) struct Submitted {
    pub received: Instant,
    pub class: StorageClass,
    pub metered_bytes: usize,
}

/// Counts the batches of one append session, in their order.
pub(crate) struct Appends {
    tally: Tally,
    awaited: Option<Submitted>,
}

impl Appends {
    pub fn new(exchange: Exchange) -> Self {
        Self {
            tally: Tally::new(exchange),
            awaited: None,
        }
    }

    /// The session waits for this batch next.
    pub fn awaits(&mut self, batch: Submitted) {
        self.awaited = Some(batch);
    }

    /// The awaited batch has its outcome.
    pub fn settled(&mut self, now: Instant, is_acknowledged: bool) {
        let Some(batch) = self.awaited.take() else { return };
        let took = now.saturating_duration_since(batch.received);
        let exchange = &self.tally.exchange;
        exchange.batch_settled(batch.class, took, is_acknowledged);
        if is_acknowledged {
            self.tally.add(now, Measure::Appended, 1, batch.metered_bytes);
        }
    }
}

impl Drop for Appends {
    /// If a store hangs, clients give up before the node does. Their wait must show in the latency all the same.
    fn drop(&mut self) {
        if self.awaited.is_some() {
            self.tally.exchange.failed(Code::HANGUP);
            self.settled(Instant::now(), false);
        }
    }
}
