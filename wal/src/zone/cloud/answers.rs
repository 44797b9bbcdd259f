//! Tells a store's answers from those of a proxy, a firewall or a login page in front of it.
//!
//! | Answer | Counts only with |
//! |---|---|
//! | 404 | The store's code for a missing key, bucket or upload |
//! | 401, 403 | Any error code of a store |
//! | Success of a read | An ETag or a modification time. If its type is HTML, a second read must show that this was a guess |
//! | Success of a ranged read | As many bytes as its `Content-Range` names |
//! | Success of a write or delete | An empty body. The client library also requires the ETag of a write |
//! | Success of a listing | A listing in the body, with a continuation token if it is truncated |
//!
//! Everything else here becomes a 502, which is retried and proves nothing. Answers to `HEAD` have no body, so their
//! rejections pass, and the caller confirms them with a `GET`.

use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::select;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, LAST_MODIFIED, RANGE};
use http::response::Parts;
use http::{HeaderValue, Method, StatusCode};
use millrace_api::bug::{Bug, planted};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use tokio::time::{sleep, timeout};

use super::checksum::Api;
use super::leftovers::BucketRequest;
use crate::zone::failure::error_code;

/// Time for one request of a listing. Some stores need a minute.
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// A listing is sent a second time after this, so that a dead connection does not cost the whole timeout.
const LIST_HEDGE_AFTER: Duration = Duration::from_secs(5);
const NOT_FOUND_CODES: [&str; 5] = [
    "NoSuchKey",
    "BlobNotFound",
    "NoSuchBucket",
    "ContainerNotFound",
    "NoSuchUpload",
];
/// Characters of a foreign answer that an error quotes.
const QUOTED_MAX: usize = 200;

/// A client that passes on only what the store itself has said.
#[derive(Debug)]
pub(super) struct CheckedAnswers(pub HttpClient, pub Api);

#[async_trait]
impl HttpService for CheckedAnswers {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(to_bucket) = request.extensions().get::<BucketRequest>().cloned() {
            return to_bucket.send(request, &self.0, &self.1).await;
        }
        let query = request.uri().query().unwrap_or_default();
        // `session` fetches the credentials of a directory bucket.
        if query == "session" {
            return self.0.execute(request).await;
        }
        if query
            .split('&')
            .any(|pair| matches!(pair, "list-type=2" | "comp=list"))
        {
            return self.list(request).await;
        }
        let answer = self.0.execute(request.clone()).await?;
        match *request.method() {
            Method::GET | Method::HEAD if answer.status().is_success() => {
                let (head, body) = answer.into_parts();
                Ok(if !is_whole_range(&head) {
                    foreign(head, "its length differs from its Content-Range")
                } else if self.is_object(request, &head).await? {
                    HttpResponse::from_parts(head, body)
                } else {
                    foreign(head, "not an object")
                })
            }
            Method::HEAD => Ok(answer),
            Method::PUT | Method::DELETE => check(answer, |body| body.trim().is_empty()).await,
            // The client library parses these.
            _ => check(answer, |_| true).await,
        }
    }
}

impl CheckedAnswers {
    /// Whether a successful answer to `read` has the bytes of an object.
    ///
    /// If an object was stored without a type, a proxy may guess one from the first bytes of each answer, and a range
    /// can begin in a record of HTML. A static page has an ETag and serves ranges too. But a single byte is never guessed
    /// to be HTML, whereas a page keeps its type or, if that is a guess too, begins like HTML. No stored format does.
    async fn is_object(&self, mut read: HttpRequest, head: &Parts) -> Result<bool, HttpError> {
        if !head.headers.contains_key(ETAG) && !head.headers.contains_key(LAST_MODIFIED) {
            return Ok(false);
        }
        if !is_html(head) {
            return Ok(true);
        }
        *read.method_mut() = Method::GET;
        read.headers_mut()
            .insert(RANGE, HeaderValue::from_static("bytes=0-0"));
        let signed = self.1.sign_again(&mut read).await;
        signed.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        let (first_byte, body) = self.0.execute(read).await?.into_parts();
        if !first_byte.status.is_success() || is_html(&first_byte) || identity(&first_byte) != identity(head)
        {
            return Ok(false);
        }
        Ok(matches!(body.bytes().await?[..], [byte] if byte != b'<' && !byte.is_ascii_whitespace()))
    }

