//! Options of appends and reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::{FutureExt, StreamExt, TryStreamExt};
use millrace_client::*;
use millrace_server_base::env::Env;
use tokio_util::io::{InspectReader, InspectWriter};

use super::{client, stream_of};
use crate::node::TestNode;

fn one(body: &str) -> Batch {
    Batch::new([body.to_owned()]).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_matching_producer_stops_when_another_writer_appends() {
    let node = TestNode::start(|_| {});
    let stream = stream_of(&client(&node)).await;
    stream.append(one("before")).await.unwrap();
    let options = ProducerOptions {
        batch_records_max: 2,
        ..ProducerOptions::default()
    };
    let producer = stream.producer_at(1, options).unwrap();
    for _ in 0..5 {
        drop(producer.produce("own").await.unwrap());
    }
    producer.flush().await.unwrap();
    // Two, so that the producer's second batch would match if it were tried.
    stream.append(Batch::new(["other"; 2]).unwrap()).await.unwrap();
    for _ in 0..4 {
        drop(producer.produce("late").await);
    }
    assert!(matches!(
        producer.close().await,
        Err(Error::SeqNumMismatch { next: 8 })
    ));
    assert_eq!(stream.check_tail().await.unwrap().seq_num, 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_commands_still_advance_a_read_and_let_it_catch_up() {
    let node = TestNode::start(|_| {});
    let stream = stream_of(&client(&node)).await;
    stream.trim(0).await.unwrap();
    stream
        .append(Batch::new([Record::new("data").header("k", "v")]).unwrap())
        .await
        .unwrap();
    stream.fence(&FencingToken::new("t").unwrap()).await.unwrap();
    let from = |seq_num| ReadOptions::from_seq_num(seq_num).skip_commands();
    let batch = stream.read(from(0).count(1)).await.unwrap();
    assert_eq!(
        (batch.len(), batch.end_seq_num(), batch.is_caught_up()),
        (0, Some(1), false)
    );

    for (start, expected) in [(0, vec![1]), (2, vec![]), (3, vec![])] {
        let mut session = stream.read_session(from(start));
        let mut caught_up = session.when_caught_up().boxed();
        assert!((&mut caught_up).now_or_never().is_none());
        let batches: Vec<_> = session.catch_up().try_collect().await.unwrap();
        assert_eq!(
            batches
                .into_iter()
                .flatten()
                .map(|it| it.seq_num)
                .collect::<Vec<_>>(),
            expected
        );
        assert_eq!(session.next_seq_num(), Some(3));
        assert_eq!(session.when_caught_up().await.unwrap().seq_num, 3);
        drop(session);
        assert_eq!(caught_up.await.unwrap().seq_num, 3);
    }
    let mut short = stream.read_session(from(0).count(1));
    assert_eq!(short.catch_up().count().await, 0);
    assert!(matches!(short.when_caught_up().await, Err(Error::Closed)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compression_shrinks_both_directions_and_followers_may_differ() {
    let node = TestNode::start(|_| {});
    let body = "compressible ".repeat(80_000);
    let mut clients = Vec::new();
    for compression in [Compression::None, Compression::Zstd, Compression::Gzip] {
        let (bytes, address) = (Arc::new(AtomicUsize::new(0)), node.addr);
        let counted = bytes.clone();
        let count = move |data: &[u8]| _ = counted.fetch_add(data.len(), Ordering::Relaxed);
        let builder = Client::builder().endpoints([node.url()]).connector(move |_| {
            let count = count.clone();
            async move {
                let io = Env::system().network.connect(&address.to_string()).await?;
                Ok(InspectReader::new(InspectWriter::new(io, count.clone()), count))
            }
        });
        let stream = stream_of(&builder.compression(compression).build().unwrap()).await;
        let mut follower = stream.read_session(ReadOptions::from_seq_num(0));
        follower.try_next().await.unwrap();
        clients.push((compression, stream, follower, bytes));
    }
    for (_, stream, ..) in &clients {
        stream.append(one(&body)).await.unwrap();
        let producer = stream.producer(ProducerOptions::default()).unwrap();
        producer.produce(body.clone()).await.unwrap().await.unwrap();
    }
    for (compression, stream, follower, bytes) in clients {
        let followed = follower
            .flat_map(|batch| futures::stream::iter(batch.unwrap()))
            .take(6);
        let mut records: Vec<_> = followed.collect().await;
        records.extend(stream.read(ReadOptions::from_seq_num(5)).await.unwrap());
        assert!(records.len() == 7 && records.iter().all(|record| record.body == body));
        assert_eq!(
            bytes.load(Ordering::Relaxed) < body.len(),
            compression != Compression::None
        );
    }
}

#[tokio::test]
async fn a_producer_creates_its_stream_with_the_handles_configuration() {
    let node = TestNode::start(|_| {});
    let basin = client(&node).basin("auto-basin").unwrap();
    let (mut auto, mut config) = (BasinConfig::default(), StreamConfig::default());
    (auto.create_stream_on_append, config.retention) = (true, Some(RetentionPolicy::Age(77)));
    basin.create(auto).await.unwrap();
    let stream = basin.stream("s").unwrap().with_auto_create_config(config);
    let producer = stream.producer(ProducerOptions::default()).unwrap();
    producer.produce("x").await.unwrap().await.unwrap();
    assert_eq!(stream.config().await.unwrap().retention, config.retention);
}
