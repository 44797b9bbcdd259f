//! Configuration of basins and streams.

use std::time::Duration;

use millrace_server_node::config::FinalizeAfter;
use millrace_testkit::wait::eventually;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::http::support::{input, unique};
use crate::node::TestNode;
use crate::transport::Call::*;
use crate::transport::Transport::{Grpc, Json, S2Sdk};
use crate::transport::*;

/// The system's defaults, with these members replaced.
fn resolved(members: Value) -> Value {
    let mut config = json!({
        "storage_class": "express",
        "retention_policy": {"age": 604_800},
        "timestamping": {"mode": "client-prefer", "uncapped": false},
        "delete_on_empty": {"min_age_secs": 0},
    });
    let members = members.as_object().unwrap().clone();
    config.as_object_mut().unwrap().extend(members);
    config
}

fn basin(on_append: bool, on_read: bool, defaults: Value) -> Value {
    let mut config = json!({"create_stream_on_append": on_append, "create_stream_on_read": on_read});
    if !defaults.is_null() {
        config["default_stream_config"] = defaults;
    }
    config
}

/// The configuration of a basin that the caller has created with `config`. Only Millrace's SDK keeps records by default.
fn as_created(api: &Caller, mut config: Value) -> Value {
    if api.transport == Transport::Client && config["default_stream_config"]["retention_policy"].is_null() {
        config["default_stream_config"]["retention_policy"] = json!({"infinite": {}});
    }
    config
}

/// Also reads through HTTP, so that a mistake in both directions of one transport does not cancel out.
async fn assert_config(api: &Caller, get: Call, expected: &Value) {
    assert_eq!(&api.ok(get.clone()).await, expected);
    assert_eq!(&api.over(Json).ok(get).await, expected);
}

#[tokio::test]
async fn every_config_round_trips() {
    through(CONTROL, async |api| {
        let api = api.over(Json).new_basin(json!({})).await.over(api.transport);
        let timestamping = |mode: &str, uncapped: bool| json!({"mode": mode, "uncapped": uncapped});
        for config in [
            json!({"timestamping": timestamping("client-prefer", true), "storage_class": "standard"}),
            json!({"timestamping": timestamping("client-require", false), "storage_class": "express"}),
            json!({"timestamping": timestamping("arrival", true), "retention_policy": {"infinite": {}}}),
            json!({"retention_policy": {"age": 1}, "delete_on_empty": {"min_age_secs": 3600}}),
        ] {
            let expected = resolved(config.clone());
            let created = api.new_stream(config.clone()).await;
            assert_config(&created, GetStream, &expected).await;
            assert_eq!(created.ok(EnsureStream(config.clone())).await["outcome"], "noop");
            let changed = api.new_stream(json!({})).await;
            assert_eq!(changed.ok(ReconfigureStream(config.clone())).await, expected);
            assert_config(&changed, GetStream, &expected).await;

            let config = basin(true, true, config);
            let expected = as_created(&api, config.clone());
            assert_config(&api.new_basin(config).await, GetBasin, &expected).await;
        }
    })
    .await;
}

#[tokio::test]
async fn ensuring_a_basin_stores_what_was_asked_and_keeps_an_omitted_retention() {
    through(CONTROL, async |api| {
        let api = api.in_basin(&unique("basin"));
        let first = basin(true, false, json!({"storage_class": "standard"}));
        let system = basin(false, false, resolved(json!({})));
        let (empty, with_age) = (basin(false, false, Value::Null), |age: u64| {
            basin(false, false, json!({"retention_policy": {"age": age}}))
        });
        for (config, outcome, expected) in [
            (first.clone(), "created", as_created(&api, first.clone())),
            (first.clone(), "noop", as_created(&api, first)),
            (with_age(9), "updated", with_age(9)),
            (empty.clone(), "noop", with_age(9)),
            (system.clone(), "updated", system.clone()),
            (system.clone(), "noop", system),
            (empty, "updated", with_age(604_800)),
        ] {
            let ensured = api.ok(EnsureBasin(config.clone())).await;
            assert_eq!(
                [&ensured["name"], &ensured["outcome"]],
                [&api.basin, outcome],
                "{config}"
            );
            assert_config(&api, GetBasin, &expected).await;
        }
    })
    .await;
}

