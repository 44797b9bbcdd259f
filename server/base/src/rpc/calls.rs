//! Calls to other nodes whose messages are already framed, so that they are not copied.

use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use super::messages::Messages;

/// A call of a method. `method` is a whole address, whose host has no meaning.
pub fn request(method: &'static str, messages: Body) -> Request<Body> {
    let mut request = Request::new(messages);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(method);
    *request.version_mut() = Version::HTTP_2;
    let headers = request.headers_mut();
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers.insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    request
}

/// The messages of the answer, or the reason why there are none.
pub fn answers<M: Message + Default>(response: Response<Body>) -> Result<Messages<Body, M>, Status> {
    // A status before the first message is a refusal.
    match Status::from_header_map(response.headers()) {
        Some(refused) => Err(refused),
        None if response.status() != StatusCode::OK => Err(Status::unavailable(format!(
            "the node responded with HTTP status {}",
            response.status()
        ))),
        None => Ok(Messages::new(response.into_body())),
    }
}
