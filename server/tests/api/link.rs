//! Two clusters whose link is unreliable or full. A proxy in front of the home plays the faults.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use millrace_api::access::Scope;
use millrace_server_base::env::Env;
use millrace_server_service::clusters::{ANSWER, PEER_PATH};
use millrace_testkit::http_client;
use millrace_testkit::wait::{PATIENCE, eventually};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

use crate::cell::http_get;
use crate::http::access_tokens::ROOT;
use crate::http::support::TestNode;
use crate::locations::{action, create_in, located, root, wait_until_refused};
use crate::transport::*;

#[derive(Default)]
struct Faults {
    /// Ends responses of unknown length normally after their first bytes, as HAProxy does when its node is killed.
    ends_early: AtomicBool,
    /// Refuses every this many revocations.
    refuses_every: AtomicUsize,
    revocations: AtomicUsize,
    /// Refuses the member's polls, so that its mirror stays behind.
    refuses_polls: AtomicBool,
    /// Answers everything with 404, like a proxy that no longer knows the name.
    is_misrouted: AtomicBool,
    connections: AtomicUsize,
    /// Fails the next request about a stream. A long poll waits first, as before a timeout.
    fails_once: AtomicBool,
    /// Sends only the head of a claim's job.
    breaks_jobs: AtomicBool,
    /// Loses the next response to a claim.
    loses_claim: AtomicBool,
    /// Answers the claims after that one as an overloaded cluster does.
    refuses_later_claims: AtomicBool,
    /// Set while a job is on its way, which takes a moment.
    has_job: AtomicBool,
    /// Set when an answer about the stream `unanswered` has come, which it never passes on.
    has_withheld: AtomicBool,
}

struct Linked {
    home: TestNode,
    member: TestNode,
    faults: Arc<Faults>,
}

async fn pass(
    State((home, client, faults)): State<(SocketAddr, reqwest::Client, Arc<Faults>)>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    let is_call =
        |name: &str| parts.uri.path() == PEER_PATH && body.starts_with(format!("{{\"{name}\"").as_bytes());
    if faults.is_misrouted.load(Relaxed) || parts.uri.path().contains("provoking") {
        return StatusCode::NOT_FOUND.into_response();
    }
    if parts.uri.path().contains("/streams/") && faults.fails_once.swap(false, Relaxed) {
        if parts.uri.query().is_some_and(|it| it.contains("wait=")) {
            sleep(Duration::from_secs(1)).await;
        }
        return StatusCode::BAD_GATEWAY.into_response();
    }
    let (is_poll, is_unanswered) = (is_call("poll"), parts.uri.path().contains("/unanswered/"));
    if is_call("revoke")
        && (faults.revocations.fetch_add(1, Relaxed) + 1).is_multiple_of(faults.refuses_every.load(Relaxed))
    {
        return StatusCode::BAD_GATEWAY.into_response();
    }
    let is_claim = parts.uri.path().to_lowercase().ends_with("/claim");
    if is_claim && faults.refuses_later_claims.load(Relaxed) && !faults.loses_claim.load(Relaxed) {
        let overloaded = [("millrace-overloaded", "true")];
        return (StatusCode::SERVICE_UNAVAILABLE, [ANSWER], overloaded, ()).into_response();
    }
    let url = format!("http://{home}{}", parts.uri.path_and_query().unwrap());
    let response = client
        .request(parts.method, url)
        .headers(parts.headers)
        .body(body)
        .send()
        .await;
    let (Ok(response), false) = (response, is_poll && faults.refuses_polls.load(Relaxed)) else {
        return StatusCode::BAD_GATEWAY.into_response();
    };
    if is_claim && faults.loses_claim.swap(false, Relaxed) {
        return StatusCode::BAD_GATEWAY.into_response();
    }
    if is_unanswered {
        faults.has_withheld.store(true, Relaxed);
        std::future::pending::<()>().await;
    }
    let is_cut = faults.ends_early.load(Relaxed) && !response.headers().contains_key("content-length");
    let (status, headers) = (response.status(), response.headers().clone());
    if headers.contains_key("millrace-lease") {
        faults.has_job.store(true, Relaxed);
        sleep(Duration::from_millis(200)).await;
        if faults.breaks_jobs.load(Relaxed) {
            let broken = sleep(Duration::from_millis(200)).map(|()| Err::<String, _>("broken"));
            return (status, headers, Body::from_stream(broken.into_stream())).into_response();
        }
    }
    if is_cut {
        return (
            status,
            headers,
            Body::from_stream(response.bytes_stream().take(1)),
        )
            .into_response();
    }
    // With the trailers of gRPC.
    (status, headers, Body::new(reqwest::Body::from(response))).into_response()
}

