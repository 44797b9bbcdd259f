//! Errors, by what the caller can do about them.

use std::error::Error as StdError;
use std::fmt;
use std::iter::successors;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::grpc::error_detail::Reason;
use millrace_api::grpc::{ErrorDetail, decode_status_details};
use millrace_api::position::{SeqNum, StreamPosition};
use tonic::{Code, Status};

/// The error of a call or session.
///
/// It is safe to repeat a request if [`retryable`](Self::retryable) is true and
/// [`may_have_happened`](Self::may_have_happened) is false. The client has already done so, within the limits of its
/// [`RetryPolicy`](crate::RetryPolicy).
///
/// # Causes
///
/// [`source`](std::error::Error::source) returns the [`tonic::Status`] of a [`Server`](Self::Server) error, and the
/// `Arc<Error>` inside [`NotApplied`](Self::NotApplied) and [`Unknown`](Self::Unknown). Variants that hold a string
/// have no source. For network and TLS failures, that string contains the whole chain of causes.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument or setting is invalid. No request was sent.
    #[error("invalid request: {0}")]
    Invalid(Arc<str>),
    /// The connection could not be established, or closed before the server accepted the request. Nothing was applied.
    #[error("failed to connect: {0}")]
    Unreachable(Arc<str>),
    /// The connection broke before the response arrived. The request may have been applied.
    #[error("connection lost: {0}")]
    Broken(Arc<str>),
    /// No response arrived in time. The request may have been applied.
    #[error("timed out after {0:?}")]
    Timeout(Duration),
    /// The server, or a proxy in front of it, returned an error.
    #[error(transparent)]
    Server(Box<ServerError>),
    /// The batch's fencing token differs from the stream's. Nothing was appended.
    #[error("fencing token mismatch: the stream's current token is {in_force:?}")]
    FencingTokenMismatch {
        /// The stream's current token, which is empty if the stream is not fenced.
        in_force: Arc<str>,
    },
    /// The append's `match_seq_num` is not the next sequence number. Nothing was appended.
    #[error("sequence number mismatch: the next sequence number is {next}")]
    SeqNumMismatch {
        /// The stream's next sequence number.
        next: SeqNum,
    },
    /// The read starts beyond the tail, or at the tail without waiting.
    #[error("the read starts at or beyond the tail (sequence number {})", tail.seq_num)]
    PastTail {
        /// The stream's tail.
        tail: StreamPosition,
    },
    /// The server no longer recognizes an append session's writer, so it cannot detect duplicates. This appears as the
    /// cause of [`Error::Unknown`].
    #[error("the server no longer knows the session's writer")]
    WriterUnknown {
        /// Whether unacknowledged batches may have been appended.
        may_have_happened: bool,
    },
    /// The response violated the protocol and was discarded. The request may have been applied.
    #[error("invalid server response: {0}")]
    Corrupt(Arc<str>),
    /// The batch or record was not appended, because its session had failed with the enclosed error.
    #[error("not appended because the session had ended: {0}")]
    NotApplied(#[source] Arc<Error>),
    /// The request may have been applied, and retrying cannot determine whether it was. Holds the last attempt's error.
    #[error("outcome unknown: {0}")]
    Unknown(#[source] Arc<Error>),
    /// The session has ended, or its Tokio runtime has shut down.
    #[error("the session is closed")]
    Closed,
    /// The [token provider](crate::ClientBuilder::token_provider) failed; the request was not sent.
    #[error("the token provider failed: {0}")]
    TokenProvider(Arc<str>),
}

/// An error response from the server or a proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerError {
    /// The error code, such as `stream_not_found`. For a response that did not come from Millrace, this is the name of
    /// the gRPC status, such as `Unavailable`.
    pub code: String,
    /// A human-readable description, whose wording may change between releases.
    pub message: String,
    /// See [`Error::retryable`].
    pub retryable: bool,
    /// See [`Error::may_have_happened`].
    pub may_have_happened: bool,
    /// See [`Error::retry_after`].
    pub retry_after: Option<Duration>,
    /// Another node may well do better now.
    pub(crate) blames_node: bool,
    pub(crate) is_stream_closed: bool,
    pub(crate) source: Source,
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.message, self.code)
    }
}

impl StdError for ServerError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        let status: &Status = &self.source.0;
        Some(status)
    }
}

/// Wraps a status so that [`ServerError`] stays `Eq` and `UnwindSafe`. It is never modified, and comparisons ignore it.
#[derive(Clone)]
pub(crate) struct Source(Arc<AssertUnwindSafe<Status>>);

impl From<Status> for Source {
    fn from(status: Status) -> Self {
        Self(Arc::new(AssertUnwindSafe(status)))
    }
}

impl PartialEq for Source {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Source {}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0.code())
    }
}

