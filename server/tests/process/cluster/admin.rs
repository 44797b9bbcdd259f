//! `millrace cluster`, as an operator runs it, against nodes that are processes of their own.

use async_trait::async_trait;
use millrace_metadata::id::ClusterId;
use millrace_raft::group::{Blocking, GroupRuntime};
use millrace_raft::grpc::{Connect, Io, OperatorTransport};
use millrace_server_base::env::Env;
use serde_json::{Value, json};

use crate::support::{BASIN, Cluster, Node, Ran, millrace, run};

const STREAMS: usize = 8;

async fn nodes(cluster: &Cluster, through: usize) -> Vec<Value> {
    let listed = cluster.json(through, &["nodes"]).await;
    listed.as_array().expect("an array").clone()
}

async fn append_to_all(cluster: &Cluster, through: usize, body: &str) {
    let api = cluster.api(through);
    for stream in 0..STREAMS {
        api.append(&format!("s{stream}"), body).await.expect(body);
    }
}

fn of(nodes: &[Value], node: u64) -> &Value {
    let found = nodes.iter().find(|known| known["node"] == node);
    found.unwrap_or_else(|| panic!("node {node} in {nodes:?}"))
}

fn leader(nodes: &[Value]) -> u64 {
    let leads = nodes.iter().find(|node| node["leader"] == true);
    leads.and_then(|node| node["node"].as_u64()).expect("a leader")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_adds_promotes_drains_and_removes_nodes_and_nothing_is_lost() {
    let mut cluster = Cluster::new().start().await;
    append_to_all(&cluster, 1, "by three").await;
    let upgrade = cluster.json(2, &["upgrade"]).await;
    assert_eq!(
        upgrade["finalized"], true,
        "a fresh cluster begins at the newest version: {upgrade}"
    );
    let again = cluster.json(3, &["upgrade", "finalize"]).await;
    assert_eq!(again, json!({"version": upgrade["version"]}));

    // One that waits says for what.
    cluster[4].unset("--peers");
    cluster.spawn(4);
    let waits = |ran: &Ran| !ran.is_ok() && ran.stdout.contains("millrace cluster add 4 HOST:PORT");
    cluster.until(&[4], &["status"], waits).await;

    let fourth = cluster.address(4);
    let added = cluster.json(3, &["add", "4", &fourth]).await;
    assert_eq!(added, json!({"node": 4, "member": true, "voter": false}));
    let again = cluster.json(1, &["add", "4", &fourth]).await;
    assert_eq!(again, added, "adding it again changes nothing");
    let listed = nodes(&cluster, 4).await;
    assert_eq!(
        (&of(&listed, 4)["voter"], &of(&listed, 4)["state"]),
        (&json!(false), &json!("alive"))
    );
    let owned = |channel: &Value| channel["owner"] == 4 && channel["activated"] == true;
    let carries = |ran: &Ran| ran.json().as_array().is_some_and(|all| all.iter().any(owned));
    cluster.until(&[1], &["channels", "--json"], carries).await;
    cluster.ready(4).await;
    append_to_all(&cluster, 4, "with a learner").await;

    cluster.json(1, &["promote", "4"]).await;
    assert_eq!(of(&nodes(&cluster, 1).await, 4)["voter"], true);
    let again = cluster.json(1, &["add", "4", &fourth]).await;
    assert_eq!(again["voter"], true, "it keeps its vote without --promote");
    let checked = cluster.json(2, &["check"]).await;
    assert_eq!(checked["agree"], json!([1, 2, 3, 4]), "{checked}");

    // The leader gives everything away, and takes requests as before.
    let drained = leader(&nodes(&cluster, 1).await);
    cluster.json(1, &["drain", &drained.to_string()]).await;
    let listed = nodes(&cluster, 1).await;
    assert_ne!(leader(&listed), drained);
    let state = &of(&listed, drained)["state"];
    assert_eq!(
        (state, &of(&listed, drained)["channels"]),
        (&json!("draining"), &json!(0))
    );
    append_to_all(&cluster, drained as usize, "drained").await;
    cluster.json(1, &["resume", &drained.to_string()]).await;
    assert_eq!(of(&nodes(&cluster, 1).await, drained)["state"], "alive");

    for to in [2, 1] {
        let led = cluster.json(3, &["transfer-leader", &to.to_string()]).await;
        assert_eq!(led, json!({"leader": to}));
    }
    cluster.json(1, &["remove", "4"]).await;
    assert!(nodes(&cluster, 1).await.iter().all(|node| node["node"] != 4));
    cluster.kill(&[4]).await;
    append_to_all(&cluster, 3, "without the fourth").await;

    // Two of three answer: neither of them can go, the third can.
    cluster.kill(&[3]).await;
    let missed = |ran: &Ran| !ran.is_ok() && ran.stdout.starts_with("degraded");
    cluster.until(&[1], &["status"], missed).await;
    let has_to_stay = |ran: &Ran| !ran.is_ok() && ran.stderr.contains("which is not a quorum");
    cluster.until(&[1], &["remove", "2"], has_to_stay).await;
    // An attempt may have drained it before the leader missed the third.
    cluster.json(1, &["resume", "2"]).await;
    cluster[3].data_dir.set_file_name("wiped");
    let said = cluster[3].refusal().await.unwrap();
    assert!(said.contains("Remove node 3 from the cluster"), "{said}");
    cluster.json(1, &["remove", "3"]).await;
    let all_well =
        |ran: &Ran| ran.is_ok() && ran.json()["voters"] == json!([1, 2]) && ran.json()["healthy"] == true;
    cluster.until(&[2], &["status", "--json"], all_well).await;

    let all = ["by three", "with a learner", "drained", "without the fourth"];
    for api in [1, 2].map(|id| cluster.api(id)) {
        for stream in 0..STREAMS {
            assert_eq!(api.bodies(&format!("s{stream}")).await.unwrap(), all, "s{stream}");
        }
    }
    let streams = cluster
        .json(2, &["streams", BASIN, "--prefix", "s", "--limit", "5"])
        .await;
    assert_eq!(streams.as_array().map(Vec::len), Some(5), "{streams}");

    // What a node knows that has nobody to ask, and that it is not all.
    cluster.kill(&[2]).await;
    let nobody = |ran: &Ran| !ran.is_ok() && ran.stdout.starts_with("no leader");
    cluster.until(&[1], &["status"], nobody).await;
    let listed = cluster.run(&[1], &["nodes"]).await;
    assert!(
        listed.is_ok() && listed.stderr.contains("no leader"),
        "{listed:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_survives_alone_says_that_the_majority_is_down() {
    let mut cluster = Cluster::new().start().await;
    cluster.json(1, &["transfer-leader", "1"]).await;
    cluster.kill(&[2, 1]).await;
    let says_so = |ran: &Ran| {
        let said = &ran.stdout;
        said.contains("the majority is down or cut off: 1 of 3") && said.contains("3, state unknown")
    };
    cluster.until(&[3], &["status"], says_so).await;

    // Dropping the cluster settings is no way out.
    let standalone = Node {
        args: Vec::new(),
        ..cluster[1].clone()
    };
    let said = standalone.refusal().await.unwrap();
    assert!(
        said.contains("start the node with its cluster settings"),
        "{said}"
    );
}

struct Network(Env);

#[async_trait]
impl Connect for Network {
    async fn connect(&self, address: &str) -> std::io::Result<Box<dyn Io>> {
        Ok(Box::new(self.0.network.connect(address).await?))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_of_other_clusters_are_turned_away_and_none_speaks_as_a_node() {
    let cluster = Cluster::new().start().await;
    let foreign = cluster.run(&[1], &["status", "--cluster", "another"]).await;
    foreign.assert_fails("name with --cluster");
    let mut wrong_port = millrace(&[
        "cluster",
        "status",
        "--cluster-plain",
        "--node",
        &cluster[1].http_addr,
    ]);
    assert!(!run(&mut wrong_port).await.is_ok());

    let listed = nodes(&cluster, 1).await;
    let runtime = GroupRuntime::start(Blocking::Inline).unwrap();
    let id = ClusterId::of_name("millrace");
    let operator = OperatorTransport::new(Network(Env::system()), None, id, runtime);
    for (port, path) in [
        ("cluster_address", "/millrace.node.v1.Group/Call"),
        ("cluster_address", "/millrace.peer.v1.Peer/Heartbeat"),
        ("forward_address", "/millrace.peer.v1.Peer/Heartbeat"),
        ("forward_address", "/millrace.peer.v1.Peer/Link"),
    ] {
        let address = of(&listed, 1)[port].as_str().expect("an address");
        let mut request = http::Request::new(tonic::body::Body::empty());
        *request.uri_mut() = format!("http://millrace.test{path}").parse().unwrap();
        *request.method_mut() = http::Method::POST;
        let answer = tower::Service::call(&mut operator.channel(address), request).await;
        let status = answer.expect("an answer").headers().get("grpc-status").cloned();
        assert_eq!(status.unwrap(), "7", "{path} is not for operators");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_just_killed_is_removed_when_its_lease_expires() {
    let mut cluster = Cluster::new().start().await;
    cluster.json(1, &["transfer-leader", "1"]).await;
    cluster.kill(&[3]).await;
    let removed = cluster.json(1, &["remove", "3"]).await;
    assert_eq!(removed["member"], false);
}
