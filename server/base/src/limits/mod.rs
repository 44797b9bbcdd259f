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
//! - What a token uses also counts against the IDs of all its issuers.
//! - How much is stored is read off the metadata, which are a minute behind the stores.
//! - Limits on the number of streams, basins and tokens go into the command that creates one, and the metadata group
//!   decides.
//! - A node without a vote and without a file takes the leader's, so that forgetting the setting undoes nothing.
//! - Without a file there is nothing to this: no name has a meter.

mod limited;
pub mod meter;
mod named;
mod refusals;
pub mod rules;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_metadata::command::Quota;
use millrace_raft::group::Meta;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::limited::{Charge, Limited, LimitedSession};
use self::meter::Demand;
use self::named::{Name, Named};
pub use self::refusals::LimitKey;
use self::rules::{Kind, Limit, Rules};
pub use self::storage::{StorageClaim, StorageRoom};
use crate::error::ServiceError;
use crate::metrics::Counter;
use crate::text_file;

/// Time between two looks at the file.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// Names of which the leader is told, those with the most sessions and appends first.
const TOLD_MAX: usize = 1000;

/// The limits of a node. Clones share them.
#[derive(Clone, Default)]
pub struct Limits(Option<Arc<Shared>>);

struct Shared {
    file: Option<PathBuf>,
    /// What `rules` were parsed from.
    text: Mutex<String>,
    /// False if there is no file, and the leader has said that it has no rules either.
    is_in_use: AtomicBool,
    reload: Notify,
    meta: Meta,
    rules: Mutex<Rules>,
    digest: AtomicU64,
    names: Mutex<HashMap<Name, Arc<Named>>>,
    /// What the clients of the other nodes ask for.
    others: Mutex<HashMap<u64, Demand>>,
    /// Why the last look at the file failed, if it did.
    wrong: Mutex<Option<String>>,
    /// Held from checking the names of a request until they are charged.
    charging: Mutex<()>,
    /// By [`LimitKey`].
    refusals: [Counter; refusals::KEYS.len()],
}

impl Limits {
    /// With the rules in this file.
    ///
    /// # Errors
    ///
    /// What is wrong with the file, for people.
    pub fn begin(file: &Path, meta: Meta) -> Result<Self, String> {
        let (text, rules) = read_with_text(file)?;
        warn_of_unmatchable(file, &rules);
        Ok(Self::new(Some(file), text, rules, meta))
    }

    /// No limits, until it [adopts](Self::adopt) some.
    pub fn without_file(meta: Meta) -> Self {
        Self::new(None, String::new(), Rules::default(), meta)
    }

    fn new(file: Option<&Path>, text: String, rules: Rules, meta: Meta) -> Self {
        Self(Some(Arc::new(Shared {
            file: file.map(Path::to_owned),
            text: Mutex::new(text),
            is_in_use: AtomicBool::new(true),
            reload: Notify::new(),
            meta,
            digest: AtomicU64::new(rules.digest()),
            rules: Mutex::new(rules),
            names: Mutex::default(),
            others: Mutex::default(),
            wrong: Mutex::default(),
            charging: Mutex::default(),
            refusals: Default::default(),
        })))
    }

    fn in_use(&self) -> Option<&Arc<Shared>> {
        self.0.as_ref().filter(|shared| shared.is_in_use.load(Relaxed))
    }

