//! The arguments of `millrace cluster`, and the nodes that it asks by default.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::config::TlsFiles;
use crate::config::{CLUSTER_NAME_DEFAULT, ConfigError, Settings, tls_files};

/// The node that is asked if nothing names another one.
const NODE_DEFAULT: &str = "127.0.0.1:9080";

/// Inspect a cluster and manage its membership
///
/// Connects to the cluster addresses given by --node, discovers the leader through them, and queries the
/// leader where necessary. No flags are needed on a machine that has a node's settings (MILLRACE_* or
/// --config). With TLS, the command presents a client certificate, which must be signed by the cluster's CA
/// like a node certificate.
///
/// Exits with status 0 on success and 1 on failure; `status` and `check` also exit with 1 if they find a
/// problem. A standalone node has no cluster address and cannot be queried.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    pub reach: ReachArgs,
    #[command(subcommand)]
    pub command: ClusterCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum ClusterCommand {
    /// Print a one-line health summary, with the reasons if the cluster is unhealthy
    ///
    /// Exits with status 1 if the cluster is unhealthy: there is no leader; a member is unreachable, starting
    /// or stopping; a node is silent or expired; a channel has no owner or is still recovering; or a store is
    /// lost, full or incomplete. Every member except frontends must itself answer the command and have caught
    /// up with the leader. Warnings that do not affect clients yet are printed after `healthy`.
    Status,
    /// List nodes with their Raft role, state and owned channels
    ///
    /// STATE is one of: alive; silent (no recent heartbeat, but still owns its channels); expired (silent for
    /// too long; its channels were reassigned); draining (giving up its channels); joining (added, but no
    /// heartbeat yet); unknown (there is no leader, or it was only just elected). LAG is the number of Raft
    /// log entries that the member has not received.
    Nodes {
        /// Include removed nodes
        #[arg(long)]
        all: bool,
    },
    /// List channels (WAL writers) with their owner, epoch and load
    Channels,
    /// List the streams of a basin and the placement of the active ones
    Streams {
        /// Basin name
        basin: String,
        /// List only streams whose name starts with this prefix
        #[arg(long, value_name = "TEXT", default_value = "")]
        prefix: String,
        /// Maximum number of streams to list; 0 for no limit
        #[arg(long, value_name = "N", default_value_t = 1000)]
        limit: u64,
    },
    /// Move a live stream to another channel and report how long its writers were paused
    ///
    /// Use `streams` to find the stream's current channel and `channels` to list the others. Both channels
    /// must have the stream's storage class. Readers and writers resume automatically. An inactive stream is
    /// not assigned to any channel.
    Move {
        /// Basin name
        basin: String,
        /// Stream name
        stream: String,
        /// ID of the destination channel
        channel: u32,
    },
    /// List recent stream moves with their time, reason and append pause
    ///
    /// Shows the last 4,000 moves since the current leader was elected: automatic moves, moves suggested with
    /// --balance advise, and moves requested by operators.
    Moves,
    /// Add a node to the cluster and wait until it has caught up
    ///
    /// Start the node first, with an empty data directory and without --peers. It joins as a non-voting
    /// member that replicates the log, owns channels and serves all requests. If interrupted, run the same
    /// command again to resume. Never reuse the ID of a node whose disk was lost.
    Add {
        /// The --node-id of the new node
        node: u64,
        /// Cluster address at which other nodes reach the new node
        #[arg(value_name = "HOST:PORT", value_parser = host_and_port)]
        address: String,
        /// Promote the node to voter once it has caught up
        #[arg(long)]
        promote: bool,
    },
    /// Promote a node that was added and has caught up to voter
    ///
    /// Three voters tolerate one failure, and five tolerate two. An even number of voters tolerates no more
    /// failures than the odd number below it.
    Promote {
        /// Node ID
        node: u64,
    },
    /// Permanently remove a node from the cluster
    ///
    /// A live node first hands over its channels and leadership. The command is rejected if the remaining
    /// voters would have no quorum: first bring a voter back, or add and promote a node. Afterwards, stop the
    /// node's process, and do not reuse its ID or data directory.
    Remove {
        /// Node ID
        node: u64,
    },
    /// Move a node's channels and leadership to other nodes, and wait until that is done
    ///
    /// Use before maintenance or a restart. The node keeps its vote and keeps serving requests by forwarding
    /// them to the channel owners. It stays drained until `resume` or until it restarts.
    Drain {
        /// Node ID
        node: u64,
    },
    /// Allow a drained node to own channels again
    Resume {
        /// Node ID
        node: u64,
    },
    /// Transfer leadership to another voter
    TransferLeader {
        /// ID of the new leader [default: the most up-to-date reachable voter]
        node: Option<u64>,
    },
    /// List Express zones with their state and repair backlog, or replace a zone's store
    ///
    /// STATE is one of: ok; dark (unreachable; missed writes are repaired when it returns); blank (its store
    /// lost its data or is new; not used); foreign (its store is not the expected one; not used); unknown.
    /// STATE is the worst state reported by any node, and NODES is how many of the responding nodes report
    /// ok. LAG is the size in bytes of the durable chunks that nodes hold in memory for the zone. BACKLOG is
    /// the number of chunks that the zone is missing.
    Zones {
        #[command(subcommand)]
        command: Option<ZonesCommand>,
    },
    /// Show each node's release and the steps left before the upgrade can be finalized, or finalize it
    ///
    /// VERSION is the newest cluster version that the node's release supports. The cluster stays at its
    /// current version until the upgrade is finalized, so that any node can be rolled back to the previous
    /// release.
    Upgrade {
        #[command(subcommand)]
        command: Option<UpgradeCommand>,
    },
    /// Show the cluster's and each node's auth, auth-metrics and audit settings, or turn them off
    ///
    /// A setting that one voter turns on is recorded for the cluster, and every node enforces it. To turn it
    /// off or to change the audit basin, change the settings of every node, do a rolling restart, and run
    /// `security apply`.
    Security {
        #[command(subcommand)]
        command: Option<SecurityCommand>,
    },
    /// Compare the metadata of all replicas at the same log index and print the checksum
    ///
    /// Each replica reads all of its metadata. A replica that differs stops and logs the mismatch.
    Check,
}