async fn linked() -> Linked {
    let (home, member, faults) = (located("us"), located("eu"), Arc::<Faults>::default());
    let listener = Env::system()
        .network
        .listen(([127, 0, 0, 1], 0).into())
        .await
        .unwrap();
    let home_url = format!("http://{}", listener.local_addr().unwrap());
    let client = http_client::builder().http2_prior_knowledge().build().unwrap();
    let proxy = axum::Router::new()
        .fallback(pass)
        .with_state((home.addr, client, faults.clone()));
    let counted = faults.clone();
    tokio::spawn(async move {
        while let Ok((io, _)) = listener.accept().await {
            counted.connections.fetch_add(1, Relaxed);
            let proxy = proxy.clone();
            let service = service_fn(move |request| proxy.clone().oneshot(request));
            tokio::spawn(
                http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(io), service),
            );
        }
    });
    let add = json!({"action": "add", "location": "eu", "url": member.url(), "home_url": home_url});
    let code = root(&home).ok(action(add)).await["code"].clone();
    root(&member)
        .ok(action(json!({"action": "join", "code": code, "confirm": true})))
        .await;
    Linked { home, member, faults }
}

/// Creates a Durable Streams stream of 12 MiB in the home, and returns the member's URL for it.
async fn large_stream(home: &TestNode, member: &TestNode) -> (Caller, String) {
    let (api, client) = (
        root(home).new_basin(json!({})).await.on("large"),
        http_client::new(),
    );
    let url = |node: &TestNode| format!("{}/b/{}/v1/stream/large", node.url(), api.basin);
    for method in [Method::PUT].into_iter().chain(vec![Method::POST; 5]) {
        let request = client
            .request(method, url(home))
            .bearer_auth(ROOT)
            .header("content-type", "application/octet-stream");
        let response = request.body("x".repeat(2 << 20)).send().await.unwrap();
        response.error_for_status().unwrap();
    }
    (api.moved_to(member.addr), url(member))
}

#[tokio::test]
async fn a_catch_up_read_that_a_proxy_ends_early_fails() {
    let Linked { home, member, faults } = linked().await;
    let (_, url) = large_stream(&home, &member).await;
    let read = async |query| {
        let response = http_client::new()
            .get(format!("{url}{query}"))
            // As a client without a proxy, whose response has no length.
            .header("connection", "keep-alive")
            .bearer_auth(ROOT)
            .send()
            .await?;
        response.error_for_status()?.bytes().await
    };
    for query in ["", "?offset=-1&live=long-poll"] {
        faults.ends_early.store(false, Relaxed);
        assert!(read(query).await.unwrap() == vec![b'x'; 12 << 20], "{query}");
        faults.ends_early.store(true, Relaxed);
        assert!(read(query).await.is_err(), "{query}");
    }
}

#[tokio::test]
async fn a_proxys_answer_retires_a_connection_only_if_the_client_did_not_provoke_it() {
    let Linked { home, member, faults } = linked().await;
    let api = root(&home)
        .new_basin(json!({}))
        .await
        .new_stream(json!({}))
        .await
        .moved_to(member.addr);
    let _follower = api.over(Transport::Sse).follow("").await.unwrap();
    let new_connections = async |api: &Caller| {
        let before = faults.connections.load(Relaxed);
        for _ in 0..10 {
            api.refuses(Call::GetStream, "unavailable").await;
        }
        faults.connections.load(Relaxed) - before
    };
    // The probe's connection may be new too.
    assert!(new_connections(&api.on("provoking")).await <= 1);
    faults.is_misrouted.store(true, Relaxed);
    assert!(new_connections(&api).await >= 9);
}

#[tokio::test]
async fn a_lost_read_is_sent_again_but_no_append() {
    let Linked { home, member, faults } = linked().await;
    let api = root(&home)
        .new_basin(json!({}))
        .await
        .new_stream(json!({}))
        .await
        .moved_to(member.addr);
    faults.fails_once.store(true, Relaxed);
    api.append(crate::http::support::input(&["x"]))
        .await
        .refused("other");
    faults.fails_once.store(true, Relaxed);
    assert_eq!(api.tail().await.seq_num, 0);
    faults.fails_once.store(true, Relaxed);
    let polled = timeout(PATIENCE / 2, api.bodies("seq_num=0&wait=60")).await;
    assert!(polled.expect("the second long poll does not wait").is_empty());
}

/// Creates a queue with one job in the home, and returns a caller for it at the member.
async fn queue_with_job(Linked { home, member, .. }: &Linked) -> Caller {
    let api = root(home).new_basin(json!({})).await;
    let queue = json!({"stream": "q", "queue": {"prefix": "", "max_attempts": 1}});
    api.ok(Call::Http(Method::POST, "/v1/streams", queue)).await;
    api.new_stream(json!({})).await.write(&["x"]).await;
    api.on("q").moved_to(member.addr)
}

