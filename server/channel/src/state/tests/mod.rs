//! A channel's decisions without a store: appends, conditions, reads, trims, writers.

mod brought;
mod distant_chunks;
mod durable;
mod flush;
mod import;
mod partial_flush;
mod speculation;
mod traced;

use std::time::Duration;

use millrace_api::batch::AppendBatch;
use millrace_api::config::{Cipher, ResolvedStreamConfig, TimestampingMode};
use millrace_api::id::{BasinId, ChannelId, FlushSeq, WriterId};
use millrace_api::name::FencingToken;
use millrace_api::proto;
use millrace_api::read::Seek;
use millrace_metadata::query::Fencing;
use millrace_server_base::config::FlushLimits;
use millrace_server_base::config::TrimGrace;
use tokio::sync::oneshot;

use super::*;
use crate::admission::Permit;
use crate::message::AppendAck;
use crate::message::{ReadView, SessionGate, Source};
use crate::writers::WriterInput;

const STREAM: StreamId = StreamId(7);
const NOW_MS: u64 = 1_000_000;

type AppendReply = oneshot::Receiver<Result<AppendAck, Refusal>>;
type ReadAnswer = oneshot::Receiver<Result<ReadReply, Refusal>>;

/// Frames do not stay in memory because they wait for a flush.
fn none_waits() -> FlushLimits {
    FlushLimits {
        bytes: 0,
        unflushed_bytes_max: u64::MAX,
        ..FlushLimits::default()
    }
}

struct Channel {
    state: ChannelState,
    now: Instant,
}

impl Channel {
    fn new() -> Self {
        Self::with_tail(StreamPosition::default())
    }

    /// The stream has records before this position.
    fn with_tail(tail: StreamPosition) -> Self {
        let limits = ChannelLimits {
            chunk_bytes: 1 << 20,
            linger: Duration::from_millis(5),
            write_budget: None,
            recent_bytes: 1 << 20,
            keeps_flushed: true,
            flush: FlushLimits::default(),
            trims: TrimGrace::NONE,
            disk: Allowance::default(),
        };
        let mut channel = Self::without_streams(limits);
        channel.open_at(ResolvedStreamConfig::default(), tail);
        channel
    }

    fn with_limits(limits: ChannelLimits) -> Self {
        let mut channel = Self::without_streams(limits);
        channel.open(ResolvedStreamConfig::default());
        channel
    }

    fn without_streams(limits: ChannelLimits) -> Self {
        let log = ChunkLog::new(ChannelId(1), [], Epoch(1));
        let flush = FlushStart {
            at_once: false,
            checkpoint: LogPosition {
                epoch: Epoch(1),
                slot: ChunkSeq(0),
            },
            seq: FlushSeq(0),
            log_index: 0,
            bytes: 0,
        };
        let state = ChannelState::new(Epoch(1), ChunkSeq(0), log, Streamlets::default(), flush, limits);
        Self {
            state,
            now: Instant::now(),
        }
    }

    fn open(&mut self, config: ResolvedStreamConfig) {
        self.open_at(config, StreamPosition::default());
    }

    fn open_at(&mut self, config: ResolvedStreamConfig, tail: StreamPosition) {
        let start = StreamletStart {
            has_first_append: false,
            tag: 1,
            producers: None,
            id: StreamletId(3),
            basin: BasinId(2),
            config,
            tail,
            flushed: tail,
            fencing: Fencing::default(),
            trim: 0,
            forgotten: 0,
            importing: false,
        };
        self.state.open(STREAM, start, Writers::default(), self.now);
    }

    fn append(&mut self, input: proto::AppendInput) -> AppendReply {
        self.append_in(input, Source::Unary)
    }

    fn append_in(&mut self, input: proto::AppendInput, source: Source) -> AppendReply {
        self.append_batch(AppendBatch::from_proto(input).unwrap(), source)
    }

    fn append_batch(&mut self, batch: AppendBatch, source: Source) -> AppendReply {
        let (reply, answer) = oneshot::channel();
        let permit = Permit::alone();
        let request = Append {
            stream: STREAM,
            known_at: 0,
            batch,
            source,
            permit,
            reply,
            span: None,
        };
        self.state.append(request, self.now, NOW_MS);
        self.carry_out();
        answer
    }

