//! Access tokens.

use millrace_api::name::AccessTokenId;

use super::{Page, STEP, View, page_limit};
use crate::command::TOKENS_PER_STEP;
use crate::error::StoreError;
use crate::record::{AccessTokenRecord, Issuer};
use crate::state::table::{
    AccessTokenIds, AccessTokens, ExpiringTokens, IssuedTokens, ReadTable, RootSecrets, Table, secret_key,
};

impl View<'_> {
    /// The token whose secret has a hash that begins like this one, expired or not. The caller compares the rest, in
    /// constant time.
    pub fn access_token_like(&self, secret_hash: &[u8; 32]) -> Result<Option<AccessTokenRecord>, StoreError> {
        self.state.row::<AccessTokens>(&secret_key(secret_hash))
    }

    /// The token with this id, expired or not.
    pub fn access_token(&self, id: &AccessTokenId) -> Result<Option<AccessTokenRecord>, StoreError> {
        match self.state.row::<AccessTokenIds>(id)? {
            Some(secret_hash) => self.access_token_like(&secret_hash),
            None => Ok(None),
        }
    }

    /// The next tokens, expired or not, that have an issuer with this id, each with that issuer. `after` is the last item
    /// of the previous call. Empty at the end.
    pub fn access_tokens_below(
        &self,
        id: &AccessTokenId,
        after: Option<&(Issuer, AccessTokenRecord)>,
    ) -> Result<Vec<(Issuer, AccessTokenRecord)>, StoreError> {
        let after =
            after.map(|(issuer, token)| IssuedTokens::key(&(issuer.clone(), secret_key(&token.secret_hash))));
        let step = self
            .state
            .rows::<IssuedTokens>(&IssuedTokens::of_id(id), after.as_deref(), STEP)?;
        let mut found = Vec::new();
        for ((issuer, secret), ()) in step {
            found.extend(
                self.state
                    .row::<AccessTokens>(&secret)?
                    .map(|token| (issuer, token)),
            );
        }
        Ok(found)
    }

    /// Whether a token that has expired by then is this cluster's to remove.
    pub fn has_expired_access_tokens(&self, now_ms: u64) -> Result<bool, StoreError> {
        let first = self
            .state
            .rows::<ExpiringTokens>(ExpiringTokens::PREFIX, None, 1)?;
        Ok(first.iter().any(|((expires_ms, _), ())| *expires_ms <= now_ms)
            && !self.account()?.is_some_and(|it| it.is_member()))
    }

    /// How many tokens one [`ForgetExpiredTokens`](crate::command::ForgetExpiredTokens) would remove.
    pub fn removable_access_tokens(&self, now_ms: u64) -> Result<usize, StoreError> {
        let end = ExpiringTokens::key(&(now_ms.saturating_add(1), [0; 16]));
        let expired =
            self.state
                .rows_between::<ExpiringTokens>(ExpiringTokens::PREFIX, Some(&end), TOKENS_PER_STEP)?;
        Ok(expired.len())
    }

    /// Whether there was ever a root token.
    pub fn has_had_root_token(&self) -> Result<bool, StoreError> {
        Ok(!self
            .state
            .rows::<RootSecrets>(RootSecrets::PREFIX, None, 1)?
            .is_empty())
    }

    /// Whether this is or was the secret of a root token.
    pub fn is_root_secret(&self, secret_hash: &[u8; 32]) -> Result<bool, StoreError> {
        Ok(self.state.row::<RootSecrets>(secret_hash)?.is_some())
    }

    /// Tokens in byte order of their ids, with the parameters of [`View::list_basins`]. Expired ones are among them.
    pub fn list_access_tokens(
        &self,
        prefix: &str,
        start_after: &str,
        limit: usize,
    ) -> Result<Page<AccessTokenRecord>, StoreError> {
        let limit = page_limit(limit);
        let within = |text: &str| [AccessTokenIds::PREFIX, text.as_bytes()].concat();
        let after = (!start_after.is_empty()).then(|| within(start_after));
        let rows = self
            .state
            .rows::<AccessTokenIds>(&within(prefix), after.as_deref(), limit + 1)?;
        let mut items = Vec::new();
        for (_, secret_hash) in rows.iter().take(limit) {
            items.extend(self.access_token_like(secret_hash)?);
        }
        let has_more = rows.len() > limit;
        Ok(Page { items, has_more })
    }
}
