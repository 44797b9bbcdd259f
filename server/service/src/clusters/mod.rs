//! This node's link to the other clusters of its account: where a request belongs, who calls, and the mirror.
//!
//! It runs before the node serves. What needs the whole service is in `account`.

mod calls;
mod health;
mod mirror;
mod pool;
mod probe;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, LocationName};
use millrace_metadata::error::StoreError;
use millrace_metadata::record::account::{Account, SecretHash, Standing};
use millrace_raft::group::Meta;
use millrace_server_base::clock::CellClock;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Budget, Sizes};
use parking_lot::Mutex;

pub use self::calls::{
    AccountSet, Asked, BasinSet, CREDENTIAL, Credential, Encoded, Enrollment, PEER_PATH, Peer, PeerCall,
    PeerError, Status,
};
pub(crate) use self::health::Problem;
pub use self::pool::{Lane, OpenRequest, Pool, connector};
use crate::ending::{EndSignal, turned_on};

#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The CA certificates of the other clusters. `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// How long a member serves without its home.
    pub home_grace: Duration,
    /// For tests: the length of the history of an account that this node founds.
    pub changes_kept: Option<u64>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            ca: None,
            home_grace: Duration::from_secs(24 * 3600),
            changes_kept: None,
        }
    }
}

pub struct Clusters {
    meta: Meta,
    env: Env,
    clock: CellClock,
    pub(crate) options: ClusterOptions,
    memory: Sizes,
    /// By URL.
    pools: Mutex<BTreeMap<String, Arc<Pool>>>,
    catch_ups: mirror::CatchUps,
    /// Shared by the sessions without a token.
    guests: Mutex<EndSignal>,
    problems: Mutex<BTreeMap<Problem, String>>,
}

/// An authenticated caller from another cluster.
#[derive(Clone)]
pub struct Sender {
    pub(crate) location: LocationName,
    pub(crate) secret_hash: SecretHash,
    /// It holds only an invitation.
    pub is_invited: bool,
}

impl Clusters {
    pub fn new(meta: Meta, env: Env, clock: CellClock, options: ClusterOptions, memory: Sizes) -> Self {
        Self {
            meta,
            env,
            clock,
            options,
            memory,
            pools: Mutex::default(),
            catch_ups: Default::default(),
            guests: Mutex::default(),
            problems: Mutex::default(),
        }
    }

    /// `None` if this cluster has joined nothing, or is detached.
    pub fn account(&self) -> Result<Option<Arc<Account>>, ServiceError> {
        Ok(self
            .meta
            .state()
            .account()
            .map_err(storage)?
            .filter(|it| it.standing != Standing::Detached))
    }

    pub fn requires_tokens(&self) -> bool {
        matches!(self.account(), Ok(Some(account)) if account.roster.requires_tokens)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.time_for_expiry()
    }

    /// Refuses all requests if this cluster's tokens and names can no longer be trusted.
    pub fn may_serve(&self, account: &Account) -> Result<(), ServiceError> {
        if account.standing == Standing::Removed {
            return Err(unavailable(
                "this cluster was removed from its account, or replaced by another",
            ));
        }
        if account.is_member() && self.sync_age(account) > self.options.home_grace {
            return Err(unavailable(
                "this cluster has been out of contact with the account's home for longer than home-grace",
            ));
        }
        Ok(())
    }

    /// Ends a session without a token when this cluster stops serving such requests. `None` outside an account.
    pub(crate) fn guest_signal(&self) -> Option<EndSignal> {
        self.account().ok()?.map(|_| self.guests.lock().clone())
    }

