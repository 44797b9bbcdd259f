//! A disk that is full or tells something else than was written: the node stops and says why, the others go on.

use std::fs;

use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::json;

use crate::support::{Cluster, files, millrace_after};

const VICTIM: usize = 3;

/// Waits for the victim to stop by itself, and returns its output.
async fn stopped(cluster: &mut Cluster) -> String {
    let victim = cluster.process(VICTIM);
    let (status, said) = (victim.exit().await.unwrap(), victim.output());
    assert!(status.code().is_some_and(|code| code != 0), "{status}: {said}");
    said
}

async fn others_go_on(cluster: &Cluster) {
    for api in [1, 2].map(|id| cluster.api(id)) {
        eventually("an append succeeds", async || api.try_append("s", "x").await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_metadata_are_corrupt_stops_alone_and_says_so() {
    let mut cluster = Cluster::new().start().await;
    others_go_on(&cluster).await;
    cluster.kill(&[VICTIM]).await;
    // One bit in the middle of every file of both databases that has a middle.
    for path in files(&cluster[VICTIM].data_dir.join("meta")) {
        if path
            .extension()
            .is_some_and(|kind| kind == "log" || kind == "sst")
        {
            let mut bytes = fs::read(&path).unwrap();
            let middle = bytes.len() / 2;
            if let Some(byte) = bytes.get_mut(middle) {
                *byte ^= 1;
            }
            fs::write(path, bytes).unwrap();
        }
    }
    cluster.spawn(VICTIM);
    let said = stopped(&mut cluster).await;
    assert!(said.to_lowercase().contains("corrupt"), "{said}");
    others_go_on(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_is_full_stops_alone_and_says_so() {
    let mut cluster = Cluster::new();
    // No file of this node may grow beyond 192 KiB; the signal that would say so is ignored, as no full disk sends one.
    cluster.spawn_as(VICTIM, millrace_after("trap '' XFSZ && ulimit -f 384"));
    cluster.start_nodes(&[1, 2]).await;
    let api = cluster.api(1);
    api.create_basin().await.unwrap();
    assert_eq!(cluster.process(VICTIM).status(), None);
    // The log of the group grows with every stream.
    for number in 0..4000 {
        if cluster.process(VICTIM).status().is_some() {
            break;
        }
        let stream = json!({"stream": format!("{}/{number}", "x".repeat(200))});
        let made = api.request(Method::POST, "streams").json(&stream).send().await;
        assert!(made.unwrap().status().is_success());
    }
    let said = stopped(&mut cluster).await;
    assert!(said.contains("File too large"), "{said}");
    others_go_on(&cluster).await;
}
