//! Measures what streams cost every replica of the metadata: processor time and bytes.
//!
//! The time is that of a drained follower, which only logs and applies entries, less what it uses when idle. The bytes are
//! those of the rows in a backup. The time of `apply` alone, which one thread spends, comes from the follower's metrics.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use h2::client::SendRequest;
use millrace_client::{Basin, Batch, ListOptions, StreamConfig};
use tokio::time::{Instant, sleep};

use super::{Row, backup, basin, start};
use crate::live::admin::{ask, leader, sound};
use crate::live::cluster::{Cluster, Plan};
use crate::live::{BASIN, edge};

const RECORD: &[u8] = &[b'x'; 256];
const CALLS_IN_FLIGHT: usize = 128;
/// How often each stream is flushed after its first append.
const FLUSHES: usize = 4;
/// One stream in this many gets a full table of producers, which takes 1,024 requests.
const FULL_TABLE_EVERY: usize = 50;
const IDLE: Duration = Duration::from_secs(5);
const WITHIN: Duration = Duration::from_secs(120);
/// Streams stay active, and nothing else writes to the metadata.
const SETTINGS: [(&str, &str); 4] = [
    ("--flush-interval", "2s"),
    ("--idle-timeout", "1h"),
    ("--housekeeping-interval", "1h"),
    ("--balance", "off"),
];

struct Meter {
    cluster: Cluster,
    follower: usize,
    /// Processor seconds per second.
    idle: f64,
    bytes: u64,
    /// Rounds of calls so far.
    round: u64,
}

/// Creates so many streams, then appends a record to each and waits for the flushes, repeatedly, then deletes them.
/// From cluster version 4, it then measures flushes of streams with producers. Each row is the cost of one stream.
///
/// # Errors
/// The cluster or a call failed.
pub async fn replica(plan: Plan, streams: usize) -> anyhow::Result<Vec<Row>> {
    ensure!(streams > 0, "--streams must be at least 1");
    let cluster = start(Plan { channels: 1, ..plan }.with_defaults(&SETTINGS)).await?;
    sound(&cluster, WITHIN).await?;
    let leads = leader(&cluster).await.context("no node leads")?;
    // The first node makes the backups.
    let follower = if leads == 2 { 1 } else { 2 };
    ask(&cluster, &["drain", &(follower + 1).to_string()], WITHIN).await?;
    let basin = basin(&cluster, leads)?;
    let before = cluster.cpu_seconds_of(follower)?;
    sleep(IDLE).await;
    let mut meter = Meter {
        idle: (cluster.cpu_seconds_of(follower)? - before) / IDLE.as_secs_f64(),
        bytes: metadata_bytes(&cluster).await?,
        cluster,
        follower,
        round: 0,
    };
    let mut rows = Vec::new();
    for (name, call, rounds) in [
        ("creation", Call::Create, 1),
        ("first append and flush", Call::Append, 1),
        ("each further flush", Call::Append, FLUSHES),
        ("deletion and purge", Call::Delete, 1),
    ] {
        rows.push(Row::new(
            name,
            &meter.measure(&basin, call, streams, rounds).await?,
        ));
    }
    rows.extend(meter.commands().await?);
    if meter.metric(leads, "millrace_cluster_version").await? >= 4.0 {
        rows.extend(meter.with_producers(&basin, leads, streams).await?);
    }
    meter.cluster.kill_all().await;
    Ok(rows)
}

#[derive(Clone, Copy)]
enum Call<'a> {
    Create,
    Append,
    /// One append by each of this many producers, or one without a producer.
    Post(&'a Connection, usize),
    Delete,
}

impl Call<'_> {
    async fn make(self, basin: &Basin, number: usize, round: u64) -> anyhow::Result<()> {
        let stream = basin.stream(format!("measured/{number:011}"))?;
        match self {
            Self::Create => stream.create(StreamConfig::default()).await.map(drop)?,
            Self::Append => stream.append(Batch::new([RECORD.to_vec()])?).await.map(drop)?,
            Self::Post(connection, 0) => connection.post(stream.name(), None).await?,
            Self::Post(connection, producers) => {
                for id in 0..producers {
                    connection.post(stream.name(), Some((id, round))).await?;
                }
            }
            Self::Delete => stream.delete().await?,
        }
        Ok(())
    }
}

/// For appends of the Durable Streams protocol.
struct Connection {
    node: SocketAddr,
    sender: SendRequest<Bytes>,
}

impl Connection {
    async fn open(node: SocketAddr) -> anyhow::Result<Self> {
        let (sender, connection) = h2::client::handshake(edge::connect(node).await?).await?;
        tokio::spawn(connection);
        Ok(Self { node, sender })
    }

    /// `producer` is an ID and a new epoch.
    async fn post(&self, stream: &str, producer: Option<(usize, u64)>) -> anyhow::Result<()> {
        let mut request = http::Request::post(format!("http://{}/b/{BASIN}/v1/stream/{stream}", self.node))
            .header("content-type", "application/octet-stream")
            .header("content-length", RECORD.len());
        if let Some((id, epoch)) = producer {
            request = request
                .header("producer-id", id)
                .header("producer-epoch", epoch)
                .header("producer-seq", 0);
        }
        let mut sender = self.sender.clone().ready().await?;
        let (response, mut body) = sender.send_request(request.body(())?, false)?;
        body.send_data(Bytes::from_static(RECORD), true)?;
        let status = response.await?.status();
        let stored = if producer.is_some() { 200 } else { 204 };
        ensure!(status == stored, "an append to {stream} got status {status}");
        Ok(())
    }
}

