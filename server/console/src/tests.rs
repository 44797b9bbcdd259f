use axum::body::{Body, to_bytes};
use axum::http::Request;
use flate2::read::GzDecoder;
use tower::ServiceExt;

use super::*;

async fn ask(enabled: bool, path: &str, headers: &[(&str, &str)]) -> Response {
    let request = headers.iter().fold(Request::get(path), |request, (name, value)| {
        request.header(*name, *value)
    });
    router(enabled)
        .oneshot(request.body(Body::empty()).unwrap())
        .await
        .unwrap()
}

#[tokio::test]
async fn the_page_is_served_plain_compressed_or_not_again() {
    let page = include_str!("../web/index.html");
    let plain = ask(true, "/console/", &[("accept-encoding", "gzip;q=0")]).await;
    let headers = plain.headers().clone();
    assert_eq!(headers["content-type"], "text/html; charset=utf-8");
    assert_eq!(headers["content-security-policy"], POLICY);
    assert_eq!(to_bytes(plain.into_body(), usize::MAX).await.unwrap(), page);

    let gzip = ask(
        true,
        "/console/",
        &[("accept-encoding", "br, gzip"), ("if-none-match", "W/\"old\"")],
    )
    .await;
    assert_eq!(gzip.headers()["content-encoding"], "gzip");
    let gzip = to_bytes(gzip.into_body(), usize::MAX).await.unwrap();
    assert_eq!(std::io::read_to_string(GzDecoder::new(&gzip[..])).unwrap(), page);

    let cached = ask(
        true,
        "/console/",
        &[("if-none-match", headers["etag"].to_str().unwrap())],
    )
    .await;
    assert_eq!(cached.status(), 304);
}

#[tokio::test]
async fn other_addresses_lead_to_the_console_if_it_is_enabled() {
    for (path, location) in [
        ("/console", "console/"),
        ("/dashboard", "console/"),
        ("/dashboard/", "../console/"),
        ("/dashboard/a/b", "../../console/"),
    ] {
        assert_eq!(ask(true, path, &[]).await.headers()["location"], location);
        assert_eq!(ask(false, path, &[]).await.status(), 404);
    }
    assert_eq!(ask(false, "/console/", &[]).await.status(), 404);
    assert_eq!(ask(true, "/console/../Cargo.toml", &[]).await.status(), 404);
}

#[test]
fn the_whole_console_is_under_150_kib_compressed() {
    let bytes: usize = ASSETS.values().map(|asset| asset.gzip.len()).sum();
    println!("{} files, {bytes} bytes with gzip", ASSETS.len());
    assert!((1..150 * 1024).contains(&bytes), "{bytes}");
}
