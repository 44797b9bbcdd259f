//! Basins: the JSON and the forms of request that only HTTP has.

use reqwest::Method;
use serde_json::{Value, json};

use crate::http::support::{Api, Reply};
use crate::node::TestNode;

fn retention(secs: u64) -> Value {
    json!({"default_stream_config": {"retention_policy": {"age": secs}}})
}

#[tokio::test]
async fn a_basin_has_a_state_and_a_time_in_utc() {
    let api = Api::without_basin();
    let info = api.post("/basins", json!({"basin": api.basin})).await.json();
    assert_eq!(
        (&info["state"], &info["deleted_at"]),
        (&json!("active"), &Value::Null)
    );
    assert!(info["created_at"].as_str().unwrap().ends_with('Z'), "{info}");
    api.get("/basins?limit=-1").await.expect_error(400, "bad_query");
    let streams = api.get("/streams").await.expect(200).json();
    assert_eq!(streams, json!({"streams": [], "has_more": false}));
}

#[tokio::test]
async fn api_007_put_without_config_is_accepted_in_every_form() {
    let api = Api::without_basin();
    let path = format!("/basins/{}", api.basin);
    Reply::of(api.request(Method::PUT, &path)).await.expect(201);
    for body in ["", " ", "null", "{}"] {
        let request = api
            .request(Method::PUT, &path)
            .header("content-type", "application/json")
            .body(body);
        let reply = Reply::of(request).await.expect(200);
        assert_eq!(reply.header("s2-provision-result"), Some("noop"), "{body:?}");
    }
    let request = api
        .request(Method::PUT, &path)
        .body("{\"config\":{\"create_stream_on_read\":true}}");
    Reply::of(request).await.expect(200);
    let config = api.get(&path).await.json();
    assert_eq!(
        config["create_stream_on_read"], true,
        "a body without a type still counts"
    );
}

#[tokio::test]
async fn a_null_switch_is_off_in_a_creation_and_unchanged_in_a_patch() {
    let nulls = json!({"create_stream_on_append": null, "create_stream_on_read": null});
    let api = Api::with_config(nulls.clone()).await;
    let path = format!("/basins/{}", api.basin);
    let config = api
        .patch(&path, json!({"create_stream_on_read": true}))
        .await
        .json();
    assert!(config["create_stream_on_append"] == false && config["create_stream_on_read"] == true);
    assert_eq!(api.patch(&path, nulls).await.expect(200).json(), config);
}

#[tokio::test]
async fn api_032_the_location_of_a_basin_is_fixed() {
    let api = Api::without_basin();
    let path = format!("/basins/{}", api.basin);
    for (location, status, code) in [("there", 422, "invalid"), ("no spaces", 400, "bad_json")] {
        let body = json!({"basin": api.basin, "location": location});
        api.post("/basins", body).await.expect_error(status, code);
        api.put(&path, json!({"location": location}))
            .await
            .expect_error(status, code);
    }
    let created = api
        .put(&path, json!({"location": "local"}))
        .await
        .expect(201)
        .json();
    assert_eq!(created["location"], "local");
    api.put(&path, json!({"location": "local"})).await.expect(200);
    api.put(&path, json!({"location": "there"}))
        .await
        .expect_error(422, "invalid");
    api.put(&path, json!({"config": {"create_stream_on_append": true}}))
        .await
        .expect(200);
    let listed = api.get(&format!("/basins?prefix={}", api.basin)).await.json();
    assert_eq!(listed["basins"][0]["location"], "local", "{listed}");
}

#[tokio::test]
async fn neither_a_put_nor_an_init_file_without_config_changes_a_basin() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("init.toml"));
    std::fs::write(&file, "[[basins]]\nname = 'kept-basin'").unwrap();
    let start = || TestNode::start_in(&data, |settings| settings.init_file = Some(file.clone()));
    let (node, path) = (start(), "/basins/kept-basin");
    let mut config = retention(1 << 30);
    config["stream_cipher"] = json!("aegis-256");
    let config = Api::at(node.addr).patch(path, config).await.expect(200).json();
    node.stop().await;

    let node = start();
    let api = Api::at(node.addr);
    for body in [
        json!(null),
        json!({}),
        json!({"config": null, "location": "local"}),
    ] {
        api.put(path, body).await.expect(200);
        assert_eq!(api.get(path).await.json(), config);
    }
}

#[tokio::test]
async fn a_misplaced_or_missing_config_wrapper_is_refused() {
    let api = Api::new().await;
    let basin = format!("/basins/{}", api.basin);
    let wrapped = json!({"config": {"retention_policy": {"infinite": {}}}});
    let bare = json!({"basin": api.basin, "stream": "s", "retention_policy": {"infinite": {}}});
    for (reply, hint) in [
        (api.put("/streams/s", wrapped.clone()).await, "`config` wrapper"),
        (api.patch("/streams/s", wrapped.clone()).await, "`config` wrapper"),
        (api.patch(&basin, wrapped).await, "`config` wrapper"),
        (
            api.post("/streams", bare.clone()).await,
            "`config.retention_policy`",
        ),
        (
            api.post("/basins", bare).await,
            "`config.default_stream_config.retention_policy`",
        ),
        (
            api.put(&basin, json!({"stream_cipher": "aegis-256"})).await,
            "`config.stream_cipher`",
        ),
    ] {
        let error = reply.expect_error(400, "bad_json").json();
        assert!(error["message"].as_str().unwrap().contains(hint), "{error}");
    }
    api.get("/streams/s").await.expect(404);
}
