//! What a flush takes, and where readers are sent afterwards.

use millrace_api::read::Seek;
use millrace_server_base::config::FlushLimits;
use millrace_server_base::config::TrimGrace;

use super::*;
use crate::flush::{FlushPlan, TAKEN_OVER_CHUNKS_MAX, Unflushed};
use crate::log::Extent;
use crate::message::AppendAck;

/// A channel that flushes when it is told to, and keeps nothing in memory.
pub(super) fn forgetful(unflushed_bytes_max: u64) -> Channel {
    Channel::with_limits(ChannelLimits {
        chunk_bytes: 1 << 20,
        linger: Duration::ZERO,
        write_budget: None,
        recent_bytes: 0,
        keeps_flushed: true,
        flush: FlushLimits {
            bytes: 1000,
            unflushed_bytes_max,
            ..FlushLimits::default()
        },
        trims: TrimGrace::NONE,
        disk: Allowance::default(),
    })
}

fn at(slot: u64) -> LogPosition {
    LogPosition {
        epoch: Epoch(1),
        slot: ChunkSeq(slot),
    }
}

impl Channel {
    pub(super) fn begin_flush(&mut self) -> FlushPlan {
        self.state.begin_flush(self.now)
    }

    pub(super) fn acknowledged(&mut self, input: proto::AppendInput) -> AppendAck {
        let answer = self.append(input);
        let slot = self.write();
        self.durable(slot);
        ack(answer)
    }

    /// Where a read from this record on is sent; the segments' end, if it is there.
    fn segments_end(&mut self, seek: Seek) -> Option<u64> {
        match self
            .read(seek, false)
            .try_recv()
            .expect("answered")
            .expect("not refused")
        {
            ReadReply::Segments { end, known_at, .. } => {
                assert_eq!(known_at, 77, "the reader waits for the flush");
                Some(end)
            }
            _ => None,
        }
    }
}

#[test]
fn a_flush_takes_what_is_durable_and_nothing_that_is_on_its_way() {
    let mut channel = forgetful(u64::MAX);
    channel.acknowledged(input(vec![record("a"), command("fence", b"first")]));
    channel.acknowledged(input(vec![record("b"), command("trim", &1u64.to_be_bytes())]));
    let _fence = channel.append(input(vec![command("fence", b"second")]));
    let _trim = channel.append(input(vec![command("trim", &3u64.to_be_bytes())]));
    let on_its_way = channel.write();

    let plan = channel.begin_flush();
    assert_eq!((plan.from, plan.through), (at(0), at(2)));
    let [cut] = &plan.streams[..] else {
        panic!("one stream")
    };
    assert_eq!((cut.first_seq, cut.tail.seq_num), (0, 4));
    assert_eq!(cut.fencing.token, FencingToken::new("first").unwrap());
    assert_eq!(cut.fencing.seq_num, Some(1));
    assert_eq!(cut.trim, 1);
    let flushed: Vec<_> = plan.frames.iter().map(|frame| frame.header.first_seq).collect();
    assert_eq!((flushed, plan.buffered_from), (vec![0, 2], at(0)));

    assert_eq!(channel.state.flush_deadline(channel.now), None, "one at a time");
    channel.durable(on_its_way);
    assert_eq!(channel.state.flushed(FlushSeq(1), 77).len(), 2);
    let plan = channel.begin_flush();
    assert_eq!((plan.seq, plan.from, plan.through), (FlushSeq(2), at(2), at(3)));
    let [cut] = &plan.streams[..] else {
        panic!("one stream")
    };
    assert_eq!((cut.first_seq, cut.tail.seq_num, cut.trim), (4, 6, 3));
    assert_eq!(cut.fencing.token, FencingToken::new("second").unwrap());
}

