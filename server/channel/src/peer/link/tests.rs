use millrace_api::batch::AppendBatch;
use millrace_api::id::StreamId;
use millrace_api::position::StreamPosition;
use prost::Message as _;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::{advance, sleep};

use super::*;
use crate::admission::Permit;
use crate::handle::Outgoing;
use crate::message::AppendAck;
use crate::message::Source;

const MOVED: ChannelId = ChannelId(1);
const STAYS: ChannelId = ChannelId(2);

type Acked = oneshot::Receiver<Result<AppendAck, Refusal>>;
type Tail = oneshot::Receiver<Result<StreamPosition, Refusal>>;

/// An append that is under way for the channel.
fn append(pending: &mut Pending, channel: ChannelId) -> Acked {
    let (outgoing, acked) = new_append(channel);
    assert!(pending.add(outgoing, Instant::now()).is_some());
    acked
}

fn new_append(channel: ChannelId) -> (Outgoing, Acked) {
    let record = millrace_api::proto::AppendRecord {
        body: b"x".as_slice().into(),
        ..Default::default()
    };
    let input = millrace_api::proto::AppendInput {
        records: vec![record],
        ..Default::default()
    };
    let batch = AppendBatch::decode(input.encode_to_vec().into()).unwrap();
    let (reply, acked) = oneshot::channel();
    let append = Append {
        stream: StreamId(1),
        known_at: 0,
        batch,
        source: Source::Unary,
        permit: Permit::alone(),
        reply,
        span: None,
    };
    let request = Request::Append(append);
    (Outgoing { channel, request }, acked)
}

fn check_tail(pending: &mut Pending, channel: ChannelId) -> (Tail, u64) {
    let (reply, tail) = oneshot::channel();
    let request = Request::CheckTail {
        stream: StreamId(1),
        known_at: 0,
        flush: false,
        reply,
    };
    let (_, id) = pending
        .add(Outgoing { channel, request }, Instant::now())
        .unwrap();
    (tail, id)
}

