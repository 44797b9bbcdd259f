//! What a cluster says of itself while a node is lost: in answers to probes, metrics, logs and to operators.

use std::time::Duration;

use millrace_testkit::wait::{PATIENCE, eventually};
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, FOUNDERS, Ran};

/// A machine that stalls raises these rightly. `cluster/health.rs` shows in virtual time that a removal raises none.
const OF_A_SLOW_MACHINE: [&str; 6] = [
    "no_lease",
    "stuck",
    "unreachable",
    "replica_stalled",
    "channel_unserved",
    "store_refuses",
];

/// The errors of the latest process of a node, except those that a slow machine can cause.
fn errors(cluster: &mut Cluster, id: usize) -> Vec<String> {
    let is_of_speed = |line: &str| {
        OF_A_SLOW_MACHINE
            .iter()
            .any(|name| line.contains(&format!("condition=\"{name}\"")))
    };
    let output = cluster.process(id).output();
    output
        .lines()
        .filter(|line| !is_of_speed(line))
        .map(str::to_owned)
        .collect()
}

/// Another thread writes the log, so a line can appear after the metric that it explains.
async fn assert_one_error(cluster: &mut Cluster, id: usize, text: &str) {
    cluster.process(id).logged(text).await.unwrap();
    let errors = errors(cluster, id);
    assert!(errors.len() == 1 && errors[0].contains(text), "{errors:?}");
}

/// Waits for a response with this status and a line that begins so.
async fn until_shows(cluster: &Cluster, id: usize, path: &str, status: u16, begins: &str) {
    let api = cluster.api(id);
    eventually(begins, async || match api.get(path).await {
        Some((code, text)) if code == status && text.lines().any(|line| line.starts_with(begins)) => Ok(()),
        other => Err(other),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_majority_is_told_once_and_everywhere() {
    let mut cluster = Cluster::new().start().await;
    for id in FOUNDERS {
        let api = cluster.api(id);
        until_shows(&cluster, id, "/readyz", 200, "ready").await;
        assert_eq!(api.get("/livez").await, Some((200, "alive\n".to_owned())));
        until_shows(&cluster, id, "/metrics", 200, "millrace_raft_has_leader 1").await;
    }
    cluster.kill(&[1, 2]).await;
    let before = cluster.process(3).output().len();
    until_shows(&cluster, 3, "/readyz", 503, "no_lease: ").await;
    for sample in [
        "millrace_raft_has_leader 0",
        r#"millrace_condition{name="no_lease"} 1"#,
    ] {
        until_shows(&cluster, 3, "/metrics", 200, sample).await;
    }
    assert!(cluster.api(3).is_ok("/health").await, "as ever");
    assert!(cluster.api(3).is_ok("/livez").await, "a restart does not help");
    let no_leader = |ran: &Ran| !ran.is_ok() && ran.stdout.starts_with("no leader");
    cluster.until(&FOUNDERS, &["status"], no_leader).await;
    cluster.process(3).logged("no_lease").await.unwrap();
    let during = cluster.process(3).output().split_off(before);
    assert!(during.matches("no_lease").count() <= 1, "{during}");

    cluster.spawn(1);
    until_shows(&cluster, 3, "/readyz", 200, "ready").await;
    cluster.spawn(2);
    cluster.until_healthy().await;
    assert_eq!(errors(&mut cluster, 3), [""; 0]);
    let log = cluster.process(3).output();
    assert!(!log.contains("resolved"), "its end is no error: {log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_that_waits_for_a_majority_says_so_once() {
    let mut cluster = Cluster::new().start().await;
    for id in FOUNDERS {
        cluster.process(id).terminate().await.unwrap();
    }
    cluster[1].unset("--log");
    cluster.spawn(1);
    let waiting = "still waiting for a quorum";
    cluster.process(1).logged(waiting).await.unwrap();
    cluster.spawn(2);
    cluster.process(1).logged("quorum restored").await.unwrap();
    let log = cluster.process(1).output();
    assert_eq!(log.matches(waiting).count(), 1, "{log}");
}

/// What the documented loop relies on: stop a node, start it again, wait for `healthy`, go on to the next one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_not_healthy_while_a_node_restarts_and_no_stop_is_an_error() {
    let mut cluster = Cluster::new().start().await;
    for id in FOUNDERS {
        cluster.process(id).terminate().await.unwrap();
        let status = cluster.run(&FOUNDERS, &["status"]).await;
        assert!(!status.is_ok(), "node {id} is gone: {status:?}");
        assert_eq!(errors(&mut cluster, id), [""; 0], "of an ordinary stop");
        cluster.start_nodes(&[id]).await;
        cluster.until_healthy().await;
    }
    for id in FOUNDERS {
        cluster.process(id).terminate().await.unwrap();
        assert_eq!(errors(&mut cluster, id), [""; 0], "of an ordinary stop");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_just_died_is_missed_before_the_leader_notices() {
    let mut cluster = Cluster::new().start().await;
    let status = cluster.until(&[1], &["status", "--json"], Ran::is_ok).await;
    let leader = status.json()["leader"].as_u64().unwrap() as usize;
    let follower = leader % 3 + 1;
    cluster.kill(&[follower]).await;
    for through in [leader, follower % 3 + 1] {
        let status = cluster.run(&[through], &["status", "--json"]).await;
        assert_eq!(status.code, Some(1), "{status:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_says_so_and_nobody_else_complains() {
    let mut cluster = Cluster::new().start().await;
    cluster.run(&FOUNDERS, &["remove", "3"]).await.assert_ok();
    until_shows(&cluster, 3, "/readyz", 503, "removed: ").await;
    until_shows(
        &cluster,
        3,
        "/metrics",
        200,
        r#"millrace_condition{name="removed"} 1"#,
    )
    .await;
    assert_one_error(&mut cluster, 3, "removed").await;

    cluster.until_healthy().await;
    for id in [1, 2] {
        until_shows(&cluster, id, "/readyz", 200, "ready").await;
        assert_eq!(errors(&mut cluster, id), [""; 0]);
    }
}

/// The leader waits for five minutes before it wakes anybody, so this takes six.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn a_node_that_stays_away_is_told_by_the_leader_alone_after_five_minutes() {
    let mut cluster = Cluster::new().start().await;
    cluster.process(3).terminate().await.unwrap();
    let stopped = Instant::now();
    let leader = 'told: loop {
        let status = cluster.run(&FOUNDERS, &["status"]).await;
        // On a busy machine, the two that are left can miss each other's heartbeats.
        let is_explained = status.stdout.contains("node 3") || status.stdout.starts_with("no leader");
        assert!(!status.is_ok() && is_explained, "{status:?}");
        for id in [1, 2] {
            let api = cluster.api(id);
            until_shows(&cluster, id, "/readyz", 200, "ready").await;
            if api.metric(r#"condition{name="member_silent"}"#).await == Some(1.0) {
                break 'told id;
            }
        }
        assert!(
            stopped.elapsed() < Duration::from_secs(330) + PATIENCE,
            "nobody says so"
        );
        sleep(Duration::from_secs(1)).await;
    };
    let waited = stopped.elapsed();
    assert!(waited >= Duration::from_secs(300), "after {waited:?}");
    eventually("the status names the node", async || {
        let status = cluster.run(&FOUNDERS, &["status"]).await;
        !status.is_ok() && status.stdout.contains("node 3")
    })
    .await;
    assert_one_error(&mut cluster, leader, "member_silent").await;
    assert_eq!(errors(&mut cluster, 3 - leader), [""; 0]);

    cluster.spawn(3);
    cluster.until_healthy().await;
}