#[tokio::test]
async fn ensuring_a_stream_compares_the_effective_config() {
    through(CONTROL, async |api| {
        let min_age = |secs: u64| json!({"delete_on_empty": {"min_age_secs": secs}});
        let api = api
            .over(Json)
            .new_basin(basin(false, false, min_age(900)))
            .await
            .over(api.transport);
        for (config, outcome, effective) in [
            (json!({}), "created", 900),
            (json!({}), "noop", 900),
            (json!({"storage_class": "express"}), "noop", 900),
            (min_age(0), "updated", 0),
            (json!({}), "noop", 0),
            (min_age(600), "updated", 600),
            (json!({}), "updated", 900),
        ] {
            let ensured = api.ok(EnsureStream(config.clone())).await;
            assert_eq!(
                [&ensured["name"], &ensured["outcome"]],
                ["s", outcome],
                "{config}"
            );
            assert_config(&api, GetStream, &resolved(min_age(effective))).await;
        }
    })
    .await;
}

#[tokio::test]
async fn an_omitted_field_deletes_nothing_even_before_an_upgrade_is_finalized() {
    let rule = async |api: Caller| {
        let after =
            |secs: u64| json!({"retention_policy": {"age": secs}, "delete_on_empty": {"min_age_secs": secs}});
        let api = api.new_basin(basin(false, false, after(900))).await;
        let deleting = json!({"delete_on_empty": {"min_age_secs": 900}});
        api.ok(EnsureBasin(basin(false, false, deleting))).await;
        let kept = json!({"retention_policy": {"infinite": {}}, "delete_on_empty": {"min_age_secs": 0}});
        let mut first = kept.clone();
        first["timestamping"] = json!({"mode": "arrival"});
        assert_eq!(api.ok(EnsureStream(first)).await["outcome"], "created");
        api.write(&["not flushed yet"]).await;
        for (config, outcome, effective) in [
            (json!({}), "updated", kept.clone()),
            (json!({}), "noop", kept),
            (after(600), "updated", after(600)),
            (json!({}), "updated", after(900)),
        ] {
            assert_eq!(api.ok(EnsureStream(config)).await["outcome"], outcome);
            assert_config(&api, GetStream, &resolved(effective)).await;
        }
    };
    through(CONTROL, &rule).await;
    let node = TestNode::start(|settings| settings.finalize_after = Some(FinalizeAfter(None)));
    Caller::at(node.addr).through(CONTROL, rule).await;
}

