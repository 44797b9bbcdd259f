//! What only this SDK does: compression, paging, ignoring commands and missing items, and the producer.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use s2_sdk::S2;
use s2_sdk::batching::{BatchLimits, BatchingConfig};
use s2_sdk::error::{AppendConditionFailed, AppendError, AppendSessionError, ProducerError};
use s2_sdk::producer::ProducerConfig;
use s2_sdk::types::*;

use crate::http::support::{shared_addr, unique};
use crate::node::TestNode;
use crate::sdk::fixture::{append, batch, bodies, config, count, from_seq, read, record, soon, stream_on};

async fn stream() -> s2_sdk::S2Stream {
    stream_on(config(shared_addr())).await
}

#[tokio::test]
async fn compressed_calls_carry_the_same() {
    for compression in [Compression::Gzip, Compression::Zstd] {
        let stream = stream_on(config(shared_addr()).with_compression(compression)).await;
        let bodies = Vec::from_iter((0..50).map(|n| format!("{n} {}", "compressible ".repeat(100))));
        stream.append(batch(bodies.iter().map(record))).await.unwrap();
        assert_eq!(read(&stream, from_seq(0)).await, bodies, "{compression:?}");
    }
}

#[tokio::test]
async fn all_items_are_listed_and_missing_ones_can_be_ignored() {
    let s2 = S2::new(config(shared_addr())).unwrap();
    let name: BasinName = unique("basin").parse().unwrap();
    let basin = s2.basin(name.clone());
    let delete = DeleteBasinInput::new(name.clone()).with_ignore_not_found(true);
    s2.delete_basin(delete).await.unwrap();
    s2.create_basin(CreateBasinInput::new(name.clone()))
        .await
        .unwrap();
    for name in ["b", "a"] {
        let delete = DeleteStreamInput::new(name.parse().unwrap()).with_ignore_not_found(true);
        basin.delete_stream(delete).await.unwrap();
        basin
            .create_stream(CreateStreamInput::new(name.parse().unwrap()))
            .await
            .unwrap();
    }
    let basins = s2.list_all_basins(ListAllBasinsInput::new().with_prefix(name.parse().unwrap()));
    assert_eq!(
        basins.map(|it| it.unwrap().name).collect::<Vec<_>>().await,
        [name]
    );
    let streams = basin.list_all_streams(ListAllStreamsInput::new());
    assert_eq!(
        streams
            .map(|it| it.unwrap().name.to_string())
            .collect::<Vec<_>>()
            .await,
        ["a", "b"]
    );
}

#[tokio::test]
async fn commands_are_recognized_and_count_against_limits_when_ignored() {
    let stream = stream().await;
    let commands = [CommandRecord::fence("t".parse().unwrap()), CommandRecord::trim(0)];
    append(&stream, &["a"]).await;
    stream.append(batch(commands)).await.unwrap();
    append(&stream, &["b"]).await;
    let records = stream.read(from_seq(0)).await.unwrap().records;
    assert!(
        records
            .iter()
            .map(|it| it.is_command_record())
            .eq([false, true, true, false])
    );
    let ignoring = |limit| {
        from_seq(0)
            .with_stop(count(limit))
            .with_ignore_command_records(true)
    };
    assert_eq!(read(&stream, ignoring(3)).await, ["a"]);
    let session = stream
        .read_session(ignoring(100), Default::default())
        .await
        .unwrap();
    assert_eq!(
        bodies(&session.map_ok(|it| it.records).try_concat().await.unwrap()),
        ["a", "b"]
    );
}

#[tokio::test]
async fn sessions_that_retry_indefinitely_end_with_a_closed_stream() {
    let stream = stream().await;
    let open = async |seq_num| {
        let retries = ReadSessionConfig::new().with_retry_policy(ReadSessionRetryPolicy::Indefinite);
        let session = stream.read_session(from_seq(seq_num), retries).await.unwrap();
        session.map(|batch| Vec::from_iter(batch.unwrap().records.iter().map(|it| it.seq_num)))
    };
    append(&stream, &["a"]).await;
    let mut follower = open(0).await;
    assert_eq!(soon(follower.next()).await.unwrap(), [0]);
    let close = record("").with_headers([Header::new("", "close")]).unwrap();
    stream.append(batch([close])).await.unwrap();
    assert_eq!(soon(follower.concat()).await, [1]);
    assert_eq!(soon(open(0).await.concat()).await, [0, 1]);
    assert_eq!(soon(open(2).await.next()).await, None);
    stream.append(batch([CommandRecord::trim(2)])).await.unwrap();
    assert_eq!(soon(open(0).await.concat()).await, [2]);
}

