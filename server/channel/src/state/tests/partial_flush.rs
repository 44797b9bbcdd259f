//! Flushes that take some of the streams and leave the checkpoint: own ones, and those of heavy streams.

use super::flush::forgetful;
use super::*;
use crate::flush::{FlushKind, FlushPlan, Reach, TAKEN_OVER_CHUNKS_MAX};

const OTHER: StreamId = StreamId(8);
/// A stream is heavy from 1,000 bytes on.
const FLUSH_BYTES: u64 = 128_000;

impl Channel {
    fn with_neighbor() -> Self {
        let mut channel = Self::with_limits(ChannelLimits {
            flush: FlushLimits::new(FLUSH_BYTES, Duration::from_secs(20)),
            ..forgetful(u64::MAX).state.limits
        });
        channel.open_another(OTHER);
        channel
    }

    fn open_another(&mut self, stream: StreamId) {
        let start = StreamletStart {
            id: StreamletId(stream.0 as u64),
            tail: StreamPosition::default(),
            flushed: StreamPosition::default(),
            forgotten: 0,
            ..self.state.streams[&STREAM].standing()
        };
        self.state.open(stream, start, Writers::default(), self.now);
    }

    /// One durable record in a chunk of its own.
    fn stored(&mut self, stream: StreamId, bytes: u64) {
        let (reply, answer) = oneshot::channel();
        let request = Append {
            stream,
            known_at: 0,
            batch: AppendBatch::from_proto(one(&"x".repeat(bytes as usize))).unwrap(),
            source: Source::Unary,
            permit: Permit::alone(),
            reply,
            span: None,
        };
        self.state.append(request, self.now, NOW_MS);
        let slot = self.write();
        self.durable(slot);
        ack(answer);
    }

    fn begin_own(&mut self, streams: &[StreamId], reach: Reach) -> FlushPlan {
        assert!(self.state.may_flush_own(false));
        let plan = self.state.begin_own_flush(streams, reach, self.now);
        plan.expect("there is something to flush")
    }

    /// Returns the number of chunks that may be deleted.
    fn commit(&mut self, plan: &FlushPlan) -> usize {
        self.state.flushed(plan.seq, 77).len()
    }

    /// Makes a flush due by the bytes of [`STREAM`], and carries it out.
    fn flush_by_bytes(&mut self) -> FlushPlan {
        self.stored(STREAM, FLUSH_BYTES);
        assert!(self.state.is_flush_due(self.now));
        let plan = self.begin_flush();
        self.commit(&plan);
        plan
    }
}

/// The stream, first record and tail of each snapshot.
fn taken(plan: &FlushPlan) -> Vec<(StreamId, u64, u64)> {
    let cuts = plan.streams.iter();
    let mut taken: Vec<_> = cuts
        .map(|it| (it.stream, it.first_seq, it.tail.seq_num))
        .collect();
    taken.sort_unstable();
    taken
}

fn in_memory(plan: &FlushPlan) -> Vec<(StreamId, u64)> {
    let frames = plan.frames.iter();
    frames.map(|it| (it.header.stream, it.header.first_seq)).collect()
}

fn read_back(plan: &FlushPlan) -> Vec<u64> {
    let chunks = plan.log.chunks(plan.read_from, plan.buffered_from);
    chunks.iter().map(|chunk| chunk.slot.0).collect()
}

