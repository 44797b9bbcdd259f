//! `millrace storage`, as an operator runs it, on what real nodes have stored.

mod erase;
mod imported;
mod log;
mod secrets;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use millrace_jepsen::live::ports::Ports;
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::support::{BASIN, Node, Ran, Scratch, Server, files, millrace, run};

/// Of an epoch that is over, in the channel that every node has, and of one that nobody has.
const ORPHAN: &str = "segments/00000001/0000000000000000/f0000000000000001-00000000";
const UNKNOWN: &str = "segments/0000ffff/0000000000000001/f0000000000000001-00000000";

/// A node that moves records into segments at once.
fn hasty(dir: &Path) -> Node {
    let mut node = Node::local(dir, "node");
    for interval in ["--flush-interval", "--reader-grace", "--housekeeping-interval"] {
        node.args.extend([interval, "200ms"].map(Into::into));
    }
    node
}

fn store_dir(node: &Node) -> PathBuf {
    let path = node.store.strip_prefix("file://").expect("a directory");
    path.split_once('?').map_or(path, |(path, _)| path).into()
}

async fn append(server: &Server, streams: usize) -> Result<()> {
    let http = http_client::new();
    server.api().create_basin().await?;
    for number in 0..streams {
        let url = format!("{}/v1/streams/s{number}/records", server.url());
        let body = json!({"records": [{"body": "x".repeat(200)}, {"body": "y"}]});
        let appended = http.post(url).header("s2-basin", BASIN).json(&body);
        appended.send().await?.error_for_status()?;
    }
    Ok(())
}

/// Every stream still has what was appended to it.
async fn assert_holds(server: &Server, streams: usize) -> Result<()> {
    for number in 0..streams {
        let bodies = server.api().bodies(&format!("s{number}")).await?;
        assert_eq!(bodies, ["x".repeat(200), "y".to_owned()], "s{number}");
    }
    Ok(())
}

/// Files of segment objects.
fn segments(node: &Node) -> Vec<PathBuf> {
    files(&store_dir(node).join("segments"))
}

async fn flushed(node: &Node) {
    eventually("something is flushed", async || !segments(node).is_empty()).await;
}

async fn storage(args: &[&str]) -> Ran {
    run(millrace(&["storage"]).args(args)).await
}

/// A JSON object on each line.
fn lines(ran: &Ran) -> Vec<Value> {
    ran.stdout
        .lines()
        .map(|line| serde_json::from_str(line).expect(line))
        .collect()
}

fn plant(node: &Node, key: &str) -> PathBuf {
    let path = store_dir(node).join(key);
    std::fs::create_dir_all(path.parent().expect("a directory")).unwrap();
    std::fs::write(&path, b"left behind").unwrap();
    path
}

#[tokio::test]
async fn what_a_stopped_node_has_stored_is_checked_swept_and_printed() -> Result<()> {
    let scratch = Scratch::new("storage")?;
    let node = hasty(scratch.path());
    // So that one flush has all streams, however slow the appends are.
    let server = log::patient(scratch.path()).start().await?;
    append(&server, 5).await?;
    server.stop().await?;
    let server = node.start().await?;
    flushed(&node).await;

    node.storage(&["verify"]).await.assert_fails("in use");
    server.stop().await?;

    let verified = node.storage(&["verify", "--json"]).await.assert_ok();
    let said = lines(&verified);
    assert_eq!(said.len(), 1, "{said:?}");
    let checked = &said[0];
    assert_eq!(
        (&checked["promises_broken"], &checked["streams"]),
        (&json!(0), &json!(5))
    );
    assert!(
        checked["objects"].as_u64() >= Some(1) && checked["segments"].as_u64() >= Some(5),
        "{checked}"
    );

    // A sweep of a store in order has nothing to do.
    let swept = node.storage(&["sweep", "--json"]).await.assert_ok();
    let orphans_of_a_stop = lines(&swept).last().unwrap()["unknown"].clone();
    assert_eq!(orphans_of_a_stop, 0, "{swept:?}");

    let (orphan, unknown) = (plant(&node, ORPHAN), plant(&node, UNKNOWN));
    let dry = node.storage(&["sweep", "--dry-run"]).await;
    let said = &dry.stdout;
    assert!(dry.is_ok(), "{dry:?}");
    assert!(said.contains(&format!("orphan   {ORPHAN}: ")), "{said}");
    assert!(said.contains(&format!("unknown  {UNKNOWN}: ")), "{said}");
    assert!(orphan.exists() && unknown.exists(), "a dry run removes nothing");
    let before = segments(&node).len();
    let swept = node.storage(&["sweep", "--json"]).await.assert_ok();
    assert!(lines(&swept).contains(&json!({"removed": ORPHAN})), "{swept:?}");
    assert!(!orphan.exists() && unknown.exists());
    assert_eq!(segments(&node).len(), before - 1);
    std::fs::remove_file(unknown)?;

    let server = node.start().await?;
    assert_holds(&server, 5).await?;
    server.stop().await?;

    let object = segments(&node).remove(0);
    let printed = storage(&["inspect", object.to_str().unwrap()]).await.assert_ok();
    assert!(printed.stdout.starts_with("segment object of "), "{printed:?}");

    let mut bytes = std::fs::read(&object)?;
    bytes[60] ^= 0x20;
    std::fs::write(&object, bytes)?;
    let key = object
        .strip_prefix(store_dir(&node))?
        .to_str()
        .expect("a key")
        .to_owned();
    let damaged = storage(&["inspect", &key, "--store", &node.store, "--json"]).await;
    assert_eq!(damaged.code, Some(1));
    assert!(!lines(&damaged)[0]["fault"].is_null(), "{damaged:?}");
    let verified = node.storage(&["verify"]).await;
    assert_eq!(verified.code, Some(1));
    let said = &verified.stdout;
    assert!(said.contains(&format!("BROKEN whole    {key}: ")), "{said}");
    assert!(said.contains("1 check FAILED"), "{said}");

    std::fs::remove_file(&object)?;
    let verified = node.storage(&["verify", "--json"]).await;
    assert_eq!(verified.code, Some(1));
    assert_eq!(lines(&verified)[0]["broken"], "present");
    Ok(())
}

