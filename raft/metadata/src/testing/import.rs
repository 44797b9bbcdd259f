//! Sample and random commands for imports.

use millrace_api::config::{Cipher, StreamConfig};
use millrace_api::durable::{ContentType, Expiry, Tags};
use millrace_api::id::{BasinId, StreamId};
use millrace_api::name::{ClassName, FencingToken};
use millrace_api::position::StreamPosition;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::{DurableSettings, StreamRecord};
use proptest::prelude::*;

use super::harness::*;
use super::random::basin;

pub const ID: StreamId = StreamId(1);

pub fn begin(name: &str, id: u128, start: u64) -> BeginImport {
    BeginImport {
        create: create_stream(name, id),
        origin: "source".into(),
        start: StreamPosition::new(start, 7),
        cipher: None,
        most: None,
        json: false,
    }
}

pub fn end(tail: StreamPosition) -> EndImport {
    EndImport {
        stream: ID,
        tail,
        fencing_token: FencingToken::default(),
        config: StreamConfig::default(),
        class_name: None,
        now_ms: 9000,
        durable: None,
    }
}

/// A JSON stream with a TTL of 100 seconds.
pub fn imported(closed_at: Option<u64>) -> Box<ImportedState> {
    let settings = DurableSettings {
        content_type: ContentType::new("application/json").unwrap(),
        expiry: Some(Expiry::TtlSecs(100)),
        tags: Tags::of(StreamId(77)),
        fork: None,
        has_first_append: false,
    };
    Box::new(ImportedState {
        settings,
        closed_at,
        stream_seq: Some(b"7".into()),
    })
}

pub fn set_basin(importing: bool, revision: u64) -> SetBasinImport {
    SetBasinImport {
        name: basin_name(),
        id: BasinId(1),
        importing,
        revision,
    }
}

/// Random commands about imports.
pub fn commands() -> BoxedStrategy<Command> {
    let position = || (0u64..9, 0u64..3).prop_map(|(seq_num, at)| StreamPosition::new(seq_num, at));
    let id = || (1u128..9).prop_map(StreamId);
    prop_oneof![
        3 => (3u8..6, 4u128..9, position(), any::<[bool; 2]>()).prop_map(|(s, id, start, flags)| {
            let mut command = BeginImport { start, ..begin(&format!("s{s}"), id, 0) };
            command.create.basin = basin(0);
            command.cipher = flags[0].then_some(Cipher::Aes256Gcm);
            command.most = (flags[0] && flags[1]).then_some(5);
            command.json = flags[1];
            command.into()
        }),
        1 => (id(), position()).prop_map(|(stream, to)| SkipImport { stream, to, now_ms: 5 }.into()),
        1 => (id(), 0u64..9).prop_map(|(stream, verified)| NoteImportVerified { stream, verified }.into()),
        2 => (id(), position(), "[a]?", proptest::option::of("[a-c]")).prop_map(|(stream, tail, token, class)| {
            let fencing_token = FencingToken::new(token).unwrap();
            let class_name = class.map(|class| ClassName::new(class).unwrap());
            EndImport { stream, fencing_token, class_name, ..end(tail) }.into()
        }),
        1 => (id(), position(), proptest::option::of(0u64..3)).prop_map(|(stream, tail, closed_at)| {
            EndImport { stream, durable: Some(imported(closed_at)), ..end(tail) }.into()
        }),
        1 => id().prop_map(|stream| ForgetProducers { stream, through: 0, takeover: None }.into()),
        1 => id().prop_map(|stream| AbandonImport { stream, now_ms: 5 }.into()),
        1 => (any::<bool>(), 0u64..2).prop_map(|(importing, revision)| {
            SetBasinImport { name: basin(0), ..set_basin(importing, revision) }.into()
        }),
    ]
    .boxed()
}

/// Points a step at a stream that is importing, if there is one.
pub fn steer(view: View<'_>, command: &mut Command) {
    let streams = view.streams_after(None, 100).unwrap();
    let is_importing = |stream: &StreamRecord| stream.is_importing() && stream.deletion.is_none();
    let Some(stream) = streams.into_iter().find(is_importing) else {
        return;
    };
    match command {
        Command::SkipImport(c) => c.stream = stream.id,
        Command::NoteImportVerified(c) => c.stream = stream.id,
        Command::AbandonImport(c) => c.stream = stream.id,
        Command::EndImport(c) => (c.stream, c.tail) = (stream.id, stream.tail),
        _ => {}
    }
}
