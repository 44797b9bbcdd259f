//! Measures how long a standalone node with its metadata in the store takes to serve again.

use std::time::Duration;

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt, stream};
use millrace_client::{BasinConfig, ListOptions, StreamConfig};
use tokio::time::Instant;

use super::{Row, STARTS_WITHIN, basin};
use crate::live::cluster::{Cluster, Plan};

/// Restarts of each kind.
const TIMES: usize = 5;
const CREATIONS_IN_FLIGHT: usize = 64;

/// Creates the streams, restarts the node repeatedly, and checks that it still has them. A restart lasts from the start of
/// a process without a data directory until its health check passes.
pub async fn restart(plan: Plan, streams: usize) -> anyhow::Result<Vec<Row>> {
    let mut cluster = Cluster::standalone(Plan { nodes: 1, ..plan }).await?;
    start(&mut cluster).await?;
    let client = &basin(&cluster, 0)?;
    client.ensure(BasinConfig::default()).await?;
    stream::iter(0..streams)
        .map(|number| async move {
            let stream = client.stream(format!("created/{number:08}"))?;
            stream.create(StreamConfig::default()).await.map(drop)
        })
        .buffer_unordered(CREATIONS_IN_FLIGHT)
        .try_collect::<()>()
        .await?;
    let (mut after_stop, mut after_kill) = (Vec::new(), Vec::new());
    for _ in 0..TIMES {
        cluster.kill(0).await?;
        after_kill.push(start(&mut cluster).await?);
        cluster.stop(0, STARTS_WITHIN).await?;
        after_stop.push(start(&mut cluster).await?);
    }
    let client = basin(&cluster, 0)?;
    let listed: Vec<_> = client.streams(ListOptions::default()).try_collect().await?;
    ensure!(
        listed.len() == streams,
        "{} of {streams} streams are listed",
        listed.len()
    );
    cluster.kill_all().await;
    Ok(vec![
        Row::quantiles("restart after a stop", after_stop),
        Row::quantiles("restart after a kill", after_kill),
    ])
}

async fn start(cluster: &mut Cluster) -> anyhow::Result<Duration> {
    let began = Instant::now();
    cluster.start_node(0)?;
    cluster.serves(0, STARTS_WITHIN).await?;
    Ok(began.elapsed())
}