    pub fn has_file(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| shared.file.is_some())
    }

    /// The text of the rules in force.
    pub fn text(&self) -> String {
        self.0
            .as_ref()
            .map_or_else(String::new, |shared| shared.text.lock().clone())
    }

    /// Takes the text of the leader's file, or `None` if nothing is to change. A node with a file of its own keeps that.
    pub fn adopt(&self, text: Option<String>) {
        let Some(shared) = self.0.as_ref().filter(|shared| shared.file.is_none()) else {
            return;
        };
        if let Some(text) = text.filter(|text| *shared.text.lock() != *text) {
            match Rules::parse(&text) {
                Ok(rules) => shared.change(text, rules),
                Err(why) => {
                    tracing::error!(
                        why,
                        "failed to parse the leader's limits; keeping the previous limits"
                    );
                    *shared.text.lock() = text;
                }
            }
        }
        shared
            .is_in_use
            .store(*shared.rules.lock() != Rules::default(), Relaxed);
    }

    /// Makes [`run`](Self::run) read the file now.
    pub fn reload(&self) {
        if let Some(shared) = &self.0 {
            shared.reload.notify_one();
        }
    }

    /// Follows the file until it is dropped.
    pub async fn run(self) {
        let Some(shared) = self.0 else { return };
        let mut wrong = None;
        loop {
            let _ = tokio::time::timeout(LOOK_INTERVAL, shared.reload.notified()).await;
            match shared.file.as_deref().map(read_with_text).transpose() {
                Ok(None) => {}
                Ok(Some((text, rules))) => {
                    wrong = None;
                    shared.change(text, rules);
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
            shared.wrong.lock().clone_from(&wrong);
            shared.forget_idle();
        }
    }

    /// Why the file cannot be reloaded, while that is so.
    pub fn trouble(&self) -> Option<String> {
        self.0.as_ref()?.wrong.lock().clone()
    }

    /// Of the rules in force. No file is the same as an empty one.
    pub fn digest(&self) -> u64 {
        match &self.0 {
            Some(shared) => shared.digest.load(Relaxed),
            None => Rules::default().digest(),
        }
    }

    /// For one request. `tokens` are the IDs of the caller's token and then of its issuers. `None`: there is no limit on
    /// any of the names.
    pub fn on<'a>(
        &self,
        tokens: impl Iterator<Item = &'a AccessTokenId>,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Option<Limited> {
        let shared = self.in_use()?;
        let names = shared.limited_with_caller(Name::all(tokens, basin, stream));
        (!names.is_empty()).then(|| Limited::new(shared.clone(), names, basin, stream))
    }

    /// [`Limited::may_append`] for a request whose stream and size are not known yet.
    pub fn may_append<'a>(
        &self,
        tokens: impl Iterator<Item = &'a AccessTokenId>,
    ) -> Result<(), ServiceError> {
        let Some(shared) = self.in_use() else {
            return Ok(());
        };
        let (names, now) = (
            shared.limited_with_caller(Name::of_tokens(tokens)),
            Instant::now(),
        );
        let caller = names
            .first()
            .map_or(Ok(()), |it| it.ask_failures(&[1, 1, 0], now));
        caller
            .and_then(|()| names.iter().try_for_each(|it| it.meter.ask(&[1, 1, 0], now)))
            .map_err(|exceeded| shared.too_much(exceeded))
    }

    /// Begins a session, if there are not too many. It also counts for names without limits, because a reload may give
    /// them some. `None` without a file.
    pub fn session<'a>(
        &self,
        tokens: impl Iterator<Item = &'a AccessTokenId>,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<Option<LimitedSession>, ServiceError> {
        let Some(shared) = self.in_use() else {
            return Ok(None);
        };
        let names = Name::all(tokens, basin, stream).into_iter();
        let names = names.map(|name| shared.named(name)).collect();
        Limited::new(shared.clone(), names, basin, stream)
            .session()
            .map(Some)
    }

    /// The limits of one kind on what the first of these tokens creates. The others are its issuers.
    pub fn quotas(&self, tokens: &[AccessTokenId], most: fn(&Limit) -> Option<u64>) -> Vec<Quota> {
        let Some(shared) = &self.0 else { return Vec::new() };
        let rules = shared.rules.lock();
        let quota = |id: &AccessTokenId| {
            let most = most(&rules.of_issuer(id))?;
            let token = id.clone();
            Some(Quota { token, most })
        };
        tokens.iter().filter_map(quota).collect()
    }

    /// How many streams the basin may have.
    pub fn streams_max(&self, basin: &BasinName) -> Option<u64> {
        self.0.as_ref()?.rules.lock().of(Kind::Basin, basin).streams
    }

    /// What this node's clients ask for, by the numbers of the names.
    pub fn demands(&self) -> Vec<(u64, Demand)> {
        let Some(shared) = &self.0 else { return Vec::new() };
        let now = Instant::now();
        let names: Vec<_> = shared
            .names
            .lock()
            .values()
            .filter(|named| named.is_limited())
            .cloned()
            .collect();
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
        for named in names.values().filter(|named| named.is_limited()) {
            let others = others.get(&named.number).copied();
            named.meter.hear(others.unwrap_or_default());
        }
        *shared.others.lock() = others;
    }
}

