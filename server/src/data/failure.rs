//! Why a data command fails, its exit code, and when a request is sent again.

use std::fmt::Display;
use std::time::Duration;

use millrace_api::durable::Reason;
use millrace_api::error::ErrorCode;
use millrace_api::json::{self, ConditionFailed};
use millrace_http_client::{Error, Refusal};
use tokio::time::{Instant, sleep};

pub type Result<T> = std::result::Result<T, Failure>;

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
            _ if is_closed(&error) => Exit::Conflict,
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
                    code: code(&refusal),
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
    let remedy = match code(refusal) {
        Some(ErrorCode::Authn) => "; set a valid token in S2_ACCESS_TOKEN or --token",
        _ if error.message.contains("s2-encryption-key") => "; set the key in S2_ENCRYPTION_KEY",
        _ => "",
    };
    format!("{} ({}){remedy}", error.message, error.code)
}

fn code(refusal: &Refusal) -> Option<ErrorCode> {
    let text = &refusal.error.as_ref()?.code;
    ErrorCode::ALL.iter().copied().find(|code| code.as_str() == text)
}

/// S2's API has no code for a closed stream, only this message.
pub fn is_closed(error: &Error) -> bool {
    matches!(error, Error::Refused(Refusal { error: Some(body), .. }) if body.message == Reason::Closed.to_string())
}

/// Whether the server promises that the request had no effect. A proxy's error page promises nothing, unless it
/// refuses the body.
pub fn is_not_applied(error: &Error) -> bool {
    let Error::Refused(refusal) = error else {
        return false;
    };
    matches!(refusal.status, ConditionFailed::STATUS | TOO_LARGE)
        || code(refusal).is_some_and(|code| !code.may_have_happened())
}

tokio::task_local! {
    static NO_RETRIES: ();
}

/// Makes [`Retry::after`] return the first error, for a caller that has other work to do before it tries again.
pub async fn without_retries<T>(work: impl Future<Output = T>) -> T {
    NO_RETRIES.scope((), work).await
}

/// The pauses between attempts. Replace it with the default after any progress.
#[derive(Default)]
pub struct Retry {
    failing_since: Option<Instant>,
    has_warned: bool,
}

impl Retry {
    /// Long enough for a failover or a restart.
    const PATIENCE: Duration = Duration::from_secs(60);
    const PAUSE_MIN: Duration = Duration::from_millis(50);
    const PAUSE_MAX: Duration = Duration::from_secs(1);

    /// Waits for the next attempt, or returns the error if it is permanent or has lasted too long.
    pub async fn after(&mut self, error: Error) -> std::result::Result<(), Error> {
        if NO_RETRIES.try_with(|()| ()).is_ok()
            || self
                .failing_since
                .is_some_and(|since| since.elapsed() > Self::PATIENCE)
        {
            return Err(error);
        }
        self.forever_after(error).await
    }

    pub async fn forever_after(&mut self, error: Error) -> std::result::Result<(), Error> {
        if !error.is_temporary() {
            return Err(error);
        }
        let failing_for = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        if failing_for > Self::PAUSE_MAX && !std::mem::replace(&mut self.has_warned, true) {
            super::note(&format!("millrace: warning: {error}; retrying"));
        }
        sleep(failing_for.clamp(Self::PAUSE_MIN, Self::PAUSE_MAX)).await;
        Ok(())
    }
}

/// Repeats an idempotent request while the server answers with a temporary error. An unreachable server fails at once.
pub async fn patiently<T>(
    request: impl AsyncFn() -> std::result::Result<T, Error>,
) -> std::result::Result<T, Error> {
    retry_if(|error| error.status().is_some(), request).await
}

/// Repeats a change only if it was not applied. Even a deletion is not idempotent: the name may have a new stream by then.
pub async fn at_most_once<T>(
    request: impl AsyncFn() -> std::result::Result<T, Error>,
) -> std::result::Result<T, Error> {
    retry_if(is_not_applied, request).await
}

async fn retry_if<T>(
    is_safe: fn(&Error) -> bool,
    request: impl AsyncFn() -> std::result::Result<T, Error>,
) -> std::result::Result<T, Error> {
    let mut retry = Retry::default();
    loop {
        match request().await {
            Err(error) if is_safe(&error) => retry.after(error).await?,
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use millrace_http_client::Side;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_is_repeated_only_after_a_promise_that_it_was_not_applied() {
        for (status, body, is_repeated) in [
            (502, r#"{"code":"hot_server","message":""}"#, true),
            (503, r#"{"code":"unavailable","message":""}"#, false),
            (503, r#"{"code":"unknown_to_us","message":""}"#, false),
            (502, "<h1>Bad Gateway</h1>", false),
        ] {
            let attempts = Cell::new(0);
            let request = async || {
                attempts.update(|count| count + 1);
                Err::<(), _>(Error::refused(Side::Server, status, body.into()))
            };
            at_most_once(request).await.unwrap_err();
            assert_eq!(attempts.get() > 1, is_repeated, "{body}");
        }
    }
}
