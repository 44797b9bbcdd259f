//! Sample commands of the Durable Streams protocol.

use millrace_api::config::StreamConfig;
use millrace_api::durable::{ContentType, Tags};
use millrace_api::id::*;
use millrace_metadata::command::*;
use millrace_metadata::record::{DurableSettings, ForkRequest};

use super::harness::*;

/// At 200 ms.
pub fn create(name: &str, id: u128) -> CreateDurableStream {
    CreateDurableStream {
        create: create_stream(name, id),
        settings: DurableSettings {
            content_type: ContentType::new("text/plain").unwrap(),
            expiry: None,
            tags: Tags::of(StreamId(id)),
            fork: None,
            has_first_append: false,
        },
        most: None,
        channel: None,
        replaces: None,
        start: 0,
        cipher: None,
    }
}

pub fn begin_fork(name: &str, id: u128) -> CreateDurableStream {
    let mut command = create(name, id);
    command.settings.fork = Some(ForkRequest {
        source: stream_name("s"),
        offset: Some(2),
        sub_offset: 1,
    });
    command
}

pub fn finish(id: u128, source: u128, tail: u64) -> FinishFork {
    FinishFork {
        stream: StreamId(id),
        source: StreamId(source),
        tail,
        inherited: Tags::of(StreamId(source)).inherited_through(tail),
        config: StreamConfig::default(),
        now_ms: 7000,
        body_from: None,
    }
}
