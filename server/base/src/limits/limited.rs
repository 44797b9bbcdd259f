//! Rates and session counts, as one request or session meets them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use millrace_api::batch::AppendBatch;
use millrace_api::error::ErrorCode;
use millrace_api::limits::BATCH_METERED_BYTES_MAX;
use millrace_api::name::{BasinName, StreamName};
use tokio::time::Instant;

use super::meter::{Each, Exceeded};
use super::named::Named;
use super::rules::{Kind, Limit};
use super::{LimitKey, Shared, StorageClaim, StorageRoom};
use crate::error::ServiceError;

/// A session has nothing to say to a reader for at most so long: clients give silent ones up after twenty seconds.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// What a client that has too many sessions open is told to wait.
const SESSION_PAUSE: Duration = Duration::from_secs(1);
/// A producer's request that overtook another gives its charge back, and waits only briefly for the other.
const PRODUCER_RECHECK: Duration = Duration::from_millis(500);
/// How much later than possible a new waiter tries again. The delay shrinks as it waits, so the oldest comes first. Without
/// it, one of a few sessions could lose every race until it is refused. A queue would stall with a client that does not read.
const NEWCOMER_DELAY: Duration = Duration::from_millis(50);

/// The limits on what one caller does with one stream, in one request or session.
#[derive(Clone)]
pub struct Limited(Arc<Inner>);

struct Inner {
    limits: Arc<Shared>,
    /// If any of them is a token, the first is the caller's.
    names: Vec<Arc<Named>>,
    basin: BasinName,
    stream: StreamName,
    /// An append was rejected, so no later one of the session is applied.
    rejected: AtomicBool,
}

/// The same while a session is open, which counts until this is dropped.
pub struct LimitedSession(Limited);

/// What an append has taken of the rates. It is given back if the append is certainly not applied: when this is dropped
/// before [`Self::sent`], or after a rejection of this append or of an earlier one in its session.
///
/// An append that fails by the caller's fault counts against the calling token's failures instead.
pub struct Charge {
    limited: Limited,
    amounts: Each<u64>,
    sent: bool,
    is_callers_fault: bool,
}

impl Charge {
    /// The append may be applied from now on.
    pub fn sent(mut self) -> Self {
        self.sent = true;
        self
    }

    /// The append has ended like this.
    pub fn settle<T>(mut self, outcome: &Result<T, ServiceError>) {
        if let Some(error) = outcome.as_ref().err().filter(|error| !error.may_have_happened()) {
            self.limited.0.rejected.store(true, Relaxed);
            self.is_callers_fault = error.is_callers_fault();
        }
    }

    /// The append is certainly not applied, by the caller's fault.
    pub fn reject(mut self) {
        (self.sent, self.is_callers_fault) = (false, true);
    }

    /// The append is certainly not applied.
    pub fn refund(mut self) {
        self.sent = false;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if !self.sent || self.limited.0.rejected.load(Relaxed) {
            self.limited
                .names()
                .for_each(|it| it.meter.give_back(&self.amounts));
            if self.is_callers_fault {
                self.limited.charge_failure(&self.amounts);
            }
        }
    }
}

fn appends(batch: &AppendBatch) -> Each<u64> {
    [batch.metered_bytes() as u64, 1, 0]
}

fn reads(bytes: usize) -> Each<u64> {
    [0, 0, bytes as u64]
}

