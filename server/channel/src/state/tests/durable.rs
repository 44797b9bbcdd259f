//! Closing, producers, and appends of several frames.

use millrace_api::durable::{Conditions, ContentType, Producer, Reason, parse_body};
use millrace_metadata::query::PRODUCERS_MAX;

use super::*;

impl Channel {
    fn post(&mut self, body: &str, closes: bool, conditions: Conditions) -> AppendReply {
        let batch = parse_body(
            &body.to_owned().into(),
            &ContentType::default(),
            closes,
            conditions,
        );
        self.append_batch(batch.unwrap().unwrap(), Source::Unary)
    }

    fn make_durable(&mut self) {
        while self.state.write_deadline().is_some() {
            let slot = self.write();
            self.durable(slot);
        }
    }

    fn outcome(&mut self, conditions: Conditions) -> Result<(), Reason> {
        let mut answer = self.post("x", false, conditions);
        self.make_durable();
        answer.try_recv().unwrap().map(drop).map_err(reason)
    }
}

fn by(key: u128, epoch: u64, seq: u64) -> Conditions {
    Conditions {
        producer: Some(Producer { key, epoch, seq }),
        ..Conditions::default()
    }
}

fn reason(refusal: Refusal) -> Reason {
    match refusal {
        Refusal::Declined(declined) => declined.reason,
        other => panic!("{other}"),
    }
}

#[test]
fn one_chunk_takes_all_frames_and_the_stamp_and_a_duplicate_waits_for_it() {
    let mut channel = Channel::new();
    let original = channel.post(&"x".repeat(3_000_000), false, by(1, 0, 0));
    let mut duplicate = channel.post("x", false, by(1, 0, 0));
    assert_eq!(channel.state.next_chunk(channel.now).unwrap().frame_count(), 4);
    assert!(waits(&mut duplicate));
    channel.durable(ChunkSeq(0));
    assert_eq!(ack(original).end.seq_num, 3);
    assert_eq!(reason(refusal(duplicate)), Reason::Duplicate(0));
}

#[test]
fn a_refused_request_does_not_change_its_producer() {
    let mut channel = Channel::new();
    let with = |stream_seq: &'static str, conditions| Conditions {
        stream_seq: Some(stream_seq.into()),
        ..conditions
    };
    assert_eq!(channel.outcome(by(1, 5, 1)), Err(Reason::Gap(0)));
    assert_eq!(channel.outcome(with("b", by(1, 5, 0))), Ok(()));
    assert_eq!(channel.outcome(by(1, 4, 1)), Err(Reason::StaleEpoch(5)));
    assert_eq!(channel.outcome(by(1, 6, 1)), Err(Reason::EpochNotAtZero));
    assert_eq!(channel.outcome(with("z", by(1, 5, 2))), Err(Reason::Gap(1)));
    assert_eq!(channel.outcome(with("b", by(1, 6, 0))), Err(Reason::StreamSeq));
    assert_eq!(channel.outcome(with("c", by(1, 5, 1))), Ok(()));
}

#[test]
fn a_forgotten_producer_is_adopted_at_its_lowest_waiting_number() {
    let mut channel = Channel::new();
    for key in 1..=PRODUCERS_MAX as u128 + 1 {
        channel.outcome(by(key, 0, 0)).unwrap();
    }
    assert_eq!(channel.outcome(by(2, 0, 0)), Err(Reason::Duplicate(0)));
    for seq in [3, 2] {
        assert_eq!(channel.outcome(by(1, 0, seq)), Err(Reason::Gap(0)));
    }
    assert_eq!(channel.outcome(by(1, 0, 2)), Err(Reason::AwaitsEarlier));
    channel.now += Duration::from_secs(5);
    assert_eq!(channel.outcome(by(1, 0, 3)), Err(Reason::Gap(0)));
    for seq in [2, 3] {
        assert_eq!(channel.outcome(by(1, 0, seq)), Ok(()));
    }
    assert_eq!(channel.outcome(by(1, 0, 1)), Err(Reason::Forgotten));

    // A new producer keeps its order, however late its first request is.
    for seq in 1..5 {
        assert_eq!(channel.outcome(by(5000, 0, seq)), Err(Reason::Gap(0)));
        channel.now += Duration::from_secs(20);
    }
    for _ in 0..3 {
        assert_eq!(channel.outcome(by(5000, 0, 5)), Err(Reason::AwaitsEarlier));
        channel.now += Duration::from_secs(20);
    }
    for seq in 0..6 {
        assert_eq!(channel.outcome(by(5000, 0, seq)), Ok(()));
    }
}

#[test]
fn a_producer_whose_first_request_never_comes_is_refused_for_good() {
    for (seq, at_first) in [(3, Reason::Gap(0)), (40, Reason::AwaitsEarlier)] {
        let mut channel = Channel::new();
        assert_eq!(channel.outcome(by(1, 0, seq)), Err(at_first));
        channel.now += Duration::from_secs(10);
        assert_eq!(channel.outcome(by(1, 0, seq + 1)), Err(at_first));
        for seq in [seq, seq + 1] {
            assert_eq!(channel.outcome(by(1, 0, seq)), Err(Reason::Forgotten));
        }
        assert_eq!(channel.outcome(by(1, 1, 0)), Ok(()));
    }
}

#[test]
fn a_flush_has_the_durable_state_and_a_cut_the_assigned_one() {
    let mut channel = Channel::new();
    channel.outcome(by(1, 0, 0)).unwrap();
    let _closing = channel.post("x", true, by(1, 0, 1));
    let flushed = channel.begin_flush().streams.remove(0);
    assert_eq!(
        (
            flushed.producers.unwrap().entries[0].last_seq,
            flushed.fencing.closed_at
        ),
        (0, None)
    );
    let cut = channel.state.cut(STREAM, channel.now).unwrap();
    assert_eq!(
        (cut.producers.unwrap().entries[0].last_seq, cut.fencing.closed_at),
        (1, Some(2))
    );
}