#[test]
fn an_own_flush_leaves_the_checkpoint_and_the_neighbors_to_the_next_ordinary_one() {
    let mut channel = Channel::with_neighbor();
    for stream in [STREAM, OTHER, STREAM] {
        channel.stored(stream, 10);
    }
    let own = channel.begin_own(&[STREAM, STREAM, StreamId(99)], Reach::Durable);
    assert_eq!(taken(&own), [(STREAM, 0, 2)]);
    assert_eq!(in_memory(&own), [(STREAM, 0), (STREAM, 1)]);
    assert!(own.through == own.from && read_back(&own).is_empty() && own.awaits.is_none());
    channel.stored(STREAM, 10);
    let waiting = channel.state.unflushed_bytes();
    assert_eq!(channel.commit(&own), 0, "every chunk stays");
    assert_eq!(channel.state.unflushed_bytes(), waiting, "and is still counted");
    let read = channel.read(Seek::SeqNum(1), false).try_recv();
    assert!(matches!(read, Ok(Ok(ReadReply::Segments { end: 2, .. }))));
    assert_eq!(channel.sent_to(Seek::SeqNum(2)), (3, 3));

    let ordinary = channel.begin_flush();
    assert_eq!(taken(&ordinary), [(STREAM, 2, 3), (OTHER, 0, 1)]);
    assert_eq!((ordinary.seq, ordinary.from), (FlushSeq(2), own.from));
    assert_eq!(channel.commit(&ordinary), 4);
}

#[test]
fn the_checkpoint_moves_in_the_end_even_if_own_flushes_have_taken_everything() {
    let mut channel = Channel::with_neighbor();
    channel.stored(STREAM, 10);
    let own = channel.begin_own(&[STREAM], Reach::Durable);
    channel.commit(&own);
    let again = channel
        .state
        .begin_own_flush(&[STREAM], Reach::Assigned, channel.now);
    assert!(again.is_none());
    assert!(channel.state.flush_deadline(channel.now).is_some());
    let ordinary = channel.begin_flush();
    assert!(ordinary.streams.is_empty());
    assert_eq!(channel.commit(&ordinary), 1);
}

#[test]
fn one_flush_is_under_way_at_a_time_and_own_ones_starve_no_other() {
    let mut channel = Channel::with_neighbor();
    let now = channel.now;
    channel.stored(OTHER, FLUSH_BYTES);
    let mut ahead = 0;
    while channel.state.may_flush_own(false) {
        channel.stored(STREAM, 10);
        let own = channel.begin_own(&[STREAM], Reach::Durable);
        assert!(!channel.state.may_flush_own(true) && !channel.state.is_flush_due(now));
        assert!(channel.state.unflushed.is_waiting(&channel.state.log, now));
        channel.commit(&own);
        ahead += 1;
        assert!(ahead <= 4);
    }
    assert_eq!(ahead, 4);
    assert!(
        channel.state.may_flush_own(true),
        "nobody waits for a flush that is held"
    );
    let ordinary = channel.begin_flush();
    assert!(!channel.state.may_flush_own(true));
    channel.commit(&ordinary);
    assert!(channel.state.may_flush_own(false));
}

#[test]
fn the_last_own_flush_takes_what_is_on_its_way_and_names_the_chunk_to_wait_for() {
    let mut channel = Channel::with_neighbor();
    channel.stored(STREAM, 10);
    let _sent = channel.append_in(input(vec![command("fence", b"new")]), numbered(1));
    let first = channel.write();
    let _unsent = channel.append_in(input(vec![command("trim", &1u64.to_be_bytes())]), numbered(2));
    let own = channel.begin_own(&[STREAM], Reach::Assigned);
    assert_eq!(in_memory(&own), [(STREAM, 0), (STREAM, 1), (STREAM, 2)]);
    let cut = &own.streams[0];
    assert_eq!((cut.tail.seq_num, cut.trim, cut.forgotten), (3, 1, 3));
    assert_eq!(cut.fencing.token, FencingToken::new("new").unwrap());
    let awaited = own.awaits.expect("two records are not durable");
    assert_eq!(channel.write(), awaited);
    channel.durable(awaited);
    assert!(
        !channel.state.is_acknowledged(awaited),
        "the chunk before it is missing"
    );
    channel.durable(first);
    assert!(channel.state.is_acknowledged(awaited));

    assert_eq!(channel.state.unflushed_bytes_of(STREAM), 0);

    // The move is void.
    channel.stored(STREAM, 10);
    channel.commit(&own);
    assert_eq!(taken(&channel.begin_flush()), [(STREAM, 3, 4)]);
}

