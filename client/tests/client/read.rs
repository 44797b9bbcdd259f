//! Read sessions against a server that breaks.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use millrace_client::{Client, ReadOptions, RetryPolicy, Stream};
use prost::Message;
use tonic::transport::server::TcpIncoming;

use super::append::quick;
use crate::fake::{Fake, Reads, read_response};

fn stream_of(fake: &Fake) -> Stream {
    let client = Client::builder()
        .endpoints([fake.url()])
        .retry(quick())
        .build()
        .unwrap();
    client.basin("some-basin").unwrap().stream("s").unwrap()
}

fn fill(fake: &Fake, records: std::ops::Range<usize>) {
    fake.state()
        .log
        .extend(records.map(|record| Bytes::from(record.to_string())));
}

#[tokio::test]
async fn a_break_at_any_record_leaves_no_gap_and_no_duplicate() {
    for at in 0..8 {
        let fake = Fake::start().await;
        fill(&fake, 0..8);
        fake.state().reads = Reads::BreakAfter(at);
        let mut session = stream_of(&fake).read_session(ReadOptions::from_seq_num(1).count(7));
        let mut next = 1;
        while let Some(batch) = session.next().await {
            for record in batch.unwrap() {
                assert_eq!(record.seq_num, next, "break at {at}");
                assert_eq!(record.body, next.to_string(), "break at {at}");
                next += 1;
            }
        }
        assert_eq!(next, 8, "break at {at}");
    }
}

#[tokio::test]
async fn a_pause_of_the_consumer_does_not_use_up_the_patience() {
    let fake = Fake::start().await;
    fill(&fake, 0..2);
    fake.state().reads = Reads::BreakAfter(1);
    let patience = Duration::from_secs(60);
    let client = Client::builder()
        .endpoints([fake.url()])
        .retry(RetryPolicy { patience, ..quick() })
        .build()
        .unwrap();
    let stream = client.basin("some-basin").unwrap().stream("s").unwrap();
    let mut session = stream.read_session(ReadOptions::from_seq_num(0));
    session.next().await.unwrap().unwrap();
    // The break arrives in real time, and the rest of the pause is skipped.
    tokio::time::sleep(Duration::from_millis(100)).await;
    tokio::time::pause();
    tokio::time::advance(2 * patience).await;
    tokio::time::resume();
    assert_eq!(session.next().await.unwrap().unwrap().records()[0].seq_num, 1);
}

#[tokio::test]
async fn a_session_says_that_it_is_caught_up() {
    let fake = Fake::start().await;
    fill(&fake, 0..2);
    let mut session = stream_of(&fake).read_session(ReadOptions::from_seq_num(0));
    for _ in 0..2 {
        let batch = session.next().await.unwrap().unwrap();
        assert!(!batch.is_caught_up() && !session.caught_up());
    }
    let heartbeat = session.next().await.unwrap().unwrap();
    assert!(heartbeat.is_empty() && heartbeat.is_caught_up());
    assert!(session.caught_up());
    assert_eq!(session.next_seq_num(), Some(2));
    assert_eq!(session.tail().unwrap().seq_num, 2);
}

#[tokio::test]
async fn a_start_at_the_tail_stays_where_it_was_across_a_break() {
    let fake = Fake::start().await;
    fill(&fake, 0..5);
    fake.state().reads = Reads::BreakAfter(0);
    let mut session = stream_of(&fake).read_session(ReadOptions::from_tail_offset(1));
    let first = session.next().await.unwrap().unwrap();
    assert_eq!(first.records()[0].seq_num, 4);
}

#[tokio::test]
async fn a_response_that_ends_without_a_status_is_not_the_end_of_the_read() {
    let mut incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", incoming.local_addr().unwrap());
    // Like a proxy that ends each response cleanly after one record.
    tokio::spawn(async move {
        let mut connection = h2::server::handshake(incoming.next().await.unwrap().unwrap())
            .await
            .unwrap();
        let mut seq_num = 0;
        while let Some(Ok((_, mut reply))) = connection.accept().await {
            let message = read_response([(seq_num, Bytes::new())], None).encode_to_vec();
            let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
            let mut body = reply.send_response(hyper::Response::new(()), false).unwrap();
            body.send_data(frame.into(), true).unwrap();
            seq_num += 1;
        }
    });
    let client = Client::builder().endpoints([url]).retry(quick()).build().unwrap();
    let stream = client.basin("some-basin").unwrap().stream("s").unwrap();
    let session = stream.read_session(ReadOptions::from_seq_num(0).count(3));
    let read: Vec<_> = session
        .map(|batch| batch.unwrap().records()[0].seq_num)
        .collect()
        .await;
    assert_eq!(read, [0, 1, 2]);
}
