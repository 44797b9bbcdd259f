//! Standalone nodes that form one account. `permissions` sends every operation through the wrong one.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use millrace_api::access::Scope;
use millrace_server_base::env::{BoxedIo, Env};
use millrace_server_base::memory::Client;
use millrace_server_node::config::Settings;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use crate::cell::{http_get, is_forwarded};
use crate::http::access_tokens::{ROOT, node, require_tokens};
use crate::http::support::{TestNode, input};
use crate::transport::*;

pub fn root(node: &TestNode) -> Caller {
    Caller::at(node.addr).with_token(ROOT)
}

pub fn located(name: &str) -> TestNode {
    node(|it| (it.location, it.housekeeping_interval) = (Some(name.into()), Some(Duration::from_millis(200))))
}

pub fn located_in(dir: &Path, name: &str) -> TestNode {
    TestNode::start_in(dir, |it| {
        require_tokens(it);
        it.location = Some(name.into());
    })
}

pub fn action(body: Value) -> Call {
    Call::Http(Method::POST, "/v1/account", body)
}

/// The requests that preview and confirm the joining.
async fn invite(home: &TestNode, name: &str, member: &TestNode) -> [Call; 2] {
    let added = root(home)
        .ok(action(
            json!({"action": "add", "location": name, "url": member.url(), "home_url": home.url()}),
        ))
        .await;
    [false, true].map(|confirm| action(json!({"action": "join", "code": added["code"], "confirm": confirm})))
}

pub async fn join(home: &TestNode, name: &str, member: &TestNode) {
    let [_, confirm] = invite(home, name, member).await;
    root(member).ok(confirm).await;
}

/// With `eu` as the default location.
async fn pair() -> (TestNode, TestNode) {
    let (home, member) = (located("us"), located("eu"));
    join(&home, "eu", &member).await;
    root(&member).ok(Call::SetLocation("eu")).await;
    (home, member)
}

/// Asks a route that the node answers itself.
pub async fn wait_until_refused(api: &Caller, code: &str) {
    let probe = || Call::Http(Method::GET, "/v1/import", Value::Null);
    eventually(
        code,
        async || matches!(api.call(probe()).await, Err(Refusal::Code(actual, _)) if actual == code),
    )
    .await;
}

fn usage_of(path: &str) -> Call {
    let now = Env::system().now().as_secs();
    Call::Http(
        Method::GET,
        format!("{path}&start={}&end={}", now - 3600, now + 60).leak(),
        Value::Null,
    )
}

pub fn create_in(api: &Caller, location: &str) -> Call {
    Call::Http(
        Method::POST,
        "/v1/basins",
        json!({"basin": api.basin, "location": location, "config": {"create_stream_on_append": true}}),
    )
}

/// The names by kind of effect, of a request that must have changed nothing.
async fn preview(api: &Caller, call: Call) -> Value {
    let response = api.ok(call).await;
    assert_eq!(response["applied"], false);
    response["effects"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| (it["kind"].as_str().unwrap(), it["names"].clone()))
        .collect()
}

pub async fn listed(api: &Caller) -> Value {
    api.ok(Call::ListBasins(List::new(&api.basin, "", 0))).await["items"][0].clone()
}

#[tokio::test]
async fn large_encrypted_records_are_forwarded_in_every_transport() {
    let (home, member) = pair().await;
    let large = "x".repeat(600_000);
    root(&home)
        .through(ALL, async |api| {
            let api = api
                .new_basin(json!({"stream_cipher": "aegis-256"}))
                .await
                .new_stream(json!({}))
                .await
                .with(|it| it.options.key = Some([7; 32]));
            for _ in 0..3 {
                api.write(&[&large]).await;
            }
            let bodies = api.bodies("seq_num=0").await;
            assert!(bodies[0] == large && bodies == api.moved_to(member.addr).bodies("seq_num=0").await);
            assert_eq!(listed(&api).await["location"], "eu");
        })
        .await;
}

