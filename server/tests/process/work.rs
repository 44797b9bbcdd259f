//! `millrace work` as a supervisor: its programs' processes, output and errors.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;
use millrace_client::QueuedStream;
use millrace_jepsen::live::process::{Process, Signal};
use millrace_testkit::wait::{PATIENCE, eventually};
use rustix::process::{Pid, kill_process};
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use crate::queues::{QUEUE, append, at, node, queue};
use crate::support::{Scratch, Server, millrace, program};

/// A worker that runs a shell script in `dir`.
fn worker(server: &Server, dir: &Path, jobs: usize, script: &str) -> Command {
    let mut worker = millrace(&["work", QUEUE, &format!("--jobs={jobs}"), "--url", server.url()]);
    worker.args(["--", "sh", "-c", script]).current_dir(dir);
    worker
}

/// Waits until the stream's job has been acknowledged, or has failed.
async fn handled(server: &Server, name: &str) -> QueuedStream {
    let queue = queue(server).unwrap();
    eventually("the job has a result", async || {
        let streams = queue.list(None, "").await.unwrap().streams;
        streams
            .into_iter()
            .find(|it| it.name == name && (it.next > 0 || it.error.is_some()))
    })
    .await
}

/// Waits until a script has written a process ID to the file.
async fn process_in(file: &Path) -> u32 {
    let read = async || std::fs::read_to_string(file).ok()?.trim().parse().ok();
    eventually("the process has started", read).await
}

