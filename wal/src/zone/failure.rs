//! Errors of object stores, by remedy.

use std::error::Error as _;

use millrace_api::printable::without_userinfo;
use object_store::Error;

use super::StoreError;

/// What servers say when a request was signed at another time than theirs: S3, AWS's token service, Azure, Google.
const OTHER_TIME: [&str; 6] = [
    "RequestTimeTooSkewed",
    "Signature expired",
    "Signature not yet current",
    "Request date header too old",
    "Request date header is in the future",
    "in a reasonable timeframe",
];
/// What S3 and Azure say of credentials that were good. Google says no more than that they are not.
const EXPIRED: [&str; 3] = [
    "ExpiredToken",
    "token is expired",
    "Signature not valid in the specified time frame",
];
/// What they say when there is no such bucket, which is no answer about an object in it.
const NO_BUCKET: [&str; 3] = [
    "NoSuchBucket",
    "ContainerNotFound",
    "The specified bucket does not exist",
];
/// What they say of an upload in parts that is over: S3 and Google, Azure.
const NO_UPLOAD: [&str; 2] = ["NoSuchUpload", "InvalidBlockList"];
/// The codes of MinIO and Ceph for a lack of room. They must match exactly, because a full backup target is pruned harder.
const FULL: [&str; 3] = [
    "XMinioStorageFull",
    "XMinioAdminBucketQuotaExceeded",
    "QuotaExceeded",
];
/// How a delete in a batch is denied on Azure: for lack of permission, or by a retention policy or a legal hold.
const DELETE_DENIED: [&str; 2] = ["(code: 403)", "blob is immutable"];
/// What stores say of a kind of request that they do not take.
const UNSUPPORTED: [&str; 3] = ["InvalidRequest", "InvalidArgument", "405 Method Not Allowed"];
/// What S3 says when it was asked in another region than the bucket's.
const OTHER_REGION: [&str; 4] = [
    "incorrectly configured region",
    "PermanentRedirect",
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
];
/// What the TLS library says of a certificate that a correct clock or a renewal makes valid.
const OUT_OF_DATE: [&str; 4] = [
    "certificate expired",
    "certificate not valid yet",
    "certificate: Expired",
    "certificate: NotValidYet",
];
/// What the client or a server says of a wrong setup, and the remedy. The first match counts.
const MISCONFIGURED: [(&[&str], &str); 7] = [
    (
        &["certificate not valid for name", "certificate: NotValidForName"],
        "the store's TLS certificate is for another host: use a host that it names in the endpoint",
    ),
    (
        &["invalid peer certificate"],
        "the store's TLS certificate is not trusted: set SSL_CERT_FILE, or AWS_CA_BUNDLE for S3, to a PEM \
         file with the CA that signed it",
    ),
    (
        &["corrupt message of type InvalidContentType"],
        "the endpoint does not speak TLS: use http://, or the store's TLS port",
    ),
    (
        &["peer is incompatible", "fatal alert: ProtocolVersion"],
        "the store's TLS version or cipher suites are not supported: enable TLS 1.2 or 1.3 on it",
    ),
    (
        &[
            "HTTP request to an HTTPS server",
            "plain HTTP request was sent to HTTPS port",
        ],
        "the endpoint requires TLS: use https://",
    ),
    (
        &["URL scheme is not allowed"],
        "a request would be sent without TLS: use https:// for the store and its credential service",
    ),
    (
        &["InvalidBucketName", "must be made to API port"],
        "the server rejects the bucket name or the port: check the store's URL and endpoint",
    ),
];
/// What stands before the status of an answer in the client library's text.
const STATUS: &str = "status code: ";

/// The library keeps its types to itself, so that what a server said is found in the text of an error alone.
pub(super) fn explain(error: &Error) -> StoreError {
    // It quotes the request's URL, which has the password of an endpoint.
    let message = without_userinfo(&with_causes(error));
    let says = |what: &[&str]| what.iter().any(|what| message.contains(what));
    if says(&OTHER_TIME) {
        // Not for good: the clock may be set at any time.
        return StoreError::Retry(format!(
            "requests are rejected because this machine's clock is off by more than the allowed 15 \
             minutes: set the clock ({message})"
        ));
    }
    if says(&EXPIRED) {
        // A machine renews its own.
        return StoreError::Retry(format!(
            "the credentials have expired: replace them unless they renew automatically ({message})"
        ));
    }
    let is_full = |code| status(&message) == Some(507) || FULL.contains(&code);
    if error_code(&message).is_some_and(is_full) && !matches!(status(&message), Some(429 | 502 | 503)) {
        return StoreError::Full(message);
    }
    if says(&DELETE_DENIED) {
        return StoreError::Denied(message);
    }
    if says(&NO_BUCKET) {
        return no_bucket(error);
    }
    if says(&OTHER_REGION) {
        return StoreError::Invalid(format!(
            "the bucket is in another region: set its region with region= in the URL, or in AWS_REGION \
             ({message})"
        ));
    }
    if !says(&OUT_OF_DATE)
        && let Some((_, remedy)) = MISCONFIGURED.iter().find(|(signs, _)| says(signs))
    {
        return StoreError::Misconfigured(format!("{remedy} ({message})"));
    }
    match error {
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => StoreError::Denied(message),
        Error::InvalidPath { .. }
        | Error::NotSupported { .. }
        | Error::NotImplemented { .. }
        | Error::UnknownConfigurationKey { .. } => StoreError::Invalid(message),
        // The library does not classify the errors of listings and batches.
        _ if matches!(status(&message), Some(401 | 403)) => StoreError::Denied(message),
        _ if status(&message) == Some(501) => StoreError::Invalid(format!(
            "the store does not support a request that Millrace requires, possibly a conditional write: \
             see docs/operate/stores.md ({message})"
        )),
        _ => StoreError::Retry(message),
    }
}

