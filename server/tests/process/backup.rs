//! `millrace backup` and `millrace restore`, as an operator runs them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use anyhow::Result;
use millrace_testkit::http_client;
use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather, refusal};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::support::{self, Chat, Node, Ran, Scratch, Server, files, millrace};

const BASINS: [&str; 2] = ["wanted-basin", "private-basin"];

async fn run(arguments: &[&str]) -> Ran {
    support::run(millrace(arguments).arg("--json")).await
}

async fn succeed(arguments: &[&str]) -> Value {
    run(arguments).await.assert_ok().json()
}

async fn append(server: &Server, basin: &str, body: &str) -> Result<u64> {
    server
        .api()
        .in_basin(basin)
        .write(&format!("{body} of {basin}"))
        .await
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
    assert!(!run(&list).await.is_ok() && !dir.join("backups").exists());

    let server = original.start().await?;
    for basin in BASINS {
        append(&server, basin, "first").await?;
    }
    let mut chat = Chat::write(&server.api().in_basin(BASINS[0])).await;
    let first = succeed(&create).await;
    let object = files(&dir.join("backups/objects")).remove(0);
    chat.append_lost(&server.api().in_basin(BASINS[0])).await;
    append(&server, BASINS[0], "second").await?;
    let second = succeed(&create).await;
    let listed = succeed(&list).await;
    assert_eq!(
        [&listed["backups"][0]["id"], &listed["backups"][1]["id"]],
        [&first["id"], &second["id"]]
    );
    assert_eq!(succeed(&verify).await["id"], second["id"]);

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
    let inside = format!("{}/backups/node", dir.display());
    let refused = run(&["restore", "--from", &target, "--data-dir", &inside]).await;
    refused.assert_fails("overlaps");
    let by_id = [&verify[..], &["--at", first["id"].as_str().unwrap()]].concat();
    assert_eq!(succeed(&by_id).await["id"], first["id"]);
    fs::write(&object, "damaged")?;
    for command in [&verify[..], &whole[..]] {
        let (refused, name) = (run(command).await, object.file_name().unwrap());
        assert!(
            !refused.is_ok() && refused.says(&name.to_string_lossy()),
            "{refused:?}"
        );
    }
    assert!(!restored.data_dir.exists() && !dir.join("restored-store").exists());
    fs::remove_file(&object)?;
    assert_eq!(succeed(&create).await["copied_objects"], 1);
    server.stop().await?;

    let began = first["began_at"].as_str().unwrap();
    let part = [&whole[..], &["--at", began, "--basin", BASINS[0]]].concat();
    assert_eq!(succeed(&part).await["id"], first["id"]);
    assert!(contains(&dir.join("backups"), BASINS[1]) && contains(&dir.join("restored-store"), BASINS[0]));
    assert!(!contains(&dir.join("restored-store"), BASINS[1]) && !contains(&restored.data_dir, BASINS[1]));
    let server = restored.start().await?;
    let bodies = server.api().in_basin(BASINS[0]).bodies("s").await?;
    assert_eq!(bodies, ["first of wanted-basin"]);
    chat.assert_kept(&server.api().in_basin(BASINS[0])).await;
    server.stop().await?;

    let prune = ["backup", "prune", "--from", &target, "--keep", "0s"];
    let planned = succeed(&[&prune[..], &["--dry-run"]].concat()).await;
    assert_eq!(succeed(&list).await["backups"].as_array().map(Vec::len), Some(3));
    assert_eq!(succeed(&prune).await["removed"], planned["removed"]);
    assert_eq!(succeed(&list).await["backups"].as_array().map(Vec::len), Some(1));
    succeed(&verify).await;
    Ok(())
}

const ROOT: &str = "the-root-token-of-the-original-cell";
/// The bytes 0 to 31.
const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const SECRET_BASIN: &str = "secret-basin";

/// Requests with one access token.
struct Caller<'a>(&'a Server, &'a str);

impl Caller<'_> {
    fn request(&self, method: Method, basin: &str, path: &str) -> RequestBuilder {
        let request = http_client::new().request(method, format!("{}/v1/{path}", self.0.url()));
        request.bearer_auth(self.1).header("s2-basin", basin)
    }

    fn read(&self, basin: &str, stream: &str) -> RequestBuilder {
        self.request(Method::GET, basin, &format!("streams/{stream}/records?seq_num=0"))
    }

    fn append(&self, basin: &str, stream: &str, batch: &Value) -> RequestBuilder {
        self.request(Method::POST, basin, &format!("streams/{stream}/records"))
            .json(batch)
    }
}