#[test]
fn on_a_local_store_old_frames_leave_memory_once_they_are_flushed() {
    let mut channel = Channel::with_limits(ChannelLimits {
        recent_bytes: 16 << 20,
        keeps_flushed: false,
        flush: none_waits(),
        ..forgetful(0).state.limits
    });
    for _ in 0..8 {
        channel.acknowledged(one(&"x".repeat(1_000_000)));
    }
    let first_in_memory = |channel: &mut Channel| {
        channel.state.evict();
        (0..8).find(|at| {
            let reply = channel.read(Seek::SeqNum(*at), false).try_recv();
            matches!(reply, Ok(Ok(ReadReply::Frames { .. })))
        })
    };
    assert_eq!(first_in_memory(&mut channel), Some(0));
    let plan = channel.begin_flush();
    assert_eq!(first_in_memory(&mut channel), Some(0));
    channel.state.flushed(plan.seq, 77);
    assert_eq!(first_in_memory(&mut channel), Some(4));
}

#[test]
fn a_backup_gets_the_durable_tail_and_a_flush_unless_one_has_taken_that() {
    let mut channel = forgetful(u64::MAX);
    let now = channel.now;
    let tail = |channel: &mut Channel| channel.state.flush_through_tail(STREAM).unwrap().seq_num;
    let is_due = |channel: &mut Channel| channel.state.flush_deadline(now) == Some(now);
    assert_eq!(tail(&mut channel), 0);
    channel.acknowledged(one("a"));
    assert!(!is_due(&mut channel), "there was nothing to flush");
    assert_eq!(tail(&mut channel), 1);
    assert!(is_due(&mut channel));

    let first = channel.begin_flush();
    channel.acknowledged(one("b"));
    let _not_durable = channel.append(one("c"));
    assert_eq!(tail(&mut channel), 2);
    channel.state.flushed(first.seq, 77);
    assert!(is_due(&mut channel), "the flush under way began too early");
}

#[test]
fn readers_are_sent_to_segments_for_what_is_flushed_and_to_chunks_for_the_rest() {
    let mut channel = forgetful(u64::MAX);
    for body in ["a", "b", "c"] {
        channel.acknowledged(one(body));
    }
    let first = channel.begin_flush();
    assert_eq!(
        channel.segments_end(Seek::SeqNum(0)),
        None,
        "not before the commit"
    );
    for body in ["d", "e"] {
        channel.acknowledged(one(body));
    }
    let released = channel.state.flushed(first.seq, 77);
    assert_eq!(
        released.iter().map(|chunk| chunk.slot.0).collect::<Vec<_>>(),
        [0, 1, 2]
    );
    assert_eq!(channel.segments_end(Seek::SeqNum(0)), Some(3));
    assert_eq!(channel.segments_end(Seek::SeqNum(2)), Some(3));
    assert_eq!(channel.sent_to(Seek::SeqNum(3)), (3, 5));
    assert_eq!(channel.sent_to(Seek::SeqNum(4)), (4, 5));

    let second = channel.begin_flush();
    channel.state.flushed(second.seq, 77);
    assert_eq!(channel.segments_end(Seek::SeqNum(4)), Some(5));
    assert_eq!(channel.segments_end(Seek::Timestamp(0)), Some(5));
    assert_eq!(channel.segments_end(Seek::SeqNum(5)), None, "the tail");
    let now = channel.now;
    assert!(
        channel.state.deactivate(STREAM, now, now).is_some(),
        "nothing of it is in the WAL only"
    );
}

/// A channel that keeps one frame of 500 bytes in memory if it is in nobody's use.
fn keeps_one() -> Channel {
    Channel::with_limits(ChannelLimits {
        recent_bytes: 1200,
        flush: FlushLimits {
            bytes: 2000,
            ..FlushLimits::default()
        },
        ..forgetful(u64::MAX).state.limits
    })
}

