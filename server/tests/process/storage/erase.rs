//! Removed records leave the real files: by `millrace storage erase`, and by themselves.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures::FutureExt;
use millrace_api::json::Rfc3339;
use millrace_client::{Batch, Client};
use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather, answer};
use reqwest::Method;

use super::log::{damage, find};
use super::*;
use crate::support::{Api, Cluster, FOUNDERS};

const QUICK: [&str; 5] = [
    "--flush-interval=1s",
    "--housekeeping-interval=200ms",
    "--reader-grace=200ms",
    "--trim-grace=200ms",
    "--deletion-grace=200ms",
];
const STREAMS: [&str; 3] = ["deleted", "trimmed", "expired"];

async fn send(request: reqwest::RequestBuilder, body: Value) -> Result<()> {
    request.json(&body).send().await?.error_for_status()?;
    Ok(())
}

/// The trimmed record shares its frame with one that stays.
async fn write(api: &Api) -> Result<()> {
    api.create_basin().await?;
    for stream in STREAMS {
        let records =
            json!({"records": [{"body": format!("secret-{stream}")}, {"body": format!("stays-{stream}")}]});
        send(
            api.request(Method::POST, &format!("streams/{stream}/records")),
            records,
        )
        .await?;
    }
    api.append("neighbor", "stays-neighbor").await.map(drop)
}

async fn remove(api: &Api) -> Result<()> {
    send(
        api.request(Method::PATCH, "streams/expired"),
        json!({"retention_policy": {"age": 1}}),
    )
    .await?;
    eventually("the records expire", async || {
        !api.bodies("expired").await.is_ok_and(|it| it.len() == 2)
    })
    .await;
    api.request(Method::DELETE, "streams/deleted")
        .send()
        .await?
        .error_for_status()?;
    let trim = json!({"records": [{"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{1}"}]});
    send(api.request(Method::POST, "streams/trimmed/records"), trim).await
}

async fn assert_kept(api: &Api) -> Result<()> {
    assert_eq!(api.bodies("neighbor").await?, ["stays-neighbor"]);
    let read: Value = api
        .request(Method::GET, "streams/trimmed/records?seq_num=0")
        .send()
        .await?
        .json()
        .await?;
    let first = &read["records"][0];
    assert_eq!(
        (&first["seq_num"], &first["body"]),
        (&json!(1), &json!("stays-trimmed"))
    );
    Ok(())
}

async fn overdue(api: &Api) -> Option<String> {
    let (_, conditions) = api.get("/readyz").await?;
    let line = conditions.lines().find(|line| line.contains("erasure_overdue"));
    line.map(str::to_owned)
}

async fn operate(node: &Node, args: &[&str]) -> Ran {
    run(millrace(args).arg("--data-dir").arg(&node.data_dir)).await
}

