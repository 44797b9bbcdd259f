//! Nodes that join by themselves, own nothing, and leave no trace.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_server_cluster::zones::express::{ZoneState, ZoneView};
use millrace_server_cluster::zones::location::Location;
use millrace_server_cluster::zones::relocate::Relocation;
use millrace_server_node::config::{NodeConfig, Role, Settings};
use millrace_server_node::node::{Ended, Node};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE, batch, express, free_ports, stream};
use crate::moves::cluster;

const FRONTENDS: usize = 3;

/// As somebody starts it who knows the cluster's settings, and no number.
async fn frontend(cell: &Cell, ports: &[u16], dir: &Path) -> Node {
    let addrs = [0, 1].map(|at| SocketAddr::from(([127, 0, 0, 1], ports[at])));
    let [cluster_addr, forward_addr] = addrs;
    // Nobody cuts it off.
    for addr in addrs {
        cell.wire.knows(addr, usize::from(ports[0]));
    }
    let settings = Settings {
        role: Some(Role::Frontend),
        node_id: None,
        cluster_addr: Some(cluster_addr),
        forward_addr: Some(forward_addr),
        data_dir: Some(dir.join(ports[0].to_string())),
        ..cell.settings()
    };
    let config = NodeConfig::resolve(settings).expect("a valid configuration");
    let started = timeout(PATIENCE, Node::start(config, Env::system())).await;
    started.expect("a start in time").expect("it starts")
}

/// Members, and nodes that are known.
fn known(meta: &Meta) -> (usize, usize) {
    (meta.members().len(), meta.state().nodes().expect("nodes").len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frontends_come_and_go_and_nothing_is_left_of_them() {
    let cell = Cell::start().await;
    let name = stream("served");
    cell.create(0, &name).await;
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports(2 * FRONTENDS));
    let started = ports.chunks(2).map(|ports| frontend(&cell, ports, dir.path()));
    let started = futures::future::join_all(started).await;
    assert_eq!(known(cell.meta(0)), (3 + FRONTENDS, 3 + FRONTENDS));
    for node in &started {
        let appended = node
            .frontend()
            .append(&cell.basin, &name, batch("through a frontend"));
        appended.await.expect("it is taken");
        assert!(node.channels().owned().is_empty());
    }
    assert_eq!(cell.bodies(1, &name).await, ["through a frontend"; FRONTENDS]);
    let status = cluster(&cell, &["status"]).await;
    assert_eq!(status["healthy"], true, "{status}");
    let channels = cell.meta(0).state().channels().expect("channels");
    // One of each class for a member. The last may still have been missing when the frontends came.
    assert!(
        channels.len() <= 2 * 3,
        "no channels are made for them: {channels:?}"
    );

    let leaving = started.into_iter().map(|node| async {
        let (stop, stopped) = oneshot::channel::<()>();
        drop(stop);
        let ended = node.run(async { drop(stopped.await) }).await;
        assert!(matches!(ended, Ended::Stopped), "{ended:?}");
    });
    futures::future::join_all(leaving).await;
    let forgotten = async {
        while known(cell.meta(0)) != (3, 3) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, forgotten).await.expect("they are forgotten");
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frontend_follows_a_zone_to_its_new_store_and_hosts_none() {
    let cell = Cell::start_with(express).await;
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports(2));
    let node = frontend(&cell, &ports, dir.path()).await;
    let zones = node.express().expect("it has the cluster's settings");
    let until = async |what: &str, wanted: &dyn Fn(&ZoneView) -> bool| {
        let reached = async {
            while !zones.views().iter().all(wanted) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, reached).await.expect(what);
    };
    until("every zone is in use", &|zone| zone.state == ZoneState::Ok).await;
    cluster(&cell, &["upgrade", "finalize"]).await;

    let own_disk = Relocation {
        zone: 3,
        location: Location::parse(&format!("disk://{}", node.meta().node())).unwrap(),
        accept_loss: false,
    };
    let refused = zones.relocate(&own_disk).await.unwrap_err().to_string();
    assert!(refused.contains("is a frontend"), "{refused}");

    let new = format!("file://{}", dir.path().join("new").display());
    cluster(&cell, &["zones", "replace", "3", &new]).await;
    let has_moved = |zone: &ZoneView| zone.state == ZoneState::Ok && (zone.number != 3 || zone.store == new);
    until("the frontend uses the new store", &has_moved).await;
    node.run(async {}).await;
    cell.stop_all().await;
}
