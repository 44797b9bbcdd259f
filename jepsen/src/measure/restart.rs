//! Measures how long a standalone node with its metadata in the store takes to serve again.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use millrace_client::BasinConfig;
use serde::Serialize;
use tokio::time::Instant;

use super::creations::{CLIENTS, create, list};
use super::{Distribution, STARTS_WITHIN, basin};
use crate::live::cluster::{Cluster, Plan};

/// Restarts of each kind.
const TIMES: usize = 5;

/// From the start of a process without a data directory until its health check passes.
#[derive(Debug, Clone, Serialize)]
pub struct Restarts {
    streams: usize,
    after_stop: Distribution,
    after_kill: Distribution,
}

impl fmt::Display for Restarts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "restart with {} streams\n  after a stop: {}\n  after a kill: {}",
            self.streams, self.after_stop, self.after_kill
        )
    }
}

/// Creates the streams, restarts the node repeatedly, and checks that it still has them.
pub async fn restart(plan: Plan, streams: usize) -> anyhow::Result<Restarts> {
    let mut cluster = Cluster::standalone(Plan { nodes: 1, ..plan }).await?;
    start(&mut cluster).await?;
    basin(&cluster, 0)?.ensure(BasinConfig::default()).await?;
    let (next, mut clients) = (Arc::default(), Vec::new());
    for _ in 0..CLIENTS {
        clients.push(create(basin(&cluster, 0)?, Arc::clone(&next), streams));
    }
    try_join_all(clients).await?;
    let (mut after_stop, mut after_kill) = (Vec::new(), Vec::new());
    for _ in 0..TIMES {
        cluster.kill(0).await?;
        after_kill.push(start(&mut cluster).await?);
        cluster.stop(0, STARTS_WITHIN).await?;
        after_stop.push(start(&mut cluster).await?);
    }
    list(&basin(&cluster, 0)?, streams).await?;
    cluster.kill_all().await;
    Ok(Restarts {
        streams,
        after_stop: Distribution::of(after_stop),
        after_kill: Distribution::of(after_kill),
    })
}

async fn start(cluster: &mut Cluster) -> anyhow::Result<Duration> {
    let began = Instant::now();
    cluster.start_node(0)?;
    cluster.serves(0, STARTS_WITHIN).await?;
    Ok(began.elapsed())
}
