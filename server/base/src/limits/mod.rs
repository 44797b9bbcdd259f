//! Limits on what tokens, basins and streams may use, from a file that the operator writes.
//!
//! ```text
//!  file ─► Rules ─► Meter of each name in use ◄─ what other nodes' clients ask for, from the leader
//!                     ▲
//!  request ─► Limited ┘ refuses it, before it gets any further
//!  session ─► Limited   waits, and takes nothing more from the client meanwhile
//! ```
//!
//! - Rates hold for the whole cluster. Nodes tell the leader with each heartbeat what their clients ask for, and each uses
//!   the part of a rate that its clients have of the demand. When demand moves, somewhat more may pass for a heartbeat or
//!   two. Nodes that hear no leader go on with what they heard last.
//! - How much is stored and how many streams there are is read off the metadata, which are a minute behind the stores.
//! - Without a file there is nothing to this: no name has a meter.

pub mod meter;
pub mod rules;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use millrace_api::batch::AppendBatch;
use millrace_api::error::ErrorCode;
use millrace_api::limits::BATCH_METERED_BYTES_MAX;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_raft::error::StoreError;
use millrace_raft::group::Meta;
use millrace_raft::query::Holder;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::meter::{Demand, Each, Exceeded, Meter};
use self::rules::{Kind, Limit, Rules};
use crate::error::ServiceError;
use crate::text_file;

/// Time between two looks at the file.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a number that is read off the metadata is believed.
const READ_OFF_FOR: Duration = Duration::from_secs(10);
/// The same if it leads to a refusal: somebody may have made room.
const REFUSED_FOR: Duration = Duration::from_secs(1);
/// Streams that are counted at a time.
const PAGE: usize = 1000;
/// A session has nothing to say to a reader for at most so long: clients give silent ones up after twenty seconds.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// What a client that has too many sessions open is told to wait.
const SESSION_PAUSE: Duration = Duration::from_secs(1);
/// Names of which the leader is told, those with the most sessions and appends first.
const TOLD_MAX: usize = 1000;

/// The limits of a node. Clones share them.
#[derive(Clone, Default)]
pub struct Limits(Option<Arc<Shared>>);

struct Shared {
    file: PathBuf,
    meta: Meta,
    rules: Mutex<Rules>,
    names: Mutex<HashMap<Name, Arc<Named>>>,
    /// What the clients of the other nodes ask for.
    others: Mutex<HashMap<u64, Demand>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Name {
    Token(AccessTokenId),
    Basin(BasinName),
    Stream(BasinName, StreamName),
}

/// What is known of a name in use.
struct Named {
    name: Name,
    /// See [`Name::number`].
    number: u64,
    meter: Meter,
    sessions: AtomicU64,
    stored: ReadOff,
    streams: ReadOff,
}

/// A number that was read off the metadata, and when.
#[derive(Default)]
struct ReadOff(Mutex<Option<(Instant, u64)>>);

/// The limits on what one caller does with one stream.
pub struct Limited {
    limits: Arc<Shared>,
    names: Vec<Arc<Named>>,
}

/// A read that is under way.
pub struct Reading<'a> {
    limited: &'a Limited,
    /// Bytes that it has taken and not used. They are given back at its end, whatever came of it.
    unused: usize,
}

impl Reading<'_> {
    /// It came to so many bytes.
    pub fn got(mut self, bytes: usize) {
        self.limited.take(&reads(bytes.saturating_sub(self.unused)));
        self.unused = self.unused.saturating_sub(bytes);
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        let unused = reads(self.unused);
        let names = self.limited.names.iter();
        names.for_each(|it| it.meter.give_back(&unused));
    }
}

/// The same while a session is open, which counts until this is dropped.
pub struct LimitedSession(Limited);

impl Name {
    fn kind(&self) -> Kind {
        match self {
            Self::Token(_) => Kind::Token,
            Self::Basin(_) => Kind::Basin,
            Self::Stream(..) => Kind::Stream,
        }
    }

    /// As it stands in the file.
    fn text(&self) -> String {
        match self {
            Self::Token(id) => id.to_string(),
            Self::Basin(name) => name.to_string(),
            Self::Stream(basin, name) => format!("{basin}/{name}"),
        }
    }

