//! What a cluster says of itself while something of it is lost: in answers to probes, metrics, logs and to operators.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use millrace_api::config::{StorageClass, StreamConfig};
use millrace_jepsen::live::ports::Ports;
use millrace_server_service::operations::types::CreateStream;
use millrace_testkit::http_client;
use millrace_wal::fault::{Fault, Op, Rule};
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use tokio::time::{Instant, sleep};

use crate::cell::{Cell, PATIENCE, express, free_ports, stream};
use crate::processes::{Process, ready, start};

/// Three processes. Their logs have nothing but errors.
struct Nodes {
    dir: tempfile::TempDir,
    ports: Ports,
    running: [Option<Process>; 3],
    client: reqwest::Client,
}

impl Nodes {
    async fn start() -> Self {
        let mut nodes = Self {
            dir: tempfile::tempdir().unwrap(),
            ports: free_ports(6),
            running: [None, None, None],
            client: http_client::builder().timeout(PATIENCE).build().unwrap(),
        };
        for node in 0..3 {
            nodes.spawn(node);
        }
        for node in nodes.running.iter().flatten() {
            ready(&nodes.client, node).await;
        }
        nodes.until_status("all is well", true, "healthy").await;
        nodes
    }

    fn spawn(&mut self, node: usize) {
        self.running[node] = Some(start(self.dir.path(), &self.ports, node));
    }

    /// SIGTERM, and waits until the process has ended.
    async fn stop(&mut self, node: usize) {
        let mut process = self.running[node].take().expect("it runs");
        let pid = process.child.id().to_string();
        let told = Command::new("kill").args(["-TERM", &pid]).status().unwrap();
        assert!(told.success());
        let deadline = Instant::now() + PATIENCE;
        while process.child.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "node {} ends in time", node + 1);
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// The errors of the process that runs as this node, or did so last.
    fn errors(&self, node: usize) -> Vec<String> {
        let log = fs::read_to_string(self.dir.path().join(format!("node-{node}.log"))).unwrap();
        log.lines().map(str::to_owned).collect()
    }

    fn http(&self, node: usize) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.ports[3 + node]))
    }

    async fn get(&self, node: usize, path: &str) -> (u16, String) {
        let url = format!("http://{}{path}", self.http(node));
        let answer = self.client.get(url).send().await.expect("an answer");
        (answer.status().as_u16(), answer.text().await.unwrap())
    }

    /// Until the answer has the status and a line that begins so.
    async fn until(&self, node: usize, path: &str, status: u16, begins: &str) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let (code, text) = self.get(node, path).await;
            if code == status && text.lines().any(|line| line.starts_with(begins)) {
                return;
            }
            assert!(Instant::now() < deadline, "no {status} {begins:?}: {code} {text}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    fn cluster_addrs(&self) -> Vec<SocketAddr> {
        let ports = self.ports[..3].iter();
        ports
            .map(|port| SocketAddr::from(([127, 0, 0, 1], *port)))
            .collect()
    }

    async fn until_status(&self, what: &str, healthy: bool, says: &str) {
        until_status(&self.cluster_addrs(), what, healthy, says).await;
    }
}

/// What the cluster says of itself, and whether that is good.
async fn status(nodes: &[SocketAddr]) -> (bool, String) {
    cluster(nodes, &["status"]).await
}

