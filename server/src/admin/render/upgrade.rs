//! How far an upgrade is.

use millrace_server_node::json_object;
use serde::Serialize;

use super::{non_empty, or_dash};
use crate::admin::pb;
use crate::admin::table::table;

pub fn upgrade(upgrade: &pb::DescribeUpgradeResponse) -> (impl Serialize, String) {
    let (version, newest) = (upgrade.version, upgrade.newest);
    let mut text = if version == newest {
        format!("finalized: the cluster is at version {version}\n")
    } else if upgrade.to_do.is_empty() {
        format!(
            "the cluster is at version {version}, and every node supports version {newest}. Nodes can \
             be rolled back to the previous release until you run `millrace cluster upgrade finalize`, or until \
             the time that finalize-after sets has passed\n"
        )
    } else {
        format!("the cluster is at version {version}. Before it can be upgraded to version {newest}:\n")
    };
    text.extend(upgrade.to_do.iter().map(|step| format!("- {step}\n")));
    let (mut nodes, mut rows) = (Vec::new(), Vec::new());
    for member in &upgrade.members {
        nodes.push(json_object! {
            node: member.node,
            voter: member.voter,
            release: &member.release,
            version_max: member.version_max,
        });
        rows.push(vec![
            member.node.to_string(),
            if member.voter { "voter" } else { "learner" }.into(),
            or_dash(non_empty(&member.release)),
            or_dash(member.version_max),
        ]);
    }
    let json = json_object! {
        version: version,
        newest: newest,
        finalized: version == newest,
        to_do: &upgrade.to_do,
        nodes: nodes,
    };
    let table = table(&["NODE", "ROLE", "RELEASE", "VERSION"], &rows, &[0, 3]);
    (json, format!("{text}\n{table}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_says_what_is_to_be_done_and_who_runs_what() {
        let runs = |node, release: &str, version_max| pb::Runs {
            node,
            voter: node < 3,
            release: release.into(),
            version_max,
        };
        let response = pb::DescribeUpgradeResponse {
            version: 1,
            newest: 2,
            members: vec![
                runs(1, "0123abc", Some(2)),
                runs(2, "", Some(1)),
                runs(3, "", None),
            ],
            to_do: vec!["restart node 2".into(), "start node 3".into()],
        };
        let (json, text) = upgrade(&response);
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines[0].contains("Before it can be upgraded to version 2"),
            "{text}"
        );
        assert_eq!(lines[1..4], ["- restart node 2", "- start node 3", ""]);
        assert_eq!(
            lines[4..],
            [
                "NODE  ROLE     RELEASE  VERSION",
                "   1  voter    0123abc        2",
                "   2  voter    -              1",
                "   3  learner  -              -",
            ]
        );
        let json = serde_json::to_value(json).unwrap();
        assert_eq!(
            (&json["finalized"], &json["nodes"][2]),
            (
                &false.into(),
                &serde_json::json!({"node": 3, "voter": false, "release": "", "version_max": null})
            )
        );
    }
}