#[tokio::test]
async fn a_job_that_the_forwarder_cannot_pass_on_goes_back_without_an_attempt() {
    let linked = linked().await;
    let api = queue_with_job(&linked).await;
    linked.faults.breaks_jobs.store(true, Relaxed);
    api.refuses(Call::Claim, "hot_server").await;
    api.over(Transport::Grpc).refuses(Call::Claim, "hot_server").await;
    let page = api
        .ok(Call::Http(Method::GET, "/v1/streams/q/watched", Value::Null))
        .await;
    assert_eq!(
        (&page["counts"]["ready"], &page["streams"][0]["attempts"]),
        (&json!(1), &json!(0))
    );
    linked.faults.breaks_jobs.store(false, Relaxed);
    assert!(api.ok(Call::Claim).await["lease"].is_string());
}

#[tokio::test]
async fn a_resent_claim_never_denies_the_lease_of_its_first_attempt() {
    let linked = linked().await;
    linked.faults.refuses_later_claims.store(true, Relaxed);
    for transport in [Transport::Json, Transport::Grpc] {
        let api = queue_with_job(&linked).await.over(transport);
        api.refuses(Call::Claim, "hot_server").await;
        linked.faults.loses_claim.store(true, Relaxed);
        api.refuses(Call::Claim, "unavailable").await;
    }
}

#[tokio::test]
async fn a_forwarded_claim_never_denies_the_ack_that_it_has_committed() {
    let linked = linked().await;
    for is_grpc in [false, true] {
        let api = queue_with_job(&linked).await;
        if is_grpc {
            let policy = millrace_client::RetryPolicy {
                attempts_max: 1,
                ..Default::default()
            };
            let client = millrace_client::Client::builder().endpoints([linked.member.url()]);
            let client = client.access_token(ROOT).retry(policy).build().unwrap();
            let queue = client.basin(&api.basin).unwrap().queue("q").unwrap();
            let job = queue.claim(Default::default()).await.unwrap().unwrap();
            linked.faults.loses_claim.store(true, Relaxed);
            assert!(
                queue
                    .ack_and_claim(&job, Default::default())
                    .await
                    .unwrap_err()
                    .may_have_happened()
            );
        } else {
            let claim = |body| Call::Http(Method::POST, "/v1/streams/q/claim", body);
            let job = api.ok(claim(json!({}))).await;
            linked.faults.loses_claim.store(true, Relaxed);
            api.refuses(claim(json!({"ack": {"lease": job["lease"], "next": 1}})), "other")
                .await;
        }
    }

    let api = queue_with_job(&linked).await;
    api.new_stream(json!({})).await.write(&["y"]).await;
    let job = api
        .ok(Call::Http(Method::POST, "/v1/streams/q/claim", json!({})))
        .await;
    let page = async || {
        api.ok(Call::Http(Method::GET, "/v1/streams/q/watched", Value::Null))
            .await
    };
    eventually("the other is ready", async || {
        page().await["counts"]["ready"] == 1
    })
    .await;
    linked.faults.breaks_jobs.store(true, Relaxed);
    let claim = json!({"ack": {"lease": job["lease"], "next": 1}});
    api.ok(Call::Http(Method::POST, "/v1/streams/q/claim", claim))
        .await;
    assert_eq!(
        page().await["counts"],
        json!({"ready": 1, "leased": 0, "delayed": 0, "parked": 0})
    );
}

#[tokio::test]
async fn a_stopping_forwarder_passes_on_a_job_that_is_on_its_way() {
    // A slow machine may exceed the grace period.
    eventually("the job arrives", async || {
        let mut linked = linked().await;
        let api = queue_with_job(&linked).await;
        let stop = async {
            eventually("it is leased", async || linked.faults.has_job.load(Relaxed)).await;
            linked.member.begin_stop();
        };
        let claim = Call::Http(Method::POST, "/v1/streams/q/claim", json!({}));
        let (job, ()) = tokio::join!(api.ok(claim), stop);
        job["lease"].is_string()
    })
    .await;
}

#[tokio::test]
async fn a_revocation_ends_a_forwarded_append_without_saying_that_it_was_refused() {
    let Linked { home, member, faults } = linked().await;
    let api = root(&home)
        .new_basin(json!({"create_stream_on_append": true}))
        .await;
    let token = root(&member)
        .issue(json!({"id": "t", "scope": Scope::all()}))
        .await;
    let token = token.in_basin(&api.basin).on("unanswered");
    let revoke = async {
        eventually("it is applied", async || faults.has_withheld.load(Relaxed)).await;
        root(&member)
            .ok(Call::Http(Method::DELETE, "/v1/access-tokens/t", Value::Null))
            .await;
    };
    let (appended, ()) = tokio::join!(token.append(crate::http::support::input(&["x"])), revoke);
    appended.refused("other");
}

