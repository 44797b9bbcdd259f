//! Turns failures into gRPC statuses, with a detail that says what HTTP would say.

use axum::response::{IntoResponse, Response};
use millrace_api::error::ErrorCode;
use millrace_api::grpc::error_detail::Reason;
use millrace_api::grpc::{ErrorDetail, InvalidMessage, encode_status_details};
use tonic::{Code, Status};

use crate::error::{IMPORTING_MESSAGE, ServiceError};

/// The status of a failed call.
pub fn status(error: &ServiceError) -> Status {
    with_detail(error, &detail(error))
}

/// The status of a call that certainly had no effect, even if its code does not promise that.
pub fn not_applied(error: &ServiceError) -> Status {
    let detail = ErrorDetail {
        may_have_happened: false,
        ..detail(error)
    };
    with_detail(error, &detail)
}

fn with_detail(error: &ServiceError, detail: &ErrorDetail) -> Status {
    let (code, message) = match error {
        ServiceError::Code { code, message, .. } => (grpc_code(*code), message.clone()),
        ServiceError::Importing => (grpc_code(ErrorCode::HotServer), IMPORTING_MESSAGE.to_owned()),
        ServiceError::StreamClosed => (grpc_code(ErrorCode::Invalid), error.to_string()),
        ServiceError::FencingTokenMismatch { .. } | ServiceError::SeqNumMismatch { .. } => {
            (Code::FailedPrecondition, error.to_string())
        }
        ServiceError::WriterUnknown => (grpc_code(ErrorCode::Other), error.to_string()),
        ServiceError::ReadPastTail { .. } => (Code::OutOfRange, error.to_string()),
    };
    let details = encode_status_details(code as i32, &message, detail);
    Status::with_details(code, message, details)
}

impl From<ServiceError> for Status {
    fn from(error: ServiceError) -> Self {
        status(&error)
    }
}

/// The one table from S2's codes to gRPC's.
const fn grpc_code(code: ErrorCode) -> Code {
    use ErrorCode::*;
    match code {
        BadFrame | BadHeader | BadJson | BadPath | BadProto | BadQuery | DecryptionFailed | Invalid => {
            Code::InvalidArgument
        }
        AccessTokenNotFound | BasinNotFound | StreamNotFound => Code::NotFound,
        Authn => Code::Unauthenticated,
        PermissionDenied => Code::PermissionDenied,
        QuotaExhausted | RateLimited => Code::ResourceExhausted,
        ResourceAlreadyExists => Code::AlreadyExists,
        BasinDeletionPending | StreamDeletionPending | LeaseLost | PositionChanged => {
            Code::FailedPrecondition
        }
        TransactionConflict => Code::Aborted,
        ClientHangup => Code::Cancelled,
        RequestTimeout | UpstreamTimeout => Code::DeadlineExceeded,
        HotServer | ServerDraining | Unavailable => Code::Unavailable,
        NotImplemented => Code::Unimplemented,
        Other => Code::Unknown,
        Storage => Code::Internal,
    }
}

fn detail(error: &ServiceError) -> ErrorDetail {
    let reason = |reason| ErrorDetail {
        reason: Some(reason),
        ..ErrorDetail::default()
    };
    let retry_after = error.retry_after();
    let coded = |code: ErrorCode| ErrorDetail {
        code: code.as_str().to_owned(),
        retryable: code.retryable(),
        may_have_happened: code.may_have_happened(),
        retry_after_ms: retry_after.map(|after| u64::try_from(after.as_millis()).unwrap_or(u64::MAX)),
        reason: None,
    };
    match error {
        ServiceError::Code { code, .. } => coded(*code),
        ServiceError::Importing => coded(ErrorCode::HotServer),
        ServiceError::StreamClosed => ErrorDetail {
            reason: Some(Reason::StreamClosed(true)),
            ..coded(ErrorCode::Invalid)
        },
        ServiceError::FencingTokenMismatch { actual } => {
            reason(Reason::FencingTokenMismatch(actual.as_str().to_owned()))
        }
        ServiceError::SeqNumMismatch { next } => reason(Reason::SeqNumMismatch(*next)),
        ServiceError::ReadPastTail { tail } => reason(Reason::ReadPastTail((*tail).into())),
        // Never retryable, unlike its code: the writer does not come back.
        ServiceError::WriterUnknown => ErrorDetail {
            code: ErrorCode::Other.as_str().to_owned(),
            may_have_happened: true,
            ..reason(Reason::WriterUnknown(true))
        },
    }
}

