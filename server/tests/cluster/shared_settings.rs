//! One node with other settings deletes nothing that the voters keep.

use std::path::Path;
use std::time::Duration;

use millrace_api::config::{RetentionPolicy, StreamConfig};
use millrace_api::name::BasinName;
use millrace_server_node::config::{Role, Settings};

use crate::access_tokens::{ROOT, tokens};
use crate::cell::{Cell, Target, eventually, http_get, stream};

const DAY: u64 = 24 * 3600;

async fn restart(
    cell: &mut Cell,
    node: usize,
    change: impl Fn(Settings) -> Settings + Send + Sync + 'static,
) {
    cell.stop(node).await;
    cell.configure(node, change);
    cell.restart(node).await;
}

async fn finalized(change: impl Fn(Settings) -> Settings + Send + Sync + 'static) -> Cell {
    let cell = Cell::start_with(change).await;
    cell.finalize().await;
    for member in cell.meta(0).members() {
        let declared = || {
            cell.meta(0)
                .state()
                .at_once(|view| view.declared_settings(member.node))
        };
        eventually("it has declared its settings", async || declared().unwrap()).await;
    }
    cell
}

async fn retention_days(cell: &Cell, basin: &str, name: &str) -> u64 {
    cell.meta(0).linearize().await.unwrap();
    let state = cell.meta(0).state();
    let basin = state.basin(&BasinName::new(basin).unwrap()).unwrap().unwrap();
    match state
        .stream(basin.id, &stream(name))
        .unwrap()
        .unwrap()
        .config
        .retention
    {
        RetentionPolicy::Age(secs) => secs / DAY,
        RetentionPolicy::Infinite => u64::MAX,
    }
}

#[tokio::test(start_paused = true)]
async fn backups_are_kept_as_long_as_any_voter_wants_also_while_it_is_down() {
    let target = Target::new();
    let keeping = |days: u64| {
        let url = target.url.clone();
        move |settings: Settings| Settings {
            backup: Some(url.clone()),
            backup_every: Some(Duration::from_secs(1)),
            backup_keep: Some(Duration::from_secs(days * DAY)),
            ..settings
        }
    };
    let mut cell = finalized(keeping(1)).await;
    let backups = async || target.archive().list().await.unwrap().backups;
    let first = eventually("a backup", async || backups().await.first().map(|it| it.id)).await;
    for node in [0, 1] {
        restart(&mut cell, node, keeping(0)).await;
    }
    cell.stop(2).await;
    let newest = backups().await.last().unwrap().id.number;
    eventually("more backups", async || {
        backups().await.last().is_some_and(|it| it.id.number > newest + 2)
    })
    .await;
    assert_eq!(backups().await[0].id, first);
    let is_reported = || (0..2).any(|node| cell.running(node).has_condition("settings_differ"));
    eventually("the difference is reported", async || is_reported()).await;

    cell.configure(2, keeping(0));
    cell.restart(2).await;
    eventually("the backup is pruned", async || {
        backups().await.first().is_some_and(|it| it.id != first)
    })
    .await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_retention_is_shortened_by_the_last_voter_and_lengthened_by_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let keeping = |days: u64, audit_days: Option<u64>| {
        let path = dir.path().join(format!("{days}.toml"));
        let text = format!(
            "[[basins]]\nname = 'declared'\nconfig = {{ default_stream_config = {{ retention_policy = '{days}d' }} }}\n\
             [[basins.streams]]\nname = 's'\nconfig = {{ retention_policy = '{days}d' }}"
        );
        std::fs::write(&path, text).unwrap();
        move |settings: Settings| Settings {
            init_file: Some(path.clone()),
            audit: Some("the-audit".parse().unwrap()),
            audit_retention: audit_days.map(|days| Duration::from_secs(days * DAY)),
            ..settings
        }
    };
    let mut cell = finalized(keeping(400, None)).await;
    for (node, days, expected) in [(0, 7, 400), (1, 7, 400), (2, 7, 7), (1, 30, 30), (2, 7, 30)] {
        restart(&mut cell, node, keeping(days, Some(days))).await;
        let of_audit = retention_days(&cell, "the-audit", "events").await;
        let of_stream = retention_days(&cell, "declared", "s").await;
        assert_eq!([of_audit, of_stream], [expected; 2], "node {node}, {days} days");
        let basin = cell.meta(0).state().basin(&BasinName::new("declared").unwrap());
        let default = basin.unwrap().unwrap().config.default_stream_config.retention;
        assert_eq!(default, Some(RetentionPolicy::Age(expected * DAY)));
    }
    cell.stop_all().await;
}

