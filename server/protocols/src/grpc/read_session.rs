//! A read session over gRPC: batches and heartbeats, until the client leaves or the session ends.

use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use millrace_api::durable::Tags;
use millrace_api::error::ErrorCode;
use millrace_api::grpc::{HISTORY_TAG_KEY, ReadResponse};
use millrace_api::position::SeqNum;
use millrace_api::s2s::Compression;
use millrace_server_base::compression_budget::BudgetedCompression;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::error::status;
use millrace_server_base::rpc::reply;
use millrace_server_service::access::Access;
use millrace_server_service::operations::types::ReadEvent;
use millrace_server_service::operations::{Form, ReadSession, Rendering};
use millrace_server_service::session::read::{self, Encode};

use super::compression;

/// The events of the session. Ends with `OK` if the session ended as requested.
pub(super) fn reply(frontend: Access, session: Box<ReadSession>, compression: Compression) -> Response {
    let tag = session.tags().own;
    let mut reply = reply::stream(move |output| async move {
        let messages = Messages(frontend.compression_budget().limit(compression));
        let failed = read::run(&frontend, session, &output, messages).await?;
        Ok(failed.map_or(Ok(()), |error| Err(status(&error))))
    });
    reply.headers_mut().insert(HISTORY_TAG_KEY, tag.into());
    compression::declared(compression, reply)
}

/// The tag of the session that this call resumes.
pub(super) fn history_tag(headers: &HeaderMap) -> Result<Option<u64>, ServiceError> {
    let Some(value) = headers.get(HISTORY_TAG_KEY) else {
        return Ok(None);
    };
    let tag = value.to_str().ok().and_then(|text| text.parse().ok());
    tag.map(Some).ok_or_else(|| {
        ServiceError::invalid(format!(
            "the metadata {HISTORY_TAG_KEY} must be that of an earlier reply"
        ))
    })
}

/// Fails unless the records before `next` are still those that a session with this tag had.
pub(super) fn check_history(tags: &Tags, tag: u64, next: SeqNum) -> Result<(), ServiceError> {
    if next == 0 || tags.continues(tag, next) {
        Ok(())
    } else if tags.continues(tag, 0) {
        Err(ServiceError::invalid(format!(
            "the stream has lost records before {next} since this read began, as in a restore; read it again from an \
             earlier position"
        )))
    } else {
        Err(ServiceError::new(
            ErrorCode::StreamNotFound,
            "the stream was deleted and created again since this read began",
        ))
    }
}

#[derive(Clone)]
struct Messages(BudgetedCompression);

impl Encode for Messages {
    const RENDERING: Rendering = Rendering::Protobuf;

    fn form(&self) -> Form {
        match self.0.wanted {
            Compression::None => Form::Grpc,
            Compression::Zstd => Form::GrpcZstd,
            Compression::Gzip => Form::GrpcGzip,
        }
    }

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError> {
        Ok(compression::records(&self.0, message(event)))
    }
}

fn message(event: ReadEvent) -> ReadResponse {
    match event {
        ReadEvent::Batch(batch) => ReadResponse::new(batch.parts, batch.tail),
        ReadEvent::Heartbeat { tail, .. } => ReadResponse::new(Vec::new(), Some(tail)),
        // An empty message: clients take a silent session for a broken one.
        ReadEvent::KeepAlive { .. } => ReadResponse::default(),
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::StreamId;

    use super::*;

    #[test]
    fn a_session_resumes_only_where_its_history_is_intact() {
        let before = Tags::of(StreamId(1));
        let (restored, recreated) = (before.after_loss(5, 2), Tags::of(StreamId(3)));
        for (tags, next, expected) in [
            (&before, 9, None),
            (&restored, 5, None),
            (&restored, 6, Some(ErrorCode::Invalid)),
            (&recreated, 0, None),
            (&recreated, 1, Some(ErrorCode::StreamNotFound)),
        ] {
            let refusal = check_history(tags, before.own, next).err();
            assert_eq!(refusal.and_then(|it| it.code()), expected, "{tags:?} at {next}");
        }
    }
}
