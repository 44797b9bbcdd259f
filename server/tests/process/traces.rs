//! Traces of background work, as a collector gets them from the program.

use std::collections::BTreeSet;

use anyhow::Result;
use millrace_jepsen::live::ports::Ports;
use millrace_testkit::collector::{Collector, Trace};
use millrace_testkit::wait::eventually;

use crate::support::{BASIN, Node, Scratch, files, millrace, run};

/// A node that flushes and compacts at once, and samples requests at the default ratio.
fn traced(scratch: &Scratch, collector: &Collector, args: &[&str]) -> Node {
    let mut node = Node::local(scratch.path(), "node");
    let url = collector.url();
    let own = [
        "--otlp",
        url.as_str(),
        "--flush-interval=20ms",
        "--housekeeping-interval=200ms",
    ];
    node.args.extend(own.iter().chain(args).map(Into::into));
    node
}

/// Repeats `step` until the collector has a trace of this name that is `wanted`.
async fn collect(
    collector: &Collector,
    name: &str,
    wanted: fn(&Trace) -> bool,
    step: impl AsyncFn() -> Result<u64>,
) -> Trace {
    eventually(name, async || {
        let traces = collector.traces(name);
        if let Some(at) = traces.iter().position(wanted) {
            return Ok(traces.into_iter().nth(at).expect("it was found"));
        }
        step().await.unwrap();
        Err(traces)
    })
    .await
}

/// The trace has these children of its root and no other span, and none failed.
fn assert_phases(trace: &Trace, root: &str, phases: &[&str]) {
    let paths = trace.paths();
    let found: BTreeSet<_> = paths
        .iter()
        .map(|path| path.replace("@millrace/1", "").replace('@', ""))
        .collect();
    let phases = phases.iter().map(|phase| format!("{root}/{phase}"));
    assert_eq!(found, phases.chain([root.to_owned()]).collect::<BTreeSet<_>>());
    assert_eq!(trace.tops(), [(0, root.to_owned())].into());
    assert!(trace.errors().is_empty(), "{trace:#?}");
}

#[tokio::test]
async fn takeovers_flushes_compactions_and_moves_are_traced_with_the_log_off() -> Result<()> {
    let (scratch, collector) = (Scratch::new("traces")?, Collector::start());
    let ports = Ports::reserve(1).unwrap();
    let address = format!("127.0.0.1:{}", ports[0]);
    let (addr, peers) = (
        format!("--cluster-addr={address}"),
        format!("--peers=1={address}"),
    );
    let args = [
        addr.as_str(),
        peers.as_str(),
        "--node-id=1",
        "--cluster-plain",
        "--channels=2",
        "--log=off",
    ];
    let server = traced(&scratch, &collector, &args).start().await?;

    let compaction = collect(
        &collector,
        "compaction",
        |_| true,
        async || server.api().write("x").await,
    )
    .await;
    assert_phases(&compaction, "compaction", &["gather", "upload", "commit"]);
    assert_eq!(compaction.said("compaction", "millrace.kind"), ["merge"]);
    assert!(compaction.number("compaction", "millrace.segments") > Some(1));

    let flush = collector
        .traces("flush")
        .into_iter()
        .find(|it| it.number("flush", "millrace.streams") == Some(1));
    let flush = flush.expect("a flush of the stream");
    assert_phases(&flush, "flush", &["wait", "gather", "build", "upload", "commit"]);
    assert!(flush.number("upload", "millrace.bytes") > Some(0));

    let takeover = &collector.traces("takeover")[0];
    assert_phases(takeover, "takeover", &["assign", "replay", "activate", "claim"]);
    assert_eq!(takeover.number("takeover", "millrace.epoch"), Some(1));

    // The stream is on one of the two.
    for channel in ["1", "2"] {
        let mut command = millrace(&["cluster", "move", BASIN, "s", channel, "--cluster-plain"]);
        run(command.args(["--node", &address])).await.assert_ok();
    }
    // The stop sends the last spans.
    server.stop().await?;
    let moved = collector.traces("move").pop().expect("a move");
    assert_phases(&moved, "move", &["prepare", "freeze", "commit"]);
    assert_eq!(moved.number("move", "millrace.channel"), Some(1));
    assert_eq!(moved.number("move", "millrace.to_channel"), Some(2));
    Ok(())
}

#[tokio::test]
async fn a_failed_compaction_has_its_error_and_libraries_add_no_spans() -> Result<()> {
    let (scratch, collector) = (Scratch::new("traces")?, Collector::start());
    let server = traced(&scratch, &collector, &["--log=debug"]).start().await?;
    let lose_segments = async || {
        // The directories stay, since the node is writing in them.
        for file in files(&scratch.path().join("node-store/segments")) {
            let _ = std::fs::remove_file(file);
        }
        server.api().write("x").await
    };
    let has_failed = |trace: &Trace| trace.errors().contains_key("compaction");
    let failed = collect(&collector, "compaction", has_failed, lose_segments).await;
    assert!(
        failed.errors()["compaction"].contains("is missing"),
        "{failed:#?}"
    );
    assert!(
        failed.errors().contains_key("gather") && !failed.has("commit"),
        "{failed:#?}"
    );

    let log = server.output();
    assert!(log.contains("took over the channel") && !log.contains("millrace.channel"));
    server.stop().await?;
    let work = "takeover assign replay activate claim flush wait gather build upload commit compaction";
    let sampled = "append room queue chunk put acknowledgement";
    let known: Vec<_> = work.split(' ').chain(sampled.split(' ')).collect();
    for name in collector.names() {
        assert!(known.contains(&name.as_str()), "{name}");
    }
    Ok(())
}

#[tokio::test]
async fn a_scheduled_backup_is_traced() -> Result<()> {
    let (scratch, collector) = (Scratch::new("traces")?, Collector::start());
    let target = format!("--backup=file://{}/backup", scratch.path().display());
    let args = [target.as_str(), "--backup-every=1s"];
    let server = traced(&scratch, &collector, &args).start().await?;
    server.api().write("x").await?;
    let has_copied = |trace: &Trace| trace.number("backup", "millrace.bytes") > Some(0);
    let backup = collect(&collector, "backup", has_copied, async || Ok(0)).await;
    assert_phases(&backup, "backup", &["await flush", "metadata", "copy"]);
    assert_eq!(backup.said("backup", "millrace.backup").len(), 1);
    server.kill().await
}