#[tokio::test]
async fn erase_leaves_nothing_in_the_files_and_lists_earlier_backups() -> Result<()> {
    for metadata in ["--metadata=disk", "--metadata=store"] {
        let (scratch, target) = (Scratch::new("erase")?, Scratch::new("erase-backups")?);
        let url = format!("file://{}", target.path().display());
        let node = Node::local(scratch.path(), "node").with(QUICK).with([
            metadata,
            "--erase-within=never",
            "--backup",
            &url,
        ]);
        let server = node.start().await?;
        write(&server.api()).await?;
        let backup = eventually("a backup", async || {
            Some(operate(&node, &["backup", "create", "--to", &url, "--json"]).await).filter(Ran::is_ok)
        })
        .await;
        remove(&server.api()).await?;
        assert!(find(scratch.path(), "secret-").is_some());
        let (has_ended, mut during) = (std::cell::Cell::new(false), Vec::new());
        let erase = operate(&node, &["storage", "erase", "--json"]).inspect(|_| has_ended.set(true));
        let back_up = async {
            while !has_ended.get() && during.len() < 3 {
                let made = operate(&node, &["backup", "create", "--to", &url, "--json"]).await;
                during.push(made.assert_ok().json());
            }
        };
        let ran = tokio::join!(biased; erase, back_up).0.assert_ok();
        // Each step has one line, with its name after the counts.
        let steps = Vec::from_iter(ran.stderr.lines().map(|it| it.rsplit(char::is_numeric).next()));
        assert!(
            steps.contains(&Some(" stores listed")) && steps.windows(2).all(|it| it[0] != it[1]),
            "{ran:?}"
        );
        let erased = ran.json();
        assert_eq!(find(scratch.path(), "secret-"), None);
        for backup in during.into_iter().chain([backup.json()]) {
            let time = |text: &serde_json::Value| serde_json::from_value::<Rfc3339>(text.clone()).unwrap().0;
            let is_earlier = time(&backup["began_at"]) <= time(&erased["backups_before"]);
            let is_listed = erased["backups"].as_array().unwrap().contains(&backup["id"]);
            assert_eq!(is_listed, is_earlier, "{erased}, {backup}");
        }
        assert_ne!(erased["backups"], serde_json::json!([]));
        operate(&node, &["storage", "verify"]).await.assert_ok();
        plant(&node, UNKNOWN);
        operate(&node, &["storage", "erase"]).await.assert_fails(UNKNOWN);
        std::fs::remove_file(store_dir(&node).join(UNKNOWN))?;
        server.kill().await?;
        assert_kept(&node.start().await?.api()).await?;
    }
    Ok(())
}

#[tokio::test]
async fn erase_fails_until_old_versions_in_the_bucket_are_deleted() -> Result<()> {
    let (scratch, has_versions) = (Scratch::new("erase-versions")?, Arc::new(AtomicBool::new(true)));
    let listed = has_versions.clone();
    let bucket = DocumentedStore::behind(Cloud::S3, Weather::FAIR, move |request| {
        let old = "<ListVersionsResult><Version><Key>old-chunk</Key><IsLatest>false</IsLatest></Version></ListVersionsResult>";
        (request.path.contains("?versions") && listed.load(Relaxed)).then(|| answer(200, old))
    });
    let (bucket, mut node) = (bucket.await, Node::local(scratch.path(), "node").with(QUICK));
    node.store = bucket.url("cell");
    let _server = node.start().await?;
    let erase = async || operate(&node, &["storage", "erase", "--confirm-wiped"]).await;
    erase()
        .await
        .assert_fails("old versions of objects, such as old-chunk");
    has_versions.store(false, Relaxed);
    erase().await.assert_prints("Stream-Seq");
    Ok(())
}