#[derive(Debug, Clone, Subcommand)]
pub enum ZonesCommand {
    /// Replace an Express zone's store with the empty store now configured on the nodes
    ///
    /// Use when a store is permanently lost or was wiped. For a bucket or directory, first restart every node
    /// with the new URL in --express. For a node's disk, start that node with an empty disk. Every Express
    /// channel then starts a new epoch on the new store and flushes older data to segments. The command waits
    /// for this and reports when the cluster can tolerate the loss of another zone. If interrupted, run it
    /// again or monitor progress with `zones`.
    Replace {
        /// Position of the zone in --express: 1, 2 or 3
        zone: u32,
    },
}

#[derive(Debug, Clone, Subcommand)]
pub enum UpgradeCommand {
    /// Enable all features of the new release; nodes cannot be rolled back afterwards
    ///
    /// Rejected unless every member is reachable and runs a release that supports the new version. Upgrades
    /// are also finalized automatically: see `millrace server --finalize-after`.
    Finalize,
}

#[derive(Debug, Clone, Subcommand)]
pub enum SecurityCommand {
    /// Replace the cluster's security settings with those of the voters, even if that turns authentication off
    ///
    /// Rejected unless every voter is reachable and all were started with the same auth, auth-metrics and
    /// audit. Running nodes follow without a restart. Requires cluster version 3.
    Apply,
}

/// How the cluster is reached.
#[derive(Debug, Clone, Default, Args)]
pub struct ReachArgs {
    /// Cluster address of any node; repeatable or comma-separated [default: the nodes in this machine's
    /// settings, or 127.0.0.1:9080]
    #[arg(long = "node", value_name = "HOST:PORT", global = true, value_delimiter = ',', value_parser = host_and_port)]
    pub nodes: Vec<String>,

