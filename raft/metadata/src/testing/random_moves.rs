//! Random moves of streams between channels, and what holds of them.

use std::collections::BTreeMap;

use millrace_api::id::*;
use millrace_api::name::FencingToken;
use millrace_api::position::StreamPosition;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::{Fencing, StreamRecord};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::*;
use proptest::prelude::*;

use super::harness::Model;
use super::random::{Seen, all};

pub fn moving() -> BoxedStrategy<Command> {
    let side = || (1u32..3, 1u64..4).prop_map(|(channel, epoch)| (ChannelId(channel), Epoch(epoch)));
    let frames = proptest::collection::vec(any::<u8>(), 0..4);
    let left = (0u64..9, 0u64..9, proptest::option::of(0u64..9), frames);
    (1u128..9, 1u64..80, side(), side(), left)
        .prop_map(
            |(stream, streamlet, (from, from_epoch), (to, to_epoch), (tail, trim, seq_num, frames))| {
                MoveStream {
                    stream: StreamId(stream),
                    streamlet: StreamletId(streamlet),
                    from,
                    from_epoch,
                    to,
                    to_epoch,
                    tail: StreamPosition::new(tail, tail),
                    fencing: Fencing {
                        closed_at: None,
                        token: FencingToken::new("t").unwrap(),
                        seq_num,
                    },
                    trim,
                    forgotten: tail,
                    frames,
                }
                .into()
            },
        )
        .boxed()
}

/// Makes most guesses right, and leaves one of them in some commands.
pub fn steer(view: View<'_>, c: &mut MoveStream) {
    let guessed = c.clone();
    let Some(stream) = view.stream_by_id(c.stream).unwrap() else {
        return;
    };
    let Some(open) = stream.open else { return };
    let epoch = |channel| view.channel(channel).unwrap().map(|channel| channel.epoch);
    (c.streamlet, c.from) = (open.streamlet, open.channel);
    // The world has two.
    c.to = ChannelId(3 - open.channel.0.min(2));
    c.from_epoch = epoch(c.from).unwrap();
    c.to_epoch = epoch(c.to).unwrap_or(c.to_epoch);
    (c.tail, c.forgotten) = (stream.tail, stream.tail.seq_num);
    match guessed.streamlet.0 % 16 {
        0 => c.streamlet = guessed.streamlet,
        1 => c.from_epoch = guessed.from_epoch,
        2 => c.to_epoch = guessed.to_epoch,
        3 => (c.tail, c.forgotten) = (guessed.tail, guessed.forgotten),
        4 => c.to = guessed.to,
        _ => {}
    }
    c.trim = c.trim.min(c.tail.seq_num);
    c.fencing.seq_num = c.fencing.seq_num.filter(|seq| *seq < c.tail.seq_num);
}

/// What came along with streams that have moved.
pub type Frames = BTreeMap<StreamId, Vec<u8>>;

/// Checks what came along by itself.
pub fn check(state: &dyn Read, streams: &BTreeMap<StreamId, StreamRecord>) -> Frames {
    let rows = all::<ChannelStreamlets>(state).into_iter();
    let frames: Frames = rows
        .filter(|(_, row)| !row.frames.is_empty())
        .map(|((_, id), row)| (id, row.frames))
        .collect();
    for id in frames.keys() {
        let stream = &streams[id];
        let start = stream.open.map(|open| open.start);
        assert_eq!(
            start,
            Some(stream.tail),
            "what came along ends with the next flush of records"
        );
    }
    frames
}

/// Checks a command that was not refused.
pub fn check_step(command: &Command, before: &Seen, after: &Seen) {
    match command {
        Command::MoveStream(c) => check_move(c, before, after),
        Command::CommitFlush(c) => check_flush(c, before, after),
        _ => {}
    }
    let named = |id: &StreamId| match command {
        Command::CommitFlush(c) => {
            let has_records = |it: &FlushedStream| matches!(it.records, FlushedRecords::Run(_));
            c.streams.iter().any(|it| it.stream == *id && has_records(it))
        }
        _ => false,
    };
    let open = |seen: &Seen, id| {
        seen.streams
            .get(id)
            .and_then(|stream| Some(stream.open?.streamlet))
    };
    for (id, frames) in &before.frames {
        if open(before, id) == open(after, id) && !named(id) {
            assert_eq!(
                after.frames.get(id),
                Some(frames),
                "what came along stays until a flush takes records of the stream"
            );
        }
    }
}

fn check_move(c: &MoveStream, before: &Seen, after: &Seen) {
    for (channel, epoch) in [(c.from, c.from_epoch), (c.to, c.to_epoch)] {
        let channel = &before.channels[&channel];
        assert!(
            channel.epoch == epoch && channel.owner.is_some(),
            "both channels have the owners that were meant"
        );
    }
    let (was, is) = (&before.streams[&c.stream], &after.streams[&c.stream]);
    assert!(was.deletion.is_none(), "a stream that is to be deleted stays");
    assert_eq!(was.tail, c.tail, "what goes along follows the segments");
    let open = is.open.expect("it is open");
    assert_eq!(
        (open.channel, open.start, is.tail),
        (c.to, was.tail, was.tail),
        "the next streamlet begins where the last one ended"
    );
    let earlier = before.streams.values().filter_map(|stream| stream.open);
    assert!(
        earlier
            .into_iter()
            .all(|earlier| earlier.streamlet < open.streamlet),
        "each opening has a new id"
    );
    let brought = after.frames.get(&c.stream);
    assert_eq!(brought, Some(&c.frames).filter(|frames| !frames.is_empty()));
}

fn check_flush(c: &CommitFlush, before: &Seen, after: &Seen) {
    if before.channels[&c.channel].flush_seq == after.channels[&c.channel].flush_seq {
        return;
    }
    let with_records = |it: &&FlushedStream| matches!(it.records, FlushedRecords::Run(_));
    for flushed in c.streams.iter().filter(with_records) {
        let stream = before.streams.get(&flushed.stream);
        let open = stream.and_then(|stream| stream.open);
        if open.is_some_and(|open| (open.channel, open.streamlet) == (c.channel, flushed.streamlet)) {
            assert!(
                !after.frames.contains_key(&flushed.stream),
                "what came along ends with the flush that takes records of the stream"
            );
        }
    }
}

/// Another copy of a move that was taken gets the same answer, and changes nothing.
pub fn check_copy(model: &mut Model, command: &Command, answer: &Response) {
    if !matches!(command, Command::MoveStream(_)) {
        return;
    }
    let rows = |model: &Model| {
        (
            all::<Streams>(&model.state),
            all::<ChannelStreamlets>(&model.state),
        )
    };
    let before = rows(model);
    assert_eq!(model.run(command.clone()).as_ref(), Ok(answer));
    assert!(rows(model) == before, "a copy of a move changes nothing");
}
