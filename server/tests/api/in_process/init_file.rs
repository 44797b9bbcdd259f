//! Nothing that clients can do keeps a node from starting. What is in the way of its init file or audit log is retried.

use std::path::Path;
use std::time::Duration;

use millrace_api::name::BasinName;
use millrace_metadata::command::{PurgeBasin, PurgeStream};
use millrace_server_node::config::Settings;
use millrace_server_service::audit::Audit;
use millrace_testkit::wait::eventually;
use tokio::time::sleep;

use crate::cell::{Running, env, internal, settings, stream};

const HOUR: Duration = Duration::from_secs(3600);
/// Longer than `task_failing` takes to begin.
const LONG: Duration = Duration::from_secs(40);

/// Starts a node whose init file declares these streams in the test's basin, and then another basin.
async fn start(dir: &Path, streams: &str, change: impl FnOnce(&mut Settings)) -> Running {
    let file = dir.join("init.toml");
    let text =
        format!("basins = [{{ name = 'test-basin', streams = [{streams}] }}, {{ name = 'last-basin' }}]");
    std::fs::write(&file, text).unwrap();
    let settings = settings(&dir.join("data"), |it| {
        (it.store, it.init_file) = (None, Some(file));
        change(it);
    });
    Running::launch(settings, env()).await.expect("the node starts")
}

fn slow_deletion(settings: &mut Settings) {
    settings.deletion_grace = Some(HOUR);
}

fn has_stream(node: &Running, basin: &str, name: &str) -> bool {
    let state = node.meta.state();
    let basin = state.basin(&BasinName::new(basin).unwrap()).unwrap();
    let found = basin.and_then(|basin| state.stream(basin.id, &stream(name)).unwrap());
    found.is_some_and(|it| it.deletion.is_none())
}

