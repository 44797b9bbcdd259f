//! Who calls, and what they may do.
//!
//! ```text
//!  Authorization: Bearer … ─► Auth ─► Tokens: one hash, one row of this node's metadata ─► Caller
//!                                        └─ looks at open sessions' tokens again and again
//! ```
//!
//! - A token is a random secret. Only its hash is stored, and nothing here prints either.
//! - Nobody is asked about a known token. [`Tokens`] makes sure that this node's metadata are not older than it says, and
//!   knows no token any more when they are.
//! - Other nodes pass requests on that they have checked. They do so on the cluster's ports alone: no header of a client
//!   says who somebody is, but for the secret, or a read link that was signed with it.

mod caller;
pub(crate) mod link;
mod revocation;
pub mod root;
mod secret;
mod tokens;
mod totals;

use std::sync::Arc;

use http::HeaderMap;
use millrace_api::name::AccessTokenId;
use millrace_metadata::record::SecretKey;
use millrace_server_base::error::ServiceError;

pub use self::caller::{Caller, Commands, ISSUERS_MAX, NewToken};
pub use self::revocation::Revocation;
pub use self::secret::Secret;
pub use self::tokens::{Tokens, missing};
pub use crate::ending::Ending;

/// Whether callers have to show a token.
#[derive(Clone)]
pub enum Auth {
    /// Whoever reaches the port may do everything.
    Open,
    /// The same for the socket in the data directory and the cluster port, which serve whatever the account says.
    Operator,
    /// Also on every node of a cluster, which may require tokens at any time: see [`Tokens::require`].
    Tokens(Arc<Tokens>),
}

impl Auth {
    /// Whether callers have to show a token now.
    pub fn requires_tokens(&self) -> bool {
        matches!(self, Self::Tokens(tokens) if tokens.are_required())
    }

    /// Whether the cluster requires one for `/metrics` now.
    pub fn guards_metrics(&self) -> bool {
        matches!(self, Self::Tokens(tokens) if tokens.guards_metrics())
    }

    /// Who sends a request with these headers.
    ///
    /// # Errors
    ///
    /// `authn` if its token is missing, unknown, revoked or expired; `unavailable` if this node has not heard the leader
    /// for too long to say.
    pub async fn caller(&self, headers: &HeaderMap) -> Result<Caller, ServiceError> {
        match self {
            Self::Open | Self::Operator => Ok(Caller::anybody()),
            Self::Tokens(tokens) => tokens.caller(headers).await,
        }
    }

    /// The holder of a token that another cluster has seen.
    pub(crate) async fn holder(&self, id: &AccessTokenId, key: SecretKey) -> Result<Caller, ServiceError> {
        match self {
            Self::Open | Self::Operator => Ok(Caller::anybody()),
            Self::Tokens(tokens) => tokens.holder(id, key).await,
        }
    }

    /// The caller who made this link. Does not check the link's expiry.
    pub(crate) async fn link_holder(&self, link: &link::Link) -> Result<Caller, ServiceError> {
        // This protects nothing, but a mangled link fails in development as it will in production.
        if link.token.is_none() && !link.is_signed_by(None) {
            return Err(link::invalid());
        }
        match self {
            Self::Open | Self::Operator => Ok(Caller::anybody()),
            Self::Tokens(tokens) => tokens.link_holder(link).await,
        }
    }
}
