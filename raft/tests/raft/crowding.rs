//! Silent connections on a port for peers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::channel::mpsc;
use millrace_raft::group::MemberSlot;
use millrace_raft::grpc;
use tokio::io::{AsyncReadExt, DuplexStream, duplex};
use tokio::time::Instant;

/// Opens so many silent connections to a port for four, and returns when the last one was closed.
async fn time_to_close(connections: usize) -> Duration {
    let (connect, incoming) = mpsc::unbounded::<io::Result<(DuplexStream, SocketAddr)>>();
    let slot = MemberSlot::default();
    tokio::spawn(grpc::serve(incoming, grpc::service(slot.clone()), slot, None, 4));
    let start = Instant::now();
    let mut clients = Vec::new();
    for _ in 0..connections {
        let (client, server) = duplex(1 << 16);
        connect
            .unbounded_send(Ok((server, ([127, 0, 0, 1], 0).into())))
            .unwrap();
        clients.push(client);
    }
    for mut client in clients {
        client.read_to_end(&mut Vec::new()).await.unwrap();
    }
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn connections_without_a_call_are_closed_and_sooner_when_the_port_is_full() {
    assert_eq!(time_to_close(1).await.as_secs(), 5);
    // Ten rounds of a second at least, which shows the bound. Rounds of five seconds would take fifty.
    let crowded = time_to_close(40).await.as_secs();
    assert!((10..25).contains(&crowded), "{crowded}");
}
