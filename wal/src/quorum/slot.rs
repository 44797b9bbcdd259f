//! Brings one chunk to all zones.
//!
//! ```text
//!  create ─┬─ Created ────────────────────────────────────────────► done
//!          ├─ error, or no answer ───► the same key and bytes again
//!          └─ Exists ─► read header ─┬─ ours: an answer was lost ──► done
//!                                    ├─ nothing: it was a conflict ─► again
//!                                    └─ anything else ──────────────► fenced
//! ```
//!
//! So `Exists` is no answer by itself.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::select_all;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::ChunkSeq;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::health::Admission;
use super::metrics::count;
use super::writer::{EpochShared, FencedBy, Put, PutWatch, WriteEvent};
use super::{WalOptions, ZoneState};
use crate::format::{CHUNK_HEADER_LEN, Chunk, decode_header};
use crate::zone::{CreateOutcome, ReadRange, StoreError};

/// How often an object is read before it is believed to be unreadable.
const UNREADABLE_AFTER: u32 = 3;

/// How a zone's part of the work ended.
enum ZoneEnd {
    /// The zone has our object.
    Created,
    Fenced(FencedBy),
    /// The chunk is durable without this zone, which was given up.
    Dropped,
}

/// What is under a key that was taken.
enum Found {
    Ours,
    /// `Exists` was a conflict with another create.
    Nothing,
    Other(FencedBy),
}

/// Creates `chunk` in all zones at once and reports it durable at the quorum. Goes on with slow zones for as long as
/// their bounds allow. Ends at once when the writer is closed.
pub(super) async fn run_slot(shared: Arc<EpochShared>, chunk: Arc<Chunk>, watch: Option<PutWatch>) {
    tokio::select! {
        biased;
        () = shared.closed() => {}
        () = drive(&shared, &chunk, watch.as_ref()) => {}
    }
}

async fn drive(shared: &EpochShared, chunk: &Chunk, watch: Option<&PutWatch>) {
    let submitted = Instant::now();
    let slot = chunk.meta().id.slot;
    let durable = watch::Sender::new(false);
    let attempt = Attempt {
        shared,
        chunk,
        slot,
        key: chunk.meta().id.key(),
        submitted,
        watch,
    };
    let all = shared.wal.inner.zones.iter();
    let mut zones: Vec<_> = all
        .map(|zone| attempt.run(zone, durable.subscribe()).boxed())
        .collect();
    let mut created = 0;
    while !zones.is_empty() {
        // There are three at most. `FuturesUnordered` would wake this task once more whenever all of them wait.
        let (end, _, others) = select_all(zones).await;
        zones = others;
        match end {
            ZoneEnd::Created => {
                created += 1;
                let enough = if planted(Bug::DurableBelowQuorum) {
                    1
                } else {
                    shared.wal.quorum()
                };
                if created == enough {
                    shared.durable(chunk, submitted);
                    durable.send_replace(true);
                }
            }
            ZoneEnd::Fenced(by) => return shared.fence(slot, by),
            ZoneEnd::Dropped => {}
        }
    }
}

/// The chunk on its way, as the tasks of all zones see it.
struct Attempt<'a> {
    shared: &'a EpochShared,
    chunk: &'a Chunk,
    slot: ChunkSeq,
    key: String,
    submitted: Instant,
    watch: Option<&'a PutWatch>,
}

