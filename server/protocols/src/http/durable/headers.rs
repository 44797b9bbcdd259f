//! The protocol's request and response headers.

use std::fmt::Display;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use millrace_api::access;
use millrace_api::durable::{Conditions, ContentType, Expiry, Offset, Producer, STREAM_SEQ_LEN_MAX};
use millrace_api::json::Rfc3339;
use millrace_server_service::operations::durable::{Fork, StreamState};
use sha2::{Digest, Sha256};

use super::{StreamRequest, alias, split_path, stream_name};
use crate::http::basin::default_basin;
use crate::web::failure::Failure;
use crate::web::{self, reply};

pub const NEXT_OFFSET: HeaderName = HeaderName::from_static("stream-next-offset");
pub const UP_TO_DATE: HeaderName = HeaderName::from_static("stream-up-to-date");
pub const CLOSED: HeaderName = HeaderName::from_static("stream-closed");
pub const CURSOR: HeaderName = HeaderName::from_static("stream-cursor");
pub const TTL: HeaderName = HeaderName::from_static("stream-ttl");
pub const EXPIRES_AT: HeaderName = HeaderName::from_static("stream-expires-at");
pub const SSE_ENCODING: HeaderName = HeaderName::from_static("stream-sse-data-encoding");
pub const PRODUCER_EPOCH: HeaderName = HeaderName::from_static("producer-epoch");
pub const PRODUCER_SEQ: HeaderName = HeaderName::from_static("producer-seq");
pub const EXPECTED_SEQ: HeaderName = HeaderName::from_static("producer-expected-seq");
pub const RECEIVED_SEQ: HeaderName = HeaderName::from_static("producer-received-seq");
pub const PRODUCER_ID: HeaderName = HeaderName::from_static("producer-id");
pub const STREAM_SEQ: HeaderName = HeaderName::from_static("stream-seq");
pub const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
pub const FORKED_FROM: HeaderName = HeaderName::from_static("stream-forked-from");
pub const FORK_OFFSET: HeaderName = HeaderName::from_static("stream-fork-offset");
pub const FORK_SUB_OFFSET: HeaderName = HeaderName::from_static("stream-fork-sub-offset");

/// Response headers that scripts of other origins may read.
pub const EXPOSED_HEADERS: [HeaderName; 13] = [
    NEXT_OFFSET,
    UP_TO_DATE,
    CLOSED,
    CURSOR,
    TTL,
    EXPIRES_AT,
    SSE_ENCODING,
    PRODUCER_EPOCH,
    PRODUCER_SEQ,
    EXPECTED_SEQ,
    RECEIVED_SEQ,
    header::ETAG,
    header::LOCATION,
];

/// The largest integer that JavaScript represents exactly.
const NUMBER_MAX: u64 = (1 << 53) - 1;

fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a [u8]>, Failure> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (value, None) => Ok(value.map(HeaderValue::as_bytes)),
        _ => Err(Failure::bad_header(format!(
            "the {name} header must not be repeated"
        ))),
    }
}

pub fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Failure> {
    single(headers, name)?;
    web::headers::text(headers, name)
}

pub fn number(headers: &HeaderMap, name: &HeaderName) -> Result<Option<u64>, Failure> {
    let Some(text) = text(headers, name)? else {
        return Ok(None);
    };
    match text.parse() {
        Ok(number @ ..=NUMBER_MAX) if text == "0" || !text.starts_with(['0', '+']) => Ok(Some(number)),
        _ => Err(Failure::bad_header(format!(
            "{name} must be a whole number{} below 2^53, without a sign or leading zeros",
            if name == TTL { " of seconds" } else { "" }
        ))),
    }
}

pub fn content_type(headers: &HeaderMap) -> Result<Option<ContentType>, Failure> {
    let text = text(headers, &header::CONTENT_TYPE)?.filter(|text| !text.is_empty());
    text.map(ContentType::new)
        .transpose()
        .map_err(|error| Failure::bad_header(error.to_string()))
}

/// The protocol ignores any value but `true`.
pub fn closes(headers: &HeaderMap) -> Result<bool, Failure> {
    Ok(single(headers, &CLOSED)?.is_some_and(|value| value.eq_ignore_ascii_case(b"true")))
}