impl Limited {
    pub(super) fn new(
        limits: Arc<Shared>,
        names: Vec<Arc<Named>>,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Self {
        Self(Arc::new(Inner {
            limits,
            names,
            basin: basin.clone(),
            stream: stream.clone(),
            rejected: AtomicBool::new(false),
        }))
    }

    /// Refuses the batch if the limits do not allow for it now.
    pub fn append(&self, batch: &AppendBatch) -> Result<Charge, ServiceError> {
        self.check_storage(batch)?;
        self.charge(batch).map_err(|exceeded| self.too_much(exceeded))
    }

    /// Waits until the limits allow for the batch. Refuses it if that is not before `patience` is over.
    pub async fn append_within(
        &self,
        batch: &AppendBatch,
        patience: Duration,
    ) -> Result<Charge, ServiceError> {
        self.check_storage(batch)?;
        let recheck = batch.conditions().map_or(Duration::MAX, |_| PRODUCER_RECHECK);
        self.retry(patience, recheck, || self.charge(batch)).await
    }

    /// Counts another change as an appended batch, or refuses it.
    pub fn take_batch(&self) -> Result<(), ServiceError> {
        self.ask_and_take(&[0, 1, 0])
            .map_err(|exceeded| self.too_much(exceeded))
    }

    /// The same for a seek of so many streams. What exceeds one second of the tightest rate delays only later
    /// seeks.
    pub fn take_seeks(&self, count: usize) -> Result<(), ServiceError> {
        let rates = self.names().filter_map(|it| it.meter.limit().append_batches);
        let at_once = [
            0,
            rates.fold(count as u64, |least, rate| least.min(rate.max(1))),
            0,
        ];
        let (all, now) = ([0, count as u64, 0], Instant::now());
        let _charging = self.0.limits.charging.lock();
        let exceeded = self.names().filter_map(|it| it.seeks.ask(&all, now).err());
        if let Some(exceeded) = exceeded.chain(self.ask(&at_once).err()).max_by_key(|it| it.after) {
            return Err(self.too_much(exceeded));
        }
        self.names().for_each(|it| it.seeks.take(&all, now));
        self.take(&at_once);
        Ok(())
    }

    /// Charges the calling token for an append of so many bytes that could not be decoded.
    pub fn charge_malformed(&self, bytes: usize) {
        self.charge_failure(&[bytes as u64, 1, 0]);
    }

    fn charge_failure(&self, amounts: &Each<u64>) {
        let Some(caller) = self.caller() else { return };
        let tokens = || self.names().filter(|it| it.name.kind() == Kind::Token);
        caller.failures.change(Limit {
            append_bytes: tokens().filter_map(|it| it.meter.limit().append_bytes).min(),
            append_batches: tokens().filter_map(|it| it.meter.limit().append_batches).min(),
            ..Limit::default()
        });
        caller.failures.take(amounts, Instant::now());
    }

    /// The calling token, if it or one of its issuers has limits.
    fn caller(&self) -> Option<&Arc<Named>> {
        let first = self.names().next();
        first
            .filter(|it| it.name.kind() == Kind::Token)
            .and(self.0.names.first())
    }

    /// Refuses an append of about `bytes` if too much was appended before. Takes nothing.
    pub fn may_append(&self, bytes: u64) -> Result<(), ServiceError> {
        self.ask(&[bytes, 1, 0])
            .map_err(|exceeded| self.too_much(exceeded))
    }

    /// The same for a producer, which is refused only if `patience` is not enough.
    pub async fn may_append_within(&self, bytes: u64, patience: Duration) -> Result<(), ServiceError> {
        self.retry(patience, PRODUCER_RECHECK, || self.ask(&[bytes, 1, 0]))
            .await
    }

    async fn retry<T>(
        &self,
        patience: Duration,
        recheck: Duration,
        attempt: impl Fn() -> Result<T, Exceeded>,
    ) -> Result<T, ServiceError> {
        let deadline = Instant::now() + patience;
        loop {
            let exceeded = match attempt() {
                Ok(allowed) => return Ok(allowed),
                Err(exceeded) => exceeded,
            };
            if Instant::now() + exceeded.after > deadline {
                return Err(self.too_much(exceeded));
            }
            let left = deadline
                .duration_since(Instant::now())
                .div_duration_f64(patience)
                .min(1.0);
            tokio::time::sleep((exceeded.after + NEWCOMER_DELAY.mul_f64(left)).min(recheck)).await;
        }
    }

    /// The room under the tightest storage limit, if there is one. It can be several seconds old.
    pub fn storage_room(&self) -> Result<Option<StorageRoom>, ServiceError> {
        self.names().try_fold(None, |least: Option<StorageRoom>, named| {
            let room = self.0.limits.storage_room(named)?;
            Ok(least.into_iter().chain(room).min_by_key(|it| it.bytes))
        })
    }

    /// An empty claim on all storage limits.
    pub fn claim_storage(&self) -> Result<StorageClaim, ServiceError> {
        StorageClaim::new(&self.0.limits, self.names())
    }

    /// Refuses a read before it begins, if too much was read before. Takes nothing: the read may wait, or find nothing.
    pub fn may_read(&self) -> Result<(), ServiceError> {
        // A refusal counts as demand: for a whole reply, or for what a second allows.
        let wanted = self.read_rate().unwrap_or(0).min(BATCH_METERED_BYTES_MAX as u64);
        self.ask(&[0, 0, wanted])
            .map_err(|exceeded| self.too_much(exceeded))
    }

    /// Takes the bytes of a reply, or refuses it if concurrent reads have used the rate up meanwhile.
    pub fn reply(&self, bytes: usize) -> Result<(), ServiceError> {
        self.ask_and_take(&reads(bytes))
            .map_err(|exceeded| self.too_much(exceeded))
    }

    /// Takes bytes that are about to be read, once the rates allow it. Refuses if that is not before `patience` is over.
    pub async fn read_within(&self, bytes: usize, patience: Duration) -> Result<(), ServiceError> {
        self.retry(patience, Duration::MAX, || self.ask_and_take(&reads(bytes)))
            .await
    }

    /// The tightest `read-bytes` limit.
    pub fn read_rate(&self) -> Option<u64> {
        let rates = self.names().filter_map(|it| it.meter.limit().read_bytes);
        rates.map(|rate| rate.0).min()
    }

    /// Takes bytes that have been read.
    pub fn has_read(&self, bytes: usize) {
        self.take(&reads(bytes));
    }

    /// Begins a session, if there are not too many.
    pub(super) fn session(self) -> Result<LimitedSession, ServiceError> {
        let charging = self.0.limits.charging.lock();
        for named in self.names() {
            let checked = named.meter.check_sessions(named.sessions.load(Relaxed));
            let (key, after) = (LimitKey::Sessions, SESSION_PAUSE);
            checked.map_err(|why| self.too_much(Exceeded { key, after, why }))?;
        }
        for named in &self.0.names {
            named.sessions.fetch_add(1, Relaxed);
        }
        drop(charging);
        Ok(LimitedSession(self))
    }

    fn too_much(&self, exceeded: Exceeded) -> ServiceError {
        self.0.limits.too_much(exceeded)
    }

    /// Those that have limits now.
    fn names(&self) -> impl Iterator<Item = &Arc<Named>> {
        self.0.names.iter().filter(|it| it.is_limited())
    }

    /// Fails with the name that has to wait the longest.
    fn ask(&self, amounts: &Each<u64>) -> Result<(), Exceeded> {
        let now = Instant::now();
        let exceeded = self.names().filter_map(|it| it.meter.ask(amounts, now).err());
        let exceeded = exceeded.chain(self.caller().and_then(|it| it.ask_failures(amounts, now).err()));
        exceeded.max_by_key(|exceeded| exceeded.after).map_or(Ok(()), Err)
    }

    fn take(&self, amounts: &Each<u64>) {
        let now = Instant::now();
        self.names().for_each(|it| it.meter.take(amounts, now));
    }

    fn ask_and_take(&self, amounts: &Each<u64>) -> Result<(), Exceeded> {
        let _charging = self.0.limits.charging.lock();
        self.ask(amounts)?;
        self.take(amounts);
        Ok(())
    }

    fn charge(&self, batch: &AppendBatch) -> Result<Charge, Exceeded> {
        let amounts = appends(batch);
        self.ask_and_take(&amounts)?;
        Ok(Charge {
            limited: self.clone(),
            amounts,
            sent: false,
            is_callers_fault: false,
        })
    }

    fn check_storage(&self, batch: &AppendBatch) -> Result<(), ServiceError> {
        let (limits, stream) = (&self.0.limits, (&self.0.basin, &self.0.stream));
        self.names()
            .try_for_each(|named| limits.check_storage(named, stream, batch))
    }
}

impl Shared {
    /// Counts a refusal, and returns its error.
    pub(super) fn too_much(&self, Exceeded { key, after, why }: Exceeded) -> ServiceError {
        self.refused(key);
        ServiceError::Code {
            code: ErrorCode::RateLimited,
            message: why,
            retry_after: Some(after),
            reason: None,
        }
    }
}

impl LimitedSession {
    /// See [`Limited::may_read`].
    pub fn may_read(&self) -> Result<(), ServiceError> {
        self.0.may_read()
    }

