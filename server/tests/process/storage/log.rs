//! A standalone node whose log or chunks are damaged or missing, and `millrace storage repair`.

use std::collections::BTreeMap;
use std::fs;

use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather};

use super::*;
use crate::queues;
use crate::support::Chat;

/// A node that flushes nothing while a test runs.
pub fn patient(dir: &Path) -> Node {
    let mut node = Node::local(dir, "node");
    node.args.extend(["--flush-interval", "1h"].map(Into::into));
    node
}

/// The same with a file for each chunk, as in a bucket.
fn without_log(dir: &Path) -> Node {
    let mut node = patient(dir);
    node.store += "?shape=0,0";
    node
}

fn log_dir(node: &Node) -> PathBuf {
    store_dir(node).join("wal+log")
}

/// Appends `record-a0`, `record-b0`, … `record-b2` to the streams `a` and `b`, each in a chunk of its own.
async fn started_with_records(node: &Node) -> Result<Server> {
    let server = node.start().await?;
    append(&server, 0).await?;
    for number in 0..3 {
        for stream in ["a", "b"] {
            server
                .api()
                .append(stream, &format!("record-{stream}{number}"))
                .await?;
        }
    }
    Ok(server)
}

async fn stop(server: Server, gently: bool) -> Result<()> {
    if gently {
        server.stop().await.map(drop)
    } else {
        server.kill().await
    }
}

/// What the node says when it does not start.
async fn refusal(node: &Node) -> Result<String> {
    let mut process = node.spawn()?;
    assert!(!process.exit().await?.success());
    let said = process.output();
    assert!(said.contains("millrace storage repair"), "{said}");
    Ok(said)
}

/// The contents of all files below a directory. Files that disappear meanwhile are left out.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| Some((path.clone(), fs::read(path).ok()?));
    files(dir).into_iter().filter_map(read).collect()
}

/// The file below a directory that has this text, and where.
pub fn find(dir: &Path, text: &str) -> Option<(PathBuf, u64)> {
    contents(dir).into_iter().find_map(|(path, bytes)| {
        let at = memchr::memmem::find(&bytes, text.as_bytes())?;
        Some((path, at as u64))
    })
}

pub fn damage(dir: &Path, text: &str) -> Result<()> {
    use std::os::unix::fs::FileExt;
    let (path, at) = find(dir, text).expect("it is stored");
    Ok(fs::OpenOptions::new()
        .write(true)
        .open(path)?
        .write_all_at(b"R", at)?)
}

/// Looks, which changes nothing, and repairs. Returns the next sequence number and the known loss of each stream named.
async fn repair(node: &Node) -> Result<Value> {
    let before = contents(&store_dir(node));
    let looked = node.storage(&["repair", "--json"]).await;
    assert_eq!(looked.code, Some(1), "{looked:?}");
    assert!(contents(&store_dir(node)) == before);
    let repaired = node
        .storage(&["repair", "--json", "--accept-data-loss"])
        .await
        .assert_ok();
    let streams = lines(&repaired)[0]["streams"].clone();
    assert_eq!(streams, lines(&looked)[0]["streams"]);
    let again = node.storage(&["repair"]).await;
    assert!(
        again.is_ok() && again.stdout.contains("nothing to repair"),
        "{again:?}"
    );
    let brief = |loss: &Value| {
        json!([
            loss["stream"],
            loss["next_seq_num"],
            loss["records_lost_at_least"]
        ])
    };
    Ok(streams.as_array().expect("streams").iter().map(brief).collect())
}

#[tokio::test]
async fn a_missing_log_is_refused_until_its_loss_is_accepted() -> Result<()> {
    for (gently, only_log_files) in [(false, false), (true, false), (false, true)] {
        let scratch = Scratch::new("log-missing")?;
        let node = patient(scratch.path());
        stop(started_with_records(&node).await?, gently).await?;
        if only_log_files {
            for path in contents(&log_dir(&node)).into_keys() {
                if path.extension().is_some_and(|kind| kind == "log") {
                    fs::remove_file(path)?;
                }
            }
        } else {
            fs::remove_dir_all(log_dir(&node))?;
        }
        for _ in 0..2 {
            let said = refusal(&node).await?;
            assert!(said.contains("wal+log") && said.contains("is missing"), "{said}");
        }
        assert_eq!(repair(&node).await?, json!([["a", 0, 0], ["b", 0, 0]]));
        let server = node.start().await?;
        assert_eq!(server.api().append("a", "anew").await?, 0);
        server.kill().await?;
        assert_eq!(node.start().await?.api().bodies("a").await?, ["anew"]);
    }
    Ok(())
}

