//! More than a node can store for good at once.

use std::time::Duration;

use bytesize::ByteSize;
use tokio::time::sleep;

use crate::cell::{Running, Submit, batch_of, env, internal, stream};

/// Much more at once than a channel lets wait for a flush.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_that_are_faster_than_flushes_are_slowed_down() {
    let node = Running::in_memory(env(), |settings| {
        settings.flush_bytes = Some(ByteSize::kib(8));
    })
    .await;
    let name = stream("flood");
    node.create(&name).await.unwrap();
    let body = vec![b'x'; 16 * 1024];
    let bodies: &[&[u8]] = &[&body];
    for _ in 0..8 {
        let appends = (0..32).map(|_| node.append(&name, bodies));
        futures::future::try_join_all(appends)
            .await
            .expect("all are taken");
    }
    assert_eq!(node.tail(&name).await, 8 * 32);
    node.stop().await;
}

/// The first append of each session makes the channel open its stream, and others have filled the channel by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_of_a_session_that_had_to_wait_keep_their_order() {
    let node = Running::in_memory(env(), |settings| {
        settings.channels = Some(1);
        settings.flush_bytes = Some(ByteSize::kib(8));
    })
    .await;
    let flood = stream("flood");
    node.create(&flood).await.unwrap();
    let body = vec![b'x'; 16 * 1024];
    let bodies: &[&[u8]] = &[&body];
    for round in 0..16 {
        let name = stream(format!("session/{round}"));
        node.create(&name).await.unwrap();
        let flooded = futures::future::try_join_all((0..32).map(|_| node.append(&flood, bodies)));
        let in_session = async {
            let session = node
                .frontend
                .append_session(internal(), &node.basin, &name)
                .await
                .unwrap();
            let mut pending = Vec::new();
            for _ in 0..16 {
                pending.push(session.submit(batch_of(bodies)).await.unwrap());
                sleep(Duration::from_micros(200)).await;
            }
            for (number, ack) in (0..).zip(pending) {
                let ack = ack.wait().await.expect("it is taken");
                assert_eq!(ack.start.seq_num, number, "in round {round}");
            }
        };
        let (flooded, ()) = tokio::join!(flooded, in_session);
        flooded.expect("all are taken");
    }
    node.stop().await;
}