#[tokio::test]
async fn a_stopping_node_acknowledges_exactly_the_inputs_that_it_forwarded() {
    let (mut home, member) = pair().await;
    let (basin, mut sessions) = (root(&home).new_basin(json!({})).await, Vec::new());
    for transport in without_sdks(APPEND_SESSIONS) {
        let api = basin.new_stream(json!({})).await.over(transport);
        let follower = api.new_stream(json!({})).await.follow("").await.unwrap();
        sessions.push((api.append_session().await.unwrap(), follower, api));
    }
    for (session, ..) in &mut sessions {
        (0..50).for_each(|_| session.submit(input(&["x"])));
        session.ack().await;
    }
    home.begin_stop();
    for (mut session, mut follower, api) in sessions {
        let mut acknowledged = 1;
        while session
            .next()
            .await
            .expect("no clean end")
            .map_err(|it| it.refused("server_draining"))
            .is_ok()
        {
            acknowledged += 1;
        }
        assert_eq!(api.moved_to(member.addr).tail().await.seq_num, acknowledged);
        follower.failure().await.refused("server_draining");
    }
}

#[tokio::test]
async fn a_name_is_unique_until_its_basin_is_purged() {
    let (home, member) = pair().await;
    let api = root(&member);
    assert!(
        api.refuses(create_in(&api, "mars"), "invalid")
            .await
            .contains("eu, us")
    );
    api.ok(create_in(&api, "eu")).await;
    api.write(&["old"]).await;
    api.refuses(create_in(&api, "us"), "resource_already_exists")
        .await;
    api.refuses(
        Call::Http(Method::PUT, "/v1/basins/{basin}", json!({"location": "us"})),
        "invalid",
    )
    .await;
    let usage = api
        .moved_to(home.addr)
        .ok(usage_of("/v1/metrics?set=active-basins"))
        .await;
    assert_eq!(usage["values"][0]["label"]["values"], json!([api.basin]));
    api.ok(Call::DeleteBasin).await;
    let entry = listed(&api).await;
    assert!(entry.is_null() || entry["deleted_at"].is_string(), "{entry}");
    eventually("the basin is purged", async || {
        api.call(Call::GetBasin).await.is_err()
    })
    .await;
    api.ok(create_in(&api, "us")).await;
    api.write(&["new"]).await;
    assert_eq!(api.moved_to(home.addr).bodies("seq_num=0").await, ["new"]);
    eventually("the usage of both basins is reported", async || {
        let usage = api
            .ok(usage_of("/v1/metrics/{basin}?set=append-throughput"))
            .await;
        let points = usage["values"][0]["accumulation"]["values"].as_array().unwrap();
        points.iter().map(|it| it[1].as_u64().unwrap()).sum::<u64>() == 2 * 11
    })
    .await;
}

/// Sends a request on each route to a handler, and holds its body back until the basin is purged and `then` has run.
/// The node has routed it by then, as one whose metadata is behind would.
async fn refusals_after_purge(member: &TestNode, then: impl AsyncFnOnce(&Caller)) -> Vec<String> {
    let api = root(member).new_basin(json!({})).await;
    let change = || Call::ReconfigureBasin(json!({}));
    let append = |path| Call::Http(Method::POST, path, json!({"records": [{}]}));
    let requests = [
        (Transport::Json, change()),
        (Transport::Grpc, change()),
        (Transport::Json, append("/v1/streams/s/records")),
        (Transport::Json, append("/b/{basin}/v1/stream/s")),
    ];
    let gates = requests.each_ref().map(|_| Gate {
        follows_messages: true,
        ..Gate::default()
    });
    let refusals = requests
        .into_iter()
        .zip(&gates)
        .map(async |((transport, call), gate)| {
            let held = api
                .over(transport)
                .with(|it| it.options.gate = Some(gate.clone()));
            match held.call(call).await {
                Err(Refusal::Code(code, _)) => code,
                other => panic!("{other:?}"),
            }
        });
    let purge = async {
        join_all(gates.iter().map(|it| it.reached.cancelled())).await;
        api.ok(Call::DeleteBasin).await;
        eventually("the basin is purged", async || listed(&api).await.is_null()).await;
        then(&api).await;
        gates.iter().for_each(|it| it.opened.cancel());
    };
    tokio::join!(join_all(refusals), purge).0
}

#[tokio::test]
async fn a_basin_that_was_here_is_denied_only_if_the_home_confirms_it() {
    let (home, member) = pair().await;
    let gone = refusals_after_purge(&member, async |_| {}).await;
    assert_eq!(gone, ["basin_not_found"; 4]);
    let moved = refusals_after_purge(&member, async |api| drop(api.ok(create_in(api, "us")).await)).await;
    assert_eq!(moved, ["hot_server"; 4]);
    let unknown = refusals_after_purge(&member, async |_| drop(home.stop().await)).await;
    assert_eq!(unknown, ["hot_server"; 4]);
}