/// Forced recovery may find the object.
#[test]
fn what_an_own_flush_has_taken_from_an_unsent_chunk_has_an_unknown_outcome_when_the_channel_ends() {
    let mut channel = Channel::with_neighbor();
    let unsent = channel.append(one("a"));
    channel.begin_own(&[STREAM], Reach::Assigned);
    channel.state.stop();
    channel.carry_out();
    assert_eq!(refusal(unsent), Refusal::Unknown);
}

#[test]
fn an_own_flush_reads_back_only_the_chunks_that_memory_lacks_and_that_it_may_need() {
    let mut channel = Channel::with_neighbor();
    channel.stored(OTHER, 10);
    channel.stored(STREAM, 10);
    assert!(channel.state.is_in_memory(STREAM));
    channel.stored(OTHER, 2 * FLUSH_BYTES);
    channel.stored(STREAM, 10);
    assert!(!channel.state.is_in_memory(STREAM));
    let own = channel.begin_own(&[STREAM], Reach::Durable);
    assert_eq!(
        (read_back(&own), in_memory(&own)),
        (vec![1, 2], vec![(STREAM, 1)])
    );
    channel.stored(STREAM, 10);
    channel.commit(&own);
    assert!(channel.state.is_in_memory(STREAM));
    let own = channel.begin_own(&[STREAM], Reach::Durable);
    assert_eq!((read_back(&own), in_memory(&own)), (vec![], vec![(STREAM, 2)]));
}

#[test]
fn the_table_of_writers_is_written_by_an_own_flush_and_again_when_its_chunk_goes() {
    let mut channel = Channel::with_neighbor();
    let _first = channel.append_in(one("a"), numbered(1));
    let slot = channel.write();
    channel.durable(slot);
    let own = channel.begin_own(&[STREAM], Reach::Durable);
    assert_eq!(own.streams[0].forgotten, 1);
    let slot = channel.write();
    channel.durable(slot);
    channel.commit(&own);
    assert!(channel.state.is_settled());
    let ordinary = channel.begin_flush();
    assert_eq!(channel.write(), ordinary.through.slot);
}

#[test]
fn light_streams_wait_in_memory_and_stay_counted() {
    let mut channel = Channel::with_neighbor();
    channel.stored(OTHER, 10);
    let light = channel.state.unflushed_bytes();
    let due = channel.state.flush_deadline(channel.now);
    channel.now += Duration::from_secs(1);
    for round in 0..2 {
        let heavy = channel.flush_by_bytes();
        assert_eq!((heavy.kind, heavy.through), (FlushKind::Heavy, heavy.from));
        assert_eq!(taken(&heavy), [(STREAM, round, round + 1)]);
        assert_eq!(
            (in_memory(&heavy), read_back(&heavy)),
            (vec![(STREAM, round)], vec![])
        );
        assert_eq!(channel.state.unflushed_bytes(), light);
        assert_eq!(channel.state.flush_deadline(channel.now), due);
    }
    channel.stored(OTHER, 10);
    channel.now = due.expect("a record waits");
    let ordinary = channel.flush_by_bytes();
    assert_eq!(taken(&ordinary), [(STREAM, 2, 3), (OTHER, 0, 2)]);
    assert_eq!(in_memory(&ordinary), [(OTHER, 0), (OTHER, 1), (STREAM, 2)]);
    let left = &ordinary.frames[0];
    assert_eq!(
        Frame::decode(&left.bytes).unwrap().header,
        left.header,
        "the copy is whole"
    );
    assert!(read_back(&ordinary).is_empty());
    assert_eq!(channel.state.unflushed_bytes(), 0);
}

