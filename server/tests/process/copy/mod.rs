//! `millrace copy` between two nodes. `make copy` runs it from `s2 lite`, under writes and kills.

mod cluster;
mod others;
mod refusals;
mod support;

use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};

use self::support::{BASIN, KEY, Nodes, close, data, fence, succeeded, trim, with_header};
use crate::support::Chat;

#[tokio::test]
async fn clients_see_the_same_streams_after_the_cut_over() {
    let nodes = Nodes::start().await;
    let (source, target) = (&nodes.source, &nodes.target);
    let odd = "a%2Fb%20%C3%BC%3F%26%25";
    source
        .append(odd, &[with_header(b"\xff\0", b"", b"\x80"), data("")])
        .await;
    source.append(odd, &[data(vec![7u8; (1 << 20) - 8])]).await;
    source
        .append("fenced", &[fence("owner"), data("a"), data("b"), trim(2)])
        .await;
    source
        .append("emptied", &[data("a"), fence("last"), trim(u64::MAX)])
        .await;
    source
        .ok(
            Method::PUT,
            "streams/empty",
            json!({"delete_on_empty": {"min_age_secs": 3600}}),
        )
        .await;
    let uncapped = json!({"timestamping": {"uncapped": true}, "retention_policy": {"infinite": {}}});
    source.ok(Method::PUT, "streams/timed", uncapped).await;
    source
        .append(
            "timed",
            &[json!({"timestamp": 0}), json!({"timestamp": 1u64 << 60})],
        )
        .await;
    let arrival = json!({"timestamping": {"mode": "arrival", "uncapped": false}});
    source.ok(Method::PATCH, "streams/timed", arrival).await;
    let defaults = json!({"retention_policy": {"age": 999}, "storage_class": "standard"});
    let config = json!({"create_stream_on_append": true, "stream_cipher": "aegis-256", "default_stream_config": defaults});
    source.put_basin(config).await;
    source.append("secret", &[fence("f"), data("confidential")]).await;
    let keys = nodes.file("keys.toml", &format!("{BASIN} = \"{KEY}\"\n"));

    let status = nodes.copy(&["--keys", &keys, "--status"]).await;
    assert_eq!((&status["streams"], &status["behind"]), (&json!(6), &json!(9)));
    assert_eq!(target.get("basins").await["basins"], json!([]));
    assert_eq!(nodes.copy(&["--keys", &keys]).await["records"], 9);
    assert!(target.is_closed("fenced").await && target.is_closed("missing").await);

    let finished = nodes.copy(&["--keys", &keys, "--finish"]).await;
    assert_eq!((&finished["open"], &finished["records"]), (&json!(6), &json!(0)));
    for stream in [odd, "fenced", "emptied", "empty", "timed", "secret"] {
        nodes.assert_same(stream).await;
    }
    let basin = format!("basins/{BASIN}");
    assert_eq!(source.get(&basin).await, target.get(&basin).await);
    target.append("missing", &[data("created on append")]).await;
}

#[tokio::test]
async fn closing_types_expiry_offsets_and_stream_seq_are_copied() {
    let nodes = Nodes::start().await;
    let (source, target) = (&nodes.source, &nodes.target);
    let chat = Chat::write(&source.server.api().in_basin(BASIN)).await;
    source.append("emptied", &[data("a")]).await;
    source
        .append("trimmed", &[fence("owner"), data("a"), close()])
        .await;
    source.append("trimmed", &[trim(1)]).await;
    nodes.copy(&[]).await;
    source.append("emptied", &[close()]).await;
    source.append("emptied", &[trim(u64::MAX)]).await;
    source.append("trimmed", &[trim(2)]).await;
    source.append("late", &[data("a")]).await;
    let late = source
        .server
        .api()
        .in_basin(BASIN)
        .json_stream(Method::POST, "late");
    let late = late
        .header("stream-seq", "unflushed")
        .header("stream-closed", "true");
    assert_eq!(late.send().await.unwrap().status(), 204);

    nodes.copy(&["--finish"]).await;
    for stream in ["emptied", "trimmed", "late"] {
        nodes.assert_same(stream).await;
        let path = format!("streams/{stream}/export?stream_seq=true");
        let export = target.get(&path).await;
        assert_eq!(export, source.get(&path).await);
        assert!(export["closed_at"].is_u64(), "{export}");
        assert_eq!(export["stream_seq"].is_string(), stream == "late");
    }
    chat.assert_kept(&target.server.api().in_basin(BASIN)).await;
}

