//! Writes the data of a release that is to be kept, with the program that `MILLRACE_BIN` names. `dev/scripts/keep.sh` asks for
//! it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use futures::future::{join, try_join_all};
use millrace_server_node::config::Settings;
use millrace_testkit::{http_client, releases};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::support::{Node, Scratch, Server};
use crate::upgrade::backup::millrace;
use crate::upgrade::life::Life;
use crate::upgrade::secrets;
use crate::upgrade::shown::everything;

/// Members of the cluster that is kept listen here, for as long as it is made.
pub const MEMBERS: [&str; 3] = ["127.0.0.1:21001", "127.0.0.1:21002", "127.0.0.1:21003"];
pub const CLUSTER: &str = "kept";
/// The disks of all three.
const ZONES: &str = "disk://1,disk://2,disk://3";

/// Records move on into segments at once, and segments into manifests soon; what is dead and what is deleted stays.
const HASTY: [&str; 12] = [
    "--flush-interval",
    "150ms",
    "--housekeeping-interval",
    "300ms",
    "--idle-timeout",
    "1s",
    "--chain-rows",
    "4",
    "--reader-grace",
    "1h",
    "--deletion-grace",
    "1h",
];
/// What is written stays in chunks.
const SLOW: [&str; 4] = ["--flush-interval", "1h", "--deletion-grace", "1h"];
/// Between two portions of records: each is flushed by itself.
const PORTION: Duration = Duration::from_millis(250);
/// A while in which all is done that is done in the background.
const CALM: Duration = Duration::from_secs(3);

/// The archive `NAME.tar.zst` of a directory, and in `NAME.json` what is shown of it.
fn keep(name: &str, dir: &Path, shown: &Value) -> Result<()> {
    releases::keep(&format!("{name}.tar.zst"), &releases::pack(dir));
    let file = fs::File::create_new(releases::to_keep().join(format!("{name}.json")))?;
    Ok(serde_json::to_writer_pretty(file, shown)?)
}

/// Fills a standalone node, and leaves it running. Some records are in segments, and others only in chunks.
/// `between` runs before the restart that separates them.
async fn fill(mut node: Node, between: impl AsyncFnOnce(&str) -> Result<()>) -> Result<Server> {
    let args = node.args.clone();
    node.args.extend(HASTY.map(Into::into));
    let server = node.start().await?;
    let flushed = Life::new([server.url()], "flushed");
    flushed.begin().await?;
    secrets::add(server.url()).await?;
    super::kept_durable::add(server.url()).await;
    flushed.go_on(12, PORTION).await?;
    between(server.url()).await?;
    sleep(CALM).await;
    server.stop().await?;

    node.args = [args, SLOW.map(Into::into).to_vec()].concat();
    let server = node.start().await?;
    let in_chunks = Life::new([server.url()], "in-chunks");
    in_chunks.begin().await?;
    for life in [Life::new([server.url()], "flushed"), in_chunks] {
        life.go_on(3, Duration::ZERO).await?;
    }
    Ok(server)
}

#[tokio::test]
#[ignore = "writes what dev/scripts/keep.sh keeps"]
async fn keep_a_node() -> Result<()> {
    let scratch = Scratch::new("keep-node")?;
    let dir = scratch.path().join("kept");
    let store = format!("file://{}", dir.join("one/store").display());
    let node = Node {
        data_dir: dir.join("one"),
        ..Node::on_store(scratch.path(), "node", store)
    };
    let server = fill(node, async |_| Ok(())).await?;
    let shown = everything(server.url()).await;
    server.kill().await?;
    keep("node", &dir, &shown)
}

#[tokio::test]
#[ignore = "writes what dev/scripts/keep.sh keeps"]
async fn keep_a_backup() -> Result<()> {
    let scratch = Scratch::new("keep-backup")?;
    let dir = scratch.path().join("kept");
    let node = Node::local(scratch.path(), "node");
    let data_dir = node.data_dir.display().to_string();
    let target = format!("file://{}", dir.join("backup").display());
    let create = ["backup", "create", "--to", &target, "--data-dir", &data_dir];
    // The second backup shares objects with the first.
    let first = async |_: &str| {
        millrace(&create).await;
        Ok(())
    };
    let server = fill(node, first).await?;
    let shown = everything(server.url()).await;
    millrace(&create).await;
    server.kill().await?;
    keep("backup", &dir, &shown)
}