    fn read(&mut self, seek: Seek, wait: bool) -> ReadAnswer {
        self.read_begun(seek, wait, None)
    }

    /// A reader that has begun when this was the trim point.
    fn read_begun(&mut self, seek: Seek, wait: bool, begun: Option<SeqNum>) -> ReadAnswer {
        let (reply, answer) = oneshot::channel();
        let read = Read {
            stream: STREAM,
            known_at: 0,
            seek,
            records_max: 1000,
            metered_bytes_max: 1 << 20,
            wait,
            begun,
            reply,
            span: None,
        };
        self.state.read(read, self.now);
        self.carry_out();
        answer
    }

    /// Closes the open chunk whatever its age.
    fn write(&mut self) -> ChunkSeq {
        let slot = self.state.pipeline.next_slot;
        assert!(
            self.state.next_chunk(self.now + Duration::from_secs(1)).is_some(),
            "there is a chunk to write"
        );
        slot
    }

    fn durable(&mut self, slot: ChunkSeq) {
        self.state.durable(slot, self.now);
        self.carry_out();
    }

    fn carry_out(&mut self) {
        for effect in self.state.take_effects() {
            match effect {
                Effect::Append(reply, answer) => drop(reply.send(answer)),
                Effect::Read(reply, answer) => drop(reply.send(answer)),
                Effect::Followed(reply, answer) => drop(reply.send(Ok(answer))),
                Effect::Closed { .. } => {}
            }
        }
    }
}

fn record(body: &str) -> proto::AppendRecord {
    proto::AppendRecord {
        timestamp: None,
        headers: vec![],
        body: body.to_owned().into(),
    }
}

fn command(name: &'static str, body: &[u8]) -> proto::AppendRecord {
    let header = proto::Header {
        name: "".into(),
        value: name.into(),
    };
    proto::AppendRecord {
        timestamp: None,
        headers: vec![header],
        body: body.to_vec().into(),
    }
}

fn input(records: Vec<proto::AppendRecord>) -> proto::AppendInput {
    proto::AppendInput {
        records,
        match_seq_num: None,
        fencing_token: None,
    }
}

fn one(body: &str) -> proto::AppendInput {
    input(vec![record(body)])
}

fn waits<T>(answer: &mut oneshot::Receiver<T>) -> bool {
    matches!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty))
}

fn ack(mut answer: AppendReply) -> AppendAck {
    answer.try_recv().expect("answered").expect("acknowledged")
}

fn refusal(mut answer: AppendReply) -> Refusal {
    answer.try_recv().expect("answered").expect_err("refused")
}

fn frames(mut answer: ReadAnswer) -> (Vec<u64>, ReadView) {
    match answer.try_recv().expect("answered").expect("not refused") {
        ReadReply::Frames { frames, view } => (frames.iter().map(|f| f.header.first_seq).collect(), view),
        _ => panic!("not answered from memory"),
    }
}

#[test]
fn ack_leaves_only_when_the_chunk_and_all_before_it_are_durable() {
    let mut channel = Channel::new();
    let mut first = channel.append(one("a"));
    let slot_0 = channel.write();
    let mut second = channel.append(one("b"));
    let slot_1 = channel.write();
    channel.durable(slot_1);
    assert!(
        waits(&mut first) && waits(&mut second),
        "api_088: slot 0 is not durable"
    );
    channel.durable(slot_0);
    assert_eq!(ack(first).start.seq_num, 0);
    let second = ack(second);
    assert_eq!(
        (second.start.seq_num, second.end.seq_num, second.tail.seq_num),
        (1, 2, 2)
    );
}

#[test]
fn chunk_is_written_at_once_when_idle_and_at_linger_otherwise() {
    let mut channel = Channel::new();
    let _a = channel.append(one("a"));
    assert!(
        channel.state.next_chunk(channel.now).is_some(),
        "nothing is in flight"
    );
    let _b = channel.append(one("b"));
    assert!(
        channel.state.next_chunk(channel.now).is_none(),
        "it may wait for others"
    );
    let due = channel.state.write_deadline().expect("a chunk is open");
    assert_eq!(due, channel.now + Duration::from_millis(5));
    assert!(channel.state.next_chunk(due).is_some());
    assert!(channel.state.next_chunk(due).is_none(), "no empty chunks");
}

