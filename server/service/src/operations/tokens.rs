//! Access tokens: issue, list, revoke. Who may do that is looked at before.

use millrace_api::access::{Names, Operation};
use millrace_api::error::ErrorCode;
use millrace_api::json::AccessTokenInfo;
use millrace_api::name::AccessTokenId;
use millrace_metadata::command::{IssueToken, RevokeToken};
use millrace_metadata::query::AccessTokenRecord;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::LimitKey;
use millrace_server_base::usage::counter::Counter;

use super::basins::page_limit;
use super::types::{ListRequest, Page};
use super::{Frontend, change_error, read_error};
use crate::audit::Subject;
use crate::auth::{NewToken, Secret};
use crate::context::RequestContext;

/// Tokens that a list reads before other requests get the thread.
const LIST_STEP: usize = 32;

impl Frontend {
    /// Issues the token, and returns its secret, which nobody can learn later.
    pub async fn issue_token(&self, ctx: &RequestContext, token: NewToken) -> Result<Secret, ServiceError> {
        self.admit()?;
        let now_ms = self.clock.time_for_expiry();
        if token
            .expires_at
            .as_ref()
            .is_some_and(|expiry| expiry.has_come(now_ms))
        {
            return Err(ServiceError::invalid("expires_at must be in the future"));
        }
        let now_ms = self.time_to_forget_tokens(&token.id)?;
        let (issuers, quotas) = self.token_quotas(token.issuers, now_ms).await?;
        let secret = match &token.expires_at {
            Some(expiry) => Secret::expiring(&self.env, expiry.ms()),
            None => Secret::random(&self.env),
        };
        let token = AccessTokenRecord {
            id: token.id,
            secret_hash: secret.hash(),
            scope: token.scope,
            auto_prefix: token.auto_prefix,
            stream_prefix: token.stream_prefix,
            expires_at: token.expires_at,
            issuers,
        };
        let subject = Subject::issued(&token);
        let noted = |_: &_| Some((Operation::IssueAccessToken, subject));
        let command = IssueToken {
            token,
            now_ms,
            quotas,
        };
        let issued = self.metadata.propose(ctx, command, noted).await;
        let issued = issued.inspect_err(|error| self.limits.note_failure(LimitKey::Tokens, error));
        issued.map_err(|error| change_error(&error))?;
        self.usage.account_did(Counter::IssueAccessToken);
        Ok(secret)
    }

    /// Issuing deletes the tokens that have expired by this time, which every trusted clock has passed. While a standalone
    /// node doubts its clock, it is only as late as the reuse of `id` requires.
    fn time_to_forget_tokens(&self, id: &AccessTokenId) -> Result<u64, ServiceError> {
        let holder = self.meta.state().at_once(|state| state.access_token(id));
        let holder = holder.map_err(|error| read_error(&error.into()))?;
        let now_ms = self.clock.time_for_age(0).unwrap_or(0);
        let freed_ms = holder
            .and_then(|it| Some(it.expires_at?.ms()))
            .filter(|ms| *ms <= now_ms);
        Ok(self
            .clock
            .time_for_deadline(0)
            .max(freed_ms)
            .unwrap_or(0)
            .min(now_ms))
    }

    /// Valid tokens in byte order of their ids, as the caller sees them. The others leave no trace. Only IDs among `names` are
    /// read, and none without a request.
    pub async fn list_tokens(
        &self,
        ctx: &RequestContext,
        request: Option<ListRequest>,
        names: &Names,
    ) -> Result<Page<AccessTokenInfo>, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        self.usage.account_did(Counter::ListAccessTokens);
        let mut items = Vec::new();
        let Some(mut request) = request else {
            return Ok(Page {
                items,
                has_more: false,
            });
        };
        let (now_ms, limit) = (self.clock.time_for_expiry(), page_limit(request.limit));
        loop {
            let step = self
                .meta
                .state()
                .at_once(|state| state.list_access_tokens(&request.prefix, &request.start_after, LIST_STEP));
            let step = step.map_err(|error| read_error(&error.into()))?;
            let valid = step.items.iter().filter(|token| !token.is_over(now_ms));
            items.extend(valid.filter_map(|token| ctx.caller.sees(token)));
            let has_more = items.len() > limit;
            match step.items.last() {
                Some(last) if step.has_more && !has_more && names.contain(&last.id) => {
                    request.start_after = last.id.to_string();
                }
                _ => {
                    items.truncate(limit);
                    return Ok(Page { items, has_more });
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Revokes a token that the caller sees: it fails from now on, here at once and elsewhere within a second.
    pub async fn revoke_token(&self, ctx: &RequestContext, id: AccessTokenId) -> Result<(), ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let now_ms = self.clock.time_for_expiry();
        let found = self.meta.state().at_once(|state| state.access_token(&id));
        let found = found.map_err(|error| read_error(&error.into()))?;
        let meant = found.filter(|token| !token.is_over(now_ms) && ctx.caller.sees(token).is_some());
        let Some(AccessTokenRecord { secret_hash, .. }) = meant else {
            let message = format!("access token {id:?} does not exist");
            return Err(ServiceError::new(ErrorCode::AccessTokenNotFound, message));
        };
        let subject = Subject::access_token(&id);
        let noted = |_: &_| Some((Operation::RevokeAccessToken, subject));
        let command = RevokeToken {
            id,
            secret_hash,
            by: self.metadata.revoker(ctx).await?,
        };
        let revoked = self.metadata.propose(ctx, command, noted).await;
        revoked.map_err(|error| change_error(&error))?;
        self.usage.account_did(Counter::RevokeAccessToken);
        Ok(())
    }
}