#[tokio::test]
async fn joining_and_leaving_show_their_losses_first_and_keep_the_data() {
    let (home, member) = (located("us"), located("eu"));
    let (kept, clash) = (root(&member), root(&member).new_basin(json!({})).await);
    kept.ok(create_in(&kept, "eu")).await;
    let own = kept.issue(json!({"id": "own", "scope": Scope::all()})).await;
    clash.moved_to(home.addr).ok(Call::CreateBasin(json!({}))).await;
    let [ask, confirm] = invite(&home, "eu", &member).await;
    assert!(
        kept.refuses(confirm.clone(), "invalid")
            .await
            .contains(&clash.basin)
    );
    clash.ok(Call::DeleteBasin).await;
    eventually("the basin is purged", async || listed(&clash).await.is_null()).await;
    assert_eq!(preview(&kept, ask).await, json!({"tokens_lost": ["own"]}));
    own.write(&["x"]).await;
    own.ok(confirm.clone()).await;
    wait_until_refused(&own, "authn").await;
    assert!(
        kept.ok(confirm.clone()).await["warnings"][0]
            .as_str()
            .unwrap()
            .contains("already")
    );
    let impostor = located("eu");
    assert!(
        root(&impostor)
            .refuses(confirm, "unavailable")
            .await
            .contains("used or expired")
    );
    assert_eq!(kept.moved_to(home.addr).bodies("seq_num=0").await, ["x"]);

    let mistyped =
        json!({"action": "add", "location": "ap", "url": "http://localhost:1", "home_url": member.url()});
    assert!(
        root(&home)
            .refuses(action(mistyped), "invalid")
            .await
            .contains("does not lead to this cluster")
    );

    let [_, confirm] = invite(&home, "eu", &impostor).await;
    assert!(
        root(&impostor)
            .refuses(confirm, "invalid")
            .await
            .contains("another cluster is running")
    );

    let effects = preview(&kept, action(json!({"action": "leave"}))).await;
    assert_eq!(
        (&effects["tokens_lost"], &effects["names_freed"]),
        (&json!(["root"]), &json!([kept.basin]))
    );
    assert_eq!(effects["usage_lost"], json!(["eu"]));
    kept.ok(action(json!({"action": "leave", "confirm": true}))).await;
    kept.refuses(Call::GetBasin, "authn").await;
    kept.moved_to(home.addr)
        .refuses(Call::GetBasin, "basin_not_found")
        .await;
}

#[tokio::test]
async fn a_member_outlives_its_home_and_replaces_it() {
    let dir = tempfile::tempdir().unwrap();
    let (home, member, third) = (located_in(dir.path(), "us"), located("eu"), located("ap"));
    join(&home, "ap", &third).await;
    join(&home, "eu", &member).await;
    let (near, far, fresh) = (root(&member), root(&member), root(&member));
    for (api, location) in [(&near, "eu"), (&far, "us")] {
        api.ok(create_in(api, location)).await;
    }
    far.write(&["far"]).await;
    let leaked = near.issue(json!({"id": "leaked", "scope": Scope::all()})).await;
    leaked.write(&["x"]).await;
    leaked.moved_to(third.addr).write(&["x"]).await;
    let promote = || action(json!({"action": "promote", "confirm": true}));
    near.refuses(promote(), "invalid").await;

    drop(home);
    near.moved_to(third.addr).write(&["x"]).await;
    near.refuses(Call::ListLocations, "unavailable").await;
    far.append(input(&["x"])).await.refused("hot_server");
    let revoked = near
        .ok(Call::Http(
            Method::DELETE,
            "/v1/access-tokens/leaked?local=true",
            Value::Null,
        ))
        .await;
    assert_eq!(revoked["pending"], true);
    leaked.call(Call::GetBasin).await.unwrap_err();

    near.ok(promote()).await;
    // The third cluster has not heard of the revocation.
    let change = Call::Http(
        Method::PUT,
        "/v1/basins/{basin}",
        json!({"config": {"create_stream_on_read": true}}),
    );
    leaked.moved_to(third.addr).refuses(change, "authn").await;
    assert!(
        fresh
            .refuses(create_in(&fresh, "eu"), "unavailable")
            .await
            .contains("location ap")
    );
    join(&member, "ap", &third).await;
    fresh.ok(create_in(&fresh, "ap")).await;

    let former = located_in(dir.path(), "us");
    far.moved_to(former.addr).refuses_records("unavailable").await;
    join(&member, "us", &former).await;
    assert_eq!(far.bodies("seq_num=0").await, ["far"]);
    for node in [&former, &member, &third] {
        wait_until_refused(&leaked.moved_to(node.addr), "authn").await;
    }
}

