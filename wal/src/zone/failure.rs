//! Errors of object stores, by remedy.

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
/// What S3 says when it was asked in another region than the bucket's.
const OTHER_REGION: [&str; 4] = [
    "incorrectly configured region",
    "PermanentRedirect",
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
];
/// What stands before the status of an answer in the client library's text.
const STATUS: &str = "status code: ";

/// The library keeps its types to itself, so that what a server said is found in the text of an error alone.
pub(super) fn explain(error: &Error) -> StoreError {
    let message = error.to_string();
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
    if says(&NO_BUCKET) {
        return no_bucket(error);
    }
    if says(&OTHER_REGION) {
        return StoreError::Invalid(format!(
            "the bucket is in another region: set its region with region= in the URL, or in AWS_REGION \
             ({message})"
        ));
    }
    match error {
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => StoreError::Denied(message),
        Error::InvalidPath { .. }
        | Error::NotSupported { .. }
        | Error::NotImplemented { .. }
        | Error::UnknownConfigurationKey { .. } => StoreError::Invalid(message),
        _ if status(&message) == Some(501) => StoreError::Invalid(format!(
            "the store does not support a request that Millrace requires, possibly a conditional write: \
             see docs/operate/stores.md ({message})"
        )),
        _ => StoreError::Retry(message),
    }
}

/// What it means that a store has not found where to put an object.
pub(super) fn no_bucket(error: &Error) -> StoreError {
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

fn status(message: &str) -> Option<u16> {
    let (_, status) = message.split_once(STATUS)?;
    status.get(..3)?.parse().ok()
}
