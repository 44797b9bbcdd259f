//! Managing the locations of an account, and requests that come from or go to its other clusters.

use std::net::SocketAddr;
use std::time::Duration;

use http::HeaderMap;
use http::request::Parts;
use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_api::name::BasinName;
use millrace_metadata::command::CreateMode;
use millrace_server_base::error::ServiceError;
use serde::Serialize;
use tokio::time::timeout;

use super::{Access, Entrance, User};
use crate::account::{AccountStatus, LocationRequest, LocationResponse};
use crate::audit::Subject;
use crate::auth::Caller;
use crate::clusters::{Authority, Clusters, Encoded, PeerCall, PeerError, Sender, unavailable};
use crate::context::RequestContext;

const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl Entrance {
    pub fn clusters(&self) -> &Clusters {
        &self.frontend.clusters
    }

    /// Authenticates another cluster. A request that it forwards still needs its client's token.
    pub async fn admit_cluster(&self, request: &Parts) -> Result<Sender, PeerError> {
        let sender = self.clusters().sender(&request.headers).await?;
        if let Some(connection) = &RequestContext::of(&request.extensions).connection {
            connection.set(User::Cluster);
        }
        Ok(sender)
    }

    /// Returns the JSON of a `Result`.
    pub async fn answer_peer(&self, sender: &Sender, call: PeerCall, request: &Parts) -> Vec<u8> {
        let accounts = &self.frontend.accounts;
        match call {
            PeerCall::Poll { cursor, wait_ms } => reply(
                accounts
                    .answer_poll(sender, &cursor.0, Duration::from_millis(wait_ms))
                    .await
                    .map(Encoded),
            ),
            PeerCall::Enroll(enrollment) => reply(accounts.enroll(sender, enrollment).await),
            _ if sender.is_invited => {
                reply::<()>(Err(PeerError::Rejected("a join code only allows joining".into())))
            }
            PeerCall::Status => reply(accounts.own_status().await),
            PeerCall::Reconcile { location, names } => reply(accounts.reconcile(&location, names).await),
            PeerCall::Inspect(entries) => reply(accounts.inspect_basins(entries).await),
            PeerCall::Revoke(revocation) => {
                reply(accounts.revoke_for_member(revocation.0, &sender.location).await)
            }
            PeerCall::Leave => reply(accounts.release_member(sender).await),
            PeerCall::Reserve {
                name,
                location,
                holders,
                authority,
            } => {
                let reserved = async {
                    let access = self.on_behalf_of(authority, None, request).await?;
                    // Not `Access::may`: the name of this cluster's audit basin is simply taken.
                    access
                        .ctx
                        .caller
                        .may(Operation::CreateBasin, Some(&name), None, None)?;
                    accounts.reserve(&sender.location, name, location, holders).await
                };
                reply(reserved.await.map(Encoded))
            }
            PeerCall::Create {
                create: Encoded(create),
                address,
                authority,
            } => {
                let created = async {
                    let access = self.on_behalf_of(authority, address, request).await?;
                    access.may(Operation::CreateBasin, Some(&create.name), None, None)?;
                    if create.mode == CreateMode::Ensure {
                        access.may(Operation::ReconfigureBasin, Some(&create.name), None, None)?;
                    }
                    accounts.create_for_peer(&access.ctx, create).await
                };
                reply(created.await.map(Encoded))
            }
            PeerCall::Usage {
                set,
                asked,
                basins,
                totals,
                authority,
            } => {
                let usage = async {
                    let access = self.on_behalf_of(authority, None, request).await?;
                    access.may(Operation::AccountMetrics, None, None, None)?;
                    self.frontend.cluster_usage(set, asked, &basins, totals).await
                };
                reply(usage.await)
            }
            PeerCall::BasinUsage {
                basin,
                set,
                asked,
                authority,
            } => {
                let usage = async {
                    let access = self.on_behalf_of(authority, None, request).await?;
                    access.may(Operation::BasinMetrics, Some(&basin), None, None)?;
                    self.frontend.cluster_basin_usage(&basin, set, asked).await
                };
                reply(usage.await)
            }
        }
    }

    /// The client for whom another cluster calls.
    async fn on_behalf_of(
        &self,
        authority: Authority,
        address: Option<SocketAddr>,
        request: &Parts,
    ) -> Result<Access, ServiceError> {
        let (caller, is_operator) = match authority {
            Authority::Token(Encoded(token)) => (self.auth.holder(&token.id, token.key).await?, false),
            Authority::Guest => (self.auth.caller(&HeaderMap::new()).await?, false),
            Authority::Operator => (Caller::anybody(), true),
        };
        let mut ctx = RequestContext::internal().clone();
        ctx.address = address;
        self.access_with(ctx, caller, is_operator, request)
    }
}