#[tokio::test]
async fn a_diverged_member_passes_on_every_revocation() {
    let dir = tempfile::tempdir().unwrap();
    let (current, backup) = (dir.path().join("current"), dir.path().join("backup"));
    let (home, member) = (located_in(&current, "us"), located("eu"));
    join(&home, "eu", &member).await;
    let (addr, issuer) = (home.addr, root(&home));
    let issue = async |id| {
        issuer
            .moved_to(addr)
            .issue(json!({"id": id, "scope": Scope::all()}))
            .await
    };
    let leaked = [("first", issue("first").await), ("second", issue("second").await)];
    let restart = |dir| {
        TestNode::start_in(dir, |it| {
            require_tokens(it);
            (it.location, it.http_addr) = (Some("us".into()), Some(addr));
        })
    };
    drop(home);
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([&current, &backup])
        .status();
    assert!(copied.unwrap().success());
    let home = restart(&current);
    for id in ["lost-1", "lost-2", "lost-3"] {
        issue(id)
            .await
            .moved_to(member.addr)
            .ok(Call::ListLocations)
            .await;
    }
    drop(home);
    let _home = restart(&backup);
    eventually("the member notices", async || {
        let account = root(&member)
            .ok(Call::Http(Method::GET, "/v1/account", Value::Null))
            .await;
        account.to_string().contains("lost changes")
    })
    .await;
    for (id, token) in leaked {
        let path = format!("/v1/access-tokens/{id}?local=true").leak();
        root(&member)
            .ok(Call::Http(Method::DELETE, path, Value::Null))
            .await;
        wait_until_refused(&token.moved_to(addr), "authn").await;
    }
}

#[tokio::test]
async fn a_member_stops_serving_after_the_grace_period() {
    tokio::join!(outlast_grace(require_tokens), outlast_grace(|_| {}));
}

async fn outlast_grace(auth: fn(&mut Settings)) {
    let start = |name: &str| {
        TestNode::start(|it| {
            auth(it);
            (it.location, it.home_grace) = (Some(name.into()), Some(Duration::from_secs(10)));
        })
    };
    let (home, member) = (start("us"), start("eu"));
    join(&home, "eu", &member).await;
    let api = root(&member).over(Transport::S2sHttp2);
    api.ok(create_in(&api, "eu")).await;
    api.write(&["x"]).await;
    let mut follower = api.follow("").await.unwrap();
    drop(home);
    assert!(
        follower
            .failure()
            .await
            .refused("unavailable")
            .contains("home-grace")
    );
    eventually("it is not ready", async || {
        http_get(member.addr, "/readyz", None)
            .await
            .1
            .starts_with("not ready")
    })
    .await;
    // The SDKs' transports also check that it is marked as in doubt.
    for transport in [api.transport, Transport::Client, Transport::S2Sdk] {
        api.over(transport).refuses_records("unavailable").await;
    }
}

#[tokio::test]
async fn a_member_starts_without_its_home_and_creates_its_new_basins_later() {
    let dir = tempfile::tempdir().unwrap();
    let (home, member) = (located("us"), located_in(&dir.path().join("eu"), "eu"));
    join(&home, "eu", &member).await;
    drop((home, member));
    let init = dir.path().join("init.toml");
    std::fs::write(
        &init,
        "[[basins]]\nname = 'declared-basin'\nstreams = [{ name = 's' }]",
    )
    .unwrap();
    // The account requires tokens although this node's settings no longer do.
    let member = TestNode::start_in(&dir.path().join("eu"), |it| {
        it.location = Some("eu".into());
        (it.init_file, it.audit) = (Some(init), "new-audit".parse().ok());
    });
    Caller::at(member.addr)
        .refuses(Call::ListLocations, "authn")
        .await;
    root(&member)
        .ok(action(json!({"action": "promote", "confirm": true})))
        .await;
    for (basin, stream) in [("declared-basin", "s"), ("new-audit", "events")] {
        let api = root(&member).in_basin(basin).on(stream);
        eventually(basin, async || api.call(Call::GetStream).await.is_ok()).await;
    }
}

