//! An access token, without its secret.

use std::fmt;

use millrace_api::access::{Expiry, Scope};
use millrace_api::name::AccessTokenId;

/// The part of a secret's hash that its token is found by. Whoever finds one compares the rest, in constant time.
pub type SecretKey = [u8; 16];

pub fn secret_key(secret_hash: &[u8; 32]) -> SecretKey {
    secret_hash.first_chunk().copied().expect("the hash is longer")
}

#[derive(Clone, PartialEq, Eq)]
pub struct AccessTokenRecord {
    pub id: AccessTokenId,
    /// SHA-256 of the secret.
    pub secret_hash: [u8; 32],
    /// Names of streams in it are whole, as they are stored.
    pub scope: Scope,
    /// Whether it was asked for with automatic prefixes.
    pub auto_prefix: bool,
    /// What names of streams get in front when the token is used. Also set for tokens that such a token has issued.
    pub stream_prefix: String,
    /// `None`: never.
    pub expires_at: Option<Expiry>,
    /// The token that issued it, then the issuer of that one, and so on, whether or not they still exist. A long
    /// chain lacks links after the first. Empty if it was issued without a token, or below version 3 of the cluster.
    pub issuers: Vec<Issuer>,
}

/// One token, as distinct from earlier and later ones with the same ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Issuer {
    pub id: AccessTokenId,
    pub key: SecretKey,
}

/// Without the key, which is a part of the secret's hash.
impl fmt::Debug for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issuer")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl AccessTokenRecord {
    /// How the tokens that it issues refer to it.
    pub fn as_issuer(&self) -> Issuer {
        Issuer {
            id: self.id.clone(),
            key: secret_key(&self.secret_hash),
        }
    }

    /// Whether it has expired when so many milliseconds have passed since the Unix epoch.
    pub fn is_over(&self, now_ms: u64) -> bool {
        self.expires_at
            .as_ref()
            .is_some_and(|expiry| expiry.has_come(now_ms))
    }
}

/// Without the hash: commands and records get into logs.
impl fmt::Debug for AccessTokenRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessTokenRecord")
            .field("id", &self.id)
            .field("scope", &self.scope)
            .field("auto_prefix", &self.auto_prefix)
            .field("stream_prefix", &self.stream_prefix)
            .field("expires_at", &self.expires_at)
            .field("issuers", &self.issuers)
            .finish_non_exhaustive()
    }
}
