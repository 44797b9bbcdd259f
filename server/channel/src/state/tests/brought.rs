//! A stream that leaves one channel and goes on in another, with records that are in no segment.

use millrace_api::read::Seek;

use super::flush::forgetful;
use super::*;
use crate::brought::Brought;

fn may_leave(channel: &Channel) -> bool {
    channel.state.may_leave(STREAM)
}

/// The stream goes from one channel to the other, which opens it.
fn go(from: &mut Channel, to: &mut Channel, id: u64) {
    assert!(may_leave(from));
    let leaving = from.state.leaves(STREAM).expect("it is open");
    from.state.has_left(STREAM);
    from.carry_out();
    let start = StreamletStart {
        id: StreamletId(id),
        ..leaving.start
    };
    let brought = Brought::of_metadata(leaving.frames, start.forgotten, to.now).expect("they can be read");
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
fn a_stream_that_comes_back_is_flushed_once() {
    let mut channel = Channel::new();
    channel.acknowledged(one("a"));
    let mut there = moved(&mut channel);
    let slot = there.write();
    there.durable(slot);
    go(&mut there, &mut channel, 5);
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(channel.begin_flush().streams.len(), 1);
}

/// Writers wait neither for a chunk nor for a segment.
#[test]
fn what_is_not_durable_yet_goes_along_and_is_acknowledged_with_its_chunk() {
    let mut channel = Channel::new();
    channel.acknowledged(one("a"));
    let mut sent = channel.append_in(one("b"), numbered(1));
    let slot = channel.write();
    let mut unsent = channel.append_in(one("c"), numbered(2));
    let mut there = moved(&mut channel);
    // A later owner may have moved the stream, which has found neither.
    assert!(waits(&mut sent) && waits(&mut unsent));
    let counted = format!("{:?}", channel.state.appended());
    assert!(counted.contains("batches: 3,"), "{counted}");

    let again = there.append_in(one("c"), numbered(2));
    let slot_there = there.write();
    there.durable(slot_there);
    assert_eq!(ack(again).start.seq_num, 2, "it is not applied twice");
    // It comes back before its chunks are durable: they have nothing of what it is now.
    go(&mut there, &mut channel, 5);
    channel.durable(slot);
    assert!(channel.state.is_arriving(STREAM));
    let slot = channel.write();
    channel.durable(slot);
    let acks = [ack(sent), ack(unsent)];
    assert_eq!(
        acks.map(|it| (it.start.seq_num, it.tail.seq_num)),
        [(1, 2), (2, 3)]
    );
    assert_eq!(frames(channel.read(Seek::SeqNum(0), false)).0, [0, 1, 2]);
}

/// One that has commands goes by way of a segment, and is durable before.
#[test]
fn a_command_that_is_not_durable_yet_keeps_the_stream() {
    let mut channel = Channel::new();
    let fenced = channel.append(input(vec![command("fence", b"token")]));
    assert!(!may_leave(&channel));
    let slot = channel.write();
    channel.durable(slot);
    ack(fenced);
    assert!(!may_leave(&channel), "it has to be flushed");
}

/// It would name a stream that may be elsewhere.
#[test]
fn no_flush_begins_while_nobody_knows_whether_a_stream_comes_back() {
    let mut channel = Channel::new();
    channel.acknowledged(one("a"));
    channel.state.flush_soon(STREAM);
    let now = channel.now;
    channel.state.leaves(STREAM).expect("it is open");
    assert_eq!(channel.state.flush_deadline(now), None);
    channel.state.stays(STREAM, now);
    assert_eq!(channel.state.flush_deadline(now), Some(now));
    assert_eq!(channel.begin_flush().streams.len(), 1);
}

/// Otherwise each of several streams that move one after the other would wait for a flush of the whole channel.
#[test]
fn a_flush_that_has_the_stream_is_followed_by_none_for_its_sake() {
    let mut channel = Channel::new();
    channel.acknowledged(one("a"));
    channel.state.flush_soon(STREAM);
    let now = channel.now;
    assert_eq!(channel.state.flush_deadline(now), Some(now));
    let flush = channel.begin_flush();
    channel.state.flush_soon(STREAM);
    channel.state.flushed(flush.seq, 1);
    channel.acknowledged(one("b"));
    assert!(channel.state.flush_deadline(now) > Some(now));
}

#[test]
fn a_stream_that_is_too_much_to_go_along_is_flushed_first() {
    let mut channel = Channel::new();
    assert!(may_leave(&channel), "an empty one");
    channel.acknowledged(input(vec![command("trim", &0u64.to_be_bytes())]));
    assert!(!may_leave(&channel), "the next owner does not look for commands");

    let mut channel = Channel::new();
    let long = one(&"x".repeat(200 << 10));
    channel.acknowledged(long.clone());
    channel.acknowledged(long.clone());
    assert!(may_leave(&channel));
    channel.acknowledged(long);
    assert!(!may_leave(&channel), "more than metadata take");
    let flush = channel.begin_flush();
    channel.state.flushed(flush.seq, 1);
    assert!(may_leave(&channel));

    let mut channel = forgetful(u64::MAX);
    for _ in 0..3 {
        channel.acknowledged(one(&"x".repeat(1000)));
    }
    assert!(!may_leave(&channel), "not all of it is in memory");
}

/// The move may be committed after the channel has ended, so it is enough that it was proposed.
#[test]
fn what_a_move_has_taken_from_an_unsent_chunk_has_an_unknown_outcome_when_the_channel_ends() {
    for is_decided in [false, true] {
        let mut channel = Channel::new();
        let unsent = channel.append(one("a"));
        channel.state.leaves(STREAM).expect("it is open");
        if is_decided {
            channel.state.has_left(STREAM);
        }
        channel.state.stop();
        channel.carry_out();
        assert_eq!(refusal(unsent), Refusal::Unknown);
    }
}

#[test]
fn an_input_that_came_along_is_not_denied_when_its_new_channel_ends() {
    let mut channel = Channel::new();
    let _first = channel.append_in(one("a"), numbered(1));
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
