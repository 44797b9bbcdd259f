//! Revoking a token together with all tokens below it: those that it issued, directly or through others.

use std::collections::BTreeSet;

use millrace_api::error::ErrorCode;
use millrace_api::name::AccessTokenId;
use millrace_metadata::command::RevokeTokenTree;
use millrace_metadata::query::{AccessTokenRecord, Issuer};
use millrace_server_base::error::ServiceError;
use millrace_server_base::usage::counter::Counter;

use super::{Frontend, change_error, read_error};
use crate::audit::Subject;
use crate::auth::ISSUERS_MAX;
use crate::context::RequestContext;

impl Frontend {
    /// Revokes the valid token with this ID and the tokens below it. If there is none, revokes those below earlier tokens
    /// with the ID, so a repetition finishes what an interrupted call began. Returns how many were revoked.
    pub async fn revoke_token_tree(
        &self,
        ctx: &RequestContext,
        id: AccessTokenId,
    ) -> Result<u64, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        // The caller may be among the revoked, and could not repeat an interrupted cascade.
        ctx.revocation.must_finish();
        let (mut revoked, by) = (0, self.metadata.revoker(ctx).await?);
        for top in self.tops(&id, |token| ctx.caller.sees(token).is_some()).await? {
            loop {
                let command = RevokeTokenTree {
                    top: top.clone(),
                    by: by.clone(),
                };
                let step = match self.metadata.propose(ctx, command, Subject::revoked).await {
                    Ok(step) => step,
                    Err(error) if revoked == 0 => return Err(change_error(&error)),
                    Err(error) => {
                        let why = format!("revoked {revoked} tokens, and more may remain; retry: {error}");
                        return Err(ServiceError::new(ErrorCode::Other, why));
                    }
                };
                revoked += step.ids.len() as u64;
                if step.done {
                    break;
                }
            }
        }
        self.usage.account_did(Counter::RevokeAccessToken);
        Ok(revoked)
    }

    /// The tokens that the ID means. Refuses a caller who could not revoke each token below them by itself.
    async fn tops(
        &self,
        id: &AccessTokenId,
        is_seen: impl Fn(&AccessTokenRecord) -> bool,
    ) -> Result<BTreeSet<Issuer>, ServiceError> {
        let not_found = || {
            let message =
                format!("access token {id:?} does not exist, and no token lists it among its issuers");
            ServiceError::new(ErrorCode::AccessTokenNotFound, message)
        };
        let now_ms = self.clock.time_for_expiry();
        let found = self.meta.state().at_once(|state| state.access_token(id));
        let valid = match found.map_err(|error| read_error(&error.into()))? {
            Some(token) if token.is_over(now_ms) => None,
            Some(token) if !is_seen(&token) => return Err(not_found()),
            token => token,
        };
        if let Some(valid) = &valid {
            must_be_within_reach(id, &valid.issuers)?;
        }
        let (mut tops, mut after) = (
            valid
                .iter()
                .map(|token| token.as_issuer())
                .collect::<BTreeSet<_>>(),
            None,
        );
        // An earlier token with the ID is meant too if the valid one descends from it. Otherwise a leaked token could
        // have itself replaced by a decoy, and keep its other descendants.
        let is_meant = |top: &Issuer| {
            valid
                .as_ref()
                .is_none_or(|valid| valid.as_issuer() == *top || valid.issuers.contains(top))
        };
        loop {
            let step = self
                .meta
                .state()
                .at_once(|state| state.access_tokens_below(id, after.as_ref()));
            let mut step = step.map_err(|error| read_error(&error.into()))?;
            for (top, token) in &step {
                if token.is_over(now_ms) || !is_meant(top) {
                    continue;
                }
                if !is_seen(token) {
                    let why = "cannot revoke with cascade: the token has issued tokens outside this access token's \
                               scope; use a token with a wider scope";
                    return Err(ServiceError::new(ErrorCode::PermissionDenied, why));
                }
                if let Some((issuer, above)) = token.issuers.split_first()
                    && issuer == top
                {
                    must_be_within_reach(id, above)?;
                }
                tops.insert(top.clone());
            }
            after = step.pop();
            if after.is_none() {
                break;
            }
            tokio::task::yield_now().await;
        }
        if tops.is_empty() {
            Err(not_found())
        } else {
            Ok(tops)
        }
    }
}

