//! The data commands through proxies that buffer requests, cut responses, or speak only HTTP/1.

use http::{Method, Request, StatusCode};
use hyper::body::Incoming;

use super::{Shell, is_session};

#[tokio::test]
async fn records_pass_a_proxy_that_buffers_requests() {
    let (mut shell, _, _server) = Shell::start(&[]).await;
    let lines = shell.ok("seq 2500 | tee lines").await;
    for has_http1_proxy in [true, false] {
        shell.has_http1_proxy = has_http1_proxy;
        for (args, printed) in [("append $S lines", ""), ("read $S --last 2500", &lines)] {
            let ran = shell.run_with_race(args, |_| false, "", None).await;
            assert_eq!(ran.assert_ok().stdout, printed);
        }
    }
    assert_eq!(shell.ok("$M read $S").await, lines.repeat(2));
}

#[tokio::test]
async fn a_batch_whose_response_is_lost_over_http1_is_in_doubt() {
    let (mut shell, _, _server) = Shell::start(&[]).await;
    shell.has_http1_proxy = true;
    shell.ok("seq 2500 > lines").await;
    for (status, code) in [
        (StatusCode::OK, 7),
        (StatusCode::BAD_GATEWAY, 7),
        (StatusCode::PAYLOAD_TOO_LARGE, 2),
    ] {
        // The first session is empty.
        let mut sessions = 0;
        let is_second_batch = |request: &mut Request<Incoming>| {
            sessions += u32::from(is_session(request));
            sessions == 3
        };
        let ran = shell
            .run_with_race("append $S lines", is_second_batch, "", Some(status))
            .await;
        assert_eq!(ran.assert_fails("including line 1000").code, Some(code));
    }
    let mut sessions = 0;
    let is_between_batches = |request: &mut Request<Incoming>| {
        let is_after_first_batch = sessions == 2;
        sessions += u32::from(is_session(request));
        is_after_first_batch
    };
    let outage = Some(StatusCode::BAD_GATEWAY);
    shell
        .run_with_race("append $S lines", is_between_batches, "", outage)
        .await
        .assert_ok();
}

#[tokio::test]
async fn a_read_that_is_cut_after_its_headers_is_not_taken_for_a_trim() {
    let (shell, _, _server) = Shell::start(&[]).await;
    shell.ok("seq 3 | $M append $S").await;
    let is_read_after_session = |request: &mut Request<Incoming>| {
        // The session ends after one record.
        *request.uri_mut() = request
            .uri()
            .to_string()
            .replace("count=3", "count=1")
            .parse()
            .unwrap();
        request.headers()["accept"] == "application/protobuf"
    };
    let ran = shell
        .run_with_race("read $S --raw", is_read_after_session, "", Some(StatusCode::OK))
        .await;
    assert_eq!(ran.assert_ok().stdout, "123");
}

#[tokio::test]
async fn a_token_whose_response_is_lost_is_reported() {
    let (mut shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    shell.has_http1_proxy = true;
    for (status, why) in [
        (StatusCode::CREATED, "secret is lost"),
        (StatusCode::BAD_GATEWAY, "may have been applied"),
    ] {
        let is_post = |request: &mut Request<Incoming>| request.method() == Method::POST;
        shell
            .run_with_race("token issue t --json", is_post, "", Some(status))
            .await
            .assert_fails(why);
    }
}

#[tokio::test]
async fn through_nginx_an_append_starts_at_once_and_takes_two_requests_per_batch() {
    let (mut shell, _, _server) = Shell::start(&[]).await;
    shell.proxy_name = "nginx/1.22.1";
    shell.ok("seq 1000 > 1; seq 4000 > 4").await;
    let mut requests = Vec::new();
    for batches in [4, 4, 1] {
        let mut count = 0;
        let counted = |_: &mut Request<Incoming>| {
            count += 1;
            false
        };
        let ran = shell
            .run_with_race(&format!("append $S {batches}"), counted, "", None)
            .await;
        assert!(!ran.assert_ok().says("may be buffering"));
        requests.push(count);
    }
    assert_eq!(requests[1] - requests[2], 2 * 3, "{requests:?}");
}

#[tokio::test]
async fn commands_that_need_http2_say_so() {
    let (mut shell, _, _server) = Shell::start(&[]).await;
    shell.has_http1_proxy = true;
    for args in [
        "copy $PROXY $S2_BASIN_ENDPOINT",
        "bench append",
        "bench append --protocol grpc",
    ] {
        let ran = shell.run_with_race(args, |_| false, "", None).await;
        ran.assert_fails("speaks HTTP/2");
    }
}
