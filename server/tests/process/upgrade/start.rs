//! The first start on data below the minimum cluster version.
//!
//! `moved` is a cluster of 1a52e65 that was killed after some unflushed streams had moved. The new owner of the last ones
//! was suspended, so that the metadata has the only valid copy of their records.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use millrace_jepsen::live::admin::healthy;
use millrace_jepsen::live::cluster::{Cluster, Plan};
use millrace_jepsen::live::network::Network;
use millrace_jepsen::live::process::TIMEOUT;
use millrace_jepsen::live::programs::Release;
use millrace_jepsen::live::upgrade::version;
use millrace_metadata::command::{Command, Response};
use millrace_metadata::refused::Refused;
use millrace_metadata::version::VERSION_MIN;
use millrace_raft::knowledge::Knowledge;
use millrace_server_base::env::Env;
use millrace_testkit::releases;
use rustix::process::{Signal, getpid, kill_process};

use crate::support::{Scratch, program};
use crate::upgrade::backup::{millrace, program_of};
use crate::upgrade::keep::{CLUSTER, MEMBERS, member_settings};
use crate::upgrade::life::Life;
use crate::upgrade::opened::{Kept, Running, unpack};
use crate::upgrade::restore::assert_restores;
use crate::upgrade::sent::Tap;

const MOVED_BY: &str = "1a52e65";

async fn start(dir: &Path, numbers: &[usize], env: &Env) -> Vec<Running> {
    let start = |number: &usize| Running::start_in(member_settings(dir, *number), env.clone());
    join_all(numbers.iter().map(start)).await
}

async fn assert_whole_and_stop(nodes: Vec<Running>, kept: &Kept) {
    for node in &nodes {
        assert_eq!(node.meta.version().unwrap(), VERSION_MIN);
        kept.assert_shown_by(&node.url).await;
    }
    Life::append_to_kept(nodes.iter().map(|it| it.url.as_str())).await;
    join_all(nodes.into_iter().map(Running::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_voters_raise_the_version_and_the_third_returns_later() {
    let (dir, kept) = unpack(&releases::named("030deb2"), "cluster");
    let env = kept.world(Tap::default()).env();
    let mut nodes = start(dir.path(), &[1, 2], &env).await;
    kept.assert_shown_by(&nodes[0].url).await;
    nodes.extend(start(dir.path(), &[3], &env).await);
    assert_whole_and_stop(nodes, &kept).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_records_that_a_move_left_only_in_the_metadata() {
    let (dir, kept) = unpack(&releases::named(MOVED_BY), "moved");
    let world = kept.world(Tap::default());
    let nodes = start(dir.path(), &[1, 2, 3], &world.env()).await;
    let to = format!("--to=file://{}", dir.path().join("backup").display());
    let node = format!("--node={}", world.moved(MEMBERS[0]).expect("it listens"));
    millrace(&[
        "backup",
        "create",
        &to,
        &node,
        "--cluster",
        CLUSTER,
        "--cluster-plain",
    ])
    .await;
    assert_whole_and_stop(nodes, &kept).await;
    assert_restores(dir.path(), &kept, async |_| ()).await;
}

/// Kills the process `before` the version is raised, `during` the entry that raises it, or `after` that.
#[derive(Debug)]
struct Kill {
    when: String,
    is_raised: AtomicBool,
}

impl Kill {
    fn at(&self, now: &str) {
        if self.when == now {
            kill_process(getpid(), Signal::KILL).unwrap();
        }
    }
}

impl Knowledge for Kill {
    fn request(&self, message: &str, bytes: &[u8]) -> Vec<u8> {
        if message == "AppendRequest" {
            self.at("before");
        }
        bytes.to_vec()
    }

    fn row(&self, _: &str, _: &[u8], row: Vec<u8>) -> Option<Vec<u8>> {
        Some(row)
    }

    fn applied(&self, _: u64, command: &Command, _: &Result<Response, Refused>) {
        match command {
            Command::SetVersion(c) if c.version == VERSION_MIN => {
                self.at("during");
                self.is_raised.store(true, Ordering::Relaxed);
            }
            Command::RegisterNode(_) if self.is_raised.load(Ordering::Relaxed) => self.at("after"),
            _ => {}
        }
    }
}

/// The nodes need the clock of their data, so the test runs itself as the process that is killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_around_the_raise_loses_nothing() {
    const NAME: &str = "upgrade::start::a_crash_around_the_raise_loses_nothing";
    const KILL: &str = "KILL_FIRST_START";
    let release = releases::named(MOVED_BY);
    if let Ok(order) = std::env::var(KILL) {
        let (when, dir) = order.split_once(' ').unwrap();
        let kill = Kill {
            when: when.into(),
            is_raised: AtomicBool::new(false),
        };
        let env = Env {
            knowledge: Some(Arc::new(kill)),
            ..Kept::read(&release.path("moved.json"))
                .world(Tap::default())
                .env()
        };
        start(Path::new(dir), &[1, 2, 3], &env).await;
        panic!("the nodes have started");
    }
    for when in ["before", "during", "after"] {
        let (dir, kept) = unpack(&release, "moved");
        let mut child = tokio::process::Command::new(std::env::current_exe().unwrap());
        child
            .args(["--exact", NAME])
            .env(KILL, format!("{when} {}", dir.path().display()));
        let ended = child.kill_on_drop(true).output().await.unwrap();
        assert_eq!(
            ended.status.signal(),
            Some(Signal::KILL.as_raw()),
            "{when}: {ended:?}"
        );
        let nodes = start(dir.path(), &[1, 2, 3], &kept.world(Tap::default()).env()).await;
        assert_whole_and_stop(nodes, &kept).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs of earlier releases, which dev/scripts/release.sh builds"]
async fn a_node_exits_beside_an_old_release_which_then_starts_again_on_its_directory() {
    // One is below the minimum version, and one is at it.
    for release in ["6a192bc", "a2e026f"].map(releases::named) {
        let scratch = Scratch::new("upgrade-too-old").unwrap();
        let plan = Plan {
            program: program().into(),
            also: Some(program_of(&release.name).await),
            dir: scratch.path().join("cluster"),
            nodes: 3,
            election_timeout: Duration::from_secs(1),
            store: None,
            zones: None,
            clocks: false,
            channels: 1,
            further: Vec::new(),
        };
        let cluster = Cluster::start(plan, Network::loopback("no link is cut"), TIMEOUT);
        let mut cluster = cluster.await.unwrap();
        cluster.stop(0, TIMEOUT).await.unwrap();
        cluster.start_as(0, Release::Later).unwrap();
        assert!(!cluster.ends(0, TIMEOUT).await.unwrap().success());
        let log = std::fs::read_to_string(cluster.log(0)).unwrap();
        assert!(
            log.contains("which cannot share a cluster with this release"),
            "{log}"
        );
        cluster.start_as(0, Release::Earlier).unwrap();
        cluster.serves(0, TIMEOUT).await.unwrap();
        assert_eq!(version(&cluster).await.unwrap(), u64::from(release.version));
        let names_the_old_nodes = async {
            while !(healthy(&cluster).await.unwrap_err().to_string()).contains("node 3 runs a release") {}
        };
        tokio::time::timeout(TIMEOUT, names_the_old_nodes).await.unwrap();
        cluster.kill_all().await;
    }
}
