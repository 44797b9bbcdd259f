//! A stream that is ready to move.

use millrace_api::config::StorageClass;
use millrace_api::id::*;
use millrace_api::name::FencingToken;
use millrace_metadata::command::*;
use millrace_metadata::record::Fencing;

use super::harness::*;

pub const STREAM: StreamId = StreamId(1);
/// Where streams move to.
pub const OTHER: ChannelId = ChannelId(5);

/// A channel of node 2, and of the class of [`CHANNEL`], that is still recovering.
pub fn begin_other(model: &mut Model, channel: ChannelId, class: StorageClass) {
    model.ok(CreateChannel { channel, class });
    model.ok(AssignChannel {
        channel,
        ..assign(2, 2)
    });
}

/// Ten records of a stream, all in segments, and the move of the stream to another channel.
pub fn flushed() -> (Model, MoveStream) {
    let mut model = Model::with_active(&[1]);
    model.ok(register(2, 2));
    begin_other(&mut model, OTHER, StorageClass::Express);
    model.ok(ActivateChannel {
        channel: OTHER,
        epoch: Epoch(1),
    });
    model.ok(model.flush_of(&[(1, 10)]));
    let stream = model.by_id(1);
    let command = MoveStream {
        stream: STREAM,
        streamlet: stream.open.unwrap().streamlet,
        from: CHANNEL,
        from_epoch: Epoch(1),
        to: OTHER,
        to_epoch: Epoch(1),
        tail: stream.tail,
        fencing: Fencing {
            closed_at: None,
            token: FencingToken::new("x").unwrap(),
            seq_num: Some(4),
        },
        trim: 3,
        forgotten: 10,
        frames: vec![7, 8],
    };
    (model, command)
}
