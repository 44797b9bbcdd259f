//! Closing a stream, and reading to its end.

use futures::{StreamExt, TryStreamExt};
use millrace_client::*;

use super::{client, stream_of};
use crate::node::TestNode;
use crate::sdk::fixture::soon;

/// The sequence numbers that a session gives until it ends, and that of the `close` command.
async fn to_end(session: ReadSession) -> (Vec<SeqNum>, Option<SeqNum>) {
    let batches: Vec<_> = soon(session.try_collect()).await.unwrap();
    let closed_at = batches.iter().find_map(ReadBatch::closed_at);
    (
        batches.into_iter().flatten().map(|it| it.seq_num).collect(),
        closed_at,
    )
}

#[tokio::test]
async fn closing_ends_sessions_and_can_be_repeated() {
    let node = TestNode::start(|_| {});
    let stream = stream_of(&client(&node)).await;
    let read = |seq_num| to_end(stream.read_session(ReadOptions::from_seq_num(seq_num)));
    let mine = FencingToken::new("mine").unwrap();
    stream.fence(&mine).await.unwrap();
    let mut follower = stream.read_session(ReadOptions::from_tail().skip_commands());
    assert!(follower.next().await.unwrap().unwrap().is_caught_up());

    for _ in 0..2 {
        let error = stream.close_if(&FencingToken::default()).await.unwrap_err();
        assert!(matches!(error, Error::FencingTokenMismatch { .. }), "{error}");
        stream.close_if(&mine).await.unwrap();
    }
    assert_eq!(to_end(follower).await, (vec![], Some(1)));
    assert_eq!(read(0).await, (vec![0, 1], Some(1)));
    assert_eq!(read(2).await, (vec![], None));

    stream.trim(1).await.unwrap();
    assert_eq!(read(0).await, (vec![1, 2], Some(1)));
    stream.trim(3).await.unwrap();
    stream.close().await.unwrap();
    assert_eq!(read(0).await, (vec![3], None));
}

#[tokio::test]
async fn closing_works_alone_or_with_records_where_timestamps_are_required() {
    let node = TestNode::start(|_| {});
    let basin = client(&node).basin("timestamped").unwrap();
    basin.create(BasinConfig::default()).await.unwrap();
    let [alone, with_records] = ["a", "b"].map(|name| basin.stream(name).unwrap());
    for stream in [&alone, &with_records] {
        let config = StreamConfig {
            timestamping_mode: Some(TimestampingMode::ClientRequire),
            ..StreamConfig::default()
        };
        stream.create(config).await.unwrap();
    }
    let read = |stream: &Stream| to_end(stream.read_session(ReadOptions::from_seq_num(0)));
    alone.close().await.unwrap();
    assert_eq!(read(&alone).await, (vec![0], Some(0)));

    let finish_at = |seq_num| {
        let last = Batch::new([Record::new("last").timestamp(7)]).unwrap();
        with_records.append(last.match_seq_num(seq_num).close_stream().unwrap())
    };
    assert!(matches!(
        finish_at(1).await,
        Err(Error::SeqNumMismatch { next: 0 })
    ));
    assert_eq!(finish_at(0).await.unwrap().end, StreamPosition::new(2, 7));
    let late = finish_at(2).await.unwrap_err();
    assert_eq!((late.code(), late.is_stream_closed()), (Some("invalid"), true));
    with_records.close().await.unwrap();
    assert_eq!(read(&with_records).await, (vec![0, 1], Some(1)));
}
