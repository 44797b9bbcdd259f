//! `millrace server --metadata store` as a process: without any writable directory, and with the operator's commands.

use std::path::Path;

use anyhow::{Context, Result};
use millrace_jepsen::live::process::Process;
use tokio::process::Command;

use crate::support::{self, Node, Scratch, Server, run};

const ROOT_TOKEN: &str = "a-root-token-of-more-than-32-characters";

/// The program in a working directory where not even root can create a file.
fn millrace(args: &[&str]) -> Command {
    let mut command = support::millrace(args);
    command.current_dir("/proc");
    command
}

fn is_empty(dir: &Path) -> Result<bool> {
    Ok(std::fs::read_dir(dir)?.next().is_none())
}

#[tokio::test]
async fn a_node_with_tokens_serves_without_writing_a_file() -> Result<()> {
    let (scratch, logs) = (Scratch::new("in-store")?, Scratch::new("in-store-log")?);
    let server = |metadata: &str| {
        let mut command = millrace(&[
            "server",
            "--store=memory://",
            "--http-addr=127.0.0.1:0",
            "--auth=tokens",
        ]);
        command
            .env("MILLRACE_METADATA", metadata)
            .env("MILLRACE_ROOT_TOKEN", ROOT_TOKEN);
        command.env("HOME", scratch.path()).env("TMPDIR", scratch.path());
        command
    };
    run(&mut server("disk"))
        .await
        .assert_fails("cannot use data directory");

    let node = Server::ready(Process::spawn(&mut server("store"), &logs.path().join("log"))?).await?;
    let issue = || millrace(&["token", "issue", "writer", "--url", node.url()]);
    assert!(!run(&mut issue()).await.is_ok());
    let issued = run(issue().env("S2_ACCESS_TOKEN", ROOT_TOKEN)).await.assert_ok();
    assert_eq!(node.api().with_token(&issued.stdout).write("x").await?, 0);
    assert!(
        node.api()
            .with_token("no-token-of-this-node")
            .write("x")
            .await
            .is_err()
    );

    assert!(is_empty(scratch.path())?);
    node.kill().await
}

#[tokio::test]
async fn storage_commands_leave_a_running_node_alone_and_find_damaged_metadata() -> Result<()> {
    let scratch = Scratch::new("in-store")?;
    let mut node = Node::local(scratch.path(), "node");
    node.args.push("--metadata=store".into());
    let server = node.start().await?;
    assert_eq!(server.api().write("x").await?, 0);
    let storage =
        async |args: &[&str]| run(millrace(&["storage"]).args(args).args(["--store", &node.store])).await;

    let takeover = "meta/log/00000000000000000001";
    for (args, expected) in [
        (&["verify"][..], "all checks passed"),
        (&["sweep", "--json"][..], "\"unknown\":0"),
        (&["inspect", takeover][..], "takeover"),
    ] {
        storage(args).await.assert_prints(expected);
    }
    node.storage(&["repair"]).await.assert_ok();
    assert_eq!(server.api().write("x").await?, 1);
    server.stop().await?;

    // The directory is only a cache.
    std::fs::remove_dir_all(&node.data_dir)?;
    let server = node.start().await?;
    assert_eq!(server.api().write("x").await?, 2);
    server.stop().await?;

    let entries = "meta/log/00000000000000000002";
    let path = scratch.path().join("node-store").join(entries);
    let mut bytes = std::fs::read(&path)?;
    *bytes.last_mut().context("an empty object")? ^= 1;
    std::fs::write(&path, bytes)?;
    let verified = storage(&["verify"]).await;
    assert!(!verified.is_ok() && verified.says(entries), "{verified:?}");
    Ok(())
}

#[tokio::test]
async fn a_node_whose_store_lost_a_chunk_starts_only_after_a_repair() -> Result<()> {
    let scratch = Scratch::new("in-store")?;
    let mut node = Node::local(scratch.path(), "node");
    node.args.push("--metadata=store".into());
    node.args.push("--flush-interval=1h".into());
    let server = node.start().await?;
    for seq_num in 0..2 {
        assert_eq!(server.api().write("x").await?, seq_num);
    }
    server.stop().await?;

    // The last chunk of the only epoch of the only channel holds the second record.
    let mut last = scratch.path().join("node-store/wal");
    while last.is_dir() {
        let entries = std::fs::read_dir(&last)?.flatten().map(|entry| entry.path());
        last = entries.max().context("no chunk")?;
    }
    std::fs::remove_file(last)?;
    let refused = node.refusal().await?;
    assert!(refused.contains("storage repair"), "{refused}");

    assert!(!node.storage(&["repair"]).await.is_ok());
    node.storage(&["repair", "--accept-data-loss"]).await.assert_ok();
    let server = node.start().await?;
    assert_eq!(server.api().write("x").await?, 1);
    server.stop().await?;
    Ok(())
}
