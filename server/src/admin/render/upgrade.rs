//! How far an upgrade is.

use serde::Serialize;

use super::{known, text};
use crate::admin::pb;
use crate::admin::table::table;

/// `upgrade --json`.
#[derive(Debug, Serialize)]
pub struct UpgradeJson {
    /// Of the cluster.
    version: u32,
    /// The newest that a node knows. The upgrade is finalised when the cluster has it.
    newest: u32,
    finalized: bool,
    /// What keeps the upgrade from being finalised.
    to_do: Vec<String>,
    nodes: Vec<RunsJson>,
}

#[derive(Debug, Serialize)]
struct RunsJson {
    node: u64,
    voter: bool,
    /// Empty if the node does not say, or did not answer.
    release: String,
    /// The newest version that it knows; `null` if it did not answer.
    version_max: Option<u32>,
}

impl From<pb::DescribeUpgradeResponse> for UpgradeJson {
    fn from(upgrade: pb::DescribeUpgradeResponse) -> Self {
        let runs = |member: pb::Runs| RunsJson {
            node: member.node,
            voter: member.voter,
            release: member.release,
            version_max: member.version_max,
        };
        Self {
            version: upgrade.version,
            newest: upgrade.newest,
            finalized: upgrade.version == upgrade.newest,
            to_do: upgrade.to_do,
            nodes: upgrade.members.into_iter().map(runs).collect(),
        }
    }
}

impl UpgradeJson {
    pub fn text(&self) -> String {
        let Self { version, newest, .. } = self;
        let mut said = match (self.finalized, self.to_do.is_empty()) {
            (true, _) => format!("finalized: the cluster is at version {version}\n"),
            (false, true) => format!(
                "the cluster is at version {version}, and every node supports version {newest}. Nodes can \
                 be rolled back to the previous release until you run `millrace cluster upgrade finalize`\n"
            ),
            (false, false) => {
                format!(
                    "the cluster is at version {version}. Before it can be upgraded to version {newest}:\n"
                )
            }
        };
        for to_do in &self.to_do {
            said += &format!("- {to_do}\n");
        }
        let row = |runs: &RunsJson| {
            vec![
                runs.node.to_string(),
                if runs.voter { "voter" } else { "learner" }.into(),
                text(&runs.release),
                known(runs.version_max),
            ]
        };
        let rows: Vec<_> = self.nodes.iter().map(row).collect();
        said + "\n" + &table(&["NODE", "ROLE", "RELEASE", "VERSION"], &rows, &[0, 3])
    }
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
        let upgrade = UpgradeJson::from(pb::DescribeUpgradeResponse {
            version: 1,
            newest: 2,
            members: vec![
                runs(1, "0123abc", Some(2)),
                runs(2, "", Some(1)),
                runs(3, "", None),
            ],
            to_do: vec!["restart node 2".into(), "start node 3".into()],
        });
        let text = upgrade.text();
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
        let json = serde_json::to_value(&upgrade).unwrap();
        assert_eq!(
            (&json["finalized"], &json["nodes"][2]),
            (
                &false.into(),
                &serde_json::json!({"node": 3, "voter": false, "release": "", "version_max": null})
            )
        );
    }
}
