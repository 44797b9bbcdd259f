//! What an operator and a worker learn when a queue's records are bad, removed or restored.

use anyhow::Result;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use millrace_client::{ClaimOptions, Client, Job, Queue, StreamState};
use millrace_testkit::wait::eventually;

use super::Shell;
use crate::support::{Node, Server};

fn queue(server: &Server) -> Result<Queue> {
    let client = Client::builder().endpoints([server.url()]).build()?;
    Ok(client.basin("test-basin")?.queue("jobs")?)
}

async fn claim(queue: &Queue) -> Result<Job> {
    Ok(queue.claim(ClaimOptions::default()).await?.expect("a job"))
}

/// Acknowledges a job, and returns its tag and sequence numbers.
async fn handle(queue: &Queue) -> Result<(String, Vec<u64>)> {
    let job = claim(queue).await?;
    queue.ack(&job.lease, job.next).await?;
    Ok((job.tag, job.records.iter().map(|it| it.seq_num).collect()))
}

#[tokio::test]
async fn an_operator_skips_one_bad_record_and_learns_of_deleted_ones() -> Result<()> {
    let (shell, _, server) = Shell::start(&["--flush-interval=100ms"]).await;
    shell.ok("$M create $B/jobs --queue s --max-attempts 2").await;
    let queue = queue(&server)?;
    shell.ok("seq 4 | $M append $S").await;
    for _ in 0..4 {
        let job = claim(&queue).await?;
        if job.records.iter().any(|it| it.seq_num == 1) {
            queue.fail(&job.lease, "bad").await?;
        } else {
            queue.ack(&job.lease, job.next).await?;
        }
    }
    let parked = queue.list(None, "").await?.streams.remove(0);
    assert_eq!((parked.state, parked.next), (StreamState::Parked, 1));
    shell.ok("$M seek $B/jobs s --to 2").await;
    let outdated = queue.seek_if_unchanged(&parked, Some(4)).await.unwrap_err();
    assert_eq!(outdated.code(), Some("position_changed"));
    assert_eq!(handle(&queue).await?.1[0], 2);
    shell.ok("$M seek $B/jobs s --to-end").await;

    shell.ok("echo lost | $M append $S").await;
    eventually("it is ready", async || {
        queue.list(None, "").await.unwrap().ready == 1
    })
    .await;
    shell.ok("$M delete $S").await;
    let warns = |line: &str| line.contains("WARN") && line.contains("test-basin/jobs");
    eventually("the node warns", async || server.output().lines().any(warns)).await;
    assert_eq!(queue.list(None, "").await?.skipped, 1);
    shell.ok("$M show $B/jobs | grep 'skipped.* 1 '").await;
    Ok(())
}

#[tokio::test]
async fn only_a_forced_seek_to_the_end_goes_on_if_the_position_has_moved() {
    let (shell, _, _server) = Shell::start(&[]).await;
    shell
        .ok("$M create $B/jobs --queue s; seq 4 | $M append $S")
        .await;
    for (option, next, says) in [("", 1, "is unchanged"), ("--force", 2, "")] {
        shell.ok("$M seek $B/jobs s --to 0").await;
        let is_seek = |request: &mut hyper::Request<_>| request.uri().path().ends_with("/seek");
        let (seek, race) = (
            format!("seek $B/jobs s --to-end {option}"),
            format!("$M seek $B/jobs s --to {next}"),
        );
        let ran = shell.run_with_race(&seek, is_seek, &race, None).await;
        if says.is_empty() {
            ran.assert_ok();
        } else {
            assert!(ran.says(says));
        }
    }
}

