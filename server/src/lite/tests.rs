use std::path::Path;
use std::time::Duration;

use bytesize::ByteSize;
use clap::{CommandFactory, Parser};
use millrace_server_node::config::{MetadataMode, NodeConfig, Settings};
use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather};
use millrace_wal::{Payload, StoreEnvOptions, open_url};

use super::location::Location;
use super::translate::{Plan, translate};
use super::{LiteArgs, Variables, aws, existing, log};
use crate::{Cli, Command};

fn parse(line: &str) -> Result<LiteArgs, clap::Error> {
    let words = ["millrace", "lite"].into_iter().chain(line.split_whitespace());
    match Cli::try_parse_from(words)?.command {
        Command::Lite(args) => Ok(*args),
        _ => panic!("not lite"),
    }
}

/// From `NAME=VALUE` words.
fn variables(line: &str) -> Variables {
    let pairs = line.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(name, value)| (name.into(), value.into())).collect()
}

fn try_plan(line: &str, environment: &str) -> anyhow::Result<Plan> {
    let args = parse(line).unwrap();
    translate(&args, args.settings.clone(), &variables(environment))
}

fn plan(line: &str, environment: &str) -> Plan {
    try_plan(line, environment).unwrap()
}

fn searched(plan: &Plan) -> Vec<String> {
    plan.search.iter().map(ToString::to_string).collect()
}

#[track_caller]
fn assert_warns(plan: &Plan, expected: &[&str]) {
    assert_eq!(plan.warnings.len(), expected.len(), "{:?}", plan.warnings);
    for (warning, text) in plan.warnings.iter().zip(expected) {
        assert!(warning.contains(text), "{warning}");
    }
}

#[test]
fn without_options_it_runs_in_memory_on_port_80() {
    let plan = plan("", "");
    assert_warns(&plan, &["lost on exit"]);
    assert!(plan.search.is_empty());
    let config = NodeConfig::resolve(plan.settings).unwrap();
    assert!(config.is_in_memory());
    assert_eq!(config.data_dir, None);
    assert_eq!(config.http_addr.to_string(), "0.0.0.0:80");
    assert_eq!(config.appends.bytes_in_flight, 128 << 20);
    assert_eq!(config.stop_timeout, Duration::from_secs(10));
}

#[test]
fn a_bucket_holds_everything_below_millrace() {
    for (path, prefix) in [("", ""), ("--path=", ""), ("--path /a//b/", "a/b/")] {
        let plan = plan(&format!("--bucket b {path}"), "AWS_REGION=eu-west-1");
        assert_warns(&plan, &[]);
        assert_eq!(searched(&plan), [format!("s3://b/{prefix}")]);
        let config = NodeConfig::resolve(plan.settings).unwrap();
        assert_eq!(config.store, Some(format!("s3://b/{prefix}millrace")));
        assert_eq!((config.metadata, config.data_dir), (MetadataMode::Store, None));
        assert_eq!(config.linger, Duration::from_millis(72));
    }
}

#[test]
fn a_local_root_is_a_disk_node_below_millrace() {
    let plan = plan(
        "--local-root /data --path /a --wal-local-root /wal --no-dashboard",
        "",
    );
    assert_warns(&plan, &["nothing is written to --wal-local-root"]);
    assert_eq!(searched(&plan), ["/data/a", "/wal/a"]);
    let config = NodeConfig::resolve(plan.settings).unwrap();
    assert_eq!(config.metadata, MetadataMode::Disk);
    assert_eq!(config.data_dir.as_deref(), Some(Path::new("/data/a/millrace")));
    assert_eq!(config.store.as_deref(), Some("file:///data/a/millrace/store/"));
}

#[test]
fn the_port_follows_tls_unless_it_is_given() {
    for (line, addr) in [
        ("--tls-self", "0.0.0.0:443"),
        ("--tls-cert c --tls-key k", "0.0.0.0:443"),
        ("--tls-self --port 8080", "0.0.0.0:8080"),
        ("--http-addr 127.0.0.1:9", "127.0.0.1:9"),
        ("--port 8080 --http-addr [::]:8080", "[::]:8080"),
    ] {
        assert_eq!(plan(line, "").settings.http_addr, addr.parse().ok(), "{line}");
    }
}