#[tokio::test]
async fn a_damaged_last_record_is_refused_after_a_clean_stop() -> Result<()> {
    let scratch = Scratch::new("log-last")?;
    let node = patient(scratch.path());
    stop(started_with_records(&node).await?, true).await?;
    let names = contents(&log_dir(&node)).into_keys();
    assert_eq!(
        names
            .filter(|name| name.extension().is_some_and(|kind| kind == "index"))
            .count(),
        1
    );
    damage(&log_dir(&node), "record-b2")?;
    assert!(refusal(&node).await?.contains("is damaged"));
    assert_eq!(repair(&node).await?, json!([["a", 3, 0], ["b", 2, 0]]));
    assert_eq!(
        node.start().await?.api().bodies("b").await?,
        ["record-b0", "record-b1"]
    );
    Ok(())
}

#[tokio::test]
async fn a_repair_ends_a_stream_before_its_first_lost_record_and_keeps_the_others() -> Result<()> {
    for (make, gently) in [
        (patient as fn(&Path) -> Node, false),
        (patient, true),
        (without_log, false),
    ] {
        let scratch = Scratch::new("log-repair")?;
        let node = make(scratch.path());
        stop(started_with_records(&node).await?, gently).await?;
        damage(&store_dir(&node), "record-a1")?;
        if log_dir(&node).exists() {
            refusal(&node).await?;
        }
        assert_eq!(repair(&node).await?, json!([["a", 1, 2], ["b", 3, 0]]));
        assert!(find(scratch.path(), "record-a2").is_some(), "it is kept aside");
        let node = hasty(scratch.path());
        let server = node.start().await?;
        assert_eq!(server.api().append("a", "anew").await?, 1);
        flushed(&node).await;
        assert_eq!(server.api().bodies("a").await?, ["record-a0", "anew"]);
        assert_eq!(
            server.api().bodies("b").await?,
            ["record-b0", "record-b1", "record-b2"]
        );
        stop(server, true).await?;
        node.storage(&["verify"]).await.assert_ok();
    }
    Ok(())
}

#[tokio::test]
async fn a_repair_forgets_producers_and_the_stream_seq_and_offsets_of_lost_appends() -> Result<()> {
    for metadata in ["--metadata=disk", "--metadata=store"] {
        let scratch = Scratch::new("log-producers")?;
        let node = patient(scratch.path()).with([metadata]);
        let server = node.start().await?;
        server.api().create_basin().await?;
        let mut chat = Chat::write(&server.api()).await;
        chat.append_lost(&server.api()).await;
        let append = server.api().json_stream(reqwest::Method::POST, "chat");
        append
            .header("stream-seq", "y")
            .body("5")
            .send()
            .await?
            .error_for_status()?;
        server.kill().await?;
        damage(&store_dir(&node), "record-x")?;
        node.storage(&["repair", "--accept-data-loss"]).await.assert_ok();
        let server = node.start().await?;
        chat.assert_kept(&server.api()).await;
        server.stop().await?;
        node.storage(&["verify"]).await.assert_ok();
    }
    Ok(())
}

#[tokio::test]
async fn a_store_without_a_log_that_lacks_chunks_is_refused_until_they_are_back() -> Result<()> {
    for gently in [false, true] {
        let scratch = Scratch::new("chunks-missing")?;
        let node = without_log(scratch.path());
        stop(started_with_records(&node).await?, gently).await?;
        let (chunks, away) = (store_dir(&node).join("wal"), scratch.path().join("away"));
        fs::rename(&chunks, &away)?;
        assert!(refusal(&node).await?.contains("is missing"));
        fs::rename(&away, &chunks)?;
        assert_eq!(node.start().await?.api().bodies("a").await?.len(), 3);
    }
    Ok(())
}

#[tokio::test]
async fn the_loss_of_only_the_last_chunk_is_noticed_after_a_clean_stop() -> Result<()> {
    let scratch = Scratch::new("last-chunk-missing")?;
    let node = without_log(scratch.path());
    stop(started_with_records(&node).await?, true).await?;
    fs::remove_file(find(&store_dir(&node), "record-b2").expect("it is stored").0)?;
    assert!(refusal(&node).await?.contains("is missing"));
    assert_eq!(repair(&node).await?, json!([["a", 3, 0], ["b", 2, 0]]));
    Ok(())
}

#[tokio::test]
async fn a_hole_is_refused_only_if_no_crash_can_have_left_it() -> Result<()> {
    for (later_chunks, is_refused) in [(0, false), (20, true)] {
        let scratch = Scratch::new("chunk-hole")?;
        let mut node = without_log(scratch.path());
        node.args.extend(["--inflight-chunks", "2"].map(Into::into));
        let server = started_with_records(&node).await?;
        for _ in 0..later_chunks {
            server.api().append("b", "later").await?;
        }
        server.kill().await?;
        fs::remove_file(find(&store_dir(&node), "record-a2").expect("it is stored").0)?;
        if is_refused {
            refusal(&node).await?;
            assert_eq!(repair(&node).await?, json!([["a", 2, 0], ["b", 23, 0]]));
        }
        assert_eq!(node.start().await?.api().bodies("a").await?.len(), 2);
    }
    Ok(())
}

