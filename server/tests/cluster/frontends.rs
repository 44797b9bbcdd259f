//! Nodes that join by themselves, own nothing, and leave no trace.

use futures::future::join_all;
use millrace_raft::group::Meta;
use millrace_server_node::config::Role;
use millrace_server_stores::express::{ZoneState, ZoneView};
use millrace_server_stores::location::Location;
use millrace_server_stores::relocate::Relocation;

use crate::cell::{Cell, Running, eventually, express, stream};

const FRONTENDS: usize = 3;

async fn frontend(cell: &Cell) -> Running {
    cell.guest(Role::Frontend).start().await.expect("it starts")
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
    let started = join_all((0..FRONTENDS).map(|_| frontend(&cell))).await;
    assert_eq!(known(cell.meta(0)), (3 + FRONTENDS, 3 + FRONTENDS));
    for node in &started {
        let appended = node.append(&name, &[b"through a frontend"]);
        appended.await.expect("it is taken");
        assert!(node.channels.owned().is_empty());
    }
    assert_eq!(cell.bodies(1, &name).await, ["through a frontend"; FRONTENDS]);
    let status = cell.healthy().await;
    assert_eq!(status["healthy"], true, "{status}");
    let channels = cell.meta(0).state().channels().expect("channels");
    // One of each class for a member. The last may still have been missing when the frontends came.
    assert!(
        channels.len() <= 2 * 3,
        "no channels are made for them: {channels:?}"
    );

    join_all(started.into_iter().map(Running::stop)).await;
    eventually("they are forgotten", async || known(cell.meta(0)) == (3, 3)).await;
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frontend_follows_a_zone_to_its_new_store_and_hosts_none() {
    let cell = Cell::start_with(express).await;
    let (dir, node) = (tempfile::tempdir().unwrap(), frontend(&cell).await);
    let zones = node.express.as_ref().expect("it has the cluster's settings");
    eventually("every zone is in use", async || {
        zones.views().iter().all(|zone| zone.state == ZoneState::Ok)
    })
    .await;
    cell.admin(&["upgrade", "finalize"]).await;

    let own_disk = Relocation {
        zone: 3,
        location: Location::parse(&format!("disk://{}", node.meta.node())).unwrap(),
        accept_loss: false,
    };
    let refused = zones.relocate(&own_disk).await.unwrap_err().to_string();
    assert!(refused.contains("is a frontend"), "{refused}");

    let new = format!("file://{}", dir.path().join("new").display());
    cell.admin(&["zones", "replace", "3", &new]).await;
    let has_moved = |zone: &ZoneView| zone.state == ZoneState::Ok && (zone.number != 3 || zone.store == new);
    eventually("the frontend uses the new store", async || {
        zones.views().iter().all(has_moved)
    })
    .await;
    node.stop().await;
    cell.stop_all().await;
}