pub fn expiry(headers: &HeaderMap) -> Result<Option<Expiry>, Failure> {
    match (number(headers, &TTL)?, text(headers, &EXPIRES_AT)?) {
        (Some(_), Some(_)) => Err(Failure::bad_header(
            "set either Stream-TTL or Stream-Expires-At, not both",
        )),
        (secs, None) => Ok(secs.map(Expiry::TtlSecs)),
        (None, Some(time)) => match access::Expiry::parse(time) {
            Ok(time) => Ok(Some(Expiry::AtMs(time.ms()))),
            Err(error) => Err(Failure::bad_header(format!("Stream-Expires-At: {error}"))),
        },
    }
}

pub fn conditions(headers: &HeaderMap) -> Result<Conditions, Failure> {
    let producer = match (
        single(headers, &PRODUCER_ID)?,
        number(headers, &PRODUCER_EPOCH)?,
        number(headers, &PRODUCER_SEQ)?,
    ) {
        (None, None, None) => None,
        (Some([]), ..) => return Err(Failure::bad_header("Producer-Id must not be empty")),
        (Some(id), Some(epoch), Some(seq)) => {
            let hash = *Sha256::digest(id).first_chunk().expect("a hash has 32 bytes");
            Some(Producer {
                key: u128::from_be_bytes(hash).max(1),
                epoch,
                seq,
            })
        }
        _ => {
            return Err(Failure::bad_header(
                "Producer-Id, Producer-Epoch and Producer-Seq must be sent together",
            ));
        }
    };
    let stream_seq = single(headers, &STREAM_SEQ)?;
    if stream_seq.is_some_and(|value| !(1..=STREAM_SEQ_LEN_MAX).contains(&value.len())) {
        return Err(Failure::bad_header(format!(
            "Stream-Seq must be 1 to {STREAM_SEQ_LEN_MAX} bytes"
        )));
    }
    Ok(Conditions {
        producer,
        stream_seq: stream_seq.map(Bytes::copy_from_slice),
        ..Conditions::default()
    })
}

pub(super) fn fork(request: &StreamRequest) -> Result<Option<Fork>, Failure> {
    let StreamRequest {
        app, parts, basin, ..
    } = request;
    let headers = &parts.headers;
    let (offset, sub_offset) = (text(headers, &FORK_OFFSET)?, number(headers, &FORK_SUB_OFFSET)?);
    let split = |path| split_path(path).or_else(|| Some((None, alias::name_in(path)?)));
    let (named, source) = match text(headers, &FORKED_FROM)?.map(split) {
        None if offset.is_none() && sub_offset.is_none() => return Ok(None),
        None => return Err(Failure::bad_header("a fork offset needs Stream-Forked-From")),
        Some(Some((named, name))) if named.is_none_or(|named| named == &**basin) => {
            (named, stream_name(name)?)
        }
        Some(_) => {
            return Err(Failure::bad_header(
                "Stream-Forked-From must be the path of a stream in the same basin, such as /b/BASIN/v1/stream/NAME",
            ));
        }
    };
    let malformed = || Failure::bad_header("Stream-Fork-Offset must be an offset that the source returned");
    Ok(Some(Fork {
        source,
        other_basin: default_basin(parts, app).filter(|it| named.is_none() && it != basin),
        offset: offset
            .map(|text| Offset::parse(text).ok_or_else(malformed))
            .transpose()?,
        sub_offset: sub_offset.unwrap_or(0),
        bytes_max: app.durable.fork_bytes,
    }))
}

pub fn set(response: &mut Response, name: HeaderName, value: impl Display) {
    let value = HeaderValue::try_from(value.to_string()).expect("it has no control characters");
    response.headers_mut().insert(name, value);
}

pub fn set_position(response: &mut Response, next: Offset, is_closed: bool) {
    set(response, NEXT_OFFSET, next);
    if is_closed {
        set(response, CLOSED, true);
    }
}

/// The response to `HEAD` and `PUT`.
pub fn describe(status: StatusCode, state: &StreamState) -> Response {
    let (mut response, settings) = (reply::empty(status), state.settings());
    set(&mut response, header::CONTENT_TYPE, &settings.content_type);
    set_position(&mut response, state.offset(state.end), state.is_closed);
    match settings.expiry {
        Some(Expiry::TtlSecs(secs)) => set(&mut response, TTL, secs),
        Some(Expiry::AtMs(ms)) => set(&mut response, EXPIRES_AT, Rfc3339(ms)),
        None => {}
    }
    response
}
