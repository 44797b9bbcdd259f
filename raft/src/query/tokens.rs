//! Access tokens.

use millrace_api::name::AccessTokenId;

use super::{Page, STEP, StateReader, View, page_limit};
use crate::error::StoreError;
use crate::record::AccessTokenRecord;
use crate::state::table::{AccessTokenIds, AccessTokens, ReadTable, RootSecrets, Table, secret_key};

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

    /// Tokens that are `shown`, in byte order of their ids, with the parameters of [`View::list_basins`]. The others
    /// leave no trace in the page.
    pub fn list_access_tokens(
        &self,
        prefix: &str,
        start_after: &str,
        limit: usize,
        shown: impl Fn(&AccessTokenRecord) -> bool,
    ) -> Result<Page<AccessTokenRecord>, StoreError> {
        let limit = page_limit(limit);
        let within = |text: &str| [AccessTokenIds::PREFIX, text.as_bytes()].concat();
        let prefix = within(prefix);
        let mut after = (!start_after.is_empty()).then(|| within(start_after));
        let mut items = Vec::new();
        loop {
            let step = self
                .state
                .rows::<AccessTokenIds>(&prefix, after.as_deref(), STEP)?;
            for (_, secret_hash) in &step {
                items.extend(self.access_token_like(secret_hash)?.filter(&shown));
                if items.len() > limit {
                    items.truncate(limit);
                    return Ok(Page {
                        items,
                        has_more: true,
                    });
                }
            }
            match step.last() {
                Some((last, _)) if step.len() == STEP => after = Some(AccessTokenIds::key(last)),
                _ => {
                    return Ok(Page {
                        items,
                        has_more: false,
                    });
                }
            }
        }
    }
}

impl StateReader {
    /// The latest row, without a snapshot: one get.
    pub fn access_token_like(&self, secret_hash: &[u8; 32]) -> Result<Option<AccessTokenRecord>, StoreError> {
        View::new(&*self.db).access_token_like(secret_hash)
    }
}
