use millrace_api::config::StorageClass;
use millrace_api::id::*;
use millrace_api::position::StreamPosition;

use crate::command::*;
use crate::query::ChannelStreamlet;
use crate::record::Fencing;
use crate::refused::Refused;
use crate::testing::harness::*;
use crate::testing::moves::{OTHER, STREAM, begin_other, flushed};

fn open_on(model: &Model, channel: ChannelId) -> Option<ChannelStreamlet> {
    model.view().open_streamlet(channel, STREAM).unwrap()
}

/// The way back, once the stream is where `there` has brought it.
fn back(there: &MoveStream, streamlet: StreamletId) -> MoveStream {
    MoveStream {
        streamlet,
        from: there.to,
        from_epoch: there.to_epoch,
        to: there.from,
        to_epoch: there.from_epoch,
        ..there.clone()
    }
}

#[test]
fn a_stream_goes_on_where_it_was_on_another_channel() {
    let (mut model, command) = flushed();
    let was = open_on(&model, CHANNEL).unwrap();
    assert_eq!((was.streamlet, was.frames.len()), (command.streamlet, 0));
    let moved = model.ok(command.clone());
    assert_eq!(moved.streamlet, StreamletId(model.index));
    assert_eq!(open_on(&model, CHANNEL), None);
    assert!(model.view().open_streamlets(CHANNEL).unwrap().is_empty());

    let stream = model.by_id(1);
    let open = stream.open.unwrap();
    assert_eq!((open.channel, open.streamlet), (OTHER, moved.streamlet));
    assert_eq!((open.start, stream.tail), (command.tail, command.tail));
    let expected = ChannelStreamlet {
        streamlet: moved.streamlet,
        fencing: command.fencing.clone(),
        trim: 3,
        forgotten: 10,
        frames: command.frames.clone(),
        ..was
    };
    assert_eq!(
        model.view().open_streamlets(OTHER).unwrap(),
        std::slice::from_ref(&expected)
    );
    assert_eq!(open_on(&model, OTHER), Some(expected));
    assert_eq!(model.segments(1), [(0, 10)]);

    model.ok(model.flush_on(OTHER, &[(1, 5)]));
    assert_eq!(model.segments(1), [(0, 10), (10, 15)]);
}

#[test]
fn a_move_that_is_asked_for_again_is_answered_like_the_first_time() {
    let (mut model, command) = flushed();
    let moved = model.ok(command.clone());
    assert_eq!(model.ok(command.clone()), moved);
    assert_eq!(
        open_on(&model, OTHER).unwrap().frames,
        command.frames,
        "and nothing else changes"
    );
    // Whatever becomes of the stream there, and of both channels.
    model.ok(model.flush_on(OTHER, &[(1, 5)]));
    assert_eq!(model.ok(command.clone()), moved);
    model.ok(expire(1, 1));
    model.ok(expire(2, 2));
    assert_eq!(model.ok(command.clone()), moved);
    model.ok(delete_stream("s1"));
    assert_eq!(model.ok(command), moved);
}

#[test]
fn a_copy_that_comes_when_the_stream_is_back_does_not_move_it_again() {
    let (mut model, command) = flushed();
    let there = model.ok(command.clone());
    let back = back(&command, there.streamlet);
    let here = model.ok(back.clone());
    assert_ne!(here.streamlet, command.streamlet, "each opening has a new id");
    assert_eq!(
        model.refused(command.clone()),
        Refused::StreamletNotOpen(command.streamlet)
    );
    assert_eq!(model.ok(back), here);
    assert_eq!(open_on(&model, CHANNEL).unwrap().streamlet, here.streamlet);
}

#[test]
fn what_came_along_ends_with_the_next_flush_of_records_of_the_stream() {
    let (mut model, command) = flushed();
    model.ok(create_stream("s2", 2));
    model.ok(ActivateStream {
        stream: StreamId(2),
        channel: OTHER,
    });
    model.ok(command.clone());
    let frames = |model: &Model| open_on(model, OTHER).unwrap().frames;
    model.ok(model.flush_on(OTHER, &[(2, 5)]));
    assert_eq!(frames(&model), command.frames, "a flush of other streams");

    for has_records in [true, false] {
        let (mut model, command) = flushed();
        let streamlet = model.ok(command.clone()).streamlet;
        let mut flush = model.flush_on(OTHER, &[(1, 5)]);
        if !has_records {
            flush.streams[0].records = FlushedRecords::None { tail: command.tail };
        }
        model.ok(flush);
        let left = if has_records { Vec::new() } else { command.frames };
        assert_eq!(frames(&model), left);
        assert_eq!(open_on(&model, OTHER).unwrap().streamlet, streamlet);
    }
}

#[test]
fn a_move_names_where_segments_end() {
    let (mut model, command) = flushed();
    let to = |seq_num| MoveStream {
        tail: StreamPosition::new(seq_num, command.tail.timestamp),
        trim: 0,
        forgotten: 0,
        ..command.clone()
    };
    assert_eq!(model.refused(to(11)), Refused::NotFlushed);
    let misfits = [
        to(9),
        MoveStream {
            tail: StreamPosition::new(10, 1),
            ..command.clone()
        },
        MoveStream {
            trim: 11,
            ..command.clone()
        },
        MoveStream {
            forgotten: 11,
            ..command.clone()
        },
        MoveStream {
            fencing: Fencing {
                seq_num: Some(10),
                ..command.fencing.clone()
            },
            ..command.clone()
        },
    ];
    for misfit in misfits {
        let refused = model.refused(misfit).to_string();
        assert_eq!(refused, "the state of the streamlet does not fit its tail");
    }
    model.ok(command);
}

