//! A speculative move between two channels, with its events in every order that matters.

use millrace_metadata::command::CompleteMove;
use millrace_metadata::refused::Refused;
use millrace_wal::FrameFlags;

use super::*;
use crate::brought::Brought;
use crate::cut_mark::CutMark;
use crate::flush::{FlushPlan, Reach};
use crate::handle::Pending;
use crate::message::Request;
use crate::move_trace::MoveTrace;
use crate::moving::{Moved, Order, PREPARE_MAX};
use crate::speculation::cut::Cut;
use crate::speculation::departures::{Action, CUT_MAX, Departures, HOLD_MAX, Lane, Progress, Ticket};

const B: ChannelId = ChannelId(2);
/// The stream's streamlet on A.
const OLD: StreamletId = StreamletId(3);
const OFFER: StreamletId = StreamletId(20);
/// The log index of the decision.
const DECIDED_AT: u64 = 30;

/// The old owner, with the part of its task that carries out actions.
struct Old {
    channel: Channel,
    departures: Departures,
    flush: Option<(FlushPlan, Reach)>,
    cuts: Vec<Cut>,
    completion: Option<CompleteMove>,
    withdrawals: usize,
}

impl Old {
    fn new(channel: Channel) -> Self {
        Self {
            channel,
            departures: Departures::new(ChannelId(1), Epoch(1)),
            flush: None,
            cuts: Vec::new(),
            completion: None,
            withdrawals: 0,
        }
    }

    /// Orders a move, whose offer B is ready for. Nothing else happens until the next turn.
    fn order(&mut self, stream: StreamId) -> (Ticket, Pending<Moved>) {
        let (reply, outcome) = oneshot::channel();
        let order = Order {
            stream,
            to: B,
            known_at: 0,
            reply,
            trace: MoveTrace::default(),
        };
        let Channel { state, now } = &mut self.channel;
        let ticket = self.departures.begin(order, OLD, *now);
        let offered = Progress::Offered(Ok(OFFER));
        self.departures.progress(ticket, offered, state, *now).unwrap();
        (ticket, outcome)
    }

    /// Moves the stream as far as its cut.
    fn cut(&mut self) -> (Ticket, Pending<Moved>, Cut) {
        let (ticket, outcome) = self.order(STREAM);
        self.turn();
        (ticket, outcome, self.cuts.pop().expect("little is unflushed"))
    }

    fn hear(&mut self, ticket: Ticket, progress: Progress) {
        let Channel { state, now } = &mut self.channel;
        self.departures.progress(ticket, progress, state, *now).unwrap();
        self.turn();
    }

    fn turn(&mut self) {
        let Channel { state, now } = &mut self.channel;
        let lane = if state.may_flush_own(true) {
            Lane::Free
        } else {
            Lane::Busy
        };
        self.departures.advance(state, lane, *now);
        for action in self.departures.take_actions() {
            match action {
                Action::Flush(streams, reach) => {
                    let Channel { state, now } = &mut self.channel;
                    self.flush = state
                        .begin_own_flush(&streams, reach, *now)
                        .map(|plan| (plan, reach));
                }
                Action::SendCut { cut, .. } => self.cuts.push(*cut),
                Action::Complete(_, command) => self.completion = Some(*command),
                Action::Withdraw(..) => self.withdrawals += 1,
                Action::Resume(requests) => requests.into_iter().for_each(|it| self.request(it)),
            }
        }
    }

    /// Every chunk lands, and the own flush is committed.
    fn commit(&mut self) {
        self.channel.settle();
        let (plan, _) = self.flush.take().expect("an own flush is under way");
        self.channel.state.flushed(plan.seq, 25);
        self.turn();
    }

    fn request(&mut self, request: Request) {
        let now = self.channel.now;
        match self.departures.route(request) {
            Some(Request::Append(append)) => self.channel.state.append(append, now, NOW_MS),
            Some(Request::Read(read)) => self.channel.state.read(read, now),
            Some(Request::Refresh { reply, .. }) => drop(reply.send(Ok(()))),
            Some(_) => unreachable!("no test sends others"),
            None => {}
        }
        self.channel.carry_out();
    }