    /// The same on every node.
    fn number(&self) -> u64 {
        let kind = self.kind() as u8;
        let hash = Sha256::digest([&[kind], self.text().as_bytes()].concat());
        u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"))
    }
}

impl Limits {
    /// With the rules in this file.
    ///
    /// # Errors
    ///
    /// What is wrong with the file, for people.
    pub fn begin(file: &Path, meta: Meta) -> Result<Self, String> {
        let rules = read(file)?;
        Ok(Self(Some(Arc::new(Shared {
            file: file.to_owned(),
            meta,
            rules: Mutex::new(rules),
            names: Mutex::default(),
            others: Mutex::default(),
        }))))
    }

    /// Follows the file until cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let Some(shared) = self.0 else { return };
        let mut wrong = None;
        while stop
            .run_until_cancelled(tokio::time::sleep(LOOK_INTERVAL))
            .await
            .is_some()
        {
            match read(&shared.file) {
                Ok(rules) => {
                    wrong = None;
                    shared.change(rules);
                }
                Err(why) if wrong.as_ref() != Some(&why) => {
                    tracing::warn!(
                        why,
                        "failed to reload the limits file; keeping the previous limits"
                    );
                    wrong = Some(why);
                }
                Err(_) => {}
            }
            shared.forget_idle();
        }
    }

    /// `None`: there is no limit on any of them.
    pub fn on(
        &self,
        token: Option<&AccessTokenId>,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Option<Limited> {
        let shared = self.0.as_ref()?;
        let token = token.cloned().map(Name::Token);
        let names = [
            Name::Basin(basin.clone()),
            Name::Stream(basin.clone(), stream.clone()),
        ];
        let names = token.into_iter().chain(names);
        let names: Vec<_> = names.filter_map(|name| shared.named(name)).collect();
        (!names.is_empty()).then(|| Limited {
            limits: shared.clone(),
            names,
        })
    }

    /// Refuses one more stream than the basin may have.
    pub async fn check_streams(&self, basin: &BasinName) -> Result<(), ServiceError> {
        let Some(shared) = &self.0 else { return Ok(()) };
        let Some(named) = shared.named(Name::Basin(basin.clone())) else {
            return Ok(());
        };
        let Some(most) = named.meter.limit().streams else {
            return Ok(());
        };
        let streams = match named.streams.believed(most) {
            Some(streams) => streams,
            None => {
                // There may be a million.
                let (shared, basin) = (shared.clone(), basin.clone());
                let counting = tokio::task::spawn_blocking(move || shared.count_streams(&basin, most));
                let counted = counting.await.map_err(|error| unread(&error))?;
                named.streams.note(counted.map_err(|error| unread(&error))?)
            }
        };
        if streams >= most {
            return Err(used_up(format!(
                "stream limit reached: the basin is limited to {most} streams"
            )));
        }
        named.streams.add_one();
        Ok(())
    }

    /// What this node's clients ask for, by the numbers of the names.
    pub fn demands(&self) -> Vec<(u64, Demand)> {
        let Some(shared) = &self.0 else { return Vec::new() };
        let now = Instant::now();
        let names: Vec<_> = shared.names.lock().values().cloned().collect();
        let demands = names.iter().filter_map(|named| {
            let demand = named.meter.look(named.sessions.load(Relaxed), now);
            let is_some = demand.sessions > 0 || demand.rates.iter().any(|rate| *rate >= 1.0);
            is_some.then_some((named.number, demand))
        });
        let mut demands: Vec<_> = demands.collect();
        if demands.len() > TOLD_MAX {
            let weight = |demand: &Demand| demand.sessions as f64 + demand.rates[0] + demand.rates[2];
            demands.sort_by(|(_, a), (_, b)| weight(b).total_cmp(&weight(a)));
            demands.truncate(TOLD_MAX);
        }
        demands
    }

    /// What the clients of all other nodes ask for.
    pub fn hear(&self, others: HashMap<u64, Demand>) {
        let Some(shared) = &self.0 else { return };
        let names = shared.names.lock();
        for named in names.values() {
            let others = others.get(&named.number).copied();
            named.meter.hear(others.unwrap_or_default());
        }
        *shared.others.lock() = others;
    }
}