#[tokio::test]
async fn a_restore_keeps_the_keys_of_its_records_and_gives_new_records_new_ones() -> Result<()> {
    let (shell, _, server) = Shell::start(&[]).await;
    shell
        .ok("$M create $B/jobs --queue s; printf 'a\\nb\\n' | $M append $S")
        .await;
    shell
        .ok("$M backup create --to file://$PWD/backups --data-dir node-data")
        .await;
    let (old_tag, _) = handle(&queue(&server)?).await?;

    let node = Node::local(shell.scratch.path(), "restored");
    let restore = format!(
        "$M restore --from file://$PWD/backups --data-dir restored-data --store {}",
        node.store
    );
    shell.ok(&restore).await;
    let restored = node.start().await?;
    let (api, queue) = (restored.api().in_basin("test-basin"), queue(&restored)?);
    api.append("s", "new").await?;
    assert_eq!(handle(&queue).await?, (old_tag.clone(), vec![0, 1]));
    let (new_tag, seq_nums) = handle(&queue).await?;
    assert!(new_tag != old_tag && seq_nums == [2]);

    // A job that begins behind trimmed records has the tag of its own.
    api.append("s", "newer").await?;
    shell
        .ok(&format!("$M trim $S --before 2 --url {}", restored.url()))
        .await;
    queue.seek("s", Some(0)).await?;
    assert_eq!(handle(&queue).await?.0, new_tag);
    Ok(())
}

#[tokio::test]
async fn a_worker_acknowledges_with_its_next_claim_and_alone_if_that_fails() {
    let (shell, _, _server) = Shell::start(&[]).await;
    shell
        .ok("$M create $B/jobs --queue s; seq 5 | $M append $S")
        .await;
    let mut requests = Vec::new();
    let is_third_claim = |request: &mut Request<Incoming>| {
        requests.extend(
            request
                .uri()
                .path()
                .split_once("/jobs/")
                .map(|it| it.1.to_owned()),
        );
        requests.len() == 3
    };
    // The last program stops the worker, and ends when it has seen that.
    let work = r#"work $B/jobs --count 1 --url $PROXY 2> log -- sh -c '
        tee -a handled | grep -q seq_num.:4 || exit 0
        kill $PPID; until grep -q stopping log; do sleep 0.02; done' #"#;
    let status = Some(StatusCode::UNPROCESSABLE_ENTITY);
    shell
        .run_with_race(work, is_third_claim, "true", status)
        .await
        .assert_ok();
    assert_eq!(requests.join(" "), "claim claim claim ack claim claim claim ack");
    assert_eq!(shell.ok("wc -l < handled").await.trim(), "5");
}

#[tokio::test]
async fn an_operator_finds_a_stuck_stream_and_frees_it() -> Result<()> {
    let (shell, _, server) = Shell::start(&[]).await;
    shell.ok("$M create $B/jobs --queue '' --suffix s; $M update $B/jobs --max-attempts 3; echo a | $M append $S").await;
    let queue = queue(&server)?.with_worker_label("pod\x1b1");
    let job = claim(&queue).await?;
    for name in ["$B/jobs", "$S"] {
        let shown = shell.ok(&format!("$M show {name}")).await;
        assert!(
            ["leased", "pod", "SINCE", "UNTIL"]
                .iter()
                .all(|it| shown.contains(it))
                && !shown.contains('\x1b'),
            "{shown}"
        );
    }
    assert_eq!(
        shell.run("$M show $S --json").await.json()["queues"]["jobs"]["since"],
        job.now.unwrap()
    );
    assert_eq!(
        shell.run("$M show $B/jobs --json").await.json()["queue"]["max_attempts"],
        3
    );
    shell
        .refuses(&[
            ("$M seek $B/jobs s", 4, "--force"),
            ("$M create $B/jobs --queue '' --if-not-exists", 4, "suffix"),
            ("$M update $S --max-attempts 1", 2, "not a queue"),
            ("$M update $B --max-attempts 1", 2, "only to a queue"),
        ])
        .await;
    shell.ok("$M seek $B/jobs s --force").await;
    assert_eq!(queue.ack_job(&job).await.unwrap_err().code(), Some("lease_lost"));
    Ok(())
}

#[tokio::test]
async fn show_describes_a_stream_whose_queue_does_not_answer() {
    let (shell, _, _server) = Shell::start(&[]).await;
    shell.ok("$M create $B/jobs --queue u/; $M create $B/u/1").await;
    let is_list = |request: &mut Request<Incoming>| request.uri().path().ends_with("/watched");
    let status = Some(StatusCode::TOO_MANY_REQUESTS);
    let ran = shell
        .run_with_race("show $B/u/1 --json", is_list, ":", status)
        .await;
    assert!(ran.says("is unknown"), "{ran:?}");
    assert_eq!(
        ran.assert_ok().json()["queues"],
        serde_json::json!({"jobs": null})
    );
}