    fn append(&mut self, body: &str) -> AppendReply {
        let (reply, answer) = oneshot::channel();
        self.request(Request::Append(Append {
            stream: STREAM,
            known_at: 0,
            batch: AppendBatch::from_proto(one(body)).unwrap(),
            source: Source::Unary,
            permit: Permit::alone(),
            reply,
            span: None,
        }));
        answer
    }

    fn read(&mut self) -> ReadAnswer {
        let (reply, answer) = oneshot::channel();
        self.request(Request::Read(Read {
            stream: STREAM,
            known_at: 0,
            seek: Seek::SeqNum(0),
            records_max: 1000,
            metered_bytes_max: 1 << 20,
            wait: false,
            begun: None,
            reply,
            span: None,
        }));
        answer
    }

    /// The stream has one record, and its move is proposed.
    fn asking() -> (Self, Ticket, Pending<Moved>) {
        let mut a = Self::with_a_record();
        let (ticket, outcome, _) = a.cut();
        a.hear(ticket, Progress::Confirmed(Ok(())));
        a.commit();
        assert!(a.completion.is_some());
        (a, ticket, outcome)
    }

    fn with_a_record() -> Self {
        let mut a = Self::new(Channel::new());
        a.channel.acknowledged(one("a"));
        a
    }
}

impl Channel {
    /// Writes all that is numbered, and makes it durable.
    fn settle(&mut self) {
        while self.state.next_chunk(self.now + Duration::from_secs(1)).is_some() {}
        for slot in self.state.log.end().slot.0..self.state.pipeline.next_slot.0 {
            self.durable(ChunkSeq(slot));
        }
    }

    fn speculate(&mut self, offer: StreamletId, cut: &Cut) {
        let brought = Brought::of_metadata(cut.writers.clone(), cut.forgotten, self.now).unwrap();
        assert!(brought.records.is_empty(), "a cut has no records");
        let start = StreamletStart {
            fencing: cut.fencing.clone(),
            trim: cut.trim,
            ..start_at(offer, cut.tail)
        };
        let mark = CutMark {
            streamlet: OLD,
            epoch: Epoch(1),
        };
        self.state
            .speculate(STREAM, start, brought.writers, cut.spare, mark, self.now);
    }

    fn opened(&mut self) {
        self.state.opened(STREAM, DECIDED_AT, self.now);
        self.carry_out();
    }

    fn counted(&mut self) -> String {
        format!("{:?}", self.state.appended())
    }
}

fn start_at(id: StreamletId, tail: StreamPosition) -> StreamletStart {
    StreamletStart {
        has_first_append: false,
        tag: 1,
        producers: None,
        id,
        basin: BasinId(2),
        config: ResolvedStreamConfig::default(),
        tail,
        flushed: tail,
        fencing: Fencing::default(),
        trim: 0,
        forgotten: 0,
        importing: false,
    }
}

/// A new owner that speculates on the stream as the old one has it now.
fn new_owner(a: &mut Channel) -> Channel {
    let cut = a.state.cut(STREAM, a.now).expect("it is open");
    let mut b = Channel::without_streams(a.state.limits.clone());
    b.now = a.now;
    b.speculate(OFFER, &cut);
    b
}

fn at(seq_num: u64, body: &str) -> proto::AppendInput {
    proto::AppendInput {
        match_seq_num: Some(seq_num),
        ..one(body)
    }
}

fn answered<T>(mut pending: Pending<T>) -> Result<T, Refusal> {
    pending.try_recv().expect("answered")
}

#[test]
fn the_mark_of_the_cut_is_in_the_chunk_of_the_first_record() {
    let mut b = new_owner(&mut Channel::new());
    b.state.limits.chunk_bytes = 1;
    let _held = b.append(one("a"));
    let slot = b.write();
    b.durable(slot);
    assert!(b.state.is_settled() && b.state.holds_flushes());
}

