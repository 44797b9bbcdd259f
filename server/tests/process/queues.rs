//! A queue through the init file, a kill, restores and a copy, and the commands that work on it.

use std::process::Stdio;

use anyhow::Result;
use millrace_client::{ClaimOptions, Client, Job, Queue};
use millrace_jepsen::live::process::{Process, Signal};
use millrace_testkit::wait::{PATIENCE, eventually};
use serde_json::json;

use crate::support::{Node, Ran, Scratch, Server, millrace, run};

const BASIN: &str = "queued-basin";
pub const QUEUE: &str = "queued-basin/jobs";
const INIT: &str = r#"
[[basins]]
name = "queued-basin"
config = { create_stream_on_append = true }
streams = [{ name = "jobs", queue = { prefix = "s", max_attempts = 1 } }]
"#;

pub fn node(scratch: &Scratch) -> Result<Node> {
    let init = scratch.path().join("init.toml");
    std::fs::write(&init, INIT)?;
    let limits = scratch.path().join("limits.toml");
    std::fs::write(&limits, "[basins.'*']\nsessions = 24")?;
    Ok(Node::local(scratch.path(), "original").with([
        "--flush-interval=1h",
        "--limits",
        limits.to_str().unwrap(),
        "--init-file",
        init.to_str().unwrap(),
    ]))
}

#[tokio::test]
async fn a_wildcard_in_a_suffix_of_the_init_file_is_explained() -> Result<()> {
    let scratch = Scratch::new("suffix")?;
    let node = node(&scratch)?;
    let init = INIT.replace("max_attempts = 1", "suffix = '*.chat'");
    std::fs::write(scratch.path().join("init.toml"), init)?;
    let log = node.start().await?.stop().await?;
    assert!(log.contains("did you mean"), "{log}");
    Ok(())
}

pub fn queue(server: &Server) -> Result<Queue> {
    Ok(Client::builder()
        .endpoints([server.url()])
        .build()?
        .basin(BASIN)?
        .queue("jobs")?)
}

pub async fn append(server: &Server, stream: &str, body: &str) -> Result<u64> {
    server.api().in_basin(BASIN).append(stream, body).await
}

pub async fn claim(server: &Server) -> Result<Job> {
    Ok(queue(server)?
        .claim(ClaimOptions::default())
        .await?
        .expect("a job"))
}

/// Acknowledges so many records, and checks that no others wait.
async fn drain(server: &Server, count: usize) -> Result<Vec<String>> {
    let (queue, mut bodies) = (queue(server)?, Vec::new());
    while bodies.len() < count {
        let job = claim(server).await?;
        bodies.extend(
            job.records
                .iter()
                .map(|it| String::from_utf8_lossy(&it.body).into_owned()),
        );
        queue.ack(&job.lease, job.next).await?;
    }
    let streams = queue.list(None, "").await?.streams;
    assert!(streams.iter().all(|it| it.next == it.tail), "{streams:?}");
    bodies.sort();
    Ok(bodies)
}

pub async fn at(server: &Server, args: &[&str]) -> Ran {
    run(millrace(args).args(["--url", server.url()])).await
}

#[tokio::test]
async fn positions_survive_a_kill_restores_and_a_copy() -> Result<()> {
    let scratch = Scratch::new("queues")?;
    let (dir, node) = (scratch.path(), node(&scratch)?);
    let server = node.start().await?;
    append(&server, "s1", "done").await?;
    let job = claim(&server).await?;
    // Its wake-up waits for the lease, and is lost with the process.
    append(&server, "s1", "a").await?;
    server.kill().await?;
    let server = node.start().await?;
    let alarm_at = job.now.map(|now| now + 86_400_000);
    job.set_alarm(alarm_at.unwrap());
    queue(&server)?.ack_job(&job).await?;
    let first_alarm =
        async |server: &Server| anyhow::Ok(queue(server)?.list(None, "").await?.streams[0].alarm_at);
    let leased = claim(&server).await?;
    append(&server, "s2", "b").await?;
    let backups = format!("file://{}/backups", dir.display());
    run(millrace(&["backup", "create", "--to", &backups, "--data-dir"]).arg(&node.data_dir))
        .await
        .assert_ok();

    let restore = async |node: &Node, scope: &[&str]| {
        let mut restore = millrace(&[
            "restore",
            "--from",
            &backups,
            "--store",
            &node.store,
            "--data-dir",
        ]);
        run(restore.arg(&node.data_dir).args(scope)).await
    };
    for (name, scope) in [("whole", &[][..]), ("part", &["--basin", BASIN])] {
        let restored = Node::local(dir, name);
        restore(&restored, scope).await.assert_ok();
        let restored = restored.start().await?;
        let refused = queue(&restored)?
            .ack(&leased.lease, leased.next)
            .await
            .unwrap_err();
        assert_eq!(refused.code(), Some("lease_lost"));
        append(&restored, "s3", "c").await?;
        assert_eq!(drain(&restored, 3).await?, ["a", "b", "c"]);
        assert_eq!(first_alarm(&restored).await?, alarm_at);
    }
    restore(
        &Node::local(dir, "alone"),
        &["--stream", QUEUE, "--to", server.url()],
    )
    .await
    .assert_fails("is a queue");

    let target = Node::local(dir, "copy").start().await?;
    let copy = ["copy", server.url(), target.url(), "--finish", "--quiet-for=0s"];
    let first = run(millrace(&copy).args(["--exclude", "queued-basin/s2"]))
        .await
        .assert_ok();
    assert!(first.says("1 leased") && !first.says("unhandled"), "{first:?}");
    assert_eq!(drain(&target, 1).await?, ["a"]);
    assert_eq!(first_alarm(&target).await?, alarm_at);
    // A later run moves only the position of the stream that it opens.
    let second = run(&mut millrace(&copy)).await.assert_ok();
    assert!(second.says("such as \"s1\" from record 1;"), "{second:?}");
    assert_eq!(drain(&target, 1).await?, ["b"]);
    append(&target, "s1", "c").await?;
    assert_eq!(drain(&target, 1).await?, ["c"]);
    let without_queue = run(millrace(&copy).args(["--exclude", QUEUE])).await;
    assert!(without_queue.says("jobs is excluded"), "{without_queue:?}");
    Ok(())
}

