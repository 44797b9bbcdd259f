//! Read links: making one, and admitting its holder, who then reads as the token that made it.

use std::time::Duration;

use http::request::Parts;
use millrace_api::access::Operation;
use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::json::Rfc3339;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;

use super::{Access, Entrance};
use crate::auth::link::{self, Link};
use crate::ending::link_expired;

const LIFETIME_DEFAULT_MS: u64 = 3_600_000;
/// The end of the year 9999, after which RFC 3339 has no times.
const EXPIRY_MAX_MS: u64 = 253_402_300_799_999;
/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// When a new link is to expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkExpiry {
    /// After an hour.
    Default,
    After(Duration),
    /// Since the Unix epoch.
    AtMs(u64),
}

/// A new link. It is a secret, and so has no `Debug`.
pub struct ReadLink {
    /// With the query; valid on every node.
    pub path: String,
    /// The same for Durable Streams clients.
    pub durable_path: String,
    pub expires_at_ms: u64,
}

impl Access {
    /// Signs a link to a stream that the caller may read. The stream need not exist, and nothing is stored.
    pub fn read_link(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        expiry: LinkExpiry,
    ) -> Result<ReadLink, ServiceError> {
        self.enter(Operation::Read, basin, stream)?;
        self.frontend.accepts_links()?;
        let expires_at_ms = expiry.resolve(self.frontend.link_time_ms())?;
        let link = self.ctx.caller.sign_link(basin, stream, expires_at_ms);
        let stream = utf8_percent_encode(stream, ESCAPED);
        Ok(ReadLink {
            path: format!("/v1/streams/{stream}/records?link={}", link.reveal()),
            durable_path: format!("/b/{basin}/v1/stream/{stream}?link={}", link.reveal()),
            expires_at_ms: link.expires_at_ms,
        })
    }
}

impl LinkExpiry {
    fn resolve(self, now_ms: u64) -> Result<u64, ServiceError> {
        let at_ms = match self {
            Self::Default => now_ms + LIFETIME_DEFAULT_MS,
            Self::After(lifetime) => {
                now_ms.saturating_add(lifetime.as_millis().try_into().unwrap_or(u64::MAX))
            }
            Self::AtMs(at_ms) => at_ms,
        };
        if at_ms <= now_ms {
            return Err(ServiceError::invalid(format!(
                "a read link must expire in the future (got {}; it is now {})",
                Rfc3339(at_ms),
                Rfc3339(now_ms)
            )));
        }
        if at_ms > EXPIRY_MAX_MS {
            return Err(ServiceError::invalid(
                "a read link must expire before the year 10000",
            ));
        }
        Ok(at_ms)
    }
}

/// The basin that a link names. The link is not verified.
pub fn link_basin(credential: &str, stream: &StreamName) -> Option<BasinName> {
    Some(Link::parse(credential, stream)?.basin)
}

impl Entrance {
    /// Admits the holder of a link to `stream`, and returns the link's basin.
    ///
    /// The [`Access`] is that of the link's token. It must be used for nothing but reading that stream.
    pub async fn admit_link(
        &self,
        credential: &str,
        stream: &StreamName,
        request: &Parts,
    ) -> Result<(Access, BasinName), ServiceError> {
        let admitted = async {
            self.frontend.accepts_links()?;
            let link = Link::parse(credential, stream).ok_or_else(link::invalid)?;
            let caller = self.auth.link_holder(&link).await?;
            let left_ms = link.expires_at_ms.saturating_sub(self.frontend.link_time_ms());
            if left_ms == 0 && !planted(Bug::LinkForEver) {
                return Err(link_expired());
            }
            let access = Access {
                link_deadline: Some(Instant::now() + Duration::from_millis(left_ms.min(EXPIRY_MAX_MS))),
                ..self.access(caller, request)?
            };
            Ok((access, link.basin))
        };
        let admitted = admitted.await;
        admitted.inspect_err(|error| self.audit_refusal(request, Some(Operation::Read), error))
    }

    /// The error for a link in any request that is not a plain read.
    pub fn refuse_link(&self, request: &Parts, operation: Option<Operation>) -> ServiceError {
        let why = "a read link only allows reading the records of its stream";
        let error = ServiceError::new(ErrorCode::PermissionDenied, why);
        self.audit_refusal(request, operation, &error);
        error
    }
}