#[tokio::test]
async fn an_epoch_without_a_claim_is_no_loss_if_no_stream_was_opened_in_it() -> Result<()> {
    let scratch = Scratch::new("claim-missing")?;
    let node = without_log(scratch.path());
    stop(started_with_records(&node).await?, true).await?;
    node.start().await?.kill().await?;
    // As after a crash between the activation of the epoch and its claim.
    fs::remove_dir_all(store_dir(&node).join("wal/00000001/0000000000000002"))?;
    assert_eq!(node.start().await?.api().bodies("a").await?.len(), 3);
    Ok(())
}

#[tokio::test]
async fn a_torn_commit_is_discarded_with_a_warning() -> Result<()> {
    let scratch = Scratch::new("log-torn")?;
    let node = patient(scratch.path());
    started_with_records(&node).await?.kill().await?;
    damage(&log_dir(&node), "record-b2")?;
    let server = node.start().await?;
    let said = server.output();
    let warning = said
        .lines()
        .find(|line| line.contains("discarding"))
        .expect(&said);
    assert!(
        ["WARN", ".log", "offset", "bytes"]
            .iter()
            .all(|part| warning.contains(part)),
        "{warning}"
    );
    assert_eq!(server.api().bodies("a").await?.len(), 3);
    Ok(())
}

#[tokio::test]
async fn commands_that_look_leave_the_log_as_it_is() -> Result<()> {
    let scratch = Scratch::new("log-read-only")?;
    let node = patient(scratch.path());
    started_with_records(&node).await?.kill().await?;
    plant(&node, "wal+gone/left");
    let before = contents(&store_dir(&node));
    let chunk = "wal/00000001/0000000000000001/0000000000000001";
    storage(&["inspect", chunk, "--store", &node.store])
        .await
        .assert_ok();
    for command in [&["verify"][..], &["sweep", "--dry-run"], &["repair"]] {
        node.storage(command).await.assert_ok();
    }
    assert!(contents(&store_dir(&node)) == before);
    Ok(())
}

#[tokio::test]
async fn flushed_records_leave_the_log_of_an_idle_node() -> Result<()> {
    let scratch = Scratch::new("log-erased")?;
    let node = hasty(scratch.path());
    let server = started_with_records(&node).await?;
    assert!(log_dir(&node).is_dir());
    let is_erased = async || {
        // Each search reads the whole log.
        sleep(Duration::from_millis(200)).await;
        find(&log_dir(&node), "record-").is_none()
    };
    eventually("the records leave the log", is_erased).await;
    server.kill().await?;
    assert_eq!(node.start().await?.api().bodies("a").await?.len(), 3);
    Ok(())
}

#[tokio::test]
async fn the_log_of_a_fresh_cell_is_salted() -> Result<()> {
    let scratch = Scratch::new("log-salted")?;
    let node = patient(scratch.path());
    stop(started_with_records(&node).await?, true).await?;
    let (file, _) = find(&log_dir(&node), "record-a0").expect("it is stored");
    assert_eq!(fs::read(file)?[..10], *b"MRDISK\0\0\x02\0");
    Ok(())
}

#[tokio::test]
async fn a_takeover_reports_a_lost_chunk_and_queues_deliver_the_records_that_replace_it() -> Result<()> {
    let scratch = Scratch::new("log-bucket")?;
    let bucket = DocumentedStore::start(Cloud::S3, Weather::FAIR).await;
    let mut node = queues::node(&scratch)?;
    node.store = bucket.url("");
    let server = node.start().await?;
    let mut tag = String::new();
    for body in ["kept", "lost", "dropped"] {
        queues::append(&server, "s", body).await?;
        let job = queues::claim(&server).await?;
        queues::queue(&server)?.ack(&job.lease, job.next).await?;
        tag = job.tag;
    }
    server.kill().await?;
    let store = millrace_wal::open_url(&node.store, &Default::default())?;
    let chunks = store.list("wal/", None, 100).await?;
    let lost = &chunks[chunks.len() - 2];
    store.delete(&millrace_wal::unproven(lost)).await?;
    let mut server = node.start().await?;
    assert_eq!(queues::append(&server, "s", "new").await?, 1);
    let job = queues::claim(&server).await?;
    assert_eq!((&job.records[0].body[..], job.next), (&b"new"[..], 2));
    assert_ne!(job.tag, tag);
    server.logged("the store has lost an acknowledged chunk").await?;
    assert!(server.stop().await?.contains(lost));
    Ok(())
}
