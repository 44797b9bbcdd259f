//! Answers that stores are documented to give, and what becomes of them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::Method;
use url::Url;

use super::is_exclusive;
use super::server::{HttpResponse, Server, answer, refusal};
use crate::zone::{
    CreateOutcome, ObjectStoreZone, Payload, ReadRange, StoreEnvOptions, StoreError, ZoneStore,
};

type Answers = fn() -> HttpResponse;

const KEY: &str = "wal/1";

impl Server {
    /// S3 with this server as its endpoint.
    fn s3(&self, further: &str) -> ObjectStoreZone {
        self.store(
            "s3://bucket/prefix?region=x&access_key_id=a&secret_access_key=b",
            further,
        )
    }

    /// Azure with this server as its endpoint.
    fn azure(&self) -> ObjectStoreZone {
        self.store("az://container/prefix?account_name=a&access_key=Yg==", "")
    }

    fn store(&self, url: &str, further: &str) -> ObjectStoreZone {
        let url = format!(
            "{url}&allow_http=true&endpoint=http://{}{further}",
            self.address()
        );
        let url = Url::parse(&url).expect("a URL");
        super::open(&url, &StoreEnvOptions::default()).expect("good settings")
    }
}

fn payload() -> Payload {
    Payload::from(Bytes::from_static(b"chunk"))
}

/// What becomes of a create that is answered like this.
async fn created(answer: Answers) -> Result<CreateOutcome, StoreError> {
    let server = Server::start(move |_| answer()).await;
    let outcome = server.s3("").create(KEY, &payload()).await;
    let requests = server.requests();
    assert_eq!(requests.len(), 1, "a create is never repeated: {requests:?}");
    assert_eq!(requests[0].method, Method::PUT);
    assert_eq!(requests[0].headers["if-none-match"], "*");
    outcome
}

#[tokio::test]
async fn a_wrong_clock_is_named_and_waited_for() {
    let error = created(|| refusal(403, "RequestTimeTooSkewed"))
        .await
        .unwrap_err();
    assert!(
        error.retryable() && error.to_string().contains("set the clock"),
        "{error}"
    );
}

#[tokio::test]
async fn expired_credentials_are_named_and_waited_for() {
    let says_so = |error: &StoreError| error.retryable() && error.to_string().contains("have expired");
    let error = created(|| refusal(400, "ExpiredToken")).await.unwrap_err();
    assert!(says_so(&error), "{error}");
    for (status, detail) in [
        (401, "Lifetime validation failed. The token is expired."),
        (403, "Signature not valid in the specified time frame"),
    ] {
        let server = Server::start(move |_| {
            let detail = format!("<AuthenticationErrorDetail>{detail}</AuthenticationErrorDetail>");
            answer(
                status,
                format!("<Error><Code>AuthenticationFailed</Code>{detail}</Error>"),
            )
        })
        .await;
        let error = server.azure().get(KEY, ReadRange::Full).await.unwrap_err();
        assert!(says_so(&error), "{error}");
    }
}

#[tokio::test]
async fn what_a_refused_create_means() {
    assert_eq!(created(|| answer(200, "")).await, Ok(CreateOutcome::Created));
    let taken: [Answers; 2] = [
        || refusal(412, "PreconditionFailed"),
        || refusal(409, "ConditionalRequestConflict"),
    ];
    for taken in taken {
        assert_eq!(created(taken).await, Ok(CreateOutcome::Exists));
    }
    let passing: [Answers; 4] = [
        || refusal(503, "SlowDown"),
        || refusal(500, "InternalError"),
        || refusal(400, "ExpiredToken"),
        || refusal(400, "RequestTimeout"),
    ];
    for passing in passing {
        let error = created(passing).await.unwrap_err();
        assert!(error.retryable() && error.may_have_happened(), "{error}");
    }
    let for_good: [(Answers, &str); 4] = [
        (|| refusal(404, "NoSuchBucket"), "does not exist"),
        (|| refusal(301, "PermanentRedirect"), "region="),
        (|| refusal(400, "AuthorizationHeaderMalformed"), "region="),
        (|| refusal(501, "NotImplemented"), "does not support"),
    ];
    for (for_good, remedy) in for_good {
        let error = created(for_good).await.unwrap_err();
        assert!(matches!(error, StoreError::Invalid(_)), "{error}");
        assert!(error.to_string().contains(remedy), "{error}");
    }
    let denied = created(|| refusal(403, "InvalidAccessKeyId")).await.unwrap_err();
    assert!(matches!(denied, StoreError::Denied(_)), "{denied}");
}

#[tokio::test]
async fn a_missing_bucket_is_no_missing_object() {
    for (code, range) in [
        ("NoSuchKey", ReadRange::Full),
        ("NoSuchBucket", ReadRange::Full),
        ("NoSuchBucket", ReadRange::Suffix(4)),
    ] {
        let server = Server::start(move |_| refusal(404, code)).await;
        let read = server.s3("").get(KEY, range).await;
        match code {
            "NoSuchKey" => assert_eq!(read, Ok(None)),
            _ => assert!(matches!(read, Err(StoreError::Invalid(_))), "{read:?}"),
        }
    }
}