#[tokio::test]
async fn a_backlog_of_revocations_reaches_the_home_over_an_unreliable_link() {
    let Linked { home, member, faults } = linked().await;
    faults.refuses_every.store(1, Relaxed);
    let mut tokens = Vec::new();
    for id in 0..6 {
        let token = root(&member)
            .issue(json!({"id": format!("t{id}"), "scope": Scope::all()}))
            .await;
        token.ok(Call::ListLocations).await;
        tokens.push(token.moved_to(home.addr));
    }
    for id in 0..6 {
        let path = format!("/v1/access-tokens/t{id}?local=true").leak();
        root(&member)
            .ok(Call::Http(Method::DELETE, path, Value::Null))
            .await;
    }
    faults.refuses_every.store(3, Relaxed);
    for token in &tokens {
        wait_until_refused(token, "authn").await;
    }
}

#[tokio::test]
async fn a_stale_member_does_not_name_the_location_of_an_earlier_basin() {
    let Linked { home, member, faults } = linked().await;
    let (stale, current) = (root(&member), root(&member).moved_to(home.addr));
    let current = current.in_basin(&stale.basin);
    current.ok(create_in(&current, "us")).await;
    stale.ok(Call::GetBasin).await;
    faults.refuses_polls.store(true, Relaxed);
    let third = located("ap");
    crate::locations::join(&home, "ap", &third).await;
    current.ok(Call::DeleteBasin).await;
    eventually("the basin moves", async || {
        current.call(create_in(&current, "ap")).await.is_ok()
    })
    .await;
    let location = async || {
        let request = http_client::new()
            .post(format!("{}/v1/basins", member.url()))
            .bearer_auth(ROOT);
        let response = request
            .json(&json!({"basin": stale.basin, "location": "eu"}))
            .send()
            .await;
        response.unwrap().json::<Value>().await.unwrap()["location"].clone()
    };
    assert_eq!(location().await, Value::Null);
    faults.refuses_polls.store(false, Relaxed);
    eventually("it names the new location", async || location().await == "ap").await;
}

async fn metric(node: &TestNode, prefix: &str) -> usize {
    let (_, metrics) = http_get(node.addr, "/metrics", Some(ROOT)).await;
    let values = metrics.lines().filter(|it| it.starts_with(prefix));
    values
        .map(|it| it.rsplit(' ').next().unwrap().parse::<usize>().unwrap())
        .sum()
}

#[tokio::test]
async fn stalled_readers_past_their_share_are_cut_without_reading_again() {
    const READERS: usize = 260;
    for builder in [
        http_client::builder()
            .http2_prior_knowledge()
            .http2_initial_stream_window_size(1024),
        http_client::builder().http1_only(),
    ] {
        let (home, member, client) = (located("us"), located("eu"), builder.build().unwrap());
        crate::locations::join(&home, "eu", &member).await;
        let (api, _) = large_stream(&home, &member).await;
        // About one window. With more, the owner's memory fills first, and it waits as for direct readers.
        let url = format!("{}/v1/streams/large/records?tail_offset=2", member.url());
        let mut stalled = Vec::new();
        for _ in 0..READERS {
            let request = client.get(&url).bearer_auth(ROOT).header("s2-basin", &api.basin);
            let response = request.header("content-type", "s2s/proto").send().await;
            stalled.push(response.unwrap().error_for_status().unwrap());
        }
        // Twice, because the listener's deadline for stalled clients ends all sessions within a moment.
        let is_exact = async || {
            let cuts = metric(&member, "millrace_client_memory_refusals_total{").await;
            cuts > 0 && cuts + metric(&home, "millrace_sessions{").await == READERS
        };
        eventually("each cut ends a session of the owner", async || {
            is_exact().await && sleep(Duration::from_millis(300)).then(|()| is_exact()).await
        })
        .await;
    }
}

#[tokio::test]
async fn without_a_memory_limit_a_tokens_forwarded_followers_are_unlimited_and_it_can_still_append() {
    let (home, member) = (located("us"), located("eu"));
    crate::locations::join(&home, "eu", &member).await;
    let api = root(&member)
        .new_basin(json!({}))
        .await
        .new_stream(json!({}))
        .await;
    let greedy = api
        .issue(json!({"id": "greedy", "scope": Scope::all()}))
        .await
        .over(Transport::S2sHttp2);
    let greedy = greedy.with(|it| it.options.headers = vec![("x-padding", "x".repeat(12_000))]);
    let mut followers = Vec::new();
    // With their headers, they take more than a token's share of the memory for requests.
    while followers.len() < 3000 {
        let fresh = greedy.moved_to(member.addr);
        let opened = join_all((0..50).map(|_| fresh.follow(""))).await;
        followers.extend(opened.into_iter().map(Result::unwrap));
    }
    greedy.moved_to(member.addr).write(&["y"]).await;
    api.write(&["x"]).await;
}