#[test]
fn a_flush_of_the_channel_that_a_stream_has_left_passes_over_it() {
    let (mut model, command) = flushed();
    let late = model.flush_of(&[(1, 5)]);
    model.ok(command.clone());
    model.ok(late);
    assert_eq!(model.by_id(1).tail, command.tail);
    assert_eq!(model.segments(1), [(0, 10)]);
    assert_eq!(open_on(&model, OTHER).unwrap().frames, command.frames);
}

#[test]
fn both_epochs_that_a_move_names_must_be_current() {
    let moved = |channel, epoch| Refused::EpochMoved {
        channel,
        epoch: Epoch(epoch),
    };
    let (mut model, command) = flushed();
    let wrong = MoveStream {
        from_epoch: Epoch(2),
        ..command.clone()
    };
    assert_eq!(model.refused(wrong), moved(CHANNEL, 1));
    let wrong = MoveStream {
        to_epoch: Epoch(2),
        ..command.clone()
    };
    assert_eq!(model.refused(wrong), moved(OTHER, 1));

    model.ok(expire(2, 2));
    assert_eq!(
        model.refused(command.clone()),
        Refused::ChannelInactive(OTHER),
        "nobody gets it"
    );
    model.ok(register(2, 3));
    model.ok(AssignChannel {
        channel: OTHER,
        ..assign(2, 3)
    });
    assert_eq!(
        model.refused(command.clone()),
        moved(OTHER, 2),
        "what was refused stays refused"
    );

    let (mut model, command) = flushed();
    model.ok(expire(1, 1));
    assert_eq!(model.refused(command.clone()), Refused::ChannelInactive(CHANNEL));
    model.ok(assign(2, 2));
    assert_eq!(
        model.refused(command.clone()),
        Refused::ChannelInactive(CHANNEL),
        "its next owner has not begun"
    );
    model.ok(seal(1, 5, 2, 0));
    model.ok(activate_channel(2));
    assert_eq!(model.refused(command), moved(CHANNEL, 2));
}

#[test]
fn a_stream_may_move_to_an_owner_that_is_still_recovering() {
    let (mut model, command) = flushed();
    let channel = ChannelId(6);
    begin_other(&mut model, channel, StorageClass::Express);
    model.ok(MoveStream {
        to: channel,
        ..command
    });
    assert_eq!(model.view().open_streamlets(channel).unwrap().len(), 1);
}

#[test]
fn a_stream_that_is_to_be_deleted_or_gone_does_not_move() {
    let (mut model, command) = flushed();
    model.ok(delete_stream("s1"));
    assert_eq!(
        model.refused(command.clone()),
        Refused::StreamDeletionPending(stream_name("s1"))
    );
    model.ok(CloseStreamlet {
        stream: STREAM,
        streamlet: command.streamlet,
        channel: CHANNEL,
        epoch: Epoch(1),
    });
    assert_eq!(
        model.refused(command.clone()),
        Refused::StreamletNotOpen(command.streamlet)
    );
    model.ok(DropSegments {
        stream: STREAM,
        limit: 0,
        now_ms: 6000,
    });
    model.ok(PurgeStream { stream: STREAM });
    assert_eq!(model.refused(command), Refused::StreamGone);
}

#[test]
fn a_stream_moves_from_where_it_is() {
    let (mut model, command) = flushed();
    let streamlet = StreamletId(command.streamlet.0 + 1);
    let wrong = MoveStream {
        streamlet,
        ..command.clone()
    };
    assert_eq!(model.refused(wrong), Refused::StreamletNotOpen(streamlet));
    let wrong = back(&command, command.streamlet);
    assert_eq!(model.refused(wrong), Refused::StreamletNotOpen(command.streamlet));
    model.deactivate(1, 0, 400);
    assert_eq!(
        model.refused(command.clone()),
        Refused::StreamletNotOpen(command.streamlet)
    );
}

#[test]
fn a_stream_moves_to_another_channel_of_the_same_class() {
    let (mut model, command) = flushed();
    let mut refused = |to| {
        let command = MoveStream {
            to,
            ..command.clone()
        };
        model.refused(command).to_string()
    };
    assert_eq!(refused(CHANNEL), "a move from channel 4 to itself");
    assert_eq!(refused(ChannelId(7)), "channel 7 does not exist");
    begin_other(&mut model, ChannelId(7), StorageClass::Standard);
    let wrong = MoveStream {
        to: ChannelId(7),
        ..command
    };
    assert_eq!(
        model.refused(wrong).to_string(),
        "channel 7 has another storage class than channel 4"
    );
}

#[test]
fn what_goes_along_is_bounded() {
    let (mut model, command) = flushed();
    let with = |len| MoveStream {
        frames: vec![0; len],
        ..command.clone()
    };
    assert_eq!(
        model.refused(with(MOVED_FRAMES_BYTES_MAX + 1)).to_string(),
        "a move with 1048577 bytes of frames; at most 1048576"
    );
    model.ok(with(MOVED_FRAMES_BYTES_MAX));
}
