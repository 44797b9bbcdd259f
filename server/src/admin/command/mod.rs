//! `millrace cluster`: asks nodes, and prints their answers.

pub mod args;
mod check;
mod drain;
mod look;
mod members;
mod moves;
mod replace_zone;
mod retire;
mod security;
mod status;
mod upgrade;
mod zones;

use std::time::Duration;

use anyhow::bail;
use millrace_api::printable;
use millrace_server_base::env::Env;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use self::args::{ClusterArgs, ClusterCommand, SecurityCommand, UpgradeCommand, ZonesCommand};
use super::client::{Call, Client, Failure, NO_TIMEOUT};
use super::progress::Progress;
use super::status::ClusterStatus;
use crate::output;

/// Time for commands that are answered at once.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Time for commands that wait until something is done.
const WAITING_TIMEOUT: Duration = Duration::from_secs(600);
/// Time between two looks at the progress.
const PAUSE: Duration = Duration::from_millis(500);

/// Runs the command. `false` if it did what was asked, and what it found is not as it should be.
///
/// # Errors
///
/// If it did not do what was asked. The text is for the operator.
pub async fn run(args: ClusterArgs, env: Env) -> anyhow::Result<bool> {
    let timeout = match args.command {
        ClusterCommand::Add { .. }
        | ClusterCommand::Check
        | ClusterCommand::Status { wait: true }
        | ClusterCommand::Remove { .. }
        | ClusterCommand::Drain { .. }
        | ClusterCommand::Retire { .. }
        | ClusterCommand::Reopen { .. } => WAITING_TIMEOUT,
        // It copies a whole store.
        ClusterCommand::Zones { command: Some(_) } => NO_TIMEOUT,
        _ => TIMEOUT,
    };
    let client = args.reach.client(env, timeout)?;
    let mut session = Session {
        client,
        json: args.reach.json,
        progress: Progress::new(),
    };
    match args.command {
        ClusterCommand::Status { wait } => return session.status(wait).await,
        ClusterCommand::Nodes { all } => session.nodes(all).await,
        ClusterCommand::Channels { all } => session.channels(all).await,
        ClusterCommand::Retire { channel } => session.retire(channel).await,
        ClusterCommand::Reopen { channel } => session.reopen(channel).await,
        ClusterCommand::Streams { basin, prefix, limit } => session.streams(&basin, &prefix, limit).await,
        ClusterCommand::Move {
            basin,
            stream,
            channel,
        } => session.move_stream(basin, stream, channel).await,
        ClusterCommand::Moves => session.moves().await,
        ClusterCommand::Add {
            node,
            address,
            promote,
        } => session.add(node, &address, promote).await,
        ClusterCommand::Promote { node } => session.promote(node).await,
        ClusterCommand::Remove { node } => session.remove(node).await,
        ClusterCommand::Drain { node } => session.drain(node).await,
        ClusterCommand::Resume { node } => session.resume(node).await,
        ClusterCommand::TransferLeader { node } => session.transfer_leader(node).await,
        ClusterCommand::Zones { command: None } => session.zones().await,
        ClusterCommand::Zones {
            command:
                Some(ZonesCommand::Replace {
                    zone,
                    url,
                    accept_loss,
                }),
        } => session.replace_zone(zone, url.as_deref(), accept_loss).await,
        ClusterCommand::Upgrade { command: None } => session.upgrade().await,
        ClusterCommand::Upgrade {
            command: Some(UpgradeCommand::Finalize),
        } => session.finalize_upgrade().await,
        ClusterCommand::Security { command: None } => session.security().await,
        ClusterCommand::Security {
            command: Some(SecurityCommand::Apply),
        } => session.apply_security().await,
        ClusterCommand::Check => return session.check().await,
    }?;
    Ok(true)
}

struct Session {
    client: Client,
    json: bool,
    progress: Progress,
}

impl Session {
    /// Prints the JSON or the text, as requested.
    fn print(&mut self, json: &impl Serialize, text: &str) -> anyhow::Result<()> {
        let text = if self.json {
            serde_json::to_string_pretty(json)? + "\n"
        } else {
            printable::lines(text)
        };
        output::print(&text)
    }

    /// The answer of the leader. Waits for one until the command's deadline.
    async fn led(&mut self) -> anyhow::Result<ClusterStatus> {
        loop {
            match self.client.status().await {
                Ok(status) if status.has_leader() => return Ok(status),
                Ok(status) => self.wait(&status.verdict().to_string()).await?,
                // Nodes that answered a moment ago may be back soon.
                Err(_) if self.client.has_seen() => self.wait("all nodes have stopped responding").await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Pauses before the next look at `what`. An error at the deadline.
    async fn wait(&mut self, what: &str) -> anyhow::Result<()> {
        if Instant::now() + PAUSE >= self.client.deadline {
            bail!("timed out: {what}");
        }
        self.progress.say(what);
        sleep(PAUSE).await;
        Ok(())
    }

    /// Repeats a request to the leader until it is done or refused, or until the deadline. The request must be
    /// repeatable.
    async fn retry<C: Call>(&mut self, what: &str, request: C) -> anyhow::Result<C::Response> {
        let mut outcome = "";
        loop {
            let status = self.led().await?;
            match self.client.ask(status.address(), request.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) if error.kind == Failure::Transient => {
                    outcome = "; an earlier attempt may have been applied";
                    self.wait(&format!("{what}: {error}")).await?;
                }
                Err(error) => bail!("{what}: {error}{outcome}"),
            }
        }
    }

    /// The cluster address of a node that must be a member.
    fn member(&self, status: &ClusterStatus, node: u64) -> anyhow::Result<String> {
        match status.node(node) {
            Some(known) if known.member => Ok(known.cluster_address.clone()),
            _ => bail!(
                "node {node} is not a member of the cluster; list the members with `millrace cluster nodes`"
            ),
        }
    }
}
