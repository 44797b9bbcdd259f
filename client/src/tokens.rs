//! Issuing, listing and revoking access tokens.
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
//! # #[tokio::main] async fn main() { with_node(|client, basin| async move {
//! use millrace_client::tokens::{Names, NewToken, Operation, Scope};
//!
//! let scope = Scope {
//!     basins: Some(Names::Exact("my-basin".into())),
//!     streams: Some(Names::Prefix("logs/".into())),
//!     ops: vec![Operation::Read],
//!     ..Scope::default()
//! };
//! let secret = client.issue_token(NewToken::new("log-reader", scope)).await?;
//! assert!(secret.starts_with("millrace_"));
//! client.revoke_token("log-reader").await?;
//! # drop(basin); Ok(()) }).await }
//! ```

use std::time::SystemTime;

use futures::Stream;
use millrace_api::access::Expiry;
pub use millrace_api::access::{Groups, Names, Operation, Rights, Scope};
use millrace_api::grpc::{self, IssueAccessTokenRequest, ListAccessTokensRequest, RevokeAccessTokenRequest};
use millrace_api::json::Rfc3339;

use crate::basin::message_error;
use crate::info::{present, unix_ms};
use crate::list::{ListOptions, Named, Page, pages};
use crate::retry::Safety;
use crate::{Client, Error, rpc};

/// The parameters for [`Client::issue_token`].
#[derive(Debug, Clone)]
#[must_use]
pub struct NewToken(grpc::AccessTokenInfo);

impl NewToken {
    /// Describes a token with this scope and an ID of 1 to 96 bytes.
    pub fn new(id: impl Into<String>, scope: Scope) -> Self {
        Self(grpc::AccessTokenInfo {
            id: id.into(),
            scope: Some(scope.into()),
            ..Default::default()
        })
    }

    /// Sets the expiry time. Default: that of the issuing token.
    pub fn expires_at(mut self, time: SystemTime) -> Self {
        self.0.expires_at = Some(Rfc3339(unix_ms(time)).to_string());
        self
    }

    /// Adds the scope's stream prefix to every stream name that the token's holder uses, and hides it in responses.
    pub fn auto_prefix_streams(mut self) -> Self {
        self.0.auto_prefix_streams = true;
        self
    }
}

/// An access token's metadata, without its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenInfo {
    /// The token's ID.
    pub id: String,
    /// The token's permissions.
    pub scope: Scope,
    /// The expiry time, in milliseconds since the Unix epoch, or `None` if the token never expires.
    pub expires_at_ms: Option<u64>,
    /// See [`NewToken::auto_prefix_streams`].
    pub auto_prefix_streams: bool,
    /// The IDs in the token's chain of issuers that the caller may see, nearest first.
    pub issuers: Vec<String>,
}

impl Named for TokenInfo {
    fn name(&self) -> &str {
        &self.id
    }
}

fn info(token: grpc::AccessTokenInfo) -> Result<TokenInfo, Error> {
    let expiry = token.expires_at.map(Expiry::parse).transpose();
    Ok(TokenInfo {
        id: token.id,
        scope: present(token.scope, "scope")?.try_into().map_err(message_error)?,
        expires_at_ms: expiry
            .map_err(|error| message_error(error.into()))?
            .map(|at| at.ms()),
        auto_prefix_streams: token.auto_prefix_streams,
        issuers: token.issuers,
    })
}

impl Client {
    /// Issues a token and returns its secret, which cannot be retrieved later.
    ///
    /// # Errors
    /// `resource_already_exists` if the ID is taken. After an error that [may have happened](Error::may_have_happened),
    /// revoke the ID before you issue it again.
    pub async fn issue_token(&self, token: NewToken) -> Result<String, Error> {
        let message = IssueAccessTokenRequest { token: Some(token.0) };
        let reply = self
            .shared
            .call(Safety::Once, message, |channel, request| async move {
                rpc::account(channel).issue_access_token(request).await
            });
        Ok(reply.await?.access_token)
    }

    /// Lists the tokens in the caller's scope, ordered by ID. Pages are fetched as for [`basins`](Self::basins).
    pub fn tokens(
        &self,
        options: ListOptions,
    ) -> impl Stream<Item = Result<TokenInfo, Error>> + Send + use<> {
        let client = self.clone();
        pages(options, move |options| {
            let client = client.clone();
            async move { client.tokens_page(options).await }
        })
    }

    /// Returns one page of [`tokens`](Self::tokens).
    pub async fn tokens_page(&self, options: ListOptions) -> Result<Page<TokenInfo>, Error> {
        let message = ListAccessTokensRequest {
            prefix: options.prefix,
            start_after: options.start_after,
            limit: options.page_size,
        };
        let reply = self
            .shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).list_access_tokens(request).await
            })
            .await?;
        Page::new(reply.access_tokens.into_iter().map(info), reply.has_more)
    }

    /// Revokes a token and its read links. Tokens that it issued stay valid.
    ///
    /// # Errors
    /// `access_token_not_found` if there is no such token.
    pub async fn revoke_token(&self, id: &str) -> Result<(), Error> {
        self.revoke(id, false).await.map(drop)
    }

    /// Revokes a token and all tokens issued from it, directly or indirectly, and returns the number revoked. Needs
    /// [cluster version](crate#older-servers) 3.
    pub async fn revoke_token_cascade(&self, id: &str) -> Result<u64, Error> {
        self.revoke(id, true).await?.ok_or_else(|| {
            Error::corrupt("the node's release does not support cascades, and revoked only the token itself")
        })
    }

    async fn revoke(&self, id: &str, cascade: bool) -> Result<Option<u64>, Error> {
        let message = RevokeAccessTokenRequest {
            id: id.into(),
            cascade,
        };
        let reply = self
            .shared
            .call(Safety::Once, message, |channel, request| async move {
                rpc::account(channel).revoke_access_token(request).await
            });
        Ok(reply.await?.revoked)
    }
}
