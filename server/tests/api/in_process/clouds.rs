//! A node's whole life on the stores of each cloud, while they lose answers, are busy and list in short pages.

use millrace_server_node::config::Settings;
use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather};

use crate::cell::{Running, eventually, stream};
use crate::in_process::segments::hasty;

const BAD: Weather = Weather {
    page_len: 4,
    busy_each: Some(9),
    lost_each: Some(7),
};

async fn life_on(cloud: Cloud, further: &str) {
    let store = DocumentedStore::start(cloud, BAD).await;
    let url = format!("{}{further}", store.url("cell"));
    let on_it = |settings: &mut Settings| {
        hasty(settings);
        settings.store = Some(url.clone());
    };
    let below = |under: &str| {
        let prefix = format!("cell/{under}/");
        let keys = store.keys();
        keys.into_iter().filter(|key| key.starts_with(&prefix)).count()
    };
    let dir = tempfile::tempdir().unwrap();
    let name = stream("long-lived");
    let mut expected = Vec::new();
    for life in 0..3u64 {
        let node = Running::start(dir.path(), on_it).await;
        if life == 0 {
            node.create(&name).await.unwrap();
        }
        assert_eq!(node.read_all(&name).await, expected, "{cloud:?}, life {life}");
        for number in 0..30 {
            let body = format!("{life}/{number}/").repeat(100);
            let ack = node.append(&name, &[body.as_bytes()]).await.expect("an ack");
            expected.push((ack.start.seq_num, body.into_bytes()));
        }
        eventually("records move to segments", async || {
            below("segments") > 0 && below("wal") < 20
        })
        .await;
        assert_eq!(node.read_all(&name).await, expected, "{cloud:?}, life {life}");
        node.stop().await;
    }
    // A flush that a stop interrupts leaves an object that only a sweep removes.
    let sweeping = |settings: &mut Settings| {
        on_it(settings);
        settings.sweep_interval = Some(std::time::Duration::from_secs(1));
    };
    let node = Running::start(dir.path(), sweeping).await;
    node.delete(&name).await;
    eventually("a deleted stream leaves nothing", async || below("segments") == 0).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_lives_on_s3() {
    life_on(Cloud::S3, "&list_ordered=true").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_lives_on_google() {
    life_on(Cloud::Google, "&list_ordered=true").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_lives_on_azure() {
    life_on(Cloud::Azure, "&list_ordered=true").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_lives_alone_on_a_store_without_conditions() {
    life_on(Cloud::S3, "&exclusive=true").await;
}
