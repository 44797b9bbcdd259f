//! `millrace recover` with real processes: node 3 survives, and nodes 1 and 2 come back.

use std::ffi::OsString;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use millrace_jepsen::live::ports::Ports;
use millrace_testkit::http_client;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::support::{Node, READY_WITHIN, Scratch, Server, program};

const BASIN: &str = "lost-majority";
const FENCED: &str = "was removed by `millrace recover`";

/// Runs a command whose standard input is a terminal, at which its first argument is typed.
const TYPING: &str = "
import os, pty, subprocess, sys
keyboard, terminal = pty.openpty()
os.write(keyboard, sys.argv[1].encode() + b'\\n')
sys.exit(subprocess.call(sys.argv[2:], stdin=terminal))
";

/// A sequence number and a body.
type Record = (u64, String);

struct Cluster {
    nodes: [Node; 3],
    ports: Ports,
    scratch: Scratch,
}

impl Cluster {
    /// On a shared directory, unless `more` has `--express`.
    async fn start(more: &[&str]) -> (Self, [Server; 3]) {
        let (scratch, ports) = (Scratch::new("recover").unwrap(), Ports::reserve(3).unwrap());
        let address = |number: usize| format!("127.0.0.1:{}", ports[number - 1]);
        let store = if more.contains(&"--express") {
            "none".to_owned()
        } else {
            format!("file://{}", scratch.path().join("store").display())
        };
        let nodes = [1, 2, 3].map(|number: usize| {
            let mut node = Node::on_store(scratch.path(), &format!("node-{number}"), store.clone());
            let own = [
                format!("--node-id={number}"),
                format!("--peers=1={},2={},3={}", address(1), address(2), address(3)),
                format!("--cluster-addr={}", address(number)),
                "--channels-in-use-min=1000".to_owned(),
            ];
            node.args.extend(own.map(OsString::from));
            let shared = ["--cluster=streams", "--cluster-plain", "--election-timeout=1s"];
            node.args.extend(shared.iter().chain(more).map(OsString::from));
            node
        });
        let started = join_all(nodes.iter().map(Node::start)).await;
        let servers: Vec<Server> = started.into_iter().map(Result::unwrap).collect();
        let (url, config) = (
            servers[0].url(),
            json!({"config": {"create_stream_on_append": true}}),
        );
        until(async || {
            send(url, Method::PUT, &format!("basins/{BASIN}"), &config)
                .await
                .0
                < 300
        })
        .await;
        (
            Self {
                nodes,
                ports,
                scratch,
            },
            servers.try_into().unwrap(),
        )
    }

    /// The report if there is one, and the error if it fails.
    async fn recover(&self, index: usize, args: &[&str]) -> (Value, Option<String>) {
        let node = &self.nodes[index];
        let mut command = Command::new(program());
        command.args(["recover", "--json", "--store", &node.store, "--data-dir"]);
        run(command.arg(&node.data_dir).args(&node.args).args(args)).await
    }

    /// Recovers node 3, and types `answer` at the prompt. Returns whether it succeeded, and all that it printed.
    async fn recover_typing(&self, answer: &str) -> (bool, String) {
        let node = &self.nodes[2];
        let mut python = Command::new("python3");
        python.args(["-c", TYPING, answer]).arg(program());
        python.args(["recover", "--store", &node.store, "--data-dir"]);
        python
            .arg(&node.data_dir)
            .args(&node.args)
            .env_remove("MILLRACE_CONFIG");
        let output = python.output().await.expect("python3 is installed");
        let printed = [output.stdout, output.stderr].concat();
        (
            output.status.success(),
            String::from_utf8_lossy(&printed).into_owned(),
        )
    }

    /// An operator's command at node 3.
    async fn operate(&self, args: &[&str]) -> Option<String> {
        let node = format!("--node=127.0.0.1:{}", self.ports[2]);
        let reach = [node.as_str(), "--cluster=streams", "--cluster-plain"];
        run(Command::new(program()).args(args).args(reach)).await.1
    }
}

async fn run(command: &mut Command) -> (Value, Option<String>) {
    let command = command.env_remove("MILLRACE_CONFIG").stdin(Stdio::null());
    let output = command.kill_on_drop(true).output().await.unwrap();
    let said = String::from_utf8_lossy(&[output.stderr, output.stdout.clone()].concat()).into_owned();
    let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (report, (!output.status.success()).then_some(said))
}

#[track_caller]
fn assert_says(error: Option<String>, text: &str) {
    assert!(
        error.as_ref().is_some_and(|error| error.contains(text)),
        "{error:?}"
    );
}

