//! A backup in the middle of an upgrade, while programs of the previous release own the channels.

use std::path::PathBuf;
use std::time::Duration;

use millrace_client::{BasinConfig, Batch, FencingToken};
use millrace_jepsen::live::admin::ask;
use millrace_jepsen::live::cluster::{Cluster, Plan};
use millrace_jepsen::live::network::Network;
use millrace_jepsen::live::process::TIMEOUT;
use millrace_jepsen::live::programs::Release;
use millrace_jepsen::live::upgrade::restart_as;
use millrace_jepsen::live::{BASIN, builder_of};
use millrace_testkit::releases;
use serde_json::Value;
use tokio::process::Command;

use crate::support::{self, Node, program, run};
use crate::upgrade::shown::everything;

/// Builds it unless it is cached.
pub async fn program_of(release: &str) -> PathBuf {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../dev/scripts/release.sh"));
    run(script.arg(release)).await.assert_ok().stdout.trim().into()
}

/// Runs this release's program, and returns the JSON that it prints.
pub async fn millrace(args: &[&str]) -> Value {
    run(support::millrace(args).arg("--json"))
        .await
        .assert_ok()
        .json()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs of earlier releases, which dev/scripts/release.sh builds"]
async fn a_backup_before_finalizing_has_what_the_previous_release_acknowledged() {
    let release = releases::previous();
    let dir = tempfile::tempdir().unwrap();
    let plan = Plan {
        program: program().into(),
        also: Some(program_of(&release.name).await),
        dir: dir.path().join("cluster"),
        nodes: 3,
        election_timeout: Duration::from_secs(1),
        store: None,
        zones: None,
        clocks: false,
        channels: 2,
        // Longer than it takes to begin the backup, so that it has to wait for these owners.
        further: vec!["--flush-interval=5s".into()],
    };
    let cluster = Cluster::start(plan, Network::loopback("no link is cut"), TIMEOUT);
    let mut cluster = cluster.await.unwrap();
    restart_as(&mut cluster, 0, Release::Later).await.unwrap();
    // Only the other two nodes own channels from here on.
    ask(&cluster, &["drain", "1"], TIMEOUT).await.unwrap();
    let client = builder_of(&cluster, 1).request_timeout(TIMEOUT).build().unwrap();
    let basin = client.basin(BASIN).unwrap();
    let config = BasinConfig {
        create_stream_on_append: true,
        ..BasinConfig::default()
    };
    basin.create(config).await.unwrap();
    for number in 0..8 {
        let stream = basin.stream(format!("s{number}")).unwrap();
        stream.append(Batch::new(["a", "b"]).unwrap()).await.unwrap();
        stream.fence(&FencingToken::new("owner").unwrap()).await.unwrap();
    }

    let target = format!("file://{}", dir.path().join("backups").display());
    let node = cluster.cluster_address(0);
    millrace(&[
        "backup",
        "create",
        "--to",
        &target,
        "--cluster-plain",
        "--node",
        &node,
    ])
    .await;
    let original = everything(&format!("http://{}", cluster.http(0))).await;
    assert_eq!(original[BASIN]["streams"]["s7"]["count"], 3);
    cluster.kill_all().await;
    let listed = millrace(&["backup", "list", "--from", &target]).await;
    let version = listed["backups"][0]["cluster_version"].as_u64().unwrap();
    assert_eq!(version, u64::from(release.version), "{listed}");

    let restored = Node::local(dir.path(), "restored");
    let data_dir = restored.data_dir.to_str().unwrap();
    millrace(&[
        "restore",
        "--tokens=keep",
        "--from",
        &target,
        "--data-dir",
        data_dir,
        "--store",
        &restored.store,
    ])
    .await;
    let server = restored.start().await.unwrap();
    assert_eq!(everything(server.url()).await, original, "{}", release.name);
}
