//! Dedicated caches, and chunks in the zone cache.
//!
//! A node reads the store itself if another is slow to answer, and a takeover reads chunks too. So a test that counts
//! reads repeats with a new stream until one round is undisturbed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::config::StorageClass;
use millrace_api::name::StreamName;
use millrace_jepsen::live::process::Process;
use millrace_server_base::env::Env;
use millrace_server_node::config::{NodeConfig, Role, Settings};
use millrace_server_node::node::Ended;
use millrace_server_node::node::cache::Cache;
use millrace_testkit::http_client;
use millrace_wal::fault::{Fault, Faults, Op, Rule};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::process::Command;

use crate::cell::{Cell, Guest, env, eventually, express, free_ports, stream, with_faults};

const HOUR: Duration = Duration::from_secs(3600);
const RECORDS: usize = 6;

/// One availability zone, in which nothing is read from an owner's memory and nothing is compacted.
fn in_segments(settings: Settings) -> Settings {
    Settings {
        zone: Some("one".to_owned()),
        recent_bytes: Some(ByteSize(0)),
        housekeeping_interval: Some(HOUR),
        // A busy machine must not make the leader drop a cache.
        lease_ttl: Some(Duration::from_secs(6)),
        ..settings
    }
}

/// The same, and records stay in their chunks.
fn in_chunks(settings: Settings) -> Settings {
    Settings {
        flush_interval: Some(HOUR),
        idle_timeout: Some(HOUR),
        ..in_segments(settings)
    }
}

/// How often each key was read from the store.
#[derive(Clone, Default)]
struct Reads(Arc<Mutex<BTreeMap<String, usize>>>);

impl Reads {
    fn count(&self, faults: &Faults) {
        let reads = self.clone();
        faults.add(Rule::new(Fault::None).op(Op::Get).key(move |key| {
            *reads.0.lock().entry(key.to_owned()).or_default() += 1;
            false
        }));
    }

    fn of_nodes(cell: &Cell) -> Self {
        let reads = Self::default();
        for node in 0..3 {
            reads.count(cell.faults(node));
        }
        reads
    }

    /// For a process whose reads count here.
    fn env(&self) -> Env {
        let faults = Faults::new(0);
        self.count(&faults);
        with_faults(&faults)
    }

    /// The counts of the keys with this prefix since the last call.
    fn take(&self, prefix: &str) -> Vec<usize> {
        let reads = std::mem::take(&mut *self.0.lock());
        let under = reads.iter().filter(|(key, _)| key.starts_with(prefix));
        under.map(|(_, times)| *times).collect()
    }
}

/// An address that the nodes of the cell can connect to.
fn reachable(cell: &Cell, port: u16) -> SocketAddr {
    let addr = SocketAddr::from(([127, 0, 0, 1], port));
    cell.wire.knows(addr, usize::from(port));
    addr
}

/// The nodes' settings, with the address of only one of them.
fn of_cache(cell: &Cell, port: u16) -> Settings {
    Settings {
        role: Some(Role::Cache),
        node_id: None,
        cluster_addr: Some(reachable(cell, port)),
        peers: Some(format!("3={}", cell.cluster_addrs()[2])),
        cache_bytes: Some(ByteSize::mib(64)),
        ..cell.settings()
    }
}

async fn start(settings: Settings, env: Env) -> Cache {
    let config = NodeConfig::resolve(settings).expect("a valid configuration");
    Cache::start(config, env).await.expect("the cache starts")
}

async fn until_all_nodes_use(cell: &Cell, caches: u64) {
    let used = async || cell.counted("millrace_cache_zone_caches").await == 3 * caches;
    eventually("every node knows the caches", used).await;
}

/// Whether each chunk was read for its footer and for one piece, and no more.
fn once_each(chunks: &[usize]) -> bool {
    chunks.len() >= RECORDS && chunks.iter().all(|times| *times <= 2)
}

async fn get(addr: SocketAddr, path: &str) -> Option<(u16, String)> {
    let answer = http_client::get(format!("http://{addr}{path}")).await.ok()?;
    Some((answer.status().as_u16(), answer.text().await.ok()?))
}

async fn shows(addr: SocketAddr, path: &str, text: &str) -> bool {
    get(addr, path).await.is_some_and(|(_, body)| body.contains(text))
}