impl Meter {
    /// Flushes of one record, in streams that remember none, one or the most producers.
    async fn with_producers(
        &mut self,
        basin: &Basin,
        node: usize,
        streams: usize,
    ) -> anyhow::Result<Vec<Row>> {
        self.measure(basin, Call::Create, streams, 1).await?;
        let connection = Connection::open(self.cluster.http(node)).await?;
        let mut rows = Vec::new();
        for (name, producers, streams) in [
            ("flush without producers", 0, streams),
            ("flush with 1 producer", 1, streams),
            (
                "flush with 1,024 producers",
                1024,
                streams.div_ceil(FULL_TABLE_EVERY),
            ),
        ] {
            self.measure(basin, Call::Post(&connection, producers), streams, 1)
                .await?;
            let one = Call::Post(&connection, producers.min(1));
            rows.push(Row::new(name, &self.measure(basin, one, streams, FLUSHES).await?));
        }
        Ok(rows)
    }

    async fn measure(
        &mut self,
        basin: &Basin,
        call: Call<'_>,
        streams: usize,
        rounds: usize,
    ) -> anyhow::Result<[(&'static str, f64); 3]> {
        let (began, before) = (Instant::now(), self.cluster.cpu_seconds_of(self.follower)?);
        let applying = self.apply_seconds().await?;
        for _ in 0..rounds {
            self.round += 1;
            let round = self.round;
            let calls = stream::iter(0..streams).map(|number| call.make(basin, number, round));
            calls
                .buffer_unordered(CALLS_IN_FLIGHT)
                .try_collect::<()>()
                .await?;
            if matches!(call, Call::Delete) {
                purged(basin).await?;
            }
            self.settles().await?;
        }
        let cpu =
            self.cluster.cpu_seconds_of(self.follower)? - before - self.idle * began.elapsed().as_secs_f64();
        let applying = self.apply_seconds().await? - applying;
        let bytes = metadata_bytes(&self.cluster).await?;
        let grown = bytes as f64 - std::mem::replace(&mut self.bytes, bytes) as f64;
        let calls = (streams * rounds) as f64;
        Ok([
            ("CPU µs", cpu * 1e6 / calls),
            ("apply µs", applying * 1e6 / calls),
            ("metadata bytes", grown / calls),
        ])
    }

    /// Waits until everything is flushed, and every node has applied that.
    async fn settles(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + WITHIN;
        let others = (0..self.cluster.len()).filter(|node| *node != self.follower);
        let mut applied = 0.0_f64;
        for node in others {
            while self.metric(node, "millrace_unflushed_bytes").await? > 0.0 {
                ensure!(Instant::now() < deadline, "node {} does not flush", node + 1);
                sleep(Duration::from_millis(100)).await;
            }
            applied = applied.max(self.metric(node, "millrace_raft_applied_index").await?);
        }
        while self.metric(self.follower, "millrace_raft_applied_index").await? < applied {
            ensure!(Instant::now() < deadline, "the follower does not catch up");
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    async fn apply_seconds(&self) -> anyhow::Result<f64> {
        let deciding: f64 = self
            .by_command("millrace_raft_apply_seconds_total")
            .await?
            .values()
            .sum();
        let writing = self.metric(self.follower, "millrace_raft_apply_write_seconds_total");
        Ok(deciding + writing.await?)
    }

    /// The time to apply an entry of each command, without writing its rows.
    async fn commands(&self) -> anyhow::Result<Vec<Row>> {
        let entries = self.by_command("millrace_raft_apply_entries_total").await?;
        let seconds = self.by_command("millrace_raft_apply_seconds_total").await?;
        let applied = entries.into_iter().filter(|(_, entries)| *entries > 0.0);
        let commands = applied.filter_map(|(command, entries)| {
            let micros = seconds.get(&command)? * 1e6 / entries;
            Some(Row::new(
                &command,
                &[("entries", entries), ("µs per entry", micros)],
            ))
        });
        Ok(commands.collect())
    }

    /// The follower's values of a metric with the label `command`.
    async fn by_command(&self, name: &str) -> anyhow::Result<BTreeMap<String, f64>> {
        let metrics = edge::get(self.cluster.http(self.follower), "/metrics", WITHIN).await?;
        let samples = metrics.lines().filter_map(|line| {
            let labeled = line.strip_prefix(name)?.strip_prefix("{command=\"")?;
            let (command, value) = labeled.split_once("\"} ")?;
            Some((command.to_owned(), value.trim().parse::<f64>().ok()?))
        });
        let samples: BTreeMap<_, _> = samples.collect();
        ensure!(!samples.is_empty(), "the follower does not report {name}");
        Ok(samples)
    }

    async fn metric(&self, node: usize, name: &str) -> anyhow::Result<f64> {
        let metrics = edge::get(self.cluster.http(node), "/metrics", WITHIN).await?;
        edge::metric(&metrics, name).with_context(|| format!("node {} does not report {name}", node + 1))
    }
}

/// Waits until the basin lists no stream, not even a deleting one.
async fn purged(basin: &Basin) -> anyhow::Result<()> {
    let deadline = Instant::now() + WITHIN;
    loop {
        let mut listed = std::pin::pin!(basin.streams(ListOptions::default()));
        if listed.try_next().await?.is_none() {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the deleted streams are not purged");
        sleep(Duration::from_millis(500)).await;
    }
}

async fn metadata_bytes(cluster: &Cluster) -> anyhow::Result<u64> {
    let target = std::path::absolute(cluster.plan().dir.join("backup"))?;
    Ok(backup::create(cluster, &target).await?.metadata_bytes)
}
