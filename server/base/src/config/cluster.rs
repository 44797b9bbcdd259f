//! The options of a node in a cluster.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_raft::group::Timing;
use millrace_raft::identity::PeerAddress;
use serde::Deserialize;

const BALANCE_INTERVAL_DEFAULT: Duration = Duration::from_secs(10);
/// About half of what keeps a processor busy: 16,000 small appends a second, or 256 MiB in large ones.
const CHANNEL_LOAD_DEFAULT: u64 = 256 << 20;
const SCALE_DOWN_AFTER_DEFAULT: Duration = Duration::from_secs(15 * 60);

/// Whether streams change their channels so that all nodes carry about as much.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Balance {
    /// Do not move streams automatically
    Off,
    /// Report the moves that would be made, without making them
    Advise,
    /// Move streams automatically
    #[default]
    On,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BalanceConfig {
    pub mode: Balance,
    /// Between two looks at what nodes carry.
    pub interval: Duration,
    /// What a full channel carries, in the units of `channel::loads::Loads`.
    pub channel_load: u64,
    /// Of each class, for each node: no more are created because the others are full.
    pub channels_max: usize,
    /// Of each class: streams are spread over at least so many channels, if there are that many.
    pub channels_in_use_min: usize,
    /// How long load must stay low before fewer channels are used.
    pub scale_down_after: Duration,
}

impl Default for BalanceConfig {
    fn default() -> Self {
        Self {
            mode: Balance::default(),
            interval: BALANCE_INTERVAL_DEFAULT,
            channel_load: CHANNEL_LOAD_DEFAULT,
            // A channel keeps one processor busy at most. Other nodes are taken to have as many as this one.
            channels_max: std::thread::available_parallelism().map_or(1, usize::from),
            channels_in_use_min: 1,
            scale_down_after: SCALE_DOWN_AFTER_DEFAULT,
        }
    }
}

/// How long leases run, and how far clocks may be wrong.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LeaseTiming {
    pub ttl: Duration,
    /// The most by which the clock of a node may run slower than the leader's, as a share.
    pub drift: f64,
    /// Added to every wait.
    pub margin: Duration,
}

impl LeaseTiming {
    /// A lease is fresh for this long after a granted heartbeat was sent. It is a constant, like the margin, because
    /// owners and leaders of every release and configuration must agree on it.
    pub const FRESH: Duration = Duration::from_millis(400);
    /// A lease is no longer fresh once the node's clocks have stepped apart by more than this.
    pub const FRESH_MARGIN: Duration = Duration::from_millis(50);

    /// After this long since its last grant a node answers nothing any more.
    pub fn expires_after(&self) -> Duration {
        self.ttl.mul_f64(1.0 + self.drift) + self.margin
    }

    /// After this long since its last grant, a node's lease is not fresh by any clock.
    pub fn stale_after(&self) -> Duration {
        if planted(Bug::ExpireEarly) {
            return Self::FRESH / 4;
        }
        Self::FRESH.mul_f64(1.0 + self.drift) + Self::FRESH_MARGIN
    }
}

impl Default for LeaseTiming {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(6),
            drift: 0.01,
            margin: Duration::from_millis(250),
        }
    }
}

/// What a node is in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// A regular member, which serves clients and owns channels
    #[default]
    Node,
    /// Serves clients but owns no channels; joins and leaves automatically
    Frontend,
    /// Serves clients and owns channels but never votes; joins and leaves automatically
    Worker,
    /// Caches reads from the store for its availability zone; joins and leaves automatically
    Cache,
}

impl Role {
    /// Whether a node of this role joins by itself, under a new ID at each start.
    pub fn is_transient(self) -> bool {
        self != Self::Node
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Node => "node",
            Self::Frontend => "frontend",
            Self::Worker => "worker",
            Self::Cache => "cache",
        })
    }
}

/// What makes a node one of several.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    pub name: String,
    pub node: NodeId,
    pub role: Role,
    pub zone: String,
    /// The members that form the group; empty to wait until a leader adds this node.
    pub peers: Vec<PeerAddress>,
    /// Set if the role is transient: the members through which the node joins.
    pub joins: Option<Vec<String>>,
    /// Where this node listens for members of the group, and how they reach it.
    pub cluster_addr: SocketAddr,
    pub cluster_advertise: String,
    /// The same for requests that other nodes pass on.
    pub forward_addr: SocketAddr,
    /// `None`: the host of `cluster_advertise`, with the port that is listened on.
    pub forward_advertise: Option<String>,
    /// Open connections on the cluster port, and as many on the forward port.
    pub connections_max: usize,
    pub tls: Option<TlsFiles>,
    pub lease: LeaseTiming,
    pub timing: Timing,
    pub balance: BalanceConfig,
}

impl ClusterConfig {
    pub fn is_transient(&self) -> bool {
        self.role.is_transient()
    }
}

/// PEM files: the authority that signs every node, and this node's certificate and key.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    pub authority: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}
