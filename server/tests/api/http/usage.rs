//! Periods and metric sets of `/v1/metrics`. What is counted is tested in `grpc/usage.rs`.

use millrace_server_base::env::Env;
use serde_json::json;

use crate::http::support::Api;

const DAY: u64 = 24 * 3600;

#[tokio::test]
async fn billable_usage_is_empty_because_there_are_no_prices() {
    let api = Api::new().await;
    let now = Env::system().now().as_secs();
    let path = format!(
        "/metrics?set=estimated-billable-usage&start={}&end={now}",
        now - DAY
    );
    for interval in ["", "&interval=hour", "&interval=day"] {
        let reply = api.get(&format!("{path}{interval}")).await.expect(200);
        assert_eq!(reply.json(), json!({"values": []}));
    }
    api.get(&format!("{path}&interval=minute"))
        .await
        .expect_error(422, "invalid");
}
