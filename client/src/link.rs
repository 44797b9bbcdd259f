//! Signed read links.

use std::fmt;
use std::time::{Duration, SystemTime};

use millrace_api::grpc::CreateReadLinkRequest;
use millrace_api::grpc::create_read_link_request::Expiry;

use crate::info::unix_ms;
use crate::retry::Safety;
use crate::{Error, Stream, rpc};

/// Lets its holder read one stream over HTTP without a token, as from a browser's `EventSource`.
///
/// It is a secret, so `Debug` does not show it.
#[derive(Clone)]
pub struct ReadLink {
    path: String,
    expires_at_ms: u64,
}

impl ReadLink {
    /// The path and query, valid on every node. Read parameters can be appended: `&seq_num=0`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The path behind the address at which its holder reaches a node, such as `https://streams.example`.
    pub fn url(&self, base: &str) -> String {
        format!("{}{}", base.trim_end_matches('/'), self.path)
    }

    /// Milliseconds since the Unix epoch. Earlier than requested if the client's token expires first.
    pub fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }
}

impl fmt::Debug for ReadLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadLink")
            .field("expires_at_ms", &self.expires_at_ms)
            .finish_non_exhaustive()
    }
}

impl Stream {
    /// Creates a link that is valid for this long, or until the client's token is revoked or expires. The stream need not
    /// exist, and nothing is stored.
    ///
    /// # Errors
    /// `not_implemented` below cluster version 3, or if the node has links disabled.
    pub async fn read_link(&self, lifetime: Duration) -> Result<ReadLink, Error> {
        self.create_link(Expiry::ExpiresInMs(
            lifetime.as_millis().try_into().unwrap_or(u64::MAX),
        ))
        .await
    }

    /// Like [`read_link`](Self::read_link), until a given time.
    pub async fn read_link_until(&self, time: SystemTime) -> Result<ReadLink, Error> {
        self.create_link(Expiry::ExpiresAtMs(unix_ms(time))).await
    }

    async fn create_link(&self, expiry: Expiry) -> Result<ReadLink, Error> {
        let message = CreateReadLinkRequest {
            basin: self.basin().into(),
            stream: self.name().into(),
            expiry: Some(expiry),
        };
        let reply = self
            .shared()
            .call(Safety::Read, message, |channel, request| async move {
                rpc::basin(channel).create_read_link(request).await
            })
            .await?;
        Ok(ReadLink {
            path: reply.path,
            expires_at_ms: reply.expires_at_ms,
        })
    }
}
