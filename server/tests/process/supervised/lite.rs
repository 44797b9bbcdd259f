//! `millrace lite`, with the command lines that deployments of `s2 lite` use.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Stdio;

use millrace_jepsen::live::process::Process;
use millrace_testkit::http_client;
use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather};
use reqwest::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::process::Command;

use super::{Place, exits_with, stop};
use crate::support::program;

const INIT: &str = r#"{"$schema": "schema.json", "basins": [{"name": "realtime",
    "config": {"create_stream_on_append": true, "create_stream_on_read": true}}]}"#;
const ROOT_TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// `program` in the read-only directory `app`, with an init file.
fn container(place: &Place, program: impl AsRef<Path>, args: &[&str]) -> Command {
    let app = place.path("app");
    fs::create_dir_all(&app).unwrap();
    fs::set_permissions(&app, fs::Permissions::from_mode(0o555)).unwrap();
    fs::write(place.path("init.json"), INIT).unwrap();
    let mut command = Command::new(program.as_ref());
    command.args(args).args(["--port", &place.ports[0].to_string()]);
    command.current_dir(&app).env_clear();
    // A test build may link its libraries dynamically.
    command.envs(std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH"));
    command.env("HOME", &app).env("TMPDIR", &app);
    command.env("S2LITE_INIT_FILE", place.path("init.json"));
    command
}

/// Waits for the line that test harnesses for `s2 lite` wait for on standard output. Requests must succeed from then on.
async fn start(place: &Place, command: &mut Command) -> Process {
    let mut node = place.spawn_with(command, |it| it.stderr(Stdio::inherit()));
    node.logged("starting plain http server").await.unwrap();
    node
}

async fn append(place: &Place, token: &str) -> Response {
    let url = format!("http://{}/v1/streams/runs/records", place.address());
    let request = http_client::new().post(url).bearer_auth(token);
    let request = request
        .header("s2-basin", "realtime")
        .header("origin", "http://localhost:3000");
    request
        .json(&json!({"records": [{"body": "a"}]}))
        .send()
        .await
        .unwrap()
}

async fn seq_num(response: Response) -> u64 {
    let ack: Value = response.json().await.unwrap();
    ack["start"]["seq_num"]
        .as_u64()
        .unwrap_or_else(|| panic!("{ack}"))
}

/// File modes do not stop root, so tests also look at what was written.
fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test]
async fn in_memory_it_needs_no_directory_and_answers_like_s2_lite() {
    let place = Place::new();
    let mut command = container(&place, program(), &["lite"]);
    command.envs([("S2_LITE_PORT", "tcp://127.0.0.1:80"), ("S2LITE_WAL_BUCKET", "")]);
    let node = start(&place, &mut command).await;
    let response = append(&place, "ignored").await;
    assert_eq!(
        response.headers()["access-control-allow-origin"],
        "http://localhost:3000"
    );
    assert_eq!(response.headers()["access-control-allow-credentials"], "true");
    assert_eq!(seq_num(response).await, 0);
    assert_eq!(seq_num(append(&place, "").await).await, 1);
    for (name, value) in [("origin", "https://site.example"), ("host", "site.example")] {
        let foreign = http_client::new().get(format!("http://{}/v1/basins", place.address()));
        let response = foreign.header(name, value).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::FORBIDDEN, "{name}");
    }
    for path in ["/health", "/ping"] {
        assert_eq!(place.api().get(path).await, Some((200, "OK".to_owned())));
    }
    assert!(place.api().is_ok("/metrics").await);
    let dashboard = http_client::get(format!("http://{}/dashboard", place.address()));
    let text = dashboard.await.unwrap().text().await.unwrap();
    assert!(text.contains("<title>Millrace"), "{text}");
    stop(node).await;
    assert!(names(&place.path("app")).is_empty());
}

#[tokio::test]
async fn on_a_bucket_it_needs_no_directory_and_keeps_records_across_restarts() {
    let (place, bucket) = (
        Place::new(),
        DocumentedStore::start(Cloud::S3, Weather::FAIR).await,
    );
    let url = bucket.url("");
    let (_, endpoint) = url.split_once("endpoint=").unwrap();
    for expected in 0..2 {
        let mut command = container(&place, program(), &["lite", "--bucket", "bucket", "--path", "s2"]);
        command.envs([
            ("AWS_ACCESS_KEY_ID", "a"),
            ("AWS_SECRET_ACCESS_KEY", "b"),
            ("AWS_ENDPOINT_URL_S3", endpoint),
        ]);
        let node = start(&place, &mut command).await;
        assert_eq!(seq_num(append(&place, "ignored").await).await, expected);
        stop(node).await;
    }
    let keys = bucket.keys();
    assert!(keys.iter().all(|key| key.starts_with("s2/millrace/")), "{keys:?}");
    assert!(names(&place.path("app")).is_empty());
}

#[tokio::test]
async fn through_a_link_it_refuses_data_of_s2_lite_until_told_to_ignore_it() {
    let place = Place::new();
    let (link, data) = (place.path("lite"), place.path("my data"));
    symlink(fs::canonicalize(program()).unwrap(), &link).unwrap();
    fs::create_dir_all(data.join("manifest")).unwrap();
    fs::write(data.join("manifest/00000000000000000003.manifest"), "old").unwrap();
    let lite = || container(&place, &link, &["--local-root", data.to_str().unwrap()]);

    let errors = exits_with(1, place.spawn_with(&mut lite(), |it| it.stdout(Stdio::null()))).await;
    let beside = format!(
        "S2LITE_INIT_FILE= millrace lite --local-root '{}' --port 8082",
        data.display()
    );
    assert!(
        errors.contains(&beside) && errors.contains("millrace copy http://"),
        "{errors}"
    );
    assert_eq!(names(&data), ["manifest"]);

    let node = start(&place, lite().env("MILLRACE_IGNORE_S2_LITE_DATA", "1")).await;
    assert_eq!(seq_num(append(&place, "ignored").await).await, 0);
    stop(node).await;
    assert_eq!(names(&data), ["manifest", "millrace"]);
    assert_eq!(names(&data.join("manifest")), ["00000000000000000003.manifest"]);
    // Its own data is no proof that the copy was made.
    exits_with(1, place.spawn(&mut lite())).await;

    fs::remove_dir_all(data.join("manifest")).unwrap();
    let node = start(&place, &mut lite()).await;
    assert_eq!(seq_num(append(&place, "ignored").await).await, 1);
    stop(node).await;
}

#[tokio::test]
async fn tokens_can_be_added_and_cors_turned_off() {
    let place = Place::new();
    fs::write(place.path("root-token"), ROOT_TOKEN).unwrap();
    fs::write(place.path("millrace.toml"), "auth = 'tokens'").unwrap();
    let mut command = container(&place, program(), &["lite", "--no-cors"]);
    command.env("MILLRACE_CONFIG", place.path("millrace.toml"));
    command.env("MILLRACE_ROOT_TOKEN_FILE", place.path("root-token"));
    let node = start(&place, &mut command).await;
    assert_eq!(append(&place, "ignored").await.status(), StatusCode::UNAUTHORIZED);
    let response = append(&place, ROOT_TOKEN).await;
    assert!(!response.headers().contains_key("access-control-allow-origin"));
    assert_eq!(seq_num(response).await, 0);
    stop(node).await;
    assert!(names(&place.path("app")).is_empty());
}