#[test]
fn on_a_local_store_a_light_stream_is_read_from_memory_while_it_waits() {
    let mut channel = Channel::with_limits(ChannelLimits {
        recent_bytes: 16 << 20,
        keeps_flushed: false,
        flush: FlushLimits::new(4 << 20, Duration::from_secs(20)),
        ..forgetful(u64::MAX).state.limits
    });
    channel.open_another(OTHER);
    channel.stored(STREAM, 10);
    for _ in 0..6 {
        channel.stored(OTHER, 1_000_000);
    }
    let heavy = channel.begin_flush();
    assert_eq!(taken(&heavy), [(OTHER, 0, 6)]);
    channel.commit(&heavy);
    channel.state.evict();
    assert_eq!(frames(channel.read(Seek::SeqNum(0), false)).0, [0]);
}

#[test]
fn a_light_stream_that_becomes_heavy_is_flushed_with_what_has_waited() {
    let mut channel = Channel::with_neighbor();
    channel.open_another(StreamId(9));
    channel.stored(OTHER, 10);
    channel.stored(StreamId(9), 10);
    channel.flush_by_bytes();
    channel.stored(OTHER, FLUSH_BYTES);
    let heavy = channel.begin_flush();
    assert_eq!(in_memory(&heavy), [(OTHER, 0), (OTHER, 1)]);
    assert_eq!(taken(&heavy), [(OTHER, 0, 2)]);
}

#[test]
fn light_streams_do_not_wait_beyond_any_bound() {
    let kind_after = |prepare: fn(&mut Channel)| {
        let mut channel = Channel::with_neighbor();
        channel.stored(OTHER, 10);
        prepare(&mut channel);
        channel.flush_by_bytes().kind
    };
    assert_eq!(kind_after(|_| {}), FlushKind::Heavy);
    let bounds: [fn(&mut Channel); 5] = [
        |channel| {
            for _ in 0..7 {
                assert_eq!(channel.flush_by_bytes().kind, FlushKind::Heavy);
            }
        },
        |channel| {
            for stream in (100..180).map(StreamId) {
                channel.open_another(stream);
                channel.stored(stream, 800);
            }
        },
        |channel| {
            for round in 0..5 {
                if round > 0 {
                    assert_eq!(channel.flush_by_bytes().kind, FlushKind::Heavy);
                }
                (0..TAKEN_OVER_CHUNKS_MAX / 5).for_each(|_| channel.stored(STREAM, 1));
            }
        },
        |channel| channel.state.limits.disk = Allowance::of_bytes(10 * FLUSH_BYTES),
        |channel| assert!(channel.state.flush_through_tail(OTHER).is_ok()),
    ];
    for (at, bound) in bounds.into_iter().enumerate() {
        assert_eq!(kind_after(bound), FlushKind::Ordinary, "bound {at}");
    }
}

#[test]
fn a_new_owner_rewrites_the_writers_of_a_stream_that_is_wholly_in_segments() {
    let mut channel = Channel::new();
    let _first = channel.append_in(one("a"), numbered(1));
    let slot = channel.write();
    channel.durable(slot);
    let own = channel.begin_own(&[STREAM], Reach::Durable);
    channel.commit(&own);

    // What a takeover finds: the table is in a chunk, and no record is missing from segments.
    let streams = std::mem::take(&mut channel.state.streams);
    assert!(streams[&STREAM].is_cut());
    let flush = FlushStart {
        at_once: false,
        checkpoint: own.from,
        seq: own.seq,
        log_index: 0,
        bytes: 0,
    };
    let log = ChunkLog::new(ChannelId(1), [], Epoch(1));
    let limits = channel.state.limits.clone();
    channel.state = ChannelState::new(Epoch(1), ChunkSeq(2), log, streams, flush, limits);
    assert!(channel.state.is_settled());
    assert!(channel.begin_flush().streams.is_empty());
    assert!(
        !channel.state.is_settled(),
        "the table is on its way to a new chunk"
    );
}
