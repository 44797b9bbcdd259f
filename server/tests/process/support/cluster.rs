//! A cluster of processes on one store, and an operator's commands for it.

use std::ffi::OsString;
use std::ops::{Index, IndexMut};
use std::process::Stdio;
use std::time::Duration;

use millrace_jepsen::live::ports::Ports;
use millrace_jepsen::live::process::{Process, TIMEOUT};
use millrace_testkit::wait::eventually;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::sleep;

use super::{Api, Node, Ran, Scratch, millrace, run};

/// The IDs of the initial members.
pub const FOUNDERS: [usize; 3] = [1, 2, 3];
/// Between two runs of a command that is repeated, since each starts a process.
const COMMAND_INTERVAL: Duration = Duration::from_millis(50);

/// Nodes are indexed by their IDs. Node 4 is not an initial member. Their logs have only errors.
pub struct Cluster {
    running: [Option<Process>; 4],
    nodes: [Node; 4],
    /// Options of every operator command.
    pub operator: Vec<OsString>,
    host: &'static str,
    ports: Ports,
    pub scratch: Scratch,
}

impl Cluster {
    /// No node runs yet.
    pub fn new() -> Self {
        Self::on_host("127.0.0.1")
    }

    /// Nodes and operators dial this name of the loopback address.
    pub fn on_host(host: &'static str) -> Self {
        let (scratch, ports) = (Scratch::new("cluster").unwrap(), Ports::reserve(8).unwrap());
        let store = format!("file://{}", scratch.path().join("store").display());
        let peers = FOUNDERS.map(|id| format!("{id}={host}:{}", ports[id - 1]));
        let nodes = [1, 2, 3, 4].map(|id: usize| {
            let node = Node {
                http_addr: format!("127.0.0.1:{}", ports[3 + id]),
                ..Node::on_store(scratch.path(), &format!("node-{id}"), store.clone())
            };
            node.with([
                format!("--node-id={id}"),
                format!("--peers={}", peers.join(",")),
                format!("--cluster-addr=127.0.0.1:{}", ports[id - 1]),
            ])
            .with(["--cluster-plain", "--election-timeout=1s", "--log=error"])
            // Streams are spread over all nodes, however little they write.
            .with(["--channels-in-use-min=1000"])
        });
        Self {
            running: Default::default(),
            nodes,
            operator: vec!["--cluster-plain".into()],
            host,
            ports,
            scratch,
        }
    }

    /// Adds arguments to every node.
    pub fn with(mut self, args: &[&str]) -> Self {
        for node in &mut self.nodes {
            node.args.extend(args.iter().map(Into::into));
        }
        self
    }

    /// Stores all records in these Express zones, without a shared store.
    pub fn only_on_zones(mut self, zones: &str) -> Self {
        for node in &mut self.nodes {
            "none".clone_into(&mut node.store);
        }
        self.with(&["--express", zones])
    }

    /// Starts the founders, waits until they are healthy, and creates the basin.
    pub async fn start(mut self) -> Self {
        self.start_nodes(&FOUNDERS).await;
        self.until_healthy().await;
        self.api(1).create_basin().await.unwrap();
        self
    }

    /// Starts the nodes together, and waits until each serves.
    pub async fn start_nodes(&mut self, ids: &[usize]) {
        for id in ids {
            self.spawn(*id);
        }
        for id in ids {
            self.ready(*id).await;
        }
    }

    pub fn spawn(&mut self, id: usize) {
        self.spawn_as(id, millrace(&[]));
    }

    /// With a program that takes the arguments of `millrace`.
    pub fn spawn_as(&mut self, id: usize, program: Command) {
        let mut command = self[id].server(program);
        let process = Process::spawn_with(&mut command, &self[id].log, |it| it.stdout(Stdio::null()));
        self.running[id - 1] = Some(process.unwrap());
    }

    pub async fn ready(&mut self, id: usize) {
        let api = &self.api(id);
        let health = || async move { api.is_ok("/health").await.then_some(()) };
        self.process(id)
            .wait_for("/health", TIMEOUT, health)
            .await
            .unwrap();
    }

    /// The latest process of a node. It may have exited.
    pub fn process(&mut self, id: usize) -> &mut Process {
        self.running[id - 1].as_mut().expect("it was started")
    }

    pub async fn kill(&mut self, ids: &[usize]) {
        for id in ids {
            self.process(*id).kill().await.unwrap();
        }
    }

    pub fn api(&self, id: usize) -> Api {
        Api::new(&format!("http://{}", self[id].http_addr))
    }

    /// Where other nodes and operators reach a node.
    pub fn address(&self, id: usize) -> String {
        format!("{}:{}", self.host, self.ports[id - 1])
    }

    /// Runs a command of an operator who knows the nodes `through`.
    pub async fn operate(&self, through: &[usize], args: &[&str]) -> Ran {
        let nodes = through.iter().map(|id| format!("--node={}", self.address(*id)));
        run(millrace(args).args(nodes).args(&self.operator)).await
    }

    /// Runs `millrace cluster`.
    pub async fn run(&self, through: &[usize], args: &[&str]) -> Ran {
        let timeout: &[&str] = if args[0] == "status" {
            &[]
        } else {
            &["--timeout=60s"]
        };
        self.operate(through, &[&["cluster"], args, timeout].concat())
            .await
    }

    /// The JSON output of a `millrace cluster` that must succeed.
    pub async fn json(&self, through: usize, args: &[&str]) -> Value {
        let ran = self.run(&[through], &[args, &["--json"]].concat()).await;
        ran.assert_ok().json()
    }

    /// Repeats `millrace cluster` until its result is `wanted`.
    pub async fn until(&self, through: &[usize], args: &[&str], wanted: impl Fn(&Ran) -> bool) -> Ran {
        eventually("the command has the expected result", async || {
            let ran = self.run(through, args).await;
            if wanted(&ran) {
                return Ok(ran);
            }
            sleep(COMMAND_INTERVAL).await;
            Err(ran)
        })
        .await
    }

    pub async fn until_healthy(&self) {
        let is_healthy = |ran: &Ran| ran.is_ok() && ran.stdout.starts_with("healthy");
        self.until(&FOUNDERS, &["status"], is_healthy).await;
    }

    /// Waits until the lease of a founder that does not answer has ended, and others own its channels.
    pub async fn until_taken_over(&self, id: usize) {
        let is_moved = |channel: &Value| channel["owner"] != id && channel["activated"] == true;
        let all_moved = |ran: &Ran| ran.json().as_array().is_some_and(|all| all.iter().all(is_moved));
        self.until(&[id % 3 + 1], &["channels", "--json"], all_moved)
            .await;
    }
}

impl Index<usize> for Cluster {
    type Output = Node;

    fn index(&self, id: usize) -> &Node {
        &self.nodes[id - 1]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, id: usize) -> &mut Node {
        &mut self.nodes[id - 1]
    }
}
