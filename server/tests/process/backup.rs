//! `millrace backup` and `millrace restore`, as an operator runs them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use millrace_testkit::http_client;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::{Node, Scratch, Server, program};

const BASINS: [&str; 2] = ["wanted-basin", "private-basin"];

struct Ran {
    is_ok: bool,
    /// The last line of standard output.
    json: Value,
    text: String,
}

async fn run(arguments: &[&str]) -> Result<Ran> {
    let mut command = Command::new(program());
    command
        .args(arguments)
        .arg("--json")
        .env_remove("MILLRACE_CONFIG");
    let output = command.kill_on_drop(true).output().await?;
    let (out, err) = (
        String::from_utf8(output.stdout)?,
        String::from_utf8(output.stderr)?,
    );
    Ok(Ran {
        is_ok: output.status.success(),
        json: out
            .lines()
            .last()
            .map(serde_json::from_str::<Value>)
            .transpose()?
            .unwrap_or_default(),
        text: out + &err,
    })
}

async fn succeed(arguments: &[&str]) -> Result<Value> {
    let ran = run(arguments).await?;
    assert!(ran.is_ok, "{arguments:?}: {}", ran.text);
    Ok(ran.json)
}

async fn append(server: &Server, basin: &str, body: &str) -> Result<()> {
    let http = http_client::new();
    let config = json!({"config": {"create_stream_on_append": true}});
    let ensured = http.put(format!("{}/v1/basins/{basin}", server.url()));
    ensured.json(&config).send().await?.error_for_status()?;
    let appended = http.post(format!("{}/v1/streams/s/records", server.url()));
    let records = json!({"records": [{"body": format!("{body} of {basin}")}]});
    appended
        .header("s2-basin", basin)
        .json(&records)
        .send()
        .await?
        .error_for_status()?;
    Ok(())
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let below = |path: PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    entries.flat_map(below).collect()
}

fn contains(dir: &Path, text: &str) -> bool {
    let has = |path: &PathBuf| memchr::memmem::find(&fs::read(path).unwrap(), text.as_bytes()).is_some();
    files(dir).iter().any(has)
}

#[tokio::test]
async fn backups_are_listed_verified_repaired_restored_by_time_and_basin_and_pruned() -> Result<()> {
    let scratch = Scratch::new("backup")?;
    let dir = scratch.path();
    let (original, restored) = (Node::local(dir, "original"), Node::local(dir, "restored"));
    let (target, data_dir) = (
        format!("file://{}/backups", dir.display()),
        original.data_dir.display().to_string(),
    );
    let create = ["backup", "create", "--to", &target, "--data-dir", &data_dir];
    let verify = ["backup", "verify", "--from", &target];
    let list = ["backup", "list", "--from", &target];
    assert!(!run(&list).await?.is_ok && !dir.join("backups").exists());

    let server = original.start().await?;
    for basin in BASINS {
        append(&server, basin, "first").await?;
    }
    let first = succeed(&create).await?;
    let object = files(&dir.join("backups/objects")).remove(0);
    append(&server, BASINS[0], "second").await?;
    let second = succeed(&create).await?;
    let listed = succeed(&list).await?;
    assert_eq!(
        [&listed["backups"][0]["id"], &listed["backups"][1]["id"]],
        [&first["id"], &second["id"]]
    );
    assert_eq!(succeed(&verify).await?["id"], second["id"]);

    let new_dir = restored.data_dir.display().to_string();
    let whole = [
        "restore",
        "--from",
        &target,
        "--data-dir",
        &new_dir,
        "--store",
        &restored.store,
    ];
    fs::write(&object, "damaged")?;
    for command in [&verify[..], &whole[..]] {
        let refused = run(command).await?;
        let name = object.file_name().unwrap().to_string_lossy();
        assert!(
            !refused.is_ok && refused.text.contains(&*name),
            "{}",
            refused.text
        );
    }
    assert!(!restored.data_dir.exists() && !dir.join("restored-store").exists());
    fs::remove_file(&object)?;
    assert_eq!(succeed(&create).await?["copied_objects"], 1);
    server.terminate().await?;

    let began = first["began_at"].as_str().unwrap();
    let part = [&whole[..], &["--at", began, "--basin", BASINS[0]]].concat();
    assert_eq!(succeed(&part).await?["id"], first["id"]);
    assert!(contains(&dir.join("backups"), BASINS[1]) && contains(&dir.join("restored-store"), BASINS[0]));
    assert!(!contains(&dir.join("restored-store"), BASINS[1]) && !contains(&restored.data_dir, BASINS[1]));
    let server = restored.start().await?;
    let read = http_client::new().get(format!("{}/v1/streams/s/records?seq_num=0", server.url()));
    let read: Value = read.header("s2-basin", BASINS[0]).send().await?.json().await?;
    assert_eq!(read["records"].as_array().map(Vec::len), Some(1), "{read}");
    assert_eq!(read["records"][0]["body"], "first of wanted-basin");
    server.terminate().await?;

    let prune = ["backup", "prune", "--from", &target, "--keep", "0s"];
    let planned = succeed(&[&prune[..], &["--dry-run"]].concat()).await?;
    assert_eq!(succeed(&list).await?["backups"].as_array().map(Vec::len), Some(3));
    assert_eq!(succeed(&prune).await?["removed"], planned["removed"]);
    assert_eq!(succeed(&list).await?["backups"].as_array().map(Vec::len), Some(1));
    succeed(&verify).await?;
    Ok(())
}
