//! `millrace recover` with real processes: node 3 survives, and nodes 1 and 2 come back.

use futures::future::join_all;
use millrace_jepsen::live::process::Signal;
use millrace_testkit::wait::eventually;
use serde_json::json;
use tokio::process::Command;

use crate::support::{Api, Chat, Cluster, FOUNDERS, Node, Ran, Writer, files, millrace, program, run};

const FENCED: &str = "was removed by `millrace recover`";

/// Runs a command whose standard input is a terminal, at which its first argument is typed.
const TYPING: &str = "
import os, pty, subprocess, sys
keyboard, terminal = pty.openpty()
os.write(keyboard, sys.argv[1].encode() + b'\\n')
sys.exit(subprocess.call(sys.argv[2:], stdin=terminal))
";

async fn start(cluster: Cluster) -> Cluster {
    let mut cluster = cluster.with(&["--cluster=streams"]);
    cluster.operator.push("--cluster=streams".into());
    cluster.start().await
}

/// Adds `recover` with the settings of a node to `program`, and runs it.
async fn run_recover(mut program: Command, node: &Node, args: &[&str]) -> Ran {
    program.args(["recover", "--store", &node.store, "--data-dir"]);
    run(program.arg(&node.data_dir).args(&node.args).args(args)).await
}

async fn recover(node: &Node, args: &[&str]) -> Ran {
    run_recover(millrace(&[]), node, &[args, &["--json"]].concat()).await
}

/// Types `answer` at the prompt.
async fn recover_typing(node: &Node, answer: &str) -> Ran {
    let mut python = Command::new("python3");
    python.args(["-c", TYPING, answer]).arg(program());
    python.env_remove("MILLRACE_CONFIG");
    run_recover(python, node, &[]).await
}

/// Retries until a record is acknowledged. Each attempt has a body of its own. Returns its sequence number and body.
async fn append(api: &Api, stream: &str, label: &str) -> (usize, String) {
    let mut attempt = 0;
    eventually("an append succeeds", async || {
        attempt += 1;
        let body = format!("{label}-{attempt}");
        Some((api.try_append(stream, &body).await? as usize, body))
    })
    .await
}

/// The stream takes appends, has no gap and no record twice, and has these records.
async fn assert_has(api: &Api, stream: &str, acknowledged: &[(usize, String)]) {
    let last = append(api, stream, "last").await;
    let bodies = api.bodies(stream).await.unwrap();
    for (seq_num, body) in acknowledged.iter().chain([&last]) {
        assert_eq!(bodies.get(*seq_num), Some(body), "in {stream}");
    }
    let distinct = std::collections::BTreeSet::from_iter(&bodies);
    assert_eq!(distinct.len(), bodies.len(), "a record is in {stream} twice");
}