async fn answer(request: RequestBuilder) -> Result<Value> {
    let response = request.send().await?;
    let (status, text) = (response.status(), response.text().await?);
    assert!(status.is_success(), "{status}: {text}");
    Ok(serde_json::from_str(&text).unwrap_or_default())
}

async fn status(request: RequestBuilder) -> Result<u16> {
    Ok(request.send().await?.status().as_u16())
}

fn with_tokens(dir: &Path, name: &str) -> Node {
    let mut node = Node::local(dir, name);
    node.args.extend(["--auth", "tokens"].map(Into::into));
    node
}

async fn restore_to(node: &Node, from: &str, more: &[&str]) -> Result<Server> {
    let data_dir = node.data_dir.display().to_string();
    let restore = [
        "restore",
        "--from",
        from,
        "--data-dir",
        &data_dir,
        "--store",
        &node.store,
    ];
    succeed(&[&restore[..], more].concat()).await;
    node.start().await
}

#[tokio::test]
async fn tokens_fences_encryption_and_imports_come_back_from_a_bucket() -> Result<()> {
    let scratch = Scratch::new("backup-bucket")?;
    let weather = Weather {
        page_len: 5,
        ..Weather::FAIR
    };
    let bucket = DocumentedStore::start(Cloud::S3, weather).await;
    let (dir, target, plain) = (scratch.path(), bucket.url("backups"), BASINS[0]);
    let mut original = with_tokens(dir, "original");
    fs::write(dir.join("root"), ROOT)?;
    original
        .args
        .extend(["--root-token-file".into(), dir.join("root").into_os_string()]);
    let server = original.start().await?;
    let root = Caller(&server, ROOT);
    for (basin, config) in [
        (plain, json!({"create_stream_on_append": true})),
        (
            SECRET_BASIN,
            json!({"create_stream_on_append": true, "stream_cipher": "aegis-256"}),
        ),
    ] {
        let ensure = root.request(Method::PUT, basin, &format!("basins/{basin}"));
        answer(ensure.json(&json!({"config": config}))).await?;
    }
    let mut secrets = Vec::new();
    for id in ["valid", "revoked"] {
        let scope = json!({"basins": {"exact": plain}, "streams": {"prefix": ""}, "ops": ["read"]});
        let issue = root.request(Method::POST, plain, "access-tokens");
        let issued = answer(issue.json(&json!({"id": id, "scope": scope}))).await?;
        secrets.push(issued["access_token"].as_str().unwrap().to_owned());
    }
    answer(root.request(Method::DELETE, plain, "access-tokens/revoked")).await?;
    let fence = json!({"records": [{"headers": [["", "fence"]], "body": "owner"}]});
    answer(root.append(plain, "fenced", &fence)).await?;
    let secret = json!({"records": [{"body": "a secret record"}]});
    answer(
        root.append(SECRET_BASIN, "s", &secret)
            .header("s2-encryption-key", KEY),
    )
    .await?;
    let begin = json!({"origin": "source", "start": {"seq_num": 100, "timestamp": 5}});
    let begun = answer(
        root.request(Method::PUT, plain, "streams/copied/import")
            .json(&begin),
    )
    .await?;
    let import = begun["import"]["id"].as_str().unwrap();
    let imported =
        |seq_num: u64| json!({"records": [{"timestamp": 5, "body": "x"}], "match_seq_num": seq_num});
    answer(
        root.append(plain, "copied", &imported(100))
            .header("millrace-import", import),
    )
    .await?;
    let data_dir = original.data_dir.display().to_string();
    succeed(&["backup", "create", "--to", &target, "--data-dir", &data_dir]).await;
    server.kill().await?;
    assert_eq!(
        succeed(&["backup", "prune", "--from", &target, "--keep", "0s"]).await["files"],
        0
    );

    // The temporary directory is not writable either.
    let open = dir.join("open").display().to_string();
    let mut command = millrace(&["restore", "--from", &target, "--data-dir", &open]);
    support::run(&mut command).await.assert_fails("--tokens revoke");
    command.args(["--tokens=keep", "--auth=none"]);
    let ran = support::run(command.env("TMPDIR", "/proc/none"))
        .await
        .assert_ok();
    assert!(
        ran.says("ran with `auth = tokens`") && ran.says("s ago)"),
        "{ran:?}"
    );

    let revoked = with_tokens(dir, "revoked");
    let server = restore_to(&revoked, &target, &["--tokens=revoke"]).await?;
    for secret in [ROOT, &secrets[0]] {
        assert_eq!(status(Caller(&server, secret).read(plain, "fenced")).await?, 401);
    }
    let mut issue = millrace(&["token", "issue", "admin", "--data-dir"]);
    let admin = support::run(issue.arg(&revoked.data_dir))
        .await
        .assert_ok()
        .stdout;
    assert_eq!(
        status(Caller(&server, admin.trim()).read(plain, "fenced")).await?,
        200
    );
    server.stop().await?;

    // Without the file of the root token.
    let restored = with_tokens(dir, "restored");
    let server = restore_to(&restored, &target, &["--tokens=keep"]).await?;
    let root = Caller(&server, ROOT);
    let valid = Caller(&server, &secrets[0]);
    assert_eq!(status(valid.read(plain, "fenced")).await?, 200);
    assert_eq!(
        status(valid.read(SECRET_BASIN, "s").header("s2-encryption-key", KEY)).await?,
        403
    );
    assert_eq!(
        status(Caller(&server, &secrets[1]).read(plain, "fenced")).await?,
        401
    );
    for (token, expected) in [("former", 412), ("owner", 200)] {
        let batch = json!({"records": [{"body": "x"}], "fencing_token": token});
        assert_eq!(
            status(root.append(plain, "fenced", &batch)).await?,
            expected,
            "{token}"
        );
    }
    let read = answer(root.read(SECRET_BASIN, "s").header("s2-encryption-key", KEY)).await?;
    assert_eq!(read["records"][0]["body"], "a secret record");
    assert!(!contains(&dir.join("restored-store"), "a secret record"));
    fs::write(dir.join("keys"), format!("'secret-basin/s' = '{KEY}'"))?;
    let mut renaming = millrace(&["restore", "--stream=secret-basin/s", "--as=secret-basin/t"]);
    renaming.args(["--from", &target, "--to", server.url(), "--to-token", ROOT]);
    support::run(renaming.arg("--keys").arg(dir.join("keys")))
        .await
        .assert_ok();
    let renamed = answer(root.read(SECRET_BASIN, "t").header("s2-encryption-key", KEY)).await?;
    assert_eq!(renamed["records"], read["records"]);
    assert_eq!(status(root.append(plain, "copied", &imported(101))).await?, 502);
    answer(
        root.append(plain, "copied", &imported(101))
            .header("millrace-import", import),
    )
    .await?;
    let end = json!({"tail": {"seq_num": 102, "timestamp": 5}, "fencing_token": ""});
    let ending = root.request(Method::POST, plain, "streams/copied/import/end");
    answer(ending.json(&end).header("millrace-import", import)).await?;
    let read = answer(root.read(plain, "copied")).await?;
    assert_eq!(
        [&read["records"][0]["seq_num"], &read["records"][1]["seq_num"]],
        [100, 101]
    );
    server.stop().await?;

    // One basin still needs tokens, gets a root token of its own, and its rewritten object still decrypts.
    let part = Node::local(dir, "part");
    let server = restore_to(&part, &target, &["--basin", SECRET_BASIN]).await?;
    let read = |token: &str| {
        Caller(&server, token)
            .read(SECRET_BASIN, "s")
            .header("s2-encryption-key", KEY)
    };
    assert_eq!(status(read(ROOT)).await?, 401);
    let new_root = fs::read_to_string(part.data_dir.join("root-token"))?;
    assert_eq!(
        answer(read(new_root.trim())).await?["records"][0]["body"],
        "a secret record"
    );
    server.stop().await?;
    Ok(())
}

