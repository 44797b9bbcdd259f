//! A read session over S2S: batches and heartbeats as frames. A failure ends it with a terminal frame.

use bytes::Bytes;
use millrace_api::s2s::Compression;

use super::frames::{read_event, terminal};
use crate::error::ServiceError;
use crate::frontend::access::Access;
use crate::frontend::service::types::ReadEvent;
use crate::frontend::service::{Form, ReadSession, Rendering};
use crate::frontend::session::read::{self, Encode};
use crate::rpc::output::{Broken, Output};

struct Frames(Compression);

impl Encode for Frames {
    const RENDERING: Rendering = Rendering::Protobuf;

    fn form(&self) -> Option<Form> {
        Some(match self.0 {
            Compression::None => Form::S2s,
            Compression::Zstd => Form::S2sZstd,
            Compression::Gzip => Form::S2sGzip,
        })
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