#[test]
fn a_budget_spaces_the_chunks_of_an_idle_channel_after_a_burst() {
    for (burst_ms, waits_ms) in [
        (None, [0, 0, 0, 0, 0, 0]),
        (Some(0), [0, 4, 4, 4, 0, 4]),
        (Some(10), [0, 0, 0, 2, 0, 0]),
    ] {
        let mut channel = Channel::new();
        channel.state.limits.write_budget = burst_ms.map(|burst_ms| WriteBudget {
            interval: Duration::from_millis(5),
            burst: Duration::from_millis(burst_ms),
            exempt_bytes: u64::MAX,
        });
        for (pause_ms, wait_ms) in [0, 1, 1, 1, 99, 1].into_iter().zip(waits_ms) {
            channel.now += Duration::from_millis(pause_ms);
            let (_answer, slot) = (channel.append(one("a")), channel.state.pipeline.next_slot);
            channel.now += Duration::from_millis(wait_ms);
            assert_eq!(channel.state.write_deadline(), Some(channel.now));
            assert!(channel.state.next_chunk(channel.now).is_some());
            channel.durable(slot);
        }
    }
}

#[test]
fn full_large_and_urgent_chunks_neither_wait_for_the_budget_nor_use_it() {
    let (mut channel, interval) = (Channel::new(), Duration::from_secs(1));
    channel.state.limits.write_budget = Some(WriteBudget {
        interval,
        burst: Duration::ZERO,
        exempt_bytes: 1000,
    });
    for kind in ["first", "full", "large", "urgent"] {
        let body = "a".repeat(if kind == "large" { 1000 } else { 1 });
        let (_answer, slot) = (channel.append(one(&body)), channel.state.pipeline.next_slot);
        match kind {
            "full" => channel.state.pipeline.close_if_full(1),
            "urgent" => channel.state.pipeline.hurry(),
            _ => {}
        }
        assert!(channel.state.next_chunk(channel.now).is_some(), "{kind}");
        channel.durable(slot);
    }
    let _answer = channel.append(one("a"));
    assert_eq!(channel.state.write_deadline(), Some(channel.now + interval));
}

#[test]
fn full_chunks_wait_for_slots_in_order() {
    let limits = ChannelLimits {
        chunk_bytes: 1,
        linger: Duration::from_secs(1),
        write_budget: None,
        recent_bytes: 1 << 20,
        keeps_flushed: true,
        flush: FlushLimits::default(),
        trims: TrimGrace::NONE,
        disk: Allowance::default(),
    };
    let mut channel = Channel::with_limits(limits);
    let answers: Vec<_> = ["a", "b", "c"].map(|body| channel.append(one(body))).into();
    let slots: Vec<_> = answers.iter().map(|_| channel.write()).collect();
    assert_eq!(slots, [ChunkSeq(0), ChunkSeq(1), ChunkSeq(2)]);
    for slot in slots {
        channel.durable(slot);
    }
    let starts: Vec<_> = answers
        .into_iter()
        .map(|answer| ack(answer).start.seq_num)
        .collect();
    assert_eq!(starts, [0, 1, 2]);
    assert!(channel.state.is_settled());
}

#[test]
fn api_066_match_seq_num_is_judged_against_what_is_in_flight() {
    let mut channel = Channel::new();
    let _first = channel.append(one("a"));
    let slot = channel.write();
    let mut wrong = channel.append(proto::AppendInput {
        match_seq_num: Some(0),
        ..one("b")
    });
    let mut right = channel.append(proto::AppendInput {
        match_seq_num: Some(1),
        ..one("c")
    });
    assert!(
        waits(&mut wrong),
        "api_099: the state it was judged against is not durable"
    );
    assert!(waits(&mut right));
    channel.durable(slot);
    assert_eq!(refusal(wrong), Refusal::SeqNumMismatch { next: 1 });
}

#[test]
fn failed_condition_on_durable_state_is_answered_at_once() {
    let mut channel = Channel::new();
    let wrong = channel.append(proto::AppendInput {
        match_seq_num: Some(5),
        ..one("a")
    });
    assert_eq!(refusal(wrong), Refusal::SeqNumMismatch { next: 0 });
}

