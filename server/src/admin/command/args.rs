//! The arguments of `millrace cluster`.

use clap::{Args, Subcommand};

use crate::admin::reach::{ReachArgs, host_and_port};

/// Inspect a cluster and manage its membership
///
/// Connects to the cluster addresses given by --node, discovers the leader through them, and queries the
/// leader where necessary. No flags are needed on a machine that has a node's settings (MILLRACE_* or
/// --config). With TLS, the command presents a client certificate, which must be signed by the cluster's CA
/// like a node certificate. A standalone node is reached through the socket in its data directory.
///
/// Exits with status 0 on success and 1 on failure; `status` and `check` also exit with 1 if they find a
/// problem.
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
    /// or stopping; a node is silent or expired; a voter has not reached a node's forward port; a restart would leave only
    /// drained nodes; a channel has no owner or is still recovering; or a store is lost, full or incomplete. Every member except frontends and workers must itself answer the command and have caught
    /// up with the leader. Warnings that do not affect clients yet are printed after `healthy`.
    Status {
        /// Wait until the cluster is healthy, and exit with status 1 if it is not by --timeout
        #[arg(long)]
        wait: bool,
    },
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
    ///
    /// STATE is one of: active; spare (gets no streams because the load does not need it); recovering; free
    /// (has no owner); closing (is handing its streams over); retired.
    Channels {
        /// Include retired channels
        #[arg(long)]
        all: bool,
    },
    /// Move all streams off a channel and take it out of service
    ///
    /// Clients are not interrupted. The channel stays retired until a node joins, all other channels are full,
    /// or `reopen` is run. Refused for the last open channel of a storage class, and if the others could not
    /// carry the load. The channel goes on closing if this command is interrupted.
    Retire {
        /// Channel ID
        channel: u32,
    },
    /// Return a closing or retired channel to service
    ///
    /// If the cluster does not need it, it retires again after --scale-down-after.
    Reopen {
        /// Channel ID
        channel: u32,
    },
    /// List the streams of a basin and the placement of the active ones
    Streams {
        /// Basin name, and optionally what the streams' names start with
        #[arg(value_name = "BASIN[/PREFIX]")]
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
    /// --balance advise, and moves requested by operators. Also shows channels that were added, closed or
    /// reopened.
    Moves,
    /// Add a node to the cluster and wait until it has caught up
    ///
    /// Start the node first, with the cluster's settings, an unused --node-id and an empty data directory.
    /// The command waits until --timeout for it to become reachable. It joins as a non-voting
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
    /// Use before work that may slow its machine. The node keeps its vote and keeps serving requests by forwarding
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
    /// List replica stores with their state and repair backlog, or replace one
    ///
    /// STATE is one of: ok; dark (unreachable; missed writes are repaired when it returns); blank (it lost its
    /// data or is new; not used); foreign (it is not the expected store; not used); unknown. STATE is the worst
    /// state reported by any node, and NODES is how many of the responding nodes report ok. LAG is the size in
    /// bytes of the durable chunks that nodes hold in memory for the replica store. BACKLOG is the number of
    /// chunks that the replica store is missing.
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
    /// Each replica reads all of its metadata in the background. A replica that differs stops and logs the
    /// mismatch.
    Check,
}

#[derive(Debug, Clone, Subcommand)]
pub enum ZonesCommand {
    /// Replace a replica store with an empty one, and copy the records to it
    ///
    /// With a URL, all nodes switch to that store without a restart. The URL is recorded in the metadata and
    /// overrides --express from then on; the other two replica stores must be ok. Without a URL, the command
    /// accepts the empty store at the current location, such as a wiped disk. It ends when every record has its
    /// copies again, and has no time limit unless --timeout is given. If interrupted, the work continues: run
    /// the command again to wait for it.
    Replace {
        /// Position of the replica store in --express: 1, 2 or 3
        zone: u32,
        /// The new store: disk://NODE, or the URL of an empty directory or bucket, without credentials
        url: Option<String>,
        /// Proceed even if the other two replica stores lack some segment objects; their records are lost
        #[arg(long, requires = "url")]
        accept_loss: bool,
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
    /// audit. Running nodes follow without a restart.
    Apply,
}
