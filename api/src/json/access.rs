//! Access tokens: the request for one, and the replies that describe them.

use serde::{Deserialize, Serialize};

use crate::access::{Expiry, Scope};
use crate::name::AccessTokenId;

/// `POST /access-tokens`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueAccessTokenRequest {
    pub id: AccessTokenId,
    pub scope: Scope,
    #[serde(default)]
    pub auto_prefix_streams: Option<bool>,
    /// `None`: that of the token that issues it.
    #[serde(default)]
    pub expires_at: Option<Expiry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueAccessTokenResponse {
    /// The secret. It is never shown again.
    pub access_token: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessTokenInfo {
    pub id: AccessTokenId,
    /// `None`: never.
    pub expires_at: Option<Expiry>,
    pub auto_prefix_streams: bool,
    pub scope: Scope,
    /// The token that issued it, then the issuer of that one, and so on. Not part of S2's API.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub issuers: Vec<AccessTokenId>,
}

/// `DELETE /access-tokens/{id}?cascade=true`. Not part of S2's API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeAccessTokensResponse {
    /// How many tokens were revoked.
    pub revoked: u64,
}

/// A page of `GET /access-tokens`, in order of ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAccessTokensResponse {
    pub access_tokens: Vec<AccessTokenInfo>,
    /// Whether ids behind the last one match as well.
    pub has_more: bool,
}