#[test]
fn failed_condition_waits_for_an_unwritten_chunk_too() {
    let mut channel = Channel::new();
    let _first = channel.append(one("a"));
    let mut wrong = channel.append(proto::AppendInput {
        match_seq_num: Some(9),
        ..one("b")
    });
    assert!(waits(&mut wrong));
    let slot = channel.write();
    assert!(waits(&mut wrong));
    channel.durable(slot);
    assert_eq!(refusal(wrong), Refusal::SeqNumMismatch { next: 1 });
}

#[test]
fn fence_takes_effect_when_sequenced_and_the_token_is_checked_first() {
    let mut channel = Channel::new();
    let _fence = channel.append(input(vec![command("fence", b"mine")]));
    let fenced = |token: &str| proto::AppendInput {
        fencing_token: Some(token.into()),
        match_seq_num: Some(9),
        ..one("x")
    };
    let both_wrong = channel.append(fenced("other"));
    let seq_wrong = channel.append(fenced("mine"));
    let slot = channel.write();
    channel.durable(slot);
    let actual = FencingToken::new("mine").unwrap();
    assert_eq!(
        refusal(both_wrong),
        Refusal::FencingTokenMismatch { actual },
        "api_068"
    );
    assert_eq!(refusal(seq_wrong), Refusal::SeqNumMismatch { next: 1 });
    let rotate = proto::AppendInput {
        fencing_token: Some("mine".into()),
        ..input(vec![command("fence", b""), record("x")])
    };
    let rotated = channel.append(rotate);
    let without = channel.append(one("y"));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(
        ack(rotated).end.seq_num,
        3,
        "api_071: judged against the token before the batch"
    );
    assert_eq!(ack(without).end.seq_num, 4, "api_069");
}

/// An answer that is streamed ends with its last records and a trim of them, in one batch.
#[test]
fn a_follower_gets_a_batch_that_trims_itself_and_so_does_who_comes_a_moment_later() {
    let grace = TrimGrace {
        readers: Duration::from_secs(60),
        own_batch: Duration::from_secs(5),
    };
    let mut channel = Channel::with_limits(ChannelLimits {
        chunk_bytes: 1 << 20,
        linger: Duration::from_millis(5),
        write_budget: None,
        recent_bytes: 1 << 20,
        keeps_flushed: true,
        flush: FlushLimits::default(),
        trims: grace,
        disk: Allowance::default(),
    });
    let firsts = |answer: &mut ReadAnswer| match answer.try_recv() {
        Ok(Ok(ReadReply::Frames { frames, view })) => {
            let firsts: Vec<_> = frames.iter().map(|frame| frame.header.first_seq).collect();
            (firsts, view.trim, view.trim_point)
        }
        _ => panic!("no records"),
    };
    let _first = channel.append(one("a"));
    let slot = channel.write();
    channel.durable(slot);
    let mut follower = channel.read_begun(Seek::SeqNum(1), true, Some(0));
    assert!(waits(&mut follower));
    let last = vec![record("b"), record("c"), command("trim", &u64::MAX.to_be_bytes())];
    let _last = channel.append(input(last));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(firsts(&mut follower), (vec![1], 0, 4));
    assert_eq!(
        firsts(&mut channel.read_begun(Seek::SeqNum(0), false, Some(0))),
        (vec![0, 1], 0, 4),
        "who lags gets what is before, too"
    );
    assert_eq!(
        firsts(&mut channel.read(Seek::SeqNum(0), false)),
        (vec![1], 1, 4),
        "what is before is gone at once for the new"
    );
    channel.now += grace.own_batch;
    let at_tail = |answer: &mut ReadAnswer| matches!(answer.try_recv(), Ok(Ok(ReadReply::AtTail { .. })));
    assert!(at_tail(&mut channel.read(Seek::SeqNum(0), false)));
    assert_eq!(
        firsts(&mut channel.read_begun(Seek::SeqNum(2), false, Some(0))),
        (vec![1], 0, 4)
    );
    channel.now += grace.readers;
    assert!(at_tail(&mut channel.read_begun(Seek::SeqNum(2), false, Some(0))));
}