/// A voter without an init file would not disagree with any.
fn with_other_file(dir: &Path) -> impl Fn(Settings) -> Settings + Send + Sync + use<> {
    let other = dir.join("other.toml");
    std::fs::write(&other, "[[basins]]\nname = 'other-basin'").unwrap();
    move |settings| Settings {
        init_file: Some(other.clone()),
        ..settings
    }
}

#[tokio::test(start_paused = true)]
async fn a_retried_entry_of_one_init_file_does_not_shorten_a_retention() {
    let dir = tempfile::tempdir().unwrap();
    let [init, limits] = ["init.toml", "limits.toml"].map(|name| dir.path().join(name));
    let entry = "streams = [{ name = 's', config = { retention_policy = '1d' } }]";
    std::fs::write(&init, format!("[[basins]]\nname = 'test-basin'\n{entry}")).unwrap();
    std::fs::write(&limits, "[basins.'*']\nstreams = 0").unwrap();
    let mut cell = finalized(with_other_file(dir.path())).await;
    restart(&mut cell, 0, move |settings| Settings {
        init_file: Some(init.clone()),
        limits: Some(limits.clone()),
        ..settings
    })
    .await;
    cell.create(1, &stream("s")).await;
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert!(retention_days(&cell, "test-basin", "s").await > 1);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_basin_whose_configuration_is_skipped_gets_no_stream_under_the_old_one() {
    let dir = tempfile::tempdir().unwrap();
    let init = dir.path().join("init.toml");
    let text = "[[basins]]\nname = 'test-basin'\nstreams = [{ name = 'secrets' }]\n\
                config = { stream_cipher = 'aes-256-gcm', default_stream_config = { retention_policy = '1d' } }";
    std::fs::write(&init, text).unwrap();
    let mut cell = finalized(with_other_file(dir.path())).await;
    cell.create(1, &stream("other")).await;
    for node in 0..3 {
        let init = init.clone();
        restart(&mut cell, node, move |settings| Settings {
            init_file: Some(init.clone()),
            ..settings
        })
        .await;
    }
    assert!(cell.running(2).record(&stream("secrets")).cipher.is_some());
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn one_init_file_configures_what_was_deleted_but_shortens_no_unused_stream() {
    let dir = tempfile::tempdir().unwrap();
    let init = dir.path().join("init.toml");
    let text = "[[basins]]\nname = 'test-basin'\n\
                streams = [{ name = 'deleted', config = { retention_policy = '1d' } }, { name = 'unused' }]";
    std::fs::write(&init, text).unwrap();
    let with_file = with_other_file(dir.path());
    let mut cell = finalized(move |settings| Settings {
        deletion_grace: Some(Duration::from_secs(30)),
        ..with_file(settings)
    })
    .await;
    let long = StreamConfig {
        retention: Some(RetentionPolicy::Age(400 * DAY)),
        ..StreamConfig::default()
    };
    for name in ["deleted", "unused"] {
        cell.running(1).create_with(&stream(name), long).await;
    }
    cell.running(1).delete(&stream("deleted")).await;
    restart(&mut cell, 0, move |settings| Settings {
        init_file: Some(init.clone()),
        deletion_grace: Some(Duration::from_secs(30)),
        ..settings
    })
    .await;
    tokio::time::sleep(Duration::from_secs(50)).await;
    assert_eq!(retention_days(&cell, "test-basin", "deleted").await, 1);
    assert_eq!(retention_days(&cell, "test-basin", "unused").await, 400);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_frontend_does_not_replace_the_root_token() {
    let cell = Cell::start_with(tokens).await;
    let (file, other) = (tempfile::NamedTempFile::new().unwrap(), "x".repeat(40));
    std::fs::write(file.path(), &other).unwrap();
    let mut guest = cell.guest(Role::Frontend);
    guest.settings.root_token_file = Some(file.path().to_owned());
    let frontend = guest.start().await.unwrap();
    for (token, status) in [(ROOT, 200), (other.as_str(), 401)] {
        assert_eq!(http_get(frontend.http, "/v1/basins", Some(token)).await.0, status);
    }
    frontend.stop().await;
    cell.stop_all().await;
}
