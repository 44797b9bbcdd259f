//! Standard output and standard error that are full, closed or blocked.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::process::Stdio;

use rustix::io::ioctl_fionbio;
use rustix::process::Signal;

use super::{Place, exit, send, stop};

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
        let node = place.server().stdout(broken()).stderr(broken()).spawn().unwrap();
        place.healthy().await;
        let counted = async || {
            let metrics = place.get("/metrics").await.unwrap();
            let mut lines = metrics.lines();
            lines
                .find_map(|line| line.strip_prefix("millrace_log_lines_dropped_total "))
                .unwrap()
                != "0"
        };
        place.until("dropped lines", counted).await;
        stop(node).await;
    }
}

#[tokio::test]
async fn a_node_starts_serves_and_stops_while_nobody_reads_its_output() {
    let (place, (_reader, writer)) = (Place::new(), blocked());
    let mut server = place.server();
    server.stdout(writer.try_clone().unwrap()).stderr(writer);
    let node = server.spawn().unwrap();
    place.healthy().await;
    send(&node, Signal::HUP);
    assert!(place.get("/v1/basins").await.is_some());
    stop(node).await;
}

#[tokio::test]
async fn a_command_fails_if_its_result_is_lost_but_not_if_its_reader_has_left() {
    let place = Place::new();
    let mut server = place.server();
    let node = server.args(["--auth", "tokens"]).spawn().unwrap();
    place.logged("listening http").await;
    let run = async |args: &str, stdout: Stdio| {
        let mut command = place.millrace(&args.split(' ').collect::<Vec<_>>());
        command.env("MILLRACE_DATA_DIR", place.path("data"));
        exit(command.stdout(stdout).spawn().unwrap()).await
    };
    for args in [
        "--help",
        "server --check",
        "token list",
        "token list --json",
        "bench append --null-sink --warm-up 0s --duration 200ms",
    ] {
        assert_eq!(run(args, closed()).await, Some(0), "{args}: {}", place.log());
        assert_eq!(run(args, full()).await, Some(1), "{args}: {}", place.log());
    }
    assert_eq!(run("token issue a", closed()).await, Some(1));
    assert_eq!(run("token issue b --json", full()).await, Some(1));
    assert_eq!(place.log().matches("its secret is lost").count(), 2);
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
        let command = place.millrace(args).stderr(stderr).spawn().unwrap();
        assert_eq!(exit(command).await, Some(code), "{args:?}");
    }
}