#[test]
fn what_waits_for_a_flush_is_read_from_memory() {
    let mut channel = keeps_one();
    let long = one(&"x".repeat(500));
    for _ in 0..3 {
        channel.acknowledged(long.clone());
    }
    let first = channel.begin_flush();
    channel.acknowledged(long);
    assert_eq!(frames(channel.read(Seek::SeqNum(0), false)).0, [0, 1, 2, 3]);
    channel.state.flushed(first.seq, 77);
    assert_eq!(channel.segments_end(Seek::SeqNum(2)), Some(3));
    assert_eq!(frames(channel.read(Seek::SeqNum(3), false)).0, [3]);

    let _under_way = channel.begin_flush();
    for _ in 0..4 {
        channel.acknowledged(one(&"x".repeat(1000)));
    }
    assert_eq!(
        channel.sent_to(Seek::SeqNum(3)).0,
        3,
        "more than two flushes have room for"
    );
}

#[test]
fn what_waits_for_a_flush_is_not_kept_where_it_costs_more_than_its_bytes() {
    let mut channel = keeps_one();
    for _ in 0..5 {
        channel.acknowledged(one("a"));
    }
    let (start, end) = channel.sent_to(Seek::SeqNum(0));
    assert_eq!(start, 0);
    assert!((1..5).contains(&end), "the newest are in memory: {end}");
}

#[test]
fn what_a_long_flush_leaves_is_dropped_in_steps() {
    const FRAMES: usize = 6000;
    let mut channel = Channel::with_limits(ChannelLimits {
        recent_bytes: 300 * FRAMES,
        flush: FlushLimits::default(),
        ..forgetful(u64::MAX).state.limits
    });
    let long = one(&"x".repeat(1000));
    for _ in 0..FRAMES {
        channel.acknowledged(long.clone());
    }
    assert!(!channel.state.has_to_evict(), "all of it waits for a flush");
    let flush = channel.begin_flush();
    channel.state.flushed(flush.seq, 77);
    assert!(channel.state.has_to_evict(), "not at once");
    channel.state.evict();
    assert!(!channel.state.has_to_evict());
}

#[test]
fn frames_from_before_a_deactivation_are_evicted_without_those_behind_it() {
    let mut channel = keeps_one();
    let long = one(&"x".repeat(500));
    channel.acknowledged(long.clone());
    let flush = channel.begin_flush();
    channel.state.flushed(flush.seq, 1);
    let now = channel.now;
    let standing = channel
        .state
        .deactivate(STREAM, now, now)
        .expect("all of it is in segments");
    let writers = Writers::new(standing.forgotten);
    channel.state.open(STREAM, standing, writers, now);
    channel.acknowledged(long);
    assert_eq!(frames(channel.read(Seek::SeqNum(1), false)).0, [1]);
}

#[test]
fn a_flush_is_due_by_bytes_or_by_time() {
    let mut channel = forgetful(u64::MAX);
    assert_eq!(channel.state.flush_deadline(channel.now), None, "nothing to do");
    channel.acknowledged(one("a"));
    let later = channel.now + FlushLimits::default().interval;
    assert_eq!(channel.state.flush_deadline(channel.now), Some(later));
    channel.acknowledged(one(&"x".repeat(1000)));
    assert_eq!(channel.state.flush_deadline(later), Some(channel.now), "at once");
}

#[test]
fn many_chunks_of_former_owners_are_flushed_without_waiting() {
    let now = Instant::now();
    let deadline = |chunks: usize| {
        let former = Extent {
            epoch: Epoch(1),
            first: ChunkSeq(0),
            end: ChunkSeq(chunks as u64),
        };
        let log = ChunkLog::new(ChannelId(1), [former], Epoch(2));
        let start = FlushStart {
            at_once: false,
            checkpoint: at(0),
            seq: FlushSeq(0),
            log_index: 0,
            bytes: 0,
        };
        Unflushed::new(start, &log, Vec::new(), FlushLimits::default()).deadline(&log, now)
    };
    let later = now + FlushLimits::default().interval;
    assert_eq!(deadline(TAKEN_OVER_CHUNKS_MAX), Some(later));
    assert_eq!(deadline(TAKEN_OVER_CHUNKS_MAX + 1), Some(now));
}