#[tokio::test]
async fn a_session_knows_when_it_has_caught_up() {
    for stored in [&[][..], &["a", "b"]] {
        let stream = stream().await;
        if !stored.is_empty() {
            append(&stream, stored).await;
        }
        let mut session = stream
            .read_session(from_seq(0), Default::default())
            .await
            .unwrap();
        let caught_up = session.caught_up();
        if !stored.is_empty() {
            assert_eq!(
                bodies(&soon(session.next()).await.unwrap().unwrap().records),
                stored
            );
        }
        // The session has to be polled for its tail to come.
        let tail = tokio::select! {
            tail = soon(caught_up) => tail.unwrap(),
            batch = session.next() => panic!("nothing more was appended: {batch:?}"),
        };
        assert_eq!(tail, stream.check_tail().await.unwrap());

        append(&stream, &["new"]).await;
        assert_eq!(
            bodies(&soon(session.next()).await.unwrap().unwrap().records),
            ["new"]
        );
        assert!(session.is_caught_up());
        assert_eq!(session.resume_seq_num(), Some(tail.seq_num + 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_following_session_goes_on_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start_in(dir.path(), |_| {});
    let addr = node.addr;
    let stream = stream_on(config(addr).with_retry(RetryConfig::new())).await;
    append(&stream, &["0"]).await;
    let retries = ReadSessionConfig::new().with_retry_policy(ReadSessionRetryPolicy::Indefinite);
    let mut session = stream.read_session(from_seq(0), retries).await.unwrap();
    assert_eq!(soon(session.next()).await.unwrap().unwrap().records.len(), 1);
    let follower =
        tokio::spawn(async move { soon(session.next()).await.unwrap().unwrap().records[0].seq_num });

    crate::client::stop(node).await;
    let _node = TestNode::start_in(dir.path(), |settings| settings.http_addr = Some(addr));
    append(&stream, &["1"]).await;
    assert_eq!(follower.await.unwrap(), 1);
}

#[tokio::test]
async fn a_producer_appends_every_record_once_and_in_order_unless_it_is_not_alone() {
    let stream = stream().await;
    let limits = BatchLimits::new().with_max_batch_records(40).unwrap();
    let batching = BatchingConfig::new().with_linger(Duration::from_millis(1));
    let config = ProducerConfig::new().with_batching(batching.with_limits(limits));
    let producer = stream.producer(config.with_match_seq_num(0));
    let bodies = Vec::from_iter((0..1000).map(|n| n.to_string()));
    let mut tickets = Vec::new();
    for body in &bodies {
        tickets.push(producer.submit(record(body)).await.unwrap());
    }
    for (seq_num, ticket) in (0..).zip(tickets) {
        let ack = soon(ticket).await.unwrap();
        assert_eq!(ack.seq_num, seq_num);
        assert!((ack.batch.start.seq_num..ack.batch.end.seq_num).contains(&seq_num));
    }
    soon(producer.close()).await.unwrap();

    let late = stream.producer(ProducerConfig::new().with_match_seq_num(0));
    let error = soon(async { late.submit(record("x")).await?.await })
        .await
        .unwrap_err();
    let ProducerError::Append(AppendSessionError::Append(AppendError::ConditionFailed(condition))) = error
    else {
        panic!("{error:?}");
    };
    assert!(
        matches!(condition, AppendConditionFailed::SeqNumMismatch(1000)),
        "{condition:?}"
    );
    assert_eq!(stream.check_tail().await.unwrap().seq_num, 1000);
    assert_eq!(read(&stream, from_seq(0)).await, bodies);
}
