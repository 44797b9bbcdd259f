//! The report of a forced recovery, for people and for programs.

use std::collections::BTreeSet;

use millrace_api::id::NodeId;
use millrace_api::json::Rfc3339;
use millrace_api::printable;
use millrace_server_node::node::recover::{Loss, Report};
use serde_json::{Value, json};

use crate::admin::backup::console::time_and_age;

/// Losses that the text lists. The JSON has all.
const LISTED_MAX: usize = 20;

#[derive(Clone, Copy)]
pub enum Outcome {
    DryRun,
    Refused,
    Recovered,
}

pub fn nothing_to_do(as_json: bool) -> String {
    if as_json {
        format!("{}\n", json!({"outcome": "not_needed"}))
    } else {
        "Nothing to recover: this node is the only voter of its cluster. Start it.\n".into()
    }
}

pub fn findings(report: &Report, now_ms: u64) -> String {
    let mut lines = vec![
        format!(
            "Survivor:     node {} of cluster {:?}",
            report.node, report.cluster
        ),
        format!(
            "Last entry:   term {}, index {}",
            report.last_term, report.last_index
        ),
        format!(
            "State of:     {} or later",
            time_and_age(report.last_change_ms, now_ms)
        ),
        format!("To fence:     {}", nodes(&report.lost_nodes)),
    ];
    if !report.running.is_empty() {
        lines.push(format!(
            "Running:      {}, without a majority",
            nodes(&report.running)
        ));
    }
    for (node, why) in &report.silent {
        lines.push(format!("No answer:    node {node}, {why}"));
    }
    for zone in &report.zones {
        let state = match &zone.unreadable {
            None => "can be read".to_owned(),
            Some(why) => format!("cannot be read: {why}"),
        };
        lines.push(format!("Zone {}:       {} {state}", zone.zone, zone.store));
    }
    lines.push(String::new());
    let changes = "to basins, streams, settings and tokens after that entry are lost";
    lines.push(if report.is_behind {
        format!("The stores show that this node was behind. Changes {changes}.")
    } else {
        format!("Any changes {changes}.")
    });
    lines.push("So deleted streams return, and security settings are as they were then.".into());
    if report.has_tokens {
        lines.push(
            "With --tokens keep, tokens revoked since then work again; --tokens revoke revokes all.".into(),
        );
    }
    text(&lines) + &records(report)
}

pub fn records(report: &Report) -> String {
    let mut lines = vec![format!(
        "Records that are recovered from the stores: {}.",
        report.records
    )];
    if report.losses.is_empty() {
        lines.push("The stores show no loss of acknowledged records.".into());
    } else {
        lines.push("Data may be lost:".into());
    }
    lines.extend(
        report
            .losses
            .iter()
            .take(LISTED_MAX)
            .map(|loss| format!("  - {loss}")),
    );
    if report.losses.len() > LISTED_MAX {
        lines.push(format!(
            "  and {} more; --json lists all",
            report.losses.len() - LISTED_MAX
        ));
    }
    text(&lines)
}

pub fn question(report: &Report) -> String {
    format!(
        "\nAll other nodes ({}) must be off, and must never start with their data directories again.\nType the \
         cluster's name to continue: ",
        nodes(&report.lost_nodes)
    )
}

pub fn ending(report: &Report, outcome: Outcome) -> String {
    let mut lines = vec![String::new()];
    match outcome {
        Outcome::Refused => return String::new(),
        Outcome::DryRun if report.losses.is_empty() => lines.push("Dry run: nothing was changed.".into()),
        Outcome::DryRun => {
            let flag = |loss: &Loss| {
                if loss.is_sign_of_life() {
                    "--accept-live-majority"
                } else {
                    "--accept-loss"
                }
            };
            let flags = Vec::from_iter(report.losses.iter().map(flag).collect::<BTreeSet<_>>());
            lines.push(format!(
                "Dry run: nothing was changed. A recovery needs {}.",
                flags.join(" and ")
            ));
        }
        Outcome::Recovered => lines.extend(next_steps(report)),
    }
    text(&lines)
}

fn next_steps(report: &Report) -> Vec<String> {
    let mut lines = vec![format!(
        "Recovered: node {} is a cluster of one. Start it, add nodes with new IDs (`millrace cluster add \
         NODE HOST:PORT --promote`), and restart any frontends.",
        report.node
    )];
    lines.push("Until then, this node has the only copy of the metadata.".into());
    for zone in report.zones.iter().filter(|zone| zone.unreadable.is_some()) {
        let zone = zone.zone;
        lines.push(format!(
            "Zone {zone} needs a store: `millrace cluster zones replace {zone} URL`."
        ));
    }
    let readable = report.zones.iter().filter(|zone| zone.unreadable.is_none());
    if !report.zones.is_empty() && readable.count() < 2 {
        lines.push("Express streams are not served until two zones are in use again.".into());
        lines.push("Their records may have only one copy until `millrace storage verify` passes.".into());
    }
    if !report.has_shared_store {
        lines.push(
            "No shared store can fence the lost nodes: until they reach this node, they could still form a \
             cluster of their own. Keep them off, and erase their data directories."
                .into(),
        );
    }
    if report.kept_objects > 0 {
        let count = report.kept_objects;
        lines.push(format!(
            "Objects with unrecovered records, copied to unrecovered/ in the store: {count}."
        ));
    }
    if let Some(original) = &report.original {
        lines.push(format!(
            "The original metadata is in {}; delete it when all is well.",
            original.display()
        ));
    }
    lines
}

pub fn json(report: &Report, outcome: Outcome) -> String {
    let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let silent = report
        .silent
        .iter()
        .map(|(node, why)| json!({"node": node.0, "error": why}));
    let zones = report.zones.iter();
    let zones = zones.map(|it| json!({"zone": it.zone, "store": it.store, "unreadable": it.unreadable}));
    let outcome = match outcome {
        Outcome::DryRun => "dry_run",
        Outcome::Refused => "refused",
        Outcome::Recovered => "recovered",
    };
    let all = json!({
        "outcome": outcome,
        "cluster": report.cluster,
        "node": report.node.0,
        "last_entry": {"term": report.last_term, "index": report.last_index},
        "last_change_at": Rfc3339(report.last_change_ms),
        "unconfirmed_entries": report.unconfirmed_entries,
        "behind": report.is_behind,
        "lost_nodes": ids(&report.lost_nodes),
        "running_nodes": ids(&report.running),
        "silent_nodes": silent.collect::<Vec<_>>(),
        "zones": zones.collect::<Vec<_>>(),
        "shared_store": report.has_shared_store,
        "records": report.records,
        "losses": report.losses.iter().map(loss).collect::<Vec<_>>(),
        "kept_objects": report.kept_objects,
        "original_metadata": report.original.as_ref().map(|path| path.display().to_string()),
    });
    printable::json(&all.to_string()) + "\n"
}

fn loss(loss: &Loss) -> Value {
    json!({
        "kind": loss.kind(),
        "basin": loss.stream().map(|it| &it.basin),
        "stream": loss.stream().map(|it| &it.stream),
        "message": loss.to_string(),
    })
}

fn nodes(nodes: &BTreeSet<NodeId>) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    let noun = if ids.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", ids.join(", "))
}

fn text(lines: &[String]) -> String {
    lines.iter().map(|line| printable::line(line) + "\n").collect()
}