    /// See [`Limited::append_within`].
    pub async fn append(&self, batch: &AppendBatch, patience: Duration) -> Result<Charge, ServiceError> {
        self.0.append_within(batch, patience).await
    }

    /// How long to wait before the first input is decoded. Refuses the session if that is longer than `patience`.
    pub fn append_delay(&self, patience: Duration) -> Result<Option<Duration>, ServiceError> {
        match self.0.ask(&[1, 1, 0]) {
            Ok(()) => Ok(None),
            Err(exceeded) if exceeded.after > patience => Err(self.0.too_much(exceeded)),
            Err(exceeded) => Ok(Some(exceeded.after)),
        }
    }

    /// See [`Limited::charge_malformed`].
    pub fn charge_malformed(&self, bytes: usize) {
        self.0.charge_malformed(bytes);
    }

    /// How long to wait before the next batch, if too much was read.
    pub fn read_delay(&self) -> Option<Duration> {
        let exceeded = self.0.ask(&reads(1)).err()?;
        Some(exceeded.after.min(SILENCE_MAX))
    }

    /// So many bytes were read.
    pub fn has_read(&self, bytes: usize) {
        self.0.take(&reads(bytes));
    }

    /// Whether there is any limit now. Takes no lock.
    pub fn is_limited(&self) -> bool {
        self.0.names().next().is_some()
    }

    /// Whether there is a limit on what is read now. Takes no lock.
    pub fn limits_reads(&self) -> bool {
        self.0.names().any(|it| it.limits_reads())
    }
}

impl Drop for LimitedSession {
    fn drop(&mut self) {
        let Limited(inner) = &self.0;
        for named in &inner.names {
            named.sessions.fetch_sub(1, Relaxed);
        }
    }
}
