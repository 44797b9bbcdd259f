//! This node's link to the other clusters of its account: where a request belongs, who calls, and the mirror.
//!
//! It runs before the node serves. What needs the whole service is in `account`.

mod buffers;
mod calls;
mod connection;
#[cfg(test)]
pub(crate) mod fixture;
mod health;
mod lanes;
mod membership;
mod mirror;
mod pool;
mod probe;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::HeaderMap;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, LocationName};
use millrace_metadata::error::StoreError;
use millrace_metadata::record::account::{Account, Invitation, SecretHash, Standing};
use millrace_raft::group::Meta;
use millrace_server_base::clock::CellClock;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Budget, Client, Memory, Sizes};
use parking_lot::Mutex;

pub use self::buffers::ResponseBuffer;
pub use self::calls::{
    AccountSet, Asked, Authority, BasinSet, CREDENTIAL, Credential, Encoded, Enrollment, PEER_PATH, Peer,
    PeerCall, PeerError, Status,
};
use self::connection::Dialer;
pub use self::connection::{SEND_BUFFER_BYTES, connector};
pub(crate) use self::health::Problem;
pub use self::lanes::Lane;
pub use self::membership::Membership;
pub use self::pool::{OpenRequest, Pool, Stream, Unsent};
pub use self::probe::ANSWER;
use crate::ending::EndSignal;

/// The least for [`ClusterOptions::connections_max`].
const CONNECTIONS_MIN: usize = 128;

#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The CA certificates of the other clusters. `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// How long a member serves without its home.
    pub home_grace: Duration,
    /// This node's, which is assumed for the other clusters too.
    pub append_timeout: Duration,
    /// For the requests that this node forwards, to all clusters together.
    pub connections_max: usize,
    /// For tests: the length of the history of an account that this node founds.
    pub changes_kept: Option<u64>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            ca: None,
            home_grace: Duration::from_secs(24 * 3600),
            append_timeout: Duration::from_secs(30),
            connections_max: usize::MAX / 2,
            changes_kept: None,
        }
    }
}

