//! A node that was alone, and begins a cluster.

use std::net::SocketAddr;

use millrace_wal::open_url;

use crate::cell::{Running, env, free_ports, stream};

/// What it had in its log is in the store then, where the others look.
#[tokio::test(start_paused = true)]
async fn what_a_node_wrote_alone_is_there_for_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (name, url) = (
        stream("s"),
        format!("file://{}", dir.path().join("store").display()),
    );
    let node = Running::start_in(dir.path(), env(), |settings| settings.store = Some(url.clone())).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"alone"]).await.unwrap();
    node.stop().await;

    let ports = free_ports(2);
    let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let node = Running::start_in(dir.path(), env(), |settings| {
        settings.store = Some(url.clone());
        settings.node_id = Some(1);
        settings.peers = Some(format!("1={}", at(ports[0])));
        settings.cluster_addr = Some(at(ports[0]));
        settings.forward_addr = Some(at(ports[1]));
        settings.cluster_plain = Some(true);
    })
    .await;
    let appended = node.append(&name, &[b"in a cluster"]).await;
    assert_eq!(appended.unwrap().start.seq_num, 1);
    // As another node opens it.
    let store = open_url(&url, &Default::default()).unwrap();
    assert!(!store.list("wal/", None, 10).await.unwrap().is_empty());
    node.stop().await;
}
