//! The conveniences of the client, its producer, and its readers.

use futures::StreamExt;
use millrace_client::*;

use super::{client, stop, stream_of};
use crate::node::TestNode;

#[tokio::test]
async fn lists_go_on_by_themselves_and_creating_and_deleting_can_be_repeated() {
    let node = TestNode::start(|_| {});
    let client = client(&node);
    assert!(client.basin("short").is_err());
    let basin = client.basin("managed-basin").unwrap();
    let streams = ["s/0", "s/1", "s/2", "s/3", "s/4"].map(|name| basin.stream(name).unwrap());
    assert!(!basin.delete_if_exists().await.unwrap() && !streams[0].delete_if_exists().await.unwrap());
    basin.create(BasinConfig::default()).await.unwrap();
    for stream in &streams {
        assert!(!stream.delete_if_exists().await.unwrap());
        for _ in 0..2 {
            stream
                .create_with_token(StreamConfig::default(), "token")
                .await
                .unwrap();
        }
    }
    let in_pairs = ListOptions::default().prefix("s/").page_size(2);
    for (options, first) in [(in_pairs, 0), (ListOptions::default().start_after("s/3"), 4)] {
        let listed: Vec<_> = basin.streams(options).map(|it| it.unwrap().name).collect().await;
        assert!(
            listed.iter().eq(streams[first..].iter().map(Stream::name)),
            "{listed:?}"
        );
    }
    let basins: Vec<_> = client
        .basins(ListOptions::default())
        .map(|it| it.unwrap().name)
        .collect()
        .await;
    assert_eq!(basins, ["managed-basin"]);

    assert!(streams[0].delete_if_exists().await.unwrap());
    streams[0].delete_if_exists().await.unwrap();
    assert!(basin.delete_if_exists().await.unwrap());
    streams[1].delete_if_exists().await.unwrap();
    basin.delete_if_exists().await.unwrap();
}

#[tokio::test]
async fn a_stream_handle_appends_commands_and_does_not_print_its_key() {
    let node = TestNode::start(|_| {});
    let stream = stream_of(&client(&node)).await.with_encryption_key(&[1; 32]);
    assert!(!format!("{stream:?}").contains("AQEB"), "{stream:?}");
    let token = FencingToken::new("token").unwrap();
    stream.fence(&token).await.unwrap();
    let error = stream
        .fence_if(&FencingToken::default(), &token)
        .await
        .unwrap_err();
    assert!(matches!(&error, Error::FencingTokenMismatch { in_force } if &**in_force == "token"));
    assert_eq!(stream.trim(1).await.unwrap().end.seq_num, 2);
    let batch = stream.read(ReadOptions::from_seq_num(0)).await.unwrap();
    assert_eq!(batch.records()[0].seq_num, 1);
}

#[tokio::test]
async fn a_tail_follows_a_producer() {
    let node = TestNode::start(|_| {});
    let stream = stream_of(&client(&node)).await;
    let mut tail = stream.read_session(ReadOptions::from_tail());
    let caught_up = tail.next().await.unwrap().unwrap();
    assert!(caught_up.is_empty() && caught_up.is_caught_up());

    let producer = stream.producer(ProducerOptions::default()).unwrap();
    let mut tickets = Vec::new();
    for body in 0..100 {
        tickets.push(producer.produce(format!("{body}")).await.unwrap());
    }
    producer.close().await.unwrap();
    let mut records = tail.flat_map(|batch| futures::stream::iter(batch.unwrap()));
    for (seq_num, ticket) in (0..).zip(tickets) {
        assert_eq!(ticket.await.unwrap().seq_num, seq_num);
        assert_eq!(records.next().await.unwrap().body, seq_num.to_string());
    }
}

/// h2 closes a connection with too many small unread frames, about 2,300 with these windows. The sessions resume.
#[tokio::test]
async fn readers_that_stall_on_many_small_batches_lose_nothing() {
    const RECORDS: usize = 400;
    let node = TestNode::start(|_| {});
    let windows = Windows {
        stream_bytes: 16 << 10,
        ..Windows::default()
    };
    let client = Client::builder().endpoints([node.url()]).windows(windows);
    let basin = client.build().unwrap().basin("stalled-readers").unwrap();
    basin.create(BasinConfig::default()).await.unwrap();
    let stream = basin.stream("s").unwrap();
    stream.create(StreamConfig::default()).await.unwrap();
    stream.append(Batch::new(["x"]).unwrap()).await.unwrap();
    let mut sessions = Vec::new();
    for _ in 0..32 {
        let mut session = stream.read_session(ReadOptions::from_seq_num(0));
        session.next().await.unwrap().unwrap();
        sessions.push(session);
    }
    for _ in 1..RECORDS {
        stream.append(Batch::new(["x"]).unwrap()).await.unwrap();
    }
    for mut session in sessions {
        let mut seq_nums = vec![0];
        while seq_nums.len() < RECORDS {
            let batch = session.next().await.unwrap().unwrap();
            seq_nums.extend(batch.into_iter().map(|record| record.seq_num));
        }
        assert!(seq_nums.into_iter().eq(0..RECORDS as u64));
    }
    stop(node).await;
}
