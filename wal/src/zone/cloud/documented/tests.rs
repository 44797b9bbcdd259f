//! Each cloud, opened by its URL as a node does, keeps the promises of a zone, and what its documents warn of is met.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::timeout;

use super::*;
use crate::zone::{CreateOutcome, Payload, ReadRange, StoreEnvOptions, StoreError, ZoneStore, open_url};

const CLOUDS: [Cloud; 3] = [Cloud::S3, Cloud::Google, Cloud::Azure];
const BAD: Weather = Weather {
    page_len: 3,
    busy_each: Some(29),
    lost_each: None,
};

fn open(store: &DocumentedStore, further: &str) -> Arc<dyn ZoneStore> {
    let url = format!("{}{further}", store.url("some/prefix"));
    open_url(&url, &StoreEnvOptions::default()).expect("a good URL")
}

/// In order and not, in fair weather and bad, and without conditions.
async fn keeps_every_promise(cloud: Cloud) {
    for (weather, further) in [
        (Weather::FAIR, "&list_ordered=true"),
        (BAD, "&list_ordered=true"),
        (BAD, ""),
        (Weather::FAIR, "&exclusive=true"),
    ] {
        println!("{cloud:?} {weather:?} {further}");
        let store = DocumentedStore::start(cloud, weather).await;
        crate::conformance::suite(open(&store, further)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_keeps_every_promise_of_a_zone() {
    keeps_every_promise(Cloud::S3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn google_keeps_every_promise_of_a_zone() {
    keeps_every_promise(Cloud::Google).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn azure_keeps_every_promise_of_a_zone() {
    keeps_every_promise(Cloud::Azure).await;
}

/// The client asks again by itself, and is told then that there is no such upload.
#[tokio::test]
async fn an_upload_whose_last_answer_was_lost_is_not_sent_again() {
    let payload = Payload::from(vec![Bytes::from(vec![7; 1 << 20]); 17]);
    for cloud in CLOUDS {
        let lost = Weather {
            lost_each: Some(1),
            ..Weather::FAIR
        };
        let store = DocumentedStore::start(cloud, lost).await;
        let zone = open(&store, "");
        let uploaded = timeout(Duration::from_secs(60), zone.upload("data/1", &payload)).await;
        assert_eq!(uploaded, Ok(Ok(())), "{cloud:?}");
        let sent = store
            .requests()
            .iter()
            .map(|request| request.body.len())
            .sum::<usize>();
        assert!(sent < 18 << 20, "{cloud:?} was sent {sent} bytes");
        let read = zone.get("data/1", ReadRange::Full).await;
        assert!(read == Ok(Some(payload.to_bytes())), "{cloud:?}");
    }
}

#[tokio::test]
async fn no_reader_takes_a_missing_bucket_for_a_missing_object() {
    let ranges = [
        ReadRange::Full,
        ReadRange::Range(2..4),
        ReadRange::Range(0..0),
        ReadRange::Suffix(4),
        ReadRange::Suffix(0),
    ];
    let says_so = |error: &StoreError| {
        matches!(error, StoreError::Invalid(_)) && error.to_string().contains("does not exist")
    };
    for cloud in CLOUDS {
        let store = DocumentedStore::start(cloud, Weather::FAIR).await;
        let zone = open(&store, "");
        let payload = Payload::from(Bytes::from_static(b"chunk"));
        assert_eq!(zone.create("wal/1", &payload).await, Ok(CreateOutcome::Created));
        store.delete_bucket();
        for range in &ranges {
            let read = zone.get("wal/1", range.clone()).await;
            assert!(read.as_ref().is_err_and(says_so), "{cloud:?} {range:?}: {read:?}");
        }
        for range in [0..0, 2..4] {
            let read = zone.get_pieces("wal/1", range, 1).await;
            assert!(read.as_ref().is_err_and(says_so), "{cloud:?}: {read:?}");
        }
        let created = zone.create("wal/2", &payload).await;
        assert!(created.as_ref().is_err_and(says_so), "{cloud:?}: {created:?}");
        let uploaded = zone.upload("wal/2", &payload).await;
        assert!(uploaded.as_ref().is_err_and(says_so), "{cloud:?}: {uploaded:?}");
        let listed = zone.list("wal/", None, 1).await;
        assert!(listed.as_ref().is_err_and(says_so), "{cloud:?}: {listed:?}");
        let deleted = zone.delete(&crate::unproven("wal/1")).await;
        assert!(deleted.as_ref().is_err_and(says_so), "{cloud:?}: {deleted:?}");
    }
}

/// Azure takes 256 with one request.
#[tokio::test]
async fn any_number_of_deletes_may_come_at_once() {
    for cloud in CLOUDS {
        let store = DocumentedStore::start(cloud, Weather::FAIR).await;
        let zone = open(&store, "");
        let keys: Vec<String> = (0..600).map(|at| format!("wal/{at}")).collect();
        let payload = Payload::from(Bytes::from_static(b"chunk"));
        let created = join_all(keys.iter().map(|key| zone.create(key, &payload))).await;
        assert!(
            created
                .iter()
                .all(|created| *created == Ok(CreateOutcome::Created))
        );
        let deleted = join_all(
            keys.iter()
                .map(async |key| zone.delete(&crate::unproven(key)).await),
        )
        .await;
        let failed: Vec<_> = deleted.iter().filter(|deleted| deleted.is_err()).collect();
        assert!(failed.is_empty(), "{cloud:?}: {failed:?}");
        assert_eq!(store.keys(), [""; 0], "{cloud:?}");
    }
}

/// Whether nobody else can be reached, so that a client which is wrong about its credentials asks no real machine.
fn is_alone() -> bool {
    let links = std::fs::read_to_string("/proc/net/dev").unwrap_or_default();
    let mut names = links
        .lines()
        .filter_map(|line| Some(line.split_once(':')?.0.trim()));
    names.next() == Some("lo") && names.next().is_none()
}

/// As emulators are used.
#[tokio::test]
#[ignore = "needs a network with only loopback"]
async fn google_is_asked_without_credentials_where_the_url_says_so() {
    assert!(
        is_alone(),
        "this test needs a network with only loopback: run `make stores`"
    );
    let store = DocumentedStore::start(Cloud::Google, Weather::FAIR).await;
    let url = store.url("").replace("bearer_token=a", "skip_signature=true");
    let zone = open_url(&url, &StoreEnvOptions::default()).expect("a good URL");
    crate::conformance::suite(zone).await;
}
