//! The ways in which one process of the node follows another.

use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::live::cluster::{Cluster, Metadata};
use crate::workload::Workload;

/// For a start, and for the end of a superseded process.
pub(super) const PATIENCE: Duration = Duration::from_secs(90);

/// About how long a start after a kill takes. With the metadata in the store, most of it is spent waiting for the lease.
fn start_ms(metadata: Metadata) -> u64 {
    match metadata {
        Metadata::Disk => 400,
        Metadata::Store => 4000,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The next process starts in the same place.
    Kill,
    /// The next process starts in the other place, and this one continues when that one has served for a while.
    Suspend,
    /// The next process starts in the other place while this one runs.
    Overlap,
}

impl Fault {
    /// They take turns. With two places one is mostly empty, and a session would wait there for long.
    pub fn workloads(self) -> &'static [Workload] {
        match self {
            Self::Kill => &[
                Workload::Bulk,
                Workload::Plain,
                Workload::Sessions,
                Workload::Matched,
                Workload::Bulk,
                Workload::Many,
                Workload::Fenced,
                Workload::Mixed,
                Workload::Bulk,
                Workload::Followers,
                Workload::Trims,
                Workload::Recreate,
                Workload::Durable,
            ],
            Self::Suspend | Self::Overlap => &[
                Workload::Watched,
                Workload::Matched,
                Workload::Followers,
                Workload::Fenced,
            ],
        }
    }

    /// Replaces the process at `old`. Returns the place of the new one, which serves.
    ///
    /// # Errors
    /// A process did not start or end as it should.
    pub async fn inject(
        self,
        cluster: &mut Cluster,
        metadata: Metadata,
        old: usize,
        rng: &mut SmallRng,
    ) -> anyhow::Result<usize> {
        if self == Self::Kill {
            cluster.kill(old).await?;
            cluster.start_node(old)?;
            while rng.random_ratio(1, 5) {
                sleep(Duration::from_millis(rng.random_range(0..start_ms(metadata)))).await;
                ensure!(cluster.fallen().is_empty(), "a start failed");
                cluster.kill(old).await?;
                cluster.start_node(old)?;
            }
            cluster.serves(old, PATIENCE).await?;
            return Ok(old);
        }
        let new = 1 - old;
        let logged_before = std::fs::read(cluster.log(old))?.len();
        if self == Self::Suspend {
            cluster.pause(old)?;
            cluster.start_node(new)?;
            cluster.serves(new, PATIENCE).await?;
            // Requests pile up at the old process that began after the new one's first acknowledgements.
            sleep(Duration::from_millis(rng.random_range(500..3500))).await;
            cluster.resume(old)?;
        } else {
            cluster.start_node(new)?;
        }
        let status = cluster.ends(old, PATIENCE).await?;
        let log = std::fs::read(cluster.log(old))?;
        let says_why = String::from_utf8_lossy(&log[logged_before..]).contains("millrace: superseded");
        ensure!(
            status.code() == Some(1) && says_why,
            "the earlier process did not end as superseded ({status}): see {}",
            cluster.log(old).display()
        );
        cluster.serves(new, PATIENCE).await?;
        Ok(new)
    }
}