#[tokio::test(start_paused = true)]
async fn what_waits_too_long_for_a_channel_that_moved_is_given_up() {
    let mut pending = Pending::default();
    let mut acked = append(&mut pending, MOVED);
    let (mut tail, _) = check_tail(&mut pending, MOVED);
    advance(LAST_ANSWERS).await;
    assert!(!pending.abandon(|channel| channel != MOVED));
    let (acked, tail) = (acked.try_recv().unwrap(), tail.try_recv().unwrap());
    assert_eq!(acked.unwrap_err(), Refusal::Unknown, "it may have been applied");
    assert_eq!(tail.unwrap_err(), Refusal::Unreachable);
    assert!(pending.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_last_answers_of_a_channel_that_moved_are_waited_for() {
    let mut pending = Pending::default();
    let mut early = append(&mut pending, MOVED);
    advance(LAST_ANSWERS / 2).await;
    let (mut late, id) = check_tail(&mut pending, MOVED);
    advance(LAST_ANSWERS / 2).await;
    assert!(
        pending.abandon(|channel| channel != MOVED),
        "one more is to be looked at"
    );
    assert_eq!(early.try_recv().unwrap().unwrap_err(), Refusal::Unknown);
    let at = StreamPosition::new(7, 8);
    pending.answer(pb::LinkReply {
        id,
        reply: Some(Reply::Tail(codec::position(at))),
    });
    assert_eq!(late.try_recv().unwrap().unwrap(), at);
    assert!(!pending.abandon(|channel| channel != MOVED));
}

#[tokio::test(start_paused = true)]
async fn what_waits_for_channels_that_did_not_move_goes_on_waiting() {
    let mut pending = Pending::default();
    let mut acked = append(&mut pending, STAYS);
    advance(LAST_ANSWERS * 10).await;
    assert!(!pending.abandon(|channel| channel != MOVED));
    assert!(acked.try_recv().is_err());
    assert!(!pending.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_answers_other_requests_loses_only_the_overdue_ones() {
    let mut pending = Pending::default();
    let (mut tail, _) = check_tail(&mut pending, STAYS);
    let mut awaited = append(&mut pending, STAYS);
    drop(append(&mut pending, STAYS));
    advance(ANSWER_TIMEOUT).await;
    assert!(pending.give_up_overdue());
    assert_eq!(tail.try_recv().unwrap().unwrap_err(), Refusal::Unreachable);
    assert!(
        awaited.try_recv().is_err(),
        "its sender decides how long it waits"
    );
    assert_eq!(pending.waiting.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_link_ends_when_its_node_answers_nothing() {
    // With one place, the second append waits for the connection to take it.
    for (places, outcome) in [(2, Refusal::Unknown), (1, Refusal::Unreachable)] {
        let ((sender, _connection), (_answers, answers)) = (mpsc::channel(places), mpsc::channel(1));
        let opened = (sender, Messages::new(Body::new(Outbox::new(answers))));
        let ((_changed, channels), (requests, mut outgoing)) = (watch::channel(0), mpsc::channel(1));
        let ((given_up, _), (second, acked)) = (new_append(STAYS), new_append(STAYS));
        let later = requests.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(1)).await;
            assert!(later.send(second).await.is_ok());
        });
        let link = connected(|_| true, channels, given_up, &mut outgoing, opened);
        assert!(
            timeout(2 * ANSWER_TIMEOUT, link)
                .await
                .expect("it ends")
                .is_some()
        );
        assert_eq!(acked.await.unwrap().unwrap_err(), outcome);
    }
}

/// An append for [`STAYS`] fills a connection that has room for one request. Then [`MOVED`] gets another owner, and after
/// `delay` comes an append for `second`. The connection takes nothing for `blocked` more. Returns the answers so far.
async fn blocked_link(delay: Duration, second: ChannelId, blocked: Duration) -> [Option<Refusal>; 2] {
    let (sender, mut connection) = mpsc::channel(1);
    let (_answers, answers) = mpsc::channel(1);
    let opened = (sender, Messages::new(Body::new(Outbox::new(answers))));
    let (changed, channels) = watch::channel(0);
    let (requests, mut outgoing) = mpsc::channel(1);
    let (first, first_acked) = new_append(STAYS);
    let (second, second_acked) = new_append(second);
    let link = async {
        connected(|channel| channel != MOVED, channels, first, &mut outgoing, opened).await;
        std::future::pending::<()>().await;
    };
    let script = async {
        changed.send_replace(1);
        sleep(delay).await;
        assert!(requests.send(second).await.is_ok());
        sleep(blocked).await;
        assert!(connection.recv().await.is_some());
        sleep(Duration::from_millis(1)).await;
        [first_acked, second_acked].map(|mut acked| match acked.try_recv() {
            Err(TryRecvError::Empty) => None,
            answer => Some(answer.unwrap().unwrap_err()),
        })
    };
    tokio::select! {
        () = link => unreachable!("it waits for ever"),
        answers = script => answers,
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocked_link_outlasts_a_change_of_channels_that_nothing_waits_for() {
    let answers = blocked_link(LAST_ANSWERS / 2, STAYS, LAST_ANSWERS * 10).await;
    assert_eq!(answers, [None, None]);
}

#[tokio::test(start_paused = true)]
async fn a_link_that_is_busy_for_a_moment_outlasts_the_loss_of_one_channel() {
    let answers = blocked_link(LAST_ANSWERS * 9 / 10, MOVED, LAST_ANSWERS / 5).await;
    assert_eq!(answers, [None, None]);
}

#[tokio::test(start_paused = true)]
async fn a_link_that_takes_nothing_for_a_lost_channel_is_broken() {
    let answers = blocked_link(LAST_ANSWERS / 2, MOVED, LAST_ANSWERS * 2).await;
    assert_eq!(answers, [Some(Refusal::Unknown), Some(Refusal::Unreachable)]);
}
