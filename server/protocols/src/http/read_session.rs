//! A read session over S2S: batches and heartbeats as frames. A failure ends it with a terminal frame.

use bytes::Bytes;
use millrace_api::s2s::Compression;
use millrace_server_base::compression_budget::BudgetedCompression;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::{Broken, Output};
use millrace_server_service::access::Access;
use millrace_server_service::operations::types::ReadEvent;
use millrace_server_service::operations::{Form, ReadSession, Rendering};
use millrace_server_service::session::read::{self, Encode};

use super::frames::read_event;
use crate::web::failure::terminal_frame;

#[derive(Clone)]
struct Frames(BudgetedCompression);

impl Encode for Frames {
    const RENDERING: Rendering = Rendering::Protobuf;

    fn form(&self) -> Form {
        match self.0.wanted {
            Compression::None => Form::S2s,
            Compression::Zstd => Form::S2sZstd,
            Compression::Gzip => Form::S2sGzip,
        }
    }

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError> {
        let len = match &event {
            ReadEvent::Batch(batch) => batch.parts.iter().map(Bytes::len).sum(),
            _ => 0,
        };
        self.0.encode(len, |coding| read_event(event, coding))
    }
}

/// Writes the events of the session. Without a terminal frame if the session ended as requested.
pub(super) async fn run(
    frontend: Access,
    session: Box<ReadSession>,
    compression: Compression,
    output: Output,
) -> Result<(), Broken> {
    let frames = Frames(frontend.compression_budget().limit(compression));
    match read::run(&frontend, session, &output, frames).await? {
        None => Ok(()),
        Some(error) => {
            frontend.session_failed((&error).into());
            output.send(terminal_frame(&error)).await
        }
    }
}