#[test]
fn sizes_and_slatedb_variables_become_settings_or_warnings() {
    let environment = "SL8_FLUSH_INTERVAL=10ms SL8_L0_SST_SIZE_BYTES=1";
    let small = plan("--local-root /d --append-inflight-bytes 1MiB", environment);
    assert_warns(&small, &["supported range", "ignoring SL8_L0_SST_SIZE_BYTES"]);
    assert_eq!(small.settings.linger, Some(Duration::from_millis(10)));
    assert_eq!(small.settings.append_bytes_in_flight, Some(ByteSize::mib(4)));
    for (line, mib) in [
        ("--append-inflight-bytes 8GiB", 4095),
        ("--append-inflight-bytes 16MiB", 16),
        ("--append-bytes-in-flight 32MiB", 32),
    ] {
        let config = NodeConfig::resolve(plan(line, "").settings).unwrap();
        assert_eq!(config.appends.bytes_in_flight, mib << 20, "{line}");
    }
}

#[test]
fn the_init_file_flag_wins_but_variables_and_the_config_file_must_agree() {
    let file = |line, environment| plan(line, environment).settings.init_file;
    assert_eq!(file("", "S2LITE_INIT_FILE=a"), Some("a".into()));
    assert_eq!(file("--init-file b", "S2LITE_INIT_FILE=a"), Some("b".into()));
    // The parser gives the same for the variable as for the flag.
    assert!(try_plan("--init-file b", "S2LITE_INIT_FILE=a MILLRACE_INIT_FILE=b").is_err());
    let from_file = Settings {
        init_file: Some("b".into()),
        ..Settings::default()
    };
    assert!(translate(&parse("").unwrap(), from_file, &variables("S2LITE_INIT_FILE=a")).is_err());
}

