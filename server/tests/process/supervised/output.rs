//! Standard output and standard error that are full, closed or blocked.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::process::Stdio;

use millrace_jepsen::live::process::Signal;
use millrace_testkit::wait::eventually;
use rustix::io::ioctl_fionbio;

use super::{Place, exits_with, stop};
use crate::support::millrace;

fn full() -> Stdio {
    File::options().write(true).open("/dev/full").unwrap().into()
}

fn closed() -> Stdio {
    io::pipe().unwrap().1.into()
}

/// A pipe without room, as long as the reader is kept.
fn blocked() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    ioctl_fionbio(&writer, true).unwrap();
    while writer.write_all(&[b'\n'; 4096]).is_ok() {}
    ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

#[tokio::test]
async fn a_node_serves_and_counts_the_lines_that_it_cannot_write() {
    for broken in [full, closed] {
        let place = Place::new();
        let node = place.spawn_with(&mut place.server(), |it| it.stdout(broken()).stderr(broken()));
        let (node, api) = (place.healthy(node).await, place.api());
        let counted = async || api.metric("log_lines_dropped_total ").await > Some(0.0);
        eventually("lines are dropped", counted).await;
        stop(node).await;
    }
}

#[tokio::test]
async fn a_node_starts_serves_and_stops_while_nobody_reads_its_output() {
    let (place, (_reader, writer)) = (Place::new(), blocked());
    let stdout = writer.try_clone().unwrap();
    let node = place.spawn_with(&mut place.server(), |it| it.stdout(stdout).stderr(writer));
    let node = place.healthy(node).await;
    node.signal(Signal::HUP).unwrap();
    assert!(place.api().is_ok("/v1/basins").await);
    stop(node).await;
}

#[tokio::test]
async fn a_command_fails_if_its_result_is_lost_but_not_if_its_reader_has_left() {
    let place = Place::new();
    let mut node = place.spawn(place.server().args(["--auth", "tokens"]));
    node.ready().await.unwrap();
    let spawn = |args: &str, stdout: Stdio| {
        let mut command = millrace(&args.split(' ').collect::<Vec<_>>());
        command.env("MILLRACE_DATA_DIR", place.path("data"));
        place.spawn_with(&mut command, |it| it.stdout(stdout))
    };
    for args in [
        "--help",
        "server --check",
        "token list",
        "token list --json",
        "bench append --null-sink --warm-up 0s --duration 200ms",
    ] {
        eprintln!("millrace {args}");
        exits_with(0, spawn(args, closed())).await;
        exits_with(1, spawn(args, full())).await;
    }
    for (args, stdout) in [("token issue a", closed()), ("token issue b --json", full())] {
        let said = exits_with(1, spawn(args, stdout)).await;
        assert_eq!(said.matches("its secret is lost").count(), 1, "{said}");
    }
    stop(node).await;
}

#[tokio::test]
async fn an_error_that_cannot_be_written_still_sets_the_exit_status() {
    let (place, (_reader, writer)) = (Place::new(), blocked());
    let invalid = ["server", "--check", "--channels", "0"];
    for (args, stderr, code) in [
        (&invalid[..], full(), 1),
        (&invalid[..], closed(), 1),
        (&["unknown"][..], writer.into(), 2),
    ] {
        exits_with(
            code,
            place.spawn_with(&mut millrace(args), |it| it.stderr(stderr)),
        )
        .await;
    }
}