/// Whether `millrace cluster` did or found what was asked for, and what it printed.
async fn cluster(nodes: &[SocketAddr], command: &[&str]) -> (bool, String) {
    let nodes = nodes
        .iter()
        .flat_map(|node| ["--node".to_owned(), node.to_string()]);
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_millrace"));
    program
        .arg("cluster")
        .args(command)
        .arg("--cluster-plain")
        .args(nodes);
    let output = program.output().await.expect("the command runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text)
}

async fn until_status(nodes: &[SocketAddr], what: &str, healthy: bool, says: &str) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let (is_healthy, text) = status(nodes).await;
        if is_healthy == healthy && text.starts_with(says) {
            return;
        }
        assert!(Instant::now() < deadline, "not in time: {what}; last was {text}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_majority_is_told_once_and_everywhere() {
    let mut nodes = Nodes::start().await;
    for node in 0..3 {
        assert_eq!(nodes.get(node, "/readyz").await.0, 200);
        assert_eq!(nodes.get(node, "/livez").await, (200, "alive\n".to_owned()));
        nodes
            .until(node, "/metrics", 200, "millrace_raft_has_leader 1")
            .await;
    }
    drop((nodes.running[0].take(), nodes.running[1].take()));
    nodes.until(2, "/readyz", 503, "no_lease: ").await;
    nodes
        .until(2, "/metrics", 200, "millrace_raft_has_leader 0")
        .await;
    nodes
        .until(2, "/metrics", 200, r#"millrace_condition{name="no_lease"} 1"#)
        .await;
    assert_eq!(nodes.get(2, "/health").await.0, 200, "as ever");
    assert_eq!(nodes.get(2, "/livez").await.0, 200, "a restart does not help");
    nodes.until_status("two are gone", false, "no leader").await;
    let errors = nodes.errors(2);
    assert!(errors.len() == 1 && errors[0].contains("no_lease"), "{errors:?}");

    nodes.spawn(0);
    nodes.until(2, "/readyz", 200, "ready").await;
    nodes.spawn(1);
    nodes.until_status("all are back", true, "healthy").await;
    assert_eq!(nodes.errors(2), errors, "its end is no error");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_that_waits_for_a_majority_says_so_once() {
    let mut nodes = Nodes::start().await;
    for node in 0..3 {
        nodes.stop(node).await;
    }
    nodes.spawn(0);
    let deadline = Instant::now() + PATIENCE;
    while nodes.errors(0).is_empty() {
        assert!(Instant::now() < deadline, "the node waits in silence");
        sleep(Duration::from_millis(200)).await;
    }
    nodes.spawn(1);
    ready(&nodes.client, nodes.running[0].as_ref().unwrap()).await;
    let errors = nodes.errors(0);
    assert!(errors.len() == 1 && errors[0].contains("no_lease"), "{errors:?}");
}

/// What the documented loop relies on: stop a node, start it again, wait for `healthy`, go on to the next one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_not_healthy_while_a_node_restarts_and_no_stop_is_an_error() {
    let mut nodes = Nodes::start().await;
    for node in 0..3 {
        nodes.stop(node).await;
        let (healthy, text) = status(&nodes.cluster_addrs()).await;
        assert!(!healthy, "node {} is gone: {text}", node + 1);
        assert_eq!(nodes.errors(node), [""; 0], "of an ordinary stop");
        nodes.spawn(node);
        ready(&nodes.client, nodes.running[node].as_ref().unwrap()).await;
        nodes.until_status("it is back", true, "healthy").await;
    }
    for node in 0..3 {
        nodes.stop(node).await;
        assert_eq!(nodes.errors(node), [""; 0], "of an ordinary stop");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_says_so_and_nobody_else_complains() {
    let nodes = Nodes::start().await;
    let (removed, said) = cluster(&nodes.cluster_addrs(), &["remove", "3"]).await;
    assert!(removed, "{said}");
    nodes.until(2, "/readyz", 503, "removed: ").await;
    nodes
        .until(2, "/metrics", 200, r#"millrace_condition{name="removed"} 1"#)
        .await;
    let errors = nodes.errors(2);
    assert!(errors.len() == 1 && errors[0].contains("removed"), "{errors:?}");

    nodes.until_status("two are left", true, "healthy").await;
    for node in 0..2 {
        assert_eq!(nodes.get(node, "/readyz").await.0, 200);
        assert_eq!(nodes.errors(node), [""; 0]);
    }
}

/// The leader waits for five minutes before it wakes anybody, so this takes six: `-- --ignored` runs it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes six minutes"]
async fn a_node_that_stays_away_is_told_by_the_leader_alone_after_five_minutes() {
    let mut nodes = Nodes::start().await;
    nodes.stop(2).await;
    let stopped = Instant::now();
    let told = r#"millrace_condition{name="member_silent"} 1"#;
    let leader = loop {
        let (healthy, text) = status(&nodes.cluster_addrs()).await;
        assert!(
            !healthy && text.contains("node 3"),
            "from the first second on: {text}"
        );
        let mut tells = Vec::new();
        for node in 0..2 {
            assert_eq!(nodes.get(node, "/readyz").await.0, 200);
            tells.push(nodes.get(node, "/metrics").await.1.contains(told));
        }
        if let Some(leader) = tells.iter().position(|tells| *tells) {
            break leader;
        }
        assert!(
            stopped.elapsed() < Duration::from_secs(330) + PATIENCE,
            "nobody says so"
        );
        sleep(Duration::from_secs(1)).await;
    };
    assert!(
        stopped.elapsed() >= Duration::from_secs(300),
        "after {:?}",
        stopped.elapsed()
    );
    let errors = nodes.errors(leader);
    assert!(
        errors.len() == 1 && errors[0].contains("member_silent"),
        "{errors:?}"
    );
    assert_eq!(nodes.errors(1 - leader), [""; 0]);

    nodes.spawn(2);
    nodes.until_status("it is back", true, "healthy").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_set_off_is_told_by_its_node_alone() {
    const HOUR_MS: i64 = 3600 * 1000;
    let cell = Cell::start().await;
    until_status(cell.cluster_addrs(), "all is well", true, "healthy").await;
    cell.world(1).set_clock(HOUR_MS);
    let says = async |node: usize| {
        let answer = http_client::get(format!("http://{}/metrics", cell.http(node))).await;
        let text = answer.expect("an answer").text().await.expect("its text");
        text.contains(r#"millrace_condition{name="clock_off"} 1"#)
    };
    let deadline = Instant::now() + PATIENCE;
    while !says(1).await {
        assert!(Instant::now() < deadline, "the node never says so");
        sleep(Duration::from_millis(200)).await;
    }
    assert!(!says(0).await && !says(2).await, "their clocks are right");
    let (healthy, text) = status(cell.cluster_addrs()).await;
    assert!(
        healthy && text.contains("node 2") && text.contains("ahead"),
        "{text}"
    );

    cell.world(1).set_clock(0);
    until_status(cell.cluster_addrs(), "it is right again", true, "healthy\n").await;
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_store_that_takes_nothing_is_told_until_it_has_all_again() {
    let cell = Cell::start_with(express).await;
    let config = StreamConfig {
        storage_class: Some(StorageClass::Express),
        ..StreamConfig::default()
    };
    let request = CreateStream {
        config: config.into(),
        ..CreateStream::default()
    };
    until_status(cell.cluster_addrs(), "all is well", true, "healthy").await;
    let name = stream("s");
    let created = cell.node(0).create_stream(&cell.basin, name.clone(), request);
    created.await.expect("a stream");

    // As a disk that is full: what it has can be read.
    cell.second_zone.add(Rule::new(Fault::FailBefore).op(Op::Create));
    let deadline = Instant::now() + PATIENCE;
    loop {
        cell.append(0, &name, "two of three are enough")
            .await
            .expect("an ack");
        let (healthy, text) = status(cell.cluster_addrs()).await;
        if !healthy && text.contains("zone 2 is failing writes") {
            break;
        }
        assert!(Instant::now() < deadline, "{text}");
    }
    // Nobody else has to do without the node.
    let ready = http_client::get(format!("http://{}/readyz", cell.http(0)))
        .await
        .unwrap();
    assert_eq!(ready.status(), 200);

    // Nobody appends any more: that it is well again is found out all the same.
    cell.second_zone.heal();
    until_status(cell.cluster_addrs(), "the zone has all", true, "healthy").await;
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_come_in_the_format_that_their_type_names() {
    let nodes = Nodes::start().await;
    let url = format!("http://{}/metrics", nodes.http(0));
    for (accept, content_type, counter, last) in [
        (
            "application/openmetrics-text;version=1.0.0,text/plain;q=0.5",
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            "# TYPE millrace_flushes counter",
            Some("# EOF"),
        ),
        (
            "*/*",
            "text/plain; version=0.0.4; charset=utf-8",
            "# TYPE millrace_flushes_total counter",
            None,
        ),
    ] {
        let answer = nodes
            .client
            .get(&url)
            .header(ACCEPT, accept)
            .send()
            .await
            .unwrap();
        assert_eq!(answer.headers()[CONTENT_TYPE], content_type);
        let text = answer.text().await.unwrap();
        assert!(text.lines().any(|line| line == counter), "{text}");
        assert_eq!(text.lines().last().filter(|line| *line == "# EOF"), last);
    }
}
