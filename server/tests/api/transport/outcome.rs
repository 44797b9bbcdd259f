//! Errors, in one form for all transports.

use std::fmt::Debug;

use millrace_api::position::StreamPosition;
use tonic::Code;

pub type Result<T> = std::result::Result<T, Refusal>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// An error code and its message.
    Code(String, String),
    SeqNumMismatch(u64),
    FencingTokenMismatch(String),
    PastTail(StreamPosition),
    /// The transport cannot express the request, and sent nothing.
    Unsupported,
}

impl Refusal {
    /// A node waits only briefly for its home or its leader to confirm a token, which a busy machine can exceed.
    pub fn is_from_slow_home(&self) -> bool {
        let causes = ["account's home", "cannot validate access tokens"];
        matches!(self, Self::Code(_, why) if causes.iter().any(|it| why.contains(it)) && why.contains("; retry"))
    }
}

/// What accompanies an error code. Only `other` may have had an effect.
pub struct Mapping {
    pub http: u16,
    pub grpc: Code,
    pub retryable: bool,
}

/// Independent of the server's own table, so that a change of that table fails the tests.
pub fn mapping(code: &str, message: &str) -> Mapping {
    assert!(!message.is_empty(), "{code} has no message");
    let (http, grpc) = match code {
        "bad_header" | "bad_json" | "bad_path" | "bad_proto" | "bad_query" => (400, Code::InvalidArgument),
        "decryption_failed" => (400, Code::InvalidArgument),
        "authn" => (401, Code::Unauthenticated),
        "permission_denied" => (403, Code::PermissionDenied),
        "access_token_not_found" | "basin_not_found" | "stream_not_found" => (404, Code::NotFound),
        "resource_already_exists" => (409, Code::AlreadyExists),
        "basin_deletion_pending" | "stream_deletion_pending" => (409, Code::FailedPrecondition),
        "invalid" => (422, Code::InvalidArgument),
        "quota_exhausted" => (403, Code::ResourceExhausted),
        "rate_limited" => (429, Code::ResourceExhausted),
        "other" => (500, Code::Unknown),
        "hot_server" => (502, Code::Unavailable),
        "server_draining" | "unavailable" => (503, Code::Unavailable),
        _ => panic!("unexpected error {code}: {message}"),
    };
    let retryable = http >= 429;
    Mapping {
        http,
        grpc,
        retryable,
    }
}

pub trait Refused {
    /// Asserts the error code, and returns the message.
    fn refused(self, code: &str) -> String;
}

impl<T: Debug> Refused for Result<T> {
    #[track_caller]
    fn refused(self, code: &str) -> String {
        match self {
            Err(Refusal::Code(actual, message)) if actual == code => message,
            other => panic!("expected {code}, got {other:?}"),
        }
    }
}

impl Refused for Refusal {
    #[track_caller]
    fn refused(self, code: &str) -> String {
        Err::<(), _>(self).refused(code)
    }
}
