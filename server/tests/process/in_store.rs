//! `millrace server --metadata store` as a process: without any writable directory, and with the operator's commands.

use std::path::Path;
use std::process::{Output, Stdio};

use anyhow::{Context, Result};
use millrace_testkit::http_client;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::{Node, READY_WITHIN, Scratch, program};

const ROOT_TOKEN: &str = "a-root-token-of-more-than-32-characters";
const BASIN: &str = "in-the-store";

/// The program in a working directory where not even root can create a file.
fn millrace(args: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.args(args).current_dir("/proc").stdin(Stdio::null());
    command.env_remove("S2_ACCESS_TOKEN").kill_on_drop(true);
    command
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

/// Appends a record, and returns its sequence number.
async fn append(url: &str, token: &str) -> Result<Value> {
    let client = http_client::new();
    let basin = client.put(format!("{url}/v1/basins/{BASIN}")).bearer_auth(token);
    let config = json!({"config": {"create_stream_on_append": true}});
    basin.json(&config).send().await?.error_for_status()?;
    let request = client
        .post(format!("{url}/v1/streams/s/records"))
        .bearer_auth(token);
    let request = request
        .header("s2-basin", BASIN)
        .json(&json!({"records": [{"body": "x"}]}));
    let ack: Value = request.send().await?.error_for_status()?.json().await?;
    Ok(ack["start"]["seq_num"].clone())
}

fn is_empty(dir: &Path) -> Result<bool> {
    Ok(std::fs::read_dir(dir)?.next().is_none())
}

#[tokio::test]
async fn a_node_with_tokens_serves_without_writing_a_file() -> Result<()> {
    let scratch = Scratch::new("in-store")?;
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
    let refused = timeout(READY_WITHIN, server("disk").output()).await??;
    assert!(
        said(&refused).contains("cannot use data directory"),
        "{}",
        said(&refused)
    );

    let mut node = server("store").stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(node.stdout.take().context("no output")?).lines();
    let line = timeout(READY_WITHIN, lines.next_line())
        .await??
        .context("the node ended")?;
    let url = line.strip_prefix("listening ").context("another first line")?;

    let issue = || millrace(&["token", "issue", "writer", "--url", url]);
    let refused = issue().output().await?;
    assert!(!refused.status.success(), "{}", said(&refused));
    let issued = issue().env("S2_ACCESS_TOKEN", ROOT_TOKEN).output().await?;
    assert!(issued.status.success(), "{}", said(&issued));
    assert_eq!(append(url, String::from_utf8(issued.stdout)?.trim()).await?, 0);
    assert!(append(url, "no-token-of-this-node").await.is_err());

    assert!(is_empty(scratch.path())?);
    node.kill().await?;
    Ok(())
}

#[tokio::test]
async fn storage_commands_leave_a_running_node_alone_and_find_damaged_metadata() -> Result<()> {
    let scratch = Scratch::new("in-store")?;
    let mut node = Node::local(scratch.path(), "node");
    node.args.push("--metadata=store".into());
    let server = node.start().await?;
    assert_eq!(append(server.url(), "none").await?, 0);
    let storage = async |args: &[&str]| {
        millrace(&["storage"])
            .args(args)
            .args(["--store", &node.store])
            .output()
            .await
    };

    let takeover = "meta/log/00000000000000000001";
    for (args, expected) in [
        (&["verify"][..], "all checks passed"),
        (&["sweep", "--json"][..], "\"unknown\":0"),
        (&["inspect", takeover][..], "takeover"),
    ] {
        let output = storage(args).await?;
        assert!(
            output.status.success() && said(&output).contains(expected),
            "{}",
            said(&output)
        );
    }
    let looked = node.storage(&["repair"]).await?;
    assert!(looked.status.success(), "{}", said(&looked));
    assert_eq!(append(server.url(), "none").await?, 1);
    assert!(server.terminate().await?.success(), "{}", node.log_tail());

    // The directory is only a cache.
    std::fs::remove_dir_all(&node.data_dir)?;
    let server = node.start().await?;
    assert_eq!(append(server.url(), "none").await?, 2);
    assert!(server.terminate().await?.success(), "{}", node.log_tail());

    let entries = "meta/log/00000000000000000002";
    let path = scratch.path().join("node-store").join(entries);
    let mut bytes = std::fs::read(&path)?;
    *bytes.last_mut().context("an empty object")? ^= 1;
    std::fs::write(&path, bytes)?;
    let output = storage(&["verify"]).await?;
    assert!(
        !output.status.success() && said(&output).contains(entries),
        "{}",
        said(&output)
    );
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
        assert_eq!(append(server.url(), "none").await?, seq_num);
    }
    assert!(server.terminate().await?.success(), "{}", node.log_tail());

    // The last chunk of the only epoch of the only channel holds the second record.
    let mut last = scratch.path().join("node-store/wal");
    while last.is_dir() {
        let entries = std::fs::read_dir(&last)?.flatten().map(|entry| entry.path());
        last = entries.max().context("no chunk")?;
    }
    std::fs::remove_file(last)?;
    let refused = node.start().await.expect_err("a chunk is missing").to_string();
    assert!(refused.contains("storage repair"), "{refused}");

    let looked = node.storage(&["repair"]).await?;
    assert!(!looked.status.success(), "{}", said(&looked));
    let repaired = node.storage(&["repair", "--accept-data-loss"]).await?;
    assert!(repaired.status.success(), "{}", said(&repaired));
    let server = node.start().await?;
    assert_eq!(append(server.url(), "none").await?, 1);
    assert!(server.terminate().await?.success(), "{}", node.log_tail());
    Ok(())
}
