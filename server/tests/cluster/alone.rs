//! A node that was alone, and begins a cluster.

use std::net::SocketAddr;
use std::path::Path;

use millrace_api::name::BasinName;
use millrace_server_base::env::Env;
use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::node::Node;
use millrace_server_service::operations::types::{CreateBasin, CreateStream};
use millrace_wal::open_url;

use crate::cell::{batch, free_ports, stream};

async fn start(dir: &Path, change: impl FnOnce(Settings) -> Settings) -> Node {
    let settings = change(Settings {
        data_dir: Some(dir.to_owned()),
        http_addr: Some(([127, 0, 0, 1], 0).into()),
        store: Some(format!("file://{}", dir.join("store").display())),
        ..Settings::default()
    });
    let config = NodeConfig::resolve(settings).expect("a valid configuration");
    Node::start(config, Env::system()).await.expect("the node starts")
}

/// What it had in its log is in the store then, where the others look.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_node_wrote_alone_is_there_for_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (basin, name) = (BasinName::new("alone-at-first").unwrap(), stream("s"));
    let node = start(dir.path(), |settings| settings).await;
    let frontend = node.frontend().clone();
    frontend
        .ensure_basin(basin.clone(), CreateBasin::default())
        .await
        .unwrap();
    frontend
        .create_stream(&basin, name.clone(), CreateStream::default())
        .await
        .unwrap();
    frontend.append(&basin, &name, batch("alone")).await.unwrap();
    drop(frontend);
    node.run(async {}).await;

    let ports = free_ports(2);
    let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let node = start(dir.path(), |settings| Settings {
        node_id: Some(1),
        peers: Some(format!("1={}", at(ports[0]))),
        cluster_addr: Some(at(ports[0])),
        forward_addr: Some(at(ports[1])),
        cluster_plain: Some(true),
        ..settings
    })
    .await;
    let appended = node.frontend().append(&basin, &name, batch("in a cluster")).await;
    assert_eq!(appended.unwrap().start.seq_num, 1);
    // As another node opens it.
    let url = format!("file://{}", dir.path().join("store").display());
    let store = open_url(&url, &Default::default()).unwrap();
    assert!(!store.list("wal/", None, 10).await.unwrap().is_empty());
    node.run(async {}).await;
}