    /// Cluster name [default: millrace]
    #[arg(long, value_name = "NAME", env = "MILLRACE_CLUSTER", global = true)]
    pub cluster: Option<String>,

    /// CA certificate of the cluster (PEM)
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_CA", global = true)]
    pub cluster_tls_ca: Option<PathBuf>,

    /// Client certificate signed by the cluster's CA (PEM)
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_CERT", global = true)]
    pub cluster_tls_cert: Option<PathBuf>,

    /// Private key for --cluster-tls-cert (PEM)
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_KEY", global = true)]
    pub cluster_tls_key: Option<PathBuf>,

    /// Connect without TLS, to nodes that run with --cluster-plain
    #[arg(long, value_name = "BOOL", env = "MILLRACE_CLUSTER_PLAIN", num_args = 0..=1, require_equals = true,
          value_parser = clap::builder::BoolishValueParser::new(), default_missing_value = "true", global = true)]
    pub cluster_plain: Option<bool>,

    /// Config file of a node, which supplies defaults for the connection options
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG", global = true)]
    pub config: Option<PathBuf>,

    /// Print JSON output
    #[arg(long, global = true)]
    pub json: bool,

    /// Timeout for the command [default: 15s; 10m for add, remove and drain; none for commands that scan all
    /// stored data]
    #[arg(long, value_name = "DURATION", global = true, value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,

    /// The settings of a node on this machine.
    #[arg(long, hide = true, env = "MILLRACE_PEERS", global = true)]
    pub peers: Option<String>,
    #[arg(long, hide = true, env = "MILLRACE_CLUSTER_ADDR", global = true)]
    pub cluster_addr: Option<String>,
    #[arg(long, hide = true, env = "MILLRACE_CLUSTER_ADVERTISE", global = true)]
    pub cluster_advertise: Option<String>,
}

/// Which cluster, where, and how.
#[derive(Debug, Clone)]
pub struct Reach {
    pub cluster: String,
    /// Never empty.
    pub nodes: Vec<String>,
    pub tls: Option<TlsFiles>,
}

impl ReachArgs {
    pub fn resolve(&self) -> Result<Reach, ConfigError> {
        let file = match &self.config {
            None => Settings::default(),
            Some(path) => Settings::from_file(path)?,
        };
        let nodes = if self.nodes.is_empty() {
            self.own_nodes(&file)?
        } else {
            self.nodes.clone()
        };
        let cluster = self.cluster.clone().or_else(|| file.cluster.clone());
        Ok(Reach {
            cluster: cluster.unwrap_or_else(|| CLUSTER_NAME_DEFAULT.to_owned()),
            nodes,
            tls: self.tls(&file)?,
        })
    }

    /// What the settings of a node on this machine say.
    fn own_nodes(&self, file: &Settings) -> Result<Vec<String>, ConfigError> {
        let advertised = self
            .cluster_advertise
            .clone()
            .or_else(|| file.cluster_advertise.clone());
        let listens = self.cluster_addr.clone();
        let listens = listens.or_else(|| file.cluster_addr.map(|addr| addr.to_string()));
        let mut nodes: Vec<String> = advertised.into_iter().collect();
        if let Some(peers) = self.peers.as_ref().or(file.peers.as_ref()) {
            let peers = crate::config::parse_peers(peers)?;
            nodes.extend(peers.into_iter().map(|peer| peer.address));
        }
        // Where a node listens is the last choice: it may be every address, and no name that a certificate has.
        if nodes.is_empty() {
            nodes.extend(listens.map(|addr| reachable(&addr)));
        }
        if nodes.is_empty() {
            nodes.push(NODE_DEFAULT.to_owned());
        }
        Ok(nodes)
    }