impl ClusterOptions {
    /// Lowers the connections for forwarding to this many, but not below a working minimum.
    pub fn limit_connections(&mut self, most: usize) {
        self.connections_max = self.connections_max.min(most).max(CONNECTIONS_MIN);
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
    connections: Budget,
    buffers: Arc<Mutex<buffers::Buffers>>,
    /// Shared by the sessions without a token, and by those with one.
    sessions: [ArcSwap<EndSignal>; 2],
    can_check_tokens: AtomicBool,
    problems: Mutex<BTreeMap<Problem, String>>,
}

/// The location of a basin.
pub enum Located {
    /// According to this node's metadata, which may be behind.
    Here,
    At(Peer),
    Nowhere,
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
            connections: Budget::new("connections", options.connections_max, Duration::ZERO),
            meta,
            env,
            clock,
            options,
            memory,
            pools: Mutex::default(),
            catch_ups: Default::default(),
            buffers: Arc::default(),
            sessions: Default::default(),
            can_check_tokens: AtomicBool::new(false),
            problems: Mutex::default(),
        }
    }

    /// `None` if this cluster has joined nothing, or is detached.
    pub fn account(&self) -> Result<Option<Arc<Account>>, ServiceError> {
        Ok(self
            .stored_account()?
            .filter(|it| it.standing != Standing::Detached))
    }

    pub(crate) fn stored_account(&self) -> Result<Option<Arc<Account>>, ServiceError> {
        self.meta.state().account().map_err(storage)
    }

    /// This node has what it needs to require tokens while it runs.
    pub(crate) fn set_can_check_tokens(&self) {
        self.can_check_tokens.store(true, Relaxed);
    }

    pub fn requires_tokens(&self) -> bool {
        matches!(self.account(), Ok(Some(account)) if account.roster.requires_tokens)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.time_for_expiry()
    }

    fn since(&self, at_ms: u64) -> Duration {
        Duration::from_millis(self.now_ms().saturating_sub(at_ms))
    }

    pub fn owns(&self, basin: &BasinName) -> Result<bool, ServiceError> {
        self.meta.state().owns_basin(basin).map_err(storage)
    }

    /// The home confirms [`Located::Nowhere`], and another location if `must_confirm`.
    pub async fn locate(&self, basin: &BasinName, must_confirm: bool) -> Result<Located, ServiceError> {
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
            return Peer::of(&account, &entry.location).map(Located::At);
        }
        let caught_up = self.catch_up().await;
        match read()? {
            (_, None) => Ok(Located::Here),
            _ if self.owns(basin)? => Ok(Located::Here),
            (Some(entry), Some(account)) if entry.location != account.location => {
                Peer::of(&account, &entry.location).map(Located::At)
            }
            (None, _) if self.meta.state().basin(basin).map_err(storage)?.is_some() => Err(unavailable(
                format!("basin {basin:?} is not in the account's directory yet"),
            )),
            _ => caught_up.map(|()| Located::Nowhere),
        }
    }

    /// Authenticates a request from another cluster.
    pub(crate) async fn sender(&self, headers: &HeaderMap) -> Result<Sender, PeerError> {
        let credential = Credential::of(headers)
            .ok_or_else(|| PeerError::Rejected(format!("invalid {CREDENTIAL} header")))?;
        match self.known_sender(credential) {
            Err(PeerError::Rejected(_)) => {
                let caught_up = self.catch_up().await;
                self.known_sender(credential)
                    .map_err(|error| caught_up.map_or_else(PeerError::from, |()| error))
            }
            found => found,
        }
    }

    /// Whether this node knows the request's sender as a cluster of its account, without asking anybody.
    pub fn is_from_cluster(&self, headers: &HeaderMap) -> bool {
        Credential::of(headers).is_some_and(|it| self.known_sender(it).is_ok_and(|sender| !sender.is_invited))
    }

    /// Whether a cluster can still join with it. It ends with the token that asked for it.
    pub(crate) fn is_open(&self, invitation: &Invitation) -> bool {
        let now_ms = self.now_ms();
        invitation.expires_at_ms > now_ms
            && invitation.issuer.as_ref().is_none_or(|issuer| {
                let token = self.meta.state().at_once(|view| view.access_token(&issuer.id));
                matches!(token, Ok(Some(token)) if token.as_issuer() == *issuer && !token.is_over(now_ms))
            })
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
            .find(|it| it.secret_hash == secret_hash && self.is_open(it));
        let location = joined.or(invited.map(|it| &it.location)).cloned();
        let location = location.ok_or_else(|| {
            PeerError::Rejected("the caller is unknown, or its join code is used or expired, or the token that asked for it was revoked".into())
        })?;
        Ok(Sender {
            location,
            secret_hash,
            is_invited: joined.is_none(),
        })
    }

    pub fn pool(&self, peer: &Peer) -> Arc<Pool> {
        let pool = self.pool_at(&peer.url);
        pool.probe.expects_mark.store(peer.marks_responses, Relaxed);
        pool
    }

    fn pool_at(&self, url: &str) -> Arc<Pool> {
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(url) {
            return pool.clone();
        }
        let clusters = self
            .account()
            .ok()
            .flatten()
            .map_or(0, |it| it.roster.clusters.len());
        // A slow cluster must leave memory for the requests to the others.
        let share = self.memory.requests / clusters.max(2);
        let dialer = Dialer {
            url: url.to_owned(),
            env: self.env.clone(),
            ca: self.options.ca.clone(),
            // One client's share of the memory for responses holds over a hundred full windows.
            window: (self.memory.responses / 256).clamp(64 << 10, 1 << 20) as u32,
            append_timeout: self.options.append_timeout,
            is_silent: AtomicBool::new(false),
        };
        let budget = Budget::new("forwarded requests", share, Duration::ZERO);
        let pool = Arc::new(Pool::new(dialer, self.connections.clone(), budget));
        pools.insert(url.to_owned(), pool.clone());
        pool
    }

    /// Closes the connections to URLs that the account no longer has, once their requests have ended.
    async fn drop_unused_pools(&self) {
        let mut changes = self.meta.account_changed();
        while changes.changed().await.is_ok() {
            let account = self.account().ok().flatten();
            let clusters = account.as_ref().map_or(&[][..], |it| &it.roster.clusters);
            self.pools
                .lock()
                .retain(|url, _| clusters.iter().any(|it| it.url == *url));
        }
    }

    /// Counts the response to a forwarded request.
    pub fn response_buffer(&self, memory: &Memory, client: Client) -> Arc<ResponseBuffer> {
        ResponseBuffer::new(self.buffers.clone(), memory.responses.of(client), client)
    }
}

pub(crate) fn unavailable(why: impl Into<String>) -> ServiceError {
    ServiceError::new(ErrorCode::Unavailable, why)
}

pub(crate) fn storage(error: StoreError) -> ServiceError {
    ServiceError::new(ErrorCode::Storage, error.to_string())
}