#[tokio::test]
async fn a_deleted_stream_comes_back_and_the_rest_of_its_basin_stays_as_it_is() -> Result<()> {
    let scratch = Scratch::new("backup-stream")?;
    let node = Node::local(scratch.path(), "node").with(["--deletion-grace=100ms"]);
    let server = node.start().await?;
    let (api, basin) = (server.api().in_basin(BASINS[0]), BASINS[0]);
    api.create_basin().await?;
    api.append("sibling", "before").await?;
    let queue = json!({"stream": "jobs", "queue": {"prefix": "s"}});
    answer(
        Caller(&server, "any")
            .request(Method::POST, basin, "streams")
            .json(&queue),
    )
    .await?;
    api.write("deleted").await?;
    let chats = server.api();
    chats.create_basin().await?;
    let mut chat = Chat::write(&chats).await;
    let target = format!("file://{}/backups", scratch.path().display());
    succeed(&[
        "backup",
        "create",
        "--to",
        &target,
        "--data-dir",
        &node.data_dir.to_string_lossy(),
    ])
    .await;
    chat.append_lost(&chats).await;
    api.append("sibling", "after").await?;
    let (caller, config) = (Caller(&server, "any"), format!("basins/{basin}"));
    let changed = answer(
        caller
            .request(Method::PATCH, basin, &config)
            .json(&json!({"create_stream_on_append": false})),
    )
    .await?;

    let restore = |name| {
        [
            "restore",
            "--from",
            &target,
            "--to",
            server.url(),
            "--stream",
            name,
        ]
    };
    run(&restore("wanted-basin/none"))
        .await
        .assert_fails("has no stream");
    run(&restore("wanted-basin/sibling"))
        .await
        .assert_fails("already has a stream");
    let part = restore_to(&Node::local(scratch.path(), "part"), &target, &["--basin", basin]).await?;
    let copy = [
        "copy",
        part.url(),
        server.url(),
        "--finish",
        "--quiet-for=0s",
        "--exclude=wanted-basin/sibling",
        "--exclude=wanted-basin/jobs",
    ];
    for command in [restore("wanted-basin/s"), copy] {
        answer(caller.request(Method::DELETE, basin, "streams/s")).await?;
        let ran = run(&command).await.assert_ok();
        assert_eq!(ran.json()["records"], 1);
        let names_queue = ran.says("seek wanted-basin/jobs s --to 0");
        assert_eq!(names_queue, command[0] == "restore", "{ran:?}");
        run(&restore("wanted-basin/s"))
            .await
            .assert_fails("restored earlier");
        assert_eq!(api.append("s", "new").await?, 1);
        assert_eq!(api.bodies("s").await?, ["deleted", "new"]);
        assert_eq!(api.bodies("sibling").await?, ["before", "after"]);
        assert_eq!(
            answer(caller.request(Method::GET, basin, &config)).await?,
            changed
        );
    }

    answer(chats.json_stream(Method::DELETE, "chat")).await?;
    let held = restore("test-basin/chat");
    run(&held)
        .await
        .assert_fails("delete those forks, or restore under another name with --as");
    run(&[&held[..], &["--as=wanted-basin/a"]].concat())
        .await
        .assert_fails("in basin test-basin");
    succeed(&[&held[..], &["--as=test-basin/saved"]].concat()).await;
    assert_eq!(
        answer(chats.json_stream(Method::GET, "saved")).await?,
        json!([1, 2])
    );
    part.api().create_basin().await?;
    part.api().append("chat", "other").await?;
    for mode in ["--renumber", "--finish"] {
        let copy = ["copy", part.url(), server.url(), "--basin=test-basin", mode];
        run(&copy)
            .await
            .assert_fails("delete those forks, or leave it out");
    }
    succeed(&["copy", part.url(), server.url(), "--abandon"]).await;

    answer(chats.json_stream(Method::DELETE, "branch")).await?;
    for path in ["test-basin/branch", "test-basin/chat"] {
        succeed(&restore(path)).await;
    }
    chat.assert_kept(&chats).await;
    Ok(())
}

