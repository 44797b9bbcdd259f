//! What may not be as it should be with a node and its cluster, and who hears of it.
//!
//! | | hears of a condition |
//! |---|---|
//! | `millrace cluster status` | as soon as it is seen |
//! | log, `/readyz`, `millrace_condition` | when it has lasted for as long as its rule says |

use std::time::Duration;

use tracing::Level;

use super::fitness::{NodeState, Rank};

/// A kind of condition.
#[derive(Debug, PartialEq, Eq)]
pub struct Rule {
    /// For programs. A name never gets a second meaning.
    pub name: &'static str,
    /// Of the line in the log when it begins.
    pub level: Level,
    /// It begins when it has lasted for so long.
    pub after: Duration,
    pub unready: Unready,
    pub status: Status,
}

/// When `/readyz` answers 503 because of a condition: if another node would do better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unready {
    Never,
    /// Only on a node that is alone.
    Alone,
    Always,
}

/// What `millrace cluster status` makes of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The cluster is degraded: nobody should stop another node now.
    Degraded,
    /// It is healthy, and this is said beside it.
    Remark,
    /// Nothing: it looks for that by itself.
    Known,
}

const fn rule(name: &'static str, level: Level, after_secs: u64, unready: Unready, status: Status) -> Rule {
    Rule {
        name,
        level,
        after: Duration::from_secs(after_secs),
        unready,
        status,
    }
}

/// A condition that is a state of the node, and begins at once.
const fn state(name: &'static str, level: Level, state: NodeState, status: Status) -> Rule {
    let unready = match state.fitness().clients {
        Rank::Unfit | Rank::LastResort => Unready::Always,
        Rank::SecondChoice | Rank::Fit => Unready::Never,
    };
    rule(name, level, 0, unready, status)
}

const MINUTE: u64 = 60;

