//! Looks tokens up in this node's metadata, and says when those may be too old for that.
//!
//! - Every [`LOOK_INTERVAL`] the node asks the leader how far the group is, and waits until its own metadata have that.
//!   So it knows of a revocation within a second. It looks at the tokens of open sessions then, too.
//! - A node that is cut off goes on with the tokens that it knows for `grace`. Then it cannot say who is who.
//!   With the metadata in the store, `grace` counts from the end of its lease.
//! - A token that is not known may have been issued through another node a moment ago. So the leader is asked before it
//!   is refused, and once for all who wait. If the leader does not answer, nobody can say whether the token is valid.
//!   A member of an account then asks its home in the same way.
//! - A cluster turns authentication on and off while its nodes run. While it is off, every caller is a guest, and the
//!   leader is not asked.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use http::HeaderMap;
use millrace_api::bug::{Bug, planted};
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::name::AccessTokenId;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::AccessTokenRecord;
use millrace_metadata::record::SecretKey;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::clock::CellClock;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio::time::{sleep, timeout};

use super::link::{self, Link};
use super::{Caller, Secret};
use crate::clusters::Clusters;
use crate::ending::{EndSignal, Ending, link_expired, turned_on};

const LOOK_INTERVAL: Duration = Duration::from_millis(300);
/// Whoever shows an unknown token waits no longer than this for the leader.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two questions about unknown tokens, however many come.
const ASK_PAUSE: Duration = Duration::from_millis(20);
/// A token is looked up again before its request acts, unless that follows within this time.
const FRESH: Duration = Duration::from_millis(1);

/// The tokens of the cell, as this node knows them.
pub struct Tokens {
    meta: Meta,
    env: Env,
    clock: CellClock,
    grace: Duration,
    clusters: Arc<Clusters>,
    /// This node's metadata have everything that was committed by then. On the boot clock, in nanoseconds; 0 before the
    /// leader was heard.
    current_at: AtomicU64,
    /// Taken by whoever asks the leader about unknown tokens.
    asking: tokio::sync::Mutex<()>,
    /// Tokens of open sessions, by the hashes of their secrets.
    in_use: Mutex<HashMap<[u8; 32], InUse>>,
    /// Set while no token is required. It ends the sessions that began meanwhile.
    guests: ArcSwapOption<EndSignal>,
    /// Whether the cluster requires a token for `/metrics`.
    guards_metrics: AtomicBool,
}

/// The token of at least one open session.
struct InUse {
    signal: EndSignal,
    expires_ms: Option<u64>,
}

impl Tokens {
    pub fn new(meta: Meta, env: Env, clock: CellClock, grace: Duration, clusters: Arc<Clusters>) -> Self {
        clusters.set_can_check_tokens();
        Self {
            meta,
            env,
            clock,
            grace,
            clusters,
            current_at: AtomicU64::new(0),
            asking: tokio::sync::Mutex::default(),
            in_use: Mutex::default(),
            guests: ArcSwapOption::empty(),
            guards_metrics: AtomicBool::new(false),
        }
    }

    /// Sets whether the API and `/metrics` require a token. Turning that on ends the sessions of guests. Only one task may
    /// call this.
    pub fn require(&self, api: bool, metrics: bool) {
        self.guards_metrics.store(metrics, Ordering::Relaxed);
        let api = api || self.clusters.requires_tokens();
        if api == self.are_required() {
            return;
        }
        if let Some(guests) = self.guests.swap((!api).then(Arc::default)) {
            guests.end(turned_on());
        }
    }

    pub(super) fn are_required(&self) -> bool {
        self.guests.load().is_none()
    }

    pub(super) fn guards_metrics(&self) -> bool {
        self.guards_metrics.load(Ordering::Relaxed)
    }

    pub(super) async fn caller(self: &Arc<Self>, headers: &HeaderMap) -> Result<Caller, ServiceError> {
        if let Some(guests) = self.guests.load().as_deref() {
            return Ok(Caller::guest(guests.clone()));
        }
        let secret = Secret::of_request(headers).ok_or_else(missing)?;
        let hash = secret.hash();
        // The secrets that earlier releases issued do not contain their expiry.
        let stored_expiry = || {
            let token = self.meta.state().access_token_like(&hash).ok()??;
            expires_ms(&token).filter(|_| token.secret_hash.ct_eq(&hash).into())
        };
        let expired = || self.expired(secret.claimed_expiry_ms().or_else(stored_expiry));
        self.identify(|| self.find(&hash), expired, unknown).await
    }

