//! Where basins are: one place for each cell.

use reqwest::Method;
use serde_json::json;

use crate::http::support::{Api, Reply, TestNode};

#[tokio::test]
async fn a_cell_is_one_location_with_the_name_that_its_operator_gives_it() {
    let node = TestNode::start(|settings| settings.location = Some("eu:home-1".into()));
    let api = Api::on(&node).await;
    let location = json!({"name": "eu:home-1", "is_private": false,
        "storage_classes": ["standard", "express"], "default_storage_class": "express"});
    assert_eq!(api.get("/locations").await.expect(200).json(), json!([location]));
    assert_eq!(api.get("/locations/default").await.expect(200).json(), location);
    let chosen = api.put("/locations/default", json!("eu:home-1")).await;
    assert_eq!(chosen.expect(200).json(), location);
    api.put("/locations/default", json!("us"))
        .await
        .expect_error(422, "invalid");
    for malformed in [
        json!("no spaces"),
        json!(""),
        json!("x".repeat(65)),
        json!({}),
        json!(null),
    ] {
        api.put("/locations/default", malformed)
            .await
            .expect_error(400, "bad_json");
    }
    let empty = api.request(Method::PUT, "/locations/default");
    Reply::of(empty).await.expect_error(400, "bad_json");
    api.get("/locations/else").await.expect_error(404, "bad_path");
    api.delete("/locations/default")
        .await
        .expect_error(405, "bad_path");
    let listed = api.get(&format!("/basins?prefix={}", api.basin)).await.json();
    assert_eq!(listed["basins"][0]["location"], "eu:home-1", "{listed}");
}