impl Attempt<'_> {
    /// Brings the chunk to one zone, or gives that up.
    async fn run(&self, zone: &ZoneState, durable: watch::Receiver<bool>) -> ZoneEnd {
        tokio::select! {
            biased;
            end = self.until_answered(zone, durable.clone()) => end,
            () = self.lagged_too_long(zone, durable) => self.dropped(zone),
        }
    }

    fn dropped(&self, zone: &ZoneState) -> ZoneEnd {
        count(
            &self.shared.wal.metrics().zones[zone.index].laggards_dropped_total,
            1,
        );
        ZoneEnd::Dropped
    }

    /// Ends when the chunk is durable without this zone, and the bounds for laggards are reached.
    async fn lagged_too_long(&self, zone: &ZoneState, mut durable: watch::Receiver<bool>) {
        let options = self.shared.wal.options();
        if durable.wait_for(|durable| *durable).await.is_err() {
            return;
        }
        let Some(_room) = zone
            .health
            .lag(self.chunk.encoded_len(), options.laggard_bytes_max)
        else {
            return;
        };
        sleep(options.laggard_age_max).await;
    }

    /// Creates the same key with the same bytes, again and again, until the zone's answer is known.
    async fn until_answered(&self, zone: &ZoneState, mut durable: watch::Receiver<bool>) -> ZoneEnd {
        let mut attempt = 0;
        loop {
            let admission = tokio::select! {
                biased;
                admission = zone.health.admit() => admission,
                // The zone fails, and another chunk is finding out whether it still does.
                Ok(_) = durable.wait_for(|durable| *durable) => return self.dropped(zone),
            };
            let error = match self.create(zone, admission).await {
                Ok(CreateOutcome::Created) => return ZoneEnd::Created,
                Ok(CreateOutcome::Exists) if planted(Bug::ExistsIsLanded) => return ZoneEnd::Created,
                Ok(CreateOutcome::Exists) => match self.find_out(zone).await {
                    Found::Ours => return ZoneEnd::Created,
                    Found::Other(by) => return ZoneEnd::Fenced(by),
                    Found::Nothing => None,
                },
                Err(error) => Some(error),
            };
            attempt += 1;
            if let Some(error) = error {
                self.log(zone, attempt, &error);
                if !*durable.borrow() {
                    let since = self.submitted.elapsed();
                    self.shared.report(WriteEvent::Retrying {
                        slot: self.slot,
                        error,
                        since,
                    });
                }
            }
            if !zone.health.failing() {
                sleep(self.shared.backoff(attempt)).await;
            }
        }
    }

    async fn create(&self, zone: &ZoneState, admission: Admission<'_>) -> Result<CreateOutcome, StoreError> {
        let limit = WalOptions::timeout(self.shared.wal.options().create_timeout, self.chunk.encoded_len());
        let started = Instant::now();
        let result = match timeout(limit, zone.store.create(&self.key, &self.chunk.payload)).await {
            Ok(result) => result,
            Err(_) => Err(StoreError::Retry(format!("timed out after {limit:?}"))),
        };
        if let Some(watch) = self.watch {
            watch(Put {
                key: &self.key,
                zone: zone.number,
                started,
                result: &result,
            });
        }
        let metrics = &self.shared.wal.metrics().zones[zone.index];
        match &result {
            Ok(outcome) => {
                admission.answered();
                if *outcome == CreateOutcome::Created {
                    metrics.create.observe(started.elapsed());
                    count(&metrics.created_bytes, self.chunk.encoded_len());
                } else {
                    count(&metrics.exists_total, 1);
                }
            }
            Err(error) => {
                admission.failed(error);
                count(&metrics.create_failed_total, 1);
            }
        }
        result
    }

    /// Reads what is under our key, until that is known.
    async fn find_out(&self, zone: &ZoneState) -> Found {
        let mut attempt = 0;
        let mut unreadable = 0;
        loop {
            let range = ReadRange::Range(0..CHUNK_HEADER_LEN as u64);
            match self
                .shared
                .wal
                .inner
                .read(zone, &self.key, range, CHUNK_HEADER_LEN as u64)
                .await
            {
                Ok(None) => return Found::Nothing,
                Ok(Some(bytes)) => match decode_header(&bytes) {
                    Ok(header) if header == self.chunk.header => return Found::Ours,
                    Ok(header) => return Found::Other(FencedBy::Object(header)),
                    Err(error) => {
                        unreadable += 1;
                        if unreadable == UNREADABLE_AFTER {
                            return Found::Other(FencedBy::Unreadable(error.to_string()));
                        }
                    }
                },
                Err(error) => self.log(zone, attempt, &error),
            }
            attempt += 1;
            sleep(self.shared.backoff(attempt)).await;
        }
    }

    fn log(&self, zone: &ZoneState, attempt: u32, error: &StoreError) {
        tracing::debug!(
            channel = %self.shared.channel, epoch = %self.shared.epoch, slot = %self.slot,
            zone = zone.number, attempt, %error, "zone request failed; retrying"
        );
    }
}