/// The rules in a file, or what is wrong with it.
pub fn read(file: &Path) -> Result<Rules, String> {
    let text = text_file::read(file).map_err(|error| error.to_string());
    text.and_then(|text| Rules::parse(&text))
        .map_err(|why| format!("{}: {why}", file.display()))
}

impl ReadOff {
    /// The number, unless it is too old for this limit.
    fn believed(&self, most: u64) -> Option<u64> {
        let (at, value) = (*self.0.lock())?;
        let for_long = if value >= most { REFUSED_FOR } else { READ_OFF_FOR };
        (at.elapsed() < for_long).then_some(value)
    }

    fn note(&self, value: u64) -> u64 {
        *self.0.lock() = Some((Instant::now(), value));
        value
    }

    /// Until it is read off again.
    fn add_one(&self) {
        if let Some((_, value)) = self.0.lock().as_mut() {
            *value += 1;
        }
    }
}

fn unread(error: &dyn std::error::Error) -> ServiceError {
    ServiceError::new(ErrorCode::Unavailable, error.to_string())
}

fn used_up(why: String) -> ServiceError {
    ServiceError::new(ErrorCode::QuotaExhausted, why)
}

fn too_much(why: String, after: Duration) -> ServiceError {
    ServiceError::Code {
        code: ErrorCode::RateLimited,
        message: why,
        retry_after: Some(after),
    }
}

impl Shared {
    /// `None` for a name without limits.
    fn named(&self, name: Name) -> Option<Arc<Named>> {
        let mut names = self.names.lock();
        if let Some(known) = names.get(&name) {
            return Some(known.clone());
        }
        let limit = self.rules.lock().of(name.kind(), &name.text());
        if limit == Limit::default() {
            return None;
        }
        let number = name.number();
        let meter = Meter::new(name.kind(), limit, Instant::now());
        if let Some(others) = self.others.lock().get(&number) {
            meter.hear(*others);
        }
        let named = Arc::new(Named {
            meter,
            name: name.clone(),
            number,
            sessions: AtomicU64::new(0),
            stored: ReadOff::default(),
            streams: ReadOff::default(),
        });
        names.insert(name, named.clone());
        Some(named)
    }

    fn change(&self, rules: Rules) {
        if *self.rules.lock() == rules {
            return;
        }
        // Locked in this order everywhere. A name that comes meanwhile gets what holds from now on.
        let names = self.names.lock();
        for named in names.values() {
            let limit = rules.of(named.name.kind(), &named.name.text());
            named.meter.change(limit);
        }
        *self.rules.lock() = rules;
        tracing::info!(file = %self.file.display(), "reloaded the limits file");
    }

    fn forget_idle(&self) {
        let now = Instant::now();
        let in_use = |named: &Arc<Named>| Arc::strong_count(named) > 1 || !named.meter.is_idle(now);
        self.names.lock().retain(|_, named| in_use(named));
    }

    /// At most as many as matter.
    fn count_streams(&self, basin: &BasinName, most: u64) -> Result<u64, StoreError> {
        let state = self.meta.state();
        let Some(basin) = state.basin(basin)? else {
            return Ok(0);
        };
        let (mut count, mut after) = (0, String::new());
        while count < most {
            let page = state.list_streams(basin.id, "", &after, PAGE)?;
            count += page.items.len() as u64;
            match page.items.last() {
                Some(last) if page.has_more => after = last.name.to_string(),
                _ => break,
            }
        }
        Ok(count)
    }

    fn stored(&self, name: &Name) -> Result<u64, StoreError> {
        let state = self.meta.state();
        let holder = match name {
            Name::Token(_) => None,
            Name::Basin(name) => Some(Holder::Basin(name.clone())),
            Name::Stream(basin, name) => match state.basin(basin)? {
                Some(basin) => state.stream(basin.id, name)?.map(|it| Holder::Stream(it.id)),
                None => None,
            },
        };
        let readings = holder.map(|holder| state.stored(&holder)).transpose()?;
        let latest = readings.and_then(|readings| readings.latest());
        Ok(latest.map_or(0, |reading| reading.bytes))
    }
}

fn appends(batch: &AppendBatch) -> Each<u64> {
    [batch.metered_bytes() as u64, 1, 0]
}

fn reads(bytes: usize) -> Each<u64> {
    [0, 0, bytes as u64]
}