#[test]
fn the_new_owner_writes_beside_the_old_one_and_answers_after_the_decision() {
    let mut a = Old::with_a_record();
    let in_flight = a.channel.append_in(one("b"), numbered(1));
    let (ticket, outcome, cut) = a.cut();
    assert_eq!(cut.tail.seq_num, 2, "the cut includes what is not durable");
    let mut early = a.append("c");
    assert!(waits(&mut early), "B may not have the cut yet");

    let mut b = Channel::without_streams(a.channel.state.limits.clone());
    b.speculate(OFFER, &cut);
    a.hear(ticket, Progress::Confirmed(Ok(())));
    for redirected in [early, a.append("d")] {
        assert_eq!(refusal(redirected), Refusal::Moving { to: B });
    }
    let mut again = b.append_in(one("b"), numbered(1));
    let mut next = b.append_in(at(2, "c"), numbered(2));
    let mut wrong = b.append(at(2, "d"));
    b.settle();
    assert!(waits(&mut again) && waits(&mut next) && waits(&mut wrong));
    assert!(b.state.is_arriving(STREAM), "reads and tails wait");
    assert!(a.completion.is_none(), "A's rest is in no segment");

    a.commit();
    assert_eq!(ack(in_flight).start.seq_num, 1);
    let completion = a.completion.take().expect("it is proposed");
    assert_eq!((completion.offer, completion.tail), (OFFER, cut.tail));
    assert_eq!(completion.writers, cut.writers);
    a.hear(ticket, Progress::Completed(Ok(())));
    assert!(answered(outcome).is_ok() && !a.channel.state.contains(STREAM));

    b.opened();
    assert_eq!((ack(again).start.seq_num, ack(next).start.seq_num), (1, 2));
    assert_eq!(refusal(wrong), Refusal::SeqNumMismatch { next: 3 });
    assert!(b.counted().contains("batches: 1,"), "{}", b.counted());
    let old = answered(b.read(Seek::SeqNum(0), false));
    assert!(matches!(
        old,
        Ok(ReadReply::Segments {
            end: 2,
            known_at: DECIDED_AT,
            ..
        })
    ));
}

#[test]
fn a_decision_before_the_chunk_acknowledges_nothing_and_ends_the_marking() {
    let mut b = new_owner(&mut Channel::new());
    let mut first = b.append(one("a"));
    b.opened();
    let second = b.append(one("b"));
    assert!(waits(&mut first));
    b.settle();
    assert_eq!((ack(first).start.seq_num, ack(second).start.seq_num), (0, 1));
    let frames = b.begin_flush().frames;
    let marked = frames
        .iter()
        .map(|frame| frame.header.flags.contains(FrameFlags::SPECULATIVE));
    assert!(marked.eq([true, false]));
}

#[test]
fn neither_owner_lingers_at_the_cut() {
    let mut a = Channel::new();
    let _sent = a.append(one("a"));
    a.write();
    let _open = a.append(one("b"));
    assert!(a.state.next_chunk(a.now).is_none());
    let mut b = new_owner(&mut a);
    assert!(a.state.next_chunk(a.now).is_some());

    for is_first in [true, false] {
        let _held = b.append(one("c"));
        assert_eq!(b.state.next_chunk(b.now).is_some(), is_first);
    }
}

#[test]
fn a_void_offer_leaves_nothing_behind_for_the_next_one() {
    let mut a = Channel::new();
    let mut b = new_owner(&mut a);
    let durable = b.append(one("void"));
    b.settle();
    let (unsent, wrong) = (b.append(one("void")), b.append(at(9, "void")));
    b.state.voided(STREAM);
    b.carry_out();
    for held in [durable, unsent, wrong] {
        assert_eq!(refusal(held), Refusal::NotHere { applied: 0 });
    }
    assert!(!b.state.contains(STREAM) && !b.state.holds_flushes());

    let second = StreamletId(OFFER.0 + 1);
    b.speculate(second, &a.state.cut(STREAM, a.now).unwrap());
    let real = b.append(at(0, "real"));
    b.settle();
    b.opened();
    assert_eq!(ack(real).tail.seq_num, 1);
    assert!(b.counted().contains("batches: 1,"), "{}", b.counted());
    let Ok(ReadReply::Frames { frames, .. }) = answered(b.read(Seek::SeqNum(0), false)) else {
        panic!("it is in memory")
    };
    assert!(frames.iter().map(|it| it.header.streamlet).eq([second]));
}

