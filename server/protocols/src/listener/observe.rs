//! What the metrics and the access log learn from the head of a request and from its response.

use http::{HeaderMap, Request, Response, StatusCode, Version};
use millrace_api::error::ErrorCode;
use millrace_server_service::traffic::{Action, Code, Exchange, Protocol};

use crate::class::{Framing, RequestClass};
use crate::web::failure::grpc_code;
use crate::web::media;

/// `None` for a request that is not counted.
pub(super) fn labels<B>(request: &Request<B>, class: RequestClass) -> Option<(Action, Protocol)> {
    let protocol = match class.framing {
        Some(Framing::S2s) => Protocol::S2s,
        Some(Framing::Events | Framing::DurableEvents) => Protocol::Sse,
        Some(Framing::Grpc) => Protocol::Grpc,
        // A call of an unknown service.
        None if class.operation.is_none() && media::is_grpc(request.headers()) => Protocol::Grpc,
        None | Some(Framing::Content) if request.version() == Version::HTTP_2 => Protocol::Http2,
        None | Some(Framing::Content) => Protocol::Http1,
    };
    Some((class.action()?, protocol))
}

/// The head of the response is ready.
pub(super) fn response<B>(exchange: &Exchange, response: &Response<B>) {
    let Some(protocol) = exchange.protocol() else {
        return;
    };
    let code = match (response.extensions().get::<Code>(), response.status()) {
        (Some(code), _) => *code,
        (None, StatusCode::OK) if protocol == Protocol::Grpc => grpc_code(response.headers()),
        (None, StatusCode::NOT_FOUND) => Code::UnknownPath,
        (None, StatusCode::HTTP_VERSION_NOT_SUPPORTED) => Code::Api(ErrorCode::NotImplemented),
        (None, status) if status.is_client_error() => Code::Api(ErrorCode::Invalid),
        (None, status) if status.is_server_error() => Code::Api(ErrorCode::Other),
        (None, _) => Code::Ok,
    };
    exchange.answered(code);
}

/// The response ends with these trailers.
pub(super) fn trailers(exchange: &Exchange, trailers: &HeaderMap) {
    match grpc_code(trailers) {
        Code::Ok => {}
        code => exchange.failed(code),
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;
    use http::header;
    use millrace_api::access::Operation;
    use millrace_api::name::FencingToken;
    use millrace_api::position::StreamPosition;
    use millrace_server_base::error::ServiceError;
    use millrace_server_base::rpc::error::status;

    use super::*;
    use crate::web::failure::Failure;

    #[test]
    fn an_error_has_the_same_code_over_http_and_grpc() {
        let conditions = [
            ServiceError::FencingTokenMismatch {
                actual: FencingToken::new("t").unwrap(),
            },
            ServiceError::SeqNumMismatch { next: 0 },
            ServiceError::ReadPastTail {
                tail: StreamPosition::new(1, 2),
            },
            ServiceError::WriterUnknown,
            ServiceError::StreamClosed,
        ];
        let coded = ErrorCode::ALL.iter().map(|code| ServiceError::new(*code, "why"));
        for error in coded.chain(conditions) {
            let expected = Code::from(&error);
            let mut trailers = HeaderMap::new();
            status(&error).add_header(&mut trailers).unwrap();
            assert_eq!(grpc_code(&trailers), expected);
            let response = Failure::from(error).into_response();
            assert_eq!(response.extensions().get::<Code>(), Some(&expected));
        }
    }

    #[test]
    fn requests_are_classified_by_their_heads() {
        let classify = |request: &Request<()>| labels(request, crate::router::classify(request));
        let of = |method: &str, path: &str, content_type: &str| {
            let request = Request::builder().method(method).uri(path);
            classify(&request.header("content-type", content_type).body(()).unwrap())
        };
        let (records, other) = ("/v1/streams/s/records", Some((Action::Other, Protocol::Http1)));
        let append = Action::Unary(Operation::Append);
        assert_eq!(of("POST", records, media::JSON), Some((append, Protocol::Http1)));
        assert_eq!(
            of("POST", records, media::S2S),
            Some((Action::AppendSession, Protocol::S2s))
        );
        assert_eq!(
            of("GET", records, media::S2S),
            Some((Action::ReadSession, Protocol::S2s))
        );
        assert_eq!(of("GET", "/v1/streams/records", media::S2S), other);
        assert_eq!(of("POST", "/v1/streams/a/b/records", media::JSON), other);
        let call = |path: &str| of("POST", path, "application/grpc");
        assert_eq!(
            call("/millrace.v1.StreamService/Append"),
            Some((append, Protocol::Grpc))
        );
        assert_eq!(call("/made.Up/Append"), Some((Action::Other, Protocol::Grpc)));
        assert_eq!(call("/grpc.health.v1.Health/Check"), None);
        assert_eq!(of("GET", "/readyz", ""), None);
        assert_eq!(of("OPTIONS", records, ""), other);
        let preflight = Request::options(records).header(header::ACCESS_CONTROL_REQUEST_METHOD, "POST");
        assert_eq!(classify(&preflight.body(()).unwrap()), None);
    }
}