    async fn end_guest_sessions(&self) {
        let (mut changes, mut before) = (self.meta.account_changed(), None);
        loop {
            let account = self.account().ok().flatten();
            let refusal = account.as_ref().and_then(|it| {
                self.may_serve(it)
                    .err()
                    .or(it.roster.requires_tokens.then(turned_on))
            });
            // Only at a change, because the owner of the data directory is still served.
            if let Some(why) = refusal.clone().filter(|_| refusal != before) {
                std::mem::take(&mut *self.guests.lock()).end(why);
            }
            before = refusal;
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = tokio::time::sleep(Duration::from_secs(1)), if account.is_some() => {}
            }
        }
    }

    fn sync_age(&self, account: &Account) -> Duration {
        Duration::from_millis(self.now_ms().saturating_sub(account.synced_at_ms))
    }

    pub fn owns(&self, basin: &BasinName) -> Result<bool, ServiceError> {
        self.meta.state().owns_basin(basin).map_err(storage)
    }

    /// The other cluster that has this basin. `None` if it is here or nowhere. The home confirms that, but another
    /// location only if `must_confirm`.
    pub async fn locate(&self, basin: &BasinName, must_confirm: bool) -> Result<Option<Peer>, ServiceError> {
        let read = || {
            Ok::<_, ServiceError>((
                self.meta.state().directory_entry(basin).map_err(storage)?,
                self.account()?,
            ))
        };
        if let (Some(entry), Some(account)) = read()?
            && !must_confirm
            && entry.is_active()
            && entry.location != account.location
        {
            return Peer::of(&account, &entry.location).map(Some);
        }
        let caught_up = self.catch_up().await;
        match read()? {
            (_, None) => Ok(None),
            _ if self.owns(basin)? => Ok(None),
            (Some(entry), Some(account)) if entry.location != account.location => {
                Peer::of(&account, &entry.location).map(Some)
            }
            (None, _) if self.meta.state().basin(basin).map_err(storage)?.is_some() => Err(unavailable(
                format!("basin {basin:?} is not in the account's directory yet"),
            )),
            _ => caught_up.map(|()| None),
        }
    }

    /// Authenticates a request from another cluster.
    pub(crate) async fn sender(&self, headers: &HeaderMap) -> Result<Sender, PeerError> {
        let credential = headers
            .get(CREDENTIAL)
            .and_then(|it| Credential::parse(it.to_str().ok()?));
        let credential =
            credential.ok_or_else(|| PeerError::Rejected(format!("invalid {CREDENTIAL} header")))?;
        match self.known_sender(credential) {
            Err(PeerError::Rejected(_)) => {
                let caught_up = self.catch_up().await;
                self.known_sender(credential)
                    .map_err(|error| caught_up.map_or_else(PeerError::from, |()| error))
            }
            found => found,
        }
    }

    fn known_sender(&self, credential: Credential) -> Result<Sender, PeerError> {
        let wrong_cluster =
            || PeerError::Rejected("its URL leads to another cluster, or to one that is not joined".into());
        let account = self
            .account()?
            .filter(|it| it.is_connected())
            .ok_or_else(wrong_cluster)?;
        let (roster, secret_hash) = (&account.roster, credential.secret.hash());
        if roster.retired.contains(&secret_hash) {
            return Err(PeerError::Removed);
        }
        if credential.recipient != account.secret.hash() {
            return Err(wrong_cluster());
        }
        let joined = roster.holder(&secret_hash).map(|it| &it.location);
        let invited = roster
            .invitations
            .iter()
            .find(|it| it.secret_hash == secret_hash && it.expires_at_ms > self.now_ms());
        let location = joined.or(invited.map(|it| &it.location)).cloned();
        let location = location.ok_or_else(|| {
            PeerError::Rejected("the caller is unknown, or its join code is used or expired".into())
        })?;
        Ok(Sender {
            location,
            secret_hash,
            is_invited: joined.is_none(),
        })
    }

    pub fn pool(&self, url: &str) -> Arc<Pool> {
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(url) {
            return pool.clone();
        }
        let account = self.account().ok().flatten();
        let clusters = account.as_ref().map_or(&[][..], |it| &it.roster.clusters);
        pools.retain(|url, _| clusters.iter().any(|it| it.url == *url));
        let budget = Budget::new(
            "forwarded requests",
            self.memory.requests / clusters.len().max(2),
            Duration::ZERO,
        );
        // One client's share of the memory for responses holds over a hundred full windows.
        let window = (self.memory.responses / 256).clamp(64 << 10, 1 << 20) as u32;
        let pool = Arc::new(Pool::new(
            url.to_owned(),
            self.env.clone(),
            self.options.ca.clone(),
            window,
            budget,
        ));
        pools.insert(url.to_owned(), pool.clone());
        pool
    }
}

pub(crate) fn unavailable(why: impl Into<String>) -> ServiceError {
    ServiceError::new(ErrorCode::Unavailable, why)
}

pub(crate) fn storage(error: StoreError) -> ServiceError {
    ServiceError::new(ErrorCode::Storage, error.to_string())
}