#[tokio::test]
async fn storage_check_finds_a_store_whose_concurrent_creates_all_succeed() {
    for is_racy in [false, true] {
        let bucket = DocumentedStore::behind(Cloud::S3, Weather::FAIR, move |request| {
            // Only the key of the startup check has no dash.
            if is_racy && request.path.contains('-') {
                request.headers.remove("if-none-match");
            }
            None
        })
        .await;
        let ran = run(&["storage", "check", &bucket.url("cell")]).await;
        assert_eq!(
            (ran.is_ok(), ran.says("several concurrent creates")),
            (!is_racy, is_racy),
            "{ran:?}"
        );
        assert_eq!(
            ran.json()["latency"].as_array().map(Vec::len),
            Some(if is_racy { 0 } else { 5 })
        );
        assert_eq!(bucket.keys(), [""; 0]);
    }
}

#[tokio::test]
async fn storage_check_passes_a_store_that_throttles_its_race() {
    let written = Mutex::new(BTreeSet::new());
    let bucket = DocumentedStore::behind(Cloud::S3, Weather::FAIR, move |request| {
        let is_limited = request.method == Method::PUT && request.path.contains('-');
        let is_repeated = is_limited && !written.lock().unwrap().insert(request.path.clone());
        is_repeated.then(|| refusal(429, "SlowDown"))
    })
    .await;
    let checked = succeed(&["storage", "check", &bucket.url("cell")]).await;
    assert!(checked["warnings"].to_string().contains("429"), "{checked}");
}

