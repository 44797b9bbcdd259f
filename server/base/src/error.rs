//! The errors that clients can get, and what holds after each.

use std::time::Duration;

use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::name::FencingToken;
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::printable;
use millrace_api::scan::ScanError;

/// The message that clients get for [`ServiceError::Importing`].
pub const IMPORTING_MESSAGE: &str = "the stream or its basin is being imported; retry once `millrace copy` has finished or abandoned the import";

/// The error of a request. Its [`ErrorCode`] says whether the request may have been applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    #[error("{code}: {message}")]
    Code {
        code: ErrorCode,
        message: String,
        retry_after: Option<Duration>,
        reason: Option<ErrorReason>,
    },
    /// Only the importer may use the stream. That can last for hours, so a node does not wait for it to pass. The code
    /// `hot_server` promises that nothing was applied, which `unavailable` does not.
    #[error("{}: {}", ErrorCode::HotServer, IMPORTING_MESSAGE)]
    Importing,
    /// 422, code `invalid`. Nothing was appended.
    #[error("{}", millrace_api::durable::Reason::Closed)]
    StreamClosed,
    /// 412. Judged against durable state; nothing was applied.
    #[error("fencing token mismatch: the current token is {actual:?}")]
    FencingTokenMismatch { actual: FencingToken },
    /// 412. Judged against durable state; nothing was applied.
    #[error("sequence number mismatch: the next sequence number is {next}")]
    SeqNumMismatch { next: SeqNum },
    /// 500, code `other`. The session's writer is not known any more: inputs without an acknowledgement may have been
    /// applied.
    #[error("the session's writer is no longer known; unacknowledged inputs may have been applied")]
    WriterUnknown,
    /// 416. The read starts at or beyond the tail and may not wait there.
    #[error("the read starts at or past the tail: the stream ends at {}", tail.seq_num)]
    ReadPastTail { tail: StreamPosition },
}

impl ServiceError {
    /// A long message is shortened: it may quote megabytes of input.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Code {
            code,
            message: printable::shortened(message.into()),
            retry_after: None,
            reason: None,
        }
    }

    /// Only a [`Self::Code`] takes a reason.
    pub fn with_reason(mut self, given: impl Into<Option<ErrorReason>>) -> Self {
        if let Self::Code { reason, .. } = &mut self {
            *reason = given.into();
        }
        self
    }

    pub fn reason(&self) -> Option<ErrorReason> {
        match self {
            Self::Code { reason, .. } => *reason,
            Self::StreamClosed => Some(ErrorReason::StreamClosed),
            _ => None,
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Invalid, message)
    }

    pub fn not_implemented(what: &str) -> Self {
        Self::new(
            ErrorCode::NotImplemented,
            format!("{what} is not implemented by this server"),
        )
    }

    /// The error for sessions and late requests while the node stops.
    pub fn draining() -> Self {
        Self::new(ErrorCode::ServerDraining, "this node is stopping")
    }

    pub fn is_importing(&self) -> bool {
        matches!(self, Self::Importing)
    }

    /// `None` for errors that the table of codes does not describe.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Code { code, .. } => Some(*code),
            Self::Importing => Some(ErrorCode::HotServer),
            Self::StreamClosed => Some(ErrorCode::Invalid),
            _ => None,
        }
    }

    /// How long the client should wait before it retries.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Code { retry_after, .. } => *retry_after,
            Self::Importing => Some(Duration::from_secs(1)),
            _ => None,
        }
    }

    /// One word for the kind of error, without anything that only its client may know.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Code { code, .. } => code.as_str(),
            Self::Importing => ErrorCode::HotServer.as_str(),
            Self::StreamClosed => ErrorCode::Invalid.as_str(),
            Self::FencingTokenMismatch { .. } => "fencing_token_mismatch",
            Self::SeqNumMismatch { .. } => "seq_num_mismatch",
            Self::WriterUnknown => "writer_unknown",
            Self::ReadPastTail { .. } => "read_past_tail",
        }
    }

    /// Whether the request may have been applied although it failed. `false` is a promise.
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Code { code, .. } => code.may_have_happened(),
            Self::Importing => ErrorCode::HotServer.may_have_happened(),
            Self::WriterUnknown => true,
            Self::StreamClosed
            | Self::FencingTokenMismatch { .. }
            | Self::SeqNumMismatch { .. }
            | Self::ReadPastTail { .. } => false,
        }
    }

    /// Whether the same request would fail again: it is invalid, or does not fit the state of its stream.
    pub fn is_callers_fault(&self) -> bool {
        self.status() < 500 && !self.code().is_some_and(|code| code.retryable())
    }

    /// HTTP status of the answer.
    pub fn status(&self) -> u16 {
        match self {
            Self::Code { code, .. } => code.status(),
            Self::Importing => ErrorCode::HotServer.status(),
            Self::StreamClosed => ErrorCode::Invalid.status(),
            Self::WriterUnknown => ErrorCode::Other.status(),
            Self::FencingTokenMismatch { .. } | Self::SeqNumMismatch { .. } => 412,
            Self::ReadPastTail { .. } => 416,
        }
    }
}

impl From<ScanError> for ServiceError {
    /// Stored records that cannot be read.
    fn from(error: ScanError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}
