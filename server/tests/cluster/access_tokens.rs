//! Access tokens on every node of a cluster: known at once, worth nothing a moment after they were revoked.

use std::sync::LazyLock;
use std::time::Duration;

use millrace_server_node::config::{AuthMode, Settings};
use millrace_testkit::http_client;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::cell::{Cell, PATIENCE, eventually, stream};

pub const ROOT: &str = "the-root-token-of-the-tests-of-clusters";
const GRACE: Duration = Duration::from_secs(3);

pub fn tokens(settings: Settings) -> Settings {
    static FILE: LazyLock<tempfile::NamedTempFile> = LazyLock::new(|| {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), ROOT).expect("it is written");
        file
    });
    Settings {
        auth: Some(AuthMode::Tokens),
        root_token_file: Some(FILE.path().to_owned()),
        auth_grace: Some(GRACE),
        ..settings
    }
}

fn request(cell: &Cell, node: usize, method: Method, path: &str, token: &str) -> RequestBuilder {
    let url = format!("http://{}/v1{path}", cell.http(node));
    let request = http_client::new().request(method, url).bearer_auth(token);
    request.header("s2-basin", cell.basin.as_str())
}

async fn issue(cell: &Cell, node: usize, id: &str) -> String {
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["read", "list-basins"]});
    let asked =
        request(cell, node, Method::POST, "/access-tokens", ROOT).json(&json!({"id": id, "scope": scope}));
    let issued: Value = asked
        .send()
        .await
        .unwrap()
        .error_for_status()
        .unwrap()
        .json()
        .await
        .unwrap();
    issued["access_token"].as_str().unwrap().to_owned()
}

async fn status(cell: &Cell, node: usize, token: &str) -> u16 {
    let answer = request(cell, node, Method::GET, "/basins", token).send().await;
    answer.unwrap().status().as_u16()
}

/// A session that follows a stream.
async fn follow(cell: &Cell, node: usize, token: &str) -> Response {
    let session = request(
        cell,
        node,
        Method::GET,
        "/streams/s/records?seq_num=0&clamp=true",
        token,
    );
    let session = session
        .header("accept", "text/event-stream")
        .send()
        .await
        .unwrap();
    session.error_for_status().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_known_everywhere_at_once_and_ends_everywhere_when_revoked() {
    let cell = Cell::start_with(tokens).await;
    cell.create(0, &stream("s")).await;
    for round in 0..3 {
        let id = format!("t{round}");
        let token = issue(&cell, round, &id).await;
        let mut sessions = Vec::new();
        for node in 0..3 {
            assert_eq!(status(&cell, node, &token).await, 200, "node {node} knows it");
            let session = follow(&cell, node, &token).await;
            sessions.push(tokio::spawn(async move { session.text().await.unwrap() }));
        }
        let revoke = request(
            &cell,
            round,
            Method::DELETE,
            &format!("/access-tokens/{id}"),
            ROOT,
        );
        assert_eq!(revoke.send().await.unwrap().status(), 204);
        assert_eq!(
            status(&cell, round, &token).await,
            401,
            "at once on the node that was asked"
        );
        for (node, session) in sessions.into_iter().enumerate() {
            let events = timeout(PATIENCE, session).await.expect("it ends").unwrap();
            assert!(events.contains("\"authn\""), "{events}");
            assert_eq!(status(&cell, node, &token).await, 401);
        }
    }
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_link_needs_no_metadata_write_and_works_on_every_node_until_revoked() {
    let cell = Cell::start_with(|settings| Settings {
        auth_grace: Some(PATIENCE),
        ..tokens(settings)
    })
    .await;
    cell.create(0, &stream("s")).await;
    let token = issue(&cell, 0, "web").await;
    assert_eq!(status(&cell, 0, &token).await, 200);
    let make = async |token: &str| {
        let made = request(&cell, 0, Method::POST, "/streams/s/read-links", token)
            .send()
            .await;
        let made: Value = made.unwrap().error_for_status().unwrap().json().await.unwrap();
        made["path"].as_str().unwrap().to_owned()
    };
    let path = make(&token).await;
    let open = async |node| {
        let request = http_client::new().get(format!("http://{}{path}", cell.http(node)));
        request
            .header("accept", "text/event-stream")
            .send()
            .await
            .unwrap()
    };
    let sessions = [open(0).await, open(1).await, open(2).await];
    let revoke = request(&cell, 1, Method::DELETE, "/access-tokens/web", ROOT);
    assert_eq!(revoke.send().await.unwrap().status(), 204);
    for (node, session) in sessions.into_iter().enumerate() {
        assert_eq!(session.status(), 200);
        let events = timeout(PATIENCE, session.text()).await.expect("it ends").unwrap();
        assert!(events.contains("\"authn\""), "{events}");
        assert_eq!(open(node).await.status(), 401);
    }
    // A node that is cut off cannot write metadata.
    cell.wire.isolate(0);
    make(ROOT).await;
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_cut_off_goes_on_with_what_it_knows_for_a_while() {
    let cell = Cell::start_with(tokens).await;
    cell.create(0, &stream("s")).await;
    let token = issue(&cell, 0, "t").await;
    // `GET /streams/s` asks the leader, and so does a list: this one needs nobody.
    let probe = async || {
        let answer = request(&cell, 2, Method::DELETE, "/basins/not-there", &token)
            .send()
            .await
            .unwrap();
        answer.status().as_u16()
    };
    assert_eq!(probe().await, 403, "it is known, and may not do that");
    let session = follow(&cell, 2, &token).await;
    cell.wire.isolate(2);
    let cut = Instant::now();
    assert_eq!(probe().await, 403);
    assert_eq!(status(&cell, 2, "made-up").await, 503, "it may be new");
    let events = timeout(PATIENCE, session.text()).await.expect("it ends").unwrap();
    assert!(events.contains("\"unavailable\""), "{events}");
    assert!(cut.elapsed() > GRACE / 2, "{:?}", cut.elapsed());
    assert_eq!(probe().await, 503);
    assert_eq!(status(&cell, 2, "made-up").await, 503, "who knows");
    assert_eq!(status(&cell, 0, &token).await, 200, "the others go on");
    cell.wire.heal();
    eventually("the token is known again", async || probe().await == 403).await;
    cell.stop_all().await;
}