async fn until(mut is_done: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + READY_WITHIN;
    while !is_done().await {
        assert!(Instant::now() < deadline, "timed out");
        sleep(Duration::from_millis(50)).await;
    }
}

/// The status is 599 if there is no answer.
async fn send(url: &str, method: Method, path: &str, body: &Value) -> (u16, Value) {
    let client = http_client::builder().timeout(READY_WITHIN).build().unwrap();
    let mut request = client
        .request(method, format!("{url}/v1/{path}"))
        .header("s2-basin", BASIN);
    if !body.is_null() {
        request = request.json(body);
    }
    match request.send().await {
        Ok(answer) => (answer.status().as_u16(), answer.json().await.unwrap_or_default()),
        Err(_) => (599, Value::Null),
    }
}

async fn try_append(url: &str, stream: &str, text: &str) -> Option<Record> {
    let body = json!({"records": [{"body": text}]});
    let (_, answer) = send(url, Method::POST, &format!("streams/{stream}/records"), &body).await;
    Some((answer["start"]["seq_num"].as_u64()?, text.to_owned()))
}

/// Each attempt has a body of its own.
async fn append(url: &str, stream: &str) -> Record {
    static ATTEMPTS: AtomicU64 = AtomicU64::new(0);
    let deadline = Instant::now() + READY_WITHIN;
    loop {
        let text = format!("single-{}", ATTEMPTS.fetch_add(1, Ordering::Relaxed));
        if let Some(record) = try_append(url, stream, &text).await {
            return record;
        }
        assert!(Instant::now() < deadline, "no append to {stream} succeeds");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Appends until the node does not acknowledge.
async fn load(url: String, stream: String, count: Arc<AtomicU64>) -> Vec<Record> {
    let mut acknowledged = Vec::new();
    while let Some(record) = try_append(&url, &stream, &format!("load-{}", acknowledged.len())).await {
        acknowledged.push(record);
        count.fetch_add(1, Ordering::Relaxed);
    }
    acknowledged
}

/// The stream takes appends, has no gap and no record twice, and has everything that was acknowledged.
async fn assert_has(url: &str, stream: &str, acknowledged: &[Record]) {
    let last = append(url, stream).await;
    let mut records: Vec<Record> = Vec::new();
    while records.len() as u64 <= last.0 {
        let path = format!("streams/{stream}/records?seq_num={}", records.len());
        let (status, batch) = send(url, Method::GET, &path, &Value::Null).await;
        assert_eq!(status, 200, "{path}: {batch}");
        for record in batch["records"].as_array().unwrap() {
            assert_eq!(record["seq_num"], records.len());
            records.push((records.len() as u64, record["body"].as_str().unwrap().to_owned()));
        }
    }
    for record in acknowledged.iter().chain([&last]) {
        assert_eq!(records.get(record.0 as usize), Some(record), "in {stream}");
    }
    let bodies: std::collections::BTreeSet<_> = records.iter().map(|record| &record.1).collect();
    assert_eq!(bodies.len(), records.len(), "a record is in {stream} twice");
}

/// Starts the nodes together. All must stop without having served.
async fn assert_refused(nodes: &[Node]) {
    for started in join_all(nodes.iter().map(Node::start)).await {
        assert_says(started.err().map(|error| error.to_string()), FENCED);
    }
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_and_the_killed_majority_refuses_to_start() {
    let (cluster, servers) = Cluster::start(&["--flush-interval=300ms"]).await;
    let mut loads = Vec::new();
    let count = Arc::new(AtomicU64::new(0));
    for number in 0..4 {
        let stream = format!("s{number}");
        // Once node 3 has served the stream, it knows it.
        append(servers[2].url(), &stream).await;
        loads.push((stream, servers[number % 2].url().to_owned()));
    }
    let start =
        |(stream, url): (String, String)| (stream.clone(), tokio::spawn(load(url, stream, count.clone())));
    let loads: Vec<_> = loads.into_iter().map(start).collect();
    until(async || count.load(Ordering::Relaxed) >= 200).await;
    let [one, two, three] = servers;
    let (one, two) = tokio::join!(one.kill(), two.kill());
    one.and(two).unwrap();
    assert_says(
        cluster.recover(2, &["--dry-run"]).await.1,
        "in use by another process",
    );
    three.kill().await.unwrap();

    assert_says(
        cluster.recover(2, &["--yes", "other"]).await.1,
        "this cluster's name is",
    );
    assert_says(cluster.recover(2, &[]).await.1, "pass --yes");
    let (succeeded, printed) = cluster.recover_typing("stream").await;
    assert!(!succeeded && printed.contains("nothing was changed"), "{printed}");
    let (succeeded, printed) = cluster.recover_typing("streams").await;
    assert!(succeeded, "{printed}");
    for text in [
        "no loss of acknowledged records",
        "(nodes 1, 2) must be off",
        "Recovered: node 3",
    ] {
        assert!(printed.contains(text), "{printed}");
    }
    let again = cluster.recover(2, &["--yes", "streams"]).await;
    assert_eq!(again, (json!({"outcome": "not_needed"}), None));

    // Only the store can tell them: the survivor is not running.
    assert_refused(&cluster.nodes[..2]).await;
    assert_says(cluster.recover(0, &["--yes", "streams"]).await.1, FENCED);
    let survivor = cluster.nodes[2].start().await.unwrap();
    assert_refused(&cluster.nodes[..1]).await;
    let empty = Node {
        data_dir: cluster.scratch.path().join("empty"),
        ..cluster.nodes[1].clone()
    };
    assert_refused(&[empty]).await;
    for (stream, load) in loads {
        assert_has(survivor.url(), &stream, &load.await.unwrap()).await;
    }
    assert_eq!(cluster.operate(&["storage", "verify"]).await, None);
}

#[tokio::test]
async fn a_survivor_that_was_behind_gets_the_records_and_stops_a_majority_that_was_suspended() {
    let (cluster, [one, two, three]) = Cluster::start(&["--flush-interval=100ms", "--reader-grace=1s"]).await;
    let mut acknowledged = vec![append(three.url(), "known").await];
    three.terminate().await.unwrap();
    assert_says(
        cluster.recover(2, &["--dry-run"]).await.1,
        "no recovery is needed",
    );

    // The two go on until chunks that node 3 would need are flushed and deleted.
    let wal = cluster.scratch.path().join("store/wal");
    acknowledged.push(append(one.url(), "known").await);
    let before = files(&wal);
    acknowledged.push(append(one.url(), "known").await);
    let written: Vec<_> = files(&wal)
        .into_iter()
        .filter(|file| !before.contains(file))
        .collect();
    until(async || written.is_empty() || written.iter().any(|file| !file.exists())).await;
    acknowledged.push(append(two.url(), "known").await);
    append(one.url(), "unknown").await;
    for server in [&one, &two] {
        server.signal("STOP").await.unwrap();
    }

    let (report, error) = cluster.recover(2, &["--yes", "streams"]).await;
    assert_says(error, "--accept-loss");
    let losses = report["losses"].as_array().unwrap();
    for kind in ["listening", "unknown_stream"] {
        assert!(losses.iter().any(|loss| loss["kind"] == kind), "{report}");
    }
    let (report, error) = cluster.recover(2, &["--yes", "streams", "--accept-loss"]).await;
    assert_eq!((error, &report["behind"]), (None, &json!(true)));
    assert!(report["kept_objects"].as_u64() > Some(0), "{report}");

    for server in [&one, &two] {
        server.signal("CONT").await.unwrap();
    }
    until(async || one.log_text().contains(FENCED) && two.log_text().contains(FENCED)).await;
    let survivor = cluster.nodes[2].start().await.unwrap();
    assert_has(survivor.url(), "known", &acknowledged).await;
    assert_eq!(cluster.operate(&["storage", "verify"]).await, None);
}

#[tokio::test]
async fn on_their_own_disks_the_lost_nodes_refuse_for_good_once_they_have_met_the_survivor() {
    let (cluster, servers) = Cluster::start(&["--express", "disk://1,disk://2,disk://3"]).await;
    append(servers[2].url(), "open").await;
    for killed in join_all(servers.map(Server::kill)).await {
        killed.unwrap();
    }
    assert_says(cluster.recover(2, &["--dry-run"]).await.1, "pass --zones-from 3");
    let args = ["--yes", "streams", "--zones-from", "3", "--accept-loss"];
    let (report, error) = cluster.recover(2, &args).await;
    assert_eq!((error, &report["shared_store"]), (None, &json!(false)));
    let losses = report["losses"].as_array().unwrap();
    assert!(losses.iter().any(|loss| loss["stream"] == "open"), "{report}");

    let survivor = cluster.nodes[2].start().await.unwrap();
    assert_refused(&cluster.nodes[..2]).await;
    let address = format!("127.0.0.1:{}", cluster.ports[0]);
    assert_says(cluster.operate(&["cluster", "add", "1", &address]).await, FENCED);
    survivor.kill().await.unwrap();
    assert_refused(&cluster.nodes[..2]).await;
}

/// Everything below a directory that may change meanwhile.
fn files(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let below = |path: std::path::PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    entries.flat_map(|entry| below(entry.path())).collect()
}
