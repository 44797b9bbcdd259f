//! Forced recovery of the clusters of earlier releases. They have a shared store, and Express on the nodes' disks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use millrace_metadata::version::VERSION_MIN;
use millrace_server_base::env::{BoxedIo, Env, Listener, Network};
use millrace_server_maintenance::replace_alone::is_replaced;
use millrace_server_node::config::NodeConfig;
use millrace_server_node::node::recover::Accepted;
use millrace_server_node::node::{Node, recover};
use millrace_server_stores::location::Location;
use millrace_server_stores::relocate::Relocation;
use millrace_testkit::releases::{self, Release};
use millrace_testkit::wait::eventually;

use crate::upgrade::keep::member_settings;
use crate::upgrade::life::Life;
use crate::upgrade::opened::{Running, unpack};
use crate::upgrade::sent::Tap;

/// The other machines are gone.
struct Nobody;

#[async_trait]
impl Network for Nobody {
    async fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(&self, _: &str) -> io::Result<BoxedIo> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }
}

async fn recover_from_the_first_node(release: &Release, archive: &str) {
    let (dir, kept) = unpack(release, archive);
    let world = kept.world(Tap::default());
    let url = |name: &str| format!("file://{}", dir.path().join(name).display());
    let member = |number| member_settings(dir.path(), number);
    let config = |number| NodeConfig::resolve(member(number)).expect("a valid configuration");
    let alone = Env {
        network: Arc::new(Nobody),
        ..world.env()
    };
    let looked = recover::look(&config(1), &alone, Some(1), Arc::new(|_: &str| {})).await;
    let recovery = looked.unwrap().expect("it is one of three voters");
    assert!(
        recovery
            .check(Accepted {
                loss: false,
                ..Accepted::ALL
            })
            .is_err(),
        "two zones are lost"
    );
    let report = recovery.carry_out(Accepted::ALL).await.unwrap();
    assert!(report.records > 0, "some were only in chunks");
    let refused = Node::start(config(2), world.env()).await.err().expect("no start");
    assert!(refused.to_string().contains("millrace recover"), "{refused}");

    let node = Running::start(member(1), &world).await;
    let version = node.meta.version().unwrap();
    assert_eq!(
        version.0,
        release.version.max(VERSION_MIN.0),
        "a recovery does not finalize"
    );
    node.meta.finalize().await.unwrap();
    // Not the command: it would dial the recorded address, which only this test's network translates.
    let express = node.express.as_ref().expect("the cluster has zones");
    let relocation = Relocation {
        zone: 2,
        location: Location::parse(&url("zone-2")).unwrap(),
        accept_loss: false,
    };
    express.relocate(&relocation).await.unwrap();
    let is_settled = async || is_replaced(express, 2).await.is_ok_and(|settled| settled);
    eventually("the zone has moved", is_settled).await;
    // The third node had stopped, so the first one's disk had every unflushed Express record.
    kept.assert_shown_by(&node.url).await;
    Life::append_to_kept([node.url.as_str()]).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_of_an_earlier_release_recovers_everything_from_the_store_and_its_own_disk() {
    join_all(
        releases::all()
            .iter()
            .map(|it| recover_from_the_first_node(it, "cluster")),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_keeps_records_that_a_move_left_only_in_the_metadata() {
    recover_from_the_first_node(&releases::named("1a52e65"), "moved").await;
}