impl Error {
    /// Returns whether the same request may succeed later.
    ///
    /// Check [`may_have_happened`](Self::may_have_happened) before you repeat a request that is not idempotent.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Unreachable(_)
            | Self::Broken(_)
            | Self::Timeout(_)
            | Self::WriterUnknown { .. }
            | Self::TokenProvider(_) => true,
            Self::Server(error) => error.retryable,
            Self::NotApplied(cause) | Self::Unknown(cause) => cause.retryable(),
            Self::Invalid(_)
            | Self::FencingTokenMismatch { .. }
            | Self::SeqNumMismatch { .. }
            | Self::PastTail { .. }
            | Self::Corrupt(_)
            | Self::Closed => false,
        }
    }

    /// Returns whether the request may have been applied despite the error. `false` guarantees that it was not.
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Broken(_) | Self::Timeout(_) | Self::Corrupt(_) | Self::Unknown(_) => true,
            Self::Server(error) => error.may_have_happened,
            Self::WriterUnknown { may_have_happened } => *may_have_happened,
            Self::Invalid(_)
            | Self::Unreachable(_)
            | Self::FencingTokenMismatch { .. }
            | Self::SeqNumMismatch { .. }
            | Self::PastTail { .. }
            | Self::NotApplied(_)
            | Self::TokenProvider(_)
            | Self::Closed => false,
        }
    }

    /// Returns the [server's error code](ServerError::code) for this error or its cause, such as `stream_not_found`.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Server(error) => Some(&error.code),
            Self::NotApplied(cause) | Self::Unknown(cause) => cause.code(),
            _ => None,
        }
    }

    /// Returns whether an append failed because the stream is [closed](crate::Stream::close). The code is then
    /// `invalid`.
    pub fn is_stream_closed(&self) -> bool {
        match self {
            Self::Server(error) => error.is_stream_closed,
            Self::NotApplied(cause) | Self::Unknown(cause) => cause.is_stream_closed(),
            _ => false,
        }
    }

    /// Returns the delay that the server requested before the next attempt.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Server(error) => error.retry_after,
            _ => None,
        }
    }

    /// A condition of the append that did not hold: its own outcome, and that of nothing else.
    pub(crate) fn is_condition(&self) -> bool {
        matches!(
            self,
            Self::FencingTokenMismatch { .. } | Self::SeqNumMismatch { .. }
        )
    }

    /// A rotation causes this in all calls and sessions at once, so their first retry does not draw on the budget.
    pub(crate) fn rejects_token(&self) -> bool {
        self.code() == Some(ErrorCode::Authn.as_str())
    }

    /// Whether the node that was asked should rest.
    pub(crate) fn blames_node(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::Broken(_) | Self::Timeout(_) => true,
            Self::Server(error) => error.blames_node,
            _ => false,
        }
    }

    /// The same failure after an earlier try of the request that may have been applied.
    pub(crate) fn after_maybe(self) -> Self {
        match self {
            error if error.may_have_happened() => error,
            error => Self::Unknown(Arc::new(error)),
        }
    }

    pub(crate) fn invalid(text: impl AsRef<str>) -> Self {
        Self::Invalid(text.as_ref().into())
    }

    pub(crate) fn corrupt(text: impl AsRef<str>) -> Self {
        Self::Corrupt(text.as_ref().into())
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        if let Some(detail) = decode_status_details(status.details()) {
            return from_detail(detail, status);
        }
        if let Some(cause) = status.source() {
            return from_transport(cause);
        }
        from_code(status)
    }
}

/// A node has no message for a method that it does not know.
fn message(status: &Status) -> String {
    match (status.code(), status.message()) {
        (Code::Unimplemented, "") => "the node's release does not support this call; upgrade it".into(),
        (_, message) => message.into(),
    }
}

fn from_detail(detail: ErrorDetail, status: Status) -> Error {
    match detail.reason {
        Some(Reason::FencingTokenMismatch(token)) => Error::FencingTokenMismatch {
            in_force: token.into(),
        },
        Some(Reason::SeqNumMismatch(next)) => Error::SeqNumMismatch { next },
        Some(Reason::ReadPastTail(tail)) => Error::PastTail { tail: tail.into() },
        Some(Reason::WriterUnknown(_)) => Error::WriterUnknown {
            may_have_happened: detail.may_have_happened,
        },
        None | Some(Reason::StreamClosed(_)) => {
            let draining = [ErrorCode::ServerDraining, ErrorCode::Unavailable]
                .iter()
                .any(|code| code.as_str() == detail.code);
            Error::Server(Box::new(ServerError {
                blames_node: draining,
                is_stream_closed: matches!(detail.reason, Some(Reason::StreamClosed(true))),
                code: detail.code,
                message: message(&status),
                retryable: detail.retryable,
                may_have_happened: detail.may_have_happened,
                retry_after: detail.retry_after_ms.map(Duration::from_millis),
                source: status.into(),
            }))
        }
    }
}

