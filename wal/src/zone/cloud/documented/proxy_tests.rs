//! Stores behind proxies, bad links and bucket policies.

use std::collections::BTreeSet;

use futures::future::join_all;

use super::*;
use crate::zone::{CreateOutcome, Payload, ReadRange, StoreEnvOptions, ZoneStore, open_url, preflight};

const CLOUDS: [Cloud; 3] = [Cloud::S3, Cloud::Google, Cloud::Azure];

async fn behind(
    cloud: Cloud,
    proxy: impl Fn(&mut Request) -> Option<HttpResponse> + Send + Sync + 'static,
) -> (DocumentedStore, Arc<dyn ZoneStore>) {
    let server = DocumentedStore::behind(cloud, Weather::FAIR, proxy).await;
    let store = open_url(&server.url("prefix"), &StoreEnvOptions::default()).unwrap();
    (server, store)
}

fn small() -> Payload {
    Payload::from(vec![Bytes::from("two "), Bytes::from("parts")])
}

fn large() -> Payload {
    Payload::from(vec![Bytes::from(vec![7; 1 << 20]); 17])
}

async fn assert_uploads(store: &dyn ZoneStore, key: &str, payload: Payload) {
    assert_eq!(store.upload(key, &payload).await, Ok(()));
    assert!(store.get(key, ReadRange::Full).await == Ok(Some(payload.to_bytes())));
}

#[tokio::test]
async fn a_damaged_upload_is_never_stored() {
    for cloud in CLOUDS {
        let damaged = Mutex::new(BTreeSet::new());
        let (_server, store) = behind(cloud, move |request| {
            // Once for each size, because Azure's blocks get a new name with each attempt.
            let upload = (Asked::new(request).key, request.body.len());
            if request.method == Method::PUT && damaged.lock().insert(upload) {
                request.body = [&[request.body[0] ^ 1], &request.body[1..]].concat().into();
            }
            None
        })
        .await;
        assert!(store.create("chunk", &small()).await.unwrap_err().retryable());
        assert_eq!(store.create("chunk", &small()).await, Ok(CreateOutcome::Created));
        assert_uploads(&*store, "small", small()).await;
        assert_uploads(&*store, "large", large()).await;
    }
}

#[tokio::test]
async fn the_page_of_a_proxy_proves_nothing_whatever_its_status() {
    let cases = CLOUDS
        .into_iter()
        .flat_map(|cloud| [200, 401, 403, 404, 410, 429].map(|status| (cloud, status)));
    join_all(cases.map(async |(cloud, status)| {
        let (_server, store) = behind(cloud, move |_| {
            let mut page = answer(status, "<html>no route</html>");
            page.headers_mut()
                .insert("content-type", HeaderValue::from_static("text/html"));
            Some(page)
        })
        .await;
        let errors = [
            store.get("key", ReadRange::Full).await.err(),
            store.get("key", ReadRange::Suffix(0)).await.err(),
            store.get("key", ReadRange::Suffix(4)).await.err(),
            store.get_pieces("key", 0..4, 2).await.err(),
            store.create("key", &small()).await.err(),
            store.list("", None, 1).await.err(),
            store.delete(&crate::unproven("key")).await.err(),
        ];
        for (at, error) in errors.iter().enumerate() {
            assert!(
                error.as_ref().is_some_and(|error| error.retryable()),
                "{cloud:?} {status} {at}: {error:?}"
            );
        }
    }))
    .await;
}

/// Serves `content` with an ETag and ranges, as stores and web servers do.
fn served(request: &Request, content: &'static str, is_html: bool) -> HttpResponse {
    let mut served = read(&Asked::new(request), &content.into(), answer(416, ""));
    if is_html {
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        served.headers_mut().insert("content-type", html);
    }
    served
}

fn reads_one_byte(request: &Request) -> bool {
    Asked::new(request).header("range") == Some("bytes=0-0")
}

