//! A stream that a move at cluster version 2 has left in the metadata, with records that are in no segment.

use millrace_api::read::Seek;

use super::*;
use crate::brought::Brought;

/// Opens the stream in `to` from the row that such a move wrote. All its records in `from` are durable.
fn go(from: &mut Channel, to: &mut Channel, id: u64) {
    let flushed = from.state.streamlet(STREAM).expect("it is open").flushed();
    let streamlet = from.state.streams.get_mut(&STREAM).expect("it is open");
    let records = streamlet.recent_from(Seek::SeqNum(flushed.seq_num), 0, usize::MAX, usize::MAX);
    let records = records.expect("they are in memory");
    let mut row: Vec<u8> = records.iter().flat_map(|frame| frame.bytes.to_vec()).collect();
    let table = streamlet.writers.table_within(usize::MAX);
    row.extend_from_slice(&FrameBuffer::new().encode_writers(STREAM, streamlet, &table).bytes);
    let start = StreamletStart {
        id: StreamletId(id),
        tail: flushed,
        forgotten: streamlet.writers.forgotten().min(flushed.seq_num),
        ..streamlet.standing()
    };
    from.state.has_left(STREAM);
    let brought = Brought::of_metadata(row, start.forgotten, to.now).expect("they can be read");
    to.state.open(STREAM, start, brought.writers, to.now);
    // A recovery may find them in a chunk.
    to.state.bring(STREAM, &brought.records, to.now);
    to.state.bring(STREAM, &brought.records, to.now);
}

/// Another channel, which has opened the stream.
fn moved(channel: &mut Channel) -> Channel {
    let mut there = Channel::without_streams(channel.state.limits.clone());
    go(channel, &mut there, 4);
    there
}

#[test]
fn a_stream_goes_on_elsewhere_with_what_no_segment_has() {
    let mut channel = Channel::new();
    channel.acknowledged(one("in a segment"));
    let flush = channel.begin_flush();
    assert!(
        channel
            .state
            .streamlet(STREAM)
            .is_some_and(Streamlet::is_being_flushed)
    );
    channel.state.flushed(flush.seq, 1);
    let first = channel.append_in(one("b"), numbered(1));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(first).start.seq_num, 1);
    channel.acknowledged(one("c"));

    let mut there = moved(&mut channel);
    let mut again = there.append_in(one("b"), numbered(1));
    let mut next = there.append(proto::AppendInput {
        match_seq_num: Some(3),
        ..one("d")
    });
    assert!(there.state.is_arriving(STREAM));
    assert!(
        waits(&mut again) && waits(&mut next),
        "nothing is durable here yet"
    );
    let slot = there.write();
    there.durable(slot);
    assert!(!there.state.is_arriving(STREAM));
    let (again, next) = (ack(again), ack(next));
    assert_eq!(
        (again.start.seq_num, again.tail.seq_num),
        (1, 4),
        "its first place"
    );
    assert_eq!((next.start.seq_num, next.tail.seq_num), (3, 4));
    assert_eq!(frames(there.read(Seek::SeqNum(1), false)).0, [1, 2, 3]);
    let counted = format!("{:?}", there.state.appended());
    assert!(
        counted.contains("batches: 1,"),
        "what came along was counted before: {counted}"
    );

    let flush = there.begin_flush();
    let of_stream = &flush.streams[0];
    assert_eq!((of_stream.first_seq, of_stream.tail.seq_num), (1, 4));
    let streamlets: Vec<_> = flush.frames.iter().map(|it| it.header.streamlet).collect();
    assert_eq!(streamlets, [StreamletId(4); 3]);
}

#[test]
fn timestamps_go_on_from_the_records_that_came_along() {
    let mut channel = Channel::new();
    channel.acknowledged(one("a"));
    let there = moved(&mut channel);
    let assigned = there.state.streamlet(STREAM).expect("it is open").assigned();
    assert_eq!(assigned, StreamPosition::new(1, NOW_MS));
}

#[test]
fn an_input_that_came_along_is_not_denied_when_its_new_channel_ends() {
    let mut channel = Channel::new();
    let _first = channel.append_in(one("a"), numbered(1));
    let slot = channel.write();
    channel.durable(slot);
    let mut there = moved(&mut channel);
    let again = there.append_in(one("a"), numbered(1));
    let new = there.append(one("b"));
    there.state.stop();
    there.carry_out();
    assert_eq!(
        (refusal(again), refusal(new)),
        (Refusal::Unknown, Refusal::Stopped)
    );
}