#[test]
fn frames_that_nobody_has_flushed_for_long_are_left_to_be_read_back() {
    let mut channel = forgetful(u64::MAX);
    let first = channel.begin_flush();
    for _ in 0..3 {
        channel.acknowledged(one(&"x".repeat(1000)));
    }
    channel.acknowledged(one("last"));
    channel.state.flushed(first.seq, 0);
    let plan = channel.begin_flush();
    assert_eq!((plan.from, plan.through), (at(0), at(4)));
    assert!(plan.buffered_from > at(0), "memory is bounded");
    let first = plan.frames.first().map(|frame| frame.header.first_seq);
    assert_eq!(first, Some(plan.buffered_from.slot.0), "and without gap behind");
}

#[test]
fn a_channel_that_cannot_flush_takes_nothing_new_and_still_answers_what_it_took() {
    let mut channel = forgetful(1500);
    let writer = |number| {
        let input = WriterInput {
            writer: WriterId(9),
            opened_at: 0,
            number,
            acked_through: 0,
        };
        Source::Writer(SessionGate::default(), input)
    };
    let taken = channel.append_in(one(&"x".repeat(1500)), writer(1));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(taken).start.seq_num, 0);
    assert_eq!(refusal(channel.append(one("a"))), Refusal::Full);
    assert_eq!(refusal(channel.append_in(one("b"), writer(2))), Refusal::Full);
    let again = channel.append_in(one(&"x".repeat(1500)), writer(1));
    assert_eq!(
        ack(again).start.seq_num,
        0,
        "it was applied: no refusal may say otherwise"
    );

    let plan = channel.begin_flush();
    assert_eq!(
        refusal(channel.append(one("a"))),
        Refusal::Full,
        "until the commit"
    );
    channel.state.flushed(plan.seq, 1);
    channel.acknowledged(one("a"));
}

#[test]
fn the_more_waits_for_flushes_the_longer_a_channel_pauses() {
    let limits = FlushLimits {
        bytes: 1000,
        unflushed_bytes_max: 8000,
        ..FlushLimits::default()
    };
    let pause = |waiting: u64, chunk_len: u64| {
        let start = FlushStart {
            checkpoint: at(0),
            seq: FlushSeq(0),
            log_index: 0,
            bytes: waiting,
            at_once: false,
        };
        let log = ChunkLog::new(ChannelId(1), [], Epoch(1));
        Unflushed::new(start, &log, Vec::new(), limits.clone()).pause_after(chunk_len)
    };
    const MIB: u64 = 1 << 20;
    assert_eq!(pause(3000, MIB), Duration::ZERO);
    assert_eq!(pause(4000, MIB), Duration::from_millis(20));
    assert_eq!(pause(4000, MIB / 4), Duration::from_millis(5));
    assert_eq!(pause(8000, MIB), Duration::from_millis(100));
    assert_eq!(pause(9000, MIB), pause(8000, MIB), "it never stands still");
}

#[test]
fn a_full_disk_refuses_new_data_but_neither_trims_nor_inputs_that_were_applied() {
    let mut channel = Channel::with_limits(ChannelLimits {
        disk: Allowance::of_bytes(2000),
        ..forgetful(u64::MAX).state.limits
    });
    let large = || one(&"x".repeat(1500));
    let first = channel.append_in(large(), numbered(1));
    assert_eq!(
        refusal(channel.append_in(large(), numbered(2))),
        Refusal::DiskFull
    );
    let again = channel.append_in(large(), numbered(1));
    let trim = || command("trim", &1u64.to_be_bytes());
    let mixed = input(vec![trim(), record(&"x".repeat(1500))]);
    assert_eq!(refusal(channel.append(mixed)), Refusal::DiskFull);
    let fences = input(vec![command("fence", b"token"); 100]);
    assert_eq!(refusal(channel.append(fences)), Refusal::DiskFull);
    let trims = channel.append(input(vec![trim(); 100]));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(
        [first, again, trims].map(|reply| ack(reply).start.seq_num),
        [0, 0, 1]
    );
}