#[tokio::test]
async fn a_program_handles_jobs_and_an_operator_retries_and_skips_its_failures() -> Result<()> {
    let scratch = Scratch::new("work")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    let create = |prefix| ["create", QUEUE, "--queue", prefix, "--if-not-exists"];
    at(&server, &create("s")).await.assert_ok();
    at(&server, &create("t")).await.assert_fails("prefix");
    let script = r#"cat >> "$MILLRACE_JOB_STREAM"
        case $MILLRACE_JOB_STREAM in
          s-bad) (sleep 600 & echo $! >> children) > /dev/null 2>&1; echo first >&2; printf 'it \033 broke\n' >&2; exit 3 ;;
          s-hang) sleep 600 ;;
          s-slow) while [ ! -e go ]; do sleep 0.1; done ;;
        esac"#;
    let work = |timeout, log| {
        let mut work = millrace(&[
            "work",
            QUEUE,
            "--jobs=50",
            "--store-errors",
            timeout,
            "--url",
            server.url(),
            "--",
            "sh",
            "-c",
            script,
        ]);
        Process::spawn(work.current_dir(dir), &dir.join(log))
    };
    let lines = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    let shown = async || at(&server, &["show", QUEUE, "--json"]).await.assert_ok().json();
    let until_parked = async |parked: u64| {
        let counts = json!({"ready": 0, "leased": 0, "delayed": 0, "parked": parked});
        eventually("the streams are parked", async || {
            shown().await["counts"] == counts
        })
        .await;
    };

    let mut worker = work("--timeout=3s", "first.log")?;
    for name in ["s-ok", "s-bad", "s-hang"] {
        append(&server, name, "one").await?;
    }
    until_parked(2).await;
    let line: serde_json::Value = serde_json::from_str(&lines("s-ok"))?;
    assert_eq!(
        (&line["stream"], &line["seq_num"], &line["body"]),
        (&json!("s-ok"), &json!(0), &json!("one"))
    );
    let text = at(&server, &["show", QUEUE]).await.assert_ok().stdout;
    assert!(
        text.contains("exit status: 3: it ") && text.contains("timed out after 3s"),
        "{text}"
    );
    assert!(!text.contains('\u{1b}'));

    at(&server, &["seek", QUEUE, "s-hang", "--to-end"])
        .await
        .assert_ok();
    assert!(
        at(&server, &["seek", QUEUE, "--parked"])
            .await
            .assert_ok()
            .says("1 stream ")
    );
    until_parked(1).await;
    assert_eq!(
        [lines("s-bad"), lines("s-hang")].map(|it| it.lines().count()),
        [2, 1]
    );
    at(&server, &["seek", QUEUE, "s-ok", "--to", "9"])
        .await
        .assert_fails("beyond its end");
    assert!(worker.terminate().await?.success());
    for child in lines("children").lines() {
        let state = || std::fs::read_to_string(format!("/proc/{child}/stat")).unwrap_or_default();
        eventually("a failed program's child ends", async || {
            !state().contains("(sleep) S")
        })
        .await;
    }

    let mut worker = work("--timeout=1h", "second.log")?;
    append(&server, "s-slow", "one").await?;
    eventually("the program runs", async || !lines("s-slow").is_empty()).await;
    // Two signals at once are one.
    worker.signal(Signal::TERM)?;
    worker.signal(Signal::INT)?;
    worker.logged("stopping").await?;
    std::fs::write(dir.join("go"), "")?;
    assert!(worker.exit().await?.success());
    until_parked(1).await;

    // Only a few of the jobs wait in claims.
    let refused = server
        .api()
        .metric("limit_refusals_total{limit=\"sessions\"}")
        .await;
    assert_eq!(refused, Some(0.0));

    at(&server, &["seek", QUEUE, "--from-start"]).await.assert_ok();
    assert_eq!(shown().await["counts"]["ready"], 4);
    run(&mut millrace(&[
        "work",
        QUEUE,
        "--url",
        server.url(),
        "--",
        "/no/such/program",
    ]))
    .await
    .assert_fails("failed to start");
    assert_eq!(shown().await["counts"]["ready"], 4);
    // It stops when nobody reads its output.
    let mut piped = millrace(&["work", QUEUE, "--url", server.url(), "--", "true"])
        .stdout(Stdio::piped())
        .spawn()?;
    drop(piped.stdout.take());
    assert!(tokio::time::timeout(PATIENCE, piped.wait()).await??.success());
    Ok(())
}