impl Limited {
    /// Refuses the batch if the limits do not allow for it now.
    pub fn append(&self, batch: &AppendBatch) -> Result<(), ServiceError> {
        self.check_storage(batch)?;
        self.take_or_refuse(&appends(batch))
    }

    /// Refuses a read if too much was read before. What comes of it is not known yet, so it takes what a second allows:
    /// others that are made at the same time are refused.
    pub fn read(&self) -> Result<Reading<'_>, ServiceError> {
        let rates = self.names.iter().filter_map(|it| it.meter.limit().read_bytes);
        let ahead = rates.map(|rate| rate.0).min().unwrap_or(0);
        let ahead = usize::try_from(ahead)
            .unwrap_or(usize::MAX)
            .min(BATCH_METERED_BYTES_MAX);
        self.take_or_refuse(&reads(ahead))?;
        Ok(Reading {
            limited: self,
            unused: ahead,
        })
    }

    /// Begins a session, if there are not too many.
    pub fn session(self) -> Result<LimitedSession, ServiceError> {
        for named in &self.names {
            let here = named.sessions.load(Relaxed);
            let checked = named.meter.check_sessions(here);
            checked.map_err(|why| too_much(why, SESSION_PAUSE))?;
        }
        for named in &self.names {
            named.sessions.fetch_add(1, Relaxed);
        }
        Ok(LimitedSession(self))
    }

    /// Of the name that has to wait the longest.
    fn ask(&self, amounts: &Each<u64>) -> Option<Exceeded> {
        let now = Instant::now();
        let exceeded = self
            .names
            .iter()
            .filter_map(|it| it.meter.ask(amounts, now).err());
        exceeded.max_by_key(|exceeded| exceeded.after)
    }

    fn take(&self, amounts: &Each<u64>) {
        let now = Instant::now();
        self.names.iter().for_each(|it| it.meter.take(amounts, now));
    }

    fn take_or_refuse(&self, amounts: &Each<u64>) -> Result<(), ServiceError> {
        if let Some(Exceeded { after, why }) = self.ask(amounts) {
            return Err(too_much(why, after));
        }
        self.take(amounts);
        Ok(())
    }

    /// Who has stored all that they may can still trim.
    fn check_storage(&self, batch: &AppendBatch) -> Result<(), ServiceError> {
        if batch.has_only_commands() {
            return Ok(());
        }
        for named in &self.names {
            let Some(most) = named.meter.limit().storage else {
                continue;
            };
            let stored = match named.stored.believed(most.0) {
                Some(stored) => stored,
                None => {
                    let stored = self.limits.stored(&named.name);
                    named.stored.note(stored.map_err(|error| unread(&error))?)
                }
            };
            if stored >= most.0 {
                let kind = named.name.kind().as_str();
                return Err(used_up(format!(
                    "storage limit reached: the {kind} is limited to {most}; trim or delete streams"
                )));
            }
        }
        Ok(())
    }
}

impl LimitedSession {
    /// Waits until the limits allow for the batch. Refuses it if that is not before `patience` is over.
    pub async fn append(&self, batch: &AppendBatch, patience: Duration) -> Result<(), ServiceError> {
        self.0.check_storage(batch)?;
        let amounts = appends(batch);
        let deadline = Instant::now() + patience;
        while let Some(Exceeded { after, why }) = self.0.ask(&amounts) {
            if Instant::now() + after > deadline {
                return Err(too_much(why, after));
            }
            tokio::time::sleep(after).await;
        }
        self.0.take(&amounts);
        Ok(())
    }

    /// Waits until more may be read. Cancel safe.
    pub async fn read(&self) {
        if let Some(Exceeded { after, .. }) = self.0.ask(&reads(1)) {
            tokio::time::sleep(after.min(SILENCE_MAX)).await;
        }
    }

    /// So many bytes were read.
    pub fn has_read(&self, bytes: usize) {
        self.0.take(&reads(bytes));
    }

    /// Whether there is a limit on what is read.
    pub fn limits_reads(&self) -> bool {
        let mut names = self.0.names.iter();
        names.any(|it| it.meter.limit().read_bytes.is_some())
    }
}

impl Drop for LimitedSession {
    fn drop(&mut self) {
        for named in &self.0.names {
            named.sessions.fetch_sub(1, Relaxed);
        }
    }
}