#[tokio::test]
async fn the_cut_over_catches_up_with_trims_and_deletions() {
    let nodes = Nodes::start().await;
    let source = &nodes.source;
    for stream in ["overtaken", "trimmed", "deleted", "recreated"] {
        source.append(stream, &[data("a"), data("b")]).await;
    }
    nodes.copy(&[]).await;
    source
        .append("overtaken", &[fence("owner"), data("c"), data("d"), trim(4)])
        .await;
    source.append("trimmed", &[trim(1), data("c")]).await;
    tokio::join!(source.delete("deleted"), source.delete("recreated"));
    source
        .append("recreated", &[data("x"), data("y"), data("z")])
        .await;

    nodes
        .refused(
            &["--finish"],
            "recreated: the stream was deleted and created again",
        )
        .await;
    assert_eq!(nodes.target.import("trimmed").await["verified"], 2);

    assert_eq!(nodes.copy(&["--finish", "--recopy"]).await["removed"], 2);
    let kept = ["overtaken", "recreated", "trimmed"];
    for stream in kept {
        nodes.assert_same(stream).await;
    }
    eventually("deletions are copied", async || {
        nodes.target.streams().await == kept
    })
    .await;
    assert_eq!(source.streams().await, kept);
}

#[tokio::test]
async fn two_followers_resume_a_killed_one_and_end_with_the_cut_over() {
    let nodes = Nodes::start().await;
    let is_copied = async |stream: &str, tail: u64| nodes.target.import(stream).await["verified"] == tail;
    nodes.source.append("first", &[data("a")]).await;
    let mut killed = nodes.spawn(&["--follow"]);
    eventually("the first record is copied", async || is_copied("first", 1).await).await;
    killed.kill().await.unwrap();

    let followers = [nodes.spawn(&["--follow"]), nodes.spawn(&["--follow"])];
    for number in 0..30 {
        nodes.source.append("first", &[data(number.to_string())]).await;
    }
    nodes.source.append("second", &[data("a")]).await;
    eventually("all records are copied", async || {
        is_copied("first", 31).await && is_copied("second", 1).await
    })
    .await;

    assert_eq!(nodes.copy(&["--finish"]).await["records"], 0);
    for follower in followers {
        assert_eq!(succeeded(follower).await["outcome"], "finished");
    }
    nodes.assert_same("first").await;
    nodes.assert_same("second").await;
}

#[tokio::test]
async fn a_repeated_cut_over_leaves_open_streams_alone() {
    let nodes = Nodes::start().await;
    let (source, target) = (&nodes.source, &nodes.target);
    for stream in ["opened", "closed", "gone"] {
        source.append(stream, &[data("old")]).await;
    }
    nodes.copy(&[]).await;
    // What a cut-over has done when it is killed after two streams.
    for stream in ["opened", "gone"] {
        let tail = source.get(&format!("streams/{stream}/records/tail")).await["tail"].clone();
        let id = target.import(stream).await["id"].as_str().unwrap().to_owned();
        let end = target.request(Method::POST, &format!("streams/{stream}/import/end"));
        let end = end
            .header("millrace-import", id)
            .json(&json!({"tail": tail, "fencing_token": ""}));
        end.send().await.unwrap().error_for_status().unwrap();
        target.append(stream, &[data("new")]).await;
    }
    source.delete("gone").await;
    let before = [target.view("opened").await, target.view("gone").await];

    assert_eq!(nodes.copy(&["--finish"]).await["open"], 2);
    nodes.assert_same("closed").await;
    nodes.copy(&[]).await;
    assert_eq!(nodes.copy(&["--abandon"]).await["removed"], 0);
    source.append("opened", &[data("too late")]).await;
    nodes
        .refused(
            &["--finish"],
            "opened at the target with tail 1, but the source's tail is now 2",
        )
        .await;
    assert_eq!([target.view("opened").await, target.view("gone").await], before);
}

