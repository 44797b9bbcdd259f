//! `millrace recover`: continues a cluster from one node after its majority is lost.

mod print;

use std::io::{BufRead, BufReader, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Arg, Args};
use millrace_server_base::env::Env;
use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::node::recover::{self, Accepted, Report};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::print::Outcome;
use super::progress::Progress;
use super::restore::TokensArg;
use crate::output;

/// Between two lines of progress where standard error is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Continue a cluster from this node after a majority of its voters is lost for good
///
/// Run it on one surviving node, stopped, with the settings of `millrace server`: from --config, flags and MILLRACE_*
/// variables. If a lost node can come back, start that instead.
///
/// It refuses if the nodes that answer make a majority. Otherwise it compares the metadata with the stores, reports
/// what may be lost, and asks. Then it fences all other nodes and makes this one a cluster of one: start it, and add
/// nodes with new IDs and empty data directories. The original metadata stays in the data directory. An interrupted
/// recovery can be run again.
#[derive(Args)]
#[command(mut_args(hide_setting))]
pub struct RecoverArgs {
    /// TOML config file of this node
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Report what may be lost, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Confirm with the cluster's name instead of being asked for it
    #[arg(long, value_name = "NAME")]
    pub yes: Option<String>,
    /// Recover even if acknowledged records may be lost
    #[arg(long)]
    pub accept_loss: bool,

    /// Recover even if the other nodes may still be running; this stops them for good
    #[arg(long)]
    pub accept_live_majority: bool,

    /// What to do with the access tokens; required if there are any
    ///
    /// This node may have missed revocations. `revoke` revokes all tokens, including the root token, with their read
    /// links. `keep` keeps them as this node knows them.
    #[arg(long, value_name = "keep|revoke", hide_possible_values = true)]
    tokens: Option<TokensArg>,

    /// Continue from this replica store alone, because the other two are lost for good
    #[arg(long, value_name = "ZONE", value_parser = clap::value_parser!(u32).range(1..=3))]
    pub zones_from: Option<u32>,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub settings: Settings,
}

/// The settings are listed by `millrace server --help`. Each has a heading.
fn hide_setting(arg: Arg) -> Arg {
    let is_setting = arg.get_help_heading().is_some();
    arg.hide(is_setting)
}

pub async fn run(args: &RecoverArgs, config: NodeConfig, env: Env) -> anyhow::Result<()> {
    if let Some((given, cluster)) = args.yes.as_ref().zip(config.cluster.as_ref()) {
        must_be_named(given, &cluster.name)?;
    }
    let progress = Arc::new(Mutex::new(Progress::new()));
    let shown = progress.clone();
    let last_line = Mutex::new(Instant::now());
    let told = Arc::new(move |text: &str| {
        let mut last_line = last_line.lock();
        if last_line.elapsed() < LINE_INTERVAL {
            shown.lock().tick(text);
        } else {
            *last_line = Instant::now();
            shown.lock().say(text);
        }
    });
    let looked = recover::look(&config, &env, args.zones_from, told).await;
    progress.lock().clear();
    let Some(recovery) = looked? else {
        return output::print(&print::nothing_to_do(args.json));
    };
    let report = recovery.report().clone();
    if !args.json {
        output::print(&print::findings(&report, env.now_ms()))?;
    }
    if args.dry_run {
        return finish(args, &report, Outcome::DryRun);
    }
    let accepted = Accepted {
        loss: args.accept_loss,
        live_majority: args.accept_live_majority,
        tokens: args.tokens.map(Into::into),
    };
    if let Err(refused) = recovery.check(accepted) {
        finish(args, &report, Outcome::Refused)?;
        return Err(refused.into());
    }
    if args.yes.is_none() {
        if args.json {
            output::note(&print::findings(&report, env.now_ms()));
        }
        ask(&report)?;
    }
    progress
        .lock()
        .note("Fencing the other nodes and rewriting the metadata");
    let done = recovery.carry_out(accepted).await;
    progress.lock().clear();
    let done = done?;
    if !args.json && done.losses != report.losses {
        output::print(&format!("\nAfter fencing:\n{}", print::records(&done)))?;
    }
    finish(args, &done, Outcome::Recovered)
}

fn finish(args: &RecoverArgs, report: &Report, outcome: Outcome) -> anyhow::Result<()> {
    if args.json {
        output::print(&print::json(report, outcome))
    } else {
        output::print(&print::ending(report, outcome))
    }
}

fn ask(report: &Report) -> anyhow::Result<()> {
    ensure!(
        std::io::stdin().is_terminal(),
        "confirmation is needed, and standard input is not a terminal: pass --yes with the cluster's name"
    );
    output::note(&print::question(report));
    output::flush();
    let mut answer = String::new();
    let read = BufReader::new(output::Blocking(std::io::stdin())).read_line(&mut answer);
    read.context("failed to read the answer")?;
    must_be_named(answer.trim(), &report.cluster)
}

fn must_be_named(given: &str, name: &str) -> anyhow::Result<()> {
    ensure!(
        given == name,
        "this cluster's name is {name:?}, not {given:?}; nothing was changed"
    );
    Ok(())
}