    async fn list(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let send =
            |request: HttpRequest| async move { check(self.0.execute(request).await?, is_listing).await };
        let first = pin!(send(request.clone()));
        let second = pin!(async move {
            sleep(LIST_HEDGE_AFTER).await;
            match send(request).await {
                // The store is reachable, so the first request may yet succeed.
                Ok(answer) if !answer.status().is_success() => std::future::pending().await,
                answer => answer,
            }
        });
        let answer = timeout(LIST_TIMEOUT, select(first, second)).await;
        answer
            .map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))?
            .factor_first()
            .0
    }
}

/// Whether the body of a 404 shows that the store sent it.
pub fn is_not_found_from_store(body: &str) -> bool {
    error_code(body).is_some_and(|code| NOT_FOUND_CODES.contains(&code))
        || planted(Bug::ForeignNotFoundTrusted)
}

async fn check(answer: HttpResponse, is_success: fn(&str) -> bool) -> Result<HttpResponse, HttpError> {
    let (head, body) = answer.into_parts();
    let body = body.bytes().await?;
    let text = String::from_utf8_lossy(&body);
    let is_from_store = match head.status.as_u16() {
        200..300 => is_success(&text),
        404 => is_not_found_from_store(&text),
        401 | 403 => error_code(&text).is_some(),
        _ => true,
    };
    Ok(if is_from_store {
        HttpResponse::from_parts(head, body.clone().into())
    } else {
        foreign(head, &text)
    })
}

/// The client library compares `Content-Range` with the request, and the HTTP client the body with `Content-Length`.
/// Neither compares the two headers.
fn is_whole_range(head: &Parts) -> bool {
    let header = |name| head.headers.get(name)?.to_str().ok();
    let lengths = || {
        let (range, _) = header(CONTENT_RANGE)?
            .trim()
            .strip_prefix("bytes ")?
            .split_once('/')?;
        let (first, last) = range.split_once('-')?;
        let end = last.parse::<u64>().ok()?.checked_add(1)?;
        let sent: u64 = header(CONTENT_LENGTH)?.parse().ok()?;
        Some((end.checked_sub(first.parse().ok()?)?, sent))
    };
    head.status != StatusCode::PARTIAL_CONTENT || lengths().is_none_or(|(named, sent)| named == sent)
}

fn is_html(head: &Parts) -> bool {
    let kind = head.headers.get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"))
}

/// The ETag, modification time and full length of the object that was read.
fn identity(head: &Parts) -> [Option<&str>; 3] {
    let header = |name| head.headers.get(name)?.to_str().ok();
    let total = header(CONTENT_RANGE).and_then(|range| range.rsplit('/').next());
    [
        header(ETAG),
        header(LAST_MODIFIED),
        total.or(header(CONTENT_LENGTH)),
    ]
}

/// S3 may send `200 OK` before it fails. A server that knows only the first version of the listing API sends no token,
/// so that its first page would pass for all keys.
fn is_listing(body: &str) -> bool {
    let has_token = body
        .split_once("<NextContinuationToken>")
        .is_some_and(|(_, rest)| !rest.starts_with('<'));
    (body.contains("ListBucketResult") || body.contains("EnumerationResults"))
        && (has_token || !body.contains("<IsTruncated>true"))
}

fn foreign(mut head: Parts, body: &str) -> HttpResponse {
    let quoted: String = body.trim().chars().take(QUOTED_MAX).collect();
    let why = format!(
        "unexpected response, possibly from a proxy or a wrong endpoint ({}, {quoted:?})",
        head.status
    );
    head.status = StatusCode::BAD_GATEWAY;
    HttpResponse::from_parts(head, why.into())
}