#[test]
fn what_is_undecided_when_the_channel_ends_is_unknown() {
    let mut b = new_owner(&mut Channel::new());
    let durable = b.append(one("a"));
    b.settle();
    let wrong = b.append(at(9, "b"));
    b.state.stop();
    b.carry_out();
    assert_eq!(
        [refusal(durable), refusal(wrong)],
        [Refusal::Unknown, Refusal::Unknown]
    );
}

#[test]
fn an_undecided_stream_is_neither_flushed_nor_deactivated() {
    let mut b = new_owner(&mut Channel::new());
    let now = b.now;
    assert!(b.state.deactivate(STREAM, now, now).is_none());
    let _held = b.append(one("a"));
    b.settle();
    b.state.flush_records_soon();
    assert!(b.state.must_flush_first(now), "further moves wait");
    assert_eq!(b.state.flush_deadline(now), None);
    assert!(
        b.state.may_flush_own(true),
        "a move in the other direction goes on"
    );
    b.opened();
    assert_eq!(b.state.flush_deadline(now), Some(now));
}

#[test]
fn commands_that_are_not_durable_yet_are_in_force_on_the_new_owner() {
    let mut a = Channel::new();
    a.state.limits.trims = TrimGrace {
        readers: Duration::from_secs(60),
        own_batch: Duration::from_secs(5),
    };
    a.acknowledged(one("a"));
    let trim = command("trim", &3u64.to_be_bytes());
    let _last = a.append(input(vec![
        record("b"),
        record("c"),
        trim,
        command("fence", b"new"),
    ]));
    let mut b = new_owner(&mut a);
    let stale = b.append(proto::AppendInput {
        fencing_token: Some(String::new()),
        ..one("d")
    });
    b.opened();
    let actual = FencingToken::new("new").unwrap();
    assert_eq!(refusal(stale), Refusal::FencingTokenMismatch { actual });
    for (after, first) in [(4, 1), (1, 3)] {
        b.now += Duration::from_secs(after);
        let view = answered(b.read(Seek::SeqNum(0), false)).unwrap().view();
        assert_eq!((view.trim, view.trim_point), (first, 3));
    }

    let mut a = Old::new(a);
    let _moving = a.cut();
    assert!(waits(&mut a.read()), "only one owner times the spared records");
}

#[test]
fn the_old_owner_serves_reads_until_it_asks_and_confirms_no_change_after_the_cut() {
    let mut a = Old::with_a_record();
    let (ticket, _outcome, _) = a.cut();
    let (reply, mut refreshed) = oneshot::channel();
    a.request(Request::Refresh {
        stream: STREAM,
        applied: 0,
        reply,
    });
    let mut follower = a.channel.read(Seek::SeqNum(1), true);
    a.commit();
    assert!(a.completion.is_none(), "B has not confirmed the cut");
    assert_eq!(frames(a.read()).0, [0]);

    a.hear(ticket, Progress::Confirmed(Ok(())));
    let mut late = a.read();
    assert!(waits(&mut late) && waits(&mut follower) && waits(&mut refreshed));
    a.hear(ticket, Progress::Completed(Ok(())));
    for read in [late, follower] {
        assert!(matches!(answered(read), Err(Refusal::NotHere { .. })));
    }
    assert!(!waits(&mut refreshed));
}