fn frame(kind: u8, flags: u8, stream: &[u8], payload: &[u8]) -> Vec<u8> {
    [
        &(payload.len() as u32).to_be_bytes()[1..],
        &[kind, flags],
        stream,
        payload,
    ]
    .concat()
}

/// A short header in HPACK.
fn field(name: &str, value: &str) -> Vec<u8> {
    [
        &[0, name.len() as u8],
        name.as_bytes(),
        &[value.len() as u8],
        value.as_bytes(),
    ]
    .concat()
}

/// Puts an HTTP/2 proxy without a backend in place of the home. `answer` gets the ID of a request's stream. Returns a
/// caller for a stream of the home, and the count of the proxy's requests.
async fn without_backend(answer: fn(&[u8]) -> Vec<u8>) -> (TestNode, Caller, Arc<AtomicUsize>) {
    let (home, member) = (located("us"), located("eu"));
    join(&home, "eu", &member).await;
    let (api, addr) = (
        root(&member)
            .new_basin(json!({}))
            .await
            .new_stream(json!({}))
            .await,
        home.addr,
    );
    drop(home);
    let (listener, requests) = (
        Env::system().network.listen(addr).await.unwrap(),
        Arc::new(AtomicUsize::new(0)),
    );
    let counted = requests.clone();
    let serve = async move |mut io: BoxedIo| -> std::io::Result<()> {
        io.read_exact(&mut [0; 24]).await?;
        io.write_all(&frame(4, 0, &[0; 4], &[])).await?;
        loop {
            let mut head = [0; 9];
            io.read_exact(&mut head).await?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            io.read_exact(&mut payload).await?;
            let reply = match (head[3], head[4]) {
                (4, 0) => frame(4, 1, &[0; 4], &[]),
                (6, 0) => frame(6, 1, &[0; 4], &payload),
                (1, _) => {
                    counted.fetch_add(1, Ordering::Relaxed);
                    answer(&head[5..])
                }
                _ => continue,
            };
            io.write_all(&reply).await?;
        }
    };
    tokio::spawn(async move {
        while let Ok((io, _)) = listener.accept().await {
            let serve = serve.clone();
            tokio::spawn(async move { serve(io).await });
        }
    });
    (member, api, requests)
}

#[tokio::test]
async fn a_proxys_answer_is_not_taken_for_the_clusters() {
    let (_member, api, _) = without_backend(|stream| frame(1, 5, stream, b"\x08\x03404")).await;
    api.append(input(&["x"])).await.refused("other");
    assert!(
        api.refused_read("seq_num=0")
            .await
            .refused("unavailable")
            .contains("404")
    );
    let (_member, api, _) = without_backend(|stream| frame(1, 5, stream, b"\x08\x03502")).await;
    api.refuses(Call::ListLocations, "unavailable").await;
    eventually("appends are refused without being sent", async || {
        let Err(Refusal::Code(code, _)) = api.over(Transport::Grpc).append(input(&["x"])).await else {
            panic!("no error code")
        };
        assert!(code == "other" || code == "hot_server", "{code}");
        code == "hot_server"
    })
    .await;
}

#[tokio::test]
async fn a_session_that_a_proxy_ends_for_its_killed_node_fails() {
    let (_member, api, _) = without_backend(|stream| {
        let head = [
            vec![0x88],
            field("millrace-answer", "1"),
            field("millrace-end-mark", "private, no-store, no-cache, no-transform"),
            field("content-type", "s2s/proto"),
        ];
        [frame(1, 4, stream, &head.concat()), frame(0, 1, stream, &[])].concat()
    })
    .await;
    let mut follower = api.over(Transport::S2sHttp2).follow("count=5").await.unwrap();
    assert!(
        follower
            .failure()
            .await
            .refused("unavailable")
            .contains("ended early")
    );
}

#[tokio::test]
async fn only_a_goaway_that_excludes_an_append_says_that_it_was_not_applied() {
    let (_member, api, _) = without_backend(|_| frame(7, 0, &[0; 4], &[0; 8])).await;
    assert!(
        api.append(input(&["x"]))
            .await
            .refused("hot_server")
            .contains("closing the connection")
    );
    let (_member, api, _) = without_backend(|stream| frame(3, 0, stream, &7_u32.to_be_bytes())).await;
    eventually(
        "an append is sent",
        async || matches!(api.append(input(&["x"])).await, Err(Refusal::Code(code, _)) if code == "other"),
    )
    .await;
}

