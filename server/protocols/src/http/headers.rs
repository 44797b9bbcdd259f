//! The API's own headers.

use axum::http::{HeaderMap, HeaderName};
use millrace_api::config::{Named, StreamConfig};
use millrace_api::json::{self, Format, IMPORT_HEADER, ImportId};
use millrace_api::name::RequestToken;
use millrace_api::sse::LastEventId;

use crate::web::failure::Failure;
pub(super) use crate::web::headers::text;

pub(super) const BASIN: HeaderName = HeaderName::from_static("s2-basin");
pub(super) const REQUEST_TOKEN: HeaderName = HeaderName::from_static("s2-request-token");
pub(super) const STREAM_CONFIG: HeaderName = HeaderName::from_static("s2-stream-config");
pub(super) const FORMAT: HeaderName = HeaderName::from_static("s2-format");
pub(super) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const IMPORT: HeaderName = HeaderName::from_static(IMPORT_HEADER);

/// The import in whose name the request is made.
pub(super) fn import(headers: &HeaderMap) -> Result<Option<ImportId>, Failure> {
    let id = text(headers, &IMPORT)?.map(str::parse::<ImportId>).transpose();
    id.map_err(|error| Failure::bad_header(format!("invalid {IMPORT} header: {error}")))
}

/// The idempotency token of a create request.
pub(super) fn request_token(headers: &HeaderMap) -> Result<Option<RequestToken>, Failure> {
    let Some(text) = text(headers, &REQUEST_TOKEN)? else {
        return Ok(None);
    };
    RequestToken::new(text)
        .map(Some)
        .map_err(|error| Failure::bad_header(format!("invalid {REQUEST_TOKEN} header: {error}")))
}

/// How JSON represents bytes. The default is text as it is.
pub(super) fn format(headers: &HeaderMap) -> Result<Format, Failure> {
    let Some(text) = text(headers, &FORMAT)? else {
        return Ok(Format::default());
    };
    Format::parse(text).ok_or_else(|| {
        Failure::bad_header(format!(
            "the {FORMAT} header must be raw or base64 (got {text:?})"
        ))
    })
}

/// The configuration that a stream gets if the request creates it.
pub(super) fn stream_config(headers: &HeaderMap) -> Result<Option<Named<StreamConfig>>, Failure> {
    let Some(text) = text(headers, &STREAM_CONFIG)? else {
        return Ok(None);
    };
    let config: json::StreamConfig = serde_json::from_str(text)
        .map_err(|error| Failure::bad_header(format!("invalid {STREAM_CONFIG} header: {error}")))?;
    Ok(Some(config.into()))
}

/// The last event that a returning client has seen. An empty id means none.
pub(super) fn last_event_id(headers: &HeaderMap) -> Result<Option<LastEventId>, Failure> {
    match text(headers, &LAST_EVENT_ID)? {
        None | Some("") => Ok(None),
        Some(text) => match text.parse() {
            Ok(id) => Ok(Some(id)),
            Err(error) => Err(Failure::bad_header(format!("{error}"))),
        },
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn with(name: &HeaderName, value: &[u8]) -> HeaderMap {
        HeaderMap::from_iter([(name.clone(), HeaderValue::from_bytes(value).unwrap())])
    }

    #[test]
    fn formats_and_their_aliases() {
        assert_eq!(format(&HeaderMap::new()).unwrap(), Format::Raw);
        for (value, expected) in [
            ("raw", Format::Raw),
            ("json", Format::Raw),
            (" base64", Format::Base64),
            ("json-binsafe", Format::Base64),
        ] {
            assert_eq!(format(&with(&FORMAT, value.as_bytes())).unwrap(), expected);
        }
        assert!(format(&with(&FORMAT, b"hex")).is_err());
        assert!(format(&with(&FORMAT, b"")).is_err());
        assert!(format(&with(&FORMAT, b"\xff")).is_err());
    }

    #[test]
    fn api_012_request_tokens_have_at_most_36_bytes() {
        let token = |len| request_token(&with(&REQUEST_TOKEN, &vec![b'x'; len]));
        assert!(token(36).unwrap().is_some());
        assert!(token(37).is_err());
        assert!(request_token(&HeaderMap::new()).unwrap().is_none());
    }

    #[test]
    fn of_a_header_given_twice_the_first_counts() {
        let mut headers = with(&BASIN, b"a");
        headers.append(BASIN, HeaderValue::from_static("b"));
        assert_eq!(text(&headers, &BASIN).unwrap(), Some("a"));
    }

    #[test]
    fn an_empty_id_is_none() {
        for (id, expected) in [(&b""[..], None), (b" ", None), (b"1,2,3", Some("1,2,3"))] {
            let seen = last_event_id(&with(&LAST_EVENT_ID, id)).unwrap();
            assert_eq!(seen.map(|id| id.to_string()).as_deref(), expected);
        }
        assert!(last_event_id(&with(&LAST_EVENT_ID, b"1")).is_err());
    }
}
