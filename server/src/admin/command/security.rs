//! `security`: the settings `auth`, `auth-metrics` and `audit` of the cluster and of its nodes.

use anyhow::bail;
use futures::future::join_all;
use millrace_metadata::record::Security;
use serde_json::json;

use super::Session;
use crate::admin::client::{Client, Seen};
use crate::admin::pb;
use crate::admin::render::SecurityJson;
use crate::admin::table::table;

/// A member, and the settings that it was started with or why they are not known.
struct Configured {
    node: u64,
    voter: bool,
    settings: Result<Security, String>,
}

impl Session {
    pub(super) async fn security(&mut self) -> anyhow::Result<bool> {
        let seen = self.look().await?;
        let cluster = SecurityJson::of_cluster(seen.best())?;
        let (mut nodes, mut rows) = (Vec::new(), Vec::new());
        for Configured {
            node,
            voter,
            settings,
        } in ask_members(&self.client, &seen).await
        {
            let configured = settings.as_ref().ok().map(SecurityJson::from);
            nodes.push(json!({"node": node, "voter": voter, "configured": configured}));
            let settings = settings.map_or_else(|why| format!("unknown: {why}"), |it| it.to_string());
            let voter = if voter { "yes" } else { "no" };
            rows.push(vec![node.to_string(), voter.to_owned(), settings]);
        }
        let rows = table(&["NODE", "VOTER", "CONFIGURED"], &rows, &[0]);
        let text = format!("cluster: {}\n\n{rows}", SecurityJson::text(cluster.as_ref()));
        self.print(&json!({"cluster": cluster, "nodes": nodes}), &text)?;
        Ok(true)
    }

    pub(super) async fn apply_security(&mut self) -> anyhow::Result<bool> {
        let seen = self.led().await?;
        let security = agreed(&ask_members(&self.client, &seen).await)?;
        let request = pb::SetSecurityRequest {
            security: Some(pb::Security::from(&security)),
        };
        let set = self.retry("applying the security settings", |mut admin| {
            let request = request.clone();
            async move { admin.set_security(request).await }
        });
        set.await?;
        let text = format!("the cluster's security settings are now: {security}\n");
        self.print(&json!({"cluster": SecurityJson::from(&security)}), &text)?;
        Ok(true)
    }
}

async fn ask_members(client: &Client, seen: &Seen) -> Vec<Configured> {
    let members = seen.best().nodes.iter().filter(|node| node.member);
    let asked: Vec<_> = members.map(|member| ask(client, member)).collect();
    join_all(asked).await
}

async fn ask(client: &Client, member: &pb::Node) -> Configured {
    let settings = match client.describe(&member.cluster_address).await {
        Err(status) => Err(client.why(&status)),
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