    pub(super) async fn holder(
        self: &Arc<Self>,
        id: &AccessTokenId,
        key: SecretKey,
    ) -> Result<Caller, ServiceError> {
        if let Some(guests) = self.guests.load().as_deref() {
            return Ok(Caller::guest(guests.clone()));
        }
        let find = || {
            let token = self.unexpired(self.meta.state().at_once(|state| state.access_token(id)))?;
            Ok(token.filter(|token| key == token.as_issuer().key))
        };
        self.identify(find, || None, unknown).await
    }

    pub(super) async fn link_holder(self: &Arc<Self>, link: &Link) -> Result<Caller, ServiceError> {
        if let Some(guests) = self.guests.load().as_deref() {
            return Ok(Caller::guest(guests.clone()));
        }
        let id = link.token.as_ref().ok_or_else(link::invalid)?;
        let signer = || {
            let token = self.unexpired(self.meta.state().at_once(|state| state.access_token(id)))?;
            Ok(token.filter(|token| link.is_signed_by(Some(token))))
        };
        // A link often expires together with its token.
        let expired = || (link.expires_at_ms <= self.clock.time_for_expiry()).then(link_expired);
        self.identify(signer, expired, link::invalid).await
    }

    /// The caller whose token `find` returns. Asks the leader and the home before it fails with `unknown`. An
    /// `expired` token fails at once.
    async fn identify(
        self: &Arc<Self>,
        find: impl Fn() -> Result<Option<AccessTokenRecord>, ServiceError>,
        expired: impl Fn() -> Option<ServiceError>,
        unknown: impl FnOnce() -> ServiceError,
    ) -> Result<Caller, ServiceError> {
        if self.is_current()
            && let Some(token) = find()?
        {
            return Ok(Caller::with(token, self.clone()));
        }
        if let Some(why) = expired() {
            return Err(why);
        }
        let is_up_to_date = planted(Bug::TokenUnasked) || self.catch_up().await;
        if !self.is_current() {
            return Err(self.cut_off());
        }
        let is_member = self.clusters.account()?.is_some_and(|it| it.is_member());
        if is_member
            && is_up_to_date
            && find()?.is_none()
            && !planted(Bug::HomeUnasked)
            && self.clusters.catch_up().await.is_err()
        {
            let why = "cannot validate this access token: this cluster does not know it, and the account's home is unreachable; retry";
            return Err(ServiceError::new(ErrorCode::Unavailable, why));
        }
        let token = find()?.ok_or_else(|| {
            if is_up_to_date {
                expired().unwrap_or_else(unknown)
            } else {
                self.cut_off()
            }
        })?;
        Ok(Caller::with(token, self.clone()))
    }

    /// The time for [`Tokens::check`].
    pub(super) fn now(&self) -> Duration {
        self.env.boot()
    }

    /// Refuses a token that was valid at `found_at`, and may not be any more.
    pub(super) fn check(&self, token: &AccessTokenRecord, found_at: Duration) -> Result<(), ServiceError> {
        if self.now().saturating_sub(found_at) < FRESH {
            return Ok(());
        }
        if !self.is_current() {
            return Err(self.cut_off());
        }
        let found = self.find(&token.secret_hash)?;
        found.map(drop).ok_or_else(|| self.refusal(expires_ms(token)))
    }

    /// The error for a token that is not valid.
    fn refusal(&self, expires_ms: Option<u64>) -> ServiceError {
        self.expired(expires_ms).unwrap_or_else(unknown)
    }

    fn expired(&self, expires_ms: Option<u64>) -> Option<ServiceError> {
        let has_expired = expires_ms.is_some_and(|at| at <= self.clock.time_for_expiry());
        has_expired.then(|| {
            ServiceError::new(
                ErrorCode::Authn,
                "the access token has expired; request a new one",
            )
            .with_reason(ErrorReason::TokenExpired)
        })
    }

