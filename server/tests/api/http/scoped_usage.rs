//! A token for a part of the account sees the usage of that part.

use millrace_testkit::wait::eventually;
use std::time::Duration;

use millrace_server_base::env::Env;
use serde_json::{Value, json};

use crate::http::access_tokens::{node, operator_of, user};
use crate::http::support::{Api, Reply};

async fn usage(api: &Api, set: &str) -> Reply {
    let now = Env::system().now().as_secs();
    let path = format!("/metrics{set}&start={}&end={}", now - 7200, now + 30);
    api.get(&path).await
}

async fn has_account_ops(api: &Api) -> bool {
    let reply = usage(api, "?set=account-ops").await.expect(200).json();
    let has_points = |metric: &Value| metric["accumulation"]["values"] != json!([]);
    reply["values"].as_array().expect("series").iter().any(has_points)
}

#[tokio::test]
async fn a_token_for_some_basins_sees_nothing_of_the_others() {
    let node = node(|settings| settings.housekeeping_interval = Some(Duration::from_millis(100)));
    let root = operator_of(&node).await;
    root.stream().await;
    let own = Api {
        basin: "team-a-logs".into(),
        ..root.clone()
    };
    own.post("/basins", json!({"basin": own.basin})).await.expect(201);
    own.stream().await;
    let tenant = user(
        &root,
        &["account-metrics"],
        json!({"basins": {"prefix": "team-a"}}),
    )
    .await;
    eventually("usage is reported", async || has_account_ops(&root).await).await;
    assert!(!has_account_ops(&tenant).await);
    let active = usage(&tenant, "?set=active-basins").await.expect(200).json();
    assert_eq!(active["values"][0]["label"]["values"], json!(["team-a-logs"]));
}

#[tokio::test]
async fn a_token_for_some_streams_sees_those_and_not_their_basin() {
    let node = node(|_| {});
    let root = operator_of(&node).await;
    let (ops, basin) = (["basin-metrics", "stream-metrics"], &root.basin);
    let whole = user(&root, &ops, json!({})).await;
    let tenant = user(&root, &ops, json!({"streams": {"prefix": "a"}})).await;
    for set in ["storage", "append-ops", "basin-ops"] {
        let set = format!("/{basin}?set={set}");
        usage(&whole, &set).await.expect(200);
        usage(&tenant, &set).await.expect_error(403, "permission_denied");
    }
    let own = format!("/{basin}/a1?set=storage");
    usage(&tenant, &own).await.expect(200);
}

#[tokio::test]
async fn a_billing_token_without_names_sees_totals_and_no_tenant_can_issue_one() {
    let node = node(|settings| settings.housekeeping_interval = Some(Duration::from_millis(100)));
    let root = operator_of(&node).await;
    let of_basin = format!("/{}?set=append-ops", root.basin);
    let billing = user(&root, &["basin-metrics"], json!({"streams": null})).await;
    usage(&billing, &of_basin).await.expect(200);
    let billing = user(&root, &["account-metrics"], json!({"basins": null})).await;
    eventually("usage is reported", async || has_account_ops(&billing).await).await;

    let ops = ["issue-access-token", "account-metrics", "basin-metrics"];
    let (basins, streams) = (json!({"exact": root.basin}), json!({"prefix": "a"}));
    let tenant = user(&root, &ops, json!({"basins": basins, "streams": streams})).await;
    for (scope, status) in [
        (json!({"ops": ["account-metrics"]}), 403),
        (json!({"basins": basins, "ops": ["basin-metrics"]}), 403),
        (json!({"basins": basins, "streams": streams, "ops": ops}), 201),
    ] {
        let child = json!({"id": "child", "scope": scope});
        tenant.post("/access-tokens", child).await.expect(status);
    }
}
