//! Commands about access tokens. See [`crate::apply`].

use std::fmt;

use millrace_api::name::AccessTokenId;

use super::Quota;
use crate::record::account::Revoker;
use crate::record::{AccessTokenRecord, Issuer};

/// Most tokens that one [`RevokeTokenTree`] or [`ForgetExpiredTokens`] removes, besides the top of the tree.
pub const TOKENS_PER_STEP: usize = 1000;

/// Creates a token. Refused while another one has its id; a token that has expired by `now_ms` is none. Also refused if
/// the first of its issuers no longer exists or has expired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssueToken {
    pub token: AccessTokenRecord,
    pub now_ms: u64,
    /// Limits on the tokens below its issuers.
    pub quotas: Vec<Quota>,
}

/// Removes a token, if it still exists, and up to [`TOKENS_PER_STEP`] of the tokens that have it among their issuers.
/// To be proposed again until it answers that it is done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeTokenTree {
    pub top: Issuer,
    /// Kept on a member until the home has the revocation.
    pub by: Option<Revoker>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokensRevoked {
    /// Those that this step removed.
    pub ids: Vec<AccessTokenId>,
    /// No token of the tree is left, so none can be added to it.
    pub done: bool,
}

/// Removes up to [`TOKENS_PER_STEP`] tokens that have expired by `now_ms`, so that they count against no limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetExpiredTokens {
    pub now_ms: u64,
}

/// Removes the token with this id and this secret. If there is none, or another one has the id by then, nothing changes.
#[derive(Clone, PartialEq, Eq)]
pub struct RevokeToken {
    pub id: AccessTokenId,
    pub secret_hash: [u8; 32],
    /// As in [`RevokeTokenTree`].
    pub by: Option<Revoker>,
}

impl fmt::Debug for RevokeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RevokeToken")
            .field("id", &self.id)
            .field("by", &self.by)
            .finish_non_exhaustive()
    }
}

/// Creates the token of an operator, in the place of another one with its id.
///
/// Nothing changes if a root token had this secret before: one that was revoked does not come back with the next start of
/// a node that still has it in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstallRootToken {
    pub token: AccessTokenRecord,
    /// Only if there was no root token before.
    pub first: bool,
}
