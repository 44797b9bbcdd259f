//! Media types, and the choice that the headers of a request make among them.

use axum::http::{HeaderMap, header};

pub(crate) const JSON: &str = "application/json";
pub(crate) const PROTOBUF: &str = "application/protobuf";
const PROTOBUF_ALIAS: &str = "application/x-protobuf";
pub(crate) const S2S: &str = "s2s/proto";
pub(crate) const EVENT_STREAM: &str = "text/event-stream";

/// The protocol in which the records of a call travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// A session, in both directions or one.
    S2s,
    EventStream,
    Unary(Encoding),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Json,
    Protobuf,
}

/// The format of metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposition {
    /// The text format 0.0.4, which everybody reads.
    Prometheus,
    OpenMetrics,
}

impl Exposition {
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The content type of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContentType {
    Absent,
    Json,
    Protobuf,
    S2s,
    Other,
}

pub(crate) fn content_type(headers: &HeaderMap) -> ContentType {
    let Some(value) = headers.get(header::CONTENT_TYPE) else {
        return ContentType::Absent;
    };
    // The usual value needs no parsing.
    if value == JSON {
        return ContentType::Json;
    }
    let essence = value.to_str().map(essence).unwrap_or_default();
    match essence {
        _ if is(essence, JSON) || is_json_suffixed(essence) => ContentType::Json,
        _ if is_protobuf(essence) => ContentType::Protobuf,
        _ if is(essence, S2S) => ContentType::S2s,
        _ => ContentType::Other,
    }
}

/// Whether a request was made by a gRPC client.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// S2S by the content type, also on GET. Otherwise the accepted type decides.
pub(crate) fn read_protocol(headers: &HeaderMap) -> Protocol {
    if content_type(headers) == ContentType::S2s {
        return Protocol::S2s;
    }
    match accepted(headers, named) {
        Some(protocol) => protocol,
        None => Protocol::Unary(Encoding::Json),
    }
}

/// The encoding of the reply to a unary call.
pub(crate) fn reply_encoding(headers: &HeaderMap) -> Encoding {
    let unary = |essence: &str| match named(essence) {
        Some(Protocol::Unary(encoding)) => Some(encoding),
        _ => None,
    };
    accepted(headers, unary).unwrap_or(Encoding::Json)
}

/// OpenMetrics for those who prefer it.
pub(crate) fn exposition(headers: &HeaderMap) -> Exposition {
    let served = |essence: &str| match essence {
        _ if is(essence, "application/openmetrics-text") => Some(Exposition::OpenMetrics),
        _ if is(essence, "text/plain") => Some(Exposition::Prometheus),
        _ => None,
    };
    accepted(headers, served).unwrap_or(Exposition::Prometheus)
}

fn named(essence: &str) -> Option<Protocol> {
    match essence {
        _ if is(essence, JSON) => Some(Protocol::Unary(Encoding::Json)),
        _ if is_protobuf(essence) => Some(Protocol::Unary(Encoding::Protobuf)),
        _ if is(essence, EVENT_STREAM) => Some(Protocol::EventStream),
        _ => None,
    }
}

/// Of the `served` types that the client names, the one with the greatest weight, and of several the first. Wildcards
/// are ignored.
fn accepted<T>(headers: &HeaderMap, served: impl Fn(&str) -> Option<T>) -> Option<T> {
    let values = headers.get_all(header::ACCEPT).into_iter();
    let ranges = values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    let mut best = (0.0, None);
    for range in ranges {
        let weight = weight(range);
        if weight > best.0
            && let Some(found) = served(essence(range))
        {
            best = (weight, Some(found));
        }
    }
    best.1
}

/// Zero means "anything but this".
pub(super) fn weight(range: &str) -> f32 {
    let weights = range.split(';').skip(1).filter_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        name.trim().eq_ignore_ascii_case("q").then_some(value.trim())
    });
    let given = weights.last().and_then(|value| value.parse().ok());
    given.unwrap_or(1.0)
}

pub(super) fn essence(value: &str) -> &str {
    value.split(';').next().unwrap_or_default().trim()
}