fn is_running(id: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{id}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[tokio::test]
async fn the_children_of_programs_end_with_a_killed_or_stopped_worker() -> Result<()> {
    let scratch = Scratch::new("work-end")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    // The child keeps all pipes open. Only SIGKILL ends that of the running program.
    let script = r#"[ $MILLRACE_JOB_STREAM = s-running ] && trap '' TERM
        # `timeout` starts a group of its own.
        [ $MILLRACE_JOB_STREAM = s-running ] && wrapper='timeout 100'
        exec 3<&0; $wrapper sh -c 'echo $$ > $MILLRACE_JOB_STREAM; exec sleep 100' <&3 &
        [ $MILLRACE_JOB_STREAM != s-running ] || wait"#;
    for (signal, names) in [
        (Signal::KILL, &["s-done", "s-running"][..]),
        (Signal::TERM, &["s-later"][..]),
    ] {
        let mut worker = Process::spawn(&mut worker(&server, dir, 1, script), &dir.join("log"))?;
        let mut children = Vec::new();
        for name in names {
            // More than the program's standard input holds, which it never reads.
            append(&server, name, &"x".repeat(100_000)).await?;
            children.push(process_in(&dir.join(name)).await);
        }
        assert_eq!(handled(&server, names[0]).await.next, 1);
        assert!(children.iter().copied().all(is_running));
        worker.signal(signal)?;
        if signal == Signal::TERM {
            worker.logged("have left behind").await?;
            assert!(children.iter().copied().all(is_running));
            worker.signal(signal)?;
        }
        assert_eq!(worker.exit().await?.success(), signal == Signal::TERM);
        eventually("the children end", async || {
            !children.iter().copied().any(is_running)
        })
        .await;
    }
    Ok(())
}

#[tokio::test]
async fn a_program_that_the_terminal_suspends_fails_and_gets_its_grace_behind_a_shell() -> Result<()> {
    let scratch = Scratch::new("work-grace")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    // Another pause does no harm. The terminal suspends the whole group.
    let script = r#"(sleep 0.5; kill -CONT $$) & kill -STOP $$; wait
        sh -c 'trap "sleep 0.1; : > cleaned; exit" TERM; kill -TTIN 0; sleep 100 & wait'; true"#;
    let _worker = Process::spawn(&mut worker(&server, dir, 1, script), &dir.join("log"))?;
    append(&server, "s", "one").await?;
    let error = handled(&server, "s").await.error.unwrap();
    assert!(error.contains("SIGTTIN"), "{error}");
    assert!(dir.join("cleaned").exists());
    Ok(())
}

#[tokio::test]
async fn a_worker_that_is_the_first_process_reaps_orphans() -> Result<()> {
    let scratch = Scratch::new("work-init")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    // A zombie still accepts signals.
    let script = "orphan=$(sleep 0.1 & echo $!); while kill -0 $orphan; do sleep 0.05; done";
    let mut worker = Command::new("unshare");
    worker
        .args(["--map-root-user", "--pid", "--kill-child"])
        .arg(program());
    worker.args(["work", QUEUE, "--url", server.url(), "--", "sh", "-c", script]);
    let mut worker = Process::spawn(&mut worker, &dir.join("log"))?;
    worker.logged("waiting for jobs").await?;
    append(&server, "s", "one").await?;
    assert_eq!(handled(&server, "s").await.next, 1);
    Ok(())
}

#[tokio::test]
async fn lines_of_parallel_jobs_stay_whole_when_both_outputs_are_one_pipe() -> Result<()> {
    const JOBS: usize = 4;
    let scratch = Scratch::new("work-lines")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    // All programs begin a line before any ends it. The other lines exceed what a pipe writes atomically.
    let script = format!(
        r#"id=${{MILLRACE_JOB_STREAM#s}}; half=$(printf %10000s | tr ' ' $id)
        printf $half; printf $half >&2; : > started-$id
        until [ $(ls started-* | wc -l) = {JOBS} ]; do sleep 0.05; done
        rest() {{ echo $half; yes $half$half | head -n 48; printf $half$half; }}
        rest >&2 & rest; wait"#
    );
    let (output, input) = std::io::pipe()?;
    let mut worker = {
        let mut command = worker(&server, dir, JOBS, &script);
        command.stdout(input.try_clone()?).stderr(input).spawn()?
    };
    // A slow reader keeps the pipe full, so that the system splits writes.
    let lines = BufReader::new(output)
        .lines()
        .inspect(|_| std::thread::sleep(Duration::from_millis(3)));
    let lines = std::thread::spawn(|| lines.collect::<Result<Vec<_>, _>>());
    for job in 0..JOBS {
        append(&server, &format!("s{job}"), "one").await?;
    }
    for job in 0..JOBS {
        assert_eq!(handled(&server, &format!("s{job}")).await.next, 1);
    }
    kill_process(Pid::from_raw(worker.id().unwrap() as i32).unwrap(), Signal::TERM)?;
    assert!(tokio::time::timeout(PATIENCE, worker.wait()).await??.success());
    let lines = lines.join().unwrap()?;
    for job in 0..JOBS {
        let whole = job.to_string().repeat(20_000);
        assert_eq!(lines.iter().filter(|line| **line == whole).count(), 100);
    }
    Ok(())
}

#[tokio::test]
async fn a_job_whose_output_is_lost_fails_and_ends_the_worker() -> Result<()> {
    let scratch = Scratch::new("work-full")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    let full = File::options().write(true).open("/dev/full")?;
    let mut worker = worker(&server, dir, 1, "cat; true");
    let mut worker = Process::spawn_with(&mut worker, &dir.join("log"), |it| it.stdout(full))?;
    append(&server, "s", "one").await?;
    assert_eq!(handled(&server, "s").await.next, 0);
    assert_eq!(worker.exit().await?.code(), Some(1));
    assert!(
        worker
            .output()
            .contains("millrace: failed to write to standard output")
    );
    Ok(())
}

#[tokio::test]
async fn a_job_whose_output_is_not_read_times_out_and_no_other_is_claimed() -> Result<()> {
    let scratch = Scratch::new("work-blocked")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    let mut worker = millrace(&["work", QUEUE, "--timeout=3s", "--url", server.url()]);
    // More than the worker's pipe holds, and little enough for the program to exit.
    worker.args(["--", "head", "-c", "100000", "/dev/zero"]);
    let mut worker = Process::spawn_with(&mut worker, &dir.join("log"), |it| it.stdout(Stdio::piped()))?;
    append(&server, "s1", "one").await?;
    assert_eq!(handled(&server, "s1").await.error.unwrap(), "timed out after 3s");
    append(&server, "s2", "one").await?;
    let queue = queue(&server)?;
    let counts = async || {
        queue
            .list(None, "")
            .await
            .map(|it| (it.ready, it.parked))
            .unwrap()
    };
    eventually("the next job waits", async || counts().await == (1, 1)).await;
    assert!(worker.terminate().await?.success());
    assert_eq!(counts().await, (1, 1));
    Ok(())
}

#[tokio::test]
async fn a_failure_stores_only_the_exit_status_and_leaves_no_open_line() -> Result<()> {
    let scratch = Scratch::new("work-error")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    let script = r"printf half; printf 'a \0 secret' >&2; exit 3";
    let output = File::create(dir.join("output"))?;
    let mut worker = worker(&server, dir, 1, script);
    let mut worker = Process::spawn_with(&mut worker, &dir.join("log"), |it| it.stdout(output))?;
    append(&server, "s", "one").await?;
    assert_eq!(handled(&server, "s").await.error.unwrap(), "exit status: 3");
    let logged = worker
        .logged("\nmillrace: warning: s: attempt 1 failed: ")
        .await?;
    assert_eq!(logged, r"exit status: 3: a \u{0} secret");
    worker.terminate().await?;
    assert_eq!(std::fs::read_to_string(dir.join("output"))?, "half\n");
    Ok(())
}

#[tokio::test]
async fn any_stream_name_is_handled_and_removed_records_are_logged() -> Result<()> {
    let scratch = Scratch::new("work-names")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    append(&server, "s%00%0A", "one").await?;
    for body in ["one", "two", "three"] {
        append(&server, "s-trimmed", body).await?;
    }
    at(&server, &["trim", "queued-basin/s-trimmed", "--before", "2"])
        .await
        .assert_ok();
    let script = r#"[ "$MILLRACE_JOB_STREAM" = s-trimmed ] || printf %s "$MILLRACE_JOB_STREAM" > name"#;
    let mut worker = Process::spawn(&mut worker(&server, dir, 1, script), &dir.join("log"))?;
    assert_eq!(handled(&server, "s\0\n").await.error, None);
    assert_eq!(std::fs::read(dir.join("name"))?, b"s\xC0\x80\n");
    worker.logged("warning: s-trimmed: skipped 2 records").await?;
    Ok(())
}

#[tokio::test]
async fn a_worker_whose_log_is_not_read_reports_errors_and_stops() -> Result<()> {
    let scratch = Scratch::new("work-log")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    // The failing program writes more than the worker's pipe holds, and no more than fits on the way there.
    let script = r#"case $MILLRACE_JOB_STREAM in
          s-daemon) (while [ ! -e go ]; do sleep 0.1; done; echo late >&2; touch survived) & ;;
          s-trap) trap 'echo late >&2; touch cleaned; exit' TERM; sleep 600 & wait ;;
          s-bad) seq 25000 >&2; echo the reason >&2; exit 1 ;;
        esac"#;
    let mut worker = millrace(&[
        "work",
        QUEUE,
        "--timeout=3s",
        "--store-errors",
        "--url",
        server.url(),
    ]);
    let worker = worker.args(["--", "sh", "-c", script]).current_dir(dir);
    let mut worker = worker.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let queue = queue(&server)?;
    for (name, parked) in [("s-daemon", 0), ("s-trap", 1), ("s-bad", 2)] {
        append(&server, name, "one").await?;
        eventually(name, async || {
            queue.list(None, "").await.unwrap().parked == parked
        })
        .await;
        if name == "s-trap" {
            std::fs::write(dir.join("go"), "")?;
            let has_files = async || dir.join("survived").exists() && dir.join("cleaned").exists();
            eventually("late writers to the log are not killed", has_files).await;
        }
    }
    let error = queue.list(None, "").await?.streams.remove(0).error;
    assert_eq!(error.as_deref(), Some("exit status: 1: the reason"));
    // Its log would be dropped.
    append(&server, "s-later", "one").await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let streams = queue.list(None, "").await?.streams;
    assert!(streams.iter().all(|it| it.name != "s-later" || it.next == 0));
    let id = Pid::from_raw(worker.id().unwrap() as i32).unwrap();
    kill_process(id, Signal::TERM)?;
    // It only waits for its log now, so a second signal kills no program.
    tokio::time::sleep(Duration::from_secs(1)).await;
    kill_process(id, Signal::TERM)?;
    assert!(tokio::time::timeout(PATIENCE, worker.wait()).await??.success());
    Ok(())
}

