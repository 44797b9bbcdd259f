//! Why a data command fails, and its exit code.

use std::fmt::Display;

use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::json::{self, ConditionFailed};
use millrace_http_client::{Error, Refusal};

pub type Result<T, E = Failure> = std::result::Result<T, E>;

const TOO_LARGE: u16 = 413;

/// Scripts depend on these numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The reader of standard output, such as `head`, has read enough.
    OutputClosed = 0,
    Other = 1,
    Invalid = 2,
    NotFound = 3,
    Conflict = 4,
    Denied = 5,
    Unavailable = 6,
    /// Records were sent, and may or may not be stored.
    InDoubt = 7,
    Interrupted = 130,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub exit: Exit,
    /// Set if the message is a server's error.
    pub code: Option<ErrorCode>,
    message: String,
}

impl Exit {
    pub fn because(self, why: impl Display) -> Failure {
        Failure {
            exit: self,
            code: None,
            message: format!("{why:#}"),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error.status() {
            _ if error.is_not_found() || error.is_being_deleted() || matches!(error, Error::Deleted) => {
                Exit::NotFound
            }
            _ if error.is_temporary() => Exit::Unavailable,
            _ if error.has_reason(ErrorReason::StreamClosed) => Exit::Conflict,
            _ if error.has_code(ErrorCode::DecryptionFailed) => Exit::Denied,
            Some(401 | 403) => Exit::Denied,
            Some(409 | 412 | 416) => Exit::Conflict,
            Some(400 | TOO_LARGE | 422) => Exit::Invalid,
            _ => Exit::Other,
        };
        exit.because(match error {
            Error::Refused(refusal) => {
                return Self {
                    exit,
                    code: refusal.code(),
                    message: explain(&refusal),
                };
            }
            Error::Certificate(why) if why.contains("CaUsedAsEndEntity") => {
                "the server's certificate is marked as a CA; create it with OpenSSL's \
                 `-addext basicConstraints=critical,CA:FALSE`, or pass --insecure"
                    .to_owned()
            }
            Error::Certificate(why) => format!("{why}; pass its CA certificate with --tls-ca, or --insecure"),
            Error::Deleted => "the stream was deleted while the command ran".to_owned(),
            Error::Temporary(why) => {
                format!("{why}; check the URL, and that the server is running")
            }
            error => error.to_string(),
        })
    }
}

fn explain(refusal: &Refusal) -> String {
    let Some(error) = &refusal.error else {
        return match json::parse(&refusal.body) {
            Ok(ConditionFailed::SeqNumMismatch(next)) => {
                format!("sequence number mismatch: the stream's next one is {next}")
            }
            Ok(ConditionFailed::FencingTokenMismatch(token)) => {
                format!("fencing token mismatch: the stream's token is {token:?}")
            }
            Err(_) if refusal.status == TOO_LARGE => "a proxy refused the request as too large (HTTP 413); raise its limit, in nginx with `client_max_body_size 8m`".to_owned(),
            Err(_) => format!("the server answered HTTP {}", refusal.status),
        };
    };
    let remedy = match refusal.code() {
        Some(ErrorCode::Authn) => "; set a valid token in S2_ACCESS_TOKEN or --token",
        _ if refusal.has_reason(ErrorReason::EncryptionKey) => {
            "; the key is read from S2_ENCRYPTION_KEY or --encryption-key"
        }
        _ => "",
    };
    format!("{} ({}){remedy}", error.message, error.code)
}
