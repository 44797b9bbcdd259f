//! Errors as HTTP responses, and as the ends of sessions.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use millrace_api::error::ErrorCode;
use millrace_api::grpc::decode_status_details;
use millrace_api::grpc::error_detail::Reason;
use millrace_api::json::{self, ConditionFailed, ErrorBody, TailResponse};
use millrace_api::{s2s, sse};
use millrace_server_base::error::{IMPORTING_MESSAGE, ServiceError};
use millrace_server_service::traffic::Code;

use super::{headers, media, reply};

/// The error of a request. The response has the API's error body, and the status of its code.
#[derive(Debug)]
pub(crate) struct Failure {
    error: ServiceError,
    /// Set where HTTP has a more exact status than the table of the API.
    status: Option<StatusCode>,
}

impl Failure {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        ServiceError::new(code, message).into()
    }

    pub fn bad_header(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::BadHeader, message)
    }

    pub fn bad_json(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::BadJson, message)
    }

    pub fn bad_path(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::BadPath, message)
    }

    pub fn bad_query(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::BadQuery, message)
    }

    pub fn with_status(self, status: StatusCode) -> Self {
        Self {
            status: Some(status),
            ..self
        }
    }

    pub fn code(&self) -> Option<ErrorCode> {
        self.error.code()
    }

    pub fn is_importing(&self) -> bool {
        self.error.is_importing()
    }

    pub fn is_temporary(&self) -> bool {
        self.error.code().is_some_and(ErrorCode::retryable)
    }

    /// The error as a server-sent event with status 200. A browser's EventSource reconnects after that, but gives up for
    /// good after an error status.
    pub fn into_event(self) -> Response {
        let mut response = reply::stream(media::EVENT_STREAM, error_event(&self.error).into());
        response.extensions_mut().insert(Code::from(&self.error));
        response
    }

    /// The response, with a further field in its body.
    pub fn with_field(self, name: &str, value: String) -> Response {
        let mut body: serde_json::Value = json::parse(&error_body(&self.error)).expect("it is JSON");
        body[name] = value.into();
        let mut response = self.into_response().map(|_| json::to_vec(&body).into());
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response
    }

    pub fn unknown_path(path: &str) -> Self {
        let mut names = ["/v1/streams/", "/v1/access-tokens/", "/v1/metrics/"]
            .into_iter()
            .filter_map(|route| path.strip_prefix(route));
        let mut failure = Self::bad_path(if names.any(|name| name.contains('/')) {
            "no such route. A slash in a name must be encoded as %2F. If it was, a proxy has decoded it: make \
             the proxy pass the path unchanged (nginx: no path in proxy_pass)"
        } else if !path.starts_with("/v1/") {
            "no such route. S2's API is served under /v1, and Durable Streams under /v1/stream or /b/BASIN/v1/stream"
        } else {
            "no such route"
        });
        failure.status = Some(StatusCode::NOT_FOUND);
        failure
    }

    pub fn unknown_method() -> Self {
        let mut failure = Self::bad_path("method not allowed for this path");
        failure.status = Some(StatusCode::METHOD_NOT_ALLOWED);
        failure
    }
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        Self { error, status: None }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status = self.status.unwrap_or_else(|| status(&self.error));
        let mut response = reply::bytes(status, media::JSON, error_body(&self.error).into());
        // For the metrics and the access log.
        response.extensions_mut().insert(match self.status {
            Some(StatusCode::NOT_FOUND) => Code::UnknownPath,
            Some(StatusCode::METHOD_NOT_ALLOWED) => Code::UnknownMethod,
            _ => Code::from(&self.error),
        });
        if status == StatusCode::UNAUTHORIZED {
            let wanted = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, wanted);
        }
        if let Some(after) = self.error.retry_after() {
            let millis = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
            response
                .headers_mut()
                .insert(headers::RETRY_AFTER_MS, millis.into());
            let seconds = millis.div_ceil(1000);
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

fn status(error: &ServiceError) -> StatusCode {
    StatusCode::from_u16(error.status()).expect("the table of codes holds valid statuses")
}

/// The API's error body, for replies, terminal frames and events.
pub(crate) fn error_body(error: &ServiceError) -> Vec<u8> {
    let coded =
        |code, message: &str| json::to_vec(&ErrorBody::new(code, message).with_reason(error.reason()));
    match error {
        ServiceError::Code { code, message, .. } => coded(*code, message),
        ServiceError::Importing => coded(ErrorCode::HotServer, IMPORTING_MESSAGE),
        ServiceError::StreamClosed => coded(ErrorCode::Invalid, &error.to_string()),
        ServiceError::WriterUnknown => coded(ErrorCode::Other, &error.to_string()),
        ServiceError::FencingTokenMismatch { actual } => {
            json::to_vec(&ConditionFailed::FencingTokenMismatch(actual.clone()))
        }
        ServiceError::SeqNumMismatch { next } => json::to_vec(&ConditionFailed::SeqNumMismatch(*next)),
        ServiceError::ReadPastTail { tail } => json::to_vec(&TailResponse { tail: *tail }),
    }
}

/// The last frame of a session that failed.
pub(crate) fn terminal_frame(error: &ServiceError) -> Bytes {
    s2s::encode_terminal(error.status(), &error_body(error)).expect("error bodies are short")
}

/// The last event of a session that failed.
pub(crate) fn error_event(error: &ServiceError) -> Bytes {
    let mut out = Vec::new();
    sse::write_error(&mut out, &error_body(error));
    out.into()
}

pub(crate) fn grpc_trailers(status: &tonic::Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    status
        .add_header(&mut trailers)
        .expect("a status is escaped where a header cannot hold it");
    trailers
}

/// The code of a gRPC status in these headers or trailers.
pub(crate) fn grpc_code(headers: &HeaderMap) -> Code {
    if headers
        .get(tonic::Status::GRPC_STATUS)
        .is_none_or(|status| status == "0")
    {
        return Code::Ok;
    }
    let status = tonic::Status::from_header_map(headers);
    // Every failure of the service has a detail. One without comes from a request that broke off.
    let Some(detail) = status.and_then(|status| decode_status_details(status.details())) else {
        return Code::HANGUP;
    };
    match detail.reason {
        Some(Reason::FencingTokenMismatch(_)) => Code::FencingTokenMismatch,
        Some(Reason::SeqNumMismatch(_)) => Code::SeqNumMismatch,
        Some(Reason::ReadPastTail(_)) => Code::ReadPastTail,
        Some(Reason::WriterUnknown(_)) => Code::WriterUnknown,
        None | Some(Reason::StreamClosed(_)) => {
            let known = ErrorCode::ALL.iter().find(|code| code.as_str() == detail.code);
            Code::Api(known.copied().unwrap_or(ErrorCode::Other))
        }
    }
}

/// The code in the head of a local response, in any protocol.
pub(crate) fn code_of(response: &Response) -> Code {
    let code = response.extensions().get().copied();
    code.unwrap_or_else(|| grpc_code(response.headers()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body_util::BodyExt;
    use millrace_api::name::FencingToken;
    use millrace_api::position::StreamPosition;

    use super::*;

    async fn answer(error: ServiceError) -> (u16, String, Option<String>) {
        let response = Failure::from(error).into_response();
        let retry = response
            .headers()
            .get("retry-after-ms")
            .map(|value| value.to_str().unwrap().to_owned());
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap(), retry)
    }

    #[tokio::test]
    async fn api_008_errors_have_code_and_message_and_the_status_of_the_table() {
        for code in ErrorCode::ALL {
            let (status, body, retry) = answer(ServiceError::new(*code, "why \"not\"")).await;
            assert_eq!(status, code.status());
            assert_eq!(body, format!(r#"{{"code":"{code}","message":"why \"not\""}}"#));
            assert_eq!(retry, None);
        }
    }

    #[tokio::test]
    async fn an_import_is_a_temporary_hot_server_error() {
        let body = format!(r#"{{"code":"hot_server","message":"{IMPORTING_MESSAGE}"}}"#);
        let expected = (ErrorCode::HotServer.status(), body, Some("1000".to_owned()));
        assert_eq!(answer(ServiceError::Importing).await, expected);
        assert!(Failure::from(ServiceError::Importing).is_temporary());
    }

    #[tokio::test]
    async fn conditions_have_their_own_bodies() {
        let actual = FencingToken::new("t").unwrap();
        let (status, body, _) = answer(ServiceError::FencingTokenMismatch { actual }).await;
        assert_eq!(
            (status, body.as_str()),
            (412, r#"{"fencing_token_mismatch":"t"}"#)
        );
        let (status, body, _) = answer(ServiceError::SeqNumMismatch { next: 3 }).await;
        assert_eq!((status, body.as_str()), (412, r#"{"seq_num_mismatch":3}"#));
        let tail = StreamPosition::new(1, 2);
        let (status, body, _) = answer(ServiceError::ReadPastTail { tail }).await;
        assert_eq!(
            (status, body.as_str()),
            (416, r#"{"tail":{"seq_num":1,"timestamp":2}}"#)
        );
    }

    #[tokio::test]
    async fn the_time_to_wait_is_told_in_milliseconds() {
        let error = ServiceError::Code {
            code: ErrorCode::RateLimited,
            message: "slower".into(),
            retry_after: Some(Duration::from_millis(150)),
            reason: None,
        };
        assert_eq!(answer(error).await.2.as_deref(), Some("150"));
    }
}