#[tokio::test]
async fn erase_fails_until_what_a_repair_set_aside_is_deleted() -> Result<()> {
    let scratch = Scratch::new("erase-aside")?;
    let node = Node::local(scratch.path(), "node").with(["--flush-interval=1h"]);
    let server = node.start().await?;
    write(&server.api()).await?;
    server.kill().await?;
    damage(&store_dir(&node), "secret-trimmed")?;
    let repaired = node.storage(&["repair", "--json", "--accept-data-loss"]).await;
    let kept_in: Vec<String> = serde_json::from_value(lines(&repaired.assert_ok())[0]["kept_in"].clone())?;
    assert_eq!(
        kept_in.len(),
        2,
        "one in the store, and one in the data directory"
    );
    let node = Node::local(scratch.path(), "node").with(QUICK);
    let _server = node.start().await?;
    let failed = operate(&node, &["storage", "erase"])
        .await
        .assert_fails("set aside");
    for dir in kept_in {
        assert!(failed.says(&dir), "{failed:?}");
        std::fs::remove_dir_all(dir)?;
    }
    operate(&node, &["storage", "erase"]).await.assert_ok();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erase_reaches_the_disks_of_three_nodes_and_fails_without_one() -> Result<()> {
    let mut cluster = Cluster::new()
        .only_on_zones("disk://1,disk://2,disk://3")
        .with(&QUICK)
        .start()
        .await;
    cluster.run(&FOUNDERS, &["upgrade", "finalize"]).await.assert_ok();
    write(&cluster.api(1)).await?;
    eventually("node 3 has a copy", async || {
        find(&cluster[3].data_dir.join("zone/segments"), "secret-trimmed")
    })
    .await;
    cluster.kill(&[3]).await;
    cluster.until_taken_over(3).await;
    remove(&cluster.api(1)).await?;
    cluster
        .operate(&[1], &["storage", "erase"])
        .await
        .assert_fails("replica store 3");
    cluster.start_nodes(&[3]).await;
    cluster.until_healthy().await;
    // A session leaves a chunk with only its writer's state, which is never flushed.
    let client = Client::builder().endpoints([cluster.api(1).url]).build()?;
    let session = client
        .basin(BASIN)?
        .stream("session")?
        .append_session(Default::default())?;
    session.submit(Batch::new(["in-a-session"])?).await?.await?;
    eventually("it is flushed", async || {
        find(&cluster[1].data_dir.join("zone/segments"), "in-a-session")
    })
    .await;
    cluster
        .operate(&[2], &["storage", "erase"])
        .await
        .assert_prints("erased all");
    assert_eq!(find(cluster.scratch.path(), "secret-"), None);
    assert_kept(&cluster.api(3)).await
}

#[tokio::test]
async fn damage_makes_an_erasure_overdue_until_it_is_repaired() -> Result<()> {
    let scratch = Scratch::new("erase-overdue")?;
    let node = Node::local(scratch.path(), "node")
        .with(QUICK)
        .with(["--erase-within=20s", "--sweep-interval=1s"]);
    let server = node.start().await?;
    let (api, dir) = (server.api(), store_dir(&node).join("segments"));
    write(&api).await?;
    let (path, _) = eventually("a flush", async || find(&dir, "stays-trimmed")).await;
    let intact = std::fs::read(&path)?;
    damage(&dir, "stays-trimmed")?;
    remove(&api).await?;
    let overdue = async || overdue(&api).await;
    eventually("the obstacle is named", async || {
        overdue().await.is_some_and(|it| it.contains("is corrupt"))
    })
    .await;
    assert!(api.metric("erasure_pending_seconds").await > Some(20.0));
    std::fs::write(path, intact)?;
    eventually("it is resolved", async || overdue().await.is_none()).await;
    eventually("it is erased", async || find(scratch.path(), "secret-").is_none()).await;
    assert_kept(&api).await?;
    assert!(
        server
            .stop()
            .await?
            .contains("a copy of these records is damaged")
    );
    Ok(())
}

#[tokio::test]
async fn trimming_the_damaged_records_that_the_log_names_lets_an_erasure_finish() -> Result<()> {
    let scratch = Scratch::new("erase-damaged")?;
    let node = Node::local(scratch.path(), "node").with(QUICK);
    let mut server = node.start().await?;
    let (api, dir) = (server.api(), store_dir(&node).join("segments"));
    api.create_basin().await?;
    for body in ["secret-first", "secret-damaged", "stays"] {
        // Small appends would be joined into one frame.
        api.append("s", &format!("{body}{}", " ".repeat(100_000))).await?;
    }
    eventually("a flush", async || find(&dir, "stays")).await;
    damage(&dir, "secret-damaged")?;
    let trim = async |point: &str| {
        let trim = json!({"records": [{"headers": [["", "trim"]], "body": "\0".repeat(7) + point}]});
        send(api.request(Method::POST, "streams/s/records"), trim).await
    };
    trim("\u{1}").await?;
    let repair = async {
        server.logged("records=1..2").await?;
        trim("\u{2}").await
    };
    let (erased, repaired) = tokio::join!(operate(&node, &["storage", "erase"]), repair);
    repaired?;
    erased.assert_ok();
    assert!(find(scratch.path(), "secret-").is_none() && find(&dir, "stays").is_some());
    Ok(())
}