#[tokio::test]
async fn an_append_is_sent_again_only_if_a_goaway_excludes_it() {
    // The end of a record, also in base64.
    const MARKS: [&[u8]; 2] = [b"zzzzzzzz", b"enp6enp6"];
    let (home, member) = (located("us"), located("eu"));
    let listener = Env::system()
        .network
        .listen(([127, 0, 0, 1], 0).into())
        .await
        .unwrap();
    let (home_url, home_addr) = (
        format!("http://{}", listener.local_addr().unwrap()),
        home.addr.to_string(),
    );
    // The proxy sends this instead of passing the next mark on, and closes the connection.
    let last_words = Arc::new(Mutex::new(None::<Vec<u8>>));
    let shared = last_words.clone();
    let relay = async move |mut client: BoxedIo| -> std::io::Result<()> {
        let mut server = Env::system().network.connect(&home_addr).await?;
        let (mut up, mut down) = (vec![0; 1 << 20], vec![0; 1 << 16]);
        loop {
            tokio::select! {
                Ok(len @ 1..) = client.read(&mut up) => {
                    let has_mark = up[..len].windows(8).any(|it| MARKS.contains(&it));
                    let words = shared.lock().unwrap().take_if(|_| has_mark);
                    if let Some(words) = words {
                        client.write_all(&words).await?;
                        client.shutdown().await?;
                        return tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop);
                    }
                    server.write_all(&up[..len]).await?;
                }
                Ok(len @ 1..) = server.read(&mut down) => client.write_all(&down[..len]).await?,
                else => return Ok(()),
            }
        }
    };
    tokio::spawn(async move {
        while let Ok((io, _)) = listener.accept().await {
            let relay = relay.clone();
            tokio::spawn(async move { relay(io).await });
        }
    });
    let add = json!({"action": "add", "location": "eu", "url": member.url(), "home_url": home_url});
    let code = root(&home).ok(action(add)).await["code"].clone();
    let join = json!({"action": "join", "code": code, "confirm": true});
    root(&member).ok(action(join)).await;
    let basin = root(&member).new_basin(json!({})).await;
    for (api, len) in [
        (basin.clone(), 1),
        (basin.clone(), 300_000),
        (basin.over(Transport::Grpc), 300_000),
    ] {
        let (api, body) = (api.new_stream(json!({})).await, "x".repeat(len) + &"z".repeat(30));
        *last_words.lock().unwrap() = Some(frame(7, 0, &[0; 4], &[0; 8]));
        api.write(&[&body]).await;
        // A GOAWAY with an error code, a closed connection and REFUSED_STREAM prove nothing.
        for words in [
            frame(7, 0, &[0; 4], &[0, 0, 0, 0, 0, 0, 0, 2]),
            Vec::new(),
            frame(3, 0, &[0, 0, 0, 1], &[0, 0, 0, 7]),
        ] {
            assert!(last_words.lock().unwrap().replace(words).is_none());
            api.append(input(&[&body])).await.refused("other");
        }
        assert!(api.bodies("seq_num=0").await == [body]);
    }
    // Without spare memory, no copy of a long body is kept, and a retry would have a gap.
    let requests = member.memory().requests;
    let _held = requests.of(Client::Local).lease_now(requests.size() / 2).unwrap();
    let (api, body) = (
        basin.new_stream(json!({})).await,
        "x".repeat(300_000) + &"z".repeat(30),
    );
    *last_words.lock().unwrap() = Some(frame(7, 0, &[0; 4], &[0; 8]));
    let refusal = api.append(input(&[&body])).await.refused("hot_server");
    assert!(refusal.contains("closing the connection"), "{refusal}");
    api.write(&[&body]).await;
    assert!(api.bodies("seq_num=0").await == [body]);
}

#[tokio::test]
async fn an_append_that_an_overloaded_cluster_refuses_was_not_applied() {
    let (_member, api, _) = without_backend(|stream| {
        let head = [
            field(":status", "503"),
            field("millrace-answer", "1"),
            field("millrace-overloaded", "true"),
        ];
        frame(1, 5, stream, &head.concat())
    })
    .await;
    assert!(
        api.append(input(&["x"]))
            .await
            .refused("hot_server")
            .contains("is busy")
    );
}