#[tokio::test]
async fn a_busy_store_is_asked_again() {
    let server = Server::start({
        let tries = AtomicUsize::new(0);
        move |_| match tries.fetch_add(1, Ordering::Relaxed) {
            0 | 1 => refusal(503, "SlowDown"),
            _ => answer(204, ""),
        }
    })
    .await;
    assert_eq!(server.s3("").delete(&crate::unproven(KEY)).await, Ok(()));
    assert_eq!(server.requests().len(), 3);
}

/// A page of a listing, with the token of the next one.
fn page(keys: &[&str], next: &str) -> HttpResponse {
    let mut xml = String::from("<ListBucketResult>");
    for key in keys {
        xml += &format!(
            "<Contents><Key>prefix/{key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        );
    }
    if !next.is_empty() {
        xml +=
            &format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{next}</NextContinuationToken>");
    }
    answer(200, xml + "</ListBucketResult>")
}

#[tokio::test]
async fn a_listing_goes_on_behind_an_empty_page() {
    let server = Server::start(|request| match request.path.split_once("continuation-token=") {
        None => page(&[], "a"),
        Some((_, rest)) if rest.starts_with('a') => page(&["wal/1"], "b"),
        Some((_, rest)) if rest.starts_with('b') => page(&[], "c"),
        Some(_) => page(&["wal/2"], ""),
    })
    .await;
    let listed = server.s3("&list_ordered=true").list("wal/", None, 10).await;
    assert_eq!(listed, Ok(vec!["wal/1".into(), "wal/2".into()]));
    assert_eq!(server.requests().len(), 4);
}

#[tokio::test]
async fn an_error_that_is_called_a_success_is_no_empty_listing() {
    let server = Server::start({
        let tries = AtomicUsize::new(0);
        move |_| match tries.fetch_add(1, Ordering::Relaxed) {
            0 => refusal(200, "InternalError"),
            _ => page(&["wal/1"], ""),
        }
    })
    .await;
    assert_eq!(
        server.s3("").list("wal/", None, 10).await,
        Ok(vec!["wal/1".into()])
    );
    let server = Server::start(|_| refusal(200, "InternalError")).await;
    let listed = server.s3("").list("wal/", None, 10).await;
    assert!(matches!(&listed, Err(error) if error.retryable()), "{listed:?}");
}

#[tokio::test]
async fn a_bucket_that_keeps_versions_is_noticed() {
    for (version, kept) in [(None, false), (Some("null"), false), (Some("3HL4kqtJ"), true)] {
        let server = Server::start(move |_| {
            let mut read = answer(200, "chunk");
            let headers = read.headers_mut();
            headers.insert("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT".parse().unwrap());
            if let Some(version) = version {
                headers.insert("x-amz-version-id", version.parse().unwrap());
            }
            read
        })
        .await;
        let store = server.s3("");
        assert_eq!(store.get(KEY, ReadRange::Full).await, Ok(Some("chunk".into())));
        assert_eq!(store.keeps_versions(), kept, "{version:?}");
    }
}

#[tokio::test]
async fn an_exclusive_store_is_asked_without_conditions() {
    let server = Server::start(|request| match request.method {
        Method::GET => refusal(404, "NoSuchKey"),
        _ => answer(200, ""),
    })
    .await;
    let store = server.s3("&exclusive=true");
    assert_eq!(store.create(KEY, &payload()).await, Ok(CreateOutcome::Created));
    let requests = server.requests();
    let methods: Vec<_> = requests.iter().map(|request| request.method.clone()).collect();
    assert_eq!(methods, [Method::GET, Method::PUT]);
    assert!(!requests[1].headers.contains_key("if-none-match"));
    assert!(is_exclusive("s3://bucket?region=x&exclusive=true"));
    assert!(!is_exclusive("s3://bucket?region=x") && !is_exclusive("file:///exclusive=true"));
}

#[tokio::test]
async fn deletes_on_azure_go_together() {
    let server = Server::start(|request| {
        let body = String::from_utf8_lossy(&request.body);
        let mut parts = String::new();
        for (at, delete) in body.lines().filter(|line| line.starts_with("DELETE ")).enumerate() {
            // One is gone already, and one fails.
            let said = match delete {
                gone if gone.contains("wal/3") => "404 Not Found",
                failed if failed.contains("wal/4") => "503 Server Busy",
denied if denied.contains("wal/5") => "403 Forbidden",
                _ => "202 Accepted",
            };
            parts += &format!(
                "--b\r\nContent-Type: application/http\r\nContent-ID: {at}\r\n\r\nHTTP/1.1 {said}\r\nx-ms-version: 1\r\n\r\n\r\n"
            );
        }
        let mut answer = answer(202, parts + "--b--\r\n");
        let kind = "multipart/mixed; boundary=b".parse().unwrap();
        answer.headers_mut().insert("content-type", kind);
        answer
    })
    .await;
    let store = server.azure();
    let keys: Vec<String> = (0..10).map(|at| format!("wal/{at}")).collect();
    let deleted = join_all(
        keys.iter()
            .map(async |key| store.delete(&crate::unproven(key)).await),
    )
    .await;
    for (at, deleted) in deleted.into_iter().enumerate() {
        match at {
            4 => assert!(matches!(&deleted, Err(error) if error.retryable()), "{deleted:?}"),
            5 => assert!(matches!(deleted, Err(StoreError::Denied(_))), "{deleted:?}"),
            _ => assert_eq!(deleted, Ok(()), "{at}"),
        }
    }
    assert_eq!(server.requests().len(), 1);
}

/// As Azurite does on a busy machine. A client that gives up would ask for the same again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_of_deletes_has_time() {
    let server = Server::start(|_| {
        std::thread::sleep(Duration::from_millis(5500));
        let part = "--b\r\nContent-ID: 0\r\n\r\nHTTP/1.1 202 Accepted\r\n\r\n\r\n--b--\r\n";
        let mut answer = answer(202, part);
        let kind = "multipart/mixed; boundary=b".parse().unwrap();
        answer.headers_mut().insert("content-type", kind);
        answer
    })
    .await;
    assert_eq!(server.azure().delete(&crate::unproven(KEY)).await, Ok(()));
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn a_truncated_listing_without_a_token_is_not_taken_for_all_keys() {
    let server = Server::start(|_| {
        answer(
            200,
            "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
        )
    })
    .await;
    assert!(server.s3("").list("wal/", None, 10).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_may_take_longer_than_a_read() {
    let tries = AtomicUsize::new(0);
    let server = Server::start(move |_| {
        if tries.fetch_add(1, Ordering::Relaxed) > 0 {
            return refusal(429, "SlowDown");
        }
        tokio::task::block_in_place(|| std::thread::sleep(Duration::from_millis(5500)));
        page(&["wal/1"], "")
    })
    .await;
    assert_eq!(
        server.s3("").list_sizes("wal/", None, 10).await,
        Ok(vec![(KEY.into(), 1)])
    );
}

#[tokio::test]
async fn the_checksum_is_signed_and_a_signed_body_stays_signed() {
    for (further, hash_len) in [("", "UNSIGNED-PAYLOAD".len()), ("&unsigned_payload=false", 64)] {
        let server = Server::start(|_| answer(200, "")).await;
        server.s3(further).create(KEY, &payload()).await.unwrap();
        let headers = &server.requests()[0].headers;
        let signature = headers["authorization"].to_str().unwrap();
        assert!(
            signature.contains("/x/s3/aws4_request, SignedHeaders=content-md5;"),
            "{signature}"
        );
        assert_eq!(headers["x-amz-content-sha256"].len(), hash_len);
    }
}

#[tokio::test]
async fn only_a_store_without_room_counts_as_full() {
    let answers: [(fn() -> _, bool); 8] = [
        (|| refusal(507, "XMinioStorageFull"), true),
        (|| refusal(507, "InsufficientCapacity"), true),
        (|| refusal(400, "XMinioAdminBucketQuotaExceeded"), true),
        (|| refusal(403, "QuotaExceeded"), true),
        (|| refusal(429, "QuotaExceeded"), false),
        (|| refusal(403, "RequestQuotaExceeded"), false),
        (|| answer(403, "<html>QuotaExceeded</html>"), false),
        (|| answer(507, "<html>the proxy's disk is full</html>"), false),
    ];
    for (answer, is_full) in answers {
        let error = created(answer).await.unwrap_err();
        assert_eq!(error.is_full(), is_full, "{error}");
    }
}

#[tokio::test]
async fn a_denied_listing_is_not_waited_for() {
    let server = Server::start(|_| refusal(403, "AccessDenied")).await;
    assert!(matches!(
        server.s3("").list("", None, 1).await,
        Err(StoreError::Denied(_))
    ));
}

#[tokio::test]
async fn a_range_that_is_shorter_than_its_header_says_is_read_again() {
    let tries = AtomicUsize::new(0);
    let server = Server::start(move |_| {
        let is_short = tries.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        let mut read = answer(206, if is_short { "ch" } else { "chun" });
        let headers = read.headers_mut();
        headers.insert("content-range", "bytes 0-3/5".parse().unwrap());
        read
    })
    .await;
    let store = server.s3("");
    assert_eq!(
        store.get(KEY, ReadRange::Range(0..4)).await,
        Ok(Some("chun".into()))
    );
    assert_eq!(
        store.get_pieces(KEY, 0..4, 4).await,
        Ok(Some(vec!["chun".into()]))
    );
}

#[tokio::test]
async fn an_error_code_in_a_key_does_not_classify_an_error() {
    let server = Server::start(|request| match request.method {
        Method::GET => refusal(404, "NoSuchKey"),
        _ => refusal(403, "AccessDenied"),
    })
    .await;
    let store = server.s3("");
    assert_eq!(store.get("NoSuchBucket", ReadRange::Full).await, Ok(None));
    let denied = store.create("ExpiredToken", &payload()).await;
    assert!(matches!(denied, Err(StoreError::Denied(_))), "{denied:?}");
}
