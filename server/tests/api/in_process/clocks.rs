//! The wall clock of a node that is alone is set while it runs.

use std::time::Duration;

use millrace_api::access::{Expiry, Scope};
use millrace_api::json::Rfc3339;
use millrace_api::name::AccessTokenId;
use millrace_metadata::command::IssueToken;
use millrace_metadata::query::{AccessTokenRecord, Holder};
use millrace_server_node::config::AuthMode;
use millrace_server_service::auth::{NewToken, Secret};
use tokio::time::sleep;

use crate::cell::{Running, Wire, World, env, http_get, internal, stream};
use crate::in_process::segments::{hasty, settled};

/// More than records are kept by default.
const WRONG_MS: i64 = 30 * 24 * 3600 * 1000;
/// Several looks for records that are too old.
const ROUNDS: Duration = Duration::from_secs(2);

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_by_weeks_lets_go_of_nothing() {
    let machine = World::new(0, Wire::default());
    let env = machine.env(env().stores);
    let dir = tempfile::tempdir().unwrap();
    let name = stream("kept");
    let node = Running::start_in(dir.path(), env, hasty).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"kept"]).await.unwrap();
    settled(dir.path()).await;
    for (appended, wrong_ms) in [(2, -WRONG_MS), (3, WRONG_MS)] {
        machine.set_clock(wrong_ms);
        node.append(&name, &[b"kept, too"]).await.unwrap();
        settled(dir.path()).await;
        sleep(ROUNDS).await;
        assert_eq!(node.read_all(&name).await.len(), appended, "{wrong_ms}");
        machine.set_clock(0);
        sleep(ROUNDS).await;
        assert_eq!(
            node.read_all(&name).await.len(),
            appended,
            "{wrong_ms}, and right again"
        );
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn records_from_before_a_late_clock_was_set_outlive_a_restart() {
    let machine = World::new(0, Wire::default());
    let env = machine.env(env().stores);
    let dir = tempfile::tempdir().unwrap();
    let name = stream("young");
    // Its clock stood still while it was off.
    machine.set_clock(-WRONG_MS);
    let node = Running::start_in(dir.path(), env.clone(), hasty).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"young"]).await.unwrap();
    settled(dir.path()).await;
    machine.set_clock(0);
    node.stop().await;
    let node = Running::start_in(dir.path(), env, hasty).await;
    sleep(ROUNDS).await;
    assert_eq!(node.read_all(&name).await.len(), 1);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn issuing_a_token_while_the_clock_is_ahead_deletes_no_other() {
    let machine = World::new(0, Wire::default());
    let node = Running::in_memory(machine.env(env().stores), |_| ()).await;
    let in_an_hour = serde_json::json!(Rfc3339(env().now_ms() + 3_600_000));
    for (id, expires_at) in [("kept", in_an_hour.as_str()), ("other", None)] {
        let token = NewToken {
            id: AccessTokenId::new(id).unwrap(),
            scope: Scope::default(),
            auto_prefix: false,
            stream_prefix: String::new(),
            expires_at: expires_at.map(|at| Expiry::parse(at).unwrap()),
            issuers: Vec::new(),
        };
        node.frontend.issue_token(internal(), token).await.unwrap();
        machine.set_clock(WRONG_MS);
    }
    let id = AccessTokenId::new("kept").unwrap();
    assert!(
        node.meta
            .state()
            .at_once(|state| state.access_token(&id))
            .unwrap()
            .is_some()
    );
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_step_of_the_clock_is_saved_without_a_stop_or_a_round_of_retention() {
    let machine = World::new(0, Wire::default());
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start_in(dir.path(), machine.env(env().stores), |settings| {
        settings.housekeeping_interval = Some(Duration::from_secs(3600));
    })
    .await;
    machine.set_clock(WRONG_MS);
    sleep(ROUNDS).await;
    let saved = std::fs::read_to_string(dir.path().join("clock")).unwrap();
    assert!(saved.contains("leap"), "{saved}");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_start_with_the_clock_ahead_deletes_no_records_before_it_is_corrected() {
    let machine = World::new(0, Wire::default());
    let env = machine.env(env().stores);
    let (dir, name) = (tempfile::tempdir().unwrap(), stream("young"));
    let node = Running::start_in(dir.path(), env.clone(), hasty).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"young"]).await.unwrap();
    settled(dir.path()).await;
    node.stop().await;
    machine.set_clock(WRONG_MS);
    let node = Running::start_in(dir.path(), env, hasty).await;
    sleep(ROUNDS).await;
    assert_eq!(node.read_all(&name).await.len(), 1);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_start_with_the_clock_ahead_forgets_only_a_token_whose_id_is_reused_and_dates_no_reading() {
    let machine = World::new(0, Wire::default());
    let (env, dir) = (machine.env(env().stores), tempfile::tempdir().unwrap());
    let started_ms = env.now_ms();
    let issue = async |node: &Running, id: &str, hours: Option<u64>| {
        let expires_at = hours.map(|hours| serde_json::json!(Rfc3339(started_ms + hours * 3_600_000)));
        let token = NewToken {
            id: AccessTokenId::new(id).unwrap(),
            scope: Scope::default(),
            auto_prefix: false,
            stream_prefix: String::new(),
            expires_at: expires_at.map(|at| Expiry::parse(at.as_str().unwrap()).unwrap()),
            issuers: Vec::new(),
        };
        node.frontend.issue_token(internal(), token).await.unwrap();
    };
    let node = Running::start_in(dir.path(), env.clone(), hasty).await;
    issue(&node, "reused", Some(2)).await;
    issue(&node, "kept", Some(3)).await;
    node.create(&stream("s")).await.unwrap();
    node.stop().await;

    machine.set_clock(WRONG_MS);
    let node = Running::start_in(dir.path(), env, hasty).await;
    issue(&node, "other", None).await;
    issue(&node, "reused", None).await;
    node.append(&stream("s"), &[b"x"]).await.unwrap();
    sleep(Duration::from_secs(180)).await;
    let (state, kept) = (node.meta.state(), AccessTokenId::new("kept").unwrap());
    assert!(state.at_once(|view| view.access_token(&kept)).unwrap().is_some());
    assert_eq!(node.flushed_records(&stream("s")), 1);
    let readings = state.stored(&Holder::Basin(node.basin.clone())).unwrap();
    assert!(readings.latest().is_none_or(|it| it.bytes == 0));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_token_of_an_earlier_release_is_reported_as_expired_while_it_is_stored() {
    // Unlike today's secrets, it does not contain its expiry.
    const SECRET: &str = "a-secret-that-an-earlier-release-has-issued";
    let node = Running::in_memory(env(), |it| it.auth = Some(AuthMode::Tokens)).await;
    let now_ms = env().now_ms();
    let in_a_second = serde_json::json!(Rfc3339(now_ms + 1000));
    let token = AccessTokenRecord {
        id: AccessTokenId::new("older").unwrap(),
        secret_hash: Secret::given(SECRET).unwrap().hash(),
        scope: Scope::all(),
        auto_prefix: false,
        stream_prefix: String::new(),
        expires_at: Some(Expiry::parse(in_a_second.as_str().unwrap()).unwrap()),
        issuers: Vec::new(),
    };
    let quotas = Vec::new();
    node.meta
        .propose(IssueToken {
            token,
            now_ms,
            quotas,
        })
        .await
        .unwrap();
    assert_eq!(http_get(node.http, "/v1/basins", Some(SECRET)).await.0, 200);
    sleep(ROUNDS).await;
    let (status, body) = http_get(node.http, "/v1/basins", Some(SECRET)).await;
    assert!(
        status == 401 && body.contains(r#""reason":"token_expired""#),
        "{body}"
    );
    node.stop().await;
}