/// Starts the nodes together. All must stop without having served.
async fn assert_refused(cluster: &Cluster, ids: &[usize]) {
    for said in join_all(ids.iter().map(|id| cluster[*id].refusal())).await {
        let said = said.unwrap();
        assert!(said.contains(FENCED), "{said}");
    }
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_and_the_killed_majority_refuses_to_start() {
    let mut cluster = start(Cluster::new().with(&["--flush-interval=300ms"])).await;
    let mut writers = Vec::new();
    for number in 0..4 {
        let stream = format!("s{number}");
        // Once node 3 has served the stream, it knows it.
        append(&cluster.api(3), &stream, "first").await;
        writers.push(Writer::start(&stream, [cluster.api(number % 2 + 1)]));
    }
    join_all(writers.iter().map(|writer| writer.progress(50))).await;
    let chat = Chat::write(&cluster.api(3)).await;
    for id in [1, 2] {
        cluster.process(id).signal(Signal::KILL).unwrap();
    }
    let acked = join_all(writers.into_iter().map(Writer::stop)).await;
    recover(&cluster[3], &["--dry-run"])
        .await
        .assert_fails("in use by another process");
    cluster.kill(&FOUNDERS).await;

    let survivor = &cluster[3];
    recover(survivor, &["--yes", "other"])
        .await
        .assert_fails("this cluster's name is");
    recover(survivor, &[]).await.assert_fails("pass --yes");
    let mistyped = recover_typing(survivor, "stream").await;
    assert!(
        !mistyped.is_ok() && mistyped.says("nothing was changed"),
        "{mistyped:?}"
    );
    let recovered = recover_typing(survivor, "streams").await.assert_ok();
    for text in [
        "no loss of acknowledged records",
        "s ago) or later",
        "deleted streams return",
        "(nodes 1, 2) must be off",
        "Recovered: node 3",
    ] {
        assert!(recovered.says(text), "{recovered:?}");
    }
    let again = recover(survivor, &["--yes", "streams"]).await.assert_ok();
    assert_eq!(again.json(), json!({"outcome": "not_needed"}));

    // Only the store can tell them: the survivor is not running.
    assert_refused(&cluster, &[1, 2]).await;
    recover(&cluster[1], &["--yes", "streams"])
        .await
        .assert_fails(FENCED);
    cluster.start_nodes(&[3]).await;
    let target = cluster.scratch.path().join("backups");
    let backup = [
        "backup",
        "create",
        "--to",
        &format!("file://{}", target.display()),
    ];
    append(&cluster.api(3), "other", "a").await;
    cluster.operate(&[3], &backup).await.assert_ok();
    let fences = files(&target)
        .into_iter()
        .filter(|file| file.extension().is_some_and(|it| it == "fenced"));
    assert_eq!(
        fences.count(),
        2,
        "the lost nodes are kept out of the backup target"
    );
    assert_refused(&cluster, &[1]).await;
    cluster[2].data_dir.set_file_name("empty");
    assert_refused(&cluster, &[2]).await;
    for (number, acked) in acked.iter().enumerate() {
        assert_has(&cluster.api(3), &format!("s{number}"), &[]).await;
        acked.assert_held_by(&cluster.api(3)).await;
    }
    chat.assert_kept(&cluster.api(3)).await;
    cluster.operate(&[3], &["storage", "verify"]).await.assert_ok();
}

#[tokio::test]
async fn a_survivor_that_was_behind_gets_the_records_and_stops_a_majority_that_was_suspended() {
    let mut cluster = start(Cluster::new().with(&["--flush-interval=100ms", "--reader-grace=1s"])).await;
    let [one, two, three] = FOUNDERS.map(|id| cluster.api(id));
    let mut acknowledged = vec![append(&three, "known", "a").await];
    cluster.process(3).terminate().await.unwrap();
    recover(&cluster[3], &["--dry-run"])
        .await
        .assert_fails("no recovery is needed");

    // The two go on until chunks that node 3 would need are flushed and deleted.
    let wal = cluster.scratch.path().join("store/wal");
    acknowledged.push(append(&one, "known", "b").await);
    let before = files(&wal);
    acknowledged.push(append(&one, "known", "c").await);
    let mut written = files(&wal);
    written.retain(|file| !before.contains(file));
    let is_deleted = async || written.is_empty() || written.iter().any(|file| !file.exists());
    eventually("a chunk is deleted", is_deleted).await;
    acknowledged.push(append(&two, "known", "d").await);
    append(&one, "unknown", "a").await;
    for id in [1, 2] {
        cluster.process(id).signal(Signal::STOP).unwrap();
    }

    recover(&cluster[3], &["--yes", "streams", "--accept-loss"])
        .await
        .assert_fails("--accept-live-majority");
    let refused = recover(&cluster[3], &["--yes", "streams", "--accept-live-majority"]).await;
    let report = refused.assert_fails("--accept-loss").json();
    let losses = report["losses"].as_array().unwrap();
    for kind in ["listening", "unknown_stream"] {
        assert!(losses.iter().any(|loss| loss["kind"] == kind), "{report}");
    }
    let recovered = recover(
        &cluster[3],
        &["--yes", "streams", "--accept-loss", "--accept-live-majority"],
    )
    .await;
    let report = recovered.assert_ok().json();
    assert_eq!(report["behind"], true);
    assert!(report["kept_objects"].as_u64() > Some(0), "{report}");

    for id in [1, 2] {
        cluster.process(id).signal(Signal::CONT).unwrap();
    }
    for id in [1, 2] {
        cluster.process(id).logged(FENCED).await.unwrap();
    }
    cluster.start_nodes(&[3]).await;
    assert_has(&cluster.api(3), "known", &acknowledged).await;
    cluster.operate(&[3], &["storage", "verify"]).await.assert_ok();
}

#[tokio::test]
async fn on_their_own_disks_the_lost_nodes_refuse_for_good_once_they_have_met_the_survivor() {
    let mut cluster = start(Cluster::new().only_on_zones("disk://1,disk://2,disk://3")).await;
    append(&cluster.api(3), "open", "a").await;
    cluster.kill(&FOUNDERS).await;
    recover(&cluster[3], &["--dry-run"])
        .await
        .assert_fails("pass --zones-from 3");
    let args = ["--yes", "streams", "--zones-from", "3", "--accept-loss"];
    let report = recover(&cluster[3], &args).await.assert_ok().json();
    assert_eq!(report["shared_store"], false);
    let losses = report["losses"].as_array().unwrap();
    assert!(losses.iter().any(|loss| loss["stream"] == "open"), "{report}");

    cluster.start_nodes(&[3]).await;
    assert_refused(&cluster, &[1, 2]).await;
    let added = cluster.run(&[3], &["add", "1", &cluster.address(1)]).await;
    added.assert_fails(FENCED);
    cluster.kill(&[3]).await;
    assert_refused(&cluster, &[1, 2]).await;
}

#[tokio::test]
async fn an_abandoned_survivor_does_not_start_even_while_the_majority_is_down() {
    for has_store in [true, false] {
        let mut args = vec!["--yes", "streams", "--accept-loss"];
        let mut cluster = Cluster::new();
        if !has_store {
            cluster = cluster.only_on_zones("disk://1,disk://2,disk://3");
            args.extend(["--zones-from", "3"]);
        }
        let mut cluster = start(cluster).await;
        let mut acknowledged = vec![append(&cluster.api(3), "s", "a").await];
        cluster.kill(&FOUNDERS).await;
        recover(&cluster[3], &args).await.assert_ok();
        for id in [1, 2].into_iter().filter(|_| has_store) {
            let fence = format!("store/claims/{id:016x}/4000000000000000");
            std::fs::remove_file(cluster.scratch.path().join(fence)).unwrap();
        }
        cluster.start_nodes(&[1, 2]).await;
        acknowledged.push(append(&cluster.api(1), "s", "b").await);
        let beside = cluster[3].refusal().await.unwrap();
        assert_has(&cluster.api(2), "s", &acknowledged).await;
        cluster.kill(&[1, 2]).await;
        for said in [beside, cluster[3].refusal().await.unwrap()] {
            assert!(said.contains("this node was recovered, but"), "{said}");
        }
    }
}

#[tokio::test]
async fn a_survivors_tokens_need_a_choice() {
    const ROOT: &str = "the-root-token-of-the-lost-cluster";
    let root_token = format!("--root-token={ROOT}");
    let mut cluster = Cluster::new().with(&["--cluster=streams", "--auth=tokens", &root_token]);
    cluster.start_nodes(&FOUNDERS).await;
    let status = async |cluster: &Cluster| {
        let api = cluster.api(3).with_token(ROOT);
        let response = api.request(reqwest::Method::GET, "basins").send().await;
        response.ok().map(|it| it.status().as_u16())
    };
    eventually("the root token works", async || {
        status(&cluster).await == Some(200)
    })
    .await;
    cluster.kill(&FOUNDERS).await;
    let accepted = ["--yes=streams", "--accept-loss"];
    recover(&cluster[3], &accepted)
        .await
        .assert_fails("--tokens revoke");
    recover(&cluster[3], &[&accepted[..], &["--tokens=revoke"]].concat())
        .await
        .assert_ok();
    cluster.start_nodes(&[3]).await;
    assert_eq!(status(&cluster).await, Some(401));
}