/// Its next owner would not know who may still read what.
#[test]
fn a_stream_is_not_deactivated_while_readers_may_get_what_it_trimmed() {
    let readers = Duration::from_secs(60);
    let mut channel = Channel::new();
    channel.state.limits.trims.readers = readers;
    let _trimmed = channel.append(input(vec![record("a"), command("trim", &1u64.to_be_bytes())]));
    let slot = channel.write();
    channel.durable(slot);
    let plan = channel.state.begin_flush(channel.now);
    channel.state.flushed(plan.seq, 1);
    assert!(channel.state.idle_streams(channel.now).is_empty());
    channel.now += readers;
    assert_eq!(channel.state.idle_streams(channel.now), [STREAM]);
}

#[test]
fn api_075_trim_never_passes_the_command_itself_and_never_goes_back() {
    let mut channel = Channel::new();
    let _records = channel.append(input(vec![
        record("a"),
        record("b"),
        command("trim", &u64::MAX.to_be_bytes()),
    ]));
    let mut read = channel.read(Seek::SeqNum(0), true);
    assert!(waits(&mut read), "a trim shows when it is durable");
    let slot = channel.write();
    channel.durable(slot);
    assert!(waits(&mut read), "everything is trimmed away");
    let back = channel.append(input(vec![record("c"), command("trim", &1u64.to_be_bytes())]));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(back).end.seq_num, 5);
    let (firsts, view) = frames(read);
    assert_eq!((firsts, view.trim), (vec![3], 3));
}

#[test]
fn timestamps_are_capped_raised_and_required_as_configured() {
    let stamped = |timestamp: u64| proto::AppendRecord {
        timestamp: Some(timestamp),
        ..record("x")
    };
    let mut channel = Channel::new();
    let capped = channel.append(input(vec![stamped(5), stamped(3), stamped(NOW_MS + 9)]));
    let slot = channel.write();
    channel.durable(slot);
    let capped = ack(capped);
    assert_eq!(
        (capped.start.timestamp, capped.end.timestamp),
        (5, NOW_MS),
        "api_077, api_078"
    );

    let uncapped = ResolvedStreamConfig {
        timestamping_uncapped: true,
        ..Default::default()
    };
    channel.state.refresh(STREAM, uncapped, 0);
    let late = channel.append(input(vec![stamped(NOW_MS + 9), stamped(1)]));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(late).end.timestamp, NOW_MS + 9);

    let required = ResolvedStreamConfig {
        timestamping_mode: TimestampingMode::ClientRequire,
        ..Default::default()
    };
    channel.state.refresh(STREAM, required, 0);
    let missing = channel.append(input(vec![stamped(1), record("none")]));
    assert!(matches!(refusal(missing), Refusal::Invalid(_)), "api_076");

    let arrival = ResolvedStreamConfig {
        timestamping_mode: TimestampingMode::Arrival,
        ..Default::default()
    };
    channel.state.refresh(STREAM, arrival, 0);
    let ignored = channel.append(input(vec![stamped(1)]));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(
        ack(ignored).end,
        StreamPosition::new(6, NOW_MS + 9),
        "api_079, and never backwards"
    );
}

#[test]
fn api_097_after_the_first_refused_input_of_a_session_nothing_is_applied() {
    let mut channel = Channel::new();
    let gate = SessionGate::default();
    let good = channel.append_in(one("a"), Source::Session(gate.clone()));
    let bad = channel.append_in(
        proto::AppendInput {
            match_seq_num: Some(9),
            ..one("b")
        },
        Source::Session(gate.clone()),
    );
    let late = channel.append_in(one("c"), Source::Session(gate));
    let other = channel.append(one("d"));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(good).end.seq_num, 1);
    assert_eq!(refusal(bad), Refusal::SeqNumMismatch { next: 1 });
    assert_eq!(refusal(late), Refusal::SessionEnded);
    assert_eq!(ack(other).start.seq_num, 1, "other clients go on");
}

fn numbered(number: u64) -> Source {
    let input = WriterInput {
        writer: WriterId(9),
        opened_at: 0,
        number,
        acked_through: 0,
    };
    Source::Writer(SessionGate::default(), input)
}