#[test]
fn conflicts_and_bad_values_are_named() {
    for (line, environment, expected) in [
        ("--port 1 --http-addr 127.0.0.1:2", "", "MILLRACE_HTTP_ADDR"),
        ("--local-root /a --data-dir /b", "", "MILLRACE_DATA_DIR"),
        ("--data-dir /b", "", "use --local-root instead"),
        ("--store file:///a", "", "remove the setting store"),
        ("--cluster-addr 127.0.0.1:1", "", "standalone"),
        (
            "--bucket b --metadata disk",
            "",
            "metadata conflicts with --bucket",
        ),
        ("--linger 1ms", "SL8_FLUSH_INTERVAL=2ms", "MILLRACE_LINGER"),
        ("", "SL8_FLUSH_INTERVAL=soon", "\"soon\""),
        (
            "--append-inflight-bytes 8MiB --append-bytes-in-flight 9MiB",
            "",
            "conflicts",
        ),
        ("--bucket s3://b", "", "invalid --bucket"),
        ("--bucket b?region=x", "", "invalid --bucket"),
        ("--bucket b --path a%20b", "", "unsupported --path"),
        ("--local-root /a --path ../b", "", "unsupported --path"),
        ("--bucket b", "AWS_PROFILE=prod", "does not read AWS profiles"),
        (
            "--bucket b --wal-bucket w",
            "S2LITE_WAL_AWS_ACCESS_KEY_ID=a",
            "both or neither",
        ),
    ] {
        let error = try_plan(line, environment).err().expect(line).to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
    for line in [
        "--bucket b --local-root /a",
        "--wal-bucket w",
        "--wal-local-root /w",
        "--bucket b --wal-bucket w --wal-local-root /w",
    ] {
        assert!(parse(line).is_err(), "{line}");
    }
}

#[test]
fn an_unread_profile_and_a_missing_region_are_warned_of() {
    let keys = plan("--bucket b", "AWS_PROFILE=prod AWS_ACCESS_KEY_ID=a");
    assert_warns(&keys, &["ignoring AWS_PROFILE", "us-east-1"]);
    assert_warns(&plan("--local-root /a", "AWS_PROFILE=prod"), &[]);
}

#[test]
fn a_default_profile_is_warned_of_unless_there_are_other_credentials() {
    let home = tempfile::tempdir().unwrap();
    let mut variables = Variables::from([("HOME".to_owned(), home.path().display().to_string())]);
    assert_eq!(aws::unread_default_profile(&variables), None);
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    std::fs::write(home.path().join(".aws/credentials"), "[default]").unwrap();
    let warning = aws::unread_default_profile(&variables).unwrap();
    assert!(warning.contains(".aws/credentials"), "{warning}");
    variables.insert("AWS_ACCESS_KEY_ID".into(), "a".into());
    assert_eq!(aws::unread_default_profile(&variables), None);
}

#[test]
fn the_wal_bucket_has_its_own_keys_without_the_other_session_token() {
    let main = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_SESSION_TOKEN=c AWS_REGION=r";
    let wal = "S2LITE_WAL_AWS_ACCESS_KEY_ID=x S2LITE_WAL_AWS_SECRET_ACCESS_KEY=y";
    assert_eq!(aws::for_wal(&variables(main)).unwrap(), variables(main));
    assert_eq!(
        aws::for_wal(&variables(&format!("{main} {wal}"))).unwrap(),
        variables(&format!(
            "AWS_ACCESS_KEY_ID=x AWS_SECRET_ACCESS_KEY=y AWS_REGION=r {wal}"
        ))
    );
}

#[test]
fn rust_log_applies_to_millrace_and_yields_to_its_own_setting() {
    for (given, filter) in [
        ("info", "openraft=warn,object_store=warn,info"),
        ("error", "error"),
        (
            "warn, s2_lite=debug,slatedb=off",
            "warn,millrace=debug,slatedb=off",
        ),
    ] {
        assert_eq!(log::filter(given).as_deref(), Some(filter));
    }
    assert_eq!(plan("", "RUST_LOG=error").settings.log.as_deref(), Some("error"));
    assert_eq!(
        plan("--log debug", "RUST_LOG=error").settings.log.as_deref(),
        Some("debug")
    );
    let invalid = plan("--local-root /a", "RUST_LOG=loud");
    assert_warns(&invalid, &["ignoring RUST_LOG"]);
    assert_eq!(invalid.settings.log, None);
}

#[test]
fn the_help_lists_the_options_of_s2_lite_but_not_every_setting() {
    let help = Cli::command().try_get_matches_from(["millrace", "lite", "-h"]);
    let help = help.unwrap_err().to_string();
    for flag in [
        "--bucket",
        "--no-cors",
        "--no-dashboard",
        "--tls-self",
        "--init-file",
        "--auth",
    ] {
        assert!(help.contains(flag), "{flag}: {help}");
    }
    assert!(!help.contains("--cluster-addr"), "{help}");
}

async fn refusal(line: &str, environment: &str) -> Option<String> {
    let (args, plan) = (parse(line).unwrap(), plan(line, environment));
    let error = existing::refuse(&plan.search, &args, &variables(environment))
        .await
        .err()?;
    Some(format!("{error:#}"))
}

#[tokio::test]
async fn data_in_a_bucket_or_a_wal_bucket_is_found_under_its_path() {
    let main = DocumentedStore::start(Cloud::S3, Weather::FAIR).await;
    let wal = DocumentedStore::start(Cloud::S3, Weather::FAIR).await;
    for (bucket, key) in [
        // These fill the first page.
        (&main, "old/manifest/0"),
        (&main, "old/manifest/00"),
        (&main, "old/manifest/00000000000000000007.manifest"),
        (&main, "other/manifest/app.manifest"),
        (&main, "other/millrace/wal/00000000000000000001.sst"),
        (&wal, "logged/wal/00000000000000000001.sst"),
    ] {
        let store = open_url(&bucket.url(""), &StoreEnvOptions::default()).unwrap();
        let payload = Payload::from(bytes::Bytes::from_static(b"x"));
        store.create(key, &payload).await.unwrap();
    }
    let endpoint = |store: &DocumentedStore| store.url("").split_once("endpoint=").unwrap().1.to_owned();
    let environment = format!(
        "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_ENDPOINT_URL_S3={} S2LITE_WAL_AWS_ENDPOINT_URL_S3={}",
        endpoint(&main),
        endpoint(&wal)
    );
    for (options, found) in [
        ("", false),
        ("--path other", false),
        ("--path old", true),
        ("--path old --ignore-s2-lite-data", false),
        ("--path logged", false),
        ("--path logged --wal-bucket bucket", true),
    ] {
        let why = refusal(&format!("--bucket bucket {options}"), &environment).await;
        assert_eq!(
            why.as_ref().map(|why| why.contains("millrace copy")),
            found.then_some(true),
            "{options}: {why:?}"
        );
    }

    main.delete_bucket();
    let why = refusal("--bucket bucket", &environment).await.unwrap();
    assert!(why.contains("failed to list manifest/ in s3://bucket/"), "{why}");
}

#[tokio::test]
async fn a_directory_that_cannot_be_listed_is_not_taken_for_empty() {
    let dir = tempfile::tempdir().unwrap();
    let (args, search) = (parse("").unwrap(), [Location::Directory(dir.path().into())]);
    existing::refuse(&search, &args, &Variables::new()).await.unwrap();
    // A loop of links fails even for root.
    std::os::unix::fs::symlink("wal", dir.path().join("wal")).unwrap();
    let error = existing::refuse(&search, &args, &Variables::new())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("failed to list wal/"), "{error}");
}