/// The rules in a file, or what is wrong with it.
pub fn read(file: &Path) -> Result<Rules, String> {
    read_with_text(file).map(|(_, rules)| rules)
}

fn read_with_text(file: &Path) -> Result<(String, Rules), String> {
    let text = text_file::read(file).map_err(|error| error.to_string());
    text.and_then(|text| Rules::parse(&text).map(|rules| (text, rules)))
        .map_err(|why| format!("{}: {why}", file.display()))
}

/// Stricter than a start, which only warns of entries that match nothing.
pub fn check(file: &Path) -> Result<(), String> {
    let unmatchable = read(file)?.unmatchable();
    if unmatchable.is_empty() {
        return Ok(());
    }
    Err(format!("{}: {}", file.display(), unmatchable.join("\n")))
}

fn warn_of_unmatchable(file: &Path, rules: &Rules) {
    for why in [rules.unmatchable(), rules.probable_prefixes()].concat() {
        tracing::warn!(file = %file.display(), why, "an entry of the limits file needs to be corrected");
    }
}

fn unread(error: &dyn std::error::Error) -> ServiceError {
    ServiceError::new(ErrorCode::Unavailable, error.to_string())
}

fn used_up(why: String) -> ServiceError {
    ServiceError::new(ErrorCode::QuotaExhausted, why)
}

impl Shared {
    /// `None` for a name without limits.
    fn limited(&self, name: Name) -> Option<Arc<Named>> {
        if let Some(known) = self.names.lock().get(&name) {
            return known.is_limited().then(|| known.clone());
        }
        let limit = name.limit(&self.rules.lock());
        (limit != Limit::default()).then(|| self.named(name))
    }

    /// The names with limits. If one is a token, the calling token comes first, even if it has none.
    fn limited_with_caller(&self, names: Vec<Name>) -> Vec<Arc<Named>> {
        let caller = names.first().cloned();
        let mut limited: Vec<_> = names.into_iter().filter_map(|name| self.limited(name)).collect();
        if let Some((caller, first)) = caller.zip(limited.first())
            && first.name.kind() == Kind::Token
            && first.name != caller
        {
            limited.insert(0, self.named(caller));
        }
        limited
    }

    fn named(&self, name: Name) -> Arc<Named> {
        let mut names = self.names.lock();
        let named = names.entry(name).or_insert_with_key(|name| {
            let named = Named::new(name.clone(), &self.rules.lock());
            if let Some(others) = self.others.lock().get(&named.number) {
                named.meter.hear(*others);
            }
            Arc::new(named)
        });
        named.clone()
    }

    fn change(&self, text: String, rules: Rules) {
        *self.text.lock() = text;
        if *self.rules.lock() == rules {
            return;
        }
        if let Some(file) = &self.file {
            warn_of_unmatchable(file, &rules);
        }
        // Locked in this order everywhere. A name that comes meanwhile gets what holds from now on.
        let names = self.names.lock();
        for named in names.values() {
            named.follow(&rules);
        }
        let is_empty = rules == Rules::default();
        self.digest.store(rules.digest(), Relaxed);
        *self.rules.lock() = rules;
        let Some(file) = &self.file else {
            return tracing::info!(
                is_empty,
                "this node has no limits file; adopted the leader's limits"
            );
        };
        if is_empty {
            tracing::warn!(file = %file.display(), "reloaded the limits file, which has no entries; no limits apply any more");
        } else {
            tracing::info!(file = %file.display(), "reloaded the limits file");
        }
    }

    fn forget_idle(&self) {
        let now = Instant::now();
        let is_idle = |named: &Named| {
            [&named.meter, &named.failures, &named.seeks]
                .iter()
                .all(|it| it.is_idle(now))
        };
        let in_use = |named: &Arc<Named>| Arc::strong_count(named) > 1 || !is_idle(named);
        self.names.lock().retain(|_, named| in_use(named));
    }
}
