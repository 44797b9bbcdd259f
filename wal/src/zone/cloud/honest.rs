//! Finds errors in answers that claim success. S3 may have sent `200 OK` before it fails, and then describes the error
//! in the body. A listing with such a body would pass for an empty one.

use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};

/// In the query of every listing.
const LISTING: &str = "list-type=2";
/// The name of the element that a listing is.
const LISTED: &[u8] = b"ListBucketResult";

/// A client that looks at listings before they are believed.
#[derive(Debug)]
pub(super) struct Honest(pub HttpClient);

#[async_trait]
impl HttpService for Honest {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default();
        let is_listing = request.method() == Method::GET && query.contains(LISTING);
        let answer = self.0.execute(request).await?;
        if !is_listing || answer.status() != StatusCode::OK {
            return Ok(answer);
        }
        let (mut head, body) = answer.into_parts();
        let body: Bytes = body.collect().await?.to_bytes();
        if !body.windows(LISTED.len()).any(|part| part == LISTED) {
            // The client asks again after an answer like this.
            head.status = StatusCode::INTERNAL_SERVER_ERROR;
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
