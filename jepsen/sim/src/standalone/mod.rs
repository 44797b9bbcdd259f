//! Runs of one standalone node whose metadata is in the store.
//!
//! Its processes start on any of the machines, with nothing but the store, also while an older one still runs. A
//! superseded process is not started again. A machine without a process [forwards](forward) connections as a load
//! balancer would. So clients use every machine, and reach old and new processes at the same time.

mod forward;

use std::path::Path;

use millrace_raft::group::Thresholds;
use millrace_server_node::config::{AuthMode, MetadataMode, NodeConfig, Settings};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use turmoil::Sim;

pub use self::forward::Balancer;
use crate::cluster::SimNode;
use crate::schedule::Whom;

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x4255_434b_4554;
/// One in this many ordinary runs is standalone.
const ONE_IN: u32 = 6;
/// Where the objects of the metadata log are.
pub const LOG_PREFIX: &str = "meta/log/";

/// The settings of one run.
#[derive(Debug, Clone, Copy)]
pub struct Standalone {
    /// Low, so that states are written and old objects deleted within seconds.
    thresholds: Thresholds,
    /// Whether processes have a directory for their cache.
    has_directory: bool,
    /// Processes that start at the same time on the empty store.
    first: usize,
}

impl Standalone {
    /// The settings, if such a run is `wanted` or else drawn.
    pub fn draw(seed: u64, wanted: Option<bool>) -> Option<Self> {
        let mut rng = SmallRng::seed_from_u64(seed ^ SEED);
        let drawn = rng.random_ratio(1, ONE_IN);
        let state_objects = if rng.random_ratio(3, 4) { 2..5 } else { 5..60 };
        wanted.unwrap_or(drawn).then(|| Self {
            thresholds: Thresholds {
                state_objects: rng.random_range(state_objects),
                part_bytes: 1 << rng.random_range(9..14),
                ..Thresholds::default()
            },
            has_directory: rng.random_ratio(1, 4),
            first: if rng.random_ratio(1, 4) { 2 } else { 1 },
        })
    }

    /// Leaves only the first processes running.
    pub fn begin(self, sim: &mut Sim<'_>, nodes: &mut [SimNode]) {
        for node in nodes.iter_mut().skip(self.first) {
            node.idle(sim);
        }
    }

    /// The settings of a member of a cluster, changed to those of the standalone node.
    pub fn settings(member: Settings) -> Settings {
        Settings {
            metadata: Some(MetadataMode::Store),
            // There is no cluster that could require them.
            auth: member.root_token_file.is_some().then_some(AuthMode::Tokens),
            data_dir: None,
            node_id: None,
            cluster: None,
            peers: None,
            cluster_addr: None,
            cluster_plain: None,
            forward_addr: None,
            forward_advertise: None,
            zone: None,
            election_timeout: None,
            lease_ttl: None,
            ..member
        }
    }

    /// Changes what has no setting.
    pub fn configure(self, config: NodeConfig, directory: &Path) -> NodeConfig {
        NodeConfig {
            metadata_log: self.thresholds,
            data_dir: self.has_directory.then(|| directory.to_owned()),
            ..config
        }
    }
}

/// Starts a process if all were superseded: the takeover of a killed process can land late.
pub fn supervise(sim: &mut Sim<'_>, nodes: &mut [SimNode]) {
    if nodes.iter().all(SimNode::is_idle) {
        nodes[0].start(sim);
    }
}

/// Whether this is what a process says when it ends because a newer one has taken over.
pub fn is_superseded(why: &str) -> bool {
    why.contains("a newer process has taken over")
}

/// The machine that a fault hits. The owner, leader and follower is that of the newest process that serves; a bystander
/// is another one, without a process if there is one.
pub fn machine(whom: Whom, nodes: &[SimNode]) -> Option<u64> {
    let rank = |node: &&SimNode| {
        let term = node.meta().map(|meta| meta.metrics().term);
        (term, node.is_on() && !node.is_idle())
    };
    let owner = nodes.iter().max_by_key(rank)?.number;
    match whom {
        Whom::Node(number) => Some(number),
        Whom::Owner | Whom::Leader | Whom::Follower => Some(owner),
        Whom::Source | Whom::Target | Whom::Worker | Whom::Cache => Some(owner),
        Whom::Bystander | Whom::OtherVoter(_) => {
            let others = nodes.iter().filter(|node| node.number != owner);
            let other = others.max_by_key(|node| (node.is_idle(), node.is_on()));
            other.map(|node| node.number)
        }
    }
}
