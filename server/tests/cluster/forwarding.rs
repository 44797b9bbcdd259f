//! Any node serves any request.

use std::time::Duration;

use futures::StreamExt;
use millrace_api::error::ErrorCode;
use millrace_api::read::{ReadLimits, ReadRequest};
use millrace_api::s2s::{Compression, Reconnect, encode_message};
use millrace_server_base::error::ServiceError;
use millrace_server_service::operations::SESSION_WINDOW;
use millrace_server_service::operations::types::ReadEvent;
use millrace_testkit::http_client;
use millrace_wal::fault::{Op, Rule};

use crate::cell::{Cell, PATIENCE, Submit, batch, batch_with, from_start, internal, stream};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_answers_for_every_stream() {
    // Clients need not wait for the first assignment of channels.
    let cell = Cell::start_unsettled(|settings| settings).await;
    for n in 0..9 {
        let name = stream(format!("s/{n}"));
        cell.create(n % 3, &name).await;
        for node in 0..3 {
            let ack = cell.append(node, &name, &format!("{n} by {node}")).await.unwrap();
            assert_eq!(ack.start.seq_num, node as u64, "{name} through node {node}");
        }
        for node in 0..3 {
            let tail = cell
                .node(node)
                .check_tail(internal(), &cell.basin, &name)
                .await
                .unwrap();
            assert_eq!(tail.seq_num, 3);
            let bodies = cell.bodies(node, &name).await;
            assert_eq!(bodies, [0, 1, 2].map(|by| format!("{n} by {by}")));
        }
    }
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_and_followers_work_through_nodes_that_are_not_the_owner() {
    let cell = Cell::start().await;
    let name = stream("s");
    cell.create(0, &name).await;
    let follow = ReadRequest {
        limits: ReadLimits {
            count: Some(300),
            ..ReadLimits::default()
        },
        wait: Some(PATIENCE),
        ..from_start()
    };
    let mut followers = Vec::new();
    for node in 0..3 {
        let mut session = cell
            .node(node)
            .read_session(internal(), &cell.basin, &name, follow)
            .await
            .unwrap();
        followers.push(tokio::spawn(async move {
            let mut count = 0;
            while let Some(event) = session.next().await {
                if let ReadEvent::Batch(batch) = event.expect("the session goes on") {
                    count += batch.count;
                }
            }
            count
        }));
    }
    for node in 0..3 {
        let session = cell
            .node(node)
            .append_session(internal(), &cell.basin, &name)
            .await
            .unwrap();
        let mut acks = Vec::new();
        for n in 0..100 {
            acks.push(session.submit(batch(&format!("{node}/{n}"))).await.unwrap());
        }
        let ends: Vec<_> = futures::stream::iter(acks)
            .then(|ack| async { ack.wait().await.unwrap().end.seq_num })
            .collect()
            .await;
        let first = node as u64 * 100;
        assert!(ends.iter().copied().eq(first + 1..=first + 100), "{ends:?}");
    }
    for follower in followers {
        let count = tokio::time::timeout(PATIENCE, follower).await;
        assert_eq!(count.expect("every record arrives").unwrap(), 300);
    }
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditions_and_deletions_hold_whichever_node_is_asked() {
    let cell = Cell::start().await;
    let name = stream("s");
    cell.create(0, &name).await;
    cell.append(1, &name, "first").await.unwrap();
    for node in 0..3 {
        let batch = batch_with(|input| input.match_seq_num = Some(0));
        let refused = cell
            .node(node)
            .append(internal(), &cell.basin, &name, batch)
            .await;
        assert_eq!(refused, Err(ServiceError::SeqNumMismatch { next: 1 }));
    }
    cell.node(2)
        .delete_stream(internal(), &cell.basin, &name)
        .await
        .unwrap();
    for node in 0..3 {
        let error = cell.append(node, &name, "late").await.unwrap_err();
        let gone = [ErrorCode::StreamDeletionPending, ErrorCode::StreamNotFound];
        assert!(
            matches!(&error, ServiceError::Code { code, .. } if gone.contains(code)),
            "{error}"
        );
    }
    // The name is free again, and what was there is not.
    cell.create_again(1, &name).await;
    assert_eq!(cell.append(2, &name, "new").await.unwrap().start.seq_num, 0);
    cell.stop_all().await;
}

/// The owner reads about 8,000 of them. The others wait in HTTP/2 as two small frames each.
#[tokio::test(start_paused = true)]
async fn a_link_keeps_its_connection_while_many_small_appends_wait() {
    const APPENDS: u64 = 25_000;
    let cell = Cell::start().await;
    let name = stream("s");
    cell.create(0, &name).await;
    cell.append(0, &name, "first").await.unwrap();
    let owner = cell.owner(0, &name).expect("it is active");
    let chunks = Rule::default().op(Op::Create).key(|key| key.starts_with("wal/"));
    let stall = cell.faults(owner).stall(chunks, false);
    let mut appends = tokio::task::JoinSet::new();
    for count in 0..APPENDS {
        let (node, basin, name) = (
            cell.node((owner + 1) % 3).clone(),
            cell.basin.clone(),
            name.clone(),
        );
        appends.spawn(async move { node.append(internal(), &basin, &name, batch("x")).await });
        if count % 100 == 0 {
            // Otherwise the appends share large frames.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    // The clock advances only when every append has gone as far as it can.
    tokio::time::sleep(Duration::from_secs(2)).await;
    stall.open();
    while let Some(answer) = appends.join_next().await {
        answer.unwrap().expect("the link did not break");
    }
    let tail = cell
        .node(owner)
        .check_tail(internal(), &cell.basin, &name)
        .await
        .unwrap();
    assert_eq!(tail.seq_num, APPENDS + 1);
    cell.stop_all().await;
}

/// S2's SDKs limit the bytes in flight, and not the batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inputs_beyond_the_window_of_an_s2s_session_wait() {
    let (cell, name, inputs) = (Cell::start().await, stream("s"), 3 * SESSION_WINDOW as usize);
    cell.create(0, &name).await;
    let frame = encode_message(
        &[batch("x").input().clone()],
        Compression::None,
        Reconnect::NotAdvised,
    );
    let request = http_client::new()
        .post(format!("http://{}/v1/streams/s/records", cell.http(0)))
        .header("s2-basin", cell.basin.to_string())
        .header("content-type", "s2s/proto")
        .body(frame.unwrap().concat().repeat(inputs));
    request.send().await.unwrap().bytes().await.unwrap();
    let tail = cell.node(0).check_tail(internal(), &cell.basin, &name).await;
    assert_eq!(tail.unwrap().seq_num, inputs as u64);
    cell.stop_all().await;
}