#[tokio::test]
async fn listings_are_followed_through_their_pages() {
    let nodes = Nodes::start().await;
    let create = |number: u32| {
        let source = &nodes.source;
        async move {
            source
                .ok(Method::PUT, &format!("streams/{number:04}"), json!({}))
                .await
        }
    };
    for first in (0..1001).step_by(143) {
        futures::future::join_all((first..first + 143).map(create)).await;
    }
    // Only the last is visited, which is on the second page.
    let excluded: Vec<String> = (0..1000)
        .map(|number| format!("--exclude={BASIN}/{number:04}"))
        .collect();
    let excluded: Vec<&str> = excluded.iter().map(String::as_str).collect();
    assert_eq!(nodes.copy(&excluded).await["streams"], 1);
    assert_eq!(nodes.target.streams().await, ["1000"]);
}

#[tokio::test]
async fn abandoning_frees_the_basin_and_the_copy_can_start_again() {
    let nodes = Nodes::start().await;
    nodes.source.append("orders", &[data("a")]).await;
    nodes.copy(&[]).await;
    assert_eq!(nodes.copy(&["--abandon"]).await["removed"], 1);
    eventually("the target is empty", async || {
        nodes.target.streams().await.is_empty()
    })
    .await;
    assert!(!nodes.target.is_closed("orders").await);
    nodes.copy(&["--finish"]).await;
    nodes.assert_same("orders").await;
}

#[tokio::test]
async fn renumbering_starts_a_trimmed_stream_at_zero_and_resumes() {
    let nodes = Nodes::start().await;
    let (source, target) = (&nodes.source, &nodes.target);
    source
        .append("orders", &[data("a"), data("b"), data("c"), data("d"), trim(2)])
        .await;
    nodes.copy(&["--renumber"]).await;
    source.append("orders", &[data("e"), fence("owner")]).await;
    assert_eq!(nodes.copy(&["--renumber", "--finish"]).await["records"], 2);

    let mut expected = source.view("orders").await;
    for (record, number) in expected["records"].as_array_mut().unwrap().iter_mut().zip(0u64..) {
        record["seq_num"] = Value::from(number);
    }
    expected["records"][2]["body"] = trim(0)["body"].clone();
    expected["tail"]["tail"]["seq_num"] = json!(5);
    assert_eq!(target.view("orders").await, expected);
}

#[tokio::test]
async fn a_basin_with_streams_of_its_own_is_held_again_after_an_abandoned_copy() {
    let nodes = Nodes::start().await;
    let (source, target) = (&nodes.source, &nodes.target);
    source.append("orders", &[data("a")]).await;
    nodes.copy(&[]).await;
    nodes.copy(&["--abandon"]).await;
    target.ok(Method::PUT, "streams/own", json!({})).await;
    nodes.copy(&[]).await;
    assert!(target.is_closed("missing").await);
    nodes.copy(&["--finish"]).await;
    let basin = format!("basins/{BASIN}");
    assert_eq!(source.get(&basin).await, target.get(&basin).await);
}

#[tokio::test]
async fn an_excluded_copy_is_reported_and_can_be_abandoned_after_the_cut_over() {
    let nodes = Nodes::start().await;
    for stream in ["excluded", "orders"] {
        nodes.source.append(stream, &[data("a")]).await;
    }
    nodes.copy(&[]).await;
    assert_eq!(
        nodes.copy(&["--finish", "--exclude", "my-basin/excluded"]).await["closed"],
        1
    );
    assert_eq!(nodes.copy(&["--abandon"]).await["removed"], 1);
    nodes.assert_same("orders").await;
}