#[tokio::test]
async fn a_node_that_runs_checks_and_sweeps_when_it_is_asked() -> Result<()> {
    let scratch = Scratch::new("storage-asked")?;
    let mut node = hasty(scratch.path());
    let ports = Ports::reserve(1)?;
    let cluster = format!("127.0.0.1:{}", ports[0]);
    let peers = format!("1={cluster}");
    let args = [
        "--node-id",
        "1",
        "--cluster-addr",
        &cluster,
        "--peers",
        &peers,
        "--cluster-plain",
    ];
    node.args.extend(args.map(Into::into));
    let server = node.start().await?;
    append(&server, 3).await?;
    flushed(&node).await;

    let asked = ["--cluster-plain", "--node", &cluster];
    let verified = storage(&[&["verify", "--json"][..], &asked].concat())
        .await
        .assert_ok();
    assert_eq!(lines(&verified).last().unwrap()["promises_broken"], 0);

    // What is flushed, merged and let go of meanwhile is not missed.
    let busy = async {
        for _ in 0..60 {
            append(&server, 5).await?;
            sleep(Duration::from_millis(30)).await;
        }
        anyhow::Ok(())
    };
    let checks = async {
        for _ in 0..10 {
            storage(&[&["verify", "--json"][..], &asked].concat())
                .await
                .assert_ok();
            storage(&[&["sweep", "--json"][..], &asked].concat())
                .await
                .assert_ok();
        }
    };
    tokio::join!(busy, checks).0?;

    let orphan = plant(&node, ORPHAN);
    let dry = storage(&[&["sweep", "--dry-run"][..], &asked].concat())
        .await
        .assert_ok();
    assert!(dry.stdout.contains(ORPHAN) && orphan.exists(), "{dry:?}");
    let swept = storage(&[&["sweep"][..], &asked].concat()).await.assert_ok();
    assert!(!orphan.exists(), "{swept:?}");

    let url = format!("{}/v1/streams/s0/records/tail", server.url());
    let tail = http_client::new()
        .get(url)
        .header("s2-basin", BASIN)
        .send()
        .await?;
    let tail: Value = tail.error_for_status()?.json().await?;
    assert_eq!(tail["tail"]["seq_num"], 2 * 61, "{tail}");
    server.stop().await?;
    node.storage(&["verify"])
        .await
        .assert_fails("belongs to a cluster node");
    Ok(())
}

#[tokio::test]
async fn a_directory_without_a_node_is_refused_and_stays_as_it_is() -> Result<()> {
    let scratch = Scratch::new("storage-empty")?;
    let node = hasty(scratch.path());
    for command in ["verify", "sweep"] {
        node.storage(&[command])
            .await
            .assert_fails("no node metadata found");
    }
    assert!(!node.data_dir.exists());
    Ok(())
}