#[tokio::test]
async fn a_process_that_a_job_leaves_behind_waits_for_the_logs_reader() -> Result<()> {
    let scratch = Scratch::new("work-flood")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    let script = "(yes | head -c 600000 >&2; touch written) & touch started";
    let mut worker = millrace(&["work", QUEUE, "--url", server.url(), "--", "sh", "-c", script]);
    worker.current_dir(dir).stderr(Stdio::piped()).kill_on_drop(true);
    let mut worker = worker.spawn()?;
    append(&server, "s", "one").await?;
    eventually("the job", async || dir.join("started").exists()).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!dir.join("written").exists());
    let mut log = worker.stderr.take().unwrap();
    tokio::spawn(async move { tokio::io::copy(&mut log, &mut tokio::io::sink()).await });
    eventually("the rest is written", async || dir.join("written").exists()).await;
    Ok(())
}

#[tokio::test]
async fn a_slow_reader_gets_the_whole_log_of_many_programs() -> Result<()> {
    const JOBS: usize = 10;
    const BYTES: usize = 600_000;
    let scratch = Scratch::new("work-wide")?;
    let (dir, server) = (scratch.path(), node(&scratch)?.start().await?);
    // With F_SETPIPE_SZ, all output fits in the program's pipe. Together it is more than other commands queue.
    let script = format!(
        r#"fcntl STDERR, 1031, 1 << 20 or die;
        mkdir "started/$$"; select undef, undef, undef, 0.05 until @{{[<started/*>]}} == {JOBS};
        print STDERR "\0" x {BYTES}, "\nthe reason\n"; exit 1"#
    );
    std::fs::create_dir(dir.join("started"))?;
    let mut worker = millrace(&["work", QUEUE, &format!("--jobs={JOBS}"), "--url", server.url()]);
    worker
        .args(["--store-errors", "--", "perl", "-e", &script])
        .current_dir(dir);
    let mut worker = worker.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    for job in 0..JOBS {
        append(&server, &format!("s-{job}"), "one").await?;
    }
    let queue = queue(&server)?;
    let list = async || queue.list(None, "").await.unwrap();
    eventually("all jobs fail", async || list().await.parked == JOBS as u64).await;
    for stream in list().await.streams {
        assert_eq!(stream.error.as_deref(), Some("exit status: 1: the reason"));
    }
    kill_process(Pid::from_raw(worker.id().unwrap() as i32).unwrap(), Signal::TERM)?;
    // This takes longer than other commands wait at their exit.
    let (mut log, mut buffer, mut bytes) = (worker.stderr.take().unwrap(), vec![0; 64 << 10], 0);
    while let len @ 1.. = tokio::time::timeout(PATIENCE, log.read(&mut buffer)).await?? {
        bytes += buffer[..len].iter().filter(|it| **it == 0).count();
        tokio::time::sleep(Duration::from_millis(45)).await;
    }
    assert_eq!(bytes, JOBS * BYTES);
    Ok(())
}
