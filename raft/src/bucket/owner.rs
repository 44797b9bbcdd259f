//! The process that owns the log: it appends entries, renews its lease, and notices a successor.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use millrace_api::bug::{Bug, planted};
use millrace_metadata::command::Command;
use millrace_metadata::error::StoreError;
use millrace_metadata::state::table::ReadTable;
use millrace_wal::{DeadKey, Proof, ReadRange, StoreError as RequestError};
use openraft::EntryPayload;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};

use super::lease::StoreLease;
use super::load::{History, Replica};
use super::objects::{Holder, Objects};
use super::{LEASE, StoreLog, Thresholds, format};
use crate::error::MetaError;
use crate::store::machine::Machine;
use crate::types::{Entry, EntryOutcome};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the owner creates nothing when a starting process asks for a slot.
const PAUSE: Duration = Duration::from_secs(2);

pub struct Owner {
    pub(super) objects: Objects,
    pub(super) writer: u128,
    pub(super) thresholds: Thresholds,
    /// Locked while entries are applied, so that it always describes the machine's state.
    pub(super) history: Mutex<History>,
    /// Notified when `history` has grown.
    pub(super) applied: Notify,
    machine: Arc<Machine>,
    lease: StoreLease,
    term: u64,
    tail: Mutex<Tail>,
    paused_until: Mutex<Option<Instant>>,
    superseded: AtomicBool,
}

/// The end of the log. A successor's takeover is in `next`, or in the slot after it if a create is under way.
#[derive(Clone, Copy)]
struct Tail {
    next: u64,
    creating: bool,
}

/// A batch of entries that is in the store and has not been applied yet.
pub struct Stored {
    slot: u64,
    bytes: u64,
}

impl Owner {
    /// `replica` ends with this writer's takeover.
    pub(super) fn new(log: &StoreLog, objects: Objects, writer: u128, replica: Replica) -> Self {
        let term = replica.history.slot;
        Self {
            objects,
            writer,
            thresholds: log.thresholds,
            history: Mutex::new(replica.history),
            applied: Notify::new(),
            machine: replica.machine,
            lease: StoreLease::new(log.clock.clone()),
            term,
            tail: Mutex::new(Tail {
                next: term + 1,
                creating: false,
            }),
            paused_until: Mutex::new(None),
            superseded: AtomicBool::new(false),
        }
    }

    pub fn machine(&self) -> &Arc<Machine> {
        &self.machine
    }

    pub fn lease(&self) -> &StoreLease {
        &self.lease
    }

    /// The slot of this process's takeover, which is higher than that of any earlier owner.
    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn is_superseded(&self) -> bool {
        self.superseded.load(Ordering::Acquire)
    }

    /// Waits while the next slot is left to a starting process.
    pub async fn after_pause(&self) {
        let until = self.paused_until.lock().take();
        if let Some(until) = until {
            sleep_until(until).await;
        }
    }

    /// Commits entries. One call at a time; after an error or a cancellation, no more.
    pub async fn store(&self, entries: &[Entry]) -> Result<Stored, MetaError> {
        let mut version = self.machine.state().version()?;
        for entry in entries {
            if let EntryPayload::Normal(Command::SetVersion(raise)) = &entry.payload {
                version = version.max(raise.version);
            }
        }
        self.append(|slot| format::encode_entries(slot, self.writer, version, entries))
            .await
    }

    /// Applies the entries that were stored last.
    pub fn apply(&self, stored: &Stored, entries: &[Entry]) -> Result<Vec<EntryOutcome>, StoreError> {
        let mut history = self.history.lock();
        let outcomes = self.machine.apply_all(entries)?;
        history.slot = stored.slot;
        history.bytes += stored.bytes;
        self.applied.notify_one();
        Ok(outcomes)
    }

    /// Tells the next process that it need not wait for this one's lease.
    pub async fn stop(&self) -> Result<(), MetaError> {
        self.lease.end();
        self.append(|slot| format::encode_stopped(slot, self.writer))
            .await?;
        Ok(())
    }

    async fn append(&self, encode: impl Fn(u64) -> Bytes) -> Result<Stored, MetaError> {
        let mut sent = self.lease.now();
        let mut slot = {
            let mut tail = self.tail.lock();
            tail.creating = true;
            tail.next
        };
        if planted(Bug::BucketCreatesOverlap) {
            let (key, bytes) = (format::log_key(slot), encode(slot));
            let first = timeout(LEASE, self.objects.create_once(&key, &bytes)).await;
            slot += u64::from(!matches!(first, Ok(Ok(_))));
        }
        let bytes = encode(slot);
        if self.objects.create(slot, &bytes).await? == Holder::Another {
            return Err(self.supersede());
        }
        *self.tail.lock() = Tail {
            next: slot + 1,
            creating: false,
        };
        if planted(Bug::BucketLeaseFromRetry) {
            sent = self.lease.now();
        }
        // Any successor comes after this object, which did not exist before the first attempt. A later attempt proves
        // less: a successor may have read the object and deleted it before the retry created it again.
        self.lease.renew(sent);
        Ok(Stored {
            slot,
            bytes: bytes.len() as u64,
        })
    }