#[tokio::test]
async fn reconfiguring_a_basin_keeps_clears_and_sets() {
    through(CONTROL, async |api| {
        let before = json!({"retention_policy": {"age": 60}, "timestamping": {"mode": "arrival", "uncapped": true}});
        let api = api.new_basin(basin(false, true, before)).await;
        let defaults = |retention: Value| {
            json!({"retention_policy": retention, "timestamping": {"uncapped": true}, "storage_class": "standard"})
        };
        let infinite = json!({"infinite": {}});
        for (change, expected) in [
            (
                json!({"default_stream_config": {"timestamping": {"mode": null}, "storage_class": "standard"}}),
                basin(false, true, defaults(json!({"age": 60}))),
            ),
            (
                json!({"default_stream_config": {"retention_policy": infinite}, "create_stream_on_append": true}),
                basin(true, true, defaults(infinite.clone())),
            ),
            (json!({"create_stream_on_read": false}), basin(true, false, defaults(infinite))),
            (json!({"default_stream_config": null, "create_stream_on_read": true}), basin(true, true, Value::Null)),
        ] {
            assert_eq!(api.ok(ReconfigureBasin(change)).await, expected);
            assert_config(&api, GetBasin, &expected).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_streams_config_falls_back_to_the_basins_and_the_systems() {
    through(CONTROL, async |api| {
        let defaults = json!({"retention_policy": {"age": 60}, "timestamping": {"mode": "arrival"}});
        let api = api.new_basin(basin(false, false, defaults)).await;
        let own =
            json!({"timestamping": {"mode": "client-require"}, "delete_on_empty": {"min_age_secs": 90}});
        api.ok(CreateStream(own)).await;
        let mut expected = resolved(json!({
            "retention_policy": {"age": 60}, "delete_on_empty": {"min_age_secs": 90},
            "timestamping": {"mode": "client-require", "uncapped": false},
        }));
        assert_config(&api, GetStream, &expected).await;
        assert_eq!(api.ok(ReconfigureStream(json!({}))).await, expected);
        for (member, change, result) in [
            ("storage_class", json!("standard"), json!("standard")),
            (
                "retention_policy",
                json!({"infinite": {}}),
                json!({"infinite": {}}),
            ),
            ("retention_policy", Value::Null, json!({"age": 60})),
            (
                "timestamping",
                json!({"uncapped": true}),
                json!({"mode": "client-require", "uncapped": true}),
            ),
            (
                "timestamping",
                json!({"mode": "arrival"}),
                json!({"mode": "arrival", "uncapped": true}),
            ),
            ("delete_on_empty", Value::Null, json!({"min_age_secs": 0})),
        ] {
            expected[member] = result;
            assert_eq!(api.ok(ReconfigureStream(json!({member: change}))).await, expected);
        }
    })
    .await;
}

#[tokio::test]
async fn a_retention_of_zero_is_invalid() {
    through(CONTROL, async |api| {
        let zero = json!({"retention_policy": {"age": 0}});
        let defaults = json!({"default_stream_config": zero});
        api.on("new").refuses(CreateStream(zero.clone()), "invalid").await;
        api.in_basin(&unique("basin"))
            .refuses(CreateBasin(defaults.clone()), "invalid")
            .await;
        for call in [
            EnsureBasin(defaults.clone()),
            ReconfigureBasin(defaults),
            ReconfigureStream(zero),
        ] {
            api.refuses(call, "invalid").await;
        }
    })
    .await;
}

#[tokio::test]
async fn changes_reach_a_stream_that_is_in_use() {
    through(CONTROL, async |api| {
        api.write(&["before"]).await;
        api.ok(EnsureStream(json!({"timestamping": {"mode": "client-require"}})))
            .await;
        api.append(input(&["untimed"])).await.refused("invalid");
        api.ok(ReconfigureStream(json!({"timestamping": {"mode": "arrival"}})))
            .await;
        assert_eq!(api.write(&["untimed"]).await.end.seq_num, 2);
    })
    .await;
}

/// `millrace-client` has separate calls for these names.
#[tokio::test]
async fn a_storage_class_has_any_name_and_is_shown_as_it_was_asked_for() {
    through(&[Json, Grpc, S2Sdk], async |api| {
        let cold = json!({"storage_class": "cold storage"});
        let api = api.new_stream(cold.clone()).await;
        assert_config(&api, GetStream, &resolved(cold)).await;
        api.write(&["it is served"]).await;
        assert_eq!(api.bodies("seq_num=0").await, ["it is served"]);
        let long = "é".repeat(64);
        for (change, shown) in [
            (json!({"storage_class": long}), &long[..]),
            (json!({"retention_policy": {"age": 500}}), &long),
            (json!({"storage_class": "standard"}), "standard"),
            (json!({"storage_class": null}), "express"),
        ] {
            assert_eq!(api.ok(ReconfigureStream(change)).await["storage_class"], shown);
            assert_eq!(api.ok(GetStream).await["storage_class"], shown);
        }

        let config = basin(true, false, json!({"storage_class": "basin's"}));
        for outcome in ["updated", "noop"] {
            assert_eq!(api.ok(EnsureBasin(config.clone())).await["outcome"], outcome);
        }
        assert_config(&api, GetBasin, &config).await;
        api.on("auto").write(&["x"]).await;
        assert_eq!(api.on("auto").ok(GetStream).await["storage_class"], "basin's");
    })
    .await;
}

#[tokio::test]
async fn an_empty_stream_waits_its_whole_time_once_delete_on_empty_is_switched_on() {
    let node = TestNode::start(|settings| settings.housekeeping_interval = Some(Duration::from_millis(100)));
    let rule = async |api: Caller| {
        let other = api.new_stream(json!({})).await;
        // Both streams have been empty for long enough.
        sleep(Duration::from_millis(1100)).await;
        let config = json!({"delete_on_empty": {"min_age_secs": 1}});
        for (api, change) in [
            (api, EnsureStream(config.clone())),
            (other, ReconfigureStream(config)),
        ] {
            let changed = Instant::now();
            api.ok(change).await;
            eventually("the stream is deleted", async || {
                api.call(GetStream).await.is_err()
            })
            .await;
            // The node counts whole milliseconds.
            assert!(changed.elapsed() >= Duration::from_millis(998));
        }
    };
    Caller::at(node.addr).through(CONTROL, rule).await;
}

#[tokio::test]
async fn the_sdk_does_not_change_the_retention_of_an_existing_basin() {
    through(&[Json], async |api| {
        let config = basin(true, false, Value::Null);
        api.over(Transport::Client).ok(EnsureBasin(config.clone())).await;
        assert_config(&api, GetBasin, &config).await;
    })
    .await;
}