#[tokio::test]
async fn unknown_tokens_share_their_calls_to_the_home() {
    let (_member, api, requests) = without_backend(|stream| frame(1, 5, stream, b"\x08\x03502")).await;
    let (before, began) = (requests.load(Ordering::Relaxed), Instant::now());
    let strangers = Vec::from_iter((0..200).map(|number| api.with_token(&format!("unknown-{number}"))));
    join_all(
        strangers
            .iter()
            .map(|it| it.refuses(Call::GetBasin, "unavailable")),
    )
    .await;
    let calls = requests.load(Ordering::Relaxed) - before;
    // One in 20 ms, and the mirror's.
    assert!(calls as u128 <= 5 + began.elapsed().as_millis() / 15, "{calls}");
}

#[tokio::test]
async fn a_revocation_ends_a_forwarded_claim_that_waits_for_its_body() {
    let (home, _member) = pair().await;
    let (api, gate) = (root(&home).new_basin(json!({})).await, Gate::default());
    let leaked = api.issue(json!({"id": "leaked", "scope": Scope::all()})).await;
    let leaked = leaked.with(|it| it.options.gate = Some(gate.clone()));
    let revoke = async {
        gate.reached.cancelled().await;
        api.ok(Call::RevokeToken("leaked".into())).await;
    };
    tokio::join!(leaked.refuses(Call::Claim, "authn"), revoke);
}

#[tokio::test]
async fn a_join_code_ends_with_the_token_that_asked_for_it() {
    let (home, member) = (located("us"), located("eu"));
    let leaked = root(&home)
        .issue(json!({"id": "leaked", "scope": Scope::all()}))
        .await;
    let add = json!({"action": "add", "location": "eu", "url": member.url(), "home_url": home.url()});
    let code = leaked.ok(action(add)).await["code"].clone();
    root(&home)
        .ok(Call::Http(
            Method::DELETE,
            "/v1/access-tokens/leaked",
            Value::Null,
        ))
        .await;
    let join = action(json!({"action": "join", "code": code, "confirm": true}));
    assert!(
        root(&member)
            .refuses(join, "unavailable")
            .await
            .contains("revoked")
    );
}

#[tokio::test]
async fn a_node_that_cannot_check_the_accounts_tokens_ends_sessions_from_before_it_joined() {
    let dir = tempfile::tempdir().unwrap();
    let home = TestNode::start_in(dir.path(), |it| it.location = Some("us".into()));
    let member = TestNode::start(|it| it.location = Some("eu".into()));
    let api = root(&member).over(Transport::S2sHttp2);
    api.ok(create_in(&api, "eu")).await;
    api.write(&["x"]).await;
    let mut follower = api.follow("").await.unwrap();
    join(&home, "eu", &member).await;
    let addr = home.addr;
    drop(home);
    let _home = TestNode::start_in(dir.path(), |it| {
        require_tokens(it);
        (it.location, it.http_addr) = (Some("us".into()), Some(addr));
    });
    assert!(
        follower
            .failure()
            .await
            .refused("unavailable")
            .contains("auth = tokens")
    );
    eventually("it is not ready", async || {
        http_get(member.addr, "/readyz", None)
            .await
            .1
            .contains("account_lost")
    })
    .await;
}

#[tokio::test]
async fn a_client_cannot_pose_as_a_cluster() {
    let (_home, member) = pair().await;
    root(&member)
        .through(&[Transport::Json, Transport::Grpc], async |api| {
            let headers = vec![
                ("millrace-account-key", "A".repeat(43)),
                ("millrace-forwarded", r#"{"is_http_10":false}"#.into()),
            ];
            api.with(|it| it.options.headers = headers)
                .refuses_records("hot_server")
                .await;
        })
        .await;
}

#[tokio::test]
async fn the_test_switch_decides_whether_requests_are_forwarded() {
    let node = TestNode::start(|_| {});
    let api = Caller::at(node.addr).new_basin(json!({})).await;
    api.new_stream(json!({})).await.write(&["x"]).await;
    let (_, metrics) = http_get(node.addr, "/metrics", None).await;
    let mut lines = metrics.lines();
    let has_forwarded =
        lines.any(|it| it.starts_with("millrace_location_requests_total{") && !it.ends_with(" 0"));
    assert_eq!(has_forwarded, is_forwarded());
}
