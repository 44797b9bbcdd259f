//! The conditions of the whole cell, each with its remedy.

use millrace_server_base::lifecycle::condition::{CHANNEL_UNSERVED, MEMBER_SILENT, NO_LEASE};
use serde::Serialize;

use crate::admin::pb;
use crate::admin::status::Verdict;

const UNKNOWN: &str = "A newer release reports this condition. See its troubleshooting page.";

#[derive(Debug, Serialize)]
pub struct Condition {
    pub name: String,
    /// `None` if it concerns the whole cell, or a cache.
    pub node: Option<String>,
    pub why: String,
    /// Commands and settings are in backticks.
    pub remedy: &'static str,
    /// Whether the cell is unhealthy while it lasts.
    pub degrades: bool,
}

/// Those that degrade the cell come first. Nodes do not report what the description itself shows, so that is added here.
pub fn of(cell: &pb::DescribeResponse, verdict: &Verdict) -> Vec<Condition> {
    let mut found = Vec::new();
    let mut add = |name: &str, node: Option<u64>, why: String, degrades: bool| {
        found.push(Condition {
            name: name.into(),
            node: node.map(|node| node.to_string()),
            why,
            remedy: remedy(name),
            degrades,
        });
    };
    if let Verdict::NoLeader(why) = verdict {
        add(NO_LEASE.name, None, why.clone(), true);
    }
    if cell.channels_active < cell.channels {
        let why = format!(
            "{} of {} channels accept appends",
            cell.channels_active, cell.channels
        );
        add(CHANNEL_UNSERVED.name, None, why, true);
    }
    for node in cell.nodes.iter().filter(|node| node.member) {
        let is_needed = !node.is_transient();
        if node.is_unreachable() {
            let why = "the leader cannot reach this node".into();
            add(
                MEMBER_SILENT.name,
                Some(node.node),
                why,
                is_needed || node.channels > 0,
            );
        }
        for said in &node.conditions {
            add(
                &said.name,
                Some(node.node),
                said.why.clone(),
                said.degrades && is_needed,
            );
        }
    }
    for cache in &cell.caches {
        for said in &cache.conditions {
            add(
                &said.name,
                None,
                format!("cache at {}: {}", cache.address, said.why),
                false,
            );
        }
    }
    found.sort_by_key(|condition| !condition.degrades);
    found
}

fn remedy(name: &str) -> &'static str {
    match name {
        "starting" | "stopping" => "Wait. If it lasts, the node's log says what it is waiting for.",
        "no_lease" => {
            "Start the missing voters, or fix the network. Only if their disks are lost for good, see \
             `millrace recover --help`. With `metadata = \"store\"`, check the store."
        }
        "removed" => "Stop the node. Do not reuse its ID or its data directory.",
        "left_behind" => "Upgrade this node to the release that the others run.",
        "crash_loop" => {
            "Find the cause in the node's log, or in the kernel's if it ran out of memory. Then restart it."
        }
        "unreachable" | "forward_blocked" => {
            "Check the node's `forward-advertise`, and that the firewall lets other nodes reach it."
        }
        "replica_stalled" => {
            "Check that the leader can reach the node's `cluster-advertise`, and check its disk."
        }
        "flush_failing" => "Look for the store's error in the node's log.",
        "channels_withheld" => "Wait. The node gets channels again by itself.",
        "stuck" => "Check for a hung disk, then restart the node.",
        "store_refuses" | "zone_refuses" => {
            "Check that the store is reachable, has free space and accepts the credentials. No restart is needed."
        }
        "store_lost" => {
            "Do not restart the node. Stop what deletes objects from the store, and restore them or a backup."
        }
        "zone_foreign" => {
            "Restore the replica store, or replace it with `millrace cluster zones replace ZONE`."
        }
        "zone_lacks" => "Check the log for repair errors. Stop no other node until the repair has finished.",
        "member_silent" => {
            "Restart the node or fix its network. If it is gone for good, run `millrace cluster remove NODE`."
        }
        "member_behind" => "Check the network, and the free disk space on this member and on the leader.",
        "channel_unserved" => {
            "A takeover takes a few seconds. If it lasts, check the nodes' logs for store errors."
        }
        "task_failing" => {
            "Check the store's permissions, and look for damaged objects with `millrace storage verify`."
        }
        "expiry_held" => "Repair or stop the node that is named, or fix the store or channel.",
        "watch_overflow" => "Look for a full disk or a slow store, or delete watches that are not needed.",
        "home_unreachable" => {
            "Start the home or fix the network. Only if it is lost for good, run `millrace location promote`."
        }
        "location_unreachable" => {
            "Run `millrace location list`, then start that cluster or fix its network or certificate."
        }
        "account_detached" => {
            "Run `millrace location list` for the cause, then join the account again or promote a member."
        }
        "account_lost" => {
            "Start the home, promote a member, or raise `home-grace`. A removed cluster must join again, and a node \
             without tokens must restart with `auth = tokens`."
        }
        "basin_disowned" => {
            "Back up the basin if it is needed, then delete it through a node's local socket."
        }
        "task_unassigned" => "Add the task to the `tasks` setting of a running node.",
        "unflushed" => "Look for a slow store, an unreadable chunk or a missing leader.",
        "disk_low" | "disk_full" | "disk_reserve_reached" => "Free disk space or grow the volume.",
        "clock_off" => "Correct the machine's clock, and check its time synchronization.",
        "limits_invalid" => "Correct the limits file before the node's next start.",
        "limits_differ" => "Give every node the same limits file.",
        "erasure_overdue" => "Remove the obstacle, then run `millrace storage erase`.",
        "settings_differ" => "Give the nodes the same settings, and restart those that change.",
        "security_differs" => {
            "Compare the settings with `millrace cluster security`, and correct the node's."
        }
        "backup_failing" => "Check the backup target and its credentials. The leader retries automatically.",
        "cache_unused" | "cache_store_unusable" => {
            "Give the cache the nodes' `store` and `express` settings, and check its network and credentials."
        }
        "certificate_ends" | "certificate_ends_soon" => {
            "Renew the certificate. Nodes reload the files automatically."
        }
        _ => UNKNOWN,
    }
}

#[cfg(test)]
mod tests {
    use millrace_server_base::lifecycle::condition::RULES;

    use super::*;
    use crate::admin::pb::State;

    #[test]
    fn every_condition_has_a_remedy() {
        for rule in RULES {
            assert_ne!(remedy(rule.name), UNKNOWN, "{}", rule.name);
        }
    }

    #[test]
    fn reported_and_derived_conditions_are_listed_worst_first() {
        let node = |node, state: State| pb::Node {
            node,
            member: true,
            state: state.into(),
            ..pb::Node::default()
        };
        let mut nodes = vec![
            node(1, State::Alive),
            node(2, State::Silent),
            node(3, State::Expired),
        ];
        nodes[0].conditions.push(pb::Condition {
            name: "disk_low".into(),
            ..pb::Condition::default()
        });
        nodes[1].frontend = true;
        let cell = pb::DescribeResponse {
            nodes,
            channels: 2,
            channels_active: 1,
            ..pb::DescribeResponse::default()
        };
        let found = of(&cell, &Verdict::NoLeader("no quorum".into()));
        let found: Vec<_> = found
            .iter()
            .map(|it| (&*it.name, it.node.as_deref(), it.degrades))
            .collect();
        assert_eq!(
            found,
            [
                ("no_lease", None, true),
                ("channel_unserved", None, true),
                ("member_silent", Some("3"), true),
                ("disk_low", Some("1"), false),
                ("member_silent", Some("2"), false),
            ]
        );
    }
}