#[test]
fn the_old_owner_numbers_again_only_when_the_withdrawal_is_answered() {
    for is_confirmed in [false, true] {
        let mut a = Old::with_a_record();
        let (ticket, mut outcome, _) = a.cut();
        if is_confirmed {
            a.hear(ticket, Progress::Confirmed(Ok(())));
            a.channel.now += CUT_MAX;
            a.turn();
        } else {
            a.hear(ticket, Progress::Confirmed(Err("no".into())));
        }
        assert_eq!(a.withdrawals, 1);
        let held = [a.append("b"), a.append("c")];
        a.commit();
        a.hear(ticket, Progress::Confirmed(Ok(())));
        assert!(a.completion.is_none() && waits(&mut outcome));
        assert_eq!(a.channel.state.streamlet(STREAM).unwrap().assigned().seq_num, 1);

        a.hear(ticket, Progress::Withdrawn(Ok(Some(OLD))));
        assert!(matches!(answered(outcome), Err(Refusal::Invalid(_))));
        a.channel.settle();
        assert_eq!(held.map(|it| ack(it).start.seq_num), [1, 2]);
    }
}

#[test]
fn after_a_refused_completion_the_withdrawal_says_where_the_stream_is() {
    let refused = || Progress::Completed(Err(Refused::OfferVoid(OFFER)));
    for open in [Some(OLD), Some(OFFER), Some(StreamletId(99)), None] {
        let (mut a, ticket, outcome) = Old::asking();
        a.channel.now += CUT_MAX;
        a.turn();
        assert_eq!(a.withdrawals, 0, "time alone decides nothing");
        a.hear(ticket, refused());
        let mut read = a.read();
        assert!(waits(&mut read));
        a.hear(ticket, Progress::Withdrawn(Ok(open)));
        assert_eq!(answered(read).is_ok(), open == Some(OLD));
        match (open, answered(outcome)) {
            (Some(OLD), Err(Refusal::Invalid(_))) | (Some(OFFER), Ok(_)) => {}
            (Some(StreamletId(99)) | None, Err(Refusal::Unknown)) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn an_owner_that_is_replaced_or_contradicted_ends_without_denying_the_move() {
    let replaced = Refused::EpochMoved {
        channel: ChannelId(1),
        epoch: Epoch(2),
    };
    for (refused, withdrawn) in [
        (replaced.clone(), Err(replaced)),
        (Refused::NotFlushed, Ok(Some(OLD))),
    ] {
        let (mut a, ticket, outcome) = Old::asking();
        a.hear(ticket, Progress::Completed(Err(refused.clone())));
        let held = a.append("b");
        let Channel { state, now } = &mut a.channel;
        let ended = a
            .departures
            .progress(ticket, Progress::Withdrawn(withdrawn), state, *now);
        assert_eq!(ended, Err(refused));
        a.departures.end();
        assert_eq!(refusal(held), Refusal::Stopped);
        assert_eq!(answered(outcome), Err(Refusal::Unknown));
    }
}

#[test]
fn before_the_cut_a_move_is_given_up_without_holding_anything() {
    for is_deleted in [false, true] {
        let mut a = Old::with_a_record();
        let _under_way = a.channel.begin_flush();
        let (_, outcome) = a.order(STREAM);
        a.turn();
        let served = a.append("b");
        a.channel.settle();
        assert_eq!(ack(served).start.seq_num, 1);
        if is_deleted {
            a.channel.state.close(STREAM);
        } else {
            a.channel.now += PREPARE_MAX;
        }
        a.turn();
        assert_eq!(answered(outcome).unwrap_err() == Refusal::Deleting, is_deleted);
        assert!(a.cuts.is_empty() && a.departures.is_empty());
    }
}

#[test]
fn an_answer_to_an_earlier_attempt_counts_for_nothing() {
    let mut a = Old::with_a_record();
    let (first, _, _) = a.cut();
    a.hear(first, Progress::Confirmed(Err("no".into())));
    a.hear(first, Progress::Withdrawn(Ok(Some(OLD))));
    a.commit();
    let (second, _outcome, _) = a.cut();
    a.hear(first, Progress::Confirmed(Ok(())));
    assert!(a.completion.is_none());
    a.hear(second, Progress::Confirmed(Ok(())));
    assert!(a.completion.is_some(), "there was nothing to flush");
}

#[test]
fn a_batch_shares_its_flushes_and_a_later_order_waits_for_the_next() {
    let mut a = Old::new(Channel::new());
    let others = [StreamId(8), StreamId(9)];
    for stream in others {
        let start = start_at(OLD, StreamPosition::default());
        a.channel
            .state
            .open(stream, start, Writers::default(), a.channel.now);
    }
    for _ in 0..4 {
        a.channel.acknowledged(one(&"x".repeat(700_000)));
    }
    let _ordered = [a.order(STREAM), a.order(others[0])];
    a.turn();
    assert!(matches!(a.flush, Some((_, Reach::Durable))) && a.cuts.is_empty());
    let _later = a.order(others[1]);
    let _served = a.append("during the first flush");
    a.commit();
    assert!(matches!(a.flush, Some((_, Reach::Assigned))));
    assert_eq!(a.cuts.len(), 2);
    a.commit();
    assert_eq!(a.cuts.len(), 3);
}

const SPARED_FOR: Duration = Duration::from_secs(5);

fn sparing() -> Channel {
    let mut channel = Channel::new();
    channel.state.limits.trims = TrimGrace {
        readers: Duration::from_secs(60),
        own_batch: SPARED_FOR,
    };
    channel
}

/// Record 0 and a trim of it.
fn trimmed_at_once() -> proto::AppendInput {
    input(vec![record("a"), command("trim", &1u64.to_be_bytes())])
}

/// New readers get record 0 for so long from now, and no longer.
fn assert_spares_for(channel: &mut Channel, left: Duration) {
    let tick = Duration::from_millis(1);
    for (after, first) in [(left - tick, 0), (tick, 1)] {
        channel.now += after;
        let view = answered(channel.read(Seek::SeqNum(0), false)).unwrap().view();
        assert_eq!(view.trim, first);
    }
}

#[test]
fn a_slow_decision_uses_up_no_grace_of_a_trim() {
    let (before, slow) = (Duration::from_secs(2), 3 * SPARED_FOR);
    let mut a = sparing();
    a.acknowledged(trimmed_at_once());
    a.now += before;
    let mut b = new_owner(&mut a);
    b.now += slow;
    b.opened();
    assert_spares_for(&mut b, SPARED_FOR - before);

    // The same if the stream stays.
    let mut a = Old::new(a);
    let (ticket, _outcome, _) = a.cut();
    a.hear(ticket, Progress::Confirmed(Err("no".into())));
    a.channel.now += slow;
    a.hear(ticket, Progress::Withdrawn(Ok(Some(OLD))));
    assert_spares_for(&mut a.channel, SPARED_FOR - before);

    // And for a trim that the new owner has numbered.
    let mut b = new_owner(&mut sparing());
    let _held = b.append(trimmed_at_once());
    b.now += before;
    b.settle();
    b.now += slow;
    b.opened();
    assert_spares_for(&mut b, SPARED_FOR);
}

#[test]
fn requests_do_not_wait_for_ever_for_a_decision_that_does_not_come() {
    let (mut a, ticket, mut outcome) = Old::asking();
    a.hear(ticket, Progress::Completed(Err(Refused::OfferVoid(OFFER))));
    let (mut append, mut read) = (a.append("b"), a.read());
    assert!(waits(&mut append) && waits(&mut read));
    assert_eq!(a.departures.deadline(), Some(a.channel.now + HOLD_MAX));
    a.channel.now += HOLD_MAX;
    a.turn();
    for append in [append, a.append("c")] {
        assert_eq!(refusal(append), Refusal::NoLease);
    }
    for read in [read, a.read()] {
        assert!(matches!(answered(read), Err(Refusal::NoLease)));
    }
    assert!(waits(&mut outcome) && a.departures.deadline().is_none());

    a.hear(ticket, Progress::Withdrawn(Ok(Some(OLD))));
    let served = a.append("d");
    a.channel.settle();
    assert_eq!(
        ack(served).start.seq_num,
        1,
        "nothing that was refused is numbered"
    );

    let b = new_owner(&mut Channel::new());
    assert!(!b.state.is_overdue(STREAM, b.now + CUT_MAX) && b.state.is_overdue(STREAM, b.now + HOLD_MAX));
}
