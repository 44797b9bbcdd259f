//! The rule for which failed requests may be sent again.
//!
//! Below this rule, `reqwest` at once repeats the requests that [`transport_policy`] allows.

use std::error::Error as StdError;
use std::iter::successors;

use h2::Reason;
use millrace_api::error::ErrorCode;
use millrace_api::json::ConditionFailed;
use reqwest::{Method, retry};

use crate::{Error, Side};

/// After which temporary errors a request is sent again. No request is sent again after a permanent one.
#[derive(Debug, Clone, Copy)]
pub enum Resend {
    /// After all of them. For reads, and for changes whose conditions make a duplicate harmless.
    Idempotent,
    /// For the same requests at the start of a command, when an unreachable server probably means a wrong URL.
    IfAnswered,
    /// For all other changes. Even a deletion is not idempotent: the name may have a new stream by then.
    IfNotApplied,
}

impl Resend {
    pub fn allows(self, error: &Error) -> bool {
        error.is_temporary()
            && match self {
                Self::Idempotent => true,
                Self::IfAnswered => error.status().is_some(),
                Self::IfNotApplied => error.is_not_applied(),
            }
    }
}

impl Error {
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Temporary(_) | Self::Certificate(_))
            || matches!(self.status(), Some(408 | 429 | 499 | 500 | 502..=599))
            || self.has_code(ErrorCode::TransactionConflict)
            // The name becomes free again.
            || (self.is_from(Side::Target) && self.is_being_deleted() && !self.is_held_by_forks())
    }

    /// Whether the server promises that the request had no effect. A proxy's error page promises nothing, unless it
    /// refuses the body as too large.
    pub fn is_not_applied(&self) -> bool {
        matches!(self.status(), Some(ConditionFailed::STATUS | 413))
            || matches!(self, Self::Refused(it) if it.code().is_some_and(|code| !code.may_have_happened()))
    }
}

/// Replaces the default of `reqwest`, which also repeats a change after `REFUSED_STREAM`.
pub(crate) fn transport_policy() -> retry::Builder {
    struct AnyHost;
    impl PartialEq<&str> for AnyHost {
        fn eq(&self, _: &&str) -> bool {
            true
        }
    }
    retry::for_host(AnyHost).no_budget().classify_fn(|attempt| {
        let first: Option<&(dyn StdError + 'static)> = attempt.error();
        let cause = successors(first, |&error| error.source()).find_map(|it| it.downcast_ref());
        if cause.is_some_and(|error| may_repeat_at_once(attempt.method(), error)) {
            attempt.retryable()
        } else {
            attempt.success()
        }
    })
}

/// A graceful GOAWAY proves that the request was not applied. A proxy may send `REFUSED_STREAM` after passing it on.
fn may_repeat_at_once(method: &Method, error: &h2::Error) -> bool {
    error.is_remote()
        && match error.reason() {
            Some(Reason::NO_ERROR) => error.is_go_away(),
            Some(Reason::REFUSED_STREAM) => method.is_safe(),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: [bool; 3] = [false, false, false];
    const UNANSWERED: [bool; 3] = [true, false, false];
    const IN_DOUBT: [bool; 3] = [true, true, false];
    const ALWAYS: [bool; 3] = [true, true, true];

    fn resent(error: &Error) -> [bool; 3] {
        [Resend::Idempotent, Resend::IfAnswered, Resend::IfNotApplied].map(|it| it.allows(error))
    }

    fn refused(side: Side, status: u16, code: &str, message: &str) -> Error {
        let body = format!(r#"{{"code":"{code}","message":"{message}"}}"#);
        Error::refused(side, status, body.into())
    }

    #[test]
    fn only_temporary_codes_are_resent_and_changes_only_if_not_applied() {
        use ErrorCode::*;
        for side in [Side::Source, Side::Target, Side::Server] {
            for &code in ErrorCode::ALL {
                let expected = match code {
                    HotServer | RateLimited | ServerDraining | TransactionConflict => ALWAYS,
                    BasinDeletionPending | StreamDeletionPending if side == Side::Target => ALWAYS,
                    ClientHangup | Other | RequestTimeout | Storage | Unavailable | UpstreamTimeout => {
                        IN_DOUBT
                    }
                    _ => NEVER,
                };
                let error = refused(side, code.status(), code.as_str(), "");
                assert_eq!(resent(&error), expected, "{error}");
                assert!(error.is_temporary() || !code.retryable(), "{error}");
            }
        }
    }

    #[test]
    fn no_other_error_lets_a_change_be_resent() {
        let page = |status| Error::refused(Side::Server, status, "<h1>Error</h1>".into());
        let forked = refused(Side::Target, 409, "stream_deletion_pending", "it has forks");
        for (error, expected, is_not_applied) in [
            (Error::Temporary(String::new()), UNANSWERED, false),
            (Error::Certificate(String::new()), UNANSWERED, false),
            (Error::Permanent(String::new()), NEVER, false),
            (Error::Deleted, NEVER, false),
            (Error::OtherSource, NEVER, false),
            (refused(Side::Server, 503, "new_code", ""), IN_DOUBT, false),
            (forked, NEVER, true),
            (page(404), NEVER, false),
            (page(412), NEVER, true),
            (page(413), NEVER, true),
            (page(429), IN_DOUBT, false),
            (page(501), NEVER, false),
            (page(502), IN_DOUBT, false),
        ] {
            assert_eq!(resent(&error), expected, "{error:?}");
            assert_eq!(error.is_not_applied(), is_not_applied, "{error:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_transport_repeats_a_change_only_if_it_was_not_applied() {
        for (what, error, is_not_applied) in millrace_testkit::http2::failures().await {
            assert_eq!(
                may_repeat_at_once(&Method::DELETE, &error),
                is_not_applied,
                "{what}"
            );
        }
    }

    #[tokio::test]
    async fn a_refused_stream_is_repeated_only_for_a_read() {
        #[allow(clippy::disallowed_methods, reason = "the network of the test, on loopback")]
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (seen, mut methods) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            let socket = listener.accept().await.unwrap().0;
            let mut connection = h2::server::handshake(socket).await.unwrap();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                seen.send(request.method().clone()).unwrap();
                respond.send_reset(Reason::REFUSED_STREAM);
            }
        });
        let client = crate::Settings::server(&url)
            .client(|it| it.no_proxy().http2_prior_knowledge())
            .unwrap();
        for (method, expected) in [(Method::GET, 3), (Method::DELETE, 1)] {
            client.request(method.clone(), &url).send().await.unwrap_err();
            let attempts = std::iter::from_fn(|| methods.try_recv().ok()).count();
            assert_eq!(attempts, expected, "{method}");
        }
    }
}