#[test]
fn a_closed_stream_lets_no_reader_wait_and_takes_only_trims() {
    let mut channel = Channel::new();
    let _closing = channel.post("x", true, Conditions::default());
    let (mut late, mut reader) = (channel.append(one("late")), channel.read(Seek::SeqNum(2), true));
    assert!(waits(&mut late) && waits(&mut reader), "the close is not durable");
    channel.make_durable();
    assert_eq!(reason(refusal(late)), Reason::Closed);
    assert_eq!(reader.try_recv().unwrap().unwrap().view().closed_at, Some(1));
    assert_eq!(
        reason(refusal(channel.append(input(vec![command("fence", b"f")])))),
        Reason::Closed
    );
    let probe = channel.append(proto::AppendInput {
        fencing_token: Some("f".into()),
        ..one("x")
    });
    assert!(matches!(refusal(probe), Refusal::FencingTokenMismatch { .. }));
    let trim = channel.append(input(vec![command("trim", &9u64.to_be_bytes())]));
    channel.make_durable();
    assert_eq!(ack(trim).end.seq_num, 3);
    assert_eq!(
        channel
            .read(Seek::SeqNum(0), true)
            .try_recv()
            .unwrap()
            .unwrap()
            .view()
            .end(),
        1
    );
}

#[test]
fn producers_beyond_the_budget_make_a_stream_dormant_unless_one_waits_within_the_budget() {
    let mut channel = Channel::new();
    channel.state.limits.flush.producer_bytes = 1024;
    for (keys, is_crowded) in [(0..2, false), (2..30, true)] {
        for key in keys {
            channel.outcome(by(key, 0, 0)).unwrap();
        }
        assert_eq!(channel.state.idle_streams(channel.now), []);
        channel.state.flush_idle_if_crowded(channel.now);
        assert_eq!(channel.state.is_flush_due(channel.now), is_crowded);
    }
    let plan = channel.state.begin_flush(channel.now);
    channel.state.flushed(plan.seq, 77);
    assert_eq!(channel.state.idle_streams(channel.now).len(), 1);
    assert_eq!(channel.outcome(by(99, 0, 1)), Err(Reason::Gap(0)));
    assert_eq!(
        channel.state.idle_streams(channel.now).len(),
        1,
        "its table is too large"
    );
    // Streams without producers crowd the channel.
    for stream in [100, 101].map(StreamId) {
        let start = StreamletStart {
            producers: None,
            ..channel.state.streams[&STREAM].standing()
        };
        channel.state.open(stream, start, Writers::default(), channel.now);
    }
    (
        channel.state.limits.flush.producer_bytes,
        channel.state.limits.flush.active_streams,
    ) = (1 << 20, 2);
    assert!(!channel.state.idle_streams(channel.now).contains(&STREAM));
    channel.state.limits.flush.active_streams = 1;
    assert!(
        channel.state.idle_streams(channel.now).contains(&STREAM),
        "too many wait"
    );
}

#[test]
fn streams_with_waiting_producers_keep_only_half_of_the_producer_budget() {
    let mut channel = Channel::new();
    for stream in (100..110).map(StreamId) {
        let start = channel.state.streams.get(&STREAM).unwrap().standing();
        channel.state.open(stream, start, Writers::default(), channel.now);
        let batch = parse_body(&"x".into(), &ContentType::default(), false, by(1, 0, 1));
        let streamlet = channel.state.streams.get_mut(&stream).unwrap();
        let judged = streamlet.judge(&batch.unwrap().unwrap(), &Source::Unary, channel.now);
        assert_eq!(judged.map(drop).map_err(reason), Err(Reason::Gap(0)));
        channel.state.limits.flush.producer_bytes = 6 * streamlet.producer_bytes();
    }
    let idle = channel.state.idle_streams(channel.now);
    assert_eq!(idle.into_iter().filter(|stream| *stream != STREAM).count(), 7);
}

#[test]
fn the_first_key_is_stamped_once_and_another_is_refused_when_that_is_durable() {
    let mut channel = Channel::new();
    let with_key = |channel: &mut Channel, key_check, match_seq_num| {
        let input = proto::AppendInput {
            match_seq_num,
            ..one("x")
        };
        let batch = AppendBatch::from_proto(input)
            .unwrap()
            .with_key_check(Some(key_check));
        channel.append_batch(batch, Source::Unary)
    };
    let refused = with_key(&mut channel, 2, Some(9));
    assert!(matches!(refusal(refused), Refusal::SeqNumMismatch { .. }));
    let [first, mut wrong, second] = [1, 2, 1].map(|key| with_key(&mut channel, key, None));
    assert_eq!(channel.state.next_chunk(channel.now).unwrap().frame_count(), 3);
    assert!(waits(&mut wrong));
    channel.durable(ChunkSeq(0));
    assert_eq!(refusal(wrong), Refusal::WrongKey);
    assert_eq!([first, second].map(|it| ack(it).end.seq_num), [1, 2]);

    // A takeover reads only the last stamp without a producer.
    let conditions = Conditions {
        stream_seq: Some("a".into()),
        ..Conditions::default()
    };
    let batch = parse_body(&"x".into(), &ContentType::default(), false, conditions)
        .unwrap()
        .unwrap();
    let streamlet = channel.state.streams.get_mut(&STREAM).unwrap();
    let commanded = streamlet.sequenced(&batch, StreamPosition::new(3, 0), ChunkSeq(1));
    assert_eq!(commanded.unwrap().stamp.unwrap().key_check, Some(1));
}
