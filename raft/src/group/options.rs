//! The settings with which a member starts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_metadata::version::Release;
use openraft::{Config, SnapshotPolicy};

use super::runtime::GroupRuntime;
use super::slot::MemberSlot;
use crate::error::MetaError;
use crate::identity::PeerAddress;
use crate::knowledge::Knowledge;
use crate::network::{NoNetwork, Transport};
use crate::store::Footprint;
use crate::store::blocking::Blocking;

/// The default of [`MetaOptions::queue`].
pub(super) const QUEUE: usize = 4096;

#[derive(Debug, Clone)]
pub struct MetaOptions {
    /// The group's own directory; created if it does not exist.
    pub dir: PathBuf,
    /// An id is never used again after its directory was lost.
    pub node: NodeId,
    /// The cluster of this node. It is written to the directory, which no node of another cluster can open. `None`: a
    /// group of one, to which no other node talks.
    pub cluster: Option<ClusterId>,
    /// A random id, new at every start. A directory without an id takes it. `None` only in a group of one.
    pub directory: Option<DirectoryId>,
    /// The address at which other members reach this node. It is kept in the membership. If it has changed since the
    /// last start, the leader is told; for that at least one other member must still be at its old address. Empty: keep
    /// the known address.
    pub address: String,
    pub transport: Arc<dyn Transport>,
    /// What a fresh directory becomes. Any other directory goes on as what it was.
    pub fresh: Fresh,
    pub blocking: Blocking,
    /// The threads of the member; `None` starts them.
    pub runtime: Option<GroupRuntime>,
    /// Filled at the start. The network service of this node finds the member through it.
    pub slot: MemberSlot,
    pub timing: Timing,
    /// Most commands, and most reads, that wait at a time.
    pub queue: usize,
    /// Number of log entries between two snapshots. More may pass under heavy load: see `purge`.
    pub snapshot_entries: u64,
    /// The most log that a leader keeps for a member that is catching up.
    pub held_log_bytes: u64,
    /// An applied entry leaves the disk within three of these, however few follow it.
    pub erase_interval: Duration,
    /// What this member runs, as it tells others. With an earlier version than this program knows, it does as an earlier
    /// release would.
    pub release: Release,
    /// `None`: the member knows what this program does.
    pub knowledge: Option<Arc<dyn Knowledge>>,
}

impl MetaOptions {
    pub fn new(dir: impl Into<PathBuf>, node: NodeId) -> Self {
        Self {
            dir: dir.into(),
            node,
            cluster: None,
            directory: None,
            address: String::new(),
            transport: Arc::new(NoNetwork),
            fresh: Fresh::GroupOfOne,
            blocking: Blocking::Pool,
            runtime: None,
            slot: MemberSlot::default(),
            timing: Timing::default(),
            queue: QUEUE,
            snapshot_entries: 20_000,
            held_log_bytes: 8 << 30,
            erase_interval: Duration::from_secs(3600),
            release: Release::default(),
            knowledge: None,
        }
    }
}

/// What a member with a fresh directory does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fresh {
    /// It founds a group of its own.
    GroupOfOne,
    /// It founds a group together with the other members of this list. The list names every member once, this one
    /// included, and is the same on all. If there is a group already, it waits to be added, like [`Fresh::Join`].
    Form { peers: Vec<PeerAddress> },
    /// It waits until a leader adds it to an existing group.
    Join,
}

/// Time-outs of the group. The defaults suit noisy machines; on steady ones the first three may be a third.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_interval: Duration,
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// The outcome of a command is unknown after this time.
    pub propose_timeout: Duration,
}

impl Timing {
    /// A member that answers nothing for this long counts as gone.
    pub(super) fn silence_max(&self) -> Duration {
        Duration::from_millis(1500).max(self.election_timeout_max / 2)
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(300),
            election_timeout_min: Duration::from_millis(1500),
            election_timeout_max: Duration::from_millis(3000),
            propose_timeout: Duration::from_secs(10),
        }
    }
}

/// The consensus library's configuration.
pub(super) fn config(options: &MetaOptions) -> Result<Config, MetaError> {
    let ms = |duration: Duration| duration.as_millis().min(u128::from(u64::MAX)) as u64;
    let timing = &options.timing;
    let kept = options.snapshot_entries.max(1);
    // With large write buffers `purge` orders the snapshots, and this bound is only a backstop.
    let unsnapshotted_max = match Footprint::of_state(&options.dir).snapshot_factor() {
        1 => kept,
        factor => kept.saturating_mul(2 * factor),
    };
    let config = Config {
        cluster_name: "millrace".into(),
        heartbeat_interval: ms(timing.heartbeat_interval),
        // A member that has just answered anything needs no heartbeat.
        heartbeat_min_interval: Some(ms(timing.heartbeat_interval)),
        election_timeout_min: ms(timing.election_timeout_min),
        election_timeout_max: ms(timing.election_timeout_max),
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(unsnapshotted_max),
        replication_lag_threshold: kept.saturating_mul(2),
        // The library purges nothing by itself: see `purge`.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 300,
        install_snapshot_timeout: 60_000,
        ..Config::default()
    };
    config
        .validate()
        .map_err(|error| MetaError::Unusable(format!("invalid Raft timing settings: {error}").into()))
}