fn watched_prefix(node: &Running) -> Option<String> {
    has_stream(node, "test-basin", "inbox")
        .then(|| node.record(&stream("inbox")).watch)?
        .map(|it| it.spec.prefix)
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_being_deleted_is_created_once_it_is_free() {
    for (declared, deletes_basin) in [
        ("{ name = 'inbox' }", false),
        ("{ name = 'inbox', watch = { prefix = 'a' } }", false),
        ("{ name = 'inbox' }", true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let node = start(dir.path(), declared, slow_deletion).await;
        let deleted = node.record(&stream("inbox")).id;
        if deletes_basin {
            node.frontend.delete_basin(internal(), &node.basin).await.unwrap();
        } else {
            node.delete(&stream("inbox")).await;
        }
        node.stop().await;

        let node = start(dir.path(), declared, |_| {}).await;
        eventually("the stream is created again", async || {
            has_stream(&node, "test-basin", "inbox") && node.record(&stream("inbox")).id != deleted
        })
        .await;
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_entry_is_reported_and_retried_and_holds_up_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let limits = dir.path().join("limits.toml");
    std::fs::write(&limits, "[basins.'*']\nstreams = 3").unwrap();
    let limited = |settings: &mut Settings| settings.limits = Some(limits.clone());
    let node = start(dir.path(), "{ name = 'inbox' }, { name = 'tenant' }", limited).await;
    node.stop().await;

    let declared = "{ name = 'inbox', watch = { prefix = 'a' } }, { name = 'fits' }, { name = 'over-quota' }";
    let node = start(dir.path(), declared, limited).await;
    assert!(has_stream(&node, "test-basin", "fits"));
    sleep(LONG).await;
    let conditions = node.lifecycle.conditions();
    let failing = conditions.iter().find(|it| it.rule.name == "task_failing");
    assert!(
        failing.is_some_and(|it| it.why.contains("test-basin/inbox")),
        "{conditions:?}"
    );
    assert!(watched_prefix(&node).is_none() && !has_stream(&node, "test-basin", "over-quota"));

    for name in ["inbox", "tenant", "fits"] {
        node.delete(&stream(name)).await;
    }
    eventually("the refused entries are applied", async || {
        watched_prefix(&node).is_some_and(|it| it == "a") && has_stream(&node, "test-basin", "over-quota")
    })
    .await;
    sleep(LONG).await;
    assert!(!node.has_condition("task_failing"));
    assert!(!has_stream(&node, "test-basin", "fits"), "it was applied twice");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_audit_log_that_is_being_deleted_delays_a_start_but_does_not_prevent_it() {
    let audit = BasinName::new("the-audit").unwrap();
    for deletes_basin in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let audited = |grace| {
            let audit = audit.clone();
            start(dir.path(), "", move |it| {
                (it.audit, it.deletion_grace) = (Some(audit), Some(grace));
            })
        };
        audited(HOUR).await.stop().await;
        let node = start(dir.path(), "", slow_deletion).await;
        let deleted = if deletes_basin {
            node.frontend.delete_basin(internal(), &audit).await
        } else {
            node.frontend
                .delete_stream(internal(), &audit, &stream("events"))
                .await
        };
        deleted.unwrap();
        node.stop().await;

        let node = audited(HOUR).await;
        assert!(node.lifecycle.is_ready());
        let failures = r#"millrace_task_failures_total{task="audit"}"#;
        eventually("it is reported", async || node.metric(failures).await > Some(0)).await;
        node.stop().await;
        let node = audited(Duration::from_millis(10)).await;
        assert!(has_stream(&node, "the-audit", "events"));
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_audit_log_whose_name_is_taken_after_the_start_fails_only_until_it_is_freed_or_replaced() {
    let (audit, events) = (BasinName::new("the-audit").unwrap(), stream("events"));
    for is_freed in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = start(dir.path(), "", slow_deletion).await;
        node.basin = audit.clone();
        node.ensure_basin().await;
        node.create(&events).await.unwrap();
        let old = node.record(&events);
        node.frontend.delete_basin(internal(), &audit).await.unwrap();
        node.stop().await;

        let mut node = start(dir.path(), "", |it| {
            (it.audit, it.deletion_grace) = (Some(audit.clone()), Some(HOUR));
        })
        .await;
        node.basin = audit.clone();
        // Another basin takes the name between two attempts.
        sleep(Duration::from_millis(500)).await;
        node.meta.propose(PurgeStream { stream: old.id }).await.unwrap();
        node.meta.propose(PurgeBasin { basin: old.basin }).await.unwrap();
        node.ensure_basin().await;
        sleep(LONG).await;
        assert!(node.has_condition("task_failing"));

        if is_freed {
            node.frontend.delete_basin(internal(), &audit).await.unwrap();
        } else {
            // As when a cluster's settings change.
            node.frontend.audit().switch_to(&Audit::default());
        }
        eventually("it recovers", async || !node.has_condition("task_failing")).await;
        assert_eq!(has_stream(&node, "the-audit", "events"), is_freed);
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_is_created_when_the_upgrade_is_finalized_and_is_no_failure_until_then() {
    let (dir, declared) = (
        tempfile::tempdir().unwrap(),
        "{ name = 'inbox', queue = { prefix = 'a' } }",
    );
    let node = start(dir.path(), declared, |it| {
        it.finalize_after = "never".parse().ok();
    })
    .await;
    sleep(LONG).await;
    assert!(watched_prefix(&node).is_none() && !node.has_condition("task_failing"));
    node.meta.finalize().await.unwrap();
    // Records before its creation are not delivered.
    sleep(Duration::from_millis(500)).await;
    assert!(watched_prefix(&node).is_some());
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_basin_that_a_toml_file_creates_keeps_its_records() {
    let dir = tempfile::tempdir().unwrap();
    let toml = "basins = [{ name = 'json-basin', config = {} }, { name = 'bare-basin' }, { name = 'with-config', config = {} }]";
    let mut retentions = Vec::new();
    for text in [r#"{"basins": [{"name": "json-basin"}]}"#, toml, toml] {
        let file = dir.path().join("other");
        std::fs::write(&file, text).unwrap();
        let node = start(dir.path(), "", |it| it.init_file = Some(file)).await;
        let basins = node.meta.state().list_basins("", "", 10).unwrap().items;
        retentions.push(Vec::from_iter(
            basins.iter().map(|it| it.config.default_stream_config.retention),
        ));
        node.stop().await;
    }
    let infinite = Some(millrace_api::config::RetentionPolicy::Infinite);
    assert_eq!(retentions[1..], [[infinite, None, infinite]; 2]);
}
