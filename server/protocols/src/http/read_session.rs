//! A read session over S2S: batches and heartbeats as frames. A failure ends it with a terminal frame.

use bytes::Bytes;
use millrace_api::s2s::Compression;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::{Broken, Output};
use millrace_server_service::access::Access;
use millrace_server_service::operations::types::ReadEvent;
use millrace_server_service::operations::{Form, ReadSession, Rendering};
use millrace_server_service::session::read::{self, Encode};

use super::frames::{read_event, terminal};

#[derive(Clone, Copy)]
struct Frames(Compression);

impl Encode for Frames {
    const RENDERING: Rendering = Rendering::Protobuf;

    fn form(&self) -> Form {
        match self.0 {
            Compression::None => Form::S2s,
            Compression::Zstd => Form::S2sZstd,
            Compression::Gzip => Form::S2sGzip,
        }
    }

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError> {
        read_event(event, self.0)
    }
}

/// Writes the events of the session. Without a terminal frame if the session ended as requested.
pub(super) async fn run(
    frontend: Access,
    session: Box<ReadSession>,
    compression: Compression,
    output: Output,
) -> Result<(), Broken> {
    match read::run(&frontend, session, &output, Frames(compression)).await? {
        None => Ok(()),
        Some(error) => {
            frontend.session_failed((&error).into());
            output.send(terminal(&error)).await
        }
    }
}