pub fn invalid(error: InvalidMessage) -> Status {
    status(&ServiceError::invalid(error.to_string()))
}

/// The status for a call with a message that could not be read.
pub fn unreadable(found: Status) -> Status {
    match found.code() {
        // Too long, cut short, or compressed in a way that was not announced.
        _ if !found.details().is_empty() => found,
        Code::OutOfRange | Code::Internal | Code::ResourceExhausted => {
            status(&ServiceError::new(ErrorCode::BadProto, found.message()))
        }
        Code::Unimplemented => status(&ServiceError::new(ErrorCode::NotImplemented, found.message())),
        _ => found,
    }
}

/// Adds a detail to a reply that is a failure without one: no service was asked about it.
pub fn completed(reply: Response) -> Response {
    match Status::from_header_map(reply.headers()) {
        Some(found) if found.code() != Code::Ok && found.details().is_empty() => {
            unreadable(found).into_http::<tonic::body::Body>().into_response()
        }
        _ => reply,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millrace_api::grpc::decode_status_details;
    use millrace_api::name::FencingToken;
    use millrace_api::position::StreamPosition;

    use super::*;

    fn told(error: &ServiceError) -> (Code, ErrorDetail) {
        let status = status(error);
        (
            status.code(),
            decode_status_details(status.details()).expect("a detail"),
        )
    }

    #[test]
    fn every_code_is_told_with_its_promises() {
        for &code in ErrorCode::ALL {
            let (_, detail) = told(&ServiceError::new(code, "why"));
            assert_eq!(detail.code, code.as_str());
            assert_eq!(detail.retryable, code.retryable());
            assert_eq!(detail.may_have_happened, code.may_have_happened());
            assert_eq!((detail.retry_after_ms, detail.reason), (None, None));
        }
    }

    #[test]
    fn no_failure_is_ok_and_only_what_may_pass_is_unavailable() {
        for &code in ErrorCode::ALL {
            let grpc = grpc_code(code);
            assert_ne!(grpc, Code::Ok);
            if grpc == Code::Unavailable {
                assert!(code.retryable(), "clients retry {code} by themselves");
            }
        }
    }

    #[test]
    fn an_import_looks_like_hot_server_to_clients() {
        let coded = ServiceError::Code {
            code: ErrorCode::HotServer,
            message: IMPORTING_MESSAGE.into(),
            retry_after: Some(Duration::from_secs(1)),
            reason: None,
        };
        let importing = ServiceError::Importing;
        assert_eq!(status(&importing).details(), status(&coded).details());
        let view = |it: &ServiceError| (it.to_string(), it.kind(), it.status(), it.may_have_happened());
        assert_eq!(view(&importing), view(&coded));
    }

    #[test]
    fn conditions_carry_what_is_in_force() {
        let actual = FencingToken::new("t").unwrap();
        let (code, detail) = told(&ServiceError::FencingTokenMismatch { actual });
        assert_eq!(code, Code::FailedPrecondition);
        assert_eq!(detail.reason, Some(Reason::FencingTokenMismatch("t".into())));
        let (code, detail) = told(&ServiceError::SeqNumMismatch { next: 0 });
        assert_eq!(code, Code::FailedPrecondition);
        assert_eq!(detail.reason, Some(Reason::SeqNumMismatch(0)));
        let tail = StreamPosition::new(1, 2);
        let (code, detail) = told(&ServiceError::ReadPastTail { tail });
        assert_eq!(code, Code::OutOfRange);
        assert_eq!(detail.reason, Some(Reason::ReadPastTail(tail.into())));
        assert!(!detail.retryable && !detail.may_have_happened);
        let (code, detail) = told(&ServiceError::WriterUnknown);
        assert_eq!(code, Code::Unknown);
        assert_eq!(detail.reason, Some(Reason::WriterUnknown(true)));
        assert!(!detail.retryable && detail.may_have_happened);
    }

    #[test]
    fn the_time_to_wait_is_told_in_milliseconds() {
        let error = ServiceError::Code {
            code: ErrorCode::RateLimited,
            message: "slower".into(),
            retry_after: Some(Duration::from_millis(150)),
            reason: None,
        };
        assert_eq!(told(&error).1.retry_after_ms, Some(150));
    }

    #[test]
    fn a_status_with_a_detail_is_left_as_it_is() {
        let before = status(&ServiceError::new(ErrorCode::Storage, "why"));
        let after = unreadable(before.clone());
        assert_eq!(after.code(), Code::Internal);
        assert_eq!(after.details(), before.details());
    }
}
