//! Many sessions of one client at a time, against a real node: more than one connection takes.

use millrace_testkit::wait::eventually;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::StreamExt;
use millrace_client::{AppendSessionOptions, BasinConfig, Batch, Client, ReadOptions, StreamConfig};
use tokio::io::{copy_bidirectional, duplex};
use tokio::net::TcpStream;

use super::stop;
use crate::node::TestNode;

/// A node allows 250 requests at a time on one connection.
const SESSIONS: usize = 260;

/// A client whose connections hold a share of `open` each.
fn client_of(addr: SocketAddr, open: &Arc<()>) -> Client {
    let open = open.clone();
    let connect = move |_| {
        let open = open.clone();
        async move {
            #[allow(clippy::disallowed_methods, reason = "the network of the test, on loopback")]
            let mut server = TcpStream::connect(addr).await?;
            server.set_nodelay(true)?;
            let (io, mut far) = duplex(1 << 16);
            tokio::spawn(async move {
                let _ = copy_bidirectional(&mut far, &mut server).await;
                drop(open);
            });
            Ok(io)
        }
    };
    let builder = Client::builder().endpoints([format!("http://{addr}")]);
    builder.connector(connect).build().unwrap()
}

#[tokio::test]
#[ignore = "slow"]
async fn sessions_beyond_what_a_connection_takes_hold_up_nobody() {
    let node = TestNode::start(|_| {});
    let open = Arc::new(());
    let client = client_of(node.addr, &open);
    let connections = || Arc::strong_count(&open) - 2;
    let basin = client.basin("many-sessions").unwrap();
    basin.create(BasinConfig::default()).await.unwrap();
    let stream = basin.stream("s").unwrap();
    stream.create(StreamConfig::default()).await.unwrap();

    let mut sessions = Vec::new();
    for seq_num in 0..SESSIONS as u64 {
        let mut follower = stream.read_session(ReadOptions::from_tail());
        assert!(follower.next().await.unwrap().unwrap().is_caught_up());
        let writer = stream.append_session(AppendSessionOptions::default()).unwrap();
        let ticket = writer.submit(Batch::new(["x"]).unwrap()).await.unwrap();
        assert_eq!(ticket.await.unwrap().start.seq_num, seq_num);
        assert_eq!(stream.check_tail().await.unwrap().seq_num, seq_num + 1);
        sessions.push((follower, writer));
    }
    assert!(connections() > 2, "{}", connections());
    for (follower, writer) in &mut sessions {
        assert_eq!(follower.next().await.unwrap().unwrap().records()[0].body, "x");
        let ticket = writer.submit(Batch::new(["y"]).unwrap()).await.unwrap();
        ticket.await.unwrap();
    }

    for (follower, writer) in sessions {
        drop(follower);
        writer.close().await.unwrap();
    }
    // One for calls and one for readers stay, for whoever comes next.
    eventually("the other connections close", async || connections() <= 2).await;
    stream.check_tail().await.unwrap();
    stop(node).await;
}
