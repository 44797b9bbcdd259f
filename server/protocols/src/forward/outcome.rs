//! Decides what a client is told when its forwarded request fails on the way: that nothing was applied, or that the
//! outcome is unknown.

use h2::Reason;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use millrace_server_service::clusters::ANSWER;

use super::Target;
use crate::class::Kind;

/// On the refusal of a node that the forwarder should not have reached, so that it connects again.
pub(super) const MISDIRECTED: HeaderName = HeaderName::from_static("millrace-misdirected");
const OVERLOADED: HeaderName = HeaderName::from_static("millrace-overloaded");

/// Tells a forwarding cluster that no handler has seen its request. Without a body, it holds no memory while it waits
/// for the client's window.
pub(crate) fn overloaded() -> Response<()> {
    let response = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE);
    response
        .header(ANSWER.0, ANSWER.1)
        .header(OVERLOADED, "true")
        .body(())
        .expect("it is valid")
}

pub(crate) fn misdirected<B>(mut refusal: Response<B>) -> Response<B> {
    refusal
        .headers_mut()
        .insert(MISDIRECTED, HeaderValue::from_static("true"));
    refusal
}

pub(crate) fn is_overloaded<B>(response: &Response<B>) -> bool {
    response.status() == StatusCode::SERVICE_UNAVAILABLE && response.headers().contains_key(OVERLOADED)
}

/// Whether a request that failed with this error, before its response began, cannot have been applied.
///
/// A graceful GOAWAY fails only the streams after the last one that the server took. `REFUSED_STREAM` proves nothing,
/// because a proxy may send it after it has passed the request on.
pub(super) fn proves_not_applied(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote() && error.reason() == Some(Reason::NO_ERROR)
}

/// The code for a request that was never sent.
pub(super) fn unsent_code(target: &Target) -> ErrorCode {
    match target {
        Target::Basin(_) => ErrorCode::HotServer,
        Target::Home | Target::Anywhere => ErrorCode::Unavailable,
    }
}

/// The error for a request that the other cluster may have received.
pub(super) fn interrupted(kind: Kind, target: &Target, why: &str) -> ServiceError {
    let code = match target {
        _ if kind.is_repeatable() => return ServiceError::new(ErrorCode::Unavailable, why),
        _ if planted(Bug::ForwardedNotApplied) => ErrorCode::HotServer,
        Target::Basin(_) => ErrorCode::Other,
        Target::Home | Target::Anywhere => ErrorCode::Unavailable,
    };
    ServiceError::new(code, format!("{why}; the request may have been applied"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_graceful_goaway_that_excludes_a_request_proves_that_it_was_not_applied() {
        for (what, error, is_not_applied) in millrace_testkit::http2::failures().await {
            assert_eq!(proves_not_applied(&error), is_not_applied, "{what}: {error}");
        }
    }

    #[test]
    fn an_interrupted_request_is_in_doubt_wherever_it_went() {
        for target in [
            Target::Basin("some-basin".parse().unwrap()),
            Target::Home,
            Target::Anywhere,
        ] {
            assert!(unsent_code(&target).retryable());
            for kind in [Kind::Read, Kind::AppendSession, Kind::Other] {
                let error = interrupted(kind, &target, "lost");
                assert!(
                    error.may_have_happened() && error.code().unwrap().retryable(),
                    "{error}"
                );
            }
        }
    }

    #[test]
    fn a_proxys_error_is_not_taken_for_an_overloaded_cluster() {
        let of_proxy = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE);
        assert!(is_overloaded(&overloaded()) && !is_overloaded(&of_proxy.body(()).unwrap()));
    }
}
