//! Another release: node by node the cluster changes to it, back, and to it for good. Then the upgrade is finalised, and
//! the earlier program has to refuse, unless it supports the same cluster version.

use anyhow::Context;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use super::{Fault, Outcome, Undo};
use crate::live::cluster::Cluster;
use crate::live::programs::Release;
use crate::live::upgrade;

const WAY: [Release; 3] = [Release::Later, Release::Earlier, Release::Later];

pub(super) async fn install(cluster: &mut Cluster, rng: &mut SmallRng) -> Outcome {
    if !cluster.programs.can_go_back() {
        return Outcome::Skipped("there is no earlier release: --also names its program".into());
    }
    let fault = Fault {
        target: "all, there and back, then for good".into(),
        undo: Undo::Nothing,
    };
    match all(cluster, rng).await {
        Ok(()) => Outcome::Installed(fault),
        Err(error) => Outcome::Wrong(fault, format!("{error:#}")),
    }
}

async fn all(cluster: &mut Cluster, rng: &mut SmallRng) -> anyhow::Result<()> {
    let mut nodes: Vec<usize> = (0..cluster.len()).collect();
    for release in WAY {
        nodes.shuffle(rng);
        for node in &nodes {
            let changed = upgrade::restart_as(cluster, *node, release).await;
            changed.with_context(|| format!("node {} was to run the {release:?} release", node + 1))?;
        }
    }
    let before = upgrade::version(cluster).await?;
    let version = upgrade::finalize(cluster).await?;
    if version == before {
        upgrade::restart_as(cluster, nodes[0], Release::Earlier).await?;
        return upgrade::restart_as(cluster, nodes[0], Release::Later).await;
    }
    upgrade::refuses_earlier(cluster, nodes[0], version).await
}