/// Refuses a cascade from a token with these issuers if the chains of its descendants have no room for it. An earlier
/// holder of the ID among the oldest links is revoked too, and covers them all.
fn must_be_within_reach(id: &AccessTokenId, issuers: &[Issuer]) -> Result<(), ServiceError> {
    const KEPT: usize = ISSUERS_MAX - 1;
    match issuers.last_chunk::<KEPT>() {
        Some(oldest) if oldest.iter().all(|issuer| issuer.id != *id) => Err(ServiceError::invalid(format!(
            "cannot revoke {id:?} with cascade: it has {KEPT} or more issuers, so not all of its descendants \
             record it. Nothing was revoked; cascade from one of its {KEPT} oldest issuers (the last ones in \
             the token list), or revoke it without cascade"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use futures::future::try_join_all;
    use millrace_api::id::NodeId;
    use millrace_api::name::LocationName;
    use millrace_metadata::command::{IssueToken, SetVersion};
    use millrace_metadata::version::VERSION_MAX;
    use millrace_raft::group::{Meta, MetaOptions};
    use millrace_server_segments::cache::PageCache;
    use millrace_wal::MemoryStore;

    use super::*;
    use crate::operations::{
        AppendLimits, CellClock, Channels, ChunkReader, Env, SegmentReader, ServiceParts, Ttls, Usage, Wals,
    };

    fn frontend(meta: &Meta) -> Frontend {
        let wals = Wals::new(meta.clone(), None);
        let pages = PageCache::new(Arc::new(MemoryStore::new()), &Default::default());
        let clock = CellClock::alone(Env::system().ambient);
        Frontend::new(ServiceParts {
            env: Env::system(),
            ttls: Ttls::new(meta.clone(), clock.clone()).0,
            clusters: Arc::new(crate::clusters::Clusters::new(
                meta.clone(),
                Env::system(),
                clock.clone(),
                Default::default(),
                Default::default(),
            )),
            clock,
            meta: meta.clone(),
            channels: Channels::new(NodeId(1), meta.clone(), None),
            wals: wals.clone(),
            in_cluster: false,
            location: LocationName::new("here").unwrap(),
            chunks: Arc::new(ChunkReader::new(wals, 0, 0, 0)),
            segments: Arc::new(SegmentReader::new(pages, 0)),
            appends: AppendLimits {
                bytes_in_flight: 1 << 20,
                timeout: Duration::ZERO,
            },
            memory: Default::default(),
            lifecycle: Default::default(),
            tracer: Default::default(),
            usage: Usage::new(meta.clone()),
            limits: Default::default(),
            audit: Default::default(),
            space: Default::default(),
            read_links: None,
        })
    }

    fn token(number: u64, issuers: Vec<Issuer>) -> AccessTokenRecord {
        AccessTokenRecord {
            id: AccessTokenId::new(format!("t{number}")).unwrap(),
            secret_hash: [number.to_be_bytes(); 4].concat().try_into().unwrap(),
            scope: Default::default(),
            auto_prefix: false,
            stream_prefix: String::new(),
            expires_at: None,
            issuers,
        }
    }

    #[tokio::test]
    async fn a_cascade_checks_and_revokes_tokens_on_every_page() {
        /// More than the metadata list or revoke in one step.
        const CHILDREN: u64 = 1100;
        let dir = tempfile::tempdir().unwrap();
        let meta = Meta::open(MetaOptions::new(dir.path(), NodeId(1))).await.unwrap();
        meta.propose(SetVersion { version: VERSION_MAX }).await.unwrap();
        let issue = |token| {
            meta.propose(IssueToken {
                token,
                now_ms: 1,
                quotas: Vec::new(),
            })
        };
        let top = token(0, Vec::new());
        issue(top.clone()).await.unwrap();
        let children = (1..=CHILDREN).map(|number| issue(token(number, vec![top.as_issuer()])));
        try_join_all(children).await.unwrap();

        let (frontend, last) = (frontend(&meta), token(CHILDREN, Vec::new()).id);
        let refused = frontend.tops(&top.id, |token| token.id != last);
        let why = refused.await.unwrap_err().to_string();
        assert!(why.contains("outside this access token's scope"), "{why}");
        assert_eq!(
            frontend
                .revoke_token_tree(RequestContext::internal(), top.id)
                .await
                .unwrap(),
            CHILDREN + 1
        );
    }
}