#[tokio::test]
async fn a_backup_and_a_store_cannot_overlap_through_another_name_or_a_variable() -> Result<()> {
    let scratch = Scratch::new("backup-overlap")?;
    let bucket = DocumentedStore::start(Cloud::S3, Weather::FAIR).await;
    let mut node = Node::local(scratch.path(), "node");
    node.store = bucket.url("cell").replace("127.0.0.1", "localhost");
    let _server = node.start().await?;
    let data_dir = format!("--data-dir={}", node.data_dir.display());
    let create = async |prefix| run(&["backup", "create", &data_dir, "--to", &bucket.url(prefix)]).await;
    create("cell/inside").await.assert_fails("overlaps");
    create("backups").await.assert_ok();

    let store = bucket.url("backups/inside");
    let (store, endpoint) = store.split_once("&endpoint=").unwrap();
    let mut restore = millrace(&["restore", "--metadata=store", "--store", store]);
    restore
        .args(["--from", &bucket.url("backups")])
        .env("AWS_ENDPOINT_URL_S3", endpoint);
    support::run(&mut restore).await.assert_fails("overlaps");
    assert!(!bucket.keys().iter().any(|key| key.contains("inside")));
    Ok(())
}

#[tokio::test]
async fn a_backup_gets_the_space_that_an_interrupted_one_kept_from_a_prune() -> Result<()> {
    let scratch = Scratch::new("backup-full")?;
    let is_full = Arc::new(AtomicBool::new(false));
    let bucket = DocumentedStore::behind(Cloud::S3, Weather::FAIR, {
        let is_full = is_full.clone();
        move |request| {
            let is_part = request.path.contains("/parts/");
            is_full.fetch_and(!(is_part && request.method == Method::DELETE), Relaxed);
            if request.path.contains("3-") && request.path.ends_with(".manifest") && !is_full.load(Relaxed) {
                return (request.method == Method::PUT).then(|| refusal(403, "AccessDenied"));
            }
            let is_refused = is_part && request.method == Method::PUT && is_full.load(Relaxed);
            is_refused.then(|| refusal(507, "XMinioStorageFull"))
        }
    })
    .await;
    let node = Node::local(scratch.path(), "node");
    let server = node.start().await?;
    let (target, data_dir) = (bucket.url("b"), node.data_dir.display().to_string());
    let create = ["backup", "create", "--to", &target, "--data-dir", &data_dir];
    // The third cannot write its manifest, and leaves the target as a kill does.
    for completes in [true, true, false] {
        assert_eq!(run(&create).await.is_ok(), completes);
        append(&server, BASINS[0], "a record").await?;
    }
    is_full.store(true, Relaxed);
    let pruned = succeed(&["backup", "prune", "--from", &target, "--keep=0s"]).await;
    assert!(pruned["waits_for"].is_string(), "{pruned}");
    let created = succeed(&create).await;
    assert_eq!(
        succeed(&["backup", "verify", "--from", &target]).await["id"],
        created["id"]
    );
    Ok(())
}

#[tokio::test]
async fn a_copy_does_not_join_the_records_from_before_and_after_a_restore() -> Result<()> {
    let scratch = Scratch::new("backup-copy")?;
    let (dir, basin) = (scratch.path(), BASINS[0]);
    let (node, other) = (Node::local(dir, "source"), Node::local(dir, "target"));
    let (source, target) = (node.start().await?, other.start().await?);
    let backups = format!("file://{}/backups", dir.display());
    source.api().in_basin(basin).write("kept").await?;
    let data_dir = node.data_dir.display().to_string();
    succeed(&["backup", "create", "--to", &backups, "--data-dir", &data_dir]).await;
    source.api().in_basin(basin).write("lost").await?;
    succeed(&["copy", source.url(), target.url()]).await;

    let restored = restore_to(&Node::local(dir, "restored"), &backups, &[]).await?;
    restored.api().in_basin(basin).write("new").await?;
    let finish = ["copy", restored.url(), target.url(), "--finish", "--quiet-for=0s"];
    run(&finish).await.assert_fails("--recopy");
    succeed(&[&finish[..], &["--recopy"]].concat()).await;
    assert_eq!(target.api().in_basin(basin).bodies("s").await?, ["kept", "new"]);
    Ok(())
}