fn reply<T: Serialize>(result: Result<T, impl Into<PeerError>>) -> Vec<u8> {
    serde_json::to_vec(&result.map_err(Into::<PeerError>::into)).expect("replies have a JSON form")
}

impl Access {
    pub async fn account_status(&self) -> Result<AccountStatus, ServiceError> {
        self.see_cell()?;
        self.frontend.accounts.account_status().await
    }

    pub fn may_change_locations(&self) -> Result<(), ServiceError> {
        if self.ctx.caller.is_unrestricted() {
            return self.ctx.caller.check();
        }
        let error = ServiceError::new(
            ErrorCode::PermissionDenied,
            "changing locations needs an access token with all permissions",
        );
        self.frontend
            .audit
            .refused(&self.ctx.actor(), None, Subject::default, &error);
        Err(error)
    }

    /// `requires_tokens` describes the client port. The change continues if its client leaves or loses its token.
    pub async fn change_locations(
        &self,
        request: LocationRequest,
        requires_tokens: bool,
    ) -> Result<LocationResponse, ServiceError> {
        self.may_change_locations()?;
        self.ctx.revocation.submitting();
        self.ctx.revocation.must_finish();
        let access = self.clone();
        let change = tokio::spawn(async move {
            // The change counts as an open request until it ends.
            let Self {
                frontend, ctx, _open, ..
            } = access;
            frontend
                .accounts
                .change_locations(&ctx, request, requires_tokens)
                .await
        });
        change.await.map_err(|_| unavailable("this node is stopping"))?
    }

    /// Whether the account has other clusters, or had them when this one was backed up.
    pub fn has_other_locations(&self) -> bool {
        matches!(self.frontend.clusters.stored_account(), Ok(Some(it)) if it.roster.clusters.len() > 1)
    }

    /// For a caller who was told that the basin exists: where, as far as this node knows.
    pub fn location_of(&self, basin: &BasinName) -> Option<String> {
        let frontend = &self.frontend;
        if frontend.clusters.account().ok()?.is_some() {
            let entry = frontend.meta.state().directory_entry(basin).ok()??;
            return entry.is_active().then(|| entry.location.to_string());
        }
        Some(
            frontend
                .metadata
                .basin(basin)
                .ok()?
                .location
                .unwrap_or_else(|| frontend.location.to_string()),
        )
    }

    /// After a revocation: whether it holds only in this cluster so far.
    pub async fn is_revocation_pending(&self) -> Result<bool, ServiceError> {
        let is_member = self.frontend.clusters.account()?.is_some_and(|it| it.is_member());
        Ok(is_member
            && !matches!(
                timeout(REPORT_TIMEOUT, self.frontend.accounts.report_revocations()).await,
                Ok(Ok(()))
            ))
    }

    /// If not, this node refuses the request without looking for the basin.
    pub fn is_in_scope(&self, basin: &BasinName) -> bool {
        self.ctx.caller.listed(|scope| &scope.basins).contain(basin)
    }

    /// Hands the request to another cluster, which then decides what a revocation does to it.
    pub fn forwarded(self, basin: Option<&BasinName>) -> Result<Self, ServiceError> {
        self.frontend.admit()?;
        if let Some(basin) = basin {
            self.ctx.exchange.names(basin, None);
        }
        self.ctx.exchange.may_wait();
        self.ctx.revocation.submitting();
        self.ctx.revocation.must_finish();
        Ok(self)
    }
}
