//! `security`: the settings `auth`, `auth-metrics` and `audit` of the cluster and of its nodes.

use anyhow::bail;
use millrace_metadata::record::Security;
use serde_json::json;

use super::Session;
use crate::admin::client::{CallError, Client};
use crate::admin::pb;
use crate::admin::render::{recorded_security, security_json};
use crate::admin::status::ClusterStatus;
use crate::admin::table::table;

/// A member, and the settings that it was started with or why they are not known.
struct Configured {
    node: u64,
    voter: bool,
    settings: Result<Security, String>,
}

impl Session {
    pub(super) async fn security(&mut self) -> anyhow::Result<()> {
        let status = self.look().await?;
        let (cluster, recorded) = recorded_security(&status)?;
        let (mut nodes, mut rows) = (Vec::new(), Vec::new());
        for Configured {
            node,
            voter,
            settings,
        } in ask_members(&self.client, &status).await
        {
            let configured = settings.as_ref().ok().map(security_json);
            nodes.push(json!({"node": node, "voter": voter, "configured": configured}));
            let settings = settings.map_or_else(|why| format!("unknown: {why}"), |it| it.to_string());
            let voter = if voter { "yes" } else { "no" };
            rows.push(vec![node.to_string(), voter.to_owned(), settings]);
        }
        let rows = table(&["NODE", "VOTER", "CONFIGURED"], &rows, &[0]);
        let text = format!("cluster: {recorded}\n\n{rows}");
        self.print(&json!({"cluster": cluster, "nodes": nodes}), &text)
    }

    pub(super) async fn apply_security(&mut self) -> anyhow::Result<()> {
        let status = self.led().await?;
        let security = agreed(&ask_members(&self.client, &status).await)?;
        let request = pb::SetSecurityRequest {
            security: Some(pb::Security::from(&security)),
        };
        self.retry("applying the security settings", request).await?;
        let text = format!("the cluster's security settings are now: {security}\n");
        self.print(&json!({"cluster": security_json(&security)}), &text)
    }
}

async fn ask_members(client: &Client, status: &ClusterStatus) -> Vec<Configured> {
    let answers = client.query_each(status.members(), pb::DescribeRequest {}).await;
    answers.into_iter().map(configured).collect()
}

fn configured((member, answer): (&pb::Node, Result<pb::DescribeResponse, CallError>)) -> Configured {
    let settings = match answer {
        Err(error) => Err(error.to_string()),
        Ok(answer) if answer.node != member.node => {
            Err(format!("node {} answers at its address", answer.node))
        }
        Ok(answer) => match answer.configured_security {
            Some(told) => told.settings().map_err(|error| error.to_string()),
            None => Err("its release does not report them".to_owned()),
        },
    };
    Configured {
        node: member.node,
        voter: member.voter,
        settings,
    }
}

/// The settings that all voters have. One that had others would record them again.
fn agreed(members: &[Configured]) -> anyhow::Result<Security> {
    let mut first: Option<(u64, &Security)> = None;
    for Configured { node, settings, .. } in members.iter().filter(|member| member.voter) {
        let settings = match settings {
            Ok(settings) => settings,
            Err(why) => bail!(
                "failed to get the security settings of node {node}: {why}. Every voter must be running \
                 this release: start or upgrade it, or remove it from the cluster"
            ),
        };
        let (other, others) = *first.get_or_insert((*node, settings));
        if others != settings {
            bail!(
                "the voters' security settings differ: node {other} has ({others}) and node {node} has \
                 ({settings}). Give all of them the same settings and do a rolling restart first"
            );
        }
    }
    match first {
        Some((_, settings)) => Ok(settings.clone()),
        None => bail!("the cluster has no voters"),
    }
}