/// A new stream, and its records.
async fn write(cell: &Cell, text: &str) -> (StreamName, Vec<String>) {
    static STREAMS: AtomicU64 = AtomicU64::new(0);
    let name = stream(STREAMS.fetch_add(1, Relaxed));
    cell.create(0, &name).await;
    let written: Vec<_> = (0..RECORDS).map(|number| format!("{text} {number}")).collect();
    for body in &written {
        cell.append(0, &name, body).await.expect("an acknowledgement");
    }
    (name, written)
}

/// Through all nodes at once.
async fn assert_reads(cell: &Cell, name: &StreamName, written: &[String]) {
    let reads = (0..3).map(|node| async move {
        let mut bodies = Vec::new();
        while bodies.len() < written.len() {
            let more = cell.bodies_from(node, name, bodies.len() as u64).await;
            assert!(!more.is_empty(), "node {node} has only {bodies:?}");
            bodies.extend(more);
        }
        assert_eq!(bodies, written, "through node {node}");
    });
    futures::future::join_all(reads).await;
}

/// A frontend joins, reads the stream through the zone's two caches, and leaves.
async fn visit(cell: &Cell, name: &StreamName, env: Env) {
    let guest = Guest {
        env,
        ..cell.guest(Role::Frontend)
    };
    let node = guest.start().await.expect("the frontend starts");
    let knows = async || node.metric("millrace_cache_zone_caches").await == Some(2);
    eventually("the frontend knows the caches", knows).await;
    assert!(node.count(name).await > 0);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_caches_the_nodes_of_a_zone_fetch_each_part_of_a_chunk_once() {
    let cell = Cell::start_with(in_chunks).await;
    let reads = Reads::of_nodes(&cell);
    let round = async || {
        let (name, written) = write(&cell, "record").await;
        reads.take("");
        assert_reads(&cell, &name, &written).await;
        once_each(&reads.take("wal/"))
    };
    eventually("each part is fetched once", round).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn only_caches_fetch_chunks_and_neither_a_frontend_nor_an_election_makes_them_fetch_again() {
    let cell = Cell::start_with(in_chunks).await;
    let (ports, by_caches) = (free_ports(2), Reads::default());
    let first = start(of_cache(&cell, ports[0]), by_caches.env()).await;
    let second = start(of_cache(&cell, ports[1]), by_caches.env()).await;
    until_all_nodes_use(&cell, 2).await;
    let by_nodes = Reads::of_nodes(&cell);
    let round = async || {
        let (name, written) = write(&cell, "record").await;
        by_nodes.take("");
        assert_reads(&cell, &name, &written).await;
        let Some(leader) = cell.meta(0).metrics().leader else {
            return false;
        };
        if cell.meta(leader as usize - 1).hand_over().await.is_err() {
            return false;
        }
        visit(&cell, &name, by_nodes.env()).await;
        let (of_caches, of_nodes) = (by_caches.take("wal/"), by_nodes.take("wal/"));
        once_each(&of_caches) && of_nodes.is_empty() && cell.meta(0).metrics().leader != Some(leader)
    };
    eventually("each part is fetched once, by a cache", round).await;

    // One says goodbye, and the other is gone without a word.
    assert!(matches!(first.run(async {}).await, Ended::Stopped));
    until_all_nodes_use(&cell, 1).await;
    drop(second);
    let (name, written) = write(&cell, "record").await;
    assert_reads(&cell, &name, &written).await;
    until_all_nodes_use(&cell, 0).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn only_caches_fetch_pages_of_segments_and_each_once() {
    let cell = Cell::start_with(in_segments).await;
    let (ports, by_caches) = (free_ports(2), Reads::default());
    let _first = start(of_cache(&cell, ports[0]), by_caches.env()).await;
    let _second = start(of_cache(&cell, ports[1]), by_caches.env()).await;
    until_all_nodes_use(&cell, 2).await;
    let by_nodes = Reads::of_nodes(&cell);
    let round = async || {
        let (name, written) = write(&cell, "record").await;
        let is_flushed = async || {
            assert_reads(&cell, &name, &written).await;
            by_caches.0.lock().keys().any(|key| key.starts_with("segments/"))
        };
        eventually("a cache fetches a segment", is_flushed).await;
        visit(&cell, &name, by_nodes.env()).await;
        assert_reads(&cell, &name, &written).await;
        let (of_caches, of_nodes) = (by_caches.take("segments/"), by_nodes.take("segments/"));
        of_caches.iter().all(|times| *times == 1) && of_nodes.is_empty()
    };
    eventually("each page is fetched once, by a cache", round).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_cache_reads_express_chunks_from_the_replica_stores() {
    let cell = Cell::start_with(|settings| in_chunks(express(settings))).await;
    let ports = free_ports(1);
    let cache = start(of_cache(&cell, ports[0]), env()).await;
    let is_cached = async || {
        let (name, written) = write(&cell, "record").await;
        let before = cache.state().chunks.stats().downloads.get();
        assert_reads(&cell, &name, &written).await;
        let channel = cell
            .channel_of(&name)
            .and_then(|channel| cell.meta(0).state().channel(channel).unwrap());
        channel.is_some_and(|channel| channel.class == StorageClass::Express)
            && cache.state().chunks.stats().downloads.get() > before
    };
    eventually("Express chunks come from the cache", is_cached).await;
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_with_an_empty_or_a_foreign_bucket_is_not_used_and_is_reported() {
    let (cell, other) = tokio::join!(Cell::start_with(in_chunks), Cell::start_with(in_chunks));
    let (name, written) = write(&cell, "ours").await;
    write(&other, "theirs").await;
    let (empty, ports, by_caches) = (tempfile::tempdir().unwrap(), free_ports(2), Reads::default());
    let wrong = [
        (
            Some(format!("file://{}", empty.path().display())),
            "has no marker",
        ),
        (other.settings().store, "belongs to another cell"),
    ];
    for (port, (store, why)) in ports.iter().copied().zip(wrong) {
        let settings = Settings {
            store,
            ..of_cache(&cell, port)
        };
        let cache = start(settings, by_caches.env()).await;
        let says = async || {
            cache
                .lifecycle()
                .conditions()
                .iter()
                .any(|it| it.why.contains(why))
        };
        eventually("the cache says what is wrong", says).await;
        let is_told = async || cell.healthy().await["reasons"].to_string().contains(why);
        eventually("the status says what is wrong", is_told).await;
        assert!(!cache.lifecycle().is_ready());
        assert_eq!(cell.counted("millrace_cache_zone_caches").await, 0);
        assert_reads(&cell, &name, &written).await;
        cache.run(async {}).await;
    }
    assert_eq!(by_caches.take("wal/"), [0; 0]);
    tokio::join!(cell.stop_all(), other.stop_all());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_program_runs_as_a_cache_with_the_settings_file_of_the_nodes() {
    let cell = Cell::start_with(in_chunks).await;
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports(2));
    let (addr, http) = (
        reachable(&cell, ports[0]),
        SocketAddr::from(([127, 0, 0, 1], ports[1])),
    );
    let Settings { store, peers, .. } = cell.settings();
    let (store, peers) = (store.unwrap(), peers.unwrap());
    let shared = format!(
        "store = '{store}'\npeers = '{peers}'\nzone = 'one'\ncluster-plain = true\nauth = 'tokens'\n\
         root-token-file = 'absent'\ndata-dir = 'data'\n"
    );
    std::fs::write(dir.path().join("shared.toml"), shared).unwrap();
    let command = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
        command
            .args([
                "server",
                "--config",
                "shared.toml",
                "--role",
                "cache",
                "--log",
                "error",
            ])
            .args([
                "--cluster-addr",
                &addr.to_string(),
                "--http-addr",
                &http.to_string(),
            ])
            .current_dir(dir.path())
            .kill_on_drop(true);
        command
    };
    let refused = command().args(["--channels", "2"]).output().await.unwrap();
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(said.contains("--channels does not apply to a cache"), "{said}");

    let mut cache = Process::spawn(&mut command(), &dir.path().join("log")).unwrap();
    let is_ready = async || {
        get(http, "/readyz")
            .await
            .is_some_and(|(status, _)| status == 200)
    };
    eventually("the cache is ready", is_ready).await;
    until_all_nodes_use(&cell, 1).await;
    assert!(shows(http, "/v1/basins", "is a cache").await);
    let (name, written) = write(&cell, "record").await;
    assert_reads(&cell, &name, &written).await;
    let downloads = "\nmillrace_chunk_cache_downloads_total ";
    assert!(shows(http, "/metrics", downloads).await);
    assert!(!shows(http, "/metrics", &format!("{downloads}0")).await);
    let status = cell.healthy().await;
    assert_eq!(status["caches"][0]["address"], addr.to_string(), "{status}");
    assert_eq!(status["caches"][0]["in_use"], true, "{status}");

    let exit = cache.terminate().await.unwrap();
    assert!(exit.success(), "{exit}");
    assert_eq!(cell.healthy().await["caches"], Value::Array(Vec::new()));
    assert!(!dir.path().join("data").exists());
    cell.stop_all().await;
}