#[tokio::test]
async fn an_object_is_read_although_a_proxy_guesses_that_it_is_html() {
    for cloud in CLOUDS {
        let guess = |request: &mut Request| Some(served(request, "MRW <p>b", !reads_one_byte(request)));
        let (_server, store) = behind(cloud, guess).await;
        for (range, bytes) in [
            (ReadRange::Full, "MRW <p>b"),
            (ReadRange::Range(4..7), "<p>"),
            (ReadRange::Suffix(4), "<p>b"),
        ] {
            assert_eq!(store.get("key", range).await, Ok(Some(bytes.into())), "{cloud:?}");
        }
        assert_eq!(
            store.get_pieces("key", 4..8, 4).await,
            Ok(Some(vec!["<p>b".into()]))
        );
    }
}

#[tokio::test]
async fn a_static_page_is_no_object_even_if_the_store_answers_in_between() {
    const PAGE: &str = "<html>maintenance</html>";
    let first_bytes = [(PAGE, true), (PAGE, false), ("an object", false)];
    join_all(first_bytes.map(async |(content, is_html)| {
        let (_server, store) = behind(Cloud::S3, move |request| {
            Some(if reads_one_byte(request) {
                served(request, content, is_html)
            } else {
                served(request, PAGE, true)
            })
        })
        .await;
        for range in [ReadRange::Full, ReadRange::Range(2..6)] {
            assert!(store.get("key", range).await.unwrap_err().retryable());
        }
    }))
    .await;
}

#[tokio::test]
async fn an_object_is_stored_with_a_type() {
    let (server, store) = behind(Cloud::S3, |_| None).await;
    store.create("chunk", &small()).await.unwrap();
    store.upload("large", &large()).await.unwrap();
    for request in &server.requests()[..2] {
        assert_eq!(request.headers["content-type"], "application/octet-stream");
    }
}

#[tokio::test]
async fn a_404_to_head_does_not_hide_an_object() {
    for cloud in CLOUDS {
        let (_server, store) = behind(cloud, |request| {
            (request.method == Method::HEAD).then(|| answer(404, ""))
        })
        .await;
        store.create("key", &small()).await.unwrap();
        assert_eq!(store.get("key", ReadRange::Suffix(0)).await, Ok(Some("".into())));
        assert_eq!(
            store.get("key", ReadRange::Suffix(2)).await,
            Ok(Some("ts".into()))
        );
    }
}

#[tokio::test]
async fn a_bucket_that_allows_only_conditional_writes_takes_every_upload() {
    let (_server, store) = behind(Cloud::S3, |request| {
        let is_allowed = request.method.is_safe() || request.headers.contains_key("if-none-match");
        (!is_allowed).then(|| refusal(403, "AccessDenied"))
    })
    .await;
    assert_eq!(preflight(store.once(), 1).await, Ok(()));
    for _ in 0..2 {
        assert_uploads(&*store, "small", small()).await;
        assert_uploads(&*store, "large", large()).await;
    }
    assert!(store.upload("small", &Bytes::from("two ").into()).await.is_err());
}

#[tokio::test]
async fn conflicts_and_throttling_of_every_other_write_change_nothing() {
    for (status, code) in [(409, "ConditionalRequestConflict"), (429, "SlowDown")] {
        let writes = AtomicUsize::new(0);
        let (server, store) = behind(Cloud::S3, move |request| {
            let is_refused =
                !request.method.is_safe() && writes.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
            is_refused.then(|| refusal(status, code))
        })
        .await;
        assert_uploads(&*store, "small", small()).await;
        assert_eq!(preflight(store.retrying(), 1).await, Ok(()));
        assert_eq!(server.keys(), ["prefix/small"]);
    }
}

#[tokio::test]
async fn an_upload_replaces_other_bytes() {
    for cloud in CLOUDS {
        let (_server, store) = behind(cloud, |_| None).await;
        for damaged in ["two party", "two parts and more", "two"] {
            assert_uploads(&*store, "key", Bytes::from(damaged).into()).await;
            assert_uploads(&*store, "key", small()).await;
        }
    }
}
