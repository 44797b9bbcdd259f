//! A state with a stream index.

use millrace_api::config::{Patch, RetentionPolicy, StreamReconfiguration};
use millrace_api::id::StreamId;
use millrace_metadata::command::*;
use millrace_metadata::query::Due;
use millrace_metadata::version::Version;

use super::harness::*;

/// Active streams 1 and 2, each with segments of 10 records and 80 metered bytes that were flushed at 5,000 ms.
pub fn indexed(segments: usize) -> Model {
    let mut model = Model::with_active(&[1, 2]);
    model.ok(SetVersion { version: Version(3) });
    model.ok(IndexStreams { limit: 0 });
    for _ in 0..segments {
        model.ok(model.flush_of(&[(1, 10), (2, 10)]));
    }
    model
}

pub fn configure(model: &mut Model, name: &str, retention: RetentionPolicy, empty_secs: u64) {
    model.ok(ReconfigureStream {
        basin: basin_name(),
        name: stream_name(name),
        change: StreamReconfiguration {
            retention: Patch::Set(retention),
            delete_on_empty_min_age_secs: Patch::Set(empty_secs),
            ..StreamReconfiguration::default()
        },
        class_name: None,
        now_ms: Some(6000),
        max_attempts: None,
    });
}

pub fn due(at_ms: u64, stream: u128) -> Due {
    Due {
        at_ms,
        stream: StreamId(stream),
    }
}