/// The error's text, and that of each cause which it does not quote. Why a connection failed is only in the causes.
fn with_causes(error: &Error) -> String {
    let mut message = error.to_string();
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    for cause in causes.map(ToString::to_string) {
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

/// What it means that a store has not found where to put an object.
pub(super) fn no_bucket(error: &Error) -> StoreError {
    let error = without_userinfo(&error.to_string());
    StoreError::Invalid(format!("the bucket does not exist: create it ({error})"))
}

/// Whether an error says that there is no object under a key. That the bucket is missing says nothing of the kind: a
/// reader must not take acknowledged records for absent.
pub(super) fn is_absent(error: &Error) -> bool {
    let names_bucket = |text: String| NO_BUCKET.iter().any(|what| text.contains(what));
    matches!(error, Error::NotFound { .. }) && !names_bucket(error.to_string())
}

/// Whether an upload in parts is over. An earlier request may have completed it whose answer was lost.
pub(super) fn is_upload_gone(error: &Error) -> bool {
    let message = error.to_string();
    NO_UPLOAD.iter().any(|what| message.contains(what))
}

/// Whether the same request would be rejected again.
pub(super) fn is_rejected(error: &Error) -> bool {
    let message = error.to_string();
    matches!(error, Error::NotFound { .. })
        || !explain(error).retryable()
        || UNSUPPORTED.iter().any(|what| message.contains(what))
}

/// Whether a conditional create has met an object, or another create that may still fail.
pub(super) fn is_conflict(error: &Error) -> bool {
    matches!(
        error,
        Error::AlreadyExists { .. } | Error::Precondition { .. } | Error::NotModified { .. }
    )
}

/// The code in a store's XML error.
pub(super) fn error_code(body: &str) -> Option<&str> {
    Some(body.split_once("<Code>")?.1.split_once("</Code>")?.0)
}

fn status(message: &str) -> Option<u16> {
    let (_, status) = message.split_once(STATUS)?;
    status.get(..3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use rustls::CertificateError;
    use rustls::pki_types::UnixTime;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("error sending request")]
    struct Sending(#[source] std::io::Error);

    fn explained(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StoreError {
        explain(&Error::Generic {
            store: "S3",
            source: Box::new(Sending(std::io::Error::other(cause))),
        })
    }

    #[test]
    fn a_wrong_certificate_is_a_misconfiguration_with_a_remedy() {
        for (cause, remedy) in [
            (CertificateError::UnknownIssuer, "AWS_CA_BUNDLE"),
            (CertificateError::BadSignature, "SSL_CERT_FILE"),
            (CertificateError::NotValidForName, "another host"),
        ] {
            let error = explained(rustls::Error::InvalidCertificate(cause));
            assert!(error.is_misconfigured() && error.retryable(), "{error}");
            assert!(error.to_string().contains(remedy), "{error}");
        }
    }

    #[test]
    fn what_may_pass_is_waited_for_and_names_its_cause() {
        let at = |secs| UnixTime::since_unix_epoch(std::time::Duration::from_secs(secs));
        let expired = CertificateError::ExpiredContext {
            time: at(2),
            not_after: at(1),
        };
        let early = CertificateError::NotValidYetContext {
            time: at(1),
            not_before: at(2),
        };
        let dates = [
            expired,
            early,
            CertificateError::Expired,
            CertificateError::NotValidYet,
        ];
        let dates = dates.map(|cause| rustls::Error::InvalidCertificate(cause).to_string());
        let others = ["dns error", "Connection refused", "tls handshake eof"].map(String::from);
        for cause in dates.into_iter().chain(others) {
            let error = explained(cause.clone());
            assert!(error.retryable() && !error.is_misconfigured(), "{error}");
            assert!(error.to_string().contains(&cause), "{error}");
        }
    }

    #[test]
    fn the_password_of_an_endpoint_is_not_quoted() {
        for answer in ["connection refused", "NoSuchBucket"] {
            let error = Error::Generic {
                store: "S3",
                source: format!("PUT http://user:HIDDEN@localhost:9/key: {answer}").into(),
            };
            let said = explain(&error).to_string();
            assert!(
                said.contains("http://localhost:9/key") && !said.contains("HIDDEN"),
                "{said}"
            );
        }
    }
}
