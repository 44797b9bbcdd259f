//! Creating and listing basins, and their usage.

use millrace_server_base::env::Env;
use serde_json::json;

use super::listed;
use crate::http::support::unique;
use crate::transport::Call::*;
use crate::transport::*;

#[tokio::test]
async fn a_basin_is_created_once() {
    through(CONTROL, async |api| {
        let api = api.in_basin(&unique("basin"));
        let created = api.ok(CreateBasin(json!({}))).await;
        assert_eq!([&created["name"], &created["outcome"]], [&api.basin, "created"]);
        assert_eq!(created["location"], "local");
        assert!(created["created_at"].as_str() > Some("2023-11") && created["deleted_at"].is_null());
        api.refuses(CreateBasin(json!({})), "resource_already_exists")
            .await;
    })
    .await;
}

#[tokio::test]
async fn a_missing_basin_is_reported_before_a_missing_stream() {
    through(ALL, async |api| {
        let (api, none) = (api.in_basin(&unique("missing")), || json!({}));
        let of_basin = [
            GetBasin,
            ReconfigureBasin(none()),
            DeleteBasin,
            ListStreams(List::default()),
        ];
        let of_stream = [CreateStream(none()), EnsureStream(none()), CheckTail];
        for call in of_basin.into_iter().chain(of_stream) {
            api.refuses(call, "basin_not_found").await;
        }
        api.refuses_records("basin_not_found").await;
    })
    .await;
}

#[tokio::test]
async fn basin_names_are_bounded() {
    through(&without_sdks(CONTROL), async |api| {
        for name in [
            "short-7",
            &"x".repeat(49),
            "Uppercase-name",
            "-leading-hyphen",
            "trailing-hyphen-",
        ] {
            let api = api.in_basin(name);
            api.refuses(CreateBasin(json!({})), api.malformed("bad_json"))
                .await;
            api.refuses(GetBasin, api.malformed("bad_path")).await;
        }
        for name in ["", "UPPER-case", "short"] {
            for call in [CheckTail, ListStreams(List::default())] {
                api.in_basin(name)
                    .refuses(call, api.malformed("bad_header"))
                    .await;
            }
        }
        let upper = ListBasins(List::new("UPPER", "", 0));
        api.refuses(upper, api.malformed("bad_query")).await;
        let shortest = unique("").replace('-', "");
        for name in [format!("{shortest:x<48}"), shortest] {
            api.in_basin(&name).ok(CreateBasin(json!({}))).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_replayed_creation_is_recognized_by_token_and_config_after_any_change() {
    through(&without_sdks(CONTROL), async |api| {
        let retention = |age: u64| json!({"retention_policy": {"age": age}});
        let defaults = |age| json!({"default_stream_config": retention(age)});
        let api = api.in_basin(&unique("basin"));
        let with_token = |token: &str| api.with(|it| it.options.request_token = Some(token.into()));
        let stream_changes = vec![ReconfigureBasin(defaults(6)), EnsureStream(retention(5))];
        for (create, other_config, changes) in [
            (
                CreateBasin(defaults(100)),
                CreateBasin(defaults(101)),
                vec![EnsureBasin(defaults(5))],
            ),
            (
                CreateStream(json!({})),
                CreateStream(json!({"storage_class": "express"})),
                stream_changes,
            ),
        ] {
            let mut first = with_token("token").ok(create.clone()).await;
            assert_eq!(std::mem::replace(&mut first["outcome"], json!("noop")), "created");
            assert_eq!(with_token("token").ok(create.clone()).await, first);
            for change in changes {
                api.ok(change).await;
            }
            assert_eq!(with_token("token").ok(create.clone()).await, first);

            let exists = "resource_already_exists";
            with_token("token").refuses(other_config, exists).await;
            with_token("other").refuses(create.clone(), exists).await;
            api.refuses(create.clone(), exists).await;
            with_token(&"x".repeat(37))
                .refuses(create, api.malformed("bad_header"))
                .await;
        }
    })
    .await;
}

#[tokio::test]
async fn basins_are_listed_in_pages() {
    through(CONTROL, async |api| {
        let prefix = unique("list") + "-";
        for name in ["d", "c", "b", "a"] {
            api.in_basin(&format!("{prefix}{name}"))
                .ok(CreateBasin(json!({})))
                .await;
        }
        for (after, limit, expected) in [
            (String::new(), 0, "a b c d"),
            (String::new(), 5000, "a b c d"),
            (String::new(), 2, "a b …"),
            ("a".into(), 0, "a b c d"),
            (format!("{prefix}a"), 2, "b c …"),
            (format!("{prefix}b"), 2, "c d"),
            (format!("{prefix}d"), 0, ""),
        ] {
            let page = api.ok(ListBasins(List::new(&prefix, &after, limit))).await;
            assert_eq!(listed(page).replace(&prefix, ""), expected, "{after} {limit}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_usage_period_is_in_the_past_and_has_up_to_90_days() {
    through(CONTROL, async |api| {
        let now = u32::try_from(Env::system().now().as_secs()).unwrap();
        let oldest = now - 90 * 24 * 3600;
        for usage in [AccountUsage, BasinUsage, StreamUsage] {
            api.ok(usage(oldest..now)).await;
            for (start, end) in [(now, now - 3600), (now - 3600, now + 600), (oldest - 1, now)] {
                api.refuses(usage(start..end), "invalid").await;
            }
        }
    })
    .await;
}