fn is(essence: &str, media_type: &str) -> bool {
    essence.eq_ignore_ascii_case(media_type)
}

fn is_protobuf(essence: &str) -> bool {
    is(essence, PROTOBUF) || is(essence, PROTOBUF_ALIAS)
}

/// As in `application/merge-patch+json`.
fn is_json_suffixed(essence: &str) -> bool {
    essence.len() > 5
        && essence.is_char_boundary(essence.len() - 5)
        && is(&essence[essence.len() - 5..], "+json")
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    fn headers(pairs: &[(HeaderName, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.clone(), HeaderValue::from_static(value)))
            .collect()
    }

    #[test]
    fn metrics_are_open_metrics_only_for_those_who_prefer_that() {
        let prometheus =
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.4,*/*;q=0.1";
        for (accept, served) in [
            (prometheus, Exposition::OpenMetrics),
            ("application/openmetrics-text", Exposition::OpenMetrics),
            (
                "text/plain, application/openmetrics-text;q=0.9",
                Exposition::Prometheus,
            ),
            ("text/plain", Exposition::Prometheus),
            ("*/*", Exposition::Prometheus),
        ] {
            assert_eq!(
                exposition(&headers(&[(header::ACCEPT, accept)])),
                served,
                "{accept}"
            );
        }
        assert_eq!(exposition(&HeaderMap::new()), Exposition::Prometheus);
    }

    #[test]
    fn what_is_served_is_what_is_liked_best_and_then_named_first() {
        let all = [
            (header::CONTENT_TYPE, "s2s/proto"),
            (header::ACCEPT, "text/event-stream, application/protobuf"),
        ];
        assert_eq!(read_protocol(&headers(&all)), Protocol::S2s);
        assert_eq!(read_protocol(&headers(&all[1..])), Protocol::EventStream);
        assert_eq!(reply_encoding(&headers(&all[1..])), Encoding::Protobuf);
        for accept in [
            "*/*, text/event-stream",
            "application/json;q=0.5, text/event-stream;q=0.6",
            "application/json;q=0, text/event-stream;q=0.1",
            "text/html, Text/Event-Stream;charset=utf-8;Q=1, application/json",
        ] {
            let headers = headers(&[(header::ACCEPT, accept)]);
            assert_eq!(read_protocol(&headers), Protocol::EventStream, "{accept}");
        }
        for (accept, encoding) in [
            ("application/x-protobuf", Encoding::Protobuf),
            ("Application/Protobuf; q=0.5", Encoding::Protobuf),
            ("application/protobuf;q=0, */*", Encoding::Json),
            ("*/*", Encoding::Json),
            ("application/json", Encoding::Json),
            ("application/json, text/event-stream", Encoding::Json),
            ("application/json, application/protobuf", Encoding::Json),
            ("text/event-stream;q=0, text/html", Encoding::Json),
            (
                "text/event-stream;q=0.9, application/protobuf;q=0.95",
                Encoding::Protobuf,
            ),
            ("", Encoding::Json),
        ] {
            let headers = headers(&[(header::ACCEPT, accept)]);
            assert_eq!(read_protocol(&headers), Protocol::Unary(encoding), "{accept}");
        }
        assert_eq!(read_protocol(&HeaderMap::new()), Protocol::Unary(Encoding::Json));
    }

    #[test]
    fn content_types_are_known_with_parameters_and_in_any_case() {
        for (value, expected) in [
            ("application/json", ContentType::Json),
            ("application/json; charset=utf-8", ContentType::Json),
            ("application/merge-patch+json", ContentType::Json),
            ("APPLICATION/X-PROTOBUF", ContentType::Protobuf),
            ("s2s/proto", ContentType::S2s),
            ("text/plain", ContentType::Other),
            ("", ContentType::Other),
        ] {
            assert_eq!(
                content_type(&headers(&[(header::CONTENT_TYPE, value)])),
                expected,
                "{value}"
            );
        }
        assert_eq!(content_type(&HeaderMap::new()), ContentType::Absent);
    }
}