/// The status was made on this side of the connection. Only where the cause shows that the server did not get the whole
/// request, or passed it over, is it known not to have happened: no connection was there, or it closed before the
/// request's turn came.
fn from_transport(cause: &(dyn StdError + 'static)) -> Error {
    let unsent = chain(cause).any(|error| {
        error.is::<tonic::ConnectError>()
            || error
                .downcast_ref::<hyper::Error>()
                .is_some_and(hyper::Error::is_canceled)
            || error.downcast_ref::<h2::Error>().is_some_and(is_passed_over)
    });
    let text = with_causes(cause).into();
    if unsent {
        Error::Unreachable(text)
    } else {
        Error::Broken(text)
    }
}

fn chain<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    successors(Some(error), |&error| error.source())
}

/// Formats an error with all its causes, for the variants whose stable shape has room only for a string.
pub(crate) fn with_causes(error: &(dyn StdError + 'static)) -> String {
    // This wrapper says only "transport error", and some others repeat the message of their cause.
    let mut messages: Vec<_> = chain(error)
        .filter(|error| !error.is::<tonic::transport::Error>() || error.source().is_none())
        .map(ToString::to_string)
        .collect();
    messages.dedup_by(|cause, outer| outer.ends_with(cause.as_str()));
    messages.join(": ")
}

/// A server that stops names the last request that it takes up, and serves that one to its end. Only requests behind it
/// fail with what it said.
fn is_passed_over(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
}

/// The answer came from another program than Millrace, such as a proxy, or was cut off.
fn from_code(status: Status) -> Error {
    let (retryable, may_have_happened) = match status.code() {
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unauthenticated
        | Code::Unimplemented => (false, false),
        Code::Ok | Code::DataLoss => (false, true),
        Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::ResourceExhausted
        | Code::Aborted
        | Code::Internal
        | Code::Unavailable => (true, true),
    };
    Error::Server(Box::new(ServerError {
        code: format!("{:?}", status.code()),
        message: status.message().to_owned(),
        retryable,
        may_have_happened,
        retry_after: None,
        blames_node: retryable,
        is_stream_closed: false,
        source: status.into(),
    }))
}

#[cfg(test)]
mod tests {
    use millrace_api::grpc::encode_status_details;

    use super::*;

    fn detailed(detail: &ErrorDetail) -> Error {
        let details = encode_status_details(Code::Aborted as i32, "text", detail);
        Status::with_details(Code::Aborted, "text", details).into()
    }

    #[test]
    fn the_detail_of_a_status_decides_and_not_its_code() {
        let error = detailed(&ErrorDetail {
            code: "hot_server".into(),
            retryable: true,
            may_have_happened: false,
            retry_after_ms: Some(7),
            reason: None,
        });
        assert!(error.retryable() && !error.may_have_happened());
        assert_eq!(error.code(), Some("hot_server"));
        assert_eq!(error.retry_after(), Some(Duration::from_millis(7)));
    }

    #[test]
    fn an_unknown_method_is_explained() {
        let detail = ErrorDetail {
            code: "not_implemented".into(),
            ..ErrorDetail::default()
        };
        let details = encode_status_details(Code::Unimplemented as i32, "", &detail);
        let error = Error::from(Status::with_details(Code::Unimplemented, "", details));
        assert!(error.to_string().contains("upgrade"), "{error}");
    }

    #[test]
    fn conditions_are_final_and_did_not_happen() {
        for reason in [
            Reason::FencingTokenMismatch("t".into()),
            Reason::SeqNumMismatch(7),
        ] {
            let error = detailed(&ErrorDetail {
                reason: Some(reason),
                ..Default::default()
            });
            assert!(
                error.is_condition() && !error.retryable() && !error.may_have_happened(),
                "{error}"
            );
        }
    }

    #[test]
    fn a_status_of_unknown_origin_may_have_happened_unless_it_refuses() {
        let error = Error::from(Status::unavailable("proxy"));
        assert!(error.retryable() && error.may_have_happened() && error.blames_node());
        use Code::*;
        let refusals = [
            InvalidArgument,
            NotFound,
            AlreadyExists,
            PermissionDenied,
            FailedPrecondition,
            OutOfRange,
            Unauthenticated,
            Unimplemented,
        ];
        for code in (0..=16).map(Code::from_i32) {
            let error = Error::from(Status::new(code, "proxy"));
            assert_eq!(error.may_have_happened(), !refusals.contains(&code), "{code:?}");
            assert!(error.may_have_happened() || !error.retryable(), "{code:?}");
        }
    }

    #[test]
    fn a_failed_connection_did_not_send_the_request() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let status = Status::from_error(Box::new(tonic::ConnectError(Box::new(refused))));
        let error = Error::from(status);
        assert!(matches!(error, Error::Unreachable(_)), "{error:?}");
        assert!(!error.may_have_happened());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_graceful_goaway_that_excludes_a_request_proves_that_it_was_not_applied() {
        for (what, error, is_not_applied) in millrace_testkit::http2::failures().await {
            assert_eq!(
                from_transport(&error).may_have_happened(),
                !is_not_applied,
                "{what}"
            );
        }
    }

    #[test]
    fn a_refusal_after_a_try_of_unknown_outcome_is_unknown() {
        let error = Error::SeqNumMismatch { next: 3 }.after_maybe();
        assert!(error.may_have_happened() && matches!(error, Error::Unknown(_)));
    }
}
