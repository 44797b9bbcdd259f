//! Measures what streams cost every replica of the metadata: processor time and bytes.
//!
//! The time is that of a drained follower, which only logs and applies entries, less what it uses when idle. The bytes are
//! those of the rows in a backup.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use millrace_client::{Basin, Batch, Error, StreamConfig};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{backup, basin, start};
use crate::live::admin::{ask, leader, sound};
use crate::live::cluster::{Cluster, Plan};
use crate::live::edge;

const CALLS_IN_FLIGHT: usize = 128;
const IDLE: Duration = Duration::from_secs(5);
const WITHIN: Duration = Duration::from_secs(120);
/// Streams stay active, and nothing else writes to the metadata.
const SETTINGS: [(&str, &str); 4] = [
    ("--flush-interval", "2s"),
    ("--idle-timeout", "1h"),
    ("--housekeeping-interval", "1h"),
    ("--balance", "off"),
];

/// See the module.
#[derive(Debug, Serialize)]
pub struct Replica {
    streams: usize,
    rounds: usize,
    creation: Cost,
    /// Of the first append: the stream's activation and its first flush.
    activation: Cost,
    /// Of each later flush, which adds a segment.
    flush: Cost,
}

/// For one stream.
#[derive(Debug, Serialize)]
struct Cost {
    cpu_us: f64,
    bytes: f64,
}

struct Meter {
    cluster: Cluster,
    follower: usize,
    /// Processor seconds per second.
    idle: f64,
    bytes: u64,
}

/// Creates so many streams, then appends a record to each and waits for the flushes, `rounds` + 1 times.
///
/// # Errors
/// The cluster or a call failed.
pub async fn replica(plan: Plan, streams: usize, rounds: usize) -> anyhow::Result<Replica> {
    ensure!(
        streams > 0 && rounds > 0,
        "--streams and --rounds must be at least 1"
    );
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
    };
    let replica = Replica {
        streams,
        rounds,
        creation: meter.measure(&basin, Call::Create, streams, 1).await?,
        activation: meter.measure(&basin, Call::Append, streams, 1).await?,
        flush: meter.measure(&basin, Call::Append, streams, rounds).await?,
    };
    meter.cluster.kill_all().await;
    Ok(replica)
}

#[derive(Clone, Copy)]
enum Call {
    Create,
    Append,
}

impl Call {
    async fn make(self, basin: &Basin, number: usize) -> Result<(), Error> {
        let stream = basin.stream(format!("measured/{number:011}"))?;
        match self {
            Self::Create => stream.create(StreamConfig::default()).await.map(drop),
            Self::Append => stream.append(Batch::new([vec![b'x'; 256]])?).await.map(drop),
        }
    }
}

impl Meter {
    async fn measure(
        &mut self,
        basin: &Basin,
        call: Call,
        streams: usize,
        rounds: usize,
    ) -> anyhow::Result<Cost> {
        let (began, before) = (Instant::now(), self.cluster.cpu_seconds_of(self.follower)?);
        for _ in 0..rounds {
            let calls = stream::iter(0..streams).map(|number| call.make(basin, number));
            calls
                .buffer_unordered(CALLS_IN_FLIGHT)
                .try_collect::<()>()
                .await?;
            self.settles().await?;
        }
        let cpu =
            self.cluster.cpu_seconds_of(self.follower)? - before - self.idle * began.elapsed().as_secs_f64();
        let bytes = metadata_bytes(&self.cluster).await?;
        let grown = bytes as f64 - std::mem::replace(&mut self.bytes, bytes) as f64;
        let calls = (streams * rounds) as f64;
        Ok(Cost {
            cpu_us: cpu * 1e6 / calls,
            bytes: grown / calls,
        })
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

    async fn metric(&self, node: usize, name: &str) -> anyhow::Result<f64> {
        let metrics = edge::get(self.cluster.http(node), "/metrics", WITHIN).await?;
        edge::metric(&metrics, name).with_context(|| format!("node {} does not report {name}", node + 1))
    }
}

async fn metadata_bytes(cluster: &Cluster) -> anyhow::Result<u64> {
    let target = std::path::absolute(cluster.plan().dir.join("backup"))?;
    Ok(backup::create(cluster, &target).await?.metadata_bytes)
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cost of one stream to each replica, over {} streams",
            self.streams
        )?;
        for (name, Cost { cpu_us, bytes }) in [
            ("creation", &self.creation),
            ("first append and flush", &self.activation),
            ("each further flush", &self.flush),
        ] {
            write!(f, "\n  {name:<24}{cpu_us:>7.1} µs {bytes:>6.0} bytes")?;
        }
        Ok(())
    }
}