/// The lines `serving` and `stopping` say when these two begin and end.
pub static STARTING: Rule = state("starting", Level::INFO, NodeState::Starting, Status::Degraded);
pub static STOPPING: Rule = state("stopping", Level::INFO, NodeState::Stopping, Status::Degraded);
/// The metadata group says this as an ERROR, also on a node that cannot start because of it.
pub static LEFT_BEHIND: Rule = rule("left_behind", Level::INFO, 0, Unready::Always, Status::Degraded);
/// Threads do not get on with their work. How long that has lasted is part of what is seen.
pub static STUCK: Rule = rule("stuck", Level::ERROR, 0, Unready::Always, Status::Degraded);
/// No leader grants the right to answer: the majority is lost, or this node is cut off from it. With the metadata
/// in the store: the store does not answer.
pub static NO_LEASE: Rule = rule("no_lease", Level::ERROR, 10, Unready::Always, Status::Known);
/// The node is no member of its cluster any more.
pub static REMOVED: Rule = rule("removed", Level::ERROR, 10, Unready::Always, Status::Known);
/// Most other voters get no answer from this node's forward port.
pub static UNREACHABLE: Rule = state(
    "unreachable",
    Level::ERROR,
    NodeState::Unreachable,
    Status::Degraded,
);
/// A voter has not reached this node's forward port since its start, or this voter does not reach a member's.
pub static FORWARD_BLOCKED: Rule = rule(
    "forward_blocked",
    Level::WARN,
    MINUTE,
    Unready::Never,
    Status::Degraded,
);
/// The node has crashed several times within a short time. A restart may be the remedy, so the status does not fail.
pub static CRASH_LOOP: Rule = state("crash_loop", Level::WARN, NodeState::CrashLoop, Status::Remark);
/// This node's metadata replica is behind the leader's and applies nothing.
pub static REPLICA_STALLED: Rule = state(
    "replica_stalled",
    Level::ERROR,
    NodeState::ReplicaStalled,
    Status::Degraded,
);
/// A flush keeps failing to store a segment object.
pub static FLUSH_FAILING: Rule = state(
    "flush_failing",
    Level::ERROR,
    NodeState::FlushFailing,
    Status::Degraded,
);
/// The node has lost its channels because it could not serve them, and waits before it gets any again.
pub static CHANNELS_WITHHELD: Rule = state(
    "channels_withheld",
    Level::WARN,
    NodeState::Recovering,
    Status::Remark,
);
/// The standard store takes nothing: it is full, denies it, or does not answer.
pub static STORE_REFUSES: Rule = rule(
    "store_refuses",
    Level::ERROR,
    30,
    Unready::Alone,
    Status::Degraded,
);
/// The standard store has lost its marker, or has another one: it was emptied or replaced.
pub static STORE_LOST: Rule = rule("store_lost", Level::ERROR, 0, Unready::Alone, Status::Degraded);
/// A replica store is blank or another one, and is not used.
pub static ZONE_FOREIGN: Rule = rule("zone_foreign", Level::ERROR, 0, Unready::Never, Status::Degraded);
/// A replica store takes nothing or does not answer.
pub static ZONE_REFUSES: Rule = rule(
    "zone_refuses",
    Level::ERROR,
    MINUTE,
    Unready::Never,
    Status::Degraded,
);
/// A replica store lacks objects, and they do not get fewer.
pub static ZONE_LACKS: Rule = rule(
    "zone_lacks",
    Level::WARN,
    30 * MINUTE,
    Unready::Never,
    Status::Degraded,
);
/// The leader does not hear from a member.
pub static MEMBER_SILENT: Rule = rule(
    "member_silent",
    Level::ERROR,
    5 * MINUTE,
    Unready::Never,
    Status::Known,
);
/// A member responds to the leader and does not catch up with its log.
pub static MEMBER_BEHIND: Rule = rule(
    "member_behind",
    Level::WARN,
    5 * MINUTE,
    Unready::Never,
    Status::Remark,
);
/// A channel has no owner, or none that has recovered it.
pub static CHANNEL_UNSERVED: Rule = rule(
    "channel_unserved",
    Level::ERROR,
    MINUTE,
    Unready::Never,
    Status::Known,
);
/// The leader sees a background task that no live node runs.
pub static TASK_UNASSIGNED: Rule = rule(
    "task_unassigned",
    Level::WARN,
    5 * MINUTE,
    Unready::Never,
    Status::Remark,
);
/// Every round of a background task on this node has an error.
pub static TASK_FAILING: Rule = rule(
    "task_failing",
    Level::ERROR,
    5 * MINUTE,
    Unready::Never,
    Status::Remark,
);
/// A node, store or channel has been pausing or delaying the expiry of streams with a TTL. Its duration is part of what
/// is seen.
pub static EXPIRY_HELD: Rule = rule("expiry_held", Level::WARN, 0, Unready::Never, Status::Remark);
/// The outbox of a watch has recently dropped events.
pub static WATCH_OVERFLOW: Rule = rule("watch_overflow", Level::WARN, 0, Unready::Never, Status::Remark);
/// A member's leader cannot mirror the account or report to its home.
pub static HOME_UNREACHABLE: Rule = rule(
    "home_unreachable",
    Level::ERROR,
    10,
    Unready::Never,
    Status::Remark,
);
/// The home's leader gets no answer from a member, or waits for it to join again.
pub static LOCATION_UNREACHABLE: Rule = rule(
    "location_unreachable",
    Level::ERROR,
    10,
    Unready::Never,
    Status::Remark,
);
/// This cluster no longer follows its account, but still serves.
pub static ACCOUNT_DETACHED: Rule = rule(
    "account_detached",
    Level::ERROR,
    0,
    Unready::Never,
    Status::Remark,
);
/// This cluster refuses all clients: it was removed from its account, `home-grace` has passed, or it cannot check the
/// tokens that the account requires.
pub static ACCOUNT_LOST: Rule = rule("account_lost", Level::ERROR, 0, Unready::Always, Status::Degraded);
/// This cluster has a basin whose name belongs to another location.
pub static BASIN_DISOWNED: Rule = rule("basin_disowned", Level::ERROR, 10, Unready::Never, Status::Remark);
/// Records of a channel wait for a flush, more than half of what it may hold before it refuses appends.
pub static UNFLUSHED: Rule = rule(
    "unflushed",
    Level::WARN,
    5 * MINUTE,
    Unready::Never,
    Status::Remark,
);
pub static DISK_LOW: Rule = rule("disk_low", Level::WARN, MINUTE, Unready::Never, Status::Remark);
pub static DISK_FULL: Rule = rule(
    "disk_full",
    Level::ERROR,
    MINUTE,
    Unready::Never,
    Status::Degraded,
);
/// Data appends are refused for lack of disk space. The node stays ready: reads and deletions have to reach it.
pub static DISK_RESERVE_REACHED: Rule = rule(
    "disk_reserve_reached",
    Level::ERROR,
    0,
    Unready::Never,
    Status::Degraded,
);
/// This node's clock and those that count are apart.
pub static CLOCK_OFF: Rule = rule("clock_off", Level::WARN, 10, Unready::Never, Status::Remark);
/// The node's `auth`, `auth-metrics` or `audit` is not the cluster's. A rolling restart changes that, and has to go on.
pub static SECURITY_DIFFERS: Rule = rule(
    "security_differs",
    Level::WARN,
    MINUTE,
    Unready::Never,
    Status::Remark,
);
/// Nodes differ in a setting that must be the same, for longer than a rolling restart takes.
pub static SETTINGS_DIFFER: Rule = rule(
    "settings_differ",
    Level::WARN,
    10 * MINUTE,
    Unready::Never,
    Status::Remark,
);
/// The limits file cannot be reloaded. The previous limits stay in force, but the next start would fail.
pub static LIMITS_INVALID: Rule = rule("limits_invalid", Level::ERROR, 10, Unready::Never, Status::Remark);
/// The leader sees that nodes have different limits, for longer than it takes to roll out a file.
pub static LIMITS_DIFFER: Rule = rule(
    "limits_differ",
    Level::WARN,
    5 * MINUTE,
    Unready::Never,
    Status::Remark,
);
/// Removed records are still stored after `erase-within`.
pub static ERASURE_OVERDUE: Rule = rule(
    "erasure_overdue",
    Level::ERROR,
    10,
    Unready::Never,
    Status::Remark,
);
/// The last scheduled backup failed, or the prune after it.
pub static BACKUP_FAILING: Rule = rule("backup_failing", Level::ERROR, 0, Unready::Never, Status::Remark);
/// The leader does not name this dedicated cache to nodes.
pub static CACHE_UNUSED: Rule = rule("cache_unused", Level::ERROR, 10, Unready::Always, Status::Known);
/// A dedicated cache cannot read one of its stores, or reads the wrong one. Reads go on without it.
pub static CACHE_STORE_UNUSABLE: Rule = rule(
    "cache_store_unusable",
    Level::ERROR,
    10,
    Unready::Never,
    Status::Remark,
);
/// These two must not keep an operator from maintenance.
pub static CERTIFICATE_ENDS: Rule = rule("certificate_ends", Level::WARN, 0, Unready::Never, Status::Remark);
pub static CERTIFICATE_ENDS_SOON: Rule = rule(
    "certificate_ends_soon",
    Level::ERROR,
    0,
    Unready::Never,
    Status::Remark,
);