    /// Renews the lease until a successor is found, and returns that as the error.
    pub async fn keep_lease(&self) -> MetaError {
        let mut ticks = interval(PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Rounds overlap, so that one slow request does not cost the lease.
        let mut rounds = FuturesUnordered::new();
        let mut slot_before = self.term + 1;
        // Whether the lease has been lost and that was logged, and why the last probe failed.
        let mut is_lost = false;
        let mut failure: Option<RequestError> = None;
        loop {
            tokio::select! {
                biased;
                Some(round) = rounds.next() => match round {
                    Ok(probed) => failure = probed,
                    Err(error) => return error,
                },
                _ = ticks.tick() => {
                    let is_valid = self.lease.is_valid();
                    report(is_valid, failure.as_ref(), &mut is_lost);
                    let slot = self.tail.lock().next;
                    rounds.push(self.round(slot != slot_before));
                    slot_before = slot;
                }
            }
        }
    }

    /// Returns why the probe failed, if it did.
    async fn round(&self, is_busy: bool) -> Result<Option<RequestError>, MetaError> {
        let failure = match timeout(LEASE, self.probe()).await {
            Ok(probed) => probed?,
            Err(_) => Some(RequestError::Retry(format!("no response within {LEASE:?}"))),
        };
        if is_busy && !matches!(timeout(LEASE, self.pause_if_asked()).await, Ok(Ok(()))) {
            tracing::debug!("failed to check for a starting process");
        }
        Ok(failure)
    }

    /// Looks at every slot that a successor's takeover can be in. Returns the error of a request that failed.
    async fn probe(&self) -> Result<Option<RequestError>, MetaError> {
        let sent = self.lease.now();
        let Tail { next, creating } = *self.tail.lock();
        let last = next + u64::from(creating && !planted(Bug::BucketProbeOneSlot));
        let found = match try_join_all((next..=last).map(|slot| self.held_by_another(slot))).await {
            Ok(found) => found,
            Err(error) => return Ok(Some(error)),
        };
        let next = self.tail.lock().next;
        match found.into_iter().flatten().max() {
            None => self.lease.renew(sent),
            Some(slot) if slot >= next => return Err(self.supersede()),
            // A late response, about a slot that this process has written and deleted since.
            Some(_) => {}
        }
        Ok(None)
    }

    /// The slot, if it holds an object of another process.
    async fn held_by_another(&self, slot: u64) -> Result<Option<u64>, RequestError> {
        let (key, range) = (
            format::log_key(slot),
            ReadRange::Range(0..format::HEAD_LEN as u64),
        );
        let head = self.objects.store().get(&key, range).await?;
        let is_foreign = head.is_some_and(|head| !format::is_written_by(&head, self.writer));
        Ok(is_foreign.then_some(slot))
    }

    async fn pause_if_asked(&self) -> Result<(), RequestError> {
        let store = self.objects.store();
        if store.get(format::WAITING, ReadRange::Full).await?.is_some() {
            store
                .delete(&DeadKey::new(format::WAITING, Proof::Temporary)?)
                .await?;
            tracing::info!(pause = ?PAUSE, "another process is starting on this store; pausing metadata writes for it");
            *self.paused_until.lock() = Some(Instant::now() + PAUSE);
        }
        Ok(())
    }

    fn supersede(&self) -> MetaError {
        self.lease.end();
        self.superseded.store(true, Ordering::Release);
        let why = "a newer process has taken over the metadata in this store; only one can run at a time";
        MetaError::Unusable(why.into())
    }
}

/// Logs once that the lease is lost, as soon as the cause is known, and once that it is back.
fn report(is_valid: bool, failure: Option<&RequestError>, is_lost: &mut bool) {
    match failure {
        Some(error) if !is_valid && !*is_lost => {
            tracing::warn!(%error, "failed to renew the metadata lease; reads wait until the store answers");
            *is_lost = true;
        }
        _ if is_valid && *is_lost => {
            tracing::info!("renewed the metadata lease");
            *is_lost = false;
        }
        _ => {}
    }
}
