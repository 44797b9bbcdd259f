//! `millrace dev --nodes N`: a cluster on one machine. Each node is a process of its own.
//!
//! Their output is passed on with the number of the node in front. A node that ends by itself is reported and not
//! restarted, so that one can watch what the others do.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, ensure};
use futures::future::join_all;
use millrace_server::admin::dev_nodes::{self, CLUSTER, DevNode};
use millrace_server::admin::endpoint::reachable;
use millrace_server::output;
use millrace_server_node::data_dir::create_private;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;

use crate::serve::DEV_LOG;
use crate::{banner, container, signals};

/// The cluster port of a node is its HTTP port plus this.
const CLUSTER_PORT_DISTANCE: u16 = 1000;
/// Most nodes: as many as vote in the metadata group.
pub const NODES_MAX: i64 = 9;

pub struct Node {
    number: u16,
    http: SocketAddr,
    pub process: Child,
}

/// Exists while a node serves. A node that fails to start leaves the file of a running one alone.
struct PidFile {
    path: PathBuf,
    content: String,
}

impl PidFile {
    fn write(&self) {
        if let Err(error) = std::fs::write(&self.path, &self.content) {
            tracing::warn!(path = %self.path.display(), %error, "failed to write the process ID");
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if std::fs::read_to_string(&self.path).is_ok_and(|content| content == self.content) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Runs until `stop`, or until every node has ended. Each node gets the `further` arguments.
pub async fn run(
    nodes: u16,
    data_dir: &Path,
    store: Option<&str>,
    further: &[String],
    first_http: SocketAddr,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let data_dir = prepare(nodes, data_dir, first_http)?;
    let listed = (1..=nodes).map(|number| DevNode {
        data_dir: node_dir(&data_dir, number),
        cluster_addr: Some(cluster_addr(first_http, number).to_string()),
    });
    let _listed = dev_nodes::write(&data_dir, listed)?;
    let stored = stored(nodes, &data_dir, store);
    let arguments = [&stored, further].concat();
    let (lines, printed) = mpsc::channel(1024);
    let mut running = Vec::new();
    for number in 1..=nodes {
        running.push(start(number, nodes, &data_dir, &arguments, first_http, &lines)?);
    }
    drop(lines);
    let token_file = further
        .iter()
        .find_map(|it| it.strip_prefix("--root-token-file=").map(Path::new));
    announce(&running, &data_dir, token_file);
    if further.iter().any(|argument| argument == "--console=true") {
        output::announce(&format!("Console: http://{}/console\n", reachable(first_http)));
    }
    if stored.iter().any(|argument| argument == "none") {
        output::announce(
            "All streams are served as Express streams: an append is acknowledged once it is on the disks of \
             two of three nodes. To use the Standard class, start with a new --data-dir and a store, such as \
             --store file:///tmp/streams.",
        );
    }
    supervise(running, printed, stop).await
}

/// Checks that the ports are free, and returns the absolute path of the created directory.
pub fn prepare(nodes: u16, data_dir: &Path, first_http: SocketAddr) -> anyhow::Result<PathBuf> {
    ensure!(
        first_http.port() != 0,
        "--http-addr must not use port 0 with --nodes or --locations: the nodes use consecutive ports starting from it"
    );
    ensure!(
        first_http.port() <= u16::MAX - CLUSTER_PORT_DISTANCE - nodes,
        "the port of --http-addr must be at most {} for {nodes} nodes (got {})",
        u16::MAX - CLUSTER_PORT_DISTANCE - nodes,
        first_http.port()
    );
    // Otherwise the other nodes would wait for the one that failed, and the examples would reach another server.
    for addr in (0..nodes).map(|distance| at(first_http, distance)) {
        std::net::TcpListener::bind(addr).with_context(|| format!("failed to listen on {addr}"))?;
    }
    create_private(data_dir).with_context(|| format!("failed to create {}", data_dir.display()))?;
    Ok(std::fs::canonicalize(data_dir)?)
}

/// Prints the nodes' output until all have ended, which `stop` asks them to.
pub async fn supervise(
    mut running: Vec<Node>,
    mut printed: mpsc::Receiver<String>,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let nodes = running.len();
    tokio::pin!(stop);
    let mut stopping = false;
    loop {
        tokio::select! {
            line = printed.recv() => match line {
                Some(line) => output::announce(&line),
                // Nobody writes any more: every node has ended.
                None => break,
            },
            () = &mut stop, if !stopping => {
                stopping = true;
                for node in &running {
                    end(node);
                }
            }
        }
    }
    let ended = join_all(running.iter_mut().map(|node| node.process.wait())).await;
    let failed = ended
        .into_iter()
        .flatten()
        .filter(|status| !status.success())
        .count();
    ensure!(failed == 0, "{failed} of {nodes} nodes did not exit cleanly");
    Ok(())
}

fn start(
    number: u16,
    nodes: u16,
    data_dir: &Path,
    arguments: &[String],
    first_http: SocketAddr,
    lines: &mpsc::Sender<String>,
) -> anyhow::Result<Node> {
    let http = at(first_http, number - 1);
    let cluster = |number: u16| cluster_addr(first_http, number);
    let peers: Vec<String> = (1..=nodes).map(|n| format!("{n}={}", cluster(n))).collect();
    let mut command = server()?;
    command
        .args(["--node-id", &number.to_string()])
        .args(["--cluster", CLUSTER])
        .args(["--peers", &peers.join(",")])
        .args(["--cluster-addr", &cluster(number).to_string()])
        .arg("--cluster-plain")
        .args(["--zone", &format!("zone-{number}")])
        .args(["--http-addr", &http.to_string()])
        .arg("--data-dir")
        .arg(node_dir(data_dir, number))
        .args(arguments)
        // The first node to start cannot connect to the others yet, and the exit of a node is reported here.
        .args([
            "--log",
            &format!("{DEV_LOG},millrace_raft::grpc::channel=error,millrace_raft::network=error"),
        ]);
    spawn(&mut command, number, http, data_dir, lines)
}

fn node_dir(data_dir: &Path, number: u16) -> PathBuf {
    data_dir.join(format!("node-{number}"))
}

fn cluster_addr(first_http: SocketAddr, number: u16) -> SocketAddr {
    at(reachable(first_http), CLUSTER_PORT_DISTANCE + number - 1)
}

pub fn server() -> anyhow::Result<Command> {
    let mut command =
        Command::new(std::env::current_exe().context("failed to locate the millrace executable")?);
    command.arg("server");
    Ok(command)
}

pub fn spawn(
    command: &mut Command,
    number: u16,
    http: SocketAddr,
    data_dir: &Path,
    lines: &mpsc::Sender<String>,
) -> anyhow::Result<Node> {
    let mut process = command
        .env(signals::STOP_WITH_INPUT, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("failed to start node {number}"))?;
    if let (Some(stdout), Some(stderr)) = (process.stdout.take(), process.stderr.take()) {
        let pid_file = PidFile {
            path: data_dir.join(format!("node-{number}.pid")),
            content: format!("{}\n", process.id().context("the node has no process ID")?),
        };
        tokio::spawn(until_ended(number, stdout, stderr, lines.clone(), pid_file));
    }
    Ok(Node {
        number,
        http: reachable(http),
        process,
    })
}

/// The arguments for the stores. From three nodes on, the disks of the first three are the replica stores and nothing
/// else is needed, as on three machines. Fewer nodes share a directory. So do more if `store` says so, or if they did
/// before.
fn stored(nodes: u16, data_dir: &Path, store: Option<&str>) -> Vec<String> {
    let shared = data_dir.join("streams");
    let store = match store {
        Some(store) => store.to_owned(),
        None if nodes < 3 || shared.is_dir() => format!("file://{}", shared.display()),
        None => "none".to_owned(),
    };
    let mut stored = vec!["--store".to_owned(), store];
    if nodes >= 3 {
        stored.extend(["--express".to_owned(), "disk://1,disk://2,disk://3".to_owned()]);
    }
    stored
}

pub fn at(first: SocketAddr, distance: u16) -> SocketAddr {
    SocketAddr::new(first.ip(), first.port() + distance)
}

/// Passes on all that a node prints, and then that it has ended.
async fn until_ended(
    number: u16,
    stdout: impl AsyncRead + Unpin,
    stderr: impl AsyncRead + Unpin,
    lines: mpsc::Sender<String>,
    pid_file: PidFile,
) {
    tokio::join!(
        pass_on(number, stdout, &lines, &pid_file),
        pass_on(number, stderr, &lines, &pid_file)
    );
    drop(pid_file);
    let _ = lines.send(format!("[node {number}] exited")).await;
}

async fn pass_on(
    number: u16,
    output: impl AsyncRead + Unpin,
    lines: &mpsc::Sender<String>,
    pid_file: &PidFile,
) {
    let mut output = BufReader::new(output).lines();
    while let Ok(Some(line)) = output.next_line().await {
        if line.starts_with("listening ") {
            pid_file.write();
        }
        if lines.send(format!("[node {number}] {line}")).await.is_err() {
            return;
        }
    }
}

/// Asks the node to stop. Ctrl-C in a terminal has reached it already, which does no harm.
fn end(node: &Node) {
    let pid = node.process.id().and_then(|id| Pid::from_raw(id as i32));
    if let Some(pid) = pid
        && let Err(error) = kill_process(pid, Signal::TERM)
    {
        tracing::warn!(node = node.number, %error, "failed to send SIGTERM to the node");
    }
}

fn announce(nodes: &[Node], data_dir: &Path, token_file: Option<&Path>) {
    output::announce(&format!("{} nodes, data in {}", nodes.len(), data_dir.display()));
    for node in nodes {
        let pid = node.process.id().unwrap_or_default();
        output::announce(&format!(
            "  node {}  http://{}  pid {pid}",
            node.number, node.http
        ));
    }
    if let Some(first) = nodes.first() {
        banner::print_examples(
            &format!("http://{}", first.http),
            false,
            token_file,
            Some(data_dir),
        );
        output::announce(&format!(
            "\nEvery node serves every stream. Check cluster health with:\n  \
             {} cluster status --data-dir {}",
            banner::program(""),
            banner::quoted(data_dir)
        ));
    }
    if nodes.len() >= 3 && !container::is_image() {
        // Not the first node, which the examples connect to.
        let pid = banner::cat(&data_dir.join("node-2.pid"));
        output::announce(&format!("Test failover with:\n  kill -9 $({pid})"));
    }
    output::announce("\nCtrl-C stops all nodes; run the same command again to restart them.\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_end_of_a_node_is_told_once_and_last() {
        let (lines, mut printed) = mpsc::channel(8);
        let running = tempfile::NamedTempFile::new().unwrap();
        let pid_file = PidFile {
            path: running.path().into(),
            content: "7\n".into(),
        };
        until_ended(2, &b""[..], &b"no room\n"[..], lines, pid_file).await;
        assert_eq!(std::fs::read(running.path()).unwrap(), b"");
        let mut all = Vec::new();
        printed.recv_many(&mut all, 8).await;
        assert_eq!(all, ["[node 2] no room", "[node 2] exited"]);
    }

    #[test]
    fn three_nodes_share_a_directory_if_they_are_told_to_or_did_before() {
        let data_dir = tempfile::tempdir().unwrap();
        let data_dir = data_dir.path();
        let shared = format!("file://{}", data_dir.join("streams").display());
        let store = |nodes, told| stored(nodes, data_dir, told).swap_remove(1);
        assert_eq!(store(2, None), shared);
        assert_eq!(store(3, None), "none");
        assert_eq!(store(3, Some("memory://")), "memory://");
        std::fs::create_dir(data_dir.join("streams")).unwrap();
        assert_eq!(store(3, None), shared);
    }
}
