//! Compressed messages. Requests are decompressed by `intake`, where their memory is counted.
//!
//! Records are sent in the encoding of the request. `grpc-accept-encoding` alone does not turn that on, because most
//! libraries always send it.

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use millrace_api::grpc::ReadResponse;
use millrace_api::s2s::Compression;
use millrace_api::s2s::encode::compress;
use millrace_server_base::compression_budget::BudgetedCompression;
use millrace_server_base::rpc::framing::{COMPRESSED, HEAD_LEN, put_head};
use millrace_server_base::rpc::reply::read_chunks;
use millrace_server_service::cipher::RequestKey;

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// Moves a supported encoding from the headers to the extensions. Decoders refuse any other.
pub(super) fn take(request: &mut Request) {
    let compression = match request.headers().get(ENCODING).map(HeaderValue::as_bytes) {
        Some(b"zstd") => Compression::Zstd,
        Some(b"gzip") => Compression::Gzip,
        _ => return,
    };
    request.headers_mut().remove(ENCODING);
    request.extensions_mut().insert(compression);
}

/// What [`take`] found.
pub(super) fn of(request: &Request) -> Compression {
    request.extensions().get().copied().unwrap_or_default()
}

/// The compression of the records that a read returns.
pub(super) fn of_response(request: &Request) -> Compression {
    if RequestKey::is_in(request.headers()) {
        Compression::None
    } else {
        of(request)
    }
}

pub(super) fn declared(compression: Compression, mut response: Response) -> Response {
    let name = match compression {
        Compression::None => return response,
        Compression::Zstd => "zstd",
        Compression::Gzip => "gzip",
    };
    response
        .headers_mut()
        .insert(ENCODING, HeaderValue::from_static(name));
    response
}

/// A framed message of records, compressed if that makes it smaller.
pub(super) fn records(compression: &BudgetedCompression, response: ReadResponse) -> Vec<Bytes> {
    let plain = read_chunks(response);
    if compression.wanted == Compression::None {
        return plain;
    }
    let mut message = plain.clone();
    message[0].advance(HEAD_LEN);
    let len = message.iter().map(Bytes::len).sum();
    let Some(compressed) = compression.encode(len, |coding| compress(&message, len, coding)) else {
        return plain;
    };
    let mut framed = BytesMut::with_capacity(HEAD_LEN + compressed.len());
    put_head(compressed.len(), &mut framed);
    framed[0] = COMPRESSED;
    framed.extend_from_slice(&compressed);
    vec![framed.freeze()]
}
