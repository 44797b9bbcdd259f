//! Limits on the number of streams, basins and tokens: what a creation needs before it is proposed.

use millrace_api::error::ErrorCode;
use millrace_api::name::BasinName;
use millrace_metadata::command::{CountStreams, Quota};
use millrace_metadata::query::Issuer;
use millrace_raft::error::MetaError;
use millrace_server_base::error::ServiceError;

use super::{Frontend, change_error, read_error};

impl Frontend {
    /// The limit that a command must carry to create a stream in this basin. Has the basin's streams counted first.
    pub(crate) async fn stream_limit(&self, basin: &BasinName) -> Result<Option<u64>, ServiceError> {
        let Some(most) = self.limits.streams_max(basin) else {
            return Ok(None);
        };
        let is_counted = || self.meta.state().has_counted_streams(basin);
        while !is_counted().map_err(|error| read_error(&error.into()))? {
            let step = CountStreams { basin: basin.clone() };
            // Boxed, because this future is a part of every request that may create its stream.
            Box::pin(self.meta.propose(step))
                .await
                .map_err(|error| unprepared(&error))?;
        }
        Ok(Some(most))
    }

    /// The issuers to record for a new token, and their limits.
    pub(super) async fn token_quotas(
        &self,
        issuers: Vec<Issuer>,
        now_ms: u64,
    ) -> Result<(Vec<Issuer>, Vec<Quota>), ServiceError> {
        let ids: Vec<_> = issuers.iter().map(|issuer| issuer.id.clone()).collect();
        let quotas = self.limits.quotas(&ids, |limit| limit.tokens);
        // Expired tokens count until they are removed, and a refused command removes none.
        let has_expired = || {
            self.meta
                .state()
                .at_once(|state| state.has_expired_access_tokens(now_ms))
        };
        while !quotas.is_empty() && has_expired().map_err(|error| read_error(&error.into()))? {
            self.deletions
                .forget_expired_tokens(&self.meta, now_ms)
                .await
                .map_err(|error| unprepared(&error))?;
        }
        Ok((issuers, quotas))
    }
}

/// A step before the creation has failed. Whatever became of the step, the request was not applied.
fn unprepared(error: &MetaError) -> ServiceError {
    if error.may_have_happened() {
        ServiceError::new(
            ErrorCode::HotServer,
            format!("failed to check the limit; retry: {error}"),
        )
    } else {
        change_error(error)
    }
}