#[test]
fn a_channel_that_cannot_flush_names_a_full_disk_as_the_cause() {
    let mut channel = forgetful(1500);
    channel.acknowledged(one(&"x".repeat(1500)));
    assert_eq!(refusal(channel.append(one("a"))), Refusal::Full);
    channel.state.limits.disk = Allowance::of_bytes(0);
    assert_eq!(refusal(channel.append(one("a"))), Refusal::DiskFull);
}

#[test]
fn a_crowded_channel_flushes_idle_streams_early() {
    for (active_streams, is_crowded) in [(1, false), (0, true)] {
        let mut limits = forgetful(u64::MAX).state.limits;
        limits.flush.active_streams = active_streams;
        let mut channel = Channel::with_limits(limits);
        channel.acknowledged(one("a"));
        let now = channel.now;
        let is_due = |channel: &mut Channel, idle_since: Instant| {
            channel.state.flush_idle_if_crowded(idle_since);
            channel.state.is_flush_due(now)
        };
        assert!(
            !is_due(&mut channel, now - Duration::from_millis(1)),
            "it is in use"
        );
        assert_eq!(is_due(&mut channel, now), is_crowded);

        let plan = channel.begin_flush();
        channel.state.flush_idle_if_crowded(now);
        channel.acknowledged(one("b"));
        channel.state.flushed(plan.seq, 77);
        assert!(!channel.state.is_flush_due(now), "the first flush had taken it");
    }
}

#[test]
fn adopted_chunks_are_flushed_although_their_streams_are_gone() {
    let mut log = ChunkLog::new(ChannelId(1), [], at(0).epoch);
    log.advance(ChunkSeq(1));
    let start = FlushStart {
        checkpoint: at(0),
        seq: FlushSeq(0),
        log_index: 0,
        bytes: 0,
        at_once: false,
    };
    let mut unflushed = Unflushed::new(start, &log, Vec::new(), FlushLimits::default());
    assert!(unflushed.deadline(&log, Instant::now()).is_some());
}

#[test]
fn a_flush_is_due_early_only_while_few_streams_wait() {
    for (streams, due_kib) in [(1, 256), (6, 384), (100, 1024)] {
        let limits = FlushLimits {
            few_streams_bytes: 256 << 10,
            ..FlushLimits::new(1 << 20, Duration::from_secs(20))
        };
        let (log, now) = (ChunkLog::new(ChannelId(1), [], Epoch(1)), Instant::now());
        let is_due_with = |bytes| {
            let start = FlushStart {
                at_once: false,
                checkpoint: at(0),
                seq: FlushSeq(0),
                log_index: 0,
                bytes,
            };
            let streams = (0..streams).map(StreamId).collect();
            Unflushed::new(start, &log, streams, limits.clone()).deadline(&log, now) == Some(now)
        };
        assert_eq!(
            [(due_kib << 10) - 1, due_kib << 10].map(is_due_with),
            [false, true],
            "{streams}"
        );
    }
}

#[test]
fn a_joined_batch_is_metered_as_all_its_appends() {
    let mut channel = Channel::new();
    let single = AppendBatch::from_proto(one("a")).unwrap();
    let mut joined = single.clone();
    joined.join([&single, &single].into_iter());
    let _answer = channel.append_batch(joined, Source::Unary);
    let slot = channel.write();
    channel.durable(slot);
    let metered = format!("{:?}", channel.state.appended());
    assert!(metered.contains("batches: 3, bytes: 27"), "{metered}");
}
