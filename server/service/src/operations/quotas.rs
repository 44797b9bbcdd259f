//! Limits on the number of streams, basins and tokens: what a creation needs before it is proposed.

use millrace_api::error::ErrorCode;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_metadata::command::{CountStreams, Quota};
use millrace_metadata::query::Issuer;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::StreamTurn;

use super::{Frontend, change_error, read_error};
use crate::metadata::needs_feature;

/// Who holds the creation of a stream to its basin's limit.
pub(crate) enum StreamLimit {
    /// There is no limit, or the stream exists.
    None,
    /// The metadata group, which allows so many.
    Group(u64),
    /// This node, which has found room.
    Node(StreamTurn),
}

impl StreamLimit {
    /// The limit that the command has to carry.
    pub fn for_group(&self) -> Option<u64> {
        match self {
            Self::Group(most) => Some(*most),
            Self::None | Self::Node(_) => None,
        }
    }
}

impl Frontend {
    /// Whether the cluster is at the version that records issuers and counts.
    pub(super) async fn keeps_counts(&self) -> Result<bool, ServiceError> {
        self.metadata.has_feature(Feature::Quotas).await
    }

    pub(crate) async fn stream_limit(
        &self,
        basin: &BasinName,
        name: &StreamName,
        most: u64,
    ) -> Result<StreamLimit, ServiceError> {
        if self.keeps_counts().await? {
            let is_counted = || self.meta.state().has_counted_streams(basin);
            while !is_counted().map_err(|error| read_error(&error.into()))? {
                let step = CountStreams { basin: basin.clone() };
                self.meta
                    .propose(step)
                    .await
                    .map_err(|error| unprepared(&error))?;
            }
            return Ok(StreamLimit::Group(most));
        }
        let Some(mut turn) = self.limits.stream_turn(basin).await? else {
            return Ok(StreamLimit::None);
        };
        // The turn before may have created this very stream.
        if self.look_up(basin, name)?.is_some() {
            turn.end(false);
            return Ok(StreamLimit::None);
        }
        turn.check(most).await?;
        Ok(StreamLimit::Node(turn))
    }

    /// The limits on a basin that the first of these tokens creates. `None` if it counts against no token.
    pub(super) async fn basin_quotas(
        &self,
        name: &BasinName,
        tokens: &[AccessTokenId],
    ) -> Result<Option<Vec<Quota>>, ServiceError> {
        if tokens.is_empty() {
            return Ok(None);
        }
        let quotas = self.limits.quotas(tokens, |limit| limit.basins);
        if self.keeps_counts().await? {
            Ok(Some(quotas))
        } else if quotas.is_empty() || self.metadata.basin(name).is_ok() {
            Ok(None)
        } else {
            Err(too_early("the `basins` limit of this access token"))
        }
    }

    /// The issuers to record for a new token, and their limits.
    pub(super) async fn token_quotas(
        &self,
        issuers: Vec<Issuer>,
        now_ms: u64,
    ) -> Result<(Vec<Issuer>, Vec<Quota>), ServiceError> {
        let ids: Vec<_> = issuers.iter().map(|issuer| issuer.id.clone()).collect();
        let quotas = self.limits.quotas(&ids, |limit| limit.tokens);
        if issuers.is_empty() || !self.keeps_counts().await? {
            if !quotas.is_empty() {
                return Err(too_early("the `tokens` limit of this access token"));
            }
            return Ok((Vec::new(), quotas));
        }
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

pub(super) fn too_early(what: &str) -> ServiceError {
    ServiceError::invalid(needs_version_3(what))
}

pub(super) fn needs_version_3(what: &str) -> String {
    needs_feature(what, Feature::Quotas)
}