    fn tls(&self, file: &Settings) -> Result<Option<TlsFiles>, ConfigError> {
        let given = |own: &Option<PathBuf>, file: &Option<PathBuf>| own.clone().or_else(|| file.clone());
        let authority = given(&self.cluster_tls_ca, &file.cluster_tls_ca);
        let certificate = given(&self.cluster_tls_cert, &file.cluster_tls_cert);
        let key = given(&self.cluster_tls_key, &file.cluster_tls_key);
        tls_files(
            authority,
            certificate,
            key,
            self.cluster_plain.or(file.cluster_plain),
        )
    }
}

/// An address at which to ask a node that listens on this one: every address means this machine, too.
fn reachable(listens: &str) -> String {
    match listens.parse::<SocketAddr>() {
        Ok(addr) if addr.ip().is_unspecified() => format!("127.0.0.1:{}", addr.port()),
        _ => listens.to_owned(),
    }
}

fn host_and_port(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0) => {
            Ok(text.to_owned())
        }
        _ => Err("expected HOST:PORT".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain() -> ReachArgs {
        ReachArgs {
            cluster_plain: Some(true),
            ..ReachArgs::default()
        }
    }

    #[test]
    fn without_settings_a_node_on_this_machine_is_asked() {
        let reach = plain().resolve().unwrap();
        assert_eq!(
            (reach.cluster.as_str(), &reach.nodes[..]),
            ("millrace", &["127.0.0.1:9080".to_owned()][..])
        );
        assert!(reach.tls.is_none());
    }

    #[test]
    fn the_settings_of_a_node_say_whom_to_ask_and_flags_win() {
        let own = ReachArgs {
            peers: Some("1=a:7001,2=b:7002".into()),
            cluster_addr: Some("0.0.0.0:7001".into()),
            ..plain()
        };
        assert_eq!(own.resolve().unwrap().nodes, ["a:7001", "b:7002"]);
        let named = ReachArgs {
            nodes: vec!["c:7003".into()],
            ..own
        };
        assert_eq!(named.resolve().unwrap().nodes, ["c:7003"]);
        let added = ReachArgs {
            cluster_addr: Some("0.0.0.0:7004".into()),
            ..plain()
        };
        assert_eq!(added.resolve().unwrap().nodes, ["127.0.0.1:7004"]);
    }

    #[test]
    fn a_file_of_settings_is_read_as_the_node_reads_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "cluster = 'eu'\nnode-id = 1\ncluster-addr = '127.0.0.1:7001'\ncluster-tls-ca = 'ca.pem'\n\
                    cluster-tls-cert = 'node.pem'\ncluster-tls-key = 'node.key'";
        std::fs::write(file.path(), text).unwrap();
        let args = ReachArgs {
            config: Some(file.path().to_owned()),
            ..ReachArgs::default()
        };
        let reach = args.resolve().unwrap();
        assert_eq!(
            (reach.cluster.as_str(), &reach.nodes[..]),
            ("eu", &["127.0.0.1:7001".to_owned()][..])
        );
        assert_eq!(reach.tls.unwrap().certificate, PathBuf::from("node.pem"));
    }

    #[test]
    fn talking_in_clear_is_asked_for_and_never_assumed() {
        let refused = |args: ReachArgs| args.resolve().unwrap_err().to_string();
        assert!(refused(ReachArgs::default()).contains("--cluster-tls-ca"));
        let both = ReachArgs {
            cluster_tls_ca: Some("ca.pem".into()),
            ..plain()
        };
        assert!(refused(both.clone()).contains("cannot be combined"));
        let half = ReachArgs {
            cluster_plain: None,
            ..both
        };
        assert!(refused(half).contains("must be set together"));
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        assert!(host_and_port("[::1]:9080").is_ok());
        for bad in ["9080", ":9080", "a", "a:", "a:0", "a:70000"] {
            assert!(host_and_port(bad).is_err(), "{bad}");
        }
    }
}