/// A store with `--metadata store`, which holds a state of the metadata and the log after it.
#[tokio::test]
#[ignore = "writes what dev/scripts/keep.sh keeps"]
async fn keep_a_store() -> Result<()> {
    let scratch = Scratch::new("keep-store")?;
    let dir = scratch.path().join("kept");
    let store = format!("file://{}", dir.join("store").display());
    let mut node = Node::on_store(scratch.path(), "node", store);
    node.args.push("--metadata=store".into());
    let grow_log = async |url: &str| {
        let (client, states) = (http_client::new(), dir.join("store/meta/state"));
        let mut on_read = false;
        while on_read || fs::read_dir(&states).map_or(0, Iterator::count) == 0 {
            on_read = !on_read;
            let change = client.patch(format!("{url}/v1/basins/flushed-0"));
            let change = change.json(&json!({"create_stream_on_read": on_read}));
            change.send().await?.error_for_status()?;
        }
        Ok(())
    };
    let server = fill(node, grow_log).await?;
    let shown = everything(server.url()).await;
    server.kill().await?;
    keep("store", &dir, &shown)
}

/// The settings with which this release opens a member of a kept cluster in `dir`.
pub fn member_settings(dir: &Path, number: usize) -> Settings {
    Settings {
        node_id: Some(number as u64),
        http_addr: Some(([127, 0, 0, 1], 0).into()),
        cluster: Some(CLUSTER.into()),
        peers: Some(format!("1={},2={},3={}", MEMBERS[0], MEMBERS[1], MEMBERS[2])),
        cluster_addr: Some(MEMBERS[number - 1].parse().expect("an address")),
        channels_in_use_min: Some(1000),
        cluster_plain: Some(true),
        election_timeout: Some(Duration::from_secs(1)),
        express: Some(ZONES.into()),
        store: Some(format!("file://{}", dir.join("store").display())),
        data_dir: Some(dir.join(format!("node-{number}"))),
        ..Settings::default()
    }
}

/// A member of the cluster that is kept. All have a store for streams of class Standard, and their disks are the zones of the
/// others.
fn member(scratch: &Path, number: usize, more: &[&str]) -> Node {
    let dir = scratch.join("kept");
    let peers = MEMBERS.iter().enumerate();
    let peers: Vec<_> = peers.map(|(n, address)| format!("{}={address}", n + 1)).collect();
    let (id, peers) = (number.to_string(), peers.join(","));
    let args = [
        ["--node-id", &id],
        ["--cluster", CLUSTER],
        ["--peers", &peers],
        ["--cluster-addr", MEMBERS[number - 1]],
        ["--cluster-plain", "true"],
        ["--channels-in-use-min", "1000"],
        ["--election-timeout", "1s"],
        ["--express", ZONES],
    ];
    let store = format!("file://{}", dir.join("store").display());
    let node = Node {
        data_dir: dir.join(format!("node-{number}")),
        ..Node::on_store(scratch, &id, store)
    };
    node.with(args.concat()).with(more)
}

async fn start(nodes: [Node; 3]) -> Result<Vec<Server>> {
    try_join_all(nodes.iter().map(Node::start)).await
}

#[tokio::test]
#[ignore = "writes what dev/scripts/keep.sh keeps"]
async fn keep_a_cluster() -> Result<()> {
    let scratch = Scratch::new("keep-cluster")?;
    let servers = start([1, 2, 3].map(|number| member(scratch.path(), number, &HASTY))).await?;
    let flushed = Life::new(servers.iter().map(Server::url), "flushed");
    flushed.begin().await?;
    flushed.go_on(12, PORTION).await?;
    sleep(CALM).await;
    try_join_all(servers.into_iter().map(Server::stop)).await?;

    // The last node dies without a channel, and for an hour nobody does its share of the work: trimmed segments stay where
    // it would have dropped them. What the second node has stays in chunks.
    let long = ["--lease-ttl", "1h"];
    // A node reports that it is drained with its next heartbeat, which a long lease would delay.
    let how = [
        [&HASTY[..], &long].concat(),
        [&SLOW[..], &long].concat(),
        HASTY.to_vec(),
    ];
    let servers = start([1, 2, 3].map(|number| member(scratch.path(), number, &how[number - 1]))).await?;
    let reach = ["--cluster", CLUSTER, "--cluster-plain", "--node", MEMBERS[0]];
    millrace(&[&["cluster", "drain", "3"][..], &reach].concat()).await;
    let mut servers = servers.into_iter();
    let (first, second, third) = (servers.next(), servers.next(), servers.next());
    let (Some(first), Some(second), Some(third)) = (first, second, third) else {
        unreachable!("three nodes were started");
    };
    third.kill().await?;
    let urls = [first.url(), second.url()];
    let in_chunks = Life::new(urls, "in-chunks");
    in_chunks.begin().await?;
    for life in [Life::new(urls, "flushed"), in_chunks] {
        life.go_on(3, PORTION).await?;
    }
    sleep(CALM).await;
    let shown = everything(first.url()).await;
    assert_eq!(shown, everything(second.url()).await);
    let (first, second) = join(first.kill(), second.kill()).await;
    first.and(second)?;
    keep("cluster", &scratch.path().join("kept"), &shown)
}
