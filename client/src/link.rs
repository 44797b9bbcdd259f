//! Signed read links.

use std::fmt;
use std::time::{Duration, SystemTime};

use millrace_api::grpc::CreateReadLinkRequest;
use millrace_api::grpc::create_read_link_request::Expiry;

use crate::info::unix_ms;
use crate::retry::Safety;
use crate::{Error, Stream, rpc};

/// A signed URL for reading one stream over HTTP without an access token, for example with a browser's `EventSource`.
/// Created by [`Stream::read_link`].
///
/// The link is a secret, so `Debug` does not show it.
#[derive(Clone)]
pub struct ReadLink {
    path: String,
    durable_path: Option<String>,
    expires_at_ms: u64,
}

impl ReadLink {
    /// Returns the path and query, which are valid on every node. You can append read parameters such as `&seq_num=0`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the path and query for Durable Streams clients. `None` from a server before 0.2.0.
    pub fn durable_path(&self) -> Option<&str> {
        self.durable_path.as_deref()
    }

    /// Returns the full URL, given a node's public address such as `https://streams.example`.
    pub fn url(&self, base: &str) -> String {
        format!("{}{}", base.trim_end_matches('/'), self.path)
    }

    /// Returns the expiry time, in milliseconds since the Unix epoch. It is earlier than requested if the client's
    /// access token expires first.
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
    /// Creates a read link that is valid for `lifetime`, or until the client's access token is revoked or expires. The
    /// stream need not exist, and the server stores nothing.
    ///
    /// # Errors
    /// `not_implemented` below [cluster version](crate#older-servers) 3, or if read links are disabled.
    pub async fn read_link(&self, lifetime: Duration) -> Result<ReadLink, Error> {
        self.create_link(Expiry::ExpiresInMs(
            lifetime.as_millis().try_into().unwrap_or(u64::MAX),
        ))
        .await
    }

    /// Like [`read_link`](Self::read_link), with an absolute expiry time.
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
            durable_path: reply.durable_path,
            expires_at_ms: reply.expires_at_ms,
        })
    }
}