    /// The token with this secret, if it is valid.
    fn find(&self, hash: &[u8; 32]) -> Result<Option<AccessTokenRecord>, ServiceError> {
        let like = self.unexpired(self.meta.state().access_token_like(hash))?;
        Ok(like.filter(|token| token.secret_hash.ct_eq(hash).into()))
    }

    fn unexpired(
        &self,
        found: Result<Option<AccessTokenRecord>, StoreError>,
    ) -> Result<Option<AccessTokenRecord>, ServiceError> {
        let found = found
            .map_err(|error| ServiceError::new(ErrorCode::Storage, MetaError::from(error).to_string()))?;
        let now_ms = self.clock.time_for_expiry();
        Ok(found.filter(|token| !token.is_over(now_ms)))
    }

    pub(super) fn has_expired(&self, token: &AccessTokenRecord) -> bool {
        token.is_over(self.clock.time_for_expiry())
    }

    fn is_current(&self) -> bool {
        let at = self.current_at.load(Ordering::Acquire);
        let passed = nanos(self.env.boot()).saturating_sub(at);
        at > 0 && (passed <= nanos(self.grace) || planted(Bug::TokensForEver))
    }

    fn cut_off(&self) -> ServiceError {
        match self.meta.store_lease() {
            Some(_) => ServiceError::new(
                ErrorCode::Unavailable,
                "cannot validate access tokens: this node holds no valid lease on its store; retry",
            ),
            None => cut_off(),
        }
    }

    /// Waits until this node's metadata have all that was committed before the call, but not for long. Whether they have.
    async fn catch_up(&self) -> bool {
        let came = nanos(self.env.boot());
        let caught_up = async {
            let _turn = self.asking.lock().await;
            if self.current_at.load(Ordering::Acquire) < came {
                sleep(ASK_PAUSE).await;
                self.confirm().await;
            }
        };
        let _ = timeout(ASK_TIMEOUT, caught_up).await;
        self.current_at.load(Ordering::Acquire) >= came
    }

    async fn confirm(&self) {
        let asked = nanos(self.env.boot());
        if self.meta.linearize().await.is_ok() {
            self.current_at.fetch_max(asked, Ordering::AcqRel);
        }
    }

    /// Keeps up with the leader, and ends sessions whose tokens are over. Runs until it is dropped.
    pub async fn run(self: Arc<Self>) {
        loop {
            let has_sessions = !self.in_use.lock().is_empty();
            if self.are_required() || has_sessions {
                let _ = timeout(LOOK_INTERVAL, self.confirm()).await;
                self.look_at_sessions();
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    fn look_at_sessions(&self) {
        let is_current = self.is_current();
        self.in_use.lock().retain(|hash, in_use| {
            if !in_use.signal.is_shared() {
                return false;
            }
            let over = match self.find(hash) {
                _ if !is_current => Some(self.cut_off()),
                Ok(None) => Some(self.refusal(in_use.expires_ms)),
                // An error of the disk ends the node, not the session.
                Ok(Some(_)) | Err(_) => None,
            };
            let Some(why) = over else { return true };
            in_use.signal.end(why);
            false
        });
    }

    /// Resolves when the token is not valid any more.
    pub(super) fn ending(&self, token: &AccessTokenRecord) -> Ending {
        let new = || InUse {
            signal: EndSignal::default(),
            expires_ms: expires_ms(token),
        };
        let signal = self
            .in_use
            .lock()
            .entry(token.secret_hash)
            .or_insert_with(new)
            .signal
            .clone();
        signal.ending()
    }
}

fn expires_ms(token: &AccessTokenRecord) -> Option<u64> {
    token.expires_at.as_ref().map(|expiry| expiry.ms())
}

fn nanos(at: Duration) -> u64 {
    u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)
}

pub fn missing() -> ServiceError {
    ServiceError::new(
        ErrorCode::Authn,
        "authentication required: send an access token in the header `Authorization: Bearer TOKEN`",
    )
}

/// The same for tokens that never existed and those that were revoked.
fn unknown() -> ServiceError {
    ServiceError::new(ErrorCode::Authn, "invalid access token")
}

fn cut_off() -> ServiceError {
    ServiceError::new(
        ErrorCode::Unavailable,
        "cannot validate access tokens: this node has been out of contact with the cluster for too long; \
         retry or use another node",
    )
}
