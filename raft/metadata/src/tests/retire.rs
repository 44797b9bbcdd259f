use millrace_api::config::StorageClass;
use millrace_api::id::*;

use crate::command::*;
use crate::query::{ChannelPhase, ChannelRecord, heir};
use crate::refused::Refused;
use crate::testing::harness::*;
use crate::testing::moves::flushed;
use crate::testing::retire::retire;

/// The second channel of [`flushed`]. It has no streams.
const OTHER: ChannelId = ChannelId(5);

fn close(channel: ChannelId) -> CloseChannel {
    CloseChannel {
        channel,
        pinned: false,
    }
}

fn record(model: &Model, channel: ChannelId) -> ChannelRecord {
    model.view().channel(channel).unwrap().unwrap()
}

#[test]
fn a_channel_retires_when_its_streams_have_left_and_continues_its_counters() {
    let (mut model, leaving) = flushed();
    let says = |refused: Refused| refused.to_string();
    assert_eq!(
        says(model.refused(retire(CHANNEL, 1))),
        "channel 4 is not closing"
    );
    model.ok(CloseChannel {
        channel: CHANNEL,
        pinned: true,
    });
    model.ok(close(CHANNEL));
    assert_eq!(
        says(model.refused(retire(CHANNEL, 1))),
        "channel 4 still has streams"
    );
    assert_eq!(model.view().open_streams(CHANNEL, 10).unwrap(), [StreamId(1)]);
    model.ok(leaving);
    model.ok(retire(CHANNEL, 1));
    let retired = record(&model, CHANNEL);
    assert_eq!(retired.phase, ChannelPhase::Retired { pinned: true });
    assert_eq!((retired.owner, retired.epochs.len()), (None, 0));
    assert_eq!((retired.epoch, retired.checkpoint.epoch), (Epoch(2), Epoch(3)));
    assert_eq!(model.segments(1), [(0, 10)]);

    model.ok(retire(CHANNEL, 1));
    model.ok(close(CHANNEL));
    assert_eq!(model.refused(assign(1, 1)), Refused::ChannelInactive(CHANNEL));
    assert_eq!(record(&model, CHANNEL), retired);

    model.ok(ReopenChannel { channel: CHANNEL });
    assert_eq!(model.ok(assign(1, 1)), Epoch(3));
    model.ok(activate_channel(3));
    assert_eq!(record(&model, CHANNEL).flush_seq, FlushSeq(1));
    model.ok(close(CHANNEL));
    let late = model.refused(retire(CHANNEL, 1));
    assert!(matches!(late, Refused::EpochMoved { .. }), "{late}");
}

#[test]
fn a_closing_channel_activates_nothing_until_it_is_reopened() {
    let (mut model, _) = flushed();
    model.ok(create_stream("s2", 2));
    let activate = ActivateStream {
        stream: StreamId(2),
        channel: OTHER,
    };
    let before = record(&model, OTHER);
    model.ok(close(OTHER));
    assert_eq!(model.refused(activate.clone()), Refused::ChannelInactive(OTHER));
    model.ok(ReopenChannel { channel: OTHER });
    assert_eq!(record(&model, OTHER), before);
    model.ok(activate);
}

#[test]
fn a_move_under_way_reaches_a_closing_channel_but_never_a_retired_one() {
    let (mut model, arriving) = flushed();
    model.ok(close(OTHER));
    model.ok(arriving);
    model.refused(retire(OTHER, 1));

    let (mut model, arriving) = flushed();
    model.ok(close(OTHER));
    model.ok(retire(OTHER, 1));
    model.refused(arriving.clone());
    model.ok(ReopenChannel { channel: OTHER });
    model.ok(AssignChannel {
        channel: OTHER,
        ..assign(2, 2)
    });
    model.refused(arriving);
}

#[test]
fn a_deleting_stream_and_an_unsealed_epoch_each_keep_a_channel_from_retiring() {
    let (mut model, leaving) = flushed();
    model.ok(close(CHANNEL));
    model.ok(delete_stream("s1"));
    model.refused(retire(CHANNEL, 1));
    model.ok(CloseStreamlet {
        stream: leaving.stream,
        streamlet: leaving.streamlet,
        channel: CHANNEL,
        epoch: Epoch(1),
    });
    assert_eq!(model.ok(assign(1, 1)), Epoch(2));
    model.refused(retire(CHANNEL, 1));
    model.refused(retire(CHANNEL, 2));
    model.ok(seal(1, 3, 2, 0));
    model.ok(activate_channel(2));
    model.ok(retire(CHANNEL, 2));
    assert!(record(&model, CHANNEL).epochs.is_empty());
}

#[test]
fn the_last_open_channel_of_a_class_stays_and_inherits_everything() {
    let (mut model, leaving) = flushed();
    let (standard, last) = (ChannelId(6), ChannelId(7));
    for (channel, class) in [(standard, StorageClass::Standard), (last, StorageClass::Express)] {
        model.ok(CreateChannel { channel, class });
    }
    assert_eq!(
        model.refused(close(standard)).to_string(),
        "channel 6 is the last open channel of the storage class standard"
    );
    let heirs = |model: &Model| {
        let all = model.view().channels().unwrap();
        [CHANNEL, OTHER].map(|channel| heir(&all, channel))
    };
    model.ok(leaving);
    model.ok(close(CHANNEL));
    assert_eq!(heirs(&model), [None, None]);
    model.ok(retire(CHANNEL, 1));
    assert_eq!(heirs(&model), [Some(OTHER), None]);
    model.ok(close(OTHER));
    assert_eq!(heirs(&model), [Some(last), None]);
    model.refused(close(last));
    assert_eq!(
        model.refused(close(ChannelId(9))),
        Refused::ChannelUnknown(ChannelId(9))
    );
}
