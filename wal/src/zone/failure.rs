//! Errors of object stores, by remedy.

use millrace_api::printable::without_userinfo;
use object_store::{Error, RetryError};

use super::StoreError;

/// What servers say when a request was signed at another time than theirs: S3, AWS's token service, Azure, Google. Only
/// S3 has a code for it.
const OTHER_TIME: [&str; 6] = [
    "<Code>RequestTimeTooSkewed</Code>",
    "Signature expired",
    "Signature not yet current",
    "Request date header too old",
    "Request date header is in the future",
    "in a reasonable timeframe",
];
/// What AWS and Azure say of credentials that were good. Google says no more than that they are not.
const EXPIRED: [&str; 3] = [
    "ExpiredToken",
    "token is expired",
    "Signature not valid in the specified time frame",
];
/// The codes for a missing bucket, which is no answer about an object in it.
const NO_BUCKET: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];
/// The codes for an upload in parts that is over: S3 and Google, Azure.
const NO_UPLOAD: [&str; 2] = ["NoSuchUpload", "InvalidBlockList"];
/// The codes of MinIO and Ceph for a lack of room. They must match exactly, because a full backup target is pruned harder.
const FULL: [&str; 3] = [
    "XMinioStorageFull",
    "XMinioAdminBucketQuotaExceeded",
    "QuotaExceeded",
];
/// How a delete in a batch is denied on Azure: for lack of permission, or by a retention policy or a legal hold. The
/// client library has these only as text.
const DELETE_DENIED: [&str; 2] = ["(code: 403)", "blob is immutable"];
/// The codes for a kind of request that a store does not take.
const UNSUPPORTED: [&str; 2] = ["InvalidRequest", "InvalidArgument"];
/// S3's codes for a request in another region than the bucket's.
const OTHER_REGION: [&str; 2] = [
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
];
/// The client library's text for S3's redirect to another region. It gives neither the status nor the body.
const REDIRECTED: &str = "incorrectly configured region";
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

/// The response with which a server refused a request.
#[derive(Clone, Copy)]
struct Refusal<'a> {
    status: u16,
    body: &'a str,
}

impl<'a> Refusal<'a> {
    /// `None` if the request failed without a response, as with a TLS error.
    fn of(error: &'a Error) -> Option<Self> {
        let failed = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>())?;
        Some(Self {
            status: failed.status()?.as_u16(),
            body: failed.body().unwrap_or_default(),
        })
    }

    fn is_full(self) -> bool {
        let is_full = |code| self.status == 507 || FULL.contains(&code);
        error_code(self.body).is_some_and(is_full) && !matches!(self.status, 429 | 502 | 503)
    }
}

fn status(error: &Error) -> Option<u16> {
    Refusal::of(error).map(|refusal| refusal.status)
}

fn has_code(error: &Error, codes: &[&str]) -> bool {
    let code = Refusal::of(error).and_then(|refusal| error_code(refusal.body));
    code.is_some_and(|code| codes.contains(&code))
}

/// Classifies an error by the status and code of the response, and by its wording where there is no code.
pub(super) fn explain(error: &Error) -> StoreError {
    // It quotes the request's URL, which has the password of an endpoint.
    let message = without_userinfo(&with_causes(error));
    let refusal = Refusal::of(error);
    let text = refusal.map_or(message.as_str(), |refusal| refusal.body);
    let says = |what: &[&str]| what.iter().any(|what| text.contains(what));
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
    if refusal.is_some_and(Refusal::is_full) {
        return StoreError::Full(message);
    }
    if says(&DELETE_DENIED) {
        return StoreError::Denied(message);
    }
    if has_code(error, &NO_BUCKET) {
        return no_bucket(error);
    }
    if has_code(error, &OTHER_REGION) || says(&[REDIRECTED]) {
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
        // The library does not classify the errors of batches and credential services.
        _ if matches!(status(error), Some(401 | 403)) => StoreError::Denied(message),
        _ if status(error) == Some(501) => StoreError::Invalid(format!(
            "the store does not support a request that Millrace requires, possibly a conditional write: \
             see docs/operate/stores.md ({message})"
        )),
        _ => StoreError::Retry(message),
    }
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(error), |&cause| cause.source())
}

/// The error's text, and that of each cause which it does not quote. Why a connection failed is only in the causes.
fn with_causes(error: &Error) -> String {
    let mut message = error.to_string();
    for cause in causes(error).map(ToString::to_string) {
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
    matches!(error, Error::NotFound { .. }) && !has_code(error, &NO_BUCKET)
}

/// Whether an upload in parts is over. An earlier request may have completed it whose answer was lost.
pub(super) fn is_upload_gone(error: &Error) -> bool {
    has_code(error, &NO_UPLOAD)
}

/// Whether the same request would be rejected again.
pub(super) fn is_rejected(error: &Error) -> bool {
    matches!(error, Error::NotFound { .. })
        || !explain(error).retryable()
        || has_code(error, &UNSUPPORTED)
        || status(error) == Some(405)
}

/// The body of a 400 response.
pub(super) fn bad_request(error: &Error) -> Option<&str> {
    let refusal = Refusal::of(error)?;
    (refusal.status == 400).then_some(refusal.body)
}

/// The status and code with which a store declines a kind of request that it does not know or does not permit. `None` for
/// any failure that may pass.
pub(super) fn declined(error: &Error) -> Option<String> {
    let Refusal { status, body } = Refusal::of(error)?;
    let may_pass = OTHER_TIME.iter().chain(&EXPIRED).any(|sign| body.contains(sign));
    if may_pass || !matches!(status, 400 | 403 | 404 | 405 | 501) {
        return None;
    }
    Some(error_code(body).map_or_else(|| status.to_string(), |code| format!("{status} {code}")))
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
        let error = Error::Generic {
            store: "S3",
            source: "PUT http://user:HIDDEN@localhost:9/key failed".into(),
        };
        for said in [explain(&error), no_bucket(&error)].map(|error| error.to_string()) {
            assert!(
                said.contains("http://localhost:9/key") && !said.contains("HIDDEN"),
                "{said}"
            );
        }
    }
}
