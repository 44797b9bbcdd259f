//! Appends to a stream: one batch, or a session.

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::Response;
use bytes::Bytes;
use millrace_api::batch::{AppendBatch, AppendError};
use millrace_api::json;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::proto;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::written_by;
use prost::Message;

use super::basin::Basin;
use super::stream_path::StreamPath;
use super::{Call, append_session, headers};
use crate::intake::{BodyBudget, Intake};
use crate::revocable::revocable;
use crate::web::body::Kind;
use crate::web::failure::Failure;
use crate::web::media::{self, ContentType, Encoding};
use crate::web::{body, reply};

/// `POST /streams/{stream}/records`, in the protocol of the content type.
///
/// Its future is allocated and copied for every request, so whatever a plain append does not need is boxed.
pub(super) async fn records(
    mut call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    request: Request,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&stream))?;
    let budget = budget.gated(call.access.append_gate(&basin, &stream));
    let (basin, stream) = (&basin, &stream);
    let (parts, body) = request.into_parts();
    call.access.read_key(&parts.headers)?;
    call.read_stream_config(&parts.headers)?;
    // The batch counts until it is answered.
    let (batch, _lease) = match media::content_type(&parts.headers) {
        ContentType::S2s => {
            return Box::pin(session(&call, basin, stream, &parts, &budget, body)).await;
        }
        ContentType::Protobuf => {
            let received = body::receive(&budget, &parts.headers, body, Kind::Protobuf).await?;
            let len = received.bytes.len();
            let batch = AppendBatch::decode(received.bytes).inspect_err(|_| budget.charge_malformed(len))?;
            (batch, received.lease)
        }
        _ => {
            let format = headers::format(&parts.headers)?;
            body::json_append(&budget, &parts.headers, body, format).await?
        }
    };
    let ack = call.access.append(basin, stream, batch).await?;
    Ok(match media::reply_encoding(&parts.headers) {
        Encoding::Json => reply::json(
            StatusCode::OK,
            &json::AppendAck::from(proto::AppendAck::from(&ack)),
        ),
        Encoding::Protobuf => {
            let message = Bytes::from(proto::AppendAck::from(&ack).encode_to_vec());
            reply::bytes(StatusCode::OK, media::PROTOBUF, message)
        }
    })
}

async fn session(
    call: &Call,
    basin: &BasinName,
    stream: &StreamName,
    parts: &Parts,
    budget: &BodyBudget,
    body: Body,
) -> Result<Response, Failure> {
    let session = call.access.append_session(basin, stream).await?;
    let (access, intake) = (call.access.for_session(), Intake::new(budget, body));
    let body = written_by(|output| append_session::run(access, session, intake, output));
    let mut response = revocable(&call.access, reply::stream(media::S2S, body));
    if parts.version < Version::HTTP_2 {
        // A session that fails leaves input unread, so that its connection cannot carry another request. The client
        // has to know in time.
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

impl From<AppendError> for Failure {
    fn from(error: AppendError) -> Self {
        ServiceError::new(error.code(), error.to_string()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_size<F: Future>(_handler: fn(Call, Basin, StreamPath, Request) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn the_future_of_an_append_is_small() {
        let size = future_size(records);
        assert!(
            size <= 4096,
            "the future takes {size} bytes; box the branches that a plain append does not take"
        );
    }
}
