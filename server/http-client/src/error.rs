//! Errors, by what to do about them.

use std::fmt;

use bytes::Bytes;
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::json::{self, ErrorBody};

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
    /// The only endpoint of a data command, such as `millrace read`.
    Server,
}

impl Side {
    pub fn ca_flag(self) -> String {
        match self {
            Self::Server => "--tls-ca".to_owned(),
            _ => format!("{}-ca", self.flag()),
        }
    }

    /// What the names of its flags begin with.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Source => "--from",
            Self::Target => "--to",
            Self::Server => "-",
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Source => "source",
            Self::Target => "target",
            Self::Server => "server",
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another attempt may succeed.
    #[error("{0}")]
    Temporary(String),
    /// An endpoint's TLS certificate was rejected. It may be replaced, so this is temporary too.
    #[error("{0}")]
    Certificate(String),
    /// An endpoint answered with an error.
    #[error("{0}")]
    Refused(Refusal),
    /// The operator must act. The text says how.
    #[error("{0}")]
    Permanent(String),
    #[error("the stream was deleted at the source")]
    Deleted,
    /// Concerns the whole basin, so it ends the run.
    #[error(
        "its streams at the target are being copied from another source, or from an earlier basin of this name. \
         Check that FROM is right and has its data; only then delete that basin at the target, or exclude it"
    )]
    OtherSource,
}

#[derive(Debug)]
pub struct Refusal {
    pub side: Side,
    pub status: u16,
    pub body: Bytes,
    pub error: Option<ErrorBody>,
}

impl Refusal {
    /// `None` for a proxy's error page, or a code that this release does not know.
    pub fn code(&self) -> Option<ErrorCode> {
        let text = &self.error.as_ref()?.code;
        ErrorCode::ALL.iter().copied().find(|code| code.as_str() == text)
    }

    pub fn has_reason(&self, reason: ErrorReason) -> bool {
        match &self.error {
            Some(ErrorBody {
                reason: Some(given), ..
            }) => given == reason.as_str(),
            Some(error) => self
                .code()
                .is_some_and(|code| older_server_means(reason, code, &error.message)),
            None => false,
        }
    }
}

/// Recognizes the messages of the releases that send no reason.
fn older_server_means(reason: ErrorReason, code: ErrorCode, message: &str) -> bool {
    let (expected, words) = match reason {
        ErrorReason::AuditReadOnly => (ErrorCode::PermissionDenied, "the audit basin is read-only"),
        ErrorReason::EncryptionKey => (ErrorCode::BadHeader, "s2-encryption-key"),
        ErrorReason::HeldByForks => (ErrorCode::StreamDeletionPending, "forks"),
        ErrorReason::NotJson => (ErrorCode::Invalid, "not one JSON value"),
        ErrorReason::StreamClosed => (ErrorCode::Invalid, "the stream is closed and accepts"),
        ErrorReason::StreamDiffers => (ErrorCode::Invalid, "the stream already exists"),
        ErrorReason::TokenExpired => (ErrorCode::Authn, "access token has expired"),
    };
    // A quoted name may contain any words.
    let mut parts = message.split('"');
    let mut unquoted = [parts.next(), parts.next_back()].into_iter().flatten();
    code == expected && unquoted.any(|part| part.contains(words))
}

impl Error {
    pub fn refused(side: Side, status: u16, body: Bytes) -> Self {
        let error = json::parse(&body).ok();
        Self::Refused(Refusal {
            side,
            status,
            body,
            error,
        })
    }

    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused(refusal) => Some(refusal.status),
            _ => None,
        }
    }

    pub fn has_code(&self, code: ErrorCode) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.code() == Some(code))
    }

    pub fn has_reason(&self, reason: ErrorReason) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.has_reason(reason))
    }

    pub(crate) fn is_from(&self, side: Side) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.side == side)
    }

    pub fn is_being_deleted(&self) -> bool {
        self.has_code(ErrorCode::StreamDeletionPending) || self.has_code(ErrorCode::BasinDeletionPending)
    }

    /// Whether the server keeps a deleted stream's name for its forks, so that waiting does not free it.
    pub fn is_held_by_forks(&self) -> bool {
        !self.is_from(Side::Source) && self.has_reason(ErrorReason::HeldByForks)
    }

    pub fn is_not_found(&self) -> bool {
        self.has_code(ErrorCode::StreamNotFound) || self.has_code(ErrorCode::BasinNotFound)
    }

    pub fn is_deleted_at_source(&self) -> bool {
        matches!(self, Self::Deleted)
            || (self.is_from(Side::Source) && (self.is_not_found() || self.is_being_deleted()))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { side, status, .. } = self;
        match &self.error {
            Some(error) => write!(f, "the {side} answered {}: {}", error.code, error.message)?,
            None => write!(f, "the {side} answered HTTP {status}")?,
        }
        if *status == 401 {
            let flag = side.flag();
            let variable = flag.trim_start_matches('-').to_uppercase();
            write!(
                f,
                "; give a valid token in MILLRACE_{variable}_TOKEN or {flag}-token-file"
            )?;
        } else if self.code() == Some(ErrorCode::DecryptionFailed) {
            f.write_str("; its key in --keys is wrong")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(side: Side, code: ErrorCode) -> Error {
        Error::refused(
            side,
            code.status(),
            json::to_vec(&ErrorBody::new(code, "why")).into(),
        )
    }

    #[test]
    fn a_stream_named_forks_is_not_held_by_forks() {
        let is_held = |message: &str| {
            let body = ErrorBody::new(ErrorCode::StreamDeletionPending, message.to_owned());
            Error::refused(Side::Target, 409, json::to_vec(&body).into()).is_held_by_forks()
        };
        assert!(is_held(r#"stream "a" is deleted, but has forks"#));
        assert!(!is_held(r#"stream "forks" is being deleted"#));
    }

    #[test]
    fn a_reason_counts_instead_of_the_message() {
        let has = |message, reason| {
            let body = ErrorBody::new(ErrorCode::Invalid, message).with_reason(reason);
            Error::refused(Side::Server, 422, json::to_vec(&body).into()).has_reason(ErrorReason::NotJson)
        };
        assert!(has("reworded", Some(ErrorReason::NotJson)));
        assert!(!has("not one JSON value", Some(ErrorReason::StreamClosed)));
        assert!(has("not one JSON value", None) && !has("reworded", None));
    }

    #[test]
    fn only_the_source_itself_can_report_a_deletion() {
        assert!(refused(Side::Source, ErrorCode::StreamNotFound).is_deleted_at_source());
        assert!(!refused(Side::Target, ErrorCode::StreamNotFound).is_deleted_at_source());
        let from_a_proxy = Error::refused(Side::Source, 404, "<h1>Not Found</h1>".into());
        assert!(!from_a_proxy.is_deleted_at_source());
    }
}