#[test]
fn an_input_that_is_sent_again_is_applied_once_and_answered_when_durable() {
    let mut channel = Channel::new();
    let first = channel.append_in(one("a"), numbered(1));
    let slot = channel.write();
    let second = channel.append_in(one("b"), numbered(2));
    let mut first_again = channel.append_in(one("a"), numbered(1));
    let mut second_again = channel.append_in(one("b"), numbered(2));
    assert!(
        first_again.try_recv().is_err(),
        "its first sending is not durable yet"
    );
    channel.durable(slot);
    assert_eq!(ack(first), first_again.try_recv().unwrap().unwrap());
    assert!(second_again.try_recv().is_err());
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(second).end, ack(second_again).end);
    let long_after = ack(channel.append_in(one("a"), numbered(1)));
    assert_eq!(
        (
            long_after.start.seq_num,
            long_after.end.seq_num,
            long_after.tail.seq_num
        ),
        (0, 1, 2)
    );
    let next = channel.append_in(one("c"), numbered(3));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(next).start.seq_num, 2);
}

#[test]
fn the_condition_of_an_input_is_judged_once() {
    let mut channel = Channel::new();
    let guarded = || proto::AppendInput {
        match_seq_num: Some(0),
        ..one("a")
    };
    let first = channel.append_in(guarded(), numbered(1));
    let again = channel.append_in(guarded(), numbered(1));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(first), ack(again));
}

#[test]
fn a_refused_input_does_not_use_up_its_number() {
    let mut channel = Channel::new();
    let wrong = proto::AppendInput {
        match_seq_num: Some(9),
        ..one("a")
    };
    let refused = channel.append_in(wrong, numbered(1));
    assert_eq!(refusal(refused), Refusal::SeqNumMismatch { next: 0 });
    let gap = channel.append_in(one("b"), numbered(2));
    assert!(matches!(refusal(gap), Refusal::Invalid(_)));
    let first = channel.append_in(one("a"), numbered(1));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(first).start.seq_num, 0);
}

#[test]
fn readers_see_durable_records_only() {
    let mut channel = Channel::new();
    let _first = channel.append(one("a"));
    let mut at_tail = channel.read(Seek::SeqNum(0), false);
    assert!(
        matches!(at_tail.try_recv(), Ok(Ok(ReadReply::AtTail { .. }))),
        "api_125"
    );
    let mut waiting = channel.read(Seek::SeqNum(0), true);
    assert!(waits(&mut waiting));
    assert_eq!(
        channel.state.check_tail(STREAM, channel.now),
        Ok(StreamPosition::default())
    );
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(frames(waiting).0, [0]);
    assert_eq!(channel.state.check_tail(STREAM, channel.now).unwrap().seq_num, 1);
}

#[test]
fn evicted_frames_are_found_in_chunks_and_memory_takes_over_without_gap() {
    let limits = ChannelLimits {
        chunk_bytes: 1 << 20,
        linger: Duration::ZERO,
        write_budget: None,
        recent_bytes: 1500,
        keeps_flushed: true,
        flush: none_waits(),
        trims: TrimGrace::NONE,
        disk: Allowance::default(),
    };
    let mut channel = Channel::with_limits(limits);
    for _ in 0..10 {
        let _ack = channel.append(one(&"x".repeat(100)));
        let slot = channel.write();
        channel.durable(slot);
    }
    let mut old = channel.read(Seek::SeqNum(0), false);
    let Ok(Ok(ReadReply::Chunks { start, end, log, .. })) = old.try_recv() else {
        panic!("not pointed to chunks")
    };
    assert_eq!(
        start,
        LogPosition {
            epoch: Epoch(1),
            slot: ChunkSeq(0)
        }
    );
    assert!(end > 0 && end < 10, "some are in memory: {end}");
    assert_eq!(
        log.after(start),
        Some(LogPosition {
            epoch: Epoch(1),
            slot: ChunkSeq(1)
        })
    );
    assert_eq!(
        frames(channel.read(Seek::SeqNum(end), false)).0.first(),
        Some(&end)
    );
}