/// Every rule.
pub static RULES: [&Rule; 44] = [
    &STARTING,
    &STOPPING,
    &LEFT_BEHIND,
    &STUCK,
    &NO_LEASE,
    &REMOVED,
    &UNREACHABLE,
    &FORWARD_BLOCKED,
    &CRASH_LOOP,
    &REPLICA_STALLED,
    &FLUSH_FAILING,
    &CHANNELS_WITHHELD,
    &STORE_REFUSES,
    &STORE_LOST,
    &ZONE_FOREIGN,
    &ZONE_REFUSES,
    &ZONE_LACKS,
    &MEMBER_SILENT,
    &MEMBER_BEHIND,
    &CHANNEL_UNSERVED,
    &TASK_UNASSIGNED,
    &TASK_FAILING,
    &EXPIRY_HELD,
    &WATCH_OVERFLOW,
    &HOME_UNREACHABLE,
    &LOCATION_UNREACHABLE,
    &ACCOUNT_DETACHED,
    &ACCOUNT_LOST,
    &BASIN_DISOWNED,
    &UNFLUSHED,
    &DISK_LOW,
    &DISK_FULL,
    &DISK_RESERVE_REACHED,
    &CLOCK_OFF,
    &LIMITS_INVALID,
    &LIMITS_DIFFER,
    &SECURITY_DIFFERS,
    &SETTINGS_DIFFER,
    &ERASURE_OVERDUE,
    &BACKUP_FAILING,
    &CACHE_UNUSED,
    &CACHE_STORE_UNUSABLE,
    &CERTIFICATE_ENDS,
    &CERTIFICATE_ENDS_SOON,
];

/// Something that is not as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    pub rule: &'static Rule,
    /// For people.
    pub why: String,
    /// It has lasted for as long as its rule says.
    pub holds: bool,
    /// Another node would do better.
    pub unready: bool,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Operators read there what to do.
    #[test]
    fn every_condition_has_a_row_in_the_docs_and_a_name_of_its_own() {
        let docs = include_str!("../../../../docs/operate/troubleshooting.md");
        for rule in RULES {
            let row = format!("| `{}` |", rule.name);
            assert!(
                docs.contains(&row),
                "{row} is not in docs/operate/troubleshooting.md"
            );
        }
        let names: BTreeSet<_> = RULES.iter().map(|rule| rule.name).collect();
        assert_eq!(names.len(), RULES.len());
    }
}