#[test]
fn closing_refuses_everything_at_once_and_ends_when_durable() {
    let mut channel = Channel::new();
    let acked = channel.append(one("a"));
    let slot = channel.write();
    let mut waiting = channel.read(Seek::SeqNum(0), true);
    channel.state.close(STREAM);
    channel.carry_out();
    assert!(matches!(waiting.try_recv(), Ok(Err(Refusal::Deleting))));
    let mut late = channel.append(one("b"));
    assert!(waits(&mut late), "judged against state in flight");
    assert!(channel.state.contains(STREAM));
    channel.state.durable(slot, channel.now);
    let closed = channel
        .state
        .take_effects()
        .any(|e| matches!(e, Effect::Closed { stream: STREAM, .. }));
    assert!(closed && !channel.state.contains(STREAM));
    drop(acked);
}

#[test]
fn stop_tells_apart_what_may_have_happened() {
    let mut channel = Channel::new();
    let sent = channel.append(one("a"));
    channel.write();
    let unsent = channel.append(one("b"));
    let judged = channel.append(proto::AppendInput {
        match_seq_num: Some(9),
        ..one("c")
    });
    channel.state.stop();
    channel.carry_out();
    assert_eq!(refusal(sent), Refusal::Unknown);
    assert_eq!(refusal(unsent), Refusal::Stopped);
    assert_eq!(refusal(judged), Refusal::Unknown);
}

#[test]
fn only_unused_streams_without_unflushed_records_are_deactivated() {
    let mut channel = Channel::new();
    assert!(
        channel
            .state
            .deactivate(STREAM, channel.now - Duration::from_secs(1), channel.now)
            .is_none(),
        "just used"
    );
    let reader = channel.read(Seek::SeqNum(0), true);
    assert!(
        channel
            .state
            .deactivate(STREAM, channel.now, channel.now)
            .is_none(),
        "somebody waits"
    );
    drop(reader);
    assert_eq!(
        channel
            .state
            .deactivate(STREAM, channel.now, channel.now)
            .unwrap()
            .tail,
        StreamPosition::default()
    );
    assert!(!channel.state.contains(STREAM));

    channel.open(ResolvedStreamConfig::default());
    let _ack = channel.append(one("a"));
    let slot = channel.write();
    channel.durable(slot);
    assert!(
        channel.state.idle_streams(channel.now).is_empty(),
        "its record is only in the WAL"
    );
}

#[test]
fn data_under_random_nonces_of_96_bits_ends_at_a_number_and_commands_do_not() {
    let last = u64::from(u32::MAX);
    let mut channel = Channel::with_tail(StreamPosition::new(last, 1));
    let mut append = |cipher, bodies: &[&str]| {
        let records = bodies.iter().map(|body| record(body)).collect();
        let clear = AppendBatch::from_proto(input(records)).unwrap();
        // What the cipher makes of the records does not matter here.
        let encrypted = clear.encrypted(cipher, |_record| {});
        let mut answer = channel.append_batch(encrypted, Source::Unary);
        if let Ok(refused) = answer.try_recv() {
            return refused;
        }
        let slot = channel.write();
        channel.durable(slot);
        answer.try_recv().expect("an answer")
    };
    let refused = |answer| matches!(answer, Err(Refusal::Invalid(_)));
    assert!(refused(append(Cipher::Aes256Gcm, &["a", "b"])), "the whole batch");
    assert_eq!(append(Cipher::Aes256Gcm, &["a"]).unwrap().start.seq_num, last);
    assert!(refused(append(Cipher::Aes256Gcm, &["b"])));
    assert_eq!(append(Cipher::Aegis256, &["b"]).unwrap().start.seq_num, last + 1);
    let mut fence = channel.append(input(vec![command("fence", b"mine")]));
    assert!(waits(&mut fence));
}

#[test]
fn a_read_keeps_a_stream_active_but_a_request_for_its_state_does_not() {
    for (seq_num, is_idle) in [(0, false), (SeqNum::MAX, true)] {
        let mut channel = Channel::new();
        let opened = channel.now;
        channel.now += Duration::from_secs(1);
        drop(channel.read(Seek::SeqNum(seq_num), false));
        assert_eq!(
            channel.state.deactivate(STREAM, opened, channel.now).is_some(),
            is_idle
        );
    }
}
